//! The index by which due credentials are found: an empty entry `turn/<due time>/<key>` for each.
//!
//! It is read by pages, which the leader serves from a sorted index in memory. A poll therefore
//! costs what is due, not what is stored.

use std::ops::RangeInclusive;

use strongroom_kit::{Cx, Failure, Page, store::empty_value};

const DUE_INDEX_FOLDER: &str = "turn";
const TIMES_PER_PAGE: usize = 64;

fn due_index_path(due: u64, name: &str) -> String {
    format!("{DUE_INDEX_FOLDER}/{due:012}/{name}")
}

pub(super) struct DueIndexEntry {
    /// Seconds since the Unix epoch.
    pub(super) due: u64,
    pub(super) key: String,
}

pub(super) fn add(cx: Cx<'_>, due: u64, key: &str) {
    cx.store
        .write(due_index_path(due, key), Some(empty_value()), false);
}

pub(super) fn remove(cx: Cx<'_>, due: u64, key: &str) {
    cx.store.write(due_index_path(due, key), None, false);
}

/// The entries within `times`, oldest first. It stops after the due time at which it has `enough`.
pub(super) async fn entries(
    cx: Cx<'_>,
    times: RangeInclusive<u64>,
    enough: usize,
) -> Result<Vec<DueIndexEntry>, Failure> {
    let mut entries = Vec::new();
    let mut page = Page {
        after: format!("{:012}", times.start()),
        limit: Some(TIMES_PER_PAGE),
    };
    loop {
        let folders = cx.store.list_page(DUE_INDEX_FOLDER, &page).await?;
        let is_last_page = !page.is_full(folders.len());
        for folder in folders {
            if let Ok(due) = folder.trim_end_matches('/').parse::<u64>() {
                if !times.contains(&due) || entries.len() >= enough {
                    return Ok(entries);
                }
                let keys = cx.store.list(&due_index_path(due, "")).await?;
                entries.extend(keys.into_iter().map(|key| DueIndexEntry { due, key }));
            }
            page.after = folder;
        }
        if is_last_page {
            return Ok(entries);
        }
    }
}
