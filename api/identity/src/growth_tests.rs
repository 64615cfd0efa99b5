//! Tests the number of reads and commits of large group changes and entity deletions.
//! `now` blocks on a future, `within` commits a transaction, and `check` verifies the indexes.

use std::sync::Mutex;

use async_trait::async_trait;
use serde_json::{Value, json};
use strongroom_kit::{
    Failure, Lease, Operation, ReadWriteSet, StorageView, StoredValue, Transaction,
    testing::{MemoryStorageView, TestMount},
};

use super::{
    deletion,
    membership::GroupMembershipChanges,
    records::{Entity, Group, save_records},
    subgroups,
    tests::{all, check, now, within},
};

/// Rejects large commits, records how many paths each commit writes, and then calls `after_commit`
/// with the number of commits so far.
struct CommitRecorder<'a> {
    data: &'a MemoryStorageView,
    writes: Mutex<Vec<usize>>,
    after_commit: &'a (dyn Fn(usize) + Sync),
}

impl<'a> CommitRecorder<'a> {
    fn new(data: &'a MemoryStorageView, after_commit: &'a (dyn Fn(usize) + Sync)) -> Self {
        Self {
            data,
            writes: Mutex::default(),
            after_commit,
        }
    }
}

#[async_trait]
impl StorageView for CommitRecorder<'_> {
    async fn get(&self, path: &str, wrapped: bool) -> Result<Option<StoredValue>, Failure> {
        self.data.get(path, wrapped).await
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, Failure> {
        self.data.list(folder).await
    }

    async fn commit(
        &self,
        read_write_set: ReadWriteSet,
        lease: Option<&Lease>,
    ) -> Result<(), Failure> {
        let count = read_write_set.writes.len();
        if count > 750 {
            return Err(Failure::EntryTooLarge("too many writes".to_owned()));
        }
        StorageView::commit(self.data, read_write_set, lease).await?;
        let mut writes = self.writes.lock().unwrap();
        writes.push(count);
        // On a thread without a runtime, so that the hook can send requests.
        let (after_commit, commit_count) = (self.after_commit, writes.len());
        std::thread::scope(|scope| scope.spawn(|| after_commit(commit_count)).join().unwrap());
        Ok(())
    }
}

fn create(mount: &TestMount<'_>, kind: &str, count: usize) -> Vec<String> {
    // Large records, so that few are needed to exceed a Raft entry.
    let v = "v".repeat(500);
    let body = json!({ "metadata": { "a": v, "b": v, "c": v, "d": v, "e": v } });
    let id = |_| {
        let created = mount.data(Operation::Write, kind, &body).unwrap();
        created["id"].as_str().unwrap().to_owned()
    };
    (0..count).map(id).collect()
}

fn write_subgroups(mount: &TestMount<'_>, id: &str, members: &[String]) -> Result<Value, Failure> {
    let body = json!({ "id": id, "member_group_ids": members });
    mount.data(Operation::Write, "group", body)
}

fn load_group(mount: &TestMount<'_>, id: &str) -> Group {
    within(&mount.data, async |store| store.get_or_not_found(id).await)
}

#[test]
fn the_cycle_check_reads_few_groups_at_either_end_of_a_hierarchy_and_finds_cycles() {
    let mount = TestMount::new(&crate::TABLE);
    let chain = create(&mount, "group", 60);
    for pair in chain.windows(2) {
        write_subgroups(&mount, &pair[0], &pair[1..]).unwrap();
    }
    let unlinked = create(&mount, "group", 1).remove(0);
    for (outer, inner) in [(&unlinked, &chain[0]), (&chain[59], &unlinked)] {
        let body = json!({ "id": outer, "member_group_ids": [inner] });
        let (_, read_write_set) =
            now(mount.run_uncommitted(Operation::Write, "group", body)).unwrap();
        assert!(
            read_write_set.reads.len() <= 8,
            "{:?}",
            read_write_set.reads
        );
    }
    for (outer, inner) in [(59, 0), (1, 0), (59, 58), (40, 20)] {
        let refused = write_subgroups(&mount, &chain[outer], &chain[inner..=inner]).unwrap_err();
        assert!(refused.to_string().starts_with("cyclic"), "{refused}");
    }
}

#[test]
fn a_large_change_that_storage_accepts_is_one_commit() {
    let mount = TestMount::new(&crate::TABLE);
    let ids = create(&mount, "group", 901);
    let (outer, inner) = ids.split_first().unwrap();
    for wanted in [&inner[..600], &inner[300..]] {
        write_subgroups(&mount, outer, wanted).unwrap();
        let group = load_group(&mount, outer);
        let members = within(&mount.data, async |store| {
            subgroups::list_ids(store, &group).await
        });
        assert_eq!(members, wanted.iter().cloned().collect());
        let written_at = |id: &str| {
            let path = format!("group/{id}");
            now(StorageView::written_at(&mount.data, &path, false)).unwrap()
        };
        assert_eq!(written_at(&inner[0]), written_at(outer));
        assert_eq!(written_at(&wanted[599]), written_at(outer));
        check(&mount.data);
    }
    let path = format!("group/id/{outer}");
    let (_, last) = now(mount.run_uncommitted(Operation::Delete, &path, "{}")).unwrap();
    assert!(last.writes.is_empty());
    assert_eq!(all::<Group>(&mount.data).len(), 900);
    check(&mount.data);
}

