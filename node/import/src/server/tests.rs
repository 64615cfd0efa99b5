use std::{collections::BTreeMap, sync::Arc};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use parking_lot::Mutex;
use serde_json::{Value, json};
use strongroom_kit::ZeroizingVec;

use super::*;

type Records = BTreeMap<String, String>;
/// Gets the records, the number of the pass and the path. It may respond in place of the source.
type Hook = dyn FnMut(&mut Records, usize, &str) -> Option<(u16, Value)> + Send;

struct FakeSource {
    records: Records,
    pass: usize,
    hook: Box<Hook>,
}

struct FakeConnection(Arc<Mutex<FakeSource>>);

impl FakeSource {
    fn respond(&mut self, path: &str, is_list: bool) -> (u16, Value) {
        self.pass += usize::from(path == "sys/raw/");
        let raw_path = path.strip_prefix("sys/raw/");
        if let Some(response) = (self.hook)(&mut self.records, self.pass, raw_path.unwrap_or(path))
        {
            return response;
        }
        let data = match raw_path {
            None if !is_list => return (200, json!({ "server_time_utc": 10 })),
            None => None,
            Some(folder) if is_list => {
                let below = self
                    .records
                    .keys()
                    .filter_map(|path| path.strip_prefix(folder));
                let names = below.map(|rest| rest.split_inclusive('/').next().unwrap_or_default());
                let names: Vec<_> = names.collect();
                (!names.is_empty()).then(|| json!({ "keys": names }))
            }
            Some(path) => {
                let value = self.records.get(path);
                value.map(|value| json!({ "value": STANDARD.encode(value) }))
            }
        };
        data.map_or_else(
            || error(404, &[]).unwrap(),
            |data| (200, json!({ "data": data })),
        )
    }
}

impl SourceConnection for FakeConnection {
    fn get(
        &mut self,
        path: &str,
        query: &[(&str, &str)],
    ) -> Result<(u16, ZeroizingVec), SourceConnectionError> {
        let (status, body) = self.0.lock().respond(path, query == [("list", "true")]);
        Ok((status, body.to_string().into_bytes().into()))
    }

    fn wait(&mut self, _: Duration) {}
}

#[expect(clippy::unnecessary_wraps, reason = "it is the result of a hook")]
fn error(status: u16, errors: &[&str]) -> Option<(u16, Value)> {
    Some((status, json!({ "errors": errors })))
}

/// Returns the result, and the number of passes. There is one reader, so requests are in order.
fn read_fake(
    records: &[(&str, &str)],
    skipped_paths: &[&str],
    hook: impl FnMut(&mut Records, usize, &str) -> Option<(u16, Value)> + Send + 'static,
) -> (Result<SourceSnapshot, ImportError>, usize) {
    let records = [&[("core/versions/2.0.1", "{}")], records].concat();
    let source = Arc::new(Mutex::new(FakeSource {
        records: records
            .iter()
            .map(|(path, value)| ((*path).into(), (*value).into()))
            .collect(),
        pass: 0,
        hook: Box::new(hook),
    }));
    let connect = || Box::new(FakeConnection(Arc::clone(&source))) as Box<dyn SourceConnection>;
    let options = SourceServerOptions {
        allow_changes: false,
        skipped_paths: skipped_paths
            .iter()
            .map(|path| (*path).to_owned())
            .collect(),
    };
    let outcome = read(
        vec![connect(), connect()],
        &options,
        &|| 0,
        &mut |_, _, _| {},
    );
    let passes = source.lock().pass;
    (outcome.map(|(snapshot, _)| snapshot), passes)
}

fn value(source: &SourceSnapshot, path: &str) -> Option<String> {
    let value = source.folder("").get(path).unwrap();
    value.map(|value| String::from_utf8(value.to_vec()).unwrap())
}

fn message(outcome: Result<SourceSnapshot, ImportError>) -> String {
    outcome.err().unwrap().to_string()
}

#[test]
fn passes_are_repeated_until_two_agree() {
    for (path, new_value) in [("a", Some("2")), ("b", Some("2")), ("a", None)] {
        let (outcome, passes) = read_fake(&[("a", "1")], &[], move |records, pass, _| {
            match (pass, new_value) {
                (2, Some(value)) => records.insert(path.into(), value.into()),
                (2, None) => records.remove(path),
                _ => None,
            };
            None
        });
        let source = outcome.unwrap();
        assert_eq!((value(&source, path).as_deref(), passes), (new_value, 3));
        assert_eq!(source.saved_ms(), Some(11_000));
        assert!(!source.needs_verification());
    }
}

/// The source's clock is at 11 seconds.
const DUE: &str = "1970-01-01T00:00:05Z";
const LATER: &str = "2030-01-01T00:00:00Z";

