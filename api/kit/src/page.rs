//! Pagination of list endpoints with `limit` and `after`, as in OpenBao.
//!
//! Invariants
//! - The endpoint table declares and validates both parameters for every list endpoint, and cuts the response to the page. So a handler
//!   that ignores them is correct. One that lists a large folder, or reads a record for each name, asks for [`Cx::page`](crate::Cx::page) to do less.
//! - A page is in byte order, whatever the order of the whole list.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Map, Value};

pub use crate::store::Labeled;
use crate::{
    Answer, Ask as _, Failure, Fields, fields::Sent, json_text::object_text, shape::shape,
};

/// The names of the fields of [`Parameters`].
pub(crate) const PARAMETERS: [&str; 2] = ["after", "limit"];

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Parameters {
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
    /// The most keys that it has.
    pub limit: Option<usize>,
}

impl Page {
    /// The page that the fields of a list request ask for.
    pub(crate) fn requested(fields: &Fields) -> Result<Self, Failure> {
        let sent = PARAMETERS.iter();
        let sent = sent.filter_map(|name| {
            let value = fields.get(*name)?;
            let is_max = *name == "limit" && value.as_str() == Some("max");
            (!is_max).then_some(Sent::json(name, value))
        });
        let Parameters { after, limit } =
            Parameters::take(&sent.collect::<Vec<_>>(), &mut Vec::new())?;
        let limit = usize::try_from(limit).ok().filter(|limit| *limit > 0);
        Ok(Self { after, limit })
    }

    /// Whether it is the whole list.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.after.is_empty() && self.limit.is_none()
    }

    /// Whether `len` keys fill it, so that more may follow.
    #[must_use]
    pub fn is_full(&self, len: usize) -> bool {
        self.limit.is_some_and(|limit| len >= limit)
    }

    /// Selects it from sorted `keys`.
    pub fn of(&self, keys: impl IntoIterator<Item = String>) -> Vec<String> {
        let keys = keys.into_iter().filter(|key| *key > self.after);
        keys.take(self.limit.unwrap_or(usize::MAX)).collect()
    }

    /// Selects it from `keys` in any order.
    #[must_use]
    pub fn of_unsorted(&self, mut keys: Vec<String>) -> Vec<String> {
        keys.sort();
        keys.dedup();
        self.of(keys)
    }

    /// Removes what is not on the page from `keys` and `key_info` of a response; 404 if nothing is left.
    pub(crate) fn cut(&self, mut answer: Answer) -> Result<Answer, Failure> {
        let Some(text) = &answer.data else {
            return Ok(answer);
        };
        let malformed = |_| Failure::Internal("a list response is malformed".to_owned());
        let Listed { keys: Some(all) } = serde_json::from_slice(text).map_err(malformed)? else {
            return Ok(answer);
        };
        let is_page = all.first().is_some_and(|first| *first > self.after)
            && self.limit.is_none_or(|limit| all.len() <= limit)
            && all.is_sorted();
        if is_page {
            return Ok(answer);
        }
        let keys = self.of_unsorted(all);
        if keys.is_empty() {
            return Err(Failure::NotFound);
        }
        let mut data: Map<String, Value> = serde_json::from_slice(text).map_err(malformed)?;
        if let Some(Value::Object(info)) = data.get_mut("key_info") {
            let kept: BTreeSet<_> = keys.iter().collect();
            info.retain(|key, _| kept.contains(key));
        }
        data.insert("keys".to_owned(), keys.into());
        answer.data = Some(object_text(&Fields::from(data))?);
        Ok(answer)
    }
}

#[derive(Deserialize)]
struct Listed {
    keys: Option<Vec<String>>,
}

/// The schema of a list request whose handler takes a `T`.
pub(crate) fn paged_shape<T: JsonSchema>() -> Value {
    with_parameters(shape::<T>())
}

fn with_parameters(mut own: Value) -> Value {
    let mut paging = shape::<Parameters>();
    match (own.get_mut("properties"), paging.get_mut("properties")) {
        (Some(Value::Object(fields)), Some(Value::Object(more))) => {
            fields.append(more);
            own
        }
        _ => paging,
    }
}

/// The label of a stored record; an error is the kind of record that is malformed.
pub type Label = fn(&[u8]) -> Result<String, &'static str>;

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn cut(after: &str, limit: Option<usize>) -> Result<Value, Failure> {
        let data =
            json!({ "keys": ["c", "a", "b"], "key_info": { "a": 1, "b": 2, "c": 3 }, "other": 4 });
        let after = after.to_owned();
        let answer = Page { after, limit }.cut(Answer::of(&data)?)?;
        Ok(serde_json::from_slice(&answer.data.unwrap()).unwrap())
    }

    #[test]
    fn a_response_is_sorted_and_cut_with_its_key_info() {
        let want = json!({ "keys": ["b"], "key_info": { "b": 2 }, "other": 4 });
        assert_eq!(cut("aa", Some(1)), Ok(want));
        assert_eq!(cut("", Some(9)).unwrap()["keys"], json!(["a", "b", "c"]));
        assert_eq!(cut("c", None), Err(Failure::NotFound));
    }
}
