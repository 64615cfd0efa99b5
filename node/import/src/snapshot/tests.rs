use aws_lc_rs::digest::{SHA256, digest};
use proptest::{prelude::*, sample::Index, test_runner::RngSeed};
use prost::Message as _;

use super::{
    EncryptedSourceSnapshot, SourceSeal, SourceSealKey,
    fuzz::{
        FuzzSnapshotRecords, PARSERS, VALID_META, build_members, build_snapshot_file, build_tar,
        encode_state, gzip, open, put_barrier_value, sample_records,
    },
    seal::{SEAL_CONFIG_PATH, SealBlobProto},
};
use crate::{FindingEffect, ImportError, SourceProduct, SourceSnapshot};

fn read(source: &SourceSnapshot, path: &str) -> Vec<u8> {
    source.folder("").get(path).unwrap().unwrap().to_vec()
}

fn with(change: impl FnOnce(&mut FuzzSnapshotRecords)) -> Vec<u8> {
    let mut records = sample_records();
    change(&mut records);
    build_snapshot_file(&records)
}

#[track_caller]
fn assert_refused(file: &[u8], expected: &str) {
    let error = open(file).err().unwrap().to_string();
    assert!(error.contains(expected), "{error}");
}

#[test]
fn every_parser_accepts_its_seeds() {
    for (seeds, check) in PARSERS {
        assert!(seeds().iter().all(|seed| check(seed)));
    }
}

#[test]
fn all_terms_and_barrier_versions_open() {
    let source = open(&build_snapshot_file(&sample_records())).unwrap();
    assert_eq!(read(&source, "logical/a/old"), b"one");
    assert_eq!(read(&source, "logical/a/new"), b"two");
    assert_eq!(
        read(&source, SEAL_CONFIG_PATH),
        sample_records()[SEAL_CONFIG_PATH]
    );
}

#[test]
fn the_seal_and_the_hash_are_known_without_a_key() {
    let (file, mut count) = (build_snapshot_file(&sample_records()), 0);
    let snapshot =
        EncryptedSourceSnapshot::read(&mut file.as_slice(), &mut |read| count = read).unwrap();
    assert_eq!(count, file.len() as u64);
    assert_eq!(snapshot.seal(), SourceSeal::Shamir { threshold: 2 });
    assert_eq!(snapshot.sha256(), hex::encode(digest(&SHA256, &file)));
    let opened = snapshot.open(&SourceSealKey::Shamir(&[9; 32]));
    assert!(matches!(opened, Err(ImportError::WrongKey(_))));
}

#[test]
fn a_removed_record_is_noticed_even_with_new_checksums() {
    let original = build_members(VALID_META, &encode_state(&sample_records()));
    let mut fewer = sample_records();
    fewer.remove("logical/a/new");
    let mut altered = build_members(VALID_META, &encode_state(&fewer));
    altered[3] = original[3].clone();
    assert_refused(
        &gzip(&build_tar(&altered)),
        "do not match SHA256SUMS.sealed",
    );
    altered[2] = original[2].clone();
    assert_refused(&gzip(&build_tar(&altered)), "truncated or damaged");
}

#[test]
fn two_snapshots_in_one_file_are_refused() {
    assert_refused(
        &build_snapshot_file(&sample_records()).repeat(2),
        "was appended",
    );
}