#[test]
fn an_expiry_is_no_disagreement_and_a_revocation_is_one() {
    let token = |id: &str, parent: &str| json!({ "id": id, "parent": parent, "ttl": 1 });
    let token_lease =
        |id: &str, end: &str| json!({ "client_token": id, "auth": {}, "expire_time": end });
    let lease = |id: &str, end: &str| json!({ "client_token": id, "expire_time": end });
    let mounts =
        json!([{ "uuid": "u", "type": "approle" }, { "uuid": "cubby", "type": "cubbyhole" }]);
    let records = [
        ("core/mounts", json!({ "entries": mounts })),
        ("sys/token/id/root", json!({ "id": "root" })),
        ("sys/token/id/valid", token("valid", "root")),
        ("sys/token/id/due", token("due", "root")),
        ("sys/token/id/child", token("child", "due")),
        ("sys/expire/id/valid", token_lease("valid", LATER)),
        ("sys/expire/id/due", token_lease("due", DUE)),
        ("sys/expire/id/child", token_lease("child", LATER)),
        ("sys/expire/id/db/due", lease("valid", DUE)),
        ("sys/expire/id/db/valid", lease("valid", LATER)),
        ("sys/expire/id/db/of-child", lease("child", LATER)),
        ("auth/u/secret_id/r/due", json!({ "expiration_time": DUE })),
        (
            "auth/u/secret_id/r/valid",
            json!({ "expiration_time": LATER }),
        ),
        ("auth/u/secret_id/r/forever", json!({})),
        ("logical/cubby/token/a", json!({})),
        (
            "logical/other/secret_id/r/due",
            json!({ "expiration_time": DUE }),
        ),
    ]
    .map(|(path, value)| (path, value.to_string()));
    let records = records
        .each_ref()
        .map(|(path, value)| (*path, value.as_str()));

    for (path, new, is_expiry) in [
        ("sys/token/id/root", None, false),
        ("sys/token/id/valid", None, false),
        ("sys/token/id/valid", Some(json!({ "num_uses": -1 })), false),
        ("sys/token/id/due", None, true),
        ("sys/token/id/due", Some(json!({ "num_uses": -1 })), true),
        ("sys/token/id/due", Some(json!({ "num_uses": 1 })), false),
        ("sys/token/id/child", None, true),
        ("sys/expire/id/valid", None, false),
        ("sys/expire/id/child", None, true),
        ("sys/expire/id/db/due", None, true),
        ("sys/expire/id/db/due", Some(lease("valid", LATER)), false),
        ("sys/expire/id/db/valid", None, false),
        ("sys/expire/id/db/valid", Some(lease("valid", DUE)), false),
        ("sys/expire/id/db/of-child", Some(lease("child", DUE)), true),
        ("auth/u/secret_id/r/due", None, true),
        ("auth/u/secret_id/r/valid", None, false),
        ("auth/u/secret_id/r/forever", None, false),
        ("logical/cubby/token/a", None, true),
        ("logical/other/secret_id/r/due", None, false),
    ] {
        let case = format!("{path} {new:?}");
        let (outcome, passes) = read_fake(&records, &[], move |records, pass, _| {
            if pass == 2 {
                records.remove(path);
                records.extend(new.as_ref().map(|new| (path.to_owned(), new.to_string())));
            }
            None
        });
        assert_eq!((outcome.err(), passes == 2), (None, is_expiry), "{case}");
    }
}

