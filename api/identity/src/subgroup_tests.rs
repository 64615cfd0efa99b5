//! Tests the reads and writes of a group with many subgroups, and the *conversion* of its inline
//! list (feature level 1) to link entries (level 2): see `subgroups.rs`.

use std::{collections::BTreeSet, sync::Mutex};

use async_trait::async_trait;
use serde_json::{Value, json};
use strongroom_kit::{
    Cx, Failure, Lease, NamePath, Operation, ReadWriteSet, RequestFields, StorageView, StoredValue,
    Transaction,
    testing::{MemoryStorageView, TestMount},
};

use super::{
    effective_policies, groups,
    records::{Entity, Group, save_records},
    tests::{check, now, within},
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Cost {
    /// Values that were read, and names that were listed.
    entries_read: usize,
    bytes_read: usize,
    bytes_written: usize,
    commits: usize,
}

/// Measures the `Cost` of a request, rejects commits above the default `max_entry_size`, and calls
/// `before_commit` with the number of commits so far.
struct Meter<'a> {
    data: &'a MemoryStorageView,
    cost: Mutex<Cost>,
    before_commit: &'a (dyn Fn(usize) + Sync),
}

#[async_trait]
impl StorageView for Meter<'_> {
    fn feature_level(&self) -> u32 {
        self.data.feature_level()
    }

    async fn get(&self, path: &str, wrapped: bool) -> Result<Option<StoredValue>, Failure> {
        let stored = self.data.get(path, wrapped).await?;
        let mut cost = self.cost.lock().unwrap();
        cost.entries_read += 1;
        cost.bytes_read += stored.as_ref().map_or(0, |it| it.value.len());
        Ok(stored)
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, Failure> {
        let names = self.data.list(folder).await?;
        self.cost.lock().unwrap().entries_read += names.len();
        Ok(names)
    }

    async fn commit(
        &self,
        read_write_set: ReadWriteSet,
        lease: Option<&Lease>,
    ) -> Result<(), Failure> {
        let values = read_write_set
            .writes
            .iter()
            .filter_map(|it| it.value.as_ref());
        // An encrypted path takes about 150 bytes.
        let paths = read_write_set.writes.len() + read_write_set.reads.len();
        let bytes = values.map(|it| it.len()).sum::<usize>() + 150 * paths;
        if bytes > 1 << 20 {
            return Err(Failure::EntryTooLarge("too large".to_owned()));
        }
        // On a thread without a runtime, so that the hook can send requests.
        let (hook, commits) = (self.before_commit, self.cost.lock().unwrap().commits);
        std::thread::scope(|scope| scope.spawn(|| hook(commits)).join().unwrap());
        StorageView::commit(self.data, read_write_set, lease).await?;
        let mut cost = self.cost.lock().unwrap();
        cost.bytes_written += bytes;
        cost.commits += 1;
        Ok(())
    }
}

enum Request {
    Write(Value),
    Delete(String),
    /// What a login or a policy check reads of the entity `user`.
    EffectivePolicies,
}

/// Executes `request` once, without retrying a conflict.
fn attempt(
    mount: &TestMount<'_>,
    request: Request,
    before_commit: &(dyn Fn(usize) + Sync),
) -> Result<Cost, Failure> {
    let meter = Meter {
        data: &mount.data,
        cost: Mutex::default(),
        before_commit,
    };
    let fields = RequestFields::from(serde_json::Map::new());
    now(mount.with_transaction(&fields, async |cx| {
        let store = &Transaction::new(&meter);
        let cx = Cx { store, ..cx };
        match request {
            Request::Write(body) => {
                groups::write_group(cx, serde_json::from_value(body).unwrap()).await?;
            }
            Request::Delete(name) => groups::delete_group_by_name(cx, NamePath { name }).await?,
            Request::EffectivePolicies => assert_eq!(
                effective_policies(store, "user").await?.unwrap().policies,
                ["p"]
            ),
        }
        store.commit_now().await
    }))?;
    Ok(meter.cost.into_inner().unwrap())
}

fn cost(mount: &TestMount<'_>, request: Request) -> Cost {
    attempt(mount, request, &|_| {}).unwrap()
}

/// The ID and name of group number `n`. It has the length of a generated UUID.
fn id(n: usize) -> String {
    format!("{n:036}")
}

fn ids(count: usize) -> Vec<String> {
    (0..count).map(id).collect()
}

