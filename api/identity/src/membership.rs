//! Changes which entities and groups are in a group.
//!
//! Each one that joins or leaves is rewritten, so thousands do not fit one Raft entry, and are committed in steps.
//!
//! Invariants
//! - A change takes steps only if it does not fit one entry.
//! - Every ID is checked before the first step.
//! - Members leave before the group's policies change, and join after that. So between the steps each has the rights that it had
//!   before the request, or those that it will have. A change in which one could leave by one path and join by another takes no steps.
//! - Both sides of a link between two groups change in the same step. Only the parents of a deleted group may list it a little longer.
//! - A step is conditional on the group, and on the absence of a cycle.
//! - Repeating an interrupted request completes it.

use std::collections::BTreeSet;

use strongroom_kit::{Failure, Transaction};

use super::{
    records::{
        Entity, Group, LARGEST_ENTRY, STEP_BYTES, by_id, commit_if_fits, members, save, stored_len,
    },
    subgroups,
};

/// Bytes that a step and the group's own links take together, at most: a little less than the default `max_entry_size`.
const ENTRY_BYTES: usize = 896 << 10;
/// What a link to another group adds to a group's record.
const LINK_BYTES: usize = 39;
/// What a member adds besides its record: encrypted paths, a pointer and a condition.
const OVERHEAD_BYTES: usize = 700;
/// By how much that may be too high.
const OVERHEAD_MARGIN: usize = 500;
/// For a step that conflicts with logins of its entities.
const STEP_ATTEMPTS: usize = 8;
/// Groups that the search for a cycle reads upward before it lists subgroups, which may be many.
const UPWARD_FIRST: usize = 64;

/// What joins or leaves a group.
pub(super) struct Changes {
    group: String,
    now_ms: u64,
    /// What one entry holds besides the group's record.
    room: usize,
    /// Steps would fail before the last, because the group's record outgrows an entry.
    outgrows_entry: bool,
    /// Whether subgroups that join are stored as rows.
    uses_rows: bool,
    /// Those that leave come first.
    moves: Vec<Move>,
}

struct Move {
    id: String,
    kind: Kind,
    joins: bool,
    bytes: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Entity,
    Subgroup,
}

impl Changes {
    /// No changes yet. The functions that add some write nothing.
    pub(super) fn of(group: &Group, now_ms: u64) -> Self {
        Self {
            group: group.id.clone(),
            now_ms,
            room: ENTRY_BYTES,
            outgrows_entry: false,
            uses_rows: false,
            moves: Vec::new(),
        }
    }

    /// Adds what makes `ids` the member entities.
    pub(super) async fn set_entities(
        &mut self,
        store: &Transaction<'_>,
        ids: Vec<String>,
    ) -> Result<(), Failure> {
        let now = members(store, &self.group).await?;
        let wanted: BTreeSet<_> = ids.into_iter().collect();
        for id in now.difference(&wanted).chain(wanted.difference(&now)) {
            let joins = wanted.contains(id);
            match stored_len::<Entity>(store, id).await? {
                Some(len) => self.add(id, Kind::Entity, joins, len),
                None if joins => return Err(Failure::listed("invalid entity ID")),
                None => {}
            }
        }
        Ok(())
    }

    /// Adds what makes `ids` the member groups.
    pub(super) async fn set_subgroups(
        &mut self,
        store: &Transaction<'_>,
        group: &Group,
        ids: Vec<String>,
    ) -> Result<(), Failure> {
        let wanted: BTreeSet<_> = ids.into_iter().collect();
        if wanted.contains(&group.id) {
            return Err(Failure::listed("a group cannot be its own member"));
        }
        let now = subgroups::of(store, group).await?;
        for id in wanted.symmetric_difference(&now) {
            let joins = wanted.contains(id);
            match stored_len::<Group>(store, id).await? {
                None if joins => return Err(Failure::listed("invalid member group ID")),
                len => self.add(id, Kind::Subgroup, joins, len.unwrap_or_default()),
            }
        }
        // Each step rewrites the group too.
        self.uses_rows = subgroups::uses_rows(store, group);
        let listed = if self.uses_rows { 0 } else { wanted.len() };
        let links = group.parents.len() + group.members.len().max(listed);
        self.room = ENTRY_BYTES.saturating_sub(links * LINK_BYTES);
        let grows = listed > group.members.len();
        self.outgrows_entry = self.room == 0 && grows && self.bytes(Kind::Subgroup) > STEP_BYTES;
        self.moves.sort_by_key(|one| one.joins);
        refuse_cycle(store, group, &self.moves).await
    }

