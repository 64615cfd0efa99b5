//! Changes which entities and groups are in a group.
//!
//! The record of each member that joins or leaves is rewritten, so a change of thousands does not
//! fit one Raft entry, and is committed in batches. In this file, "entry" alone means a Raft entry,
//! and a *link* connects a group and one of its subgroups: see `subgroups.rs`.
//!
//! Invariants
//! - A change is split into batches only if it does not fit one entry.
//! - Every ID is checked before the first batch.
//! - Members leave before the group's policies change, and join after that. So between the batches
//!   each has the capabilities that it had before the request, or those that it will have.
//! - A change that both adds and removes members, and involves a subgroup, is rejected if it needs
//!   batches: an entity could leave through one membership before it joins through another.
//! - Both sides of a link change in the same batch. The exception is a deleted group, which its
//!   parents may list until a later batch.
//! - A batch commits only if the group is unchanged since the batch read it, and no cycle would
//!   result.
//! - Repeating an interrupted request completes it.

use std::collections::BTreeSet;

use strongroom_kit::{Failure, Transaction};

use super::{
    records::{
        BATCH_BYTES, Entity, Group, MAX_RAFT_ENTRY_BYTES, commit_if_fits, find_by_id,
        member_entity_ids, save_records, stored_len,
    },
    subgroups,
};

/// The limit for a batch plus the links in the group's record, which the batch rewrites: a little
/// less than the default `max_entry_size`.
const RAFT_ENTRY_BUDGET_BYTES: usize = 896 << 10;
/// The size of a link to another group in a group's record.
const LINK_BYTES: usize = 39;
/// The estimated size of a member's change besides its record: encrypted paths, an index entry and
/// a precondition.
const MEMBER_OVERHEAD_BYTES: usize = 700;
/// By how much [`MEMBER_OVERHEAD_BYTES`] may be too high.
const OVERHEAD_MARGIN_BYTES: usize = 500;
/// How many times a batch is attempted, because it can conflict with logins of its entities.
const MAX_BATCH_ATTEMPTS: usize = 8;
/// How many ancestors the search for a cycle reads before it lists subgroups, which may be many.
const ANCESTORS_BEFORE_DESCENT: usize = 64;

/// The entities and subgroups that join or leave a group.
pub(super) struct GroupMembershipChanges {
    group_id: String,
    now_ms: u64,
    /// The room in one Raft entry besides the group's record.
    available_bytes: usize,
    /// Whether listing the new subgroups would make the group's record too large for an entry, so
    /// that the change would fail partway through its batches.
    exceeds_entry_size: bool,
    /// Whether subgroups that join get an entry in the subgroup index (`has_subgroup_rows`),
    /// instead of being listed in the group's record.
    uses_subgroup_index: bool,
    /// Removals come before additions.
    changes: Vec<GroupMemberChange>,
}

struct GroupMemberChange {
    member_id: String,
    kind: GroupMemberKind,
    is_addition: bool,
    estimated_bytes: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum GroupMemberKind {
    Entity,
    Subgroup,
}

impl GroupMembershipChanges {
    /// Starts with no changes. [`Self::set_entities`] and [`Self::set_subgroups`] add some, and
    /// write nothing.
    pub(super) fn new(group: &Group, now_ms: u64) -> Self {
        Self {
            group_id: group.id.clone(),
            now_ms,
            available_bytes: RAFT_ENTRY_BUDGET_BYTES,
            exceeds_entry_size: false,
            uses_subgroup_index: false,
            changes: Vec::new(),
        }
    }

    /// Adds the changes that make `ids` the member entities.
    pub(super) async fn set_entities(
        &mut self,
        store: &Transaction<'_>,
        ids: Vec<String>,
    ) -> Result<(), Failure> {
        let current = member_entity_ids(store, &self.group_id).await?;
        let desired: BTreeSet<_> = ids.into_iter().collect();
        for id in current
            .difference(&desired)
            .chain(desired.difference(&current))
        {
            let is_addition = desired.contains(id);
            match stored_len::<Entity>(store, id).await? {
                Some(len) => self.add_change(id, GroupMemberKind::Entity, is_addition, len),
                None if is_addition => {
                    return Err(Failure::bad_request_multierror("invalid entity ID"));
                }
                None => {}
            }
        }
        Ok(())
    }

