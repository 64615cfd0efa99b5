//! Fuzz targets for `deploy/fuzz`, one for each layer of a snapshot. A target computes the
//! checksums of the layers around its own.
#![allow(clippy::unwrap_used, reason = "a panic is how a target reports")]

use std::{collections::BTreeMap, io::Write as _};

use aws_lc_rs::{
    aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey},
    digest::{SHA256, digest},
};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use flate2::{Compression, write::GzEncoder};
use prost::Message as _;
use serde_json::json;

use super::{
    EncryptedSourceSnapshot, SourceSealKey,
    archive::{CHECKSUMS_FILE, META_FILE, SEALED_CHECKSUMS_FILE, STATE_FILE},
    barrier::{KEYRING_PATH, NONCE_LEN},
    seal::{SEAL_CONFIG_PATH, STORED_KEYS_PATH, SealBlobProto},
    state::SourceRecordProto,
};
use crate::{ImportError, SourceSnapshot};

/// A function that returns valid inputs, and one that checks an input and returns whether the
/// parser accepted it.
pub type SnapshotFuzzTarget = (fn() -> Vec<Vec<u8>>, fn(&[u8]) -> bool);

/// The targets for the whole file, its tar, `meta.json` and `state.bin`, in this order.
pub const PARSERS: &[SnapshotFuzzTarget] = &[
    (|| vec![build_snapshot_file(&sample_records())], is_accepted),
    (
        || {
            vec![build_tar(&build_members(
                VALID_META,
                &encode_state(&sample_records()),
            ))]
        },
        |input| is_accepted(&gzip(input)),
    ),
    (
        || vec![VALID_META.to_vec()],
        |input| {
            is_accepted(&gzip(&build_tar(&build_members(
                input,
                &encode_state(&sample_records()),
            ))))
        },
    ),
    (
        || vec![encode_state(&sample_records())],
        |input| is_accepted(&gzip(&build_tar(&build_members(VALID_META, input)))),
    ),
];

pub(super) type FuzzSnapshotRecords = BTreeMap<String, Vec<u8>>;
pub(super) type FuzzTarMembers = [(&'static str, Vec<u8>); 4];

pub(super) const VALID_META: &[u8] = br#"{"Version":1,"ID":"bolt-snapshot"}"#;
pub(super) const SEAL_KEY: [u8; 32] = [7; 32];
pub(super) const ROOT_KEY: [u8; 32] = [8; 32];

/// Returns whether `file` opens. If it does, asserts that every record can be read.
fn is_accepted(file: &[u8]) -> bool {
    let Ok(source) = open(file) else { return false };
    let folder = source.folder("");
    for path in folder.relative_paths("") {
        assert!(folder.get(path).unwrap().is_some());
    }
    true
}

pub(super) fn open(mut file: &[u8]) -> Result<SourceSnapshot, ImportError> {
    EncryptedSourceSnapshot::read(&mut file, &mut |_| {})?.open(&SourceSealKey::Shamir(&SEAL_KEY))
}

/// Returns the nonce, the ciphertext and the tag, concatenated.
fn encrypt(key: &[u8], aad: &str, plaintext: &[u8]) -> Vec<u8> {
    let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).unwrap());
    let nonce = Nonce::assume_unique_for_key([1; NONCE_LEN]);
    let mut buffer = plaintext.to_vec();
    key.seal_in_place_append_tag(nonce, Aad::from(aad.as_bytes()), &mut buffer)
        .unwrap();
    [vec![1; NONCE_LEN], buffer].concat()
}

fn encrypt_blob(plaintext: &[u8]) -> Vec<u8> {
    let blob = SealBlobProto {
        ciphertext: encrypt(&SEAL_KEY, "", plaintext),
        ..SealBlobProto::default()
    };
    blob.encode_to_vec()
}

/// Adds a barrier value. The key of a term is the term's number, repeated 32 times.
pub(super) fn put_barrier_value(
    records: &mut FuzzSnapshotRecords,
    path: &str,
    term: u8,
    version: u8,
    plaintext: &[u8],
) {
    let key = if path == KEYRING_PATH {
        ROOT_KEY
    } else {
        [term; 32]
    };
    let ciphertext = encrypt(&key, if version == 1 { "" } else { path }, plaintext);
    let value = [vec![0, 0, 0, term, version], ciphertext].concat();
    records.insert(path.to_owned(), value);
}

/// Returns the records of a Vault server with a Shamir seal and two key terms.
pub(super) fn sample_records() -> FuzzSnapshotRecords {
    let config = br#"{"type":"shamir","secret_threshold":2}"#;
    let stored_keys = json!([BASE64.encode(ROOT_KEY)]).to_string();
    let mut records = FuzzSnapshotRecords::from([
        (SEAL_CONFIG_PATH.to_owned(), config.to_vec()),
        (
            STORED_KEYS_PATH.to_owned(),
            encrypt_blob(stored_keys.as_bytes()),
        ),
    ]);
    let keys = [1_u8, 2].map(|term| json!({ "Term": term, "Value": BASE64.encode([term; 32]) }));
    let keyring = json!({ "Keys": keys }).to_string();
    put_barrier_value(&mut records, KEYRING_PATH, 1, 2, keyring.as_bytes());
    put_barrier_value(&mut records, "core/versions/1.19.0", 1, 2, b"{}");
    put_barrier_value(&mut records, "logical/a/old", 1, 1, b"one");
    put_barrier_value(&mut records, "logical/a/new", 2, 2, b"two");
    records
}

pub(super) fn encode_state(records: &FuzzSnapshotRecords) -> Vec<u8> {
    let records = records.clone().into_iter();
    let records = records.map(|(path, value)| SourceRecordProto { path, value });
    records
        .flat_map(|record| record.encode_length_delimited_to_vec())
        .collect()
}

pub(super) fn build_members(meta: &[u8], state: &[u8]) -> FuzzTarMembers {
    let line =
        |name: &str, data: &[u8]| format!("{}  {name}\n", hex::encode(digest(&SHA256, data)));
    let meta_line = line(META_FILE, meta);
    let state_line = line(STATE_FILE, state);
    [
        (META_FILE, meta.to_vec()),
        (STATE_FILE, state.to_vec()),
        (
            CHECKSUMS_FILE,
            format!("{meta_line}{state_line}").into_bytes(),
        ),
        (
            SEALED_CHECKSUMS_FILE,
            encrypt_blob(format!("{state_line}{meta_line}").as_bytes()),
        ),
    ]
}

pub(super) fn build_tar(members: &FuzzTarMembers) -> Vec<u8> {
    let mut tar = tar::Builder::new(Vec::new());
    for (name, data) in members {
        let mut header = tar::Header::new_ustar();
        header.set_size(data.len() as u64);
        tar.append_data(&mut header, name, data.as_slice()).unwrap();
    }
    tar.into_inner().unwrap()
}

pub(super) fn gzip(data: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(data).unwrap();
    encoder.finish().unwrap()
}

pub(super) fn build_snapshot_file(records: &FuzzSnapshotRecords) -> Vec<u8> {
    gzip(&build_tar(&build_members(
        VALID_META,
        &encode_state(records),
    )))
}