#[test]
fn an_oversized_subgroup_change_is_batched_unless_it_both_adds_and_removes() {
    let mount = TestMount::new(&crate::TABLE);
    let ids = create(&mount, "group", 901);
    let (outer, inner) = ids.split_first().unwrap();
    let no_hook = |_| {};
    let recorder = CommitRecorder::new(&mount.data, &no_hook);
    let store = Transaction::new(&recorder);
    let plan = |wanted: &[String]| {
        let group = load_group(&mount, outer);
        let mut changes = GroupMembershipChanges::new(&group, 1);
        now(changes.set_subgroups(&store, &group, wanted.to_vec())).unwrap();
        changes
    };
    let joining = plan(&inner[..800]);
    assert!(joining.is_worth_atomic_attempt());
    assert!(!now(joining.try_apply_atomically(&store)).unwrap());
    now(joining.apply(&store)).unwrap();
    assert!(recorder.writes.lock().unwrap().len() <= 5);

    let refused = now(plan(&inner[700..]).commit_removals_if_batched(&store)).unwrap_err();
    assert!(matches!(refused, Failure::EntryTooLarge(_)), "{refused}");
    assert_eq!(load_group(&mount, outer).inline_subgroup_ids.len(), 800);

    assert!(now(plan(&[]).commit_removals_if_batched(&store)).unwrap());
    assert!(load_group(&mount, outer).inline_subgroup_ids.is_empty());
    check(&mount.data);
}

#[test]
fn batches_stop_when_the_group_is_deleted() {
    let mount = TestMount::new(&crate::TABLE);
    let entities = create(&mount, "entity", 700);
    let group = load_group(&mount, &create(&mount, "group", 1)[0]);
    let delete = |commit_count| {
        if commit_count == 2 {
            let path = format!("group/id/{}", group.id);
            mount.data(Operation::Delete, &path, "{}").unwrap();
        }
    };
    let recorder = CommitRecorder::new(&mount.data, &delete);
    let (store, mut changes) = (
        Transaction::new(&recorder),
        GroupMembershipChanges::new(&group, 1),
    );
    now(changes.set_entities(&store, entities)).unwrap();
    let refused = now(changes.apply(&store)).unwrap_err().to_string();
    assert!(refused.ends_with("the group was deleted during the request"));
    assert_eq!(recorder.writes.lock().unwrap().len(), 2);
}

#[test]
fn a_batch_rejects_a_cycle_that_was_created_after_the_initial_check() {
    let mount = TestMount::new(&crate::TABLE);
    let mut inner = create(&mount, "group", 400);
    inner.sort();
    let outer = create(&mount, "group", 1);
    let create_cycle = |commit_count| {
        if commit_count == 2 {
            write_subgroups(&mount, &inner[399], &outer).unwrap();
        }
    };
    let (recorder, group) = (
        CommitRecorder::new(&mount.data, &create_cycle),
        load_group(&mount, &outer[0]),
    );
    let (store, mut changes) = (
        Transaction::new(&recorder),
        GroupMembershipChanges::new(&group, 1),
    );
    now(changes.set_subgroups(&store, &group, inner.clone())).unwrap();
    let refused = now(changes.apply(&store)).unwrap_err().to_string();
    assert!(refused.contains("partly changed: cyclic"), "{refused}");
    check(&mount.data);
}

#[test]
fn entity_deletion_batches_are_bounded_by_size() {
    let data = MemoryStorageView::default();
    let entity = |(at, groups): (usize, usize)| Entity {
        id: format!("e{at}"),
        name: format!("e{at}"),
        groups: (0..groups).map(|group| format!("g{group}")).collect(),
        ..Entity::default()
    };
    let sizes = [100; 20].into_iter().chain([2000, 0]);
    let entities: Vec<_> = sizes.enumerate().map(entity).collect();
    within(&data, async |store| save_records(store, &[], &entities));
    let assert_disabled_or_intact = |_| {
        let large = within(&data, async |store| store.get::<Entity>("e20").await);
        assert!(large.is_none_or(|it| it.disabled || it.groups.len() == 2000));
    };
    let recorder = CommitRecorder::new(&data, &assert_disabled_or_intact);
    let store = Transaction::new(&recorder);
    let ids: Vec<_> = entities.iter().map(|entity| entity.id.clone()).collect();
    now(deletion::delete_entities(&store, &ids)).unwrap();
    now(store.commit_now()).unwrap();
    let writes = recorder.writes.lock().unwrap();
    assert!(writes.len() <= 8, "{writes:?}");
    assert!(writes.iter().all(|count| *count <= 750), "{writes:?}");
    assert!(data.paths().is_empty());
}
