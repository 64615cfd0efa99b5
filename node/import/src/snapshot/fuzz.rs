//! Fuzz targets for `deploy/fuzz`, one for each layer of a snapshot. A target computes the checksums of the layers around its own.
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
    Key, Snapshot,
    archive::{META, SEALED_SUMS, STATE, SUMS},
    barrier::{KEYRING, NONCE},
    seal::{Blob, CONFIG, STORED_KEYS},
    state::StoredRecord,
};
use crate::{Error, Source};

/// Returns valid inputs; checks one input, and returns whether the parser accepted it.
pub type Parser = (fn() -> Vec<Vec<u8>>, fn(&[u8]) -> bool);

/// The file, its tar, `meta.json` and `state.bin`.
pub const PARSERS: &[Parser] = &[
    (|| vec![file(&records())], opens),
    (
        || vec![tar(&members(VALID_META, &state(&records())))],
        |input| opens(&gzip(input)),
    ),
    (
        || vec![VALID_META.to_vec()],
        |input| opens(&gzip(&tar(&members(input, &state(&records()))))),
    ),
    (
        || vec![state(&records())],
        |input| opens(&gzip(&tar(&members(VALID_META, input)))),
    ),
];

pub(super) type Records = BTreeMap<String, Vec<u8>>;
pub(super) type Members = [(&'static str, Vec<u8>); 4];

pub(super) const VALID_META: &[u8] = br#"{"Version":1,"ID":"bolt-snapshot"}"#;
pub(super) const SEAL_KEY: [u8; 32] = [7; 32];
const ROOT_KEY: [u8; 32] = [8; 32];

/// Whatever opens can be read to its end.
fn opens(file: &[u8]) -> bool {
    let Ok(source) = open(file) else { return false };
    let folder = source.folder("");
    for path in folder.names("") {
        assert!(folder.get(path).unwrap().is_some());
    }
    true
}

pub(super) fn open(mut file: &[u8]) -> Result<Source, Error> {
    Snapshot::read(&mut file, &mut |_| {})?.open(&Key::Shamir(&SEAL_KEY))
}

/// The nonce, the ciphertext and the tag.
fn encrypt(key: &[u8], associated: &str, plaintext: &[u8]) -> Vec<u8> {
    let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).unwrap());
    let (nonce, mut text) = (Nonce::assume_unique_for_key([1; NONCE]), plaintext.to_vec());
    key.seal_in_place_append_tag(nonce, Aad::from(associated.as_bytes()), &mut text)
        .unwrap();
    [vec![1; NONCE], text].concat()
}

fn blob(plaintext: &[u8]) -> Vec<u8> {
    let blob = Blob {
        ciphertext: encrypt(&SEAL_KEY, "", plaintext),
        ..Blob::default()
    };
    blob.encode_to_vec()
}

/// Adds a barrier value. The key of a term is that byte, repeated.
pub(super) fn put(records: &mut Records, path: &str, term: u8, version: u8, plaintext: &[u8]) {
    let key = if path == KEYRING {
        ROOT_KEY
    } else {
        [term; 32]
    };
    let text = encrypt(&key, if version == 1 { "" } else { path }, plaintext);
    let value = [vec![0, 0, 0, term, version], text].concat();
    records.insert(path.to_owned(), value);
}

/// A Vault with a Shamir seal and two key terms.
pub(super) fn records() -> Records {
    let config = br#"{"type":"shamir","secret_threshold":2}"#;
    let stored_keys = json!([BASE64.encode(ROOT_KEY)]).to_string();
    let mut records = Records::from([
        (CONFIG.to_owned(), config.to_vec()),
        (STORED_KEYS.to_owned(), blob(stored_keys.as_bytes())),
    ]);
    let keys = [1_u8, 2].map(|term| json!({ "Term": term, "Value": BASE64.encode([term; 32]) }));
    let keyring = json!({ "Keys": keys }).to_string();
    put(&mut records, KEYRING, 1, 2, keyring.as_bytes());
    put(&mut records, "core/versions/1.19.0", 1, 2, b"{}");
    put(&mut records, "logical/a/old", 1, 1, b"one");
    put(&mut records, "logical/a/new", 2, 2, b"two");
    records
}

pub(super) fn state(records: &Records) -> Vec<u8> {
    let records = records.clone().into_iter();
    let records = records.map(|(path, value)| StoredRecord { path, value });
    records
        .flat_map(|record| record.encode_length_delimited_to_vec())
        .collect()
}

pub(super) fn members(meta: &[u8], state: &[u8]) -> Members {
    let line =
        |name: &str, data: &[u8]| format!("{}  {name}\n", hex::encode(digest(&SHA256, data)));
    let (first, second) = (line(META, meta), line(STATE, state));
    [
        (META, meta.to_vec()),
        (STATE, state.to_vec()),
        (SUMS, format!("{first}{second}").into_bytes()),
        (SEALED_SUMS, blob(format!("{second}{first}").as_bytes())),
    ]
}

pub(super) fn tar(members: &Members) -> Vec<u8> {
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

pub(super) fn file(records: &Records) -> Vec<u8> {
    gzip(&tar(&members(VALID_META, &state(records))))
}