fn set_subgroups(parent: &str, members: &[String]) -> Request {
    Request::Write(json!({ "id": parent, "member_group_ids": members }))
}

fn set_policies() -> Request {
    Request::Write(json!({ "id": "parent", "policies": ["p"] }))
}

/// Unlinked groups: `count` numbered ones, `parent`, `a` and `b`. The entity `user` is in group
/// number 0.
fn mount_with_groups(level: u32, count: usize) -> TestMount<'static> {
    let mount = TestMount::new(&crate::TABLE);
    mount.data.set_feature_level(level);
    let named = ["parent", "a", "b"].map(str::to_owned);
    let group = |id: String| Group {
        name: id.clone(),
        id,
        ..Group::default()
    };
    let groups: Vec<_> = ids(count).into_iter().chain(named).map(group).collect();
    let user = Entity {
        id: "user".to_owned(),
        groups: BTreeSet::from([id(0)]),
        ..Entity::default()
    };
    within(&mount.data, async |store| {
        save_records(store, &[], &groups)?;
        save_records(store, &[], &[user])
    });
    mount
}

/// At level 2, with a `parent` that got `count` subgroups at level 1. The group `a` is not among
/// them.
fn upgraded_mount(count: usize) -> TestMount<'static> {
    let mount = mount_with_groups(1, count);
    cost(&mount, set_subgroups("parent", &ids(count)));
    mount.data.set_feature_level(2);
    mount
}

fn parent(mount: &TestMount<'_>) -> Group {
    within(&mount.data, async |store| {
        store.get_or_not_found("parent").await
    })
}

fn assert_subgroups(mount: &TestMount<'_>, expected: &[String]) {
    let group = mount.data(Operation::Read, "group/id/parent", "{}");
    assert_eq!(group.unwrap()["member_group_ids"], json!(expected));
    check(&mount.data);
}

#[test]
fn single_operations_cost_the_same_with_ten_times_the_subgroups() {
    for level in [1, 2] {
        let [few, many] = [100, 1000].map(|count| {
            let mount = mount_with_groups(level, count + 1);
            cost(&mount, set_subgroups("parent", &ids(count)));
            cost(&mount, set_subgroups("a", &["b".to_owned()]));
            mount.data.set_feature_level(2);
            // Converts an inline list from level 1 to link entries.
            cost(&mount, set_policies());
            let one_more = cost(&mount, set_subgroups("parent", &ids(count + 1)));
            // The request names all subgroups, so their names are listed.
            assert!(one_more.entries_read < count + 10, "{one_more:?}");
            let costs = [
                Request::EffectivePolicies,
                set_policies(),
                Request::Delete(id(count)),
                set_subgroups("b", &["parent".to_owned()]),
            ]
            .map(|request| cost(&mount, request));
            assert_subgroups(&mount, &ids(count));
            (one_more.bytes_read, one_more.bytes_written, costs)
        });
        assert_eq!(
            few, many,
            "cost depends on the number of subgroups at feature level {level}"
        );
    }
}

#[test]
fn setting_subgroups_and_deleting_their_parent_are_linear() {
    // 30,000 subgroups are too many for an inline list in one Raft entry.
    let [few, many] = [3000, 30_000].map(|count| {
        let mount = mount_with_groups(2, count);
        let set = cost(&mount, set_subgroups("parent", &ids(count)));
        let group = mount.data(Operation::Read, "group/id/parent", "{}");
        assert_eq!(group.unwrap()["member_group_ids"], json!(ids(count)));
        let delete = cost(&mount, Request::Delete("parent".to_owned()));
        // What remains: the record and name index entry of each other group, and the entity's
        // record, name index entry and membership entry.
        assert_eq!(mount.data.paths().len(), 2 * (count + 2) + 3);
        [set, delete].map(|it| [it.entries_read, it.bytes_read, it.bytes_written])
    });
    for (few, many) in few.as_flattened().iter().zip(many.as_flattened()) {
        assert!(
            *many <= 11 * few,
            "cost grows faster than linearly: {few} to {many}"
        );
    }
}

#[test]
fn level_1_stores_no_link_entries() {
    let mount = mount_with_groups(1, 101);
    cost(&mount, set_subgroups("parent", &ids(101)));
    cost(&mount, set_policies());
    cost(&mount, Request::Delete(id(100)));
    let stored = serde_json::to_value(parent(&mount)).unwrap();
    assert_eq!(stored["members"], json!(ids(100)));
    assert_eq!(stored.get("has_subgroup_rows"), None);
    assert_subgroups(&mount, &ids(100));
}

