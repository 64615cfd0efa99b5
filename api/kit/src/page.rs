//! Pagination of list endpoints with `limit` and `after`, as in OpenBao.
//!
//! Invariants
//! - The endpoint table declares and validates both parameters for every list endpoint, and trims
//!   the response to the page, so a handler that ignores them is correct. A handler that lists a
//!   large folder, or reads a record for each name, uses [`Cx::page`](crate::Cx::page) to do less
//!   work.
//! - A page is in byte order, whatever the order of the whole list.
//!
//! `Params::take` decodes request fields into a struct.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Map, Value};

#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::page::*;
pub use crate::store::Labeled;
use crate::{
    Failure, Params as _, RequestFields, Response, fields::RawField, json_schema::json_schema_for,
    json_text::object_to_json_bytes,
};

/// The names of the fields of [`PaginationParams`].
pub(crate) const PAGINATION_FIELDS: [&str; 2] = ["after", "limit"];

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct PaginationParams {
    /// Lists only the keys that sort after this one, which need not exist.
    after: String,
    /// Maximum number of keys to list. `max`, 0 or less lists all.
    limit: i64,
}

/// A part of a sorted list. The default is the whole list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The page has only keys that sort after this.
    pub after: String,
    /// The maximum number of keys, or `None` for no limit.
    pub limit: Option<usize>,
}

impl Page {
    /// Parses `after` and `limit` from the fields of a list request.
    pub(crate) fn from_fields(fields: &RequestFields) -> Result<Self, Failure> {
        let raw_fields = PAGINATION_FIELDS.iter().filter_map(|name| {
            let value = fields.get(*name)?;
            if *name == "limit" && value.as_str() == Some("max") {
                return None;
            }
            Some(RawField::from_json(name, value))
        });
        let PaginationParams { after, limit } =
            PaginationParams::take(&raw_fields.collect::<Vec<_>>(), &mut Vec::new())?;
        let limit = usize::try_from(limit).ok().filter(|limit| *limit > 0);
        Ok(Self { after, limit })
    }

    /// Whether the page is the whole list.
    #[must_use]
    pub fn is_unbounded(&self) -> bool {
        self.after.is_empty() && self.limit.is_none()
    }

    /// Whether `len` keys fill the page, so that more may follow.
    #[must_use]
    pub fn is_full(&self, len: usize) -> bool {
        self.limit.is_some_and(|limit| len >= limit)
    }

    /// Selects the page from sorted `keys`.
    pub fn select(&self, keys: impl IntoIterator<Item = String>) -> Vec<String> {
        let keys = keys.into_iter().filter(|key| *key > self.after);
        keys.take(self.limit.unwrap_or(usize::MAX)).collect()
    }

    /// Selects the page from `keys` in any order, and removes duplicates.
    #[must_use]
    pub fn select_unsorted(&self, mut keys: Vec<String>) -> Vec<String> {
        keys.sort();
        keys.dedup();
        self.select(keys)
    }

    /// Trims `keys` and `key_info` of a list response to the page. Returns 404 if no key remains.
    pub(crate) fn apply_to_response(&self, mut response: Response) -> Result<Response, Failure> {
        let Some(text) = &response.data else {
            return Ok(response);
        };
        let malformed = |_| Failure::Internal("a list response is malformed".to_owned());
        let ListResponseKeys {
            keys: Some(all_keys),
        } = serde_json::from_slice(text).map_err(malformed)?
        else {
            return Ok(response);
        };

        // Skip re-encoding if the handler has already paginated.
        let is_already_paginated = all_keys.first().is_some_and(|first| *first > self.after)
            && self.limit.is_none_or(|limit| all_keys.len() <= limit)
            && all_keys.is_sorted();
        if is_already_paginated {
            return Ok(response);
        }

        let keys = self.select_unsorted(all_keys);
        if keys.is_empty() {
            return Err(Failure::NotFound);
        }

        let mut data: Map<String, Value> = serde_json::from_slice(text).map_err(malformed)?;
        if let Some(Value::Object(info)) = data.get_mut("key_info") {
            let page_keys: BTreeSet<_> = keys.iter().collect();
            info.retain(|key, _| page_keys.contains(key));
        }
        data.insert("keys".to_owned(), keys.into());
        response.data = Some(object_to_json_bytes(&RequestFields::from(data))?);
        Ok(response)
    }
}

#[derive(Deserialize)]
struct ListResponseKeys {
    keys: Option<Vec<String>>,
}

/// The schema of a list request whose handler takes a `T`.
pub(crate) fn paginated_schema<T: JsonSchema>() -> Value {
    with_pagination_fields(json_schema_for::<T>())
}

fn with_pagination_fields(mut schema: Value) -> Value {
    let mut paging = json_schema_for::<PaginationParams>();
    match (schema.get_mut("properties"), paging.get_mut("properties")) {
        (Some(Value::Object(fields)), Some(Value::Object(paging_fields))) => {
            fields.append(paging_fields);
            schema
        }
        _ => paging,
    }
}

/// Extracts the label from a stored record: the field by which it is listed, see [`Labeled`]. The
/// error names the kind of record that is malformed.
pub type LabelFn = fn(&[u8]) -> Result<String, &'static str>;

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn paginate(after: &str, limit: Option<usize>) -> Result<Value, Failure> {
        let data =
            json!({ "keys": ["c", "a", "b"], "key_info": { "a": 1, "b": 2, "c": 3 }, "other": 4 });
        let after = after.to_owned();
        let response = Page { after, limit }.apply_to_response(Response::from_data(&data)?)?;
        Ok(serde_json::from_slice(&response.data.unwrap()).unwrap())
    }

    #[test]
    fn keys_and_key_info_are_sorted_and_trimmed_to_the_page() {
        let want = json!({ "keys": ["b"], "key_info": { "b": 2 }, "other": 4 });
        assert_eq!(paginate("aa", Some(1)), Ok(want));
        assert_eq!(
            paginate("", Some(9)).unwrap()["keys"],
            json!(["a", "b", "c"])
        );
        assert_eq!(paginate("c", None), Err(Failure::NotFound));
    }
}
