//! Which records a device gets: `mount_type == kv and path contains "app/"`.
//!
//! A part of the language that Vault has here: `==`, `!=`, `contains`, `not contains`, joined by `and`, `or`, `not` and parentheses; on
//! `mount_point`, `mount_type`, `namespace`, `operation` and `path`. A value that has spaces stands in quotes.

/// Longer filters are refused.
const MAX_LENGTH: usize = 2048;
/// So many `not` and parentheses may stand in each other: the parser calls itself for each.
const MAX_DEPTH: usize = 32;

/// What can be asked about a record.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Subject<'a> {
    pub(super) mount_point: &'a str,
    pub(super) mount_type: &'a str,
    pub(super) namespace: &'a str,
    pub(super) operation: &'a str,
    pub(super) path: &'a str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Field {
    MountPoint,
    MountType,
    Namespace,
    Operation,
    Path,
}

/// An expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Filter {
    Or(Vec<Self>),
    And(Vec<Self>),
    Not(Box<Self>),
    Is(Field, String),
    Contains(Field, String),
}

impl Filter {
    /// The error is a sentence about what is wrong.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        if text.len() > MAX_LENGTH {
            return Err(format!("a filter must not exceed {MAX_LENGTH} characters"));
        }
        let mut words = Words {
            words: split(text)?,
            depth: 0,
        };
        let filter = words.or()?;
        match words.words.pop() {
            None => Ok(filter),
            Some(word) => Err(format!("unexpected {}", word.shown())),
        }
    }

    /// As [`Filter::takes`]. Version 0.1.0 recorded `create` as `update` and `help` as `read`, so a filter that does not name the newer
    /// operation also gets what it got then.
    pub(super) fn wants(&self, subject: &Subject<'_>) -> bool {
        let operation = match subject.operation {
            "create" => "update",
            "help" => "read",
            _ => return self.takes(subject),
        };
        self.takes(subject)
            || (!self.names_operation(subject.operation)
                && self.takes(&Subject {
                    operation,
                    ..*subject
                }))
    }

    fn names_operation(&self, operation: &str) -> bool {
        match self {
            Self::Or(parts) | Self::And(parts) => {
                parts.iter().any(|part| part.names_operation(operation))
            }
            Self::Not(part) => part.names_operation(operation),
            Self::Is(field, value) | Self::Contains(field, value) => {
                *field == Field::Operation && value == operation
            }
        }
    }

    pub(super) fn takes(&self, subject: &Subject<'_>) -> bool {
        match self {
            Self::Or(parts) => parts.iter().any(|part| part.takes(subject)),
            Self::And(parts) => parts.iter().all(|part| part.takes(subject)),
            Self::Not(part) => !part.takes(subject),
            Self::Is(field, value) => field.of(subject) == value,
            Self::Contains(field, value) => field.of(subject).contains(value),
        }
    }
}

