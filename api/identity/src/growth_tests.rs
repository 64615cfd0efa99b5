//! Counts what large groups and deletions read and commit.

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

/// Rejects large commits, notes how many paths each step writes, and calls `between` after it.
struct Steps<'a> {
    data: &'a MemoryStorageView,
    writes: Mutex<Vec<usize>>,
    between: &'a (dyn Fn(usize) + Sync),
}

impl<'a> Steps<'a> {
    fn new(data: &'a MemoryStorageView, between: &'a (dyn Fn(usize) + Sync)) -> Self {
        Self {
            data,
            writes: Mutex::default(),
            between,
        }
    }
}

#[async_trait]
impl StorageView for Steps<'_> {
    async fn get(&self, path: &str, wrapped: bool) -> Result<Option<StoredValue>, Failure> {
        self.data.get(path, wrapped).await
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, Failure> {
        self.data.list(folder).await
    }

    async fn commit(&self, gathered: ReadWriteSet, lease: Option<&Lease>) -> Result<(), Failure> {
        let count = gathered.writes.len();
        if count > 750 {
            return Err(Failure::EntryTooLarge("too many writes".to_owned()));
        }
        StorageView::commit(self.data, gathered, lease).await?;
        let mut writes = self.writes.lock().unwrap();
        writes.push(count);
        // On a thread without a runtime, so that it can send requests.
        let (between, steps) = (self.between, writes.len());
        std::thread::scope(|scope| scope.spawn(|| between(steps)).join().unwrap());
        Ok(())
    }
}

fn create(mount: &TestMount<'_>, kind: &str, count: usize) -> Vec<String> {
    // Large records, so that few are needed.
    let v = "v".repeat(500);
    let body = json!({ "metadata": { "a": v, "b": v, "c": v, "d": v, "e": v } });
    let id = |_| {
        let created = mount.data(Operation::Write, kind, &body).unwrap();
        created["id"].as_str().unwrap().to_owned()
    };
    (0..count).map(id).collect()
}

fn nest(mount: &TestMount<'_>, id: &str, members: &[String]) -> Result<Value, Failure> {
    let body = json!({ "id": id, "member_group_ids": members });
    mount.data(Operation::Write, "group", body)
}

fn stored(mount: &TestMount<'_>, id: &str) -> Group {
    within(&mount.data, async |store| store.get_or_not_found(id).await)
}

#[test]
fn nesting_reads_the_shorter_side_of_a_chain_and_finds_cycles() {
    let mount = TestMount::new(&crate::TABLE);
    let chain = create(&mount, "group", 60);
    for pair in chain.windows(2) {
        nest(&mount, &pair[0], &pair[1..]).unwrap();
    }
    let loose = create(&mount, "group", 1).remove(0);
    for (outer, inner) in [(&loose, &chain[0]), (&chain[59], &loose)] {
        let body = json!({ "id": outer, "member_group_ids": [inner] });
        let (_, gathered) = now(mount.run_uncommitted(Operation::Write, "group", body)).unwrap();
        assert!(gathered.reads.len() <= 8, "{:?}", gathered.reads);
    }
    for (outer, inner) in [(59, 0), (1, 0), (59, 58), (40, 20)] {
        let refused = nest(&mount, &chain[outer], &chain[inner..=inner]).unwrap_err();
        assert!(refused.to_string().starts_with("cyclic"), "{refused}");
    }
}