    /// Deletes `group`, which its last subgroups leave by these changes. It goes in the first commit, with all that it inherits, also
    /// if its parents take further ones.
    pub(super) async fn delete(
        &self,
        store: &Transaction<'_>,
        group: &Group,
    ) -> Result<(), Failure> {
        self.delete_within(store, group, ENTRY_BYTES).await
    }

    /// As [`Self::might_fit`], for the deletion of `group`.
    pub(super) async fn deletion_might_fit(
        &self,
        store: &Transaction<'_>,
        group: &Group,
    ) -> Result<bool, Failure> {
        let mut bytes = self.bytes(Kind::Subgroup);
        for id in &group.parents {
            let len = stored_len::<Group>(store, id).await?;
            bytes += len.unwrap_or_default() + OVERHEAD_BYTES;
        }
        let count = self.moves.len() + group.parents.len();
        Ok((self.needs_steps() || bytes > ENTRY_BYTES) && fits_largest_entry(bytes, count))
    }

    /// As [`Self::apply_at_once`], for the deletion of `group`.
    pub(super) async fn delete_at_once(
        &self,
        store: &Transaction<'_>,
        group: &Group,
    ) -> Result<bool, Failure> {
        self.delete_within(store, group, usize::MAX).await?;
        commit_if_fits(store).await
    }

    async fn delete_within(
        &self,
        store: &Transaction<'_>,
        group: &Group,
        entry_bytes: usize,
    ) -> Result<(), Failure> {
        self.write(store, &self.moves).await?;
        save(store, std::slice::from_ref(group), &[])?;
        let mut bytes = self.bytes(Kind::Subgroup);
        for id in &group.parents {
            let len = stored_len::<Group>(store, id).await?;
            let own = len.unwrap_or_default() + OVERHEAD_BYTES;
            if bytes > 0 && bytes + own > entry_bytes {
                store.save().await?;
                bytes = 0;
            }
            bytes += own;
            if let Some(old) = by_id::<Group>(store, id).await? {
                let mut new = old.clone();
                subgroups::unlink(store, &mut new, &group.id);
                new.touch(self.now_ms);
                save(store, &[old], &[new])?;
            }
        }
        Ok(())
    }

    fn add(&mut self, id: &str, kind: Kind, joins: bool, len: usize) {
        self.moves.push(Move {
            id: id.to_owned(),
            kind,
            joins,
            bytes: len + OVERHEAD_BYTES,
        });
    }

    fn bytes(&self, kind: Kind) -> usize {
        let moves = self.moves.iter().filter(|one| one.kind == kind);
        moves.map(|one| one.bytes).sum()
    }

    fn needs_steps(&self) -> bool {
        let (entities, subgroups) = (self.bytes(Kind::Entity), self.bytes(Kind::Subgroup));
        self.moves.len() > 1 && entities + subgroups > self.room
    }

    /// Whether the changes seem to need steps, but could fit one entry. Only an attempt tells: sizes are estimates, and the limit is a setting.
    pub(super) fn might_fit(&self) -> bool {
        let bytes = self.bytes(Kind::Entity) + self.bytes(Kind::Subgroup);
        self.needs_steps() && fits_largest_entry(bytes, self.moves.len())
    }

    /// Commits the transaction with all changes. Returns `false` if that is too large: the transaction is then discarded.
    pub(super) async fn apply_at_once(&self, store: &Transaction<'_>) -> Result<bool, Failure> {
        self.write(store, &self.moves).await?;
        commit_if_fits(store).await
    }

