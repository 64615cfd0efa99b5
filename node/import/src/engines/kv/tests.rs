use prost::Message as _;
use serde_json::json;
use strongroom_api::mounts::Mount;
use strongroom_kit::Operation::{Read, Write};

use super::{
    messages::{KvMetadataProto, KvVersionDataProto, KvVersionProto},
    versioned::version_path,
};
use crate::{
    FindingEffect, SourceProduct,
    testing::{ConvertedTestMount, convert_mount, source_snapshot},
};

fn converted(version: &str, records: Vec<(String, Vec<u8>)>) -> ConvertedTestMount {
    let mut mount = Mount::new("kv/", "kv", "");
    mount.options = Some([("version".to_owned(), version.to_owned())].into());
    let source = source_snapshot(SourceProduct::Vault, records);
    let converted = convert_mount(&source, mount, Vec::new(), super::convert);
    assert_eq!(converted.pending_paths, Vec::<String>::new());
    converted
}

fn plain(path: &str, value: &str) -> (String, Vec<u8>) {
    (path.to_owned(), value.into())
}

fn metadata(name: &str, numbers: &[u64]) -> (String, Vec<u8>) {
    let metadata = KvMetadataProto {
        name: name.to_owned(),
        versions: numbers
            .iter()
            .map(|it| (*it, KvVersionProto::default()))
            .collect(),
        current_version: *numbers.last().unwrap(),
        ..KvMetadataProto::default()
    };
    (format!("uuid/metadata/1{name}"), metadata.encode_to_vec())
}

fn data(name: &str, number: u64) -> (String, Vec<u8>) {
    let json = json!({ "n": number }).to_string().into_bytes();
    let path = format!("uuid/{}", version_path(b"salt", name, number));
    (path, KvVersionDataProto { json }.encode_to_vec())
}

#[test]
fn values_are_unchanged_and_unreachable_names_are_reported() {
    let value = r#"{"a":"\u003c","big":12345678901234567890123}"#;
    let names = ["a", "./config", "b/", "c//d", &"e".repeat(5000)];
    let mut records = names.map(|name| plain(name, value)).to_vec();
    records.push(plain("list", "[]"));
    let done = converted("1", records);
    let stored = done
        .mount
        .run_blocking(Read, "a", "{}")
        .unwrap()
        .data
        .unwrap();
    assert_eq!(stored.as_slice(), value.as_bytes());
    assert_eq!(done.mount.data.paths(), [("a".to_owned(), true)]);
    assert_eq!(done.findings.len(), 5);
}

#[test]
fn gaps_and_lost_data_become_destroyed_versions_and_orphans_are_dropped() {
    let mut records = vec![plain("uuid/salt", "salt"), metadata("a", &[2, 4, 5])];
    records.extend([data("a", 1), data("a", 2), data("a", 5), data("a", 6)]);
    let done = converted("2", records);
    assert!(
        done.findings
            .iter()
            .all(|it| it.effect == FindingEffect::Changed)
    );
    let read = |version: u64| {
        let shown = done
            .mount
            .data(Read, "data/a", json!({ "version": version }));
        shown.ok().and_then(|shown| shown["data"]["n"].as_u64())
    };
    let expected = [None, Some(2), None, None, Some(5), None];
    assert_eq!([1, 2, 3, 4, 5, 6].map(read), expected);
    let next = done.mount.data(Write, "data/a", r#"{"data":{"n":60}}"#);
    assert_eq!(next.unwrap()["version"], 6);
    assert_eq!(read(6), Some(60));
}

#[test]
fn an_interrupted_upgrade_is_finished() {
    let mut records = vec![plain("uuid/salt", "salt"), plain("uuid/upgrading", "")];
    records.extend([metadata("a", &[1]), data("a", 1), plain("a", r#"{"n":1}"#)]);
    records.push(plain("b", r#"{"n":1}"#));
    let done = converted("2", records);
    assert!(done.findings.is_empty(), "{:?}", done.findings);
    for path in ["data/a", "data/b"] {
        let shown = done.mount.data(Read, path, "{}").unwrap();
        assert_eq!(shown["data"], json!({ "n": 1 }));
        assert_eq!(shown["metadata"]["version"], 1);
    }
}

#[test]
fn a_config_with_an_unknown_field_requires_check_and_set() {
    let done = converted("2", vec![("uuid/config".to_owned(), vec![9 << 3, 1])]);
    assert!(
        done.findings
            .iter()
            .any(|it| it.effect == FindingEffect::Disabled)
    );
    assert!(
        done.mount
            .run_blocking(Write, "data/a", r#"{"data":{}}"#)
            .is_err()
    );
}
