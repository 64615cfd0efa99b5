//! Limits on the structure of a request body, checked in one pass before it is parsed.
//!
//! Invariants
//! - The check allocates only for the depth of nesting, which is bounded.
//! - An error names the limit, and its setting if it has one, and quotes nothing of the body.

use strongroom_responses::phrases::JSON_INPUT;

use crate::message::error::ApiError;

/// Upper bound on the memory of a parsed value. Every number is held as an allocated string, so
/// that it loses no digits, and an array has capacity for at least four values.
const VALUE_BYTES: usize = 128;
/// Additional memory of a string, besides its text: it may be a key.
const STRING_BYTES: usize = 128;
/// Additional memory of an object: it has capacity for at least eleven entries.
const OBJECT_BYTES: usize = 768;
/// Maximum number of values, and of strings, in a request without a valid token.
const MAX_UNAUTHENTICATED_VALUES: usize = 1_000;

/// The limits of a listener, named as its settings. `usize::MAX`: no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JsonLimits {
    /// Nested objects and arrays; at most [`JsonLimits::MAX_DEPTH`] has an effect.
    pub max_json_depth: usize,
    /// Bytes of one string, as it is sent.
    pub max_json_string_value_length: usize,
    /// Entries of one object, and fields of a form.
    pub max_json_object_entry_count: usize,
    /// Elements of one array.
    pub max_json_array_element_count: usize,
    /// Keys, scalar values and brackets together.
    pub max_json_token: usize,
    /// Keys and string values together.
    pub max_request_json_strings: usize,
    /// Estimated bytes of the parsed body.
    pub max_request_json_memory: usize,
}

impl Default for JsonLimits {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// The counts of the elements scanned so far.
#[derive(Default)]
struct JsonCounts {
    tokens: usize,
    strings: usize,
    objects: usize,
    /// An upper bound: every opening bracket and every comma counts as the start of a value.
    values: usize,
}

/// An object or array whose end has not been seen yet.
struct OpenContainer {
    is_object: bool,
    items: usize,
}

impl JsonLimits {
    /// The deepest nesting that the parser reads.
    pub const MAX_DEPTH: usize = 127;
    /// No default is lower than Vault's, except for the depth.
    pub const DEFAULT: Self = Self {
        max_json_depth: Self::MAX_DEPTH,
        max_json_string_value_length: usize::MAX,
        max_json_object_entry_count: 10_000,
        max_json_array_element_count: 250_000,
        max_json_token: 500_000,
        max_request_json_strings: usize::MAX,
        max_request_json_memory: usize::MAX,
    };

    /// The higher of each limit.
    #[must_use]
    pub fn widest(self, other: Self) -> Self {
        let higher = |limit: fn(&Self) -> usize| limit(&self).max(limit(&other));
        Self {
            max_json_depth: higher(|limits| limits.max_json_depth),
            max_json_string_value_length: higher(|limits| limits.max_json_string_value_length),
            max_json_object_entry_count: higher(|limits| limits.max_json_object_entry_count),
            max_json_array_element_count: higher(|limits| limits.max_json_array_element_count),
            max_json_token: higher(|limits| limits.max_json_token),
            max_request_json_strings: higher(|limits| limits.max_request_json_strings),
            max_request_json_memory: higher(|limits| limits.max_request_json_memory),
        }
    }

    /// Checks a JSON text, which need not be valid. Returns the KiB that parsing it takes, besides
    /// its text.
    pub(super) fn check_json(&self, body: &[u8], has_token: bool) -> Result<usize, ApiError> {
        let mut counts = JsonCounts {
            values: 1,
            ..JsonCounts::default()
        };
        let mut containers = Vec::new();
        let mut rest = body;

        while let [byte, after @ ..] = rest {
            rest = after;
            match byte {
                b'"' => {
                    rest = skip_string(after);
                    counts.strings += 1;
                    let len = (after.len() - rest.len()).saturating_sub(1);
                    check_limit(
                        len,
                        self.max_json_string_value_length,
                        "bytes in a string",
                        "max_json_string_value_length",
                    )?;
                }
                b'{' | b'[' => {
                    let is_object = *byte == b'{';
                    counts.objects += usize::from(is_object);
                    counts.values += 1;
                    containers.push(OpenContainer {
                        is_object,
                        items: 1,
                    });
                    check_limit(
                        containers.len(),
                        self.max_json_depth.min(Self::MAX_DEPTH),
                        "levels of nesting",
                        "max_json_depth",
                    )?;
                }
                b'}' | b']' => drop(containers.pop()),
                b',' => {
                    counts.values += 1;
                    if let Some(container) = containers.last_mut() {
                        container.items += 1;
                        self.check_items(container)?;
                    }
                    continue;
                }
                b':' | b' ' | b'\t' | b'\r' | b'\n' => continue,
                _ => {
                    let end = rest.iter().position(|byte| b",:[]{}\"".contains(byte));
                    rest = end.and_then(|end| rest.get(end..)).unwrap_or_default();
                }
            }

            counts.tokens += 1;
            check_limit(
                counts.tokens,
                self.max_json_token,
                "JSON tokens",
                "max_json_token",
            )?;
        }
        self.check_totals(&counts, body.len(), has_token)
    }

