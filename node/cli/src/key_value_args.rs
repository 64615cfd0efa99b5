//! Parses the `key=value` arguments of commands such as `write` and `kv put`.
//!
//! The forms are `k=v`, `k=@file`, `k=-` (standard input), `@file.json`, `-` (JSON from standard
//! input), and `k=\@v` for a value that starts with an at sign. A repeated key becomes a list.

use std::io::{self, Read};

use serde_json::{Map, Value};

use crate::text_input::{read_exact_text, without_byte_order_mark};

/// Maximum size of a file or of standard input.
const MAX_INPUT_BYTES: u64 = 64 << 20;

/// An unusable argument. The message includes the cause, in Vault's wording.
#[derive(Debug, thiserror::Error)]
#[error("invalid key/value pair {arg:?}: {source}")]
pub(crate) struct KeyValueError {
    arg: String,
    source: ArgumentError,
}

#[derive(Debug, thiserror::Error)]
enum ArgumentError {
    #[error("{0}")]
    Usage(&'static str),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Stdin(io::Error),
    #[error("error reading file: {path}: {source}")]
    File { path: String, source: io::Error },
}

/// Builds the JSON object that `args` describe.
///
/// # Errors
/// An argument is malformed or its input cannot be read.
pub(crate) fn parse(
    args: &[String],
    input: &mut dyn Read,
) -> Result<Map<String, Value>, KeyValueError> {
    let mut data = Map::new();
    let mut input = SingleUseStdin {
        input,
        is_consumed: false,
    };
    for arg in args {
        add_argument(&mut data, arg, &mut input).map_err(|source| KeyValueError {
            arg: arg.clone(),
            source,
        })?;
    }
    Ok(data)
}

struct SingleUseStdin<'a> {
    input: &'a mut dyn Read,
    is_consumed: bool,
}

impl SingleUseStdin<'_> {
    fn read_once(&mut self) -> Result<String, ArgumentError> {
        if std::mem::replace(&mut self.is_consumed, true) {
            return Err(ArgumentError::Usage("standard input can be read only once"));
        }
        read_exact_text(&mut *self.input, MAX_INPUT_BYTES).map_err(ArgumentError::Stdin)
    }
}

fn read_file(path: &str) -> Result<String, ArgumentError> {
    std::fs::File::open(path)
        .and_then(|file| read_exact_text(file, MAX_INPUT_BYTES))
        .map_err(|source| ArgumentError::File {
            path: path.to_owned(),
            source,
        })
}

fn merge_json(data: &mut Map<String, Value>, text: &str) -> Result<(), ArgumentError> {
    let Value::Object(object) = serde_json::from_str::<Value>(&without_byte_order_mark(text))?
    else {
        return Err(ArgumentError::Usage("the JSON must be an object"));
    };
    data.extend(object);
    Ok(())
}

fn add_argument(
    data: &mut Map<String, Value>,
    arg: &str,
    input: &mut SingleUseStdin<'_>,
) -> Result<(), ArgumentError> {
    if arg == "-" {
        return merge_json(data, &input.read_once()?);
    }
    if let Some(path) = arg.strip_prefix('@') {
        return merge_json(data, &read_file(path)?);
    }
    let Some((key, value)) = arg.split_once('=') else {
        return Err(ArgumentError::Usage("format must be key=value"));
    };
    let value = if value == "-" {
        input.read_once()?
    } else if let Some(path) = value.strip_prefix('@') {
        read_file(path)?
    } else {
        value
            .strip_prefix("\\@")
            .map_or_else(|| value.to_owned(), |rest| format!("@{rest}"))
    };
    insert_or_append(data, key.to_owned(), value);
    Ok(())
}

fn insert_or_append(data: &mut Map<String, Value>, key: String, value: String) {
    match data.get_mut(&key) {
        None => {
            data.insert(key, Value::from(value));
        }
        Some(Value::Array(items)) => items.push(Value::from(value)),
        Some(first) => *first = Value::from(vec![first.take(), Value::from(value)]),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(args: &[&str], input: &str) -> Result<Value, KeyValueError> {
        let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
        parse(&args, &mut input.as_bytes()).map(Value::Object)
    }

    #[test]
    fn every_form_of_argument_is_parsed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f.json");
        std::fs::write(&path, "{\"j\": [1]}").unwrap();
        let path = path.display();
        for (args, input, want) in [
            (
                vec!["a=b", "c=d=e", "f="],
                "",
                json!({"a": "b", "c": "d=e", "f": ""}),
            ),
            (vec!["a=1", "a=2", "a=3"], "", json!({"a": ["1", "2", "3"]})),
            (vec!["a=-"], "from input\n", json!({"a": "from input\n"})),
            (vec!["-"], "{\"x\": {\"y\": 1}}", json!({"x": {"y": 1}})),
            (vec!["a=\\@x"], "", json!({"a": "@x"})),
            (
                vec![&format!("a=@{path}")],
                "",
                json!({"a": "{\"j\": [1]}"}),
            ),
            (
                vec![&format!("@{path}"), "k=v"],
                "",
                json!({"j": [1], "k": "v"}),
            ),
        ] {
            assert_eq!(read(&args, input).unwrap(), want, "{args:?}");
        }
    }

    #[test]
    fn invalid_arguments_are_rejected_with_a_reason() {
        for (args, input, want) in [
            (
                vec!["foo"],
                "",
                "invalid key/value pair \"foo\": format must be key=value",
            ),
            (
                vec!["a=@/nonexistent"],
                "",
                "error reading file: /nonexistent",
            ),
            (vec!["-"], "[1]", "must be an object"),
            (vec!["-"], "{", "invalid key/value pair \"-\""),
            (vec!["a=-", "b=-"], "x", "only once"),
        ] {
            let error = read(&args, input).unwrap_err().to_string();
            assert!(error.contains(want), "{args:?}: {error}");
        }
    }

    #[test]
    fn oversized_input_is_rejected() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(MAX_INPUT_BYTES + 1).unwrap();
        for arg in ["a=-".to_owned(), format!("a=@{}", file.path().display())] {
            let error = parse(&[arg], &mut file.reopen().unwrap()).err().unwrap();
            assert!(error.to_string().ends_with("limit of 64 MiB"), "{error}");
        }
    }
}
