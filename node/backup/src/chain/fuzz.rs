//! Fuzz targets for the files of a continuous backup. A base is a snapshot, which has its own.
#![allow(clippy::unwrap_used, reason = "a panic is how a target reports")]

use bytes::{BufMut as _, Bytes};
use strongroom_kit::time::UnixMillis;
use strongroom_raft::LogIndex;
use strongroom_seal::config::{SealConfig, ShareConfig};

use super::{
    bundle::{self, RestoreTarget},
    file::{ChangeFile, FORMAT, Header, MAGIC},
    names::{BaseSnapshot, ChainLink, ends, short_digest},
};
use crate::snapshot::fuzz::Parser;

/// Names, a change file, its decrypted body, and the upload of a restore.
pub const PARSERS: &[Parser] = &[
    (|| vec![valid_listing()], listing),
    (|| vec![valid_change_file()], change_file),
    (|| vec![valid_changes()], changes),
    (|| vec![valid_bundle()], upload),
];

fn valid_listing() -> Vec<u8> {
    let base = BaseSnapshot {
        time_ms: UnixMillis(5),
        cluster: "1".repeat(32),
        timeline: [2; 16].into(),
        index: LogIndex(1),
        sha256: "0".repeat(64),
    };
    let link = |after| ChainLink {
        after: LogIndex(after),
        through: LogIndex(after + 1),
        last_ms: UnixMillis(7),
        previous: short_digest(&base.sha256),
        own: short_digest(&base.sha256),
    };
    let names = [base.name(), base.name_of(&link(1)), base.name_of(&link(2))];
    names.join("\n").into_bytes()
}

/// One name on each line, the base first. A name has one spelling, and a selection has no gap.
fn listing(input: &[u8]) -> bool {
    let text = String::from_utf8_lossy(input);
    for name in text.lines() {
        assert!(BaseSnapshot::parse(name).is_none_or(|base| base.name() == name));
        assert!(
            BaseSnapshot::parse_change(name).is_none_or(|(base, link)| base.name_of(&link) == name)
        );
    }
    let Some(base) = text.lines().next().and_then(BaseSnapshot::parse) else {
        return false;
    };
    let links: Vec<_> = text
        .lines()
        .filter_map(|name| base.parse_link(name))
        .collect();
    assert_eq!(ends(&links).is_empty(), links.is_empty());
    let mut end = (base.index, short_digest(&base.sha256));
    for link in base.select(links) {
        assert_eq!((link.after, link.previous), end);
        end = (link.through, link.own);
    }
    true
}

fn valid_change_file() -> Vec<u8> {
    let shares = ShareConfig {
        shares: 1,
        threshold: 1,
    };
    let key = serde_json::json!({
        "version": 1, "state": "active", "origin": "generated", "label": "k", "cka_id": "",
        "mechanism": "aes-gcm", "canary": "AA==", "fingerprint": "00",
    });
    let header = Header {
        cluster: "c".to_owned(),
        timeline: [2; 16].into(),
        chain: "n".to_owned(),
        after: LogIndex(1),
        through: LogIndex(9),
        term: 1,
        put_count: 1,
        first_ms: UnixMillis(4),
        last_ms: UnixMillis(5),
        previous: String::new(),
        keys: Vec::new(),
        seal: SealConfig::new(shares, vec![serde_json::from_value(key).unwrap()]),
    };
    let json = serde_json::to_vec(&header).unwrap();
    let mut file = MAGIC.to_vec();
    file.put_u32(FORMAT);
    file.put_u64(json.len() as u64);
    [&file[..], &json, b"sealed"].concat()
}

fn change_file(input: &[u8]) -> bool {
    let Ok(file) = ChangeFile::parse(&Bytes::copy_from_slice(input)) else {
        return false;
    };
    assert!(file.header.after < file.header.through && input.ends_with(file.sealed()));
    true
}

/// One change, which puts `k` = `v`.
fn valid_changes() -> Vec<u8> {
    let mut body = Vec::new();
    for number in [2, 4, 1] {
        body.put_u64(number);
    }
    body.put_u8(1);
    for byte in *b"kv" {
        body.put_u64(1);
        body.put_u8(byte);
    }
    body
}

/// Accepted changes ascend within the header's range.
fn changes(input: &[u8]) -> bool {
    let file = ChangeFile::parse(&valid_change_file().into()).unwrap();
    let Ok(changes) = file.parse_changes(Bytes::copy_from_slice(input)) else {
        return false;
    };
    let range = file.header.after.0 + 1..=file.header.through.0;
    assert!(changes.is_sorted_by(|a, b| a.index < b.index));
    assert!(changes.iter().all(|change| range.contains(&change.index)));
    true
}

fn valid_bundle() -> Vec<u8> {
    let file = [&bundle::piece(2)[..], b"ab", &bundle::piece(0)].concat();
    [bundle::head(RestoreTarget::Index(7), 1), file.clone(), file].concat()
}

/// An accepted upload is exactly the encoding of what was read from it.
fn upload(input: &[u8]) -> bool {
    let encode_again = || {
        let mut reader = bundle::Reader::new(input)?;
        let mut again = bundle::head(reader.until, reader.change_files);
        for _ in 0..=reader.change_files {
            reader.file(4096, |piece| {
                again.extend(bundle::piece(piece.len().try_into().unwrap()));
                again.extend(piece);
                Ok(())
            })?;
            again.extend(bundle::piece(0));
        }
        reader.finish().map(|()| again)
    };
    let Ok(again) = encode_again() else {
        return false;
    };
    assert_eq!(again, input);
    true
}

#[test]
fn every_parser_accepts_its_seeds_and_survives_their_mutations() {
    for (parser, (seeds, check)) in PARSERS.iter().enumerate() {
        for seed in seeds() {
            assert!(check(&seed), "parser {parser}");
            for at in 0..seed.len() {
                let mut flipped = seed.clone();
                flipped[at] ^= 1 << (at % 8);
                check(&flipped);
                check(&seed[..at]);
            }
        }
    }
}