#[test]
fn other_files_are_named() {
    assert_refused(b"", "not a gzip file");
    assert_refused(&gzip(b"text"), "not a Raft snapshot");
    for (meta, expected) in [
        (r#"{"Version":1,"Strongroom":{}}"#, "raft snapshot restore"),
        (r#"{"Version":1,"ID":"2-9-1700000000"}"#, "Consul"),
        (r#"{"Version":2,"ID":"bolt-snapshot"}"#, "archive version 2"),
    ] {
        assert_refused(
            &gzip(&build_tar(&build_members(meta.as_bytes(), b"?"))),
            expected,
        );
    }
}

#[test]
fn a_record_that_does_not_open_stops_the_import() {
    assert_refused(
        &with(|it| put_barrier_value(it, "sys/a", 3, 2, b"")),
        "no key of term 3",
    );
    assert_refused(
        &with(|it| put_barrier_value(it, "sys/a", 1, 3, b"")),
        "barrier version 3",
    );
    let moved = sample_records()["logical/a/new"].clone();
    let wrapped = SealBlobProto {
        ciphertext: vec![1; 40],
        wrapped: true,
        ..SealBlobProto::default()
    };
    let wrapped = [wrapped.encode_to_vec(), b"s".to_vec()].concat();
    let seal = |kind: &str| format!(r#"{{"type":"{kind}"}}"#).into_bytes();
    for (path, value, expected) in [
        ("sys/a", moved, "\"sys/a\" cannot be decrypted"),
        ("sys/a", b"{}".to_vec(), "\"sys/a\" cannot be decrypted"),
        ("sys/a", wrapped.clone(), "(1 in all: \"sys/a\")"),
        ("core/keyring", wrapped, "seal-wrapped"),
        (SEAL_CONFIG_PATH, seal("pkcs11"), "\"pkcs11\" seal"),
        (SEAL_CONFIG_PATH, seal("transit"), "seal migration"),
    ] {
        let mut records = sample_records();
        records.insert(path.to_owned(), value);
        assert_refused(&build_snapshot_file(&records), expected);
    }
}

#[test]
fn parts_of_an_uncommitted_write_do_not_stop_the_import() {
    let (mut records, path) = (sample_records(), "raftchunking/1/0");
    records.insert(path.to_owned(), br#"{"OpNum":1}"#.to_vec());
    let source = open(&build_snapshot_file(&records)).unwrap();
    assert_eq!(read(&source, path), records[path]);
}

#[test]
fn the_highest_version_counts() {
    let of = |paths: &[&str], value: &str| {
        with(|records| {
            records.remove("core/versions/1.19.0");
            for path in paths {
                put_barrier_value(records, &format!("core/{path}"), 1, 2, value.as_bytes());
            }
        })
    };
    let identity = |file: Vec<u8>| {
        let source = open(&file).unwrap();
        (source.product, source.version, source.findings.len())
    };
    assert_eq!(
        identity(of(&["versions/1.9.0", "versions/1.21.4"], "{}")),
        (SourceProduct::Vault, "1.21.4".to_owned(), 0)
    );
    assert_eq!(
        identity(of(&["versions/2.1.0"], "{}")),
        (SourceProduct::Vault, "2.1.0".to_owned(), 1)
    );
    assert_eq!(
        identity(of(&["versions/1.14.1", "versions/2.1.0", "mounts/a"], "{}")),
        (SourceProduct::OpenBao, "2.1.0".to_owned(), 1)
    );
    assert_eq!(
        identity(of(&["versions/2.0.1"], r#"{"BuildDate":"2024-09-03"}"#)),
        (SourceProduct::OpenBao, "2.0.1".to_owned(), 1)
    );
    assert_eq!(
        identity(of(&["versions/1.14.0"], "{}")),
        (SourceProduct::Vault, "1.14.0".to_owned(), 1)
    );
    assert_refused(&of(&["versions/1.13.9"], "{}"), "Vault 1.13.9");
    assert_refused(&of(&["versions/3.0.0", "root-key"], "{}"), "OpenBao 3.0.0");
    assert_refused(&of(&[], "{}"), "does not record the version");
}

#[test]
fn a_namespace_with_its_own_seal_is_reported_with_its_children() {
    let file = with(|records| {
        put_barrier_value(records, "core/namespaces/a", 1, 2, br#"{"path":"own/"}"#);
        put_barrier_value(records, "namespaces/a/core/keyring", 9, 2, b"");
        put_barrier_value(records, "namespaces/a/core/namespaces/b", 9, 2, b"");
        put_barrier_value(records, "namespaces/b/sys/policy/default", 9, 2, b"");
        put_barrier_value(records, "namespaces/c/sys/policy/default", 1, 2, b"kept");
    });
    let source = open(&file).unwrap();
    assert_eq!(source.unreadable_count, 4);
    assert_eq!(read(&source, "namespaces/c/sys/policy/default"), b"kept");
    let findings = source.findings.iter();
    let findings: Vec<_> = findings.map(|it| (it.effect, &*it.subject)).collect();
    assert_eq!(findings, [(FindingEffect::NotImported, "own/")]);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(41), ..ProptestConfig::default() })]

    #[test]
    fn a_truncated_file_never_opens(at: Index) {
        let file = build_snapshot_file(&sample_records());
        prop_assert!(open(&file[..at.index(file.len())]).is_err());
    }

    /// gzip has bytes without meaning, such as its time, so the byte is flipped inside it.
    #[test]
    fn a_flipped_byte_in_a_member_never_opens(member in 0..4_usize, at: Index, bits in 1..=255_u8) {
        let mut members = build_members(VALID_META, &encode_state(&sample_records()));
        let data = &mut members[member].1;
        let at = at.index(data.len());
        data[at] ^= bits;
        prop_assert!(open(&gzip(&build_tar(&members))).is_err());
    }

    #[test]
    fn a_flipped_byte_in_the_file_never_changes_a_record(at: Index, bits in 1..=255_u8) {
        let mut file = build_snapshot_file(&sample_records());
        let at = at.index(file.len());
        file[at] ^= bits;
        if let Ok(source) = open(&file) {
            prop_assert_eq!(source.record_count(), sample_records().len());
            prop_assert_eq!(read(&source, "logical/a/new"), b"two".to_vec());
        }
    }
}