    /// Fails if the changes cannot be made in steps, or if a member could lack the group's `deny` rules between them.
    fn check_steps(&self) -> Result<(), Failure> {
        if self.outgrows_entry {
            return Err(Failure::EntryTooLarge(format!(
                "member_group_ids: a group cannot have more than {} member and parent groups at feature level 1",
                ENTRY_BYTES / LINK_BYTES
            )));
        }
        let has = |joins: bool| self.moves.iter().any(|one| one.joins == joins);
        if has(true) && has(false) && self.bytes(Kind::Subgroup) > 0 {
            return Err(Failure::EntryTooLarge(
                "member_group_ids: the change is too large to apply atomically (max_entry_size); add the new members in one request, and remove the old ones in another".to_owned(),
            ));
        }
        Ok(())
    }

    /// If the changes need several steps, commits those in which members leave. Returns whether it has: what the request has read is
    /// then no longer a condition of what it writes.
    pub(super) async fn leave_first(&self, store: &Transaction<'_>) -> Result<bool, Failure> {
        if !self.needs_steps() {
            return Ok(false);
        }
        self.check_steps()?;
        let (leaving, _) = self
            .moves
            .split_at(self.moves.partition_point(|one| !one.joins));
        if leaving.is_empty() {
            return Ok(false);
        }
        store.save().await?;
        self.commit_in_steps(store, leaving).await?;
        Ok(true)
    }

    /// Adds the changes to the transaction or, if they need several steps, commits it and then them.
    pub(super) async fn apply(&self, store: &Transaction<'_>) -> Result<(), Failure> {
        if !self.needs_steps() {
            return self.write(store, &self.moves).await;
        }
        store.save().await?;
        self.commit_in_steps(store, &self.moves).await
    }

    async fn commit_in_steps(
        &self,
        store: &Transaction<'_>,
        mut moves: &[Move],
    ) -> Result<(), Failure> {
        while !moves.is_empty() {
            // A step with subgroups rewrites the group. If that lists them, the step takes all the room that the group leaves.
            let len = stored_len::<Group>(store, &self.group).await;
            let len = len.map_err(|cause| self.interrupted(&cause))?;
            let room = ENTRY_BYTES.saturating_sub(len.unwrap_or_default());
            let mut bytes = 0;
            let fitting = moves.iter().take_while(|one| {
                bytes += one.bytes + LINK_BYTES;
                let limit = match one.kind {
                    Kind::Entity => self.room.min(STEP_BYTES),
                    Kind::Subgroup if self.uses_rows => room.min(STEP_BYTES),
                    Kind::Subgroup => room,
                };
                bytes <= limit.max(STEP_BYTES / 16)
            });
            let (step, rest) = moves.split_at(fitting.count().max(1));
            let committed = self.commit_step(store, step).await;
            committed.map_err(|cause| self.interrupted(&cause))?;
            moves = rest;
        }
        Ok(())
    }

    fn interrupted(&self, cause: &Failure) -> Failure {
        let partly = format!(
            "the members of group {} were only partly changed",
            self.group
        );
        if let Failure::BadRequest(why) = cause {
            Failure::BadRequest(format!("{partly}: {why}"))
        } else if let Failure::EntryTooLarge(why) = cause {
            Failure::EntryTooLarge(format!("{partly}: {why}"))
        } else {
            Failure::Unavailable(format!("{partly}; repeat the request: {cause}"))
        }
    }

    async fn commit_step(&self, store: &Transaction<'_>, moves: &[Move]) -> Result<(), Failure> {
        for _ in 0..STEP_ATTEMPTS {
            if !store.contains::<Group>(&self.group).await? {
                if moves.iter().any(|one| one.joins) {
                    return Err(Failure::bad("the group was deleted during the request"));
                }
                return Ok(());
            }
            self.write(store, moves).await?;
            match store.save().await {
                Err(Failure::Overtaken) => {}
                outcome => return outcome,
            }
        }
        Err(Failure::Overtaken)
    }

