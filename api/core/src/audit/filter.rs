//! Filters that select the records of an audit device: `mount_type == kv and path contains "app/"`.
//!
//! A subset of Vault's filter language: `==`, `!=`, `contains`, `not contains`, joined by `and`,
//! `or`, `not` and parentheses; on `mount_point`, `mount_type`, `namespace`, `operation` and
//! `path`. A value with spaces must be quoted.

/// Maximum length of a filter, in bytes.
const MAX_LENGTH: usize = 2048;
/// Maximum nesting of `not` and parentheses, which bounds the parser's recursion.
const MAX_DEPTH: usize = 32;

/// The fields of a record that a filter can test.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FilterInput<'a> {
    pub(super) mount_point: &'a str,
    pub(super) mount_type: &'a str,
    pub(super) namespace: &'a str,
    pub(super) operation: &'a str,
    pub(super) path: &'a str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FilterField {
    MountPoint,
    MountType,
    Namespace,
    Operation,
    Path,
}

/// A parsed filter expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum AuditFilter {
    Or(Vec<Self>),
    And(Vec<Self>),
    Not(Box<Self>),
    Equals(FilterField, String),
    Contains(FilterField, String),
}

impl AuditFilter {
    /// Parses a filter. The error is a message for the operator.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        if text.len() > MAX_LENGTH {
            return Err(format!("a filter must not exceed {MAX_LENGTH} bytes"));
        }
        let mut parser = FilterParser {
            tokens: tokenize(text)?,
            depth: 0,
        };
        let filter = parser.parse_or()?;
        match parser.tokens.pop() {
            None => Ok(filter),
            Some(token) => Err(format!("unexpected {}", token.to_quoted_text())),
        }
    }

    /// Like [`AuditFilter::matches`]. Version 0.1.0 recorded `create` as `update` and `help` as
    /// `read`, so a filter that does not name the newer operation still matches the requests that
    /// it matched then. A `recover` is a write too, and is treated like `create`.
    pub(super) fn matches_with_legacy_operations(&self, input: &FilterInput<'_>) -> bool {
        let operation = match input.operation {
            "create" | "recover" => "update",
            "help" => "read",
            _ => return self.matches(input),
        };
        self.matches(input)
            || (!self.names_operation(input.operation)
                && self.matches(&FilterInput {
                    operation,
                    ..*input
                }))
    }

    fn names_operation(&self, operation: &str) -> bool {
        match self {
            Self::Or(parts) | Self::And(parts) => {
                parts.iter().any(|part| part.names_operation(operation))
            }
            Self::Not(part) => part.names_operation(operation),
            Self::Equals(field, value) | Self::Contains(field, value) => {
                *field == FilterField::Operation && value == operation
            }
        }
    }

    pub(super) fn matches(&self, input: &FilterInput<'_>) -> bool {
        match self {
            Self::Or(parts) => parts.iter().any(|part| part.matches(input)),
            Self::And(parts) => parts.iter().all(|part| part.matches(input)),
            Self::Not(part) => !part.matches(input),
            Self::Equals(field, value) => field.value_in(input) == value,
            Self::Contains(field, value) => field.value_in(input).contains(value),
        }
    }
}

