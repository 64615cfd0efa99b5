//! Request fields that Vault or OpenBao has on an endpoint and Strongroom does not implement. None
//! is dropped silently.
//!
//! Clients send every field that they know, so a default value is always accepted without a
//! warning.

use serde_json::Value;

#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::unsupported::*;
use crate::{Failure, RequestFields, duration, fields::parse_bool};

/// A request field that is not implemented: see
/// [`Endpoint::unsupported`](crate::Endpoint::unsupported).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnsupportedField {
    /// The field's name in a request.
    pub name: &'static str,
    /// Completes "NAME is not supported: " or "NAME is ignored: ".
    pub reason: &'static str,
    /// Whether a non-default value is rejected with a 400. Otherwise it causes a warning.
    pub is_refused: bool,
    default: Option<&'static str>,
}

impl UnsupportedField {
    /// A field that would restrict something, or change the result: setting it is a 400.
    #[must_use]
    pub const fn refused(name: &'static str, reason: &'static str) -> Self {
        Self {
            name,
            reason,
            is_refused: true,
            default: None,
        }
    }

    /// A field that is harmless to ignore: setting it adds a warning, also to a response that would
    /// be empty.
    #[must_use]
    pub const fn ignored(name: &'static str, reason: &'static str) -> Self {
        Self {
            name,
            reason,
            is_refused: false,
            default: None,
        }
    }

    /// Sets the field's default: the value that matches what Strongroom does, if that is not
    /// `false`, 0 or empty. It can be a word, a number, a duration or `true`. An empty value is
    /// still accepted, and so are 0 and `false` unless `default` is `true`.
    #[must_use]
    pub const fn with_default(mut self, default: &'static str) -> Self {
        self.default = Some(default);
        self
    }

    fn is_default(&self, value: &Value) -> bool {
        let text = match value {
            Value::Null => return true,
            Value::Array(items) => return items.is_empty(),
            Value::Object(fields) => return fields.is_empty(),
            Value::String(text) => text.trim().to_owned(),
            Value::Bool(_) | Value::Number(_) => value.to_string(),
        };
        let equals = |default: &str| {
            text.eq_ignore_ascii_case(default)
                || parse_bool(default).is_some_and(|flag| parse_bool(&text) == Some(flag))
                || duration::parse_exact(default)
                    .is_some_and(|span| duration::parse_exact(&text) == Some(span))
        };
        text.is_empty()
            || match self.default {
                Some("true") => equals("true"),
                Some(default) => equals(default) || equals("0"),
                None => equals("0"),
            }
    }
}

/// Returns a warning for each ignored field in `unsupported` that has a non-default value in
/// `fields`.
///
/// # Errors
/// `BadRequest` for the first refused field that has a non-default value.
pub(crate) fn check(
    unsupported: &[UnsupportedField],
    fields: &RequestFields,
) -> Result<Vec<String>, Failure> {
    let mut warnings = Vec::new();
    for field in unsupported {
        let UnsupportedField { name, reason, .. } = field;
        if fields
            .get(*name)
            .is_none_or(|value| field.is_default(value))
        {
            continue;
        }
        if field.is_refused {
            return Err(Failure::BadRequest(format!(
                "{name} is not supported: {reason}"
            )));
        }
        warnings.push(format!("{name} is ignored: {reason}"));
    }
    Ok(warnings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_default_is_recognized_in_every_spelling() {
        let field = UnsupportedField::refused("a", "");
        for (field, defaults, others) in [
            (
                field,
                r#"[null,false,"False",0,"0s","0h0m0s","",[],{}]"#,
                r#"[true,-1,"1s","x",[""],{"a":1}]"#,
            ),
            (
                field.with_default("true"),
                r#"[null,true,"1",1,""]"#,
                r#"[false,"false",0]"#,
            ),
            (
                field.with_default("5m"),
                r#"[300,"5m0s",0]"#,
                r#"["6m",true]"#,
            ),
            (field.with_default("ip"), r#"["ip","IP",""]"#, r#"["none"]"#),
        ] {
            for (values, want) in [(defaults, true), (others, false)] {
                for value in serde_json::from_str::<Vec<Value>>(values).unwrap() {
                    assert_eq!(field.is_default(&value), want, "{value} for {field:?}");
                }
            }
        }
    }
}
