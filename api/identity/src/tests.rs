//! Answers as the real server gives them, and that what is stored fits together whatever is done.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use serde_json::{Value, json};
use strongroom_kit::{
    Failure, LoginAlias, Operation, StorageView as _, Transaction,
    testing::{MemoryStorageView, TestMount},
};

use crate::recorded::run_request_line;

use super::{
    LoginEntity, effective_policies, endpoints,
    records::{Entity, Group, IdentityRecord, storage_entries},
    resolve_login_entity, subgroups,
};

/// Two auth methods, as in the recordings.
fn mounts() -> BTreeMap<String, (String, String)> {
    let mount = |accessor: &str, kind: &str| {
        let path = format!("auth/{accessor}/");
        (accessor.to_owned(), (path, kind.to_owned()))
    };
    BTreeMap::from([mount("a1", "approle"), mount("u1", "userpass")])
}

pub(super) fn now<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime.unwrap().block_on(work)
}

/// Does something in a transaction, as the server does outside of this mount's endpoints.
pub(super) fn within<T>(
    data: &MemoryStorageView,
    work: impl AsyncFnOnce(&Transaction<'_>) -> Result<T, Failure>,
) -> T {
    let transaction = Transaction::new(data);
    let result = now(work(&transaction)).unwrap();
    assert!(data.commit(transaction.finish()));
    result
}

/// `{name}` in a recording stands for an id that came up there, `*` for what differs each time.
/// Where Strongroom answers otherwise on purpose, it holds what Strongroom answers: 400 instead of
/// 500 for mistakes, texts without what was sent, nothing left of an alias that lost a merge, and
/// policy names with their capitals, as in Vault.
#[test]
fn answers_are_those_of_the_real_server() {
    let mut failures = Vec::new();
    for recording in [
        include_str!("../recorded/entities.txt"),
        include_str!("../recorded/aliases.txt"),
        include_str!("../recorded/merge.txt"),
        include_str!("../recorded/groups.txt"),
        include_str!("../recorded/oidc.txt"),
    ] {
        let table = endpoints();
        let mut mount = TestMount::new(&table);
        mount.mounts = mounts();
        let mut ids: BTreeMap<_, _> = mounts().into_keys().map(|id| (id.clone(), id)).collect();
        let mut lines = recording.lines().filter(|line| !line.starts_with('#'));
        while let Some(request) = lines.next() {
            let wanted = lines.next().unwrap().trim();
            let got = run_request_line(&mount, &with_ids(request, &ids));
            let parse = |response: &str| -> (String, Value) {
                let (status, body) = response.split_once(' ').unwrap_or((response, "null"));
                (status.to_owned(), serde_json::from_str(body).unwrap())
            };
            let (wanted_parts, got_parts) = (parse(wanted), parse(&got));
            if wanted_parts.0 != got_parts.0 || !same(&wanted_parts.1, &got_parts.1, &mut ids) {
                failures.push(format!("{request}\nwanted {wanted}\ngot    {got}"));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

fn with_ids(text: &str, ids: &BTreeMap<String, String>) -> String {
    ids.iter().fold(text.to_owned(), |text, (name, id)| {
        text.replace(&format!("{{{name}}}"), id)
    })
}

/// Whether `got` is what was recorded, in any order. Learns what the names of ids stand for.
fn same(wanted: &Value, got: &Value, ids: &mut BTreeMap<String, String>) -> bool {
    match (wanted, got) {
        (Value::String(any), got) if any == "*" => !got.is_null(),
        (Value::String(wanted), Value::String(got)) => {
            let name = wanted.strip_prefix('{');
            if let Some(name) = name.and_then(|name| name.strip_suffix('}')) {
                return ids.entry(name.to_owned()).or_insert_with(|| got.clone()) == got;
            }
            with_ids(wanted, ids) == *got
        }
        (Value::Array(wanted), Value::Array(got)) => {
            let mut left: Vec<_> = got.iter().collect();
            let (any, known): (Vec<_>, Vec<_>) = wanted.iter().partition(|one| *one == "*");
            wanted.len() == got.len()
                && known.into_iter().chain(any).all(|wanted| {
                    let at = left.iter().position(|got| same(wanted, got, ids));
                    at.map(|at| left.remove(at)).is_some()
                })
        }
        (Value::Object(wanted), Value::Object(got)) => {
            wanted.len() == got.len()
                && wanted.iter().all(|(name, wanted)| {
                    let known = name.trim_matches(['{', '}']);
                    let name = ids.get(known).filter(|_| known != name).unwrap_or(name);
                    got.get(name).is_some_and(|got| same(wanted, got, ids))
                })
        }
        (wanted, got) => wanted == got,
    }
}

fn login(
    data: &MemoryStorageView,
    mount: &str,
    name: &str,
    note: &str,
    groups: &[&str],
) -> LoginEntity {
    let alias = LoginAlias {
        name: name.to_owned(),
        metadata: [("note".to_owned(), note.to_owned())].into(),
    };
    let groups: Vec<_> = groups.iter().map(|name| (*name).to_owned()).collect();
    within(data, async |store| {
        resolve_login_entity(store, 1, mount, &alias, &groups).await
    })
}

#[test]
fn alias_metadata_is_the_custom_metadata_of_a_new_alias_only() {
    let data = MemoryStorageView::default();
    for (name, team, want) in [("ann", "a", "a"), ("ann", "b", "a"), ("bob", "b", "b")] {
        let alias = LoginAlias {
            name: name.to_owned(),
            ..LoginAlias::default()
        };
        let mut grant = strongroom_kit::LoginGrant::default();
        grant
            .token
            .alias_metadata
            .insert("team".to_owned(), team.to_owned());
        let who = within(&data, async |store| {
            let logged_in = super::resolve_grant_entity(store, 1, "u1", &alias, &grant).await?;
            effective_policies(store, &logged_in.entity_id).await
        });
        assert_eq!(
            who.unwrap().entity.aliases["u1"].custom_metadata["team"],
            want
        );
    }
}

#[test]
fn a_repeated_login_finds_its_entity_and_writes_only_changes() {
    let table = endpoints();
    let mount = TestMount::new(&table);
    let first = login(&mount.data, "a1", "Bob", "x", &[]);
    assert!(!first.changed_rights);
    for (mount_accessor, name, note, is_first, changed) in [
        ("a1", "Bob", "x", true, false),
        ("a1", "bob", "x", true, false),
        ("a1", "Bob", "y", true, true),
        ("a1", "Bob", "y", true, false),
        ("u1", "Bob", "y", false, false),
        ("a1", "Eve", "y", false, false),
    ] {
        let next = login(&mount.data, mount_accessor, name, note, &[]);
        let what = format!("{mount_accessor} {name} {note}");
        assert_eq!(next.entity_id == first.entity_id, is_first, "{what}");
        assert_eq!(next.changed_rights, changed, "{what}");
    }
    let alias = LoginAlias {
        name: "bob".to_owned(),
        metadata: [("note".to_owned(), "y".to_owned())].into(),
    };
    let transaction = Transaction::new(&mount.data);
    now(resolve_login_entity(&transaction, 2, "a1", &alias, &[])).unwrap();
    let gathered = transaction.finish();
    assert!(gathered.writes.is_empty());
    assert_eq!(gathered.reads.len(), 2, "{:?}", gathered.reads);
    let nobody = now(resolve_login_entity(
        &Transaction::new(&mount.data),
        2,
        "a1",
        &LoginAlias::default(),
        &[],
    ));
    assert_eq!(nobody, Err(Failure::bad_request("empty alias name")));
}

#[test]
fn external_groups_are_those_that_the_last_login_says() {
    let table = endpoints();
    let mut mount = TestMount::new(&table);
    mount.mounts = mounts();
    let write = |path: &str, body: Value| mount.data(Operation::Write, path, body).unwrap();
    for (name, accessor) in [("dev", "a1"), ("ops", "a1"), ("else", "u1")] {
        let group = json!({ "name": name, "type": "external", "policies": name });
        let id = write("group", group)["id"].clone();
        let alias = json!({ "name": name, "mount_accessor": accessor, "canonical_id": id });
        write("group-alias", alias);
    }
    let policies = |entity_id: &str| {
        let standing = within(&mount.data, async |store| {
            effective_policies(store, entity_id).await
        });
        standing.unwrap().policies.join(" ")
    };
    for (accessor, groups, want, changed) in [
        ("a1", &["dev", "unknown"][..], "dev", false),
        ("a1", &["DEV"], "dev", false),
        ("a1", &["ops", "dev"], "dev ops", true),
        ("a1", &["ops"], "ops", true),
    ] {
        let who = login(&mount.data, accessor, "bob", "", groups);
        assert_eq!(policies(&who.entity_id), want, "{groups:?}");
        assert_eq!(who.changed_rights, changed, "{groups:?}");
    }
    let bob = login(&mount.data, "a1", "bob", "", &["ops"]).entity_id;
    let other = json!({ "name": "bob", "mount_accessor": "u1", "canonical_id": bob });
    write("entity-alias", other);
    login(&mount.data, "u1", "bob", "", &["else"]);
    assert_eq!(policies(&bob), "else ops", "each mount speaks for its own");
    mount
        .data(Operation::Delete, "group/name/ops", "{}")
        .unwrap();
    assert_eq!(policies(&bob), "else");
    assert!(login(&mount.data, "a1", "bob", "", &[]).changed_rights);
    check(&mount.data);
}

#[test]
fn standing_tells_all_that_rights_depend_on() {
    let table = endpoints();
    let mut mount = TestMount::new(&table);
    mount.mounts = mounts();
    let write = |path: &str, body: Value| mount.data(Operation::Write, path, body).unwrap();
    let bob = login(&mount.data, "a1", "bob", "x", &[]).entity_id;
    write(
        &format!("entity/id/{bob}"),
        json!({ "name": "Bob", "policies": "Own,own", "metadata": { "team": "t" } }),
    );
    let inner = json!({ "name": "in", "policies": "p", "member_entity_ids": bob });
    let inner = write("group", inner)["id"].clone();
    let outer = json!({ "name": "out", "policies": "Q", "member_group_ids": inner, "metadata": { "a": "b" } });
    let outer = write("group", outer)["id"].clone();
    let ask = |id: &str| {
        within(&mount.data, async |store| {
            effective_policies(store, id).await
        })
    };
    let told = ask(&bob).unwrap();
    let alias_id = &told.entity.aliases["a1"].id;
    let want = json!({
        "entity": {
            "id": bob,
            "name": "Bob",
            "metadata": { "team": "t" },
            "disabled": false,
            "aliases": { "a1": { "id": alias_id, "name": "bob", "metadata": { "note": "x" }, "custom_metadata": {} } },
        },
        "groups": [
            { "id": inner, "name": "in", "metadata": {} },
            { "id": outer, "name": "out", "metadata": { "a": "b" } },
        ],
        "policies": ["own", "p", "q"],
    });
    assert_eq!(serde_json::to_value(&told).unwrap(), want);

    // Tokens of who has become part of another are that one's.
    let eve = login(&mount.data, "u1", "eve", "", &[]).entity_id;
    let merge = json!({ "to_entity_id": eve, "from_entity_ids": bob });
    write("entity/merge", merge);
    let told = ask(&bob).unwrap();
    assert_eq!(
        (told.entity.id, told.policies.join(" ")),
        (eve.clone(), "p q".to_owned())
    );
    assert_eq!(login(&mount.data, "a1", "bob", "x", &[]).entity_id, eve);
    write("entity/batch-delete", json!({ "entity_ids": eve }));
    assert_eq!((ask(&bob), ask("no/such"), ask("")), (None, None, None));
}

#[test]
fn an_alias_outlives_its_mount() {
    let table = endpoints();
    let mount = TestMount::new(&table);
    let id = login(&mount.data, "gone", "bob", "", &[]).entity_id;
    let entity = mount.data(Operation::Read, &format!("entity/id/{id}"), "{}");
    let alias = &entity.unwrap()["aliases"][0];
    assert_eq!(
        (&alias["name"], alias.get("mount_path")),
        (&json!("bob"), None)
    );
}

/// All entities or groups.
pub(super) fn all<R: IdentityRecord>(data: &MemoryStorageView) -> Vec<R> {
    within(data, async |store| {
        let mut all = Vec::new();
        for id in store.names::<R>("").await? {
            all.push(store.get_or_not_found::<R>(&id).await?);
        }
        Ok(all)
    })
}

/// Storage holds what the records say and nothing else, and they agree with each other.
pub(super) fn check(data: &MemoryStorageView) {
    let (entities, groups) = (all::<Entity>(data), all::<Group>(data));
    let mut wanted = storage_entries(&entities).unwrap();
    wanted.extend(storage_entries(&groups).unwrap());
    let by_id: BTreeMap<_, _> = groups.iter().map(|group| (&group.id, group)).collect();
    let stored: Vec<_> = data.paths().into_iter().map(|(path, _)| path).collect();
    for group in &groups {
        for parent in group.parents.iter().map(|id| by_id[id]) {
            let row = subgroups::link_path(&parent.id, &group.id);
            if parent.has_subgroup_rows && stored.binary_search(&row).is_ok() {
                wanted.insert(row, Vec::new().into());
            } else {
                assert!(parent.inline_subgroup_ids.contains(&group.id), "{group:?}");
            }
        }
    }
    assert_eq!(stored, wanted.keys().cloned().collect::<Vec<_>>());
    for (path, value) in &wanted {
        let stored = now(data.get(path, false)).unwrap().unwrap();
        assert_eq!(stored.value, *value, "{path}");
    }
    for entity in &entities {
        let mounts = entity.aliases.iter().map(|alias| &alias.mount_accessor);
        let mounts: BTreeSet<_> = mounts.collect();
        assert_eq!(mounts.len(), entity.aliases.len(), "{entity:?}");
    }
    for group in &groups {
        for member in &group.inline_subgroup_ids {
            assert!(by_id[member].parents.contains(&group.id), "{group:?}");
        }
        let (mut above, mut ahead) = (BTreeSet::new(), vec![&group.id]);
        while let Some(next) = ahead.pop() {
            let parents = by_id[next].parents.iter();
            ahead.extend(parents.filter(|parent| above.insert(*parent)));
        }
        assert!(!above.contains(&group.id), "{group:?} is in itself");
    }
}

/// Something that can be done, with small numbers that choose who and what.
#[derive(Clone, Debug)]
struct Step(u8, [u8; 4]);

/// Most steps make sense; which do not is for the endpoints to find out.
fn take(mount: &TestMount<'_>, Step(what, [a, b, c, d]): &Step) {
    let entities = all::<Entity>(&mount.data);
    let groups = all::<Group>(&mount.data);
    fn pick<R: IdentityRecord>(all: &[R], at: u8) -> String {
        let one = all.get(usize::from(at) % all.len().max(1));
        one.map(|one| one.id().to_owned()).unwrap_or_default()
    }
    let aliases: Vec<_> = entities.iter().flat_map(|entity| &entity.aliases).collect();
    let alias = aliases.get(usize::from(*a) % aliases.len().max(1));
    let alias = alias.map(|alias| alias.id.clone()).unwrap_or_default();
    let name = ["x", "X", "y", "z/1", ""][usize::from(*b) % 5];
    let accessor = ["a1", "u1"][usize::from(*c) % 2];
    let external = ["internal", "external"][usize::from(*d) % 2];
    let (path, body) = match what {
        0 => ("entity", json!({ "name": name })),
        1 => ("entity", json!({ "id": pick(&entities, *a), "name": name })),
        2 => (
            "entity-alias",
            json!({ "name": name, "mount_accessor": accessor, "canonical_id": pick(&entities, *a) }),
        ),
        3 => (
            "entity-alias",
            json!({ "id": alias, "name": name, "mount_accessor": accessor }),
        ),
        4 => (
            "entity-alias",
            json!({ "id": alias, "canonical_id": pick(&entities, *b) }),
        ),
        5 => (
            "entity/merge",
            json!({ "to_entity_id": pick(&entities, *a), "from_entity_ids": [pick(&entities, *b), pick(&entities, *c)] }),
        ),
        6 => (
            "entity/merge",
            json!({ "to_entity_id": pick(&entities, *b), "from_entity_ids": pick(&entities, *c), "conflicting_alias_ids_to_keep": alias }),
        ),
        7 => (
            "entity/batch-delete",
            json!({ "entity_ids": [pick(&entities, *a)] }),
        ),
        8 => ("group", json!({ "name": name, "type": external })),
        9 => (
            "group",
            json!({ "id": pick(&groups, *a), "member_entity_ids": [pick(&entities, *b), pick(&entities, *c)] }),
        ),
        10 | 11 => (
            "group",
            json!({ "id": pick(&groups, *a), "member_group_ids": [pick(&groups, *b), pick(&groups, *c)] }),
        ),
        12 => (
            "group-alias",
            json!({ "name": name, "mount_accessor": accessor, "canonical_id": pick(&groups, *a) }),
        ),
        13 => {
            let alias = groups
                .iter()
                .filter_map(|group| group.alias.as_ref())
                .next();
            let id = alias.map(|alias| alias.id.clone());
            (
                "group-alias",
                json!({ "id": id, "name": name, "mount_accessor": accessor, "canonical_id": pick(&groups, *a) }),
            )
        }
        14 => {
            let path = format!("group/id/{}", pick(&groups, *a));
            // There may be none.
            let _ = mount.run_blocking(Operation::Delete, &path, "{}");
            return;
        }
        15 => {
            let path = format!("entity-alias/id/{alias}");
            let _ = mount.run_blocking(Operation::Delete, &path, "{}");
            return;
        }
        _ => {
            let names = ["x", "y", "z/1"];
            let name = names[usize::from(*b) % 3];
            let groups = &names[..usize::from(*d) % 3];
            login(&mount.data, accessor, name, "", groups);
            return;
        }
    };
    match mount.run_blocking(Operation::Write, path, &body) {
        Ok(_) | Err(Failure::BadRequest(_)) => {}
        Err(other) => panic!("{path} {body}: {other:?}"),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn any_operations_leave_storage_consistent(
        steps in proptest::collection::vec((0..20_u8, any::<[u8; 4]>()), 1..60),
        steps_at_level_1 in 0..40_usize,
    ) {
        let table = endpoints();
        let mut mount = TestMount::new(&table);
        mount.mounts = mounts();
        for (at, (what, numbers)) in steps.into_iter().enumerate() {
            mount.data.set_feature_level(if at < steps_at_level_1 { 1 } else { 2 });
            take(&mount, &Step(what, numbers));
            check(&mount.data);
        }
    }
}

#[test]
fn an_external_id_selects_one_entity_from_feature_level_2() {
    let mount = TestMount::new(&crate::TABLE);
    let write = |path: &str, body: Value| now(mount.run(Operation::Write, path, body));
    let names = || {
        mount
            .data(Operation::List, "entity/name/", json!({}))
            .unwrap()["keys"]
            .clone()
    };
    mount.data.set_feature_level(1);
    let response = write("entity", json!({"name": "old", "external_id": "x"})).unwrap();
    assert_eq!(
        response.warnings,
        ["external_id is ignored: it needs feature level 2"]
    );

    mount.data.set_feature_level(2);
    for (name, external_id) in [("a", "x"), ("b", "x"), ("c", "X")] {
        write("entity", json!({"name": name, "external_id": external_id})).unwrap();
    }
    assert_eq!(names(), json!(["b", "c", "old"]));
    let old = mount
        .data(Operation::Read, "entity/name/old", json!({}))
        .unwrap();
    let by_id = format!("entity/id/{}", old["id"].as_str().unwrap());
    for path in ["entity/name/old", "entity/name/new", &by_id] {
        let refused = write(path, json!({"external_id": "x"})).unwrap_err();
        assert_eq!(refused.to_string(), "external_id is already in use");
    }
    now(mount.run(Operation::Delete, "entity/name/b", json!({}))).unwrap();
    write("entity/name/old", json!({"external_id": "x"})).unwrap();
    write("entity", json!({"name": "new", "external_id": "x"})).unwrap();
    assert_eq!(names(), json!(["c", "new"]));
}
