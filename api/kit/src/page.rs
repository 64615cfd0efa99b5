//! Pagination of list endpoints with `limit` and `after`, as in OpenBao.
//!
//! Invariants
//! - The endpoint table declares and validates both parameters for every list endpoint, and cuts the response to the page. So a handler
//!   that ignores them is correct. One that lists a large folder, or reads a record for each name, asks for [`Cx::page`] to do less.
//! - A page is in byte order, whatever the order of the whole list.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::{
    Answer, Ask as _, Cx, Failure, Fields, Operation, Storable, Transaction, answer::object_text,
    fields::Sent, reference::shape,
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

impl<E> Cx<'_, E> {
    /// The page that a list request asks for; the whole list for any other operation.
    pub fn page(&self) -> Result<Page, Failure> {
        let fields = self.request.fields;
        if self.request.operation != Operation::List || fields.is_empty() {
            return Ok(Page::default());
        }
        let sent = PARAMETERS.iter();
        let sent = sent.filter_map(|name| {
            let value = fields.get(*name)?;
            let is_max = *name == "limit" && value.as_str() == Some("max");
            (!is_max).then_some(Sent::json(name, value))
        });
        let Parameters { after, limit } =
            Parameters::take(&sent.collect::<Vec<_>>(), &mut Vec::new())?;
        let limit = usize::try_from(limit).ok().filter(|limit| *limit > 0);
        Ok(Page { after, limit })
    }
}

/// The schema of a list request whose handler takes a `T`.
pub(crate) fn paged_shape<T: JsonSchema>() -> Value {
    let (mut own, mut paging) = (shape::<T>(), shape::<Parameters>());
    match (own.get_mut("properties"), paging.get_mut("properties")) {
        (Some(Value::Object(fields)), Some(Value::Object(more))) => {
            fields.append(more);
            own
        }
        _ => paging,
    }
}

/// A record that is listed by one of its fields, and stored under another name.
pub trait Labeled: Storable {
    /// That field. It must not be a secret: it stays in memory while clients page through the list.
    fn label(self) -> String;
}

/// The label of a stored record; an error is the kind of record that is malformed.
pub type Label = fn(&[u8]) -> Result<String, &'static str>;

/// What is left to do in [`Transaction::tree_page`].
enum Step {
    Name(String),
    /// Lists `folder`, which is empty or ends with a slash, from behind the name `after`.
    Folder {
        folder: String,
        after: String,
    },
}

impl Step {
    /// `None` if everything in `folder` sorts before the page.
    fn enter(folder: String, page: &Page) -> Option<Self> {
        let after = match page.after.strip_prefix(&folder) {
            Some(rest) => rest.split('/').next().unwrap_or_default().to_owned(),
            None if folder > page.after => String::new(),
            None => return None,
        };
        Some(Self::Folder { folder, after })
    }
}

impl Transaction<'_> {
    /// A page of the `T`s, with their names. It is short only at the end of the list, even if records are deleted meanwhile.
    pub async fn records_page<T: Storable>(
        &self,
        page: &Page,
    ) -> Result<Vec<(String, T)>, Failure> {
        let mut records = Vec::new();
        let mut rest = page.clone();
        loop {
            let names = self.names_page::<T>("", &rest).await?;
            let is_last = !rest.is_full(names.len());
            for name in names {
                rest.after.clone_from(&name);
                let record = self.get::<T>(&name).await?;
                records.extend(record.map(|record| (name, record)));
            }
            if is_last || page.is_full(records.len()) {
                return Ok(records);
            }
            rest.limit = page.limit.map(|limit| limit - records.len());
        }
    }

    /// A page of the full names of the `T`s in `folder` (`""`: all) and in the folders below it.
    pub async fn tree_page<T: Storable>(
        &self,
        folder: &str,
        page: &Page,
    ) -> Result<Vec<String>, Failure> {
        let folder = match folder.trim_end_matches('/') {
            "" => String::new(),
            folder => format!("{folder}/"),
        };
        let mut names = Vec::new();
        let mut steps = Vec::from_iter(Step::enter(folder, page));
        while !page.is_full(names.len())
            && let Some(step) = steps.pop()
        {
            let (folder, after) = match step {
                Step::Folder { folder, after } => (folder, after),
                Step::Name(name) => {
                    names.push(name);
                    continue;
                }
            };
            let limit = page.limit;
            let part = Page { after, limit };
            let children = self.names_page::<T>(&folder, &part).await?;
            if let Some(last) = children.last().filter(|_| part.is_full(children.len())) {
                let (folder, after) = (folder.clone(), last.clone());
                steps.push(Step::Folder { folder, after });
            }
            for path in children.iter().rev().map(|name| format!("{folder}{name}")) {
                if path.ends_with('/') {
                    steps.extend(Step::enter(path, page));
                } else if path > page.after {
                    steps.push(Step::Name(path));
                }
            }
        }
        Ok(names)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use proptest::{collection::btree_set, option, prelude::*};
    use serde::Serialize;
    use serde_json::json;

    use super::*;
    use crate::{Kept, testing::MemoryRows};

    #[derive(Serialize, Deserialize)]
    struct Item {
        number: u8,
    }

    impl Kept for Item {
        const FOLDER: &str = "items";
    }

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

    #[test]
    fn a_page_of_records_is_filled_past_names_without_a_record() {
        let rows = MemoryRows::default();
        let store = Transaction::new(&rows);
        // Like a record that was just deleted, a folder is listed and cannot be read.
        for name in ["a/x", "b", "c/x", "d", "e"] {
            store.put(name, &Item { number: 1 }).unwrap();
        }
        assert!(rows.commit(store.finish()));
        let store = Transaction::new(&rows);
        for (limit, want) in [(1, "b"), (2, "b d"), (4, "b d e")] {
            let page = Page {
                after: String::new(),
                limit: Some(limit),
            };
            let found = store.records_page::<Item>(&page).now_or_never().unwrap();
            let names: Vec<_> = found.unwrap().into_iter().map(|(name, _)| name).collect();
            assert_eq!(names.join(" "), want);
        }
    }

    proptest! {
        #[test]
        fn a_page_of_a_tree_is_that_of_its_sorted_names(
            names in btree_set("[ab-]{1,2}(/[ab-]{1,2}){0,2}", 0..30),
            folder in "a?",
            after in "[ab/.-]{0,6}",
            limit in option::of(1..5_usize),
        ) {
            let rows = MemoryRows::default();
            let store = Transaction::new(&rows);
            for name in &names {
                store.put(name, &Item { number: 1 }).unwrap();
            }
            assert!(rows.commit(store.finish()));
            let page = Page { after, limit };
            let store = Transaction::new(&rows);
            let found = store.tree_page::<Item>(&folder, &page).now_or_never().unwrap();
            let inside = names.into_iter().filter(|name| folder.is_empty() || name.starts_with("a/"));
            prop_assert_eq!(found.unwrap(), page.of(inside));
        }
    }
}
