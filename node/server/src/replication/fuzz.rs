//! Fuzz targets for `deploy/fuzz`: the messages between DR sites, and activation tokens.
#![allow(clippy::unwrap_used, reason = "a panic is how a target reports")]

use std::io::Cursor;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use futures_util::{FutureExt as _, SinkExt as _, StreamExt as _};
use prost::Message;
use strongroom_dr::{Histories, HistoryRelation};
use strongroom_kit::Secret;
use strongroom_seal::{
    barrier::term_of,
    keyring::{Keyring, RootKey},
};

use super::{
    protocol::{
        credentials::{ActivationToken, TOKEN_PREFIX},
        history, seal_strength,
        wire::{
            self, Ack, Addresses, Changes, DataDigest, FullCopyEnd, Hello, KeysMessage,
            PrimaryEnvelope, PrimaryMessage, Row, RowForm, Rows, TimelinePoint, VerificationReport,
            Welcome,
        },
    },
    shared::{
        links::{LinkToSecondary, Moment},
        verification_state::Comparison,
    },
};
use crate::keys::replication::Upstream;

/// A pair of functions: the first returns valid inputs, and the second checks one input and returns
/// whether the parser accepted it.
pub type ReplicationFuzzTarget = (fn() -> Vec<Vec<u8>>, fn(&[u8]) -> bool);

/// Hellos, acknowledgments, a primary's messages, and activation tokens.
pub const PARSERS: &[ReplicationFuzzTarget] = &[
    (hello_seeds, check_hellos),
    (ack_seeds, check_acks),
    (down_seeds, check_downs),
    (token_seeds, check_token),
];

/// The bytes on a connection that carries `messages`.
fn stream_of<M: Message>(messages: impl IntoIterator<Item = M>) -> Vec<u8> {
    let mut connection = wire::framed(Cursor::new(Vec::new()));
    for message in messages {
        let sent = connection.send(bytes::Bytes::from(message.encode_to_vec()));
        sent.now_or_never().unwrap().unwrap();
    }
    connection.into_inner().into_inner()
}

/// Passes each message of a connection to `check`, until one is malformed. Returns whether the
/// first one was accepted.
fn check_stream<M: Message + Default + PartialEq>(input: &[u8], check: impl Fn(M)) -> bool {
    let mut connection = wire::framed(Cursor::new(input.to_vec()));
    let mut is_accepted = false;
    while let Ok(message) =
        wire::decode_received_frame::<M>(connection.next().now_or_never().unwrap())
    {
        assert!(M::decode(message.encode_to_vec().as_slice()).unwrap() == message);
        check(message);
        is_accepted = true;
    }
    is_accepted
}

fn point() -> TimelinePoint {
    TimelinePoint {
        timeline: "07".repeat(16),
        index: 50,
        time_ms: 1_800_000_000_000,
        is_final: false,
        log_hash: "09".repeat(32),
    }
}

fn node() -> Option<Addresses> {
    Some(Addresses {
        api: "https://a:8200".to_owned(),
        cluster: "https://a:8201".to_owned(),
    })
}

fn digest() -> DataDigest {
    DataDigest {
        records: 2,
        sha256: vec![3; 32],
        error: String::new(),
    }
}

fn transit_key() -> RootKey {
    RootKey::from_bytes(&[5; 32]).unwrap()
}

fn hello_seeds() -> Vec<Vec<u8>> {
    let hello = |purpose| Hello {
        is_primary: false,
        purpose,
        secret: "secret".to_owned(),
        cluster_id: "cluster".to_owned(),
        epoch: 2,
        has_hsm: true,
        node: node(),
        position: Some(point()),
        wants_full_copy: false,
        has_hsm_and_break_glass: Some(false),
    };
    (0..5).map(|purpose| stream_of([hello(purpose)])).collect()
}

fn check_hellos(input: &[u8]) -> bool {
    check_stream(input, |hello: Hello| {
        seal_strength::reported(&hello);
        let head = point();
        let position = hello.position.unwrap_or_default();
        let histories = Histories {
            position: history::log_point(&position),
            timeline: head.timeline.as_str(),
            last_index: head.index,
            fork: None,
            own_hash: None,
            was_written_later: false,
        };
        // A primary never continues from a point that it has not reached.
        if let HistoryRelation::At(index) = histories.relation() {
            assert!(index <= head.index && position.timeline == head.timeline);
        }
    })
}

fn ack_seeds() -> Vec<Vec<u8>> {
    let report = VerificationReport {
        request_id: 1,
        verified_ms: 1_800_000_000_000,
        ..VerificationReport::default()
    };
    let acks = [None, Some(report)].map(|verification| Ack {
        index: 50,
        verification,
        time_ms: 1_800_000_000_000,
        lacks_audit_device: false,
        promotion_blocker: None,
    });
    vec![stream_of(acks)]
}

