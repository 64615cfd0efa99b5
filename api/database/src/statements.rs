//! Splits the operator's SQL statements and fills in their placeholders: `CREATE ROLE "{{name}}" WITH PASSWORD '{{password}}'; GRANT …`.
//!
//! Invariants
//! - Statements are split before values are inserted, so no value affects where they are split.
//! - A value that is inserted between quotes cannot leave them.

use serde::{Deserialize, Deserializer};
use strongroom_kit::encoding;
use zeroize::Zeroizing;

/// The name and value of each placeholder. A value may be a secret.
pub(crate) type PlaceholderValues<'v> = [(&'static str, &'v str)];

/// How a database escapes characters in a string literal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SqlDialect {
    /// A quote is doubled, and a backslash is an ordinary character.
    Standard,
    /// Both a quote and a backslash are doubled.
    BackslashEscapes,
}

/// Deserializes a field of statements. Unlike in other lists, a comma in a single string is not a separator.
pub(crate) fn one_or_many<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(
        untagged,
        expecting = "statements must be a string or a list of strings"
    )]
    enum RawStatements {
        One(String),
        Many(Vec<String>),
        Null,
    }
    Ok(match RawStatements::deserialize(deserializer)? {
        RawStatements::One(text) if text.trim().is_empty() => Vec::new(),
        RawStatements::One(text) => vec![text.trim().to_owned()],
        RawStatements::Many(texts) => texts.iter().map(|text| text.trim().to_owned()).collect(),
        RawStatements::Null => Vec::new(),
    })
}

/// The SQL in `texts`. As in Vault, each may be base64, a JSON array of strings, or base64 of such an array.
pub(crate) fn decode_statements(texts: &[String]) -> Vec<String> {
    let from_base64 = |text: &str| {
        let decoded = String::from_utf8(encoding::base64(text).ok()?.to_vec()).ok()?;
        // A single keyword can be valid base64 too.
        let is_binary = decoded
            .contains(|character: char| character.is_control() && !character.is_whitespace());
        (!is_binary).then_some(decoded)
    };
    let items = |text: &String| {
        let text = from_base64(text).unwrap_or_else(|| text.clone());
        serde_json::from_str::<Vec<String>>(&text).unwrap_or_else(|_| vec![text])
    };
    texts.iter().flat_map(items).collect()
}

/// Splits `texts` into statements. A text for which `is_single_statement` is true is not split.
pub(crate) fn split_statements(
    texts: &[String],
    is_single_statement: fn(&str) -> bool,
) -> Vec<String> {
    let mut statements = Vec::new();
    for text in decode_statements(texts) {
        let pieces = if is_single_statement(&text) {
            vec![text.as_str()]
        } else {
            split_at_semicolons(&text)
        };
        statements.extend(
            pieces
                .into_iter()
                .map(|statement| statement.trim().to_owned()),
        );
    }
    statements.retain(|statement| !statement.is_empty());
    statements
}

/// Splits `text` at the semicolons that are outside quotes.
fn split_at_semicolons(text: &str) -> Vec<&str> {
    let mut pieces = Vec::new();
    let mut start = 0;
    let mut quote = None;
    for (offset, character) in text.char_indices() {
        quote = next_quote_state(quote, character);
        if character == ';' && quote.is_none() {
            pieces.extend(text.get(start..offset));
            start = offset + 1;
        }
    }
    pieces.extend(text.get(start..));
    pieces
}