impl Field {
    fn of<'a>(self, subject: &Subject<'a>) -> &'a str {
        match self {
            Self::MountPoint => subject.mount_point,
            Self::MountType => subject.mount_type,
            Self::Namespace => subject.namespace,
            Self::Operation => subject.operation,
            Self::Path => subject.path,
        }
    }

    fn named(name: &str) -> Option<Self> {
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
enum Word {
    /// A name, a value, `and`; or one of `(`, `)`, `==`, `!=`.
    Bare(String),
    Quoted(String),
}

impl Word {
    fn shown(&self) -> String {
        match self {
            Self::Bare(text) | Self::Quoted(text) => format!("{text:?}"),
        }
    }

    fn is(&self, what: &str) -> bool {
        *self == Self::Bare(what.to_owned())
    }
}

/// Words in reverse, so that the next one is the last.
fn split(text: &str) -> Result<Vec<Word>, String> {
    let mut words = Vec::new();
    let mut rest = text.trim_start();
    while let Some(first) = rest.chars().next() {
        let ends = |c: char| c.is_whitespace() || "()=!\"`".contains(c);
        let (word, behind) = match first {
            '"' | '`' => {
                let inside = rest.split_at(1).1;
                let Some((inside, behind)) = inside.split_once(first) else {
                    return Err("unterminated quoted string".to_owned());
                };
                (Word::Quoted(inside.to_owned()), behind)
            }
            _ => {
                let length = match first {
                    '(' | ')' => 1,
                    '=' | '!' if rest.starts_with("==") || rest.starts_with("!=") => 2,
                    '=' | '!' => return Err("expected == or !=".to_owned()),
                    _ => rest.find(ends).unwrap_or(rest.len()),
                };
                let (word, behind) = rest.split_at(length);
                (Word::Bare(word.to_owned()), behind)
            }
        };
        words.push(word);
        rest = behind.trim_start();
    }
    words.reverse();
    Ok(words)
}

struct Words {
    words: Vec<Word>,
    depth: usize,
}

impl Words {
    /// Takes the next word if it is this one.
    fn next_is(&mut self, what: &str) -> bool {
        self.words.pop_if(|word| word.is(what)).is_some()
    }

    fn or(&mut self) -> Result<Filter, String> {
        let mut parts = vec![self.and()?];
        while self.next_is("or") {
            parts.push(self.and()?);
        }
        Ok(one(parts).unwrap_or_else(Filter::Or))
    }

    fn and(&mut self) -> Result<Filter, String> {
        let mut parts = vec![self.not()?];
        while self.next_is("and") {
            parts.push(self.not()?);
        }
        Ok(one(parts).unwrap_or_else(Filter::And))
    }

    fn not(&mut self) -> Result<Filter, String> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err("the expression is nested too deeply".to_owned());
        }
        let part = if self.next_is("not") {
            Filter::Not(Box::new(self.not()?))
        } else if self.next_is("(") {
            let part = self.or()?;
            if !self.next_is(")") {
                return Err("missing closing parenthesis".to_owned());
            }
            part
        } else {
            self.test()?
        };
        self.depth -= 1;
        Ok(part)
    }

    fn test(&mut self) -> Result<Filter, String> {
        const FIELDS: &str =
            "expected mount_point, mount_type, namespace, operation or path instead of";
        let name = self.words.pop().ok_or("unexpected end of the expression")?;
        let field = match &name {
            Word::Bare(text) | Word::Quoted(text) => Field::named(text),
        };
        let field = field.ok_or_else(|| format!("{FIELDS} {}", name.shown()))?;
        if self.next_is("==") {
            Ok(Filter::Is(field, self.value()?))
        } else if self.next_is("!=") {
            Ok(Filter::Not(Box::new(Filter::Is(field, self.value()?))))
        } else if self.next_is("contains") {
            Ok(Filter::Contains(field, self.value()?))
        } else if self.next_is("not") && self.next_is("contains") {
            Ok(Filter::Not(Box::new(Filter::Contains(
                field,
                self.value()?,
            ))))
        } else {
            Err(format!(
                "expected ==, !=, contains or not contains after {}",
                name.shown()
            ))
        }
    }

    fn value(&mut self) -> Result<String, String> {
        match self.words.pop() {
            Some(Word::Quoted(text)) => Ok(text),
            Some(Word::Bare(text)) if !["(", ")", "==", "!="].contains(&text.as_str()) => Ok(text),
            Some(word @ Word::Bare(_)) => {
                Err(format!("expected a value instead of {}", word.shown()))
            }
            None => Err("expected a value at the end of the expression".to_owned()),
        }
    }
}

/// The only one of `parts`; else all of them.
fn one(mut parts: Vec<Filter>) -> Result<Filter, Vec<Filter>> {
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
    fn a_filter_for_updates_keeps_getting_creates() {
        let create = Subject {
            operation: "create",
            ..Subject::default()
        };
        for (text, want) in [
            ("operation == update", true),
            ("operation == read", false),
            ("operation != create", false),
            ("operation == update and not operation == create", false),
        ] {
            assert_eq!(Filter::parse(text).unwrap().wants(&create), want, "{text}");
        }
    }

    #[test]
    fn filters_take_what_they_say() {
        let subject = Subject {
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
            let taken = Filter::parse(filter).map(|parsed| parsed.takes(&subject));
            assert_eq!(taken, want.map_err(str::to_owned), "{filter}");
        }
        assert!(
            Filter::parse(&"(".repeat(2000)).is_err() && Filter::parse(&"a".repeat(3000)).is_err()
        );
    }

    /// A filter's text, and what it takes of a `kv` mount at `kv/`.
    fn filter() -> impl Strategy<Value = (String, bool)> {
        let leaf = prop::sample::select(vec![
            ("mount_type == kv", true),
            ("mount_type != \"kv\"", false),
            ("mount_point contains /", true),
            ("path == or", false),
        ]);
        leaf.prop_map(|(text, takes)| (text.to_owned(), takes))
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
        fn filters_mean_what_logic_says((text, want) in filter()) {
            let subject = Subject { mount_point: "kv/", mount_type: "kv", ..Subject::default() };
            prop_assert_eq!(Filter::parse(&text).map(|filter| filter.takes(&subject)), Ok(want));
        }

        #[test]
        fn no_text_does_harm(text in r#"([()"`=!é ]|not|or|path){0,12}"#) {
            let _ = Filter::parse(&text);
        }
    }
}