impl FilterField {
    fn value_in<'a>(self, input: &FilterInput<'a>) -> &'a str {
        match self {
            Self::MountPoint => input.mount_point,
            Self::MountType => input.mount_type,
            Self::Namespace => input.namespace,
            Self::Operation => input.operation,
            Self::Path => input.path,
        }
    }

    fn from_name(name: &str) -> Option<Self> {
        Some(match name {
            "mount_point" => Self::MountPoint,
            "mount_type" => Self::MountType,
            "namespace" => Self::Namespace,
            "operation" => Self::Operation,
            "path" => Self::Path,
            _ => return None,
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum FilterToken {
    /// A field name, a value, a keyword such as `and`, or one of `(`, `)`, `==`, `!=`.
    Bare(String),
    Quoted(String),
}

impl FilterToken {
    fn to_quoted_text(&self) -> String {
        match self {
            Self::Bare(text) | Self::Quoted(text) => format!("{text:?}"),
        }
    }

    fn is_bare(&self, expected: &str) -> bool {
        *self == Self::Bare(expected.to_owned())
    }
}

/// Returns the tokens in reverse order, so that `pop` yields the next one.
fn tokenize(text: &str) -> Result<Vec<FilterToken>, String> {
    let mut tokens = Vec::new();
    let mut rest = text.trim_start();
    while let Some(first) = rest.chars().next() {
        let is_delimiter = |c: char| c.is_whitespace() || "()=!\"`".contains(c);
        let (token, remainder) = match first {
            '"' | '`' => {
                let quoted = rest.split_at(1).1;
                let Some((quoted, remainder)) = quoted.split_once(first) else {
                    return Err("unterminated quoted string".to_owned());
                };
                (FilterToken::Quoted(quoted.to_owned()), remainder)
            }
            _ => {
                let length = match first {
                    '(' | ')' => 1,
                    '=' | '!' if rest.starts_with("==") || rest.starts_with("!=") => 2,
                    '=' | '!' => return Err("expected == or !=".to_owned()),
                    _ => rest.find(is_delimiter).unwrap_or(rest.len()),
                };
                let (token, remainder) = rest.split_at(length);
                (FilterToken::Bare(token.to_owned()), remainder)
            }
        };
        tokens.push(token);
        rest = remainder.trim_start();
    }
    tokens.reverse();
    Ok(tokens)
}

struct FilterParser {
    tokens: Vec<FilterToken>,
    depth: usize,
}

impl FilterParser {
    /// Consumes the next token if it is `expected`.
    fn consume(&mut self, expected: &str) -> bool {
        self.tokens
            .pop_if(|token| token.is_bare(expected))
            .is_some()
    }

    fn parse_or(&mut self) -> Result<AuditFilter, String> {
        let mut parts = vec![self.parse_and()?];
        while self.consume("or") {
            parts.push(self.parse_and()?);
        }
        Ok(into_single(parts).unwrap_or_else(AuditFilter::Or))
    }

    fn parse_and(&mut self) -> Result<AuditFilter, String> {
        let mut parts = vec![self.parse_unary()?];
        while self.consume("and") {
            parts.push(self.parse_unary()?);
        }
        Ok(into_single(parts).unwrap_or_else(AuditFilter::And))
    }

    fn parse_unary(&mut self) -> Result<AuditFilter, String> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err("the expression is nested too deeply".to_owned());
        }
        let part = if self.consume("not") {
            AuditFilter::Not(Box::new(self.parse_unary()?))
        } else if self.consume("(") {
            let part = self.parse_or()?;
            if !self.consume(")") {
                return Err("missing closing parenthesis".to_owned());
            }
            part
        } else {
            self.parse_comparison()?
        };
        self.depth -= 1;
        Ok(part)
    }

    fn parse_comparison(&mut self) -> Result<AuditFilter, String> {
        const UNKNOWN_FIELD_MESSAGE: &str =
            "expected mount_point, mount_type, namespace, operation or path instead of";
        let name = self
            .tokens
            .pop()
            .ok_or("unexpected end of the expression")?;
        let field = match &name {
            FilterToken::Bare(text) | FilterToken::Quoted(text) => FilterField::from_name(text),
        };

        let field =
            field.ok_or_else(|| format!("{UNKNOWN_FIELD_MESSAGE} {}", name.to_quoted_text()))?;

        if self.consume("==") {
            Ok(AuditFilter::Equals(field, self.parse_value()?))
        } else if self.consume("!=") {
            Ok(AuditFilter::Not(Box::new(AuditFilter::Equals(
                field,
                self.parse_value()?,
            ))))
        } else if self.consume("contains") {
            Ok(AuditFilter::Contains(field, self.parse_value()?))
        } else if self.consume("not") && self.consume("contains") {
            Ok(AuditFilter::Not(Box::new(AuditFilter::Contains(
                field,
                self.parse_value()?,
            ))))
        } else {
            Err(format!(
                "expected ==, !=, contains or not contains after {}",
                name.to_quoted_text()
            ))
        }
    }

    fn parse_value(&mut self) -> Result<String, String> {
        match self.tokens.pop() {
            Some(FilterToken::Quoted(text)) => Ok(text),
            Some(FilterToken::Bare(text)) if !["(", ")", "==", "!="].contains(&text.as_str()) => {
                Ok(text)
            }
            Some(token @ FilterToken::Bare(_)) => Err(format!(
                "expected a value instead of {}",
                token.to_quoted_text()
            )),
            None => Err("expected a value at the end of the expression".to_owned()),
        }
    }
}

/// Returns the only element of `parts`, or else `parts` unchanged as the error.
fn into_single(mut parts: Vec<AuditFilter>) -> Result<AuditFilter, Vec<AuditFilter>> {
    match parts.pop() {
        Some(part) if parts.is_empty() => Ok(part),
        Some(part) => {
            parts.push(part);
            Err(parts)
        }
        None => Err(parts),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_filter_for_update_matches_create_unless_it_names_create() {
        let create = FilterInput {
            operation: "create",
            ..FilterInput::default()
        };
        for (text, want) in [
            ("operation == update", true),
            ("operation == read", false),
            ("operation != create", false),
            ("operation == update and not operation == create", false),
        ] {
            assert_eq!(
                AuditFilter::parse(text)
                    .unwrap()
                    .matches_with_legacy_operations(&create),
                want,
                "{text}"
            );
        }
    }

    #[test]
    fn filters_select_matching_records() {
        let input = FilterInput {
            mount_point: "kv/",
            mount_type: "kv",
            operation: "read",
            path: "kv/my app/db",
            namespace: "",
        };
        for (filter, want) in [
            ("mount_type == kv", Ok(true)),
            (r#""mount_type"=="kv""#, Ok(true)),
            ("mount_type != kv", Ok(false)),
            ("mount_point == kv/ and operation == read", Ok(true)),
            (r#"path contains "my app""#, Ok(true)),
            ("path not contains `app/`", Ok(false)),
            (r#"namespace == """#, Ok(true)),
            (
                "operation == list or mount_type == kv and path contains db",
                Ok(true),
            ),
            (
                "(operation == list or mount_type == kv) and path contains x",
                Ok(false),
            ),
            (
                "not operation == list and not not mount_type == kv",
                Ok(true),
            ),
            ("", Err("unexpected end of the expression")),
            ("mount_type = kv", Err("expected == or !=")),
            (
                "mount_type kv",
                Err(r#"expected ==, !=, contains or not contains after "mount_type""#),
            ),
            (
                "mount_type ==",
                Err("expected a value at the end of the expression"),
            ),
            ("mount_type == )", Err(r#"expected a value instead of ")""#)),
            ("mount_type == kv kv", Err(r#"unexpected "kv""#)),
            ("(mount_type == kv", Err("missing closing parenthesis")),
            (r#"path == "a"#, Err("unterminated quoted string")),
            (
                "type == kv",
                Err(
                    r#"expected mount_point, mount_type, namespace, operation or path instead of "type""#,
                ),
            ),
        ] {
            let is_match = AuditFilter::parse(filter).map(|parsed| parsed.matches(&input));
            assert_eq!(is_match, want.map_err(str::to_owned), "{filter}");
        }
        assert!(
            AuditFilter::parse(&"(".repeat(2000)).is_err()
                && AuditFilter::parse(&"a".repeat(3000)).is_err()
        );
    }

    /// A filter's text, and whether it matches a record of a `kv` mount at `kv/`.
    fn filter() -> impl Strategy<Value = (String, bool)> {
        let leaf = prop::sample::select(vec![
            ("mount_type == kv", true),
            ("mount_type != \"kv\"", false),
            ("mount_point contains /", true),
            ("path == or", false),
        ]);
        leaf.prop_map(|(text, is_match)| (text.to_owned(), is_match))
            .prop_recursive(4, 20, 2, |inner| {
                prop_oneof![
                    (inner.clone(), inner.clone())
                        .prop_map(|(a, b)| (format!("({} or {})", a.0, b.0), a.1 || b.1)),
                    (inner.clone(), inner.clone())
                        .prop_map(|(a, b)| (format!("({} and {})", a.0, b.0), a.1 && b.1)),
                    inner.prop_map(|a| (format!("not ({})", a.0), !a.1)),
                ]
            })
    }

    proptest! {
        #[test]
        fn filters_follow_boolean_logic((text, want) in filter()) {
            let input = FilterInput { mount_point: "kv/", mount_type: "kv", ..FilterInput::default() };
            prop_assert_eq!(AuditFilter::parse(&text).map(|filter| filter.matches(&input)), Ok(want));
        }

        #[test]
        fn parsing_arbitrary_text_does_not_panic(text in r#"([()"`=!é ]|not|or|path){0,12}"#) {
            let _ = AuditFilter::parse(&text);
        }
    }
}