#[test]
fn a_large_change_that_storage_accepts_is_one_commit() {
    let mount = TestMount::new(&crate::TABLE);
    let ids = create(&mount, "group", 901);
    let (outer, inner) = ids.split_first().unwrap();
    for wanted in [&inner[..600], &inner[300..]] {
        nest(&mount, outer, wanted).unwrap();
        let group = stored(&mount, outer);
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
fn subgroups_that_exceed_an_entry_join_or_leave_in_steps_but_not_both() {
    let mount = TestMount::new(&crate::TABLE);
    let ids = create(&mount, "group", 901);
    let (outer, inner) = ids.split_first().unwrap();
    let nothing = |_| {};
    let steps = Steps::new(&mount.data, &nothing);
    let store = Transaction::new(&steps);
    let plan = |wanted: &[String]| {
        let group = stored(&mount, outer);
        let mut changes = GroupMembershipChanges::new(&group, 1);
        now(changes.set_subgroups(&store, &group, wanted.to_vec())).unwrap();
        changes
    };
    let joining = plan(&inner[..800]);
    assert!(joining.is_worth_atomic_attempt());
    assert!(!now(joining.try_apply_atomically(&store)).unwrap());
    now(joining.apply(&store)).unwrap();
    assert!(steps.writes.lock().unwrap().len() <= 5);

    let refused = now(plan(&inner[700..]).commit_removals_if_batched(&store)).unwrap_err();
    assert!(matches!(refused, Failure::EntryTooLarge(_)), "{refused}");
    assert_eq!(stored(&mount, outer).inline_subgroup_ids.len(), 800);

    assert!(now(plan(&[]).commit_removals_if_batched(&store)).unwrap());
    assert!(stored(&mount, outer).inline_subgroup_ids.is_empty());
    check(&mount.data);
}

#[test]
fn steps_stop_when_the_group_is_deleted() {
    let mount = TestMount::new(&crate::TABLE);
    let entities = create(&mount, "entity", 700);
    let group = stored(&mount, &create(&mount, "group", 1)[0]);
    let delete = |step| {
        if step == 2 {
            let path = format!("group/id/{}", group.id);
            mount.data(Operation::Delete, &path, "{}").unwrap();
        }
    };
    let steps = Steps::new(&mount.data, &delete);
    let (store, mut changes) = (
        Transaction::new(&steps),
        GroupMembershipChanges::new(&group, 1),
    );
    now(changes.set_entities(&store, entities)).unwrap();
    let refused = now(changes.apply(&store)).unwrap_err().to_string();
    assert!(refused.ends_with("the group was deleted during the request"));
    assert_eq!(steps.writes.lock().unwrap().len(), 2);
}

#[test]
fn a_step_refuses_a_cycle_that_was_created_after_the_check() {
    let mount = TestMount::new(&crate::TABLE);
    let mut inner = create(&mount, "group", 400);
    inner.sort();
    let outer = create(&mount, "group", 1);
    let reverse = |step| {
        if step == 2 {
            nest(&mount, &inner[399], &outer).unwrap();
        }
    };
    let (steps, group) = (Steps::new(&mount.data, &reverse), stored(&mount, &outer[0]));
    let (store, mut changes) = (
        Transaction::new(&steps),
        GroupMembershipChanges::new(&group, 1),
    );
    now(changes.set_subgroups(&store, &group, inner.clone())).unwrap();
    let refused = now(changes.apply(&store)).unwrap_err().to_string();
    assert!(refused.contains("partly changed: cyclic"), "{refused}");
    check(&mount.data);
}

#[test]
fn deletion_steps_are_bounded_by_size() {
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
    let never_half_enabled = |_| {
        let large = within(&data, async |store| store.get::<Entity>("e20").await);
        assert!(large.is_none_or(|it| it.disabled || it.groups.len() == 2000));
    };
    let steps = Steps::new(&data, &never_half_enabled);
    let store = Transaction::new(&steps);
    let ids: Vec<_> = entities.iter().map(|entity| entity.id.clone()).collect();
    now(deletion::delete_entities(&store, &ids)).unwrap();
    now(store.commit_now()).unwrap();
    let writes = steps.writes.lock().unwrap();
    assert!(writes.len() <= 8, "{writes:?}");
    assert!(writes.iter().all(|count| *count <= 750), "{writes:?}");
    assert!(data.paths().is_empty());
}
