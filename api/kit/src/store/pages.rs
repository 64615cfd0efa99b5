//! Pagination that needs several reads: pages of records, and pages of a folder tree.

use super::{Storable, Transaction};
use crate::{Failure, Page};

/// An item on the work stack of [`Transaction::tree_page`].
enum TreeWalkStep {
    /// Adds this full name to the page.
    Name(String),
    /// Lists the names after `after` in `folder`, which is empty or ends with a slash.
    Folder { folder: String, after: String },
}

impl TreeWalkStep {
    /// Returns the step that lists `folder`, or `None` if everything in it sorts before the page.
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
    /// A page of the `T`s, with their names. It has fewer than `limit` records only at the end of
    /// the list, even if records are deleted meanwhile.
    pub async fn records_page<T: Storable>(
        &self,
        page: &Page,
    ) -> Result<Vec<(String, T)>, Failure> {
        let mut records = Vec::new();
        let mut remaining = page.clone();
        loop {
            let names = self.names_page::<T>("", &remaining).await?;
            let is_last = !remaining.is_full(names.len());
            for name in names {
                remaining.after.clone_from(&name);
                let record = self.get::<T>(&name).await?;
                records.extend(record.map(|record| (name, record)));
            }
            if is_last || page.is_full(records.len()) {
                return Ok(records);
            }
            remaining.limit = page.limit.map(|limit| limit - records.len());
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
        let mut steps = Vec::from_iter(TreeWalkStep::enter(folder, page));
        while !page.is_full(names.len())
            && let Some(step) = steps.pop()
        {
            let (folder, after) = match step {
                TreeWalkStep::Folder { folder, after } => (folder, after),
                TreeWalkStep::Name(name) => {
                    names.push(name);
                    continue;
                }
            };

            let limit = page.limit;
            let folder_page = Page { after, limit };
            let children = self.names_page::<T>(&folder, &folder_page).await?;

            // The stack is processed in reverse: first the children in order, then the rest of the
            // folder.
            if folder_page.is_full(children.len())
                && let Some(last) = children.last()
            {
                let folder = folder.clone();
                let after = last.clone();
                steps.push(TreeWalkStep::Folder { folder, after });
            }
            for path in children.iter().rev().map(|name| format!("{folder}{name}")) {
                if path.ends_with('/') {
                    steps.extend(TreeWalkStep::enter(path, page));
                } else if path > page.after {
                    steps.push(TreeWalkStep::Name(path));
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
    use serde::{Deserialize, Serialize};

    use super::*;
    use crate::{StoredRecord, testing::MemoryStorageView};

    #[derive(Serialize, Deserialize)]
    struct Item {
        number: u8,
    }

    impl StoredRecord for Item {
        const FOLDER: &str = "items";
    }

    #[test]
    fn a_page_of_records_is_filled_past_names_without_a_record() {
        let storage = MemoryStorageView::default();
        let store = Transaction::new(&storage);
        // The folders `a/` and `c/` stand in for records that were just deleted: they are listed,
        // but reading them finds nothing.
        for name in ["a/x", "b", "c/x", "d", "e"] {
            store.put(name, &Item { number: 1 }).unwrap();
        }
        assert!(storage.commit(store.finish()));
        let store = Transaction::new(&storage);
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
        fn a_tree_page_equals_the_page_of_all_sorted_full_names(
            names in btree_set("[ab-]{1,2}(/[ab-]{1,2}){0,2}", 0..30),
            folder in "a?",
            after in "[ab/.-]{0,6}",
            limit in option::of(1..5_usize),
        ) {
            let storage = MemoryStorageView::default();
            let store = Transaction::new(&storage);
            for name in &names {
                store.put(name, &Item { number: 1 }).unwrap();
            }
            assert!(storage.commit(store.finish()));
            let page = Page { after, limit };
            let store = Transaction::new(&storage);
            let found = store.tree_page::<Item>(&folder, &page).now_or_never().unwrap();
            let inside = names.into_iter().filter(|name| folder.is_empty() || name.starts_with("a/"));
            prop_assert_eq!(found.unwrap(), page.select(inside));
        }
    }
}
