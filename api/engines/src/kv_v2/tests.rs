use std::collections::BTreeMap;

use proptest::prelude::*;
use serde_json::{Value, json};
use strongroom_kit::{
    Operation::{Delete, List, Patch, Read, Write},
    Storable as _,
    testing::TestMount,
};

use super::*;
use crate::tables::{KV_V1, KV_V2};

/// A mount that held these secrets when it was made version 2.
fn upgraded(secrets: &[&str]) -> TestMount<'static> {
    let mut mount = TestMount::new(&KV_V1);
    for secret in secrets {
        mount.run_blocking(Write, secret, r#"{"old":1}"#).unwrap();
    }
    mount.table = &KV_V2;
    let writes = vec![kv_upgrade(mount.now_ms)];
    assert!(mount.data.commit(strongroom_kit::ReadWriteSet {
        writes,
        ..Default::default()
    }));
    mount.now_ms += 1000;
    mount
}

#[test]
fn secrets_of_version_1_are_versions_at_once() {
    let mount = upgraded(&["a", "a/b", "config", "data/x"]);
    let names = |path| mount.data(List, path, "{}").unwrap()["keys"].clone();
    assert_eq!(names("metadata"), json!(["a", "a/", "config", "data/"]));
    let read = |path| mount.data(Read, path, "{}").unwrap();
    let secret = read("data/a");
    assert_eq!(secret["data"], json!({ "old": 1 }));
    assert_eq!(secret["metadata"]["version"], 1);
    assert_eq!(secret["metadata"]["created_time"], "2023-11-14T22:13:20Z");
    let before = read("metadata/data/x");

    // Changes move them one by one.
    mount
        .run_blocking(Write, "data/a", r#"{"data":{"new":1}}"#)
        .unwrap();
    mount
        .run_blocking(Write, "delete/data/x", r#"{"versions":5}"#)
        .unwrap();
    mount
        .run_blocking(Write, "destroy/config", r#"{"versions":1}"#)
        .unwrap();
    mount.run_blocking(Delete, "metadata/a/b", "{}").unwrap();
    assert_eq!(names("metadata"), json!(["a", "config", "data/"]));
    assert_eq!(read("metadata/data/x"), before);
    let first = mount.data(Read, "data/a", r#"{"version":"1"}"#).unwrap();
    assert_eq!(first, secret);
    let wanted = [
        ("./keys/a", false),
        ("./keys/config", false),
        ("./keys/data/x", false),
        ("./upgraded", false),
        ("./versions/a.1", true),
        ("./versions/a.2", true),
        ("./versions/data/x.1", true),
    ];
    assert_eq!(
        mount.data.paths(),
        wanted.map(|(path, wrapped)| (path.to_owned(), wrapped))
    );
}

/// Puts bytes in the place of what is stored of secret `a`.
fn store(mount: &TestMount, path: &str, text: &str) {
    let writes = vec![strongroom_kit::StorageWrite {
        path: path.to_owned(),
        value: Some(text.as_bytes().to_vec().into()),
        wrapped: path.starts_with("./versions"),
    }];
    assert!(mount.data.commit(strongroom_kit::ReadWriteSet {
        writes,
        ..Default::default()
    }));
}

fn put(mount: &TestMount, n: u64) {
    let secret = json!({ "data": { "n": n } });
    mount.run_blocking(Write, "data/a", secret).unwrap();
}

fn version(mount: &TestMount, number: u64) -> Result<Value, Failure> {
    let secret = mount.data(Read, "data/a", json!({ "version": number }))?;
    Ok(secret["data"]["n"].clone())
}

#[test]
fn a_slot_that_was_taken_over_is_not_read_as_the_version_before() {
    let mount = TestMount::new(&KV_V2);
    mount
        .run_blocking(Write, "config", r#"{"max_versions":2}"#)
        .unwrap();
    (1..=5).for_each(|n| put(&mount, n));
    let all = mount.data.paths().into_iter();
    let slots = all.filter_map(|(path, wrapped)| wrapped.then_some(path));
    let slots: Vec<_> = slots.collect();
    assert_eq!(slots, ["./versions/a.1", "./versions/a.2"]);
    // Keys as a reader may have found them a moment ago.
    for (current, versions, wanted) in [
        (1, "[[1,0]]", Err(Failure::Overtaken)),
        (3, "[[1,0],[1,1]]", Err(Failure::Overtaken)),
        (4, "[[1,1],[1,2]]", Ok(json!(4))),
    ] {
        let key = format!(r#"{{"current_version":{current},"versions":{versions}}}"#);
        store(&mount, "./keys/a", &key);
        assert_eq!(version(&mount, current), wanted, "{key}");
    }
}

#[test]
fn keys_of_earlier_builds_are_read_and_written_on() {
    let mount = TestMount::new(&KV_V2);
    let key = r#"{"current_version":11,"oldest_version":9,"settings":{"max_versions":3},"versions":
        {"9":{"created":1},"10":{"created":2,"deletion":3,"destroyed":true},"11":{"created":4}}}"#;
    store(&mount, "./keys/a", key);
    store(&mount, "./versions/a.9", r#"{"n":9}"#);
    store(&mount, "./versions/a.11", r#"{"n":11}"#);
    assert_eq!(version(&mount, 9), Ok(json!(9)));
    let versions = || mount.data(Read, "metadata/a", "{}").unwrap()["versions"].clone();
    assert_eq!(versions()["9"]["created_time"], "1970-01-01T00:00:00.001Z");
    let destroyed = versions()["10"].clone();
    assert_eq!(destroyed["destroyed"], true);
    put(&mount, 12);
    assert_eq!(versions()["10"], destroyed);
    let wanted = [Err(Failure::NotFound), Ok(json!(11)), Ok(json!(12))];
    assert_eq!([9, 11, 12].map(|number| version(&mount, number)), wanted);
}

/// What [`KvKeyMetadata`] makes of `stored`, as clients see it.
fn shown(stored: &[u8]) -> Option<Value> {
    let metadata = metadata::describe_metadata(&KvKeyMetadata::decode(stored)?, None);
    Some(serde_json::to_value(metadata).unwrap())
}

#[test]
fn a_key_is_stored_in_these_bytes() {
    let json =
        br#"{"current_version":11,"oldest_version":10,"settings_version":1,"created":1,"updated":3,
        "versions":[[5,0],[3,1,9,true,true]]}"#;
    let stored = "080b100a1a120a020a03120200011a080801100918012001280130013803";
    let stored = hex::decode(stored).unwrap();
    assert_eq!(
        *KvKeyMetadata::decode(json).unwrap().encode().unwrap(),
        stored
    );
    assert_eq!(shown(&stored).unwrap(), shown(json).unwrap());
}

#[test]
fn a_malformed_key_is_refused() {
    for (reason, stored) in [
        ("empty", ""),
        ("cut off", "1a050a01"),
        ("a version without a slot", "1a030a0102"),
        ("the end of no version", "1a0a0a01021201001a020801"),
        ("settings that are no JSON", "220178"),
        ("JSON that is cut off", "7b"),
        ("an unknown field", "1a004001"),
        ("an unknown field of the versions", "1a022001"),
        ("unknown settings", "1a0022077b2278223a317d"),
        ("an unknown field in JSON", "7b2278223a317d"),
    ] {
        assert_eq!(shown(&hex::decode(stored).unwrap()), None, "{reason}");
    }
}

proptest! {
    #[test]
    fn key_metadata_round_trips(
        versions in prop::collection::vec((0..1_u64 << 45, any::<u64>(), prop::option::of(0..1_u64 << 45), any::<bool>(), any::<bool>()), 0..20),
        max_versions in 0..2_u32,
        note in prop::option::of(".*"),
    ) {
        let custom: BTreeMap<_, _> = note.map(|note| ("note", note)).into_iter().collect();
        let settings = json!({ "max_versions": max_versions, "custom_metadata": custom });
        let json = json!({ "current_version": 20, "versions": versions, "settings": settings }).to_string();
        let key = KvKeyMetadata::decode(json.as_bytes()).unwrap();
        let stored = key.encode().unwrap();
        prop_assert_eq!(shown(&stored), shown(json.as_bytes()));
        prop_assert!(KvKeyMetadata::decode(&stored).unwrap().versions().eq(key.versions()));
    }

    #[test]
    fn no_bytes_make_the_reader_of_keys_panic(stored in prop::collection::vec(prop_oneof![0..0x40_u8, any::<u8>()], 0..40)) {
        shown(&stored);
    }
}

#[test]
fn versions_are_deleted_when_their_time_has_come() {
    let mut mount = TestMount::new(&KV_V2);
    mount
        .run_blocking(Write, "config", r#"{"delete_version_after":"10s"}"#)
        .unwrap();
    mount
        .run_blocking(Write, "data/a", r#"{"data":{"a":1}}"#)
        .unwrap();
    let status = |mount: &TestMount| mount.run_blocking(Read, "data/a", "{}").unwrap().status;
    mount.now_ms += 9_999;
    assert_eq!(status(&mount), None);
    mount.now_ms += 1;
    assert_eq!(status(&mount), Some(404));
    // From now on it has its time again.
    mount
        .run_blocking(Write, "undelete/a", r#"{"versions":1}"#)
        .unwrap();
    mount.now_ms += 9_999;
    assert_eq!(status(&mount), None);
    // Who deletes it deletes it everywhere, even where the clock is late.
    mount.run_blocking(Delete, "data/a", "{}").unwrap();
    mount.now_ms -= 5_000;
    assert_eq!(status(&mount), Some(404));
}

#[test]
fn a_patch_can_reset_key_metadata() {
    let mount = TestMount::new(&KV_V2);
    let settings = r#"{"delete_version_after":"1h","max_versions":3,"custom_metadata":{"a":"b"}}"#;
    mount.run_blocking(Write, "metadata/a", settings).unwrap();
    let reset = r#"{"delete_version_after":"0s","max_versions":0,"custom_metadata":null}"#;
    mount.run_blocking(Patch, "metadata/a", reset).unwrap();
    let metadata = mount.data(Read, "metadata/a", "{}").unwrap();
    assert_eq!(metadata["delete_version_after"], "0s");
    assert_eq!(metadata["max_versions"], 0);
    assert_eq!(metadata["custom_metadata"], Value::Null);
}

#[test]
fn custom_metadata_have_limits() {
    let mount = TestMount::new(&KV_V2);
    let put = |operation, texts: Value| {
        let asked = json!({ "custom_metadata": texts });
        let response = mount.run_blocking(operation, "metadata/a", asked);
        response.map_or_else(|failure| failure.to_string(), |_| String::new())
    };
    let many = |from: usize, to| (from..to).map(|n| (n.to_string(), json!("x"))).collect();
    assert_eq!(put(Write, many(0, 64)), "");
    let too_many = "1 error occurred:\n\t* custom_metadata validation failed: payload must contain at most 64 keys, provided 65\n\n";
    assert_eq!(put(Patch, many(64, 65)), too_many);
    assert_eq!(put(Write, many(0, 65)), too_many);
    let two = put(
        Write,
        json!({ "a": "x".repeat(513), "b\u{a0}": "é".repeat(256) }),
    );
    assert!(
        two.starts_with("2 errors occurred:\n\t* custom_metadata"),
        "{two}"
    );
}

#[test]
fn numbers_keep_their_digits() {
    let mount = TestMount::new(&KV_V2);
    mount
        .run_blocking(Write, "data/a", r#"{"data":{"n":1.10}}"#)
        .unwrap();
    let patch = r#"{"data":{"big":12345678901234567890123}}"#;
    mount.run_blocking(Patch, "data/a", patch).unwrap();
    let data = mount
        .run_blocking(Read, "data/a", "{}")
        .unwrap()
        .data
        .unwrap();
    let want = r#"{"data":{"big":12345678901234567890123,"n":1.10},"#;
    assert!(data.starts_with(want.as_bytes()));
}

/// What can be done to a secret.
#[derive(Clone, Debug)]
enum Step {
    Put,
    Patch,
    DeleteLatest,
    Delete(Vec<usize>),
    Undelete(Vec<usize>),
    Destroy(Vec<usize>),
    Keep(usize),
    Remove,
}

fn step() -> impl Strategy<Value = Step> {
    let some = || prop::collection::vec(0..7_usize, 1..4);
    prop_oneof![
        6 => Just(Step::Put),
        2 => Just(Step::Patch),
        1 => Just(Step::DeleteLatest),
        1 => some().prop_map(Step::Delete),
        1 => some().prop_map(Step::Undelete),
        1 => some().prop_map(Step::Destroy),
        1 => (0..4_usize).prop_map(Step::Keep),
        1 => Just(Step::Remove),
    ]
}

/// A secret as its users think of it: all its versions, in order, and how many are kept.
#[derive(Default)]
struct Model {
    versions: Vec<State>,
    max: usize,
}

enum State {
    There(Value),
    Deleted(Value),
    /// Its data are gone, what is known of it is not.
    Destroyed,
    /// Nobody remembers it.
    Forgotten,
}

impl Model {
    fn add(&mut self, data: Value) {
        self.versions.push(State::There(data));
        let max = if self.max == 0 { 10 } else { self.max };
        let old = self.versions.len().saturating_sub(max);
        self.versions[..old].fill_with(|| State::Forgotten);
    }

    fn change(&mut self, numbers: &[usize], change: fn(State) -> State) {
        for number in numbers.iter().filter(|number| **number > 0) {
            if let Some(version) = self.versions.get_mut(number - 1) {
                *version = change(std::mem::replace(version, State::Forgotten));
            }
        }
    }

    /// Does the same to the mount and to itself.
    fn take(&mut self, mount: &TestMount, name: &str, step: &Step, count: usize) {
        let delete = |state| match state {
            State::There(data) => State::Deleted(data),
            other => other,
        };
        let (operation, path, body) = match step {
            Step::Put => {
                self.add(json!({ "put": count }));
                (Write, "data/", json!({ "data": { "put": count } }))
            }
            Step::Patch => {
                if let Some(State::There(data)) = self.versions.last() {
                    let mut data = data.clone();
                    data["patch"] = count.into();
                    self.add(data);
                }
                (Patch, "data/", json!({ "data": { "patch": count } }))
            }
            Step::DeleteLatest => {
                self.change(&[self.versions.len()], delete);
                (Delete, "data/", json!({}))
            }
            Step::Delete(numbers) => {
                self.change(numbers, delete);
                (Write, "delete/", json!({ "versions": numbers }))
            }
            Step::Undelete(numbers) => {
                self.change(numbers, |state| match state {
                    State::Deleted(data) => State::There(data),
                    other => other,
                });
                (Write, "undelete/", json!({ "versions": numbers }))
            }
            Step::Destroy(numbers) => {
                self.change(numbers, |state| match state {
                    State::Forgotten => State::Forgotten,
                    _ => State::Destroyed,
                });
                (Write, "destroy/", json!({ "versions": numbers }))
            }
            Step::Keep(max) => {
                self.max = *max;
                (Write, "metadata/", json!({ "max_versions": max }))
            }
            Step::Remove => {
                *self = Self::default();
                (Delete, "metadata/", json!({}))
            }
        };
        let answer = mount.run_blocking(operation, &[path, name].concat(), body);
        assert!(
            matches!(answer, Ok(_) | Err(Failure::NotFound)),
            "{answer:?}"
        );
    }

    fn check(&self, mount: &TestMount, name: &str) {
        let path = ["data/", name].concat();
        for (at, version) in self.versions.iter().enumerate() {
            let answer = mount.run_blocking(Read, &path, json!({ "version": at + 1 }));
            let read = answer.map(|answer| {
                let shown: Value = serde_json::from_slice(&answer.data.unwrap()).unwrap();
                (answer.status, shown["data"].clone())
            });
            let want = match version {
                State::There(data) => Ok((None, data.clone())),
                State::Deleted(_) | State::Destroyed => Ok((Some(404), Value::Null)),
                State::Forgotten => Err(Failure::NotFound),
            };
            assert_eq!(read, want, "{name} version {}", at + 1);
        }
        let next = json!({ "version": self.versions.len() + 1 });
        assert_eq!(
            mount.run_blocking(Read, &path, next).unwrap_err(),
            Failure::NotFound
        );
    }

    fn with_data(&self) -> usize {
        let has_data = |version: &&State| matches!(version, State::There(_) | State::Deleted(_));
        self.versions.iter().filter(has_data).count()
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Two names whose versions could be taken for each other's, in a new mount and in one that was
    /// upgraded.
    #[test]
    fn any_history_matches_the_model(old: bool, steps in prop::collection::vec((any::<bool>(), step()), 1..40)) {
        let names = ["a", "a.1"];
        let mut models = names.map(|name| (name, Model::default()));
        let mount = upgraded(if old { &names } else { &[] });
        for (_, model) in models.iter_mut().filter(|_| old) {
            model.add(json!({ "old": 1 }));
        }
        for (count, (second, step)) in steps.iter().enumerate() {
            let (name, model) = &mut models[usize::from(*second)];
            model.take(&mount, name, step, count);
            for (name, model) in &models {
                model.check(&mount, name);
            }
            // Nothing is left behind: only versions are wrapped.
            let stored = mount.data.paths().iter().filter(|(_, wrapped)| *wrapped).count();
            let want: usize = models.iter().map(|(_, model)| model.with_data()).sum();
            prop_assert_eq!(stored, want);
        }
    }
}

#[test]
fn mounts_get_the_version_they_ask_for() {
    let options = |version: &str| BTreeMap::from([("version".to_owned(), version.to_owned())]);
    let is_second = |options: Option<&BTreeMap<_, _>>| {
        std::ptr::eq(crate::table("kv", options).unwrap(), &raw const *KV_V2)
    };
    assert!(is_second(Some(&options("2"))));
    assert!(!is_second(Some(&options("1"))));
    assert!(!is_second(None));
    assert!(crate::table("nosuch", None).is_none());
}

#[test]
fn a_list_of_objects_is_an_object() {
    let mount = TestMount::new(&KV_V2);
    let read = |path| mount.data(Read, path, "{}").unwrap();
    mount
        .run_blocking(Write, "data/a", r#"{"data":[],"options":[]}"#)
        .unwrap();
    assert_eq!(read("data/a")["data"], json!({}));
    mount
        .run_blocking(
            Write,
            "data/a",
            r#"{"data":[{"a":1},{"b":2}],"options":[{"cas":1}]}"#,
        )
        .unwrap();
    mount
        .run_blocking(Patch, "data/a", r#"{"data":[{"a":null}],"options":[]}"#)
        .unwrap();
    for refused in [
        r#"{"data":{},"options":[{"cas":1}]}"#,
        r#"{"data":[1]}"#,
        r#"{"data":{},"options":["cas=1"]}"#,
    ] {
        assert!(
            matches!(
                mount.run_blocking(Write, "data/a", refused),
                Err(Failure::BadRequest(_))
            ),
            "{refused}"
        );
    }
    assert_eq!(read("data/a")["data"], json!({"b": 2}));
    mount
        .run_blocking(Write, "metadata/a", r#"{"custom_metadata":[{"a":"b"}]}"#)
        .unwrap();
    assert_eq!(read("metadata/a")["custom_metadata"], json!({"a": "b"}));
}

#[test]
fn a_version_in_a_write_gives_a_warning() {
    let mount = TestMount::new(&KV_V2);
    for (version, warnings) in [(0, 0), (3, 1)] {
        let response = mount.run_blocking(Write, "data/a", json!({"data": {}, "version": version}));
        assert_eq!(response.unwrap().warnings.len(), warnings);
    }
}

#[test]
fn a_listing_can_exclude_deleted_secrets() {
    let mut mount = TestMount::new(&KV_V2);
    mount
        .run_blocking(
            Write,
            "metadata/x/expiring",
            r#"{"delete_version_after":"1h"}"#,
        )
        .unwrap();
    for name in ["deleted", "destroyed", "expiring", "folder/deleted", "live"] {
        mount
            .run_blocking(Write, &format!("data/x/{name}"), r#"{"data":{}}"#)
            .unwrap();
    }
    for path in ["data/x/deleted", "data/x/folder/deleted"] {
        mount.run_blocking(Delete, path, "{}").unwrap();
    }
    mount
        .run_blocking(Write, "destroy/x/destroyed", r#"{"versions":1}"#)
        .unwrap();
    let names = |mount: &TestMount<'_>, limit: u8| {
        let query = json!({"exclude_deleted": "true", "limit": limit});
        mount.data(List, "metadata/x/", query).unwrap()["keys"].take()
    };
    assert_eq!(
        names(&mount, 0),
        json!(["destroyed", "expiring", "folder/", "live"])
    );
    mount.now_ms += 3_600_000;
    assert_eq!(names(&mount, 2), json!(["destroyed", "folder/"]));
}

#[test]
fn a_mount_can_record_who_changes_a_secret() {
    let mut mount = TestMount::new(&KV_V2);
    let enable = r#"{"record_attribution":true,"max_versions":3}"#;
    mount.data.set_feature_level(1);
    assert!(mount.run_blocking(Write, "config", enable).is_err());
    mount.data.set_feature_level(2);
    mount
        .run_blocking(Write, "data/old", r#"{"data":{}}"#)
        .unwrap();
    assert_eq!(mount.data.paths().len(), 2);
    mount.run_blocking(Write, "config", enable).unwrap();
    assert!(
        mount
            .run_blocking(Write, "config", r#"{"record_attribution":false}"#)
            .is_err()
    );
    let old = mount.data(Read, "metadata/old", "{}").unwrap();
    assert_eq!(old["versions"]["1"].get("created_by"), Some(&Value::Null));

    let by = |entity, operation| json!({"actor": "somebody", "client_id": entity, "entity_id": entity, "operation": operation});
    let (secret, first) = (r#"{"data":{}}"#, r#"{"versions":1}"#);
    for (entity, operation, path, body, field, want, last) in [
        (
            "a",
            Write,
            "data/s",
            secret,
            "/1/created_by",
            by("a", "create"),
            by("a", "create"),
        ),
        (
            "b",
            Patch,
            "data/s",
            secret,
            "/2/created_by",
            by("b", "patch"),
            by("b", "patch"),
        ),
        (
            "c",
            Delete,
            "data/s",
            "{}",
            "/2/deleted_by",
            by("c", "delete"),
            by("c", "delete"),
        ),
        (
            "d",
            Delete,
            "data/s",
            "{}",
            "/2/deleted_by",
            by("c", "delete"),
            by("c", "delete"),
        ),
        (
            "e",
            Write,
            "delete/s",
            first,
            "/1/deleted_by",
            by("e", "update"),
            by("e", "update"),
        ),
        (
            "f",
            Write,
            "undelete/s",
            first,
            "/1/deleted_by",
            Value::Null,
            by("f", "undelete"),
        ),
        (
            "g",
            Write,
            "data/s",
            secret,
            "/3/created_by",
            by("g", "update"),
            by("g", "update"),
        ),
        (
            "h",
            Write,
            "data/s",
            secret,
            "/2/created_by",
            by("b", "patch"),
            by("h", "update"),
        ),
    ] {
        mount.entity_id = entity;
        mount.run_blocking(operation, path, body).unwrap();
        let metadata = mount.data(Read, "metadata/s", "{}").unwrap();
        assert_eq!(metadata["versions"].pointer(field), Some(&want), "{entity}");
        assert_eq!(metadata["last_updated_by"], last, "{entity}");
    }
    mount.run_blocking(Delete, "metadata/s", "{}").unwrap();
    assert!(
        mount
            .data
            .paths()
            .iter()
            .all(|(path, _)| !path.starts_with("./attribution"))
    );
}

#[test]
fn only_the_newest_versions_keep_their_attribution() {
    let mount = TestMount::new(&KV_V2);
    let config = json!({"record_attribution": true, "max_versions": 10_000});
    mount.run_blocking(Write, "config", config).unwrap();
    for _ in 0..501 {
        mount
            .run_blocking(Write, "data/a", r#"{"data":{}}"#)
            .unwrap();
    }
    let versions = &mount.data(Read, "metadata/a", "{}").unwrap()["versions"];
    assert_eq!(versions["1"].get("created_by"), Some(&Value::Null));
    assert_eq!(versions["2"]["created_by"]["operation"], "update");
}