#[test]
fn the_first_write_at_level_2_converts_a_long_list() {
    for (request, remaining) in [
        (set_policies(), 2000),
        (Request::Delete(id(1999)), 1999),
        (set_subgroups("parent", &ids(1990)), 1990),
    ] {
        let mount = upgraded_mount(2000);
        let version = parent(&mount).version;
        let converting = cost(&mount, request);
        assert!(converting.commits <= 6, "{converting:?}");
        assert!(parent(&mount).inline_subgroup_ids.is_empty());
        assert_eq!(parent(&mount).version, version + 1);
        assert_subgroups(&mount, &ids(remaining));
    }
}

#[test]
fn a_conversion_neither_loses_nor_restores_a_link_that_changes_meanwhile() {
    let mut expected = ids(800).split_off(1);
    expected.push("a".to_owned());
    for commits_before_change in 0..4 {
        let mount = upgraded_mount(800);
        let replace_subgroup = |commits| {
            if commits == commits_before_change {
                cost(&mount, set_subgroups("parent", &expected));
            }
        };
        let outcome = attempt(&mount, set_policies(), &replace_subgroup);
        assert_eq!(outcome, Err(Failure::Overtaken), "{commits_before_change}");
        cost(&mount, set_policies());
        assert_subgroups(&mount, &expected);
    }
}

#[test]
fn a_change_that_began_at_level_1_conflicts_with_a_conversion() {
    let mount = upgraded_mount(100);
    mount.data.set_feature_level(1);
    let body = json!({ "id": "parent", "member_group_ids": ids(99) });
    let (_, removal) = now(mount.run_uncommitted(Operation::Write, "group", body)).unwrap();
    mount.data.set_feature_level(2);
    let removal = Mutex::new(Some(removal));
    // After two commits, the link entries are written, and the inline list is not emptied yet.
    let commit = |commits| {
        if let Some(removal) = removal.lock().unwrap().take_if(|_| commits == 2) {
            assert!(!mount.data.commit(removal));
            assert_subgroups(&mount, &ids(100));
        }
    };
    attempt(&mount, set_policies(), &commit).unwrap();
    assert!(removal.lock().unwrap().is_none());
    assert_subgroups(&mount, &ids(100));
}

#[test]
fn a_batch_that_adds_link_entries_conflicts_with_the_deletion_of_the_parent() {
    let mount = mount_with_groups(2, 3000);
    let deletion = Mutex::new(None);
    // After two commits, the parent has `has_subgroup_rows`, so later batches rewrite its record
    // unchanged.
    let prepare_deletion = |commits| {
        if commits == 2 {
            let store = Transaction::new(&mount.data);
            now(store.get_or_not_found::<Group>("parent")).unwrap();
            store.remove::<Group>("parent");
            *deletion.lock().unwrap() = Some(store.finish());
        }
    };
    attempt(
        &mount,
        set_subgroups("parent", &ids(3000)),
        &prepare_deletion,
    )
    .unwrap();
    assert!(!mount.data.commit(deletion.into_inner().unwrap().unwrap()));
}

#[test]
fn a_cycle_through_inline_lists_and_link_entries_is_rejected() {
    let mount = mount_with_groups(1, 200);
    let chain = ids(200);
    for (n, pair) in chain.windows(2).enumerate() {
        mount.data.set_feature_level(if n < 100 { 1 } else { 2 });
        cost(&mount, set_subgroups(&pair[0], &pair[1..]));
    }
    for (outer, inner) in [(199, 0), (199, 100), (199, 198), (101, 99), (150, 20)] {
        let refused = attempt(&mount, set_subgroups(&chain[outer], &[id(inner)]), &|_| {});
        let refused = refused.unwrap_err().to_string();
        assert!(refused.starts_with("cyclic"), "{refused}");
    }
    // Decided by the downward search, which lists the link entries of `a`, so the upward search
    // does not read all ancestors.
    cost(&mount, set_subgroups("a", &["b".to_owned()]));
    let below = cost(&mount, set_subgroups(&chain[199], &["a".to_owned()]));
    assert!(below.entries_read < chain.len(), "{below:?}");
    check(&mount.data);
}