    /// Adds the changes that make `ids` the member groups.
    pub(super) async fn set_subgroups(
        &mut self,
        store: &Transaction<'_>,
        group: &Group,
        ids: Vec<String>,
    ) -> Result<(), Failure> {
        let desired: BTreeSet<_> = ids.into_iter().collect();
        if desired.contains(&group.id) {
            return Err(Failure::bad_request_multierror(
                "a group cannot be its own member",
            ));
        }

        let current = subgroups::list_ids(store, group).await?;
        for id in desired.symmetric_difference(&current) {
            let is_addition = desired.contains(id);
            match stored_len::<Group>(store, id).await? {
                None if is_addition => {
                    return Err(Failure::bad_request_multierror("invalid member group ID"));
                }
                len => self.add_change(
                    id,
                    GroupMemberKind::Subgroup,
                    is_addition,
                    len.unwrap_or_default(),
                ),
            }
        }

        // Each batch rewrites the group too.
        self.uses_subgroup_index = subgroups::uses_subgroup_index(store, group);
        let inline_count = if self.uses_subgroup_index {
            0
        } else {
            desired.len()
        };
        let link_count = group.parents.len() + group.inline_subgroup_ids.len().max(inline_count);
        self.available_bytes = RAFT_ENTRY_BUDGET_BYTES.saturating_sub(link_count * LINK_BYTES);
        let grows = inline_count > group.inline_subgroup_ids.len();
        self.exceeds_entry_size = self.available_bytes == 0
            && grows
            && self.estimated_bytes(GroupMemberKind::Subgroup) > BATCH_BYTES;

        self.changes.sort_by_key(|change| change.is_addition);
        check_no_cycle(store, group, &self.changes).await
    }

    /// Deletes `group`, whose last subgroups these changes remove. The first commit deletes the
    /// group's record, so its members lose its own and its inherited policies at once, even if
    /// unlinking it from its parents takes further commits.
    pub(super) async fn delete_group(
        &self,
        store: &Transaction<'_>,
        group: &Group,
    ) -> Result<(), Failure> {
        self.delete_in_batches(store, group, RAFT_ENTRY_BUDGET_BYTES)
            .await
    }

    /// As [`Self::is_worth_atomic_attempt`], for the deletion of `group`.
    pub(super) async fn is_worth_atomic_deletion(
        &self,
        store: &Transaction<'_>,
        group: &Group,
    ) -> Result<bool, Failure> {
        let mut bytes = self.estimated_bytes(GroupMemberKind::Subgroup);
        for id in &group.parents {
            let len = stored_len::<Group>(store, id).await?;
            bytes += len.unwrap_or_default() + MEMBER_OVERHEAD_BYTES;
        }
        let count = self.changes.len() + group.parents.len();
        Ok((self.needs_batches() || bytes > RAFT_ENTRY_BUDGET_BYTES)
            && fits_largest_raft_entry(bytes, count))
    }

    /// As [`Self::try_apply_atomically`], for the deletion of `group`.
    pub(super) async fn try_delete_atomically(
        &self,
        store: &Transaction<'_>,
        group: &Group,
    ) -> Result<bool, Failure> {
        self.delete_in_batches(store, group, usize::MAX).await?;
        commit_if_fits(store).await
    }