    async fn write(&self, store: &Transaction<'_>, moves: &[Move]) -> Result<(), Failure> {
        let (mut before, mut after) = (Vec::new(), Vec::new());
        for one in moves.iter().filter(|one| one.kind == Kind::Entity) {
            // An entity that was deleted since is in no group.
            let Some(old) = by_id::<Entity>(store, &one.id).await? else {
                continue;
            };
            let mut new = old.clone();
            set(&mut new.groups, &self.group, one.joins);
            before.push(old);
            after.push(new);
        }
        if moves.iter().any(|one| one.kind != Kind::Entity) {
            self.write_links(store, moves).await?;
        }
        save(store, &before, &after)
    }

    async fn write_links(&self, store: &Transaction<'_>, moves: &[Move]) -> Result<(), Failure> {
        let group = store.get::<Group>(&self.group).await?;
        let mut group = group.ok_or(Failure::Overtaken)?;
        refuse_cycle(store, &group, moves).await?;
        // All reads come first: each looks through the transaction's writes.
        let mut found = Vec::new();
        for one in moves.iter().filter(|one| one.kind != Kind::Entity) {
            found.push((one, by_id::<Group>(store, &one.id).await?));
        }
        let (mut before, mut after) = (Vec::new(), Vec::new());
        for (one, old) in found {
            if one.joins && old.is_some() {
                subgroups::link(store, &mut group, &one.id);
            } else {
                subgroups::unlink(store, &mut group, &one.id);
            }
            let Some(old) = old else {
                continue;
            };
            let mut new = old.clone();
            set(&mut new.parents, &self.group, one.joins);
            new.touch(self.now_ms);
            before.push(old);
            after.push(new);
        }
        // Also if it is unchanged: requests that have listed its rows are conditional on it.
        store.put(&self.group, &group)?;
        save(store, &before, &after)
    }
}

/// Whether `count` records, estimated at `bytes`, could fit an entry under the highest `max_entry_size`.
fn fits_largest_entry(bytes: usize, count: usize) -> bool {
    bytes <= LARGEST_ENTRY + count * OVERHEAD_MARGIN
}

fn set(ids: &mut BTreeSet<String>, id: &str, is_in: bool) {
    if is_in {
        ids.insert(id.to_owned());
    } else {
        ids.remove(id);
    }
}

/// Fails if `group` is inside one of the groups that join it.
///
/// Searches upward from `group` and downward from these in turn. Either search decides, so the cost follows the shorter one.
async fn refuse_cycle(
    store: &Transaction<'_>,
    group: &Group,
    moves: &[Move],
) -> Result<(), Failure> {
    let joining: BTreeSet<&str> = moves
        .iter()
        .filter(|one| one.joins && one.kind == Kind::Subgroup)
        .map(|one| one.id.as_str())
        .collect();
    let cyclic = |id: &str| {
        Err(Failure::BadRequest(format!(
            "cyclic relationship detected for member group ID {id:?}"
        )))
    };
    let mut up: Vec<_> = group.parents.iter().cloned().collect();
    let mut down: Vec<_> = joining.iter().map(|id| ((*id).to_owned(), *id)).collect();
    let (mut above, mut below) = (BTreeSet::new(), BTreeSet::new());
    let mut unlisted = Vec::new();
    while let Some(parent) = up.pop() {
        if down.is_empty() && unlisted.is_empty() {
            break;
        }
        if joining.contains(parent.as_str()) {
            return cyclic(&parent);
        }
        if above.insert(parent.clone())
            && let Some(found) = store.shared::<Group>(&parent).await?
        {
            up.extend(found.parents.iter().cloned());
        }
        if let Some((member, joiner)) = down.pop() {
            if member == group.id {
                return cyclic(joiner);
            }
            if below.insert(member.clone())
                && let Some(found) = store.shared::<Group>(&member).await?
                && (found.has_subgroup_rows || !found.members.is_empty())
            {
                unlisted.push((found, joiner));
            }
        } else if above.len() > UPWARD_FIRST
            && let Some((found, joiner)) = unlisted.pop()
        {
            let ids = subgroups::of(store, &found).await?;
            down.extend(ids.into_iter().map(|id| (id, joiner)));
        }
    }
    Ok(())
}
