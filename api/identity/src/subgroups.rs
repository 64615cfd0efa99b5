//! The links from a group to its direct subgroups.
//!
//! A subgroup names its parents in its own record, and capabilities depend on that alone. The other
//! direction is a *link entry*, an empty value at `subgroup/PARENT/ID`, or at feature level 1 a
//! list in the parent's record. The stored field `has_subgroup_rows` and `Feature::SubgroupRows`
//! call link entries "rows".
//!
//! Invariants
//! - The subgroups are those in the list and those that have a link entry. A link may be in both,
//!   so it is removed from both.
//! - A group has link entries only if `has_subgroup_rows` is set. From then on its list never
//!   grows.
//! - A commit that adds or removes a link writes the parent's record. A request that reads the
//!   record and then lists the link entries therefore fails to commit if the listing has changed.
//!
//! Together, the link entries are the *subgroup index*.

use std::{
    collections::BTreeSet,
    ops::Bound::{Excluded, Unbounded},
};

use strongroom_kit::{
    Failure, Storable, StoredRecord, Transaction, feature::Feature, store::empty_value,
};
use tokio::task::coop::consume_budget;

use super::records::{BATCH_BYTES, ENCRYPTED_PATH_BYTES, Group, commit_if_fits};

/// Has a folder for each group, with a link entry for each of its subgroups.
const SUBGROUP_FOLDER: &str = "subgroup";
/// An inline list up to this length is cheap to read, so it is not converted to link entries.
const MAX_UNCONVERTED_LIST_LEN: usize = 32;

/// The path of the link entry from `parent` to its subgroup `id`.
pub(super) fn link_path(parent: &str, id: &str) -> String {
    [SUBGROUP_FOLDER, parent, id].join("/")
}

fn allows_subgroup_index(store: &Transaction<'_>) -> bool {
    store.feature_level() >= Feature::SubgroupRows.level()
}

/// Whether new links from `group` are stored as link entries.
pub(super) fn uses_subgroup_index(store: &Transaction<'_>, group: &Group) -> bool {
    group.has_subgroup_rows || allows_subgroup_index(store)
}

/// IDs of the direct subgroups. Link entries that this transaction has written are not visible.
pub(super) async fn list_ids(
    store: &Transaction<'_>,
    group: &Group,
) -> Result<BTreeSet<String>, Failure> {
    let mut ids = group.inline_subgroup_ids.clone();
    if group.has_subgroup_rows {
        ids.extend(store.list(&[SUBGROUP_FOLDER, &group.id].join("/")).await?);
    }
    Ok(ids)
}

/// Adds the parent's side of a link. The caller writes `parent` in the same commit.
pub(super) fn link(store: &Transaction<'_>, parent: &mut Group, id: &str) {
    if uses_subgroup_index(store, parent) {
        parent.has_subgroup_rows = true;
        store.write(link_path(&parent.id, id), Some(empty_value()), false);
    } else {
        parent.inline_subgroup_ids.insert(id.to_owned());
    }
}

/// Removes the parent's side of a link. The caller writes `parent` in the same commit.
pub(super) fn unlink(store: &Transaction<'_>, parent: &mut Group, id: &str) {
    parent.inline_subgroup_ids.remove(id);
    if parent.has_subgroup_rows {
        store.write(link_path(&parent.id, id), None, false);
    }
}

/// Moves a long list from the record of the group `id` into link entries, in commits that change no
/// membership. Returns whether it has tried: the request's earlier reads are then no longer
/// preconditions of its writes. The request must not have written anything.
pub(super) async fn move_inline_list_to_index(
    store: &Transaction<'_>,
    id: &str,
) -> Result<bool, Failure> {
    if !allows_subgroup_index(store) || !has_long_list(store, id).await? {
        return Ok(false);
    }

    let mut last_id = String::new();
    // The list is emptied last, so that the record is written only twice however many batches there
    // are.
    while let Some(group) = store.get_cached::<Group>(id).await? {
        let rest = group
            .inline_subgroup_ids
            .range::<str, _>((Excluded(last_id.as_str()), Unbounded));
        let batch: Vec<_> = rest.take(BATCH_BYTES / ENCRYPTED_PATH_BYTES).collect();
        let is_done = batch.is_empty();
        match batch.last() {
            Some(&last_in_batch) if group.has_subgroup_rows => {
                for member in &batch {
                    store.write(link_path(id, member), Some(empty_value()), false);
                }
                last_id.clone_from(last_in_batch);
            }
            Some(_) => {
                let mut flagged_group = Group::clone(&group);
                flagged_group.has_subgroup_rows = true;
                store.put(id, &flagged_group)?;
            }
            None if group.inline_subgroup_ids.is_empty() => break,
            None => {
                let mut emptied = Group::clone(&group);
                emptied.inline_subgroup_ids.clear();
                store.put(id, &emptied)?;
            }
        }

        // Under a `max_entry_size` that is too low for a batch, the list stays in use.
        if !commit_if_fits(store).await? || is_done {
            break;
        }
    }
    Ok(true)
}

/// Whether the group's record lists enough subgroups to convert. The read is not a precondition of
/// the commit.
async fn has_long_list(store: &Transaction<'_>, id: &str) -> Result<bool, Failure> {
    // Let other tasks run: this is called for many parents, and a read from memory never yields.
    consume_budget().await;
    let path = [<Group as StoredRecord>::FOLDER, id].join("/");
    let stored = store.read_untracked(&path, false).await?;
    let group = stored.and_then(|stored| Group::decode(&stored));
    Ok(group.is_some_and(|group| group.inline_subgroup_ids.len() > MAX_UNCONVERTED_LIST_LEN))
}
