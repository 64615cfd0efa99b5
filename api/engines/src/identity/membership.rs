//! Changes which entities and groups are in a group.
//!
//! Each one that joins or leaves is rewritten, so thousands do not fit one Raft entry, and are committed in steps.
//!
//! Invariants
//! - Every ID is checked before the first step.
//! - Members leave before the group's policies change, and join after that. So between the steps a member has the group's old policies,
//!   its new ones, or none. One that leaves by one path and joins by another has none for a while.
//! - Both sides of a link between two groups change in the same step. Only the parents of a deleted group may list it a little longer.
//! - A step is conditional on the group, and on the absence of a cycle.
//! - Repeating an interrupted request completes it.

use std::collections::BTreeSet;

use strongroom_kit::{Failure, Transaction};

use super::records::{Entity, Group, STEP_BYTES, by_id, members, save, stored_len};

/// Bytes that a step and the group's own links take together, at most: a little less than the default `max_entry_size`.
const ENTRY_BYTES: usize = 896 << 10;
/// What a link to another group adds to a group's record.
const LINK_BYTES: usize = 39;
/// What a member adds besides its record: encrypted paths, a pointer and a condition.
const OVERHEAD_BYTES: usize = 700;
/// For a step that conflicts with logins of its entities.
const STEP_ATTEMPTS: usize = 8;

/// What joins or leaves a group.
pub(super) struct Changes {
    group: String,
    now_ms: u64,
    /// What one entry holds besides the group's record.
    room: usize,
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
            return Err(Failure::listed(
                "member group ID is same as the ID of the group",
            ));
        }
        for id in wanted.symmetric_difference(&group.members) {
            let joins = wanted.contains(id);
            match stored_len::<Group>(store, id).await? {
                None if joins => return Err(Failure::listed("invalid member group ID")),
                len => self.add(id, Kind::Subgroup, joins, len.unwrap_or_default()),
            }
        }
        // Each step rewrites the group too.
        let links = group.parents.len() + group.members.len().max(wanted.len());
        self.room = ENTRY_BYTES.saturating_sub(links * LINK_BYTES);
        let grows = wanted.len() > group.members.len();
        if self.room == 0 && grows && self.bytes(Kind::Subgroup) > STEP_BYTES {
            return Err(Failure::EntryTooLarge(format!(
                "member_group_ids: a group cannot have more than {} member and parent groups",
                ENTRY_BYTES / LINK_BYTES
            )));
        }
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
        self.write(store, &self.moves).await?;
        save(store, std::slice::from_ref(group), &[])?;
        let mut bytes = self.bytes(Kind::Subgroup);
        for id in &group.parents {
            let len = stored_len::<Group>(store, id).await?;
            let own = len.unwrap_or_default() + OVERHEAD_BYTES;
            if bytes > 0 && bytes + own > ENTRY_BYTES {
                store.save().await?;
                bytes = 0;
            }
            bytes += own;
            if let Some(old) = by_id::<Group>(store, id).await? {
                let mut new = old.clone();
                new.members.remove(&group.id);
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
        self.moves.len() > 1 && (entities > STEP_BYTES || entities + subgroups > self.room)
    }

    /// If the changes need several steps, commits those in which members leave. Returns whether it has: what the request has read is
    /// then no longer a condition of what it writes.
    pub(super) async fn leave_first(&self, store: &Transaction<'_>) -> Result<bool, Failure> {
        let (leaving, _) = self
            .moves
            .split_at(self.moves.partition_point(|one| !one.joins));
        if leaving.is_empty() || !self.needs_steps() {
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
            let mut bytes = 0;
            let fitting = moves.iter().take_while(|one| {
                bytes += one.bytes;
                bytes <= self.room.clamp(STEP_BYTES / 16, STEP_BYTES)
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
        let stored = store.get::<Group>(&self.group).await?;
        let stored = stored.ok_or(Failure::Overtaken)?;
        refuse_cycle(store, &stored, moves).await?;
        let mut group = stored.clone();
        let (mut before, mut after) = (vec![stored], Vec::new());
        for one in moves.iter().filter(|one| one.kind != Kind::Entity) {
            let old = by_id::<Group>(store, &one.id).await?;
            set(&mut group.members, &one.id, one.joins && old.is_some());
            let Some(old) = old else {
                continue;
            };
            let mut new = old.clone();
            set(&mut new.parents, &self.group, one.joins);
            new.touch(self.now_ms);
            before.push(old);
            after.push(new);
        }
        after.push(group);
        save(store, &before, &after)
    }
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
/// Searches upward from `group` and downward from these in turn. Either search decides, so the cost is that of the shorter one.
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
    while let Some((parent, (member, joiner))) = up.pop().zip(down.pop()) {
        if joining.contains(parent.as_str()) {
            return cyclic(&parent);
        }
        if member == group.id {
            return cyclic(joiner);
        }
        if above.insert(parent.clone())
            && let Some(found) = store.shared::<Group>(&parent).await?
        {
            up.extend(found.parents.iter().cloned());
        }
        if below.insert(member.clone())
            && let Some(found) = store.shared::<Group>(&member).await?
        {
            down.extend(found.members.iter().map(|id| (id.clone(), joiner)));
        }
    }
    Ok(())
}