    async fn delete_in_batches(
        &self,
        store: &Transaction<'_>,
        group: &Group,
        max_batch_bytes: usize,
    ) -> Result<(), Failure> {
        self.write_changes(store, &self.changes).await?;
        save_records(store, std::slice::from_ref(group), &[])?;

        let mut bytes = self.estimated_bytes(GroupMemberKind::Subgroup);
        for id in &group.parents {
            let len = stored_len::<Group>(store, id).await?;
            let parent_bytes = len.unwrap_or_default() + MEMBER_OVERHEAD_BYTES;
            if bytes > 0 && bytes + parent_bytes > max_batch_bytes {
                store.commit_now().await?;
                bytes = 0;
            }
            bytes += parent_bytes;
            if let Some(old) = find_by_id::<Group>(store, id).await? {
                let mut new = old.clone();
                subgroups::unlink(store, &mut new, &group.id);
                new.mark_updated(self.now_ms);
                save_records(store, &[old], &[new])?;
            }
        }
        Ok(())
    }

    fn add_change(
        &mut self,
        id: &str,
        kind: GroupMemberKind,
        is_addition: bool,
        record_len: usize,
    ) {
        self.changes.push(GroupMemberChange {
            member_id: id.to_owned(),
            kind,
            is_addition,
            estimated_bytes: record_len + MEMBER_OVERHEAD_BYTES,
        });
    }

    fn estimated_bytes(&self, kind: GroupMemberKind) -> usize {
        let changes = self.changes.iter().filter(|change| change.kind == kind);
        changes.map(|change| change.estimated_bytes).sum()
    }

    fn needs_batches(&self) -> bool {
        let entities = self.estimated_bytes(GroupMemberKind::Entity);
        let subgroups = self.estimated_bytes(GroupMemberKind::Subgroup);
        self.changes.len() > 1 && entities + subgroups > self.available_bytes
    }

    /// Whether the changes seem to need batches, but could fit one entry. Only an attempt can
    /// decide: sizes are estimates, and `max_entry_size` is configurable.
    pub(super) fn is_worth_atomic_attempt(&self) -> bool {
        let bytes = self.estimated_bytes(GroupMemberKind::Entity)
            + self.estimated_bytes(GroupMemberKind::Subgroup);
        self.needs_batches() && fits_largest_raft_entry(bytes, self.changes.len())
    }

    /// Commits the transaction with all changes. Returns `false` if that is too large: the
    /// transaction is then discarded.
    pub(super) async fn try_apply_atomically(
        &self,
        store: &Transaction<'_>,
    ) -> Result<bool, Failure> {
        self.write_changes(store, &self.changes).await?;
        commit_if_fits(store).await
    }

    /// Fails if the changes cannot be made in batches, or if an entity that is a direct or indirect
    /// member before and after could escape the group's `deny` rules between two batches.
    fn check_batching_is_safe(&self) -> Result<(), Failure> {
        if self.exceeds_entry_size {
            return Err(Failure::EntryTooLarge(format!(
                "member_group_ids: a group cannot have more than {} member and parent groups at \
                 feature level 1",
                RAFT_ENTRY_BUDGET_BYTES / LINK_BYTES
            )));
        }
        let has_change = |is_addition: bool| {
            self.changes
                .iter()
                .any(|change| change.is_addition == is_addition)
        };
        if has_change(true)
            && has_change(false)
            && self.estimated_bytes(GroupMemberKind::Subgroup) > 0
        {
            return Err(Failure::EntryTooLarge(
                "member_group_ids: the change is too large to apply atomically (max_entry_size); \
                 add the new members in one request, and remove the old ones in another"
                    .to_owned(),
            ));
        }
        Ok(())
    }

    /// If the changes need several batches, commits the removals. Returns whether it has: the
    /// request's earlier reads are then no longer preconditions of its writes, so the caller must
    /// start over.
    pub(super) async fn commit_removals_if_batched(
        &self,
        store: &Transaction<'_>,
    ) -> Result<bool, Failure> {
        if !self.needs_batches() {
            return Ok(false);
        }
        self.check_batching_is_safe()?;
        let (removals, _) = self
            .changes
            .split_at(self.changes.partition_point(|change| !change.is_addition));
        if removals.is_empty() {
            return Ok(false);
        }
        store.commit_now().await?;
        self.commit_in_batches(store, removals).await?;
        Ok(true)
    }