#[test]
fn a_token_that_expires_after_its_child_was_read_stays_as_revoked() {
    let records = [
        ("sys/token/id/child", r#"{"id":"c","parent":"p","ttl":1}"#),
        ("sys/token/id/parent", r#"{"id":"p","ttl":1}"#),
    ];
    let (outcome, passes) = read_fake(&records, &[], |records, pass, path| {
        if pass == 2 && path == "sys/token/id/parent" {
            records.retain(|path, _| !path.starts_with("sys/"));
        }
        None
    });
    let source = outcome.unwrap();
    assert_eq!(passes, 2);
    assert!(value(&source, "sys/token/id/child").is_some());
    let parent = value(&source, "sys/token/id/parent").unwrap();
    let parent: Value = serde_json::from_str(&parent).unwrap();
    assert_eq!(
        (&parent["id"], &parent["num_uses"]),
        (&json!("p"), &json!(-1))
    );
}

#[test]
fn a_record_that_cannot_be_read_stops_the_import_unless_it_is_skipped() {
    for (path, response) in [
        ("a/b", error(400, &["cannot read"])),
        ("a/", error(500, &["internal error"])),
        ("a/b", error(404, &[])),
        ("a/b", error(404, &["unsupported path"])),
        ("a/", Some((404, json!("the page of a proxy")))),
    ] {
        let hook = move |_: &mut Records, _, requested: &str| {
            response.clone().filter(|_| requested == path)
        };
        let text = message(read_fake(&[("a/b", "1")], &[], hook.clone()).0);
        assert!(
            text.contains(&format!("{path:?}")) && text.contains("-skip-record"),
            "{text}"
        );

        let source = read_fake(&[("a/b", "1")], &[path], hook).0.unwrap();
        assert_eq!(value(&source, "a/b"), None);
        assert!(source.needs_verification());
        assert_eq!(source.findings[0].effect, FindingEffect::NotImported);
    }
    for path in ["a//b", "a/../b"] {
        let text = message(read_fake(&[(path, "1")], &[], |_, _, _| None).0);
        assert!(text.contains("a URL cannot name this path"), "{text}");
    }
}

#[test]
fn the_sources_own_keys_are_counted_and_never_requested() {
    let paths = [
        "core/keyring",
        "core/master",
        "core/shamir-kek",
        "core/hsm/barrier-unseal-keys",
    ];
    let (outcome, _) = read_fake(
        &paths.map(|path| (path, "key")),
        &[],
        move |_, _, requested| error(403, &[]).filter(|_| paths.contains(&requested)),
    );
    assert_eq!(outcome.unwrap().record_count(), paths.len() + 1);
}

#[test]
fn an_outage_is_waited_for_and_never_taken_for_missing_data() {
    for (status, text, expected) in [
        (503, "Vault is sealed", "no usable response in 120 seconds"),
        (400, "storage failed", "storage failed"),
        (429, "quota", "rate limit"),
        (404, "unsupported path", "raw_storage_endpoint"),
    ] {
        let lasting =
            move |_: &mut Records, pass, _: &str| error(status, &[text]).filter(|_| pass > 1);
        let reason = message(read_fake(&[("a", "1")], &[], lasting).0);
        assert!(reason.contains(expected), "{reason}");
    }

    let mut failures = 0..50;
    let (outcome, _) = read_fake(&[("a", "1")], &[], move |_, pass, _| {
        error(503, &[]).filter(|_| pass > 0 && failures.next().is_some())
    });
    assert_eq!(value(&outcome.unwrap(), "a").as_deref(), Some("1"));
}

#[test]
fn a_performance_standby_is_refused() {
    let (outcome, passes) = read_fake(&[], &[], |_, _, path| match path {
        "sys/health" => Some((200, json!({ "standby": true, "performance_standby": true }))),
        "sys/leader" => Some((200, json!({ "leader_address": "https://active.test" }))),
        _ => None,
    });
    assert!(message(outcome).contains("https://active.test"));
    assert_eq!(passes, 0);
}

#[test]
fn the_temporary_file_holds_no_plaintext() {
    let mut copy = SourceCopy::new().unwrap();
    let secret = b"a value that must not reach the disk";
    let [first, second] = [(); 2].map(|()| copy.append(secret).unwrap());
    assert_eq!(*copy.value(second).unwrap(), secret);
    let spool = copy.spool.flushed().unwrap();
    let [first, second] = [first, second].map(|location| spool.read(location).unwrap());
    assert_ne!(first[..secret.len()], secret[..]);
    assert_ne!(first[..secret.len()], second[..secret.len()]);
}

#[test]
fn an_enterprise_mount_is_found_only_by_its_own_folder() {
    let table = json!({ "entries": [
        { "uuid": "one", "type": "kv", "path": "kv/" },
        { "uuid": "two", "type": "kv", "path": "kv/", "namespace_id": "Ab1" },
    ]})
    .to_string();
    let mut records = vec![
        ("core/mounts", table.as_str()),
        ("elsewhere/two/a", "1"),
        ("logical/one/logical/two/b", "2"),
        ("namespaces/Ab1/sys/expire/id/auth/one/c", "3"),
    ];
    // The health has no sign of Vault Enterprise, but the records do.
    let hook = |_: &mut Records, _, path: &str| {
        let data = json!({ "keys": ["team/"], "key_info": { "team/": { "id": "Ab1" } } });
        (path == "sys/namespaces").then(|| (200, json!({ "data": data })))
    };
    let source = read_fake(&records, &[], hook).0.unwrap();
    assert!(source.needs_verification());
    let paths: Vec<_> = source.folder("").relative_paths("").collect();
    assert_eq!(
        paths,
        [
            "core/mounts",
            "core/namespaces/Ab1",
            "core/versions/2.0.1",
            "logical/one/logical/two/b",
            "namespaces/Ab1/logical/two/a",
            "namespaces/Ab1/sys/expire/id/auth/one/c",
        ]
    );

    records.push(("logical/two/d", "4"));
    assert!(message(read_fake(&records, &[], hook).0).contains("records in two places"));
}
