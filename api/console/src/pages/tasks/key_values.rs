//! A map of strings as text, with one `key=value` per line.

use serde_json::{Map, Value};

/// A map that would not survive that format, as with a line break in a value, is shown as JSON.
pub(super) fn format(map: &Map<String, Value>) -> String {
    let line =
        |(key, value): (&String, &Value)| format!("{key}={}", value.as_str().unwrap_or_default());
    let text = map.iter().map(line).collect::<Vec<_>>().join("\n");
    if parse(&text).as_ref() == Some(map) && !text.contains(['\r', '\0']) {
        return text;
    }
    format!("{:#}", Value::Object(map.clone()))
}

/// `None` if a line has no key or no `=`, or repeats a key.
pub(super) fn parse(text: &str) -> Option<Map<String, Value>> {
    if text.starts_with('{') {
        return serde_json::from_str(text).ok();
    }
    let mut map = Map::new();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (key, value) = line.split_once('=')?;
        if key.is_empty()
            || map
                .insert(key.trim().to_owned(), value.trim().into())
                .is_some()
        {
            return None;
        }
    }
    Some(map)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_map_survives_a_form() {
        for map in [
            json!({}),
            json!({ "a": "", "b": "c=d" }),
            json!({ "a": "b\nrole=admin" }),
            json!({ "a=b": " c" }),
            json!({ "{a": "b" }),
        ] {
            let map = map.as_object().unwrap();
            assert_eq!(parse(&format(map)).as_ref(), Some(map));
        }
    }

    #[test]
    fn ambiguous_lines_are_rejected() {
        for text in ["a", "=b", "a=1\na=2", "{"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
