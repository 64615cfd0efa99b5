//! Splits the operator's SQL statements and fills in their placeholders:
//! `CREATE ROLE "{{name}}" WITH PASSWORD '{{password}}'; GRANT …`.
//!
//! Invariants
//! - Statements are split before values are inserted, so no value affects where they are split.
//! - A value that is inserted between quotes cannot close them, and a value in a comment cannot end
//!   the comment.
//!
//! Limits
//! - A value is escaped once, for the quotes that directly contain it: not again for SQL inside a
//!   string, and not for PostgreSQL's dollar quotes.
//! - A backslash in a value is not doubled between MySQL's double quotes, which enclose an
//!   identifier under `ANSI_QUOTES`.
//! - The defaults are assumed for MySQL's `NO_BACKSLASH_ESCAPES` (off) and PostgreSQL's
//!   `standard_conforming_strings` (on).

mod scanner;

use serde::{Deserialize, Deserializer};
use strongroom_kit::encoding;
use zeroize::Zeroizing;

pub(crate) use self::scanner::SqlDialect;
use self::scanner::{SqlContext, SqlScanner};

/// The name and value of each placeholder. A value may be a secret.
pub(crate) type PlaceholderValues<'v> = [(&'static str, &'v str)];

/// Deserializes a field of statements. Unlike in other lists, a comma in a single string is not a
/// separator.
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
    let trim = |text: &str| encoding::trimmed(text).to_owned();
    Ok(match RawStatements::deserialize(deserializer)? {
        RawStatements::One(text) if encoding::trimmed(&text).is_empty() => Vec::new(),
        RawStatements::One(text) => vec![trim(&text)],
        RawStatements::Many(texts) => texts.iter().map(|text| trim(text)).collect(),
        RawStatements::Null => Vec::new(),
    })
}

/// The SQL in `texts`. As in Vault, each may be base64, a JSON array of strings, or base64 of such
/// an array.
pub(crate) fn decode_statements(texts: &[String], dialect: SqlDialect) -> Vec<String> {
    let from_base64 = |text: &str| {
        let decoded = String::from_utf8(encoding::base64(text).ok()?.to_vec()).ok()?;
        // A single keyword can be valid base64 too.
        let is_binary = decoded
            .contains(|character: char| character.is_control() && !character.is_whitespace());
        (!is_binary).then(|| encoding::trimmed(&decoded).to_owned())
    };
    let items = |text: &String| {
        let text = from_base64(text).unwrap_or_else(|| text.clone());
        serde_json::from_str::<Vec<String>>(&text).unwrap_or_else(|_| vec![text])
    };
    let decoded = texts.iter().flat_map(items);
    match dialect {
        SqlDialect::Postgresql => decoded.collect(),
        SqlDialect::MySql => decoded.map(end_mysql_comments_with_lf).collect(),
    }
}

/// MySQL ends a comment only at LF. If all lines end with a bare CR, it would skip everything after
/// the first comment, and report success even for a revocation.
fn end_mysql_comments_with_lf(text: String) -> String {
    if text.trim_end().contains('\n') {
        return text;
    }
    let with_lf = text.replace('\r', "\n");
    let mut scanner = SqlScanner::new(&with_lf, SqlDialect::MySql);
    let mut converted = text;
    loop {
        let is_in_comment = scanner.context() == SqlContext::LineComment;
        let start = scanner.offset();
        match scanner.next_token() {
            Some("\n") if is_in_comment => converted.replace_range(start..=start, "\n"),
            Some(_) => {}
            None => return converted,
        }
    }
}