    /// Like [`JsonLimits::check_json`], for a form.
    pub(super) fn check_form(&self, body: &[u8], has_token: bool) -> Result<usize, ApiError> {
        let items = memchr::memchr_iter(b'&', body).count() + 1;
        self.check_items(&OpenContainer {
            is_object: true,
            items,
        })?;
        let counts = JsonCounts {
            tokens: 2 * items,
            strings: 2 * items,
            objects: 1,
            values: items,
        };
        self.check_totals(&counts, body.len(), has_token)
    }

    fn check_items(&self, container: &OpenContainer) -> Result<(), ApiError> {
        if container.is_object {
            check_limit(
                container.items,
                self.max_json_object_entry_count,
                "entries in an object",
                "max_json_object_entry_count",
            )
        } else {
            check_limit(
                container.items,
                self.max_json_array_element_count,
                "elements in an array",
                "max_json_array_element_count",
            )
        }
    }

    fn check_totals(
        &self,
        counts: &JsonCounts,
        len: usize,
        has_token: bool,
    ) -> Result<usize, ApiError> {
        if !has_token && counts.values.max(counts.strings) > MAX_UNAUTHENTICATED_VALUES {
            return Err(too_complex_error(&format!(
                "more than {MAX_UNAUTHENTICATED_VALUES} values or strings in a request without \
                 a valid token"
            )));
        }
        check_limit(
            counts.strings,
            self.max_request_json_strings,
            "strings",
            "max_request_json_strings",
        )?;

        let bytes = counts.values * VALUE_BYTES
            + counts.strings * STRING_BYTES
            + counts.objects * OBJECT_BYTES;
        check_limit(
            bytes + len,
            self.max_request_json_memory,
            "bytes of memory",
            "max_request_json_memory",
        )?;
        Ok(bytes / 1024)
    }
}

fn check_limit(count: usize, limit: usize, unit: &str, setting: &str) -> Result<(), ApiError> {
    if count <= limit {
        return Ok(());
    }
    Err(too_complex_error(&format!(
        "more than {limit} {unit} (the listener's {setting})"
    )))
}

#[cold]
fn too_complex_error(reason: &str) -> ApiError {
    ApiError::BadRequest(format!(
        "refused {JSON_INPUT} due to high complexity: {reason}"
    ))
}

/// Returns the bytes after the closing quote of the string that `rest` starts inside.
pub(super) fn skip_string(mut rest: &[u8]) -> &[u8] {
    loop {
        match memchr::memchr2(b'"', b'\\', rest).and_then(|offset| rest.get(offset..)) {
            Some([b'"', after @ ..]) => return after,
            Some([_, _escaped, after @ ..]) => rest = after,
            Some(_) | None => return &[],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_limit_is_exact_and_its_error_names_the_setting() {
        let body = br#"{"a": [1.5e3, true, "x,[{\"y"], "b": {"c": [[]]}}"#;
        type Setting = fn(&mut JsonLimits) -> &mut usize;
        let cases: [(&str, Setting, usize); 6] = [
            ("max_json_depth", |it| &mut it.max_json_depth, 4),
            (
                "max_json_string_value_length",
                |it| &mut it.max_json_string_value_length,
                7,
            ),
            (
                "max_json_object_entry_count",
                |it| &mut it.max_json_object_entry_count,
                2,
            ),
            (
                "max_json_array_element_count",
                |it| &mut it.max_json_array_element_count,
                3,
            ),
            ("max_json_token", |it| &mut it.max_json_token, 16),
            (
                "max_request_json_strings",
                |it| &mut it.max_request_json_strings,
                4,
            ),
        ];
        for (name, setting, needed) in cases {
            let mut limits = JsonLimits::DEFAULT;
            *setting(&mut limits) = needed;
            assert!(limits.check_json(body, true).is_ok(), "{name}");
            *setting(&mut limits) = needed - 1;
            let error = limits.check_json(body, true).unwrap_err().to_string();
            assert!(
                error.contains(name) && error.contains(&format!("than {} ", needed - 1)),
                "{error}"
            );
        }
        let limits = JsonLimits {
            max_request_json_memory: 1_000,
            ..JsonLimits::DEFAULT
        };
        let error = limits.check_json(body, true).unwrap_err().to_string();
        assert!(error.contains("max_request_json_memory"), "{error}");
    }

    #[test]
    fn a_request_without_a_token_has_a_lower_limit_on_values() {
        for (items, is_accepted) in [(400, true), (1_000, false)] {
            let json = format!("[{}]", vec!["0"; items].join(","));
            let form = vec!["a=b"; items].join("&");
            for has_token in [false, true] {
                let want = is_accepted || has_token;
                assert_eq!(
                    JsonLimits::DEFAULT
                        .check_json(json.as_bytes(), has_token)
                        .is_ok(),
                    want
                );
                assert_eq!(
                    JsonLimits::DEFAULT
                        .check_form(form.as_bytes(), has_token)
                        .is_ok(),
                    want
                );
            }
        }
    }

    #[test]
    fn the_deepest_nesting_that_passes_is_parsed() {
        let nested = |depth| ["[".repeat(depth), "]".repeat(depth)].concat();
        let limits = JsonLimits {
            max_json_depth: 300,
            ..JsonLimits::DEFAULT
        };
        let deepest = nested(JsonLimits::MAX_DEPTH);
        assert!(limits.check_json(deepest.as_bytes(), true).is_ok());
        assert!(serde_json::from_str::<serde_json::Value>(&deepest).is_ok());
        assert!(
            limits
                .check_json(nested(JsonLimits::MAX_DEPTH + 1).as_bytes(), true)
                .is_err()
        );
    }
}