    /// Adds the changes to the transaction or, if they need several batches, commits the
    /// transaction and then each batch.
    pub(super) async fn apply(&self, store: &Transaction<'_>) -> Result<(), Failure> {
        if !self.needs_batches() {
            return self.write_changes(store, &self.changes).await;
        }
        store.commit_now().await?;
        self.commit_in_batches(store, &self.changes).await
    }

    async fn commit_in_batches(
        &self,
        store: &Transaction<'_>,
        mut changes: &[GroupMemberChange],
    ) -> Result<(), Failure> {
        while !changes.is_empty() {
            // A batch with subgroups rewrites the group. If its record lists them, the batch uses
            // all the room that the record leaves.
            let len = stored_len::<Group>(store, &self.group_id).await;
            let len = len.map_err(|cause| self.partial_change_failure(&cause))?;
            let available_bytes = RAFT_ENTRY_BUDGET_BYTES.saturating_sub(len.unwrap_or_default());
            let mut bytes = 0;
            let fitting = changes.iter().take_while(|change| {
                bytes += change.estimated_bytes + LINK_BYTES;
                let limit = match change.kind {
                    GroupMemberKind::Entity => self.available_bytes.min(BATCH_BYTES),
                    GroupMemberKind::Subgroup if self.uses_subgroup_index => {
                        available_bytes.min(BATCH_BYTES)
                    }
                    GroupMemberKind::Subgroup => available_bytes,
                };
                bytes <= limit.max(BATCH_BYTES / 16)
            });

            let (batch, rest) = changes.split_at(fitting.count().max(1));
            let committed = self.commit_batch(store, batch).await;
            committed.map_err(|cause| self.partial_change_failure(&cause))?;
            changes = rest;
        }
        Ok(())
    }

    fn partial_change_failure(&self, cause: &Failure) -> Failure {
        let message = format!(
            "the members of group {} were only partly changed",
            self.group_id
        );
        if let Failure::BadRequest(reason) = cause {
            Failure::BadRequest(format!("{message}: {reason}"))
        } else if let Failure::EntryTooLarge(reason) = cause {
            Failure::EntryTooLarge(format!("{message}: {reason}"))
        } else {
            Failure::Unavailable(format!("{message}; repeat the request: {cause}"))
        }
    }

    async fn commit_batch(
        &self,
        store: &Transaction<'_>,
        changes: &[GroupMemberChange],
    ) -> Result<(), Failure> {
        for _ in 0..MAX_BATCH_ATTEMPTS {
            if !store.contains::<Group>(&self.group_id).await? {
                if changes.iter().any(|change| change.is_addition) {
                    return Err(Failure::bad_request(
                        "the group was deleted during the request",
                    ));
                }
                return Ok(());
            }
            self.write_changes(store, changes).await?;
            match store.commit_now().await {
                Err(Failure::Overtaken) => {}
                outcome => return outcome,
            }
        }
        Err(Failure::Overtaken)
    }

    /// Adds the writes for `changes` to the transaction.
    async fn write_changes(
        &self,
        store: &Transaction<'_>,
        changes: &[GroupMemberChange],
    ) -> Result<(), Failure> {
        let mut before = Vec::new();
        let mut after = Vec::new();
        for change in changes
            .iter()
            .filter(|change| change.kind == GroupMemberKind::Entity)
        {
            // An entity that was deleted since is in no group.
            let Some(old) = find_by_id::<Entity>(store, &change.member_id).await? else {
                continue;
            };
            let mut new = old.clone();
            set_membership(&mut new.groups, &self.group_id, change.is_addition);
            before.push(old);
            after.push(new);
        }

        if changes
            .iter()
            .any(|change| change.kind != GroupMemberKind::Entity)
        {
            self.write_subgroup_links(store, changes).await?;
        }
        save_records(store, &before, &after)
    }