fn check_acks(input: &[u8]) -> bool {
    check_stream(input, |ack: Ack| {
        LinkToSecondary::default().acknowledge(ack.clone(), Moment::now());
        let report = ack.verification.unwrap_or_default();
        // The status formats them.
        drop([report.verified_ms, report.mismatch_ms].map(strongroom_base::clock::rfc3339));
        if Comparison::since(&VerificationReport::default(), &report) == Some(Comparison::Equal) {
            assert!(report.verified_ms > 0 && report.error.is_empty());
        }
    })
}

fn down_seeds() -> Vec<Vec<u8>> {
    let keyring = Keyring::generate(1, b"certificate", b"key").unwrap();
    let keys = KeysMessage {
        #[expect(clippy::disallowed_methods, reason = "a seed input")]
        keyring: keyring.encrypt(&transit_key()).unwrap(),
        level: 3,
        epoch: 2,
        addresses: vec!["a:8201".to_owned()],
        ..KeysMessage::default()
    };
    let row = |form: RowForm| Row {
        key: "key".into(),
        value: "\0\0\0\x01\x02ciphertext".into(),
        form: form.into(),
    };
    let rows = Rows {
        rows: [RowForm::Deleted, RowForm::Barrier, RowForm::Direct]
            .map(row)
            .into(),
        index: 50,
        time_ms: 1,
    };
    let welcome = Welcome {
        node: node(),
        demotion: Some(point()),
        ..Welcome::default()
    };
    let changes = Changes {
        commands: vec![rows.clone()],
        through: Some(point()),
        wants_verification: true,
        clock_offset_ms: -5,
    };
    let copied = FullCopyEnd {
        at: Some(point()),
        rows: 3,
        puts: 9,
    };
    let sessions = [
        vec![PrimaryMessage::Welcome(welcome), PrimaryMessage::Keys(keys)],
        vec![PrimaryMessage::Changes(changes), PrimaryMessage::Busy(true)],
        vec![PrimaryMessage::Rows(rows), PrimaryMessage::Copied(copied)],
        vec![
            PrimaryMessage::Verify(point()),
            PrimaryMessage::Digest(digest()),
        ],
        vec![
            PrimaryMessage::NotLeader(true),
            PrimaryMessage::Refused("why".to_owned()),
        ],
    ];
    let stream =
        |session: Vec<PrimaryMessage>| stream_of(session.into_iter().map(PrimaryEnvelope::from));
    sessions.map(stream).into()
}

fn check_downs(input: &[u8]) -> bool {
    check_stream(input, |message: PrimaryEnvelope| {
        match message.into_result().ok() {
            Some(PrimaryMessage::Keys(keys)) => drop(
                super::protocol::primary_keys::received_keyring(&keys, &transit_key()),
            ),
            Some(PrimaryMessage::Changes(changes)) => {
                for row in changes.commands.iter().flat_map(|command| &command.rows) {
                    assert!(term_of(&row.value).is_none() || row.value.len() >= 4);
                }
            }
            Some(PrimaryMessage::Digest(theirs)) => match Comparison::of(&theirs, &digest()) {
                Comparison::Equal => assert_eq!(theirs, digest()),
                // Only a complete digest may cause a full copy.
                Comparison::Different => {
                    assert!(theirs.error.is_empty() && theirs.sha256.len() == 32)
                }
                Comparison::Failed(why) => assert!(!why.is_empty()),
            },
            Some(_) | None => {}
        }
    })
}

fn token() -> ActivationToken {
    ActivationToken {
        set_id: "set".to_owned(),
        epoch: 2,
        upstream: Upstream {
            secondary_id: "b".to_owned(),
            primary_id: "a".to_owned(),
            addresses: vec!["a:8201".to_owned()],
            is_pinned: false,
            ca_certificate: "Y2E=".to_owned(),
            certificate: "Y2VydA==".to_owned(),
            key: "a2V5".to_owned().into(),
            secret: Secret::default(),
        },
    }
}

/// A seed is the JSON in a token, which a mutation of the base64 would rarely keep valid.
fn token_seeds() -> Vec<Vec<u8>> {
    vec![serde_json::to_vec(&token()).unwrap()]
}

fn check_token(input: &[u8]) -> bool {
    drop(ActivationToken::decode(&String::from_utf8_lossy(input)));
    let text = format!("{TOKEN_PREFIX}{}", URL_SAFE_NO_PAD.encode(input));
    let Ok(token) = ActivationToken::decode(&text) else {
        return false;
    };
    let encoded = token.encode().unwrap();
    assert!(ActivationToken::decode(&encoded).unwrap().encode().unwrap() == encoded);
    true
}

#[test]
fn every_parser_accepts_its_seeds_and_survives_their_prefixes() {
    for (parser, (seeds, check)) in PARSERS.iter().enumerate() {
        for (at, seed) in seeds().iter().enumerate() {
            assert!(check(seed), "parser {parser}, seed {at}");
            for len in 0..seed.len() {
                check(&seed[..len]);
            }
        }
    }
}