/// Replaces the placeholders in `statement` with their escaped values. The result may contain a password.
pub(crate) fn fill_placeholders(
    statement: &str,
    values: &PlaceholderValues<'_>,
    dialect: SqlDialect,
) -> Zeroizing<String> {
    let mut filled = Zeroizing::new(String::new());
    let mut rest = statement;
    let mut quote = None;

    // A single pass, so that a value which looks like a placeholder is not replaced again.
    while let Some((before, after)) = rest.split_once("{{") {
        filled.push_str(before);
        quote = before.chars().fold(quote, next_quote_state);
        let placeholder = after.split_once("}}");
        let value = placeholder.and_then(|(name, after)| {
            let (_, value) = values
                .iter()
                .find(|(candidate, _)| *candidate == name.trim())?;
            Some((value, after))
        });
        match value {
            Some((value, after)) => {
                for character in value.chars() {
                    let closes_quote = Some(character) == quote;
                    let is_escape = character == '\\'
                        && quote == Some('\'')
                        && dialect == SqlDialect::BackslashEscapes;
                    if closes_quote || is_escape {
                        filled.push(character);
                    }
                    filled.push(character);
                }
                rest = after;
            }
            None => {
                filled.push_str("{{");
                rest = after;
            }
        }
    }
    filled.push_str(rest);
    filled
}

/// The quote that is open after `character`.
fn next_quote_state(quote: Option<char>, character: char) -> Option<char> {
    match quote {
        Some(open) if open == character => None,
        None if matches!(character, '\'' | '"' | '`') => Some(character),
        quote => quote,
    }
}

/// Quotes `text` as an SQL identifier.
pub(crate) fn quote_identifier(text: &str, quote: char) -> String {
    let doubled: String = [quote, quote].iter().collect();
    format!("{quote}{}{quote}", text.replace(quote, &doubled))
}

/// Makes a display name or role name safe for a username: any character but letters, digits and `-_.@+:=#` becomes a hyphen.
pub(crate) fn sanitize_name(text: &str) -> String {
    let is_allowed =
        |character: char| character.is_alphanumeric() || "-_.@+:=#".contains(character);
    text.chars()
        .map(|character| {
            if is_allowed(character) {
                character
            } else {
                '-'
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn statements_end_at_semicolons_that_are_no_text() {
        let texts = |all: &[&str]| {
            all.iter()
                .map(|character| (*character).to_owned())
                .collect::<Vec<_>>()
        };
        for (text, want) in [
            (&["a; b;;\n c "][..], &["a", "b", "c"][..]),
            (&["a", "b;"], &["a", "b"]),
            (&["a 'x;y' \"p;q\" `;`; b"], &["a 'x;y' \"p;q\" `;`", "b"]),
            (&["it''s; b"], &["it''s", "b"]),
            (&["DO $$ a; b; END $$"], &["DO $$ a; b; END $$"]),
            (&[""], &[]),
            (&["YTsg\nYg==\n", "ROLLBACK"], &["a", "b", "ROLLBACK"]),
            (&[r#" ["a \"x\"", "b; c"]"#, "[]"], &["a \"x\"", "b", "c"]),
            (&["WyJhIiwiYiJd"], &["a", "b"]),
        ] {
            assert_eq!(
                split_statements(&texts(text), |text| text.contains("END")),
                want
            );
        }
    }

    #[test]
    fn values_stay_where_they_are_put() {
        let values = [("name", "v-{{password}}"), ("password", r#"a'b"\c"#)];
        for (dialect, want) in [
            (
                SqlDialect::Standard,
                r#"ALTER "v-{{password}}" 'a''b"\c' "a'b""\c" {{other}} {{"#,
            ),
            (
                SqlDialect::BackslashEscapes,
                r#"ALTER "v-{{password}}" 'a''b"\\c' "a'b""\c" {{other}} {{"#,
            ),
        ] {
            let filled = fill_placeholders(
                r#"ALTER "{{name}}" '{{ password }}' "{{password}}" {{other}} {{"#,
                &values,
                dialect,
            );
            assert_eq!(*filled, want);
        }
    }

    proptest! {
        #[test]
        fn no_value_leaves_its_quotes(value in ".*") {
            let filled = fill_placeholders("SET '{{v}}'; x", &[("v", &value)], SqlDialect::Standard);
            let filled = [filled.to_string()];
            prop_assert_eq!(split_statements(&filled, |_| false).len(), 2);
        }
    }
}
