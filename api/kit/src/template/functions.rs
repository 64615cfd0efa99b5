//! The values and functions of templates. A number may be given as a string, and a string as a number.

use std::cmp::Ordering;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};

use super::{MAX_MADE, check_length, timestamp};
use crate::{Failure, case::Case as _, crypto::Sha256, made};

/// The functions that Vault adds, and `printf`.
#[rustfmt::skip]
const BASIC: [&str; 13] = [
    "base64", "lowercase", "printf", "random", "replace", "sha256", "timestamp", "truncate", "truncate_sha256", "unix_time",
    "unix_time_millis", "uppercase", "uuid",
];
/// Go's other built-in functions.
#[rustfmt::skip]
const EXTENDED: [&str; 14] = ["and", "eq", "ge", "gt", "index", "le", "len", "lt", "ne", "not", "or", "print", "slice", "urlquery"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Value {
    Text(String),
    Number(i64),
    Bool(bool),
    /// What the template is rendered for.
    Fields,
}

impl Value {
    pub(super) fn is_true(&self) -> bool {
        match self {
            Self::Text(text) => !text.is_empty(),
            Self::Number(number) => *number != 0,
            Self::Bool(flag) => *flag,
            Self::Fields => true,
        }
    }

    pub(super) fn text(&self) -> Result<String, Failure> {
        match self {
            Self::Text(text) => Ok(text.clone()),
            Self::Number(number) => Ok(number.to_string()),
            Self::Bool(flag) => Ok(flag.to_string()),
            Self::Fields => Err(Failure::bad("a template must select a field of . or $")),
        }
    }

    /// `None` for values of different types.
    fn compare(&self, other: &Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Text(one), Self::Text(other)) => Some(one.cmp(other)),
            (Self::Number(one), Self::Number(other)) => Some(one.cmp(other)),
            (Self::Bool(one), Self::Bool(other)) => Some(one.cmp(other)),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Function(&'static str);

impl Function {
    pub(super) fn named(name: &str) -> Option<Self> {
        let mut all = BASIC.into_iter().chain(EXTENDED);
        all.find(|known| *known == name).map(Self)
    }

    /// Whether version 0.1.0 rejects a call whose first argument is this string literal.
    pub(super) fn is_extended(self, literal: Option<&str>) -> bool {
        match (self.0, literal) {
            ("printf", Some(format)) => {
                let format = format.replace("%%", "");
                let mut verbs = format.split('%').skip(1);
                verbs.any(|verb| !verb.starts_with(['s', 'v', 'd']))
            }
            ("replace", Some(old)) => old.is_empty(),
            ("timestamp", Some(layout)) => timestamp::is_extended(layout),
            (name, _) => EXTENDED.contains(&name),
        }
    }

    /// Whether `argument` is the result, so that those after it are not evaluated.
    pub(super) fn is_decided_by(self, argument: &Value) -> bool {
        self.0 == if argument.is_true() { "or" } else { "and" }
    }

    pub(super) fn apply(self, arguments: &[Value], now_ms: u64) -> Result<Value, Failure> {
        let wrong =
            || Failure::BadRequest(format!("invalid arguments for {} in a template", self.0));
        if let Some(value) = self.on_values(arguments) {
            return Ok(value);
        }
        let texts: Vec<_> = arguments
            .iter()
            .map(Value::text)
            .collect::<Result<_, _>>()?;
        let texts: Vec<_> = texts.iter().map(String::as_str).collect();
        let text = match (self.0, texts.as_slice()) {
            ("random", [length]) => {
                let length = length.parse().ok();
                let length = length.filter(|length| (1..=MAX_MADE).contains(length));
                made::base62(length.ok_or_else(wrong)?)?.to_string()
            }
            ("uuid", []) => made::uuid()?,
            (_, texts) => self.on_texts(texts, now_ms).ok_or_else(wrong)?,
        };
        check_length(text.len())?;
        Ok(Value::Text(text))
    }

    /// The functions for which the types of arguments or result matter.
    fn on_values(self, arguments: &[Value]) -> Option<Value> {
        Some(match (self.0, arguments) {
            ("and" | "or", [.., last]) => last.clone(),
            ("not", [value]) => Value::Bool(!value.is_true()),
            ("eq", [one, others @ ..]) if !others.is_empty() => {
                let orders: Option<Vec<_>> =
                    others.iter().map(|other| one.compare(other)).collect();
                Value::Bool(orders?.contains(&Ordering::Equal))
            }
            ("ne", [one, other]) => Value::Bool(one.compare(other)?.is_ne()),
            ("lt", [one, other]) => Value::Bool(one.compare(other)?.is_lt()),
            ("le", [one, other]) => Value::Bool(one.compare(other)?.is_le()),
            ("gt", [one, other]) => Value::Bool(one.compare(other)?.is_gt()),
            ("ge", [one, other]) => Value::Bool(one.compare(other)?.is_ge()),
            ("len", [Value::Text(text)]) => Value::Number(text.len().try_into().ok()?),
            ("index", [Value::Text(text), Value::Number(at)]) => {
                Value::Number((*text.as_bytes().get(usize::try_from(*at).ok()?)?).into())
            }
            ("print", values) => Value::Text(print(values)?),
            ("printf", [format, values @ ..]) => Value::Text(printf(&format.text().ok()?, values)?),
            _ => return None,
        })
    }

    fn on_texts(self, arguments: &[&str], now_ms: u64) -> Option<String> {
        let number = |text: &str| text.parse::<usize>().ok();
        let hash = |text: &str| hex::encode(Sha256::digest(text));
        Some(match (self.0, arguments) {
            ("base64", [text]) => BASE64.encode(text),
            ("lowercase", [text]) => text.fold_case(),
            ("uppercase", [text]) => text.to_uppercase(),
            // Each could grow by the length of the other.
            ("replace", [old, new, text])
                if text.len().saturating_mul(new.len()) <= MAX_MADE * 8 =>
            {
                text.replace(old, new)
            }
            ("sha256", [text]) => hash(text),
            ("slice", [text]) => (*text).to_owned(),
            ("slice", [text, start]) => text.get(number(start)?..)?.to_owned(),
            ("slice", [text, start, end]) => text.get(number(start)?..number(end)?)?.to_owned(),
            ("truncate", [length, text]) => {
                let length = number(length).filter(|length| *length > 0)?;
                text.chars().take(length).collect()
            }
            ("truncate_sha256", [length, text]) => match number(length)? {
                ..=8 => return None,
                length if text.chars().count() <= length => (*text).to_owned(),
                length => {
                    let kept: String = text.chars().take(length - 8).collect();
                    let rest: String = text.chars().skip(length - 8).collect();
                    kept + hash(&rest).get(..8)?
                }
            },
            ("unix_time", []) => (now_ms / 1000).to_string(),
            ("unix_time_millis", []) => now_ms.to_string(),
            ("timestamp", [layout]) => timestamp::format(layout, now_ms),
            ("urlquery", [text]) => text.bytes().map(query_escaped).collect(),
            _ => return None,
        })
    }
}

fn query_escaped(byte: u8) -> String {
    match byte {
        b' ' => "+".to_owned(),
        _ if byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte) => char::from(byte).into(),
        _ => format!("%{byte:02X}"),
    }
}

/// Concatenates, with a space between two values of which neither is a string.
fn print(values: &[Value]) -> Option<String> {
    let (mut output, mut follows_text) = (String::new(), true);
    for value in values {
        let is_text = matches!(value, Value::Text(_));
        output.extend((!is_text && !follows_text).then_some(' '));
        output.push_str(&value.text().ok()?);
        check_length(output.len()).ok()?;
        follows_text = is_text;
    }
    Some(output)
}

/// The verbs `s`, `v`, `d`, `t`, `q`, `x` and `X`, with the flags `-` and `0`, a width and a precision.
fn printf(format: &str, values: &[Value]) -> Option<String> {
    let (mut output, mut values, mut rest) = (String::new(), values.iter(), format);
    while let Some((text, directive)) = rest.split_once('%') {
        output.push_str(text);
        let verb_at = directive.find(|one: char| !one.is_ascii_digit() && !"-.".contains(one))?;
        let (modifiers, after) = directive.split_at_checked(verb_at)?;
        let (verb, after) = after.split_at_checked(1)?;
        match verb {
            "%" => output.push('%'),
            verb => output.push_str(&formatted(values.next()?, modifiers, verb)?),
        }
        check_length(output.len()).ok()?;
        rest = after;
    }
    output.push_str(rest);
    (values.next().is_none() && output.len() <= MAX_MADE).then_some(output)
}

fn formatted(value: &Value, modifiers: &str, verb: &str) -> Option<String> {
    let size = |digits: &str| match digits {
        "" => Some(0),
        digits => digits.parse::<u16>().ok().map(usize::from),
    };
    let (width, precision) = match modifiers.split_once('.') {
        Some((width, precision)) => (width, Some(size(precision)?)),
        None => (modifiers, None),
    };
    let digits = width.trim_start_matches(['-', '0']);
    let (flags, width) = (width.strip_suffix(digits)?, size(digits)?);
    let least = precision.unwrap_or_default();
    let text = value.text().ok()?;
    let cut: String = text.chars().take(precision.unwrap_or(usize::MAX)).collect();
    let text = match (verb, value) {
        ("s" | "v" | "d", Value::Number(number)) => format!("{number:0least$}"),
        ("x", Value::Number(number)) => format!("{number:0least$x}"),
        ("X", Value::Number(number)) => format!("{number:0least$X}"),
        ("s" | "v" | "d", _) | ("t", Value::Bool(_)) => cut,
        ("q", Value::Text(_)) => serde_json::to_string(&cut).ok()?,
        ("x", Value::Text(_)) => hex::encode(cut),
        ("X", Value::Text(_)) => hex::encode_upper(cut),
        _ => return None,
    };
    Some(if flags.contains('-') {
        format!("{text:<width$}")
    } else if flags.contains('0') {
        format!("{text:0>width$}")
    } else {
        format!("{text:>width$}")
    })
}
