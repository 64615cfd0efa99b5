//! Log entries and commands for the fuzz targets of frames and segments.
#![allow(clippy::unwrap_used, reason = "a panic is how a target reports")]

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use openraft::EntryPayload;

use super::{
    Membership, PeerInfo, RaftEntry,
    command::{Command, EncodedCommand, KeyPrecondition, Op},
    log_id,
    proto::{EntryProto, entry_from_proto},
    restore::RestoreStep,
};

/// A pair of functions: the first returns valid inputs, and the second checks one input and returns
/// whether the parser accepted it.
pub type RaftFuzzTarget = (fn() -> Vec<Vec<u8>>, fn(&[u8]) -> bool);

pub(crate) fn sample_membership() -> Membership {
    let node = PeerInfo {
        name: "n".to_owned(),
        cluster_addr: "n:8201".to_owned(),
        ..PeerInfo::default()
    };
    let nodes = BTreeMap::from([1, 2, 3].map(|id| (id, node.clone().into())));
    Membership::new(vec![BTreeSet::from([1]), BTreeSet::from([1, 2])], nodes).unwrap()
}

/// Commands that cover every kind of operation.
pub(crate) fn sample_commands() -> Vec<EncodedCommand> {
    let id = [7; 16];
    let key = || Bytes::from("key");
    let value = || Bytes::from("value");
    let check = |expect| Op::Check { key: key(), expect };
    let write = vec![
        check(KeyPrecondition::Absent),
        check(KeyPrecondition::ModIndex(3)),
        Op::Delete { key: key() },
        Op::Put {
            key: key(),
            value: value(),
        },
    ];

    let steps = [
        RestoreStep::Begin { id },
        RestoreStep::Chunk {
            id,
            seq: 1,
            rows: vec![(key(), value())],
        },
        RestoreStep::Commit {
            id,
            rows: 1,
            checksum: 2,
            puts: 3,
        },
        RestoreStep::Abort { id },
    ];

    let command = |ops| Command {
        request_id: id,
        seen_at: 1,
        answer: value(),
        ops,
        ..Command::default()
    };
    let restores = steps.map(|step| vec![Op::Restore(step)]);
    let all = [write].into_iter().chain(restores);
    all.map(|ops| command(ops).encode()).collect()
}

/// One entry of each kind, at indexes 0 to 2.
pub(crate) fn sample_entries() -> Vec<RaftEntry> {
    let payloads = [
        EntryPayload::Membership(sample_membership()),
        EntryPayload::Blank,
        EntryPayload::Normal(sample_commands().swap_remove(0)),
    ];
    let entry = |(index, payload)| RaftEntry {
        log_id: log_id(1, 1, index),
        payload,
    };
    (0..).zip(payloads).map(entry).collect()
}

/// Returns whether the command decodes, and checks that it then survives an encoding round trip.
pub(crate) fn check_command(encoded: &EncodedCommand) -> bool {
    let Ok(command) = Command::decode(encoded) else {
        return false;
    };
    assert_eq!(Command::decode(&command.clone().encode()).unwrap(), command);
    true
}

/// Checks that an entry, and its command if it has one, survive an encoding round trip.
pub(crate) fn check_entry(entry: &RaftEntry) {
    assert_eq!(&entry_from_proto(EntryProto::from(entry)).unwrap(), entry);
    if let EntryPayload::Normal(command) = &entry.payload {
        check_command(command);
    }
}