    async fn write_subgroup_links(
        &self,
        store: &Transaction<'_>,
        changes: &[GroupMemberChange],
    ) -> Result<(), Failure> {
        let group = store.get::<Group>(&self.group_id).await?;
        let mut group = group.ok_or(Failure::Overtaken)?;
        check_no_cycle(store, &group, changes).await?;

        // All reads come first, because each read scans the transaction's writes.
        let mut members = Vec::new();
        for change in changes
            .iter()
            .filter(|change| change.kind != GroupMemberKind::Entity)
        {
            members.push((change, find_by_id::<Group>(store, &change.member_id).await?));
        }

        let mut before = Vec::new();
        let mut after = Vec::new();
        for (change, old) in members {
            if change.is_addition && old.is_some() {
                subgroups::link(store, &mut group, &change.member_id);
            } else {
                subgroups::unlink(store, &mut group, &change.member_id);
            }
            let Some(old) = old else {
                continue;
            };
            let mut new = old.clone();
            set_membership(&mut new.parents, &self.group_id, change.is_addition);
            new.mark_updated(self.now_ms);
            before.push(old);
            after.push(new);
        }

        // Write the group even if it is unchanged: requests that have listed its subgroup index
        // have its record as a precondition.
        store.put(&self.group_id, &group)?;
        save_records(store, &before, &after)
    }
}

/// Whether `count` records, estimated at `bytes`, could fit an entry under the highest
/// `max_entry_size`.
fn fits_largest_raft_entry(bytes: usize, count: usize) -> bool {
    bytes <= MAX_RAFT_ENTRY_BYTES + count * OVERHEAD_MARGIN_BYTES
}

fn set_membership(ids: &mut BTreeSet<String>, id: &str, is_member: bool) {
    if is_member {
        ids.insert(id.to_owned());
    } else {
        ids.remove(id);
    }
}

/// Fails if `group` is a direct or indirect member of one of the groups that join it.
///
/// Searches alternately upward from `group` and downward from the joining groups. Either search
/// alone is complete, so the first to finish decides.
async fn check_no_cycle(
    store: &Transaction<'_>,
    group: &Group,
    changes: &[GroupMemberChange],
) -> Result<(), Failure> {
    let joining: BTreeSet<&str> = changes
        .iter()
        .filter(|change| change.is_addition && change.kind == GroupMemberKind::Subgroup)
        .map(|change| change.member_id.as_str())
        .collect();
    let cycle_error = |id: &str| {
        Err(Failure::BadRequest(format!(
            "cyclic relationship detected for member group ID {id:?}"
        )))
    };

    let mut ancestor_stack: Vec<_> = group.parents.iter().cloned().collect();
    let mut descendant_stack: Vec<_> = joining.iter().map(|id| ((*id).to_owned(), *id)).collect();
    let mut seen_ancestors = BTreeSet::new();
    let mut seen_descendants = BTreeSet::new();
    let mut groups_to_expand = Vec::new();
    while let Some(parent) = ancestor_stack.pop() {
        if descendant_stack.is_empty() && groups_to_expand.is_empty() {
            break;
        }

        // One step upward.
        if joining.contains(parent.as_str()) {
            return cycle_error(&parent);
        }
        if seen_ancestors.insert(parent.clone())
            && let Some(record) = store.get_cached::<Group>(&parent).await?
        {
            ancestor_stack.extend(record.parents.iter().cloned());
        }

        // One step downward.
        if let Some((member, joining_id)) = descendant_stack.pop() {
            if member == group.id {
                return cycle_error(joining_id);
            }
            if seen_descendants.insert(member.clone())
                && let Some(record) = store.get_cached::<Group>(&member).await?
                && (record.has_subgroup_rows || !record.inline_subgroup_ids.is_empty())
            {
                groups_to_expand.push((record, joining_id));
            }
        } else if seen_ancestors.len() > ANCESTORS_BEFORE_DESCENT
            && let Some((record, joining_id)) = groups_to_expand.pop()
        {
            let ids = subgroups::list_ids(store, &record).await?;
            descendant_stack.extend(ids.into_iter().map(|id| (id, joining_id)));
        }
    }
    Ok(())
}
