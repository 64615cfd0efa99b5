//! Reads the fields of a response by JSON pointer. A missing field is false, 0 or empty.

use serde_json::Value;

pub(crate) fn flag(data: &Value, pointer: &str) -> bool {
    data.pointer(pointer) == Some(&Value::Bool(true))
}

pub(crate) fn number(data: &Value, pointer: &str) -> u64 {
    data.pointer(pointer).and_then(Value::as_u64).unwrap_or(0)
}

pub(crate) fn text<'v>(data: &'v Value, pointer: &str) -> &'v str {
    data.pointer(pointer).and_then(Value::as_str).unwrap_or("")
}

pub(crate) fn items<'v>(data: &'v Value, pointer: &str) -> std::slice::Iter<'v, Value> {
    let list = data.pointer(pointer).and_then(Value::as_array);
    list.map(|list| list.iter()).unwrap_or_default()
}