/// Splits `texts` into statements. A text for which `is_single_statement` is true is not split.
pub(crate) fn split_statements(
    texts: &[String],
    dialect: SqlDialect,
    is_single_statement: fn(&str) -> bool,
) -> Vec<String> {
    let mut statements = Vec::new();
    for text in decode_statements(texts, dialect) {
        let pieces = if is_single_statement(&text) {
            vec![text.as_str()]
        } else {
            split_at_semicolons(&text, dialect)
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

/// Splits `text` at the semicolons that are outside quotes and comments.
fn split_at_semicolons(text: &str, dialect: SqlDialect) -> Vec<&str> {
    let mut scanner = SqlScanner::new(text, dialect);
    let mut pieces = Vec::new();
    let mut start = 0;
    while let Some(token) = scanner.next_token() {
        if token == ";" && scanner.is_at_top_level() {
            pieces.extend(text.get(start..scanner.offset() - 1));
            start = scanner.offset();
        }
    }
    pieces.extend(text.get(start..));
    pieces
}

/// Replaces the placeholders in `statement` with their escaped values. The result may contain a
/// password.
pub(crate) fn fill_placeholders(
    statement: &str,
    values: &PlaceholderValues<'_>,
    dialect: SqlDialect,
) -> Zeroizing<String> {
    let mut scanner = SqlScanner::new(statement, dialect);
    let mut filled = Zeroizing::new(String::with_capacity(statement.len()));

    // Values are never scanned, so one that looks like a placeholder is not replaced again.
    loop {
        if let Some((value, len)) = leading_placeholder(scanner.rest(), values) {
            scanner.skip(len);
            push_value(&mut filled, value, &mut scanner);
        } else if let Some(token) = scanner.next_token() {
            filled.push_str(token);
        } else {
            return filled;
        }
    }
}

/// If `text` starts with a known placeholder, returns its value and the placeholder's length in
/// bytes.
fn leading_placeholder<'v>(text: &str, values: &PlaceholderValues<'v>) -> Option<(&'v str, usize)> {
    let (name, after) = text.strip_prefix("{{")?.split_once("}}")?;
    let (_, value) = values
        .iter()
        .find(|(candidate, _)| *candidate == name.trim())?;
    Some((value, text.len() - after.len()))
}

/// Appends `value`, escaped so that the text after it is in the same quotes or comment as the text
/// before it.
fn push_value(filled: &mut String, value: &str, scanner: &mut SqlScanner<'_>) {
    for character in value.chars() {
        separate_comment_delimiter(filled, character, scanner);
        match scanner.context() {
            SqlContext::Quoted {
                quote,
                has_backslash_escapes,
            } => {
                // A backslash directly before the placeholder already escapes the first character.
                let is_escaped = scanner.take_pending_escape();
                let is_backslash = character == '\\' && quote == '\'' && has_backslash_escapes;
                if !is_escaped && (character == quote || is_backslash) {
                    filled.push(character);
                }
                filled.push(character);
            }
            SqlContext::LineComment if matches!(character, '\n' | '\r') => filled.push(' '),
            SqlContext::Code | SqlContext::LineComment | SqlContext::BlockComment { .. } => {
                filled.push(character);
            }
        }
    }

    if let Some(next) = scanner.rest().chars().next() {
        separate_comment_delimiter(filled, next, scanner);
    }
}

/// In a block comment, appends a separator if `next` would otherwise end the comment, open a nested
/// one, or make it executable.
fn separate_comment_delimiter(filled: &mut String, next: char, scanner: &SqlScanner<'_>) {
    let completes_delimiter = match next {
        '/' => filled.ends_with('*'),
        '*' => filled.ends_with('/'),
        '!' => filled.ends_with("/*") || filled.ends_with("/*M"),
        _ => false,
    };
    if completes_delimiter && scanner.is_in_block_comment() {
        // A string in an executable comment must keep its value. MySQL reads `\/` as `/`.
        filled.push(if scanner.has_backslash_escapes() {
            '\\'
        } else {
            ' '
        });
    }
}

/// Quotes `text` as an SQL identifier.
pub(crate) fn quote_identifier(text: &str, quote: char) -> String {
    let doubled: String = [quote, quote].iter().collect();
    format!("{quote}{}{quote}", text.replace(quote, &doubled))
}

/// Makes a display name or role name safe for a username: any character but letters, digits and
/// `-_.@+:=#` becomes a hyphen.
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
    fn a_file_may_have_a_byte_order_mark_and_bare_cr() {
        for (file, expected) in [
            ("\u{feff}A;\r\nB;\r\n", &["A", "B"][..]),
            ("\u{feff}[\"A\", \"B\"]", &["A", "B"]),
            ("77u/QTtC", &["A", "B"]),
            (
                "-- it's\rA '#\r';\r# é\rB;\r",
                &["-- it's\nA '#\r'", "# é\nB"],
            ),
            ("\u{feff}\r\n", &[]),
        ] {
            let texts = one_or_many(serde_json::Value::from(file)).unwrap();
            let statements = split_statements(&texts, SqlDialect::MySql, |_| false);
            assert_eq!(statements, expected, "{file:?}");
        }
    }

    #[test]
    fn statements_end_at_semicolons_outside_quotes() {
        let texts = |all: &[&str]| {
            all.iter()
                .map(|text| (*text).to_owned())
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
                split_statements(&texts(text), SqlDialect::Postgresql, |text| text
                    .contains("END")),
                want
            );
        }
    }

    #[test]
    fn values_are_escaped_and_not_scanned_for_placeholders() {
        let values = [("name", "v-{{password}}"), ("password", r#"a'b"\c"#)];
        for (dialect, want) in [
            (
                SqlDialect::Postgresql,
                r#"ALTER "v-{{password}}" 'a''b"\c' "a'b""\c" {{other}} {{"#,
            ),
            (
                SqlDialect::MySql,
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

    const BOTH: &[SqlDialect] = &[SqlDialect::Postgresql, SqlDialect::MySql];
    const POSTGRESQL: &[SqlDialect] = &[SqlDialect::Postgresql];
    const MYSQL: &[SqlDialect] = &[SqlDialect::MySql];

    #[test]
    #[rustfmt::skip]
    fn splitting_follows_the_comments_and_escapes_of_the_dialect() {
        for (dialects, text, want) in [
            (BOTH, "a; -- don't\nb; c", &["a", "-- don't\nb", "c"][..]),
            (BOTH, "a -- x; y\nb; c", &["a -- x; y\nb", "c"]),
            (BOTH, "a; -- done", &["a", "-- done"]),
            (BOTH, "/* it's; */ a; b", &["/* it's; */ a", "b"]),
            (BOTH, "/*/ ; */ a; /**/ b; c", &["/*/ ; */ a", "/**/ b", "c"]),
            (BOTH, "/* -- */ a; -- /*\nb; c", &["/* -- */ a", "-- /*\nb", "c"]),
            (BOTH, "a '-- '; b \"/*\"; c '#'; d", &["a '-- '", "b \"/*\"", "c '#'", "d"]),
            (BOTH, "ä 'ö;' /* ü; */; ß", &["ä 'ö;' /* ü; */", "ß"]),
            (BOTH, r"a '\\'; b `\`; c", &[r"a '\\'", r"b `\`", "c"]),
            (MYSQL, "# don't;\na; b", &["# don't;\na", "b"]),
            (MYSQL, "a 1--1; b", &["a 1--1", "b"]),
            (MYSQL, "-- x\r; y\na; b", &["-- x\r; y\na", "b"]),
            (MYSQL, r#"a 'it\'s;'; b "\";"; c"#, &[r"a 'it\'s;'", r#"b "\";""#, "c"]),
            (MYSQL, "/* /* */ a; b", &["/* /* */ a", "b"]),
            (MYSQL, "GRANT ON *.* /*!50700 ';' */; b", &["GRANT ON *.* /*!50700 ';' */", "b"]),
            (MYSQL, "a $x$; b", &["a $x$", "b"]),
            (POSTGRESQL, "a 1 # 2; b", &["a 1 # 2", "b"]),
            (POSTGRESQL, "--don't;\ra; b", &["--don't;\ra", "b"]),
            (POSTGRESQL, r"a '\'; b LIKE'\'; c", &[r"a '\'", r"b LIKE'\'", "c"]),
            (POSTGRESQL, r"a E'x''\';'; b", &[r"a E'x''\';'", "b"]),
            (POSTGRESQL, "/* /* */ it's; */ a; b", &["/* /* */ it's; */ a", "b"]),
            (POSTGRESQL, "a $x$;--$x$; b", &["a $x$;--$x$", "b"]),
            (POSTGRESQL, "a$x$ $1$; b", &["a$x$ $1$", "b"]),
        ] {
            for dialect in dialects {
                let statements = split_statements(&[text.to_owned()], *dialect, |_| false);
                assert_eq!(statements, want, "{dialect:?}: {text}");
            }
        }
    }

    #[test]
    #[rustfmt::skip]
    fn values_are_escaped_for_the_quotes_or_comment_around_them() {
        for (dialects, statement, value, want) in [
            // Quotes after a comment or an escaped quote.
            (BOTH, "-- don't\n'{{v}}'", "a'b", "-- don't\n'a''b'"),
            (BOTH, "/* it's */ '{{v}}'", "a'b", "/* it's */ 'a''b'"),
            (BOTH, "/* \" */ '{{v}}'", "a\"'b", "/* \" */ 'a\"''b'"),
            (MYSQL, "# don't\n'{{v}}'", r"a'\", "# don't\n'a''\\\\'"),
            (MYSQL, r"'it\'s' '{{v}}'", "a'b", r"'it\'s' 'a''b'"),
            (MYSQL, r"'\'{{v}}'", "a'b", r"'\'a''b'"),
            (MYSQL, r"'\{{v}}' '{{v}}'", "'a'b", r"'\'a''b' '''a''b'"),
            (POSTGRESQL, r"E'it\'s {{v}}'", r"a'\", r"E'it\'s a''\\'"),
            // Text that only looks like a comment, an escape or a placeholder.
            (BOTH, "'-- /* # {{v}}'", "a'*/\n", "'-- /* # a''*/\n'"),
            (BOTH, "'{{{v}}}'", "a", "'{{{v}}}'"),
            (MYSQL, "1--1 '{{v}}'", "a'b", "1--1 'a''b'"),
            (POSTGRESQL, r"1 # '\' '{{v}}'", r"a'\", r"1 # '\' 'a''\'"),
            // Dollar quotes.
            (POSTGRESQL, "DO $$ -- don't\n'{{v}}' END$$", "a'b", "DO $$ -- don't\n'a''b' END$$"),
            (POSTGRESQL, "$$it's$$ $$--$$ '{{v}}'", "a'b", "$$it's$$ $$--$$ 'a''b'"),
            (POSTGRESQL, "$$ $q$/*$q$ '{{v}}' $$", "a'b", "$$ $q$/*$q$ 'a''b' $$"),
            (POSTGRESQL, "$${{v}}$$", "a'b", "$$a'b$$"),
            // Values in comments.
            (BOTH, "/*{{v}}*/ -- {{v}}", "v-a/b!", "/*v-a/b!*/ -- v-a/b!"),
            (BOTH, "-- '{{v}}'\nx", "a\r\nb", "-- 'a  b'\nx"),
            (MYSQL, "# {{v}}\nx", "a\nb", "# a b\nx"),
            (BOTH, "/* '{{v}}' */", "a*/b/*c", "/* 'a* /b/ *c' */"),
            (BOTH, "/* *{{v}}/ */", "/a*", "/* * /a* / */"),
            (BOTH, "/* *{{v}}/ */", "", "/* * / */"),
            (BOTH, "/*{{v}}*/", "a/", "/*a/ */"),
            (MYSQL, "/*{{v}}*/ /*M{{v}}*/", "!a", "/* !a*/ /*M !a*/"),
            // MySQL's executable comments.
            (MYSQL, "/*!50700 '{{v}}' */", "a'b", "/*!50700 'a''b' */"),
            (MYSQL, "/*M! '{{v}}' */ '{{v}}'", "*/*", r"/*M! '*\/\*' */ '*/*'"),
            (MYSQL, "/*! {{v}} */", "*/", "/*! * / */"),
        ] {
            for dialect in dialects {
                let filled = fill_placeholders(statement, &[("v", value)], *dialect);
                assert_eq!(*filled, want, "{dialect:?}: {statement}");
            }
        }
    }

    #[test]
    fn no_value_changes_how_the_text_after_it_is_read() {
        const PARTS: [&str; 12] = [
            "", "'", "\"", "\\", "*", "/", "!", "M", ";", "-- ", "\r", "\n",
        ];
        let pairs = PARTS
            .iter()
            .flat_map(|first| PARTS.map(|second| [first, second].concat()));
        for value in pairs.flat_map(|pair| PARTS.map(|third| [&pair, third].concat())) {
            for statement in [
                "-- don't\n'{{v}}'; x",
                "-- {{v}}\na; x",
                "/*{{v}}*/ a; x",
                "/*! '{{v}}' */ a; x",
                r"E'\'{{v}}'; x",
            ] {
                for dialect in BOTH {
                    let filled = fill_placeholders(statement, &[("v", &value)], *dialect);
                    let statements =
                        split_statements(std::slice::from_ref(&*filled), *dialect, |_| false);
                    assert_eq!(
                        statements[1..],
                        ["x"],
                        "{dialect:?}: {statement} with {value:?}"
                    );
                }
            }
        }
    }

    proptest! {
        #[test]
        fn no_value_closes_the_quotes_around_it(value in ".*") {
            let filled = fill_placeholders("SET '{{v}}'; x", &[("v", &value)], SqlDialect::Postgresql);
            let filled = [filled.to_string()];
            let statements = split_statements(&filled, SqlDialect::Postgresql, |_| false);
            prop_assert_eq!(statements.len(), 2);
        }
    }
}
