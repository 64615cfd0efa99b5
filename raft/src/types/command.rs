//! The replicated command, an atomic batch of changes to opaque keys, and its outcome.
//!
//! In: the proposer's command. Out: versioned prost bytes, which every node decodes again.
//!
//! Invariants
//! - Keys, values and responses are opaque here and never appear in `Debug`.
//! - An unknown format, operation or field is an error, never skipped: a node that cannot read an
//!   entry must not apply later ones.

use std::fmt;

use bytes::Bytes;
use prost::Message;

use crate::types::{error::ProposeError, restore::RestoreStep};

/// Changing this number makes older nodes stop with a clear message at the first newer command.
const FORMAT: u32 = 1;

/// Maximum size of a [`Command::answer`] that versions up to 0.3.0 propose. The limits are checked
/// only before a command is proposed, so apply does not depend on them.
const MAX_RESPONSE_BYTES: usize = 32 << 10;
/// Maximum size of [`Command::answer`]: enough for a post-quantum certificate with its chain.
const MAX_LONG_RESPONSE_BYTES: usize = 8 * MAX_RESPONSE_BYTES;

/// A condition on a key that must hold for a command to be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyPrecondition {
    /// Nothing is stored under the key.
    Absent,
    /// The value was last written by the command at this log index.
    ModIndex(u64),
}

/// One part of a [`Command`].
#[derive(Clone, PartialEq, Eq)]
pub enum Op {
    /// Stores `value` under `key`.
    Put {
        /// Opaque key.
        key: Bytes,
        /// Opaque value.
        value: Bytes,
    },
    /// Removes `key`; an absent key is not an error.
    Delete {
        /// Opaque key.
        key: Bytes,
    },
    /// Rejects the whole command unless `key` satisfies the condition *before* the command.
    Check {
        /// Opaque key.
        key: Bytes,
        /// The condition.
        expect: KeyPrecondition,
    },
    /// A step of a restore: always the first operation of its command.
    Restore(RestoreStep),
}

impl fmt::Debug for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Put { key, value } => write!(f, "Put({}B, {}B)", key.len(), value.len()),
            Self::Delete { key } => write!(f, "Delete({}B)", key.len()),
            Self::Check { key, expect } => write!(f, "Check({}B, {expect:?})", key.len()),
            Self::Restore(step) => write!(f, "{step:?}"),
        }
    }
}

/// An atomic change of the key space: one log entry.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Command {
    /// Identifies the request: within 900,000 log entries, a second command with the same ID
    /// changes nothing and gets the first one's outcome. `Superseded` and `Expired` are not
    /// remembered as outcomes. All zeroes disables this deduplication.
    pub request_id: [u8; 16],
    /// A log index, not a time: one that the cluster had committed when the request was first seen,
    /// before any copy of it was proposed. The command's outcome is `Expired` if it is logged so
    /// many entries after that index that an earlier copy may have been forgotten. Ignored without
    /// a request ID.
    pub seen_at: u64,
    /// The restore count ([`crate::RaftState::restores`]) of the state that the proposer read. If a
    /// restore has happened since, the command's outcome is `Superseded`, because it was built for
    /// other data, under other encryption keys. Ignored for a step of a restore.
    pub restores: u64,
    /// The number of values that the proposer encrypted for earlier commands that were never
    /// applied. No data was lost, but each was a use of the encryption key. They are therefore
    /// added to [`crate::RaftState::put_count`], which counts those uses, whatever this command's
    /// outcome.
    pub lost_puts: u64,
    /// The opaque response to the request, at most [256 KiB](crate::ProposeError::TooLarge); empty
    /// if there is none. If the command is applied, the response is stored as long as the request
    /// ID is, and returned to any caller that proposes that ID again.
    pub answer: Bytes,
    /// Checks are evaluated first, whatever their position; then puts and deletes are applied in
    /// order.
    pub ops: Vec<Op>,
}

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Command").field("ops", &self.ops).finish()
    }
}

/// The outcome of a committed command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApplyOutcome {
    /// Every put and delete took effect.
    Applied,
    /// A check did not hold, or a restore step did not match the staged data; nothing changed.
    CheckFailed {
        /// Position of the failed operation in the command's `ops`.
        op: u32,
    },
    /// A restore has replaced the data that the command was built for; nothing changed.
    Superseded,
    /// The request is older than the stored outcomes: an earlier copy may have been applied, and
    /// this one changed nothing.
    Expired,
}

/// A committed command's log index and outcome.
#[derive(Clone, PartialEq, Eq)]
pub struct Applied {
    /// Log index of the command; for a repeated request, that of the first copy.
    pub index: u64,
    /// The command's outcome, which need not be [`ApplyOutcome::Applied`].
    pub outcome: ApplyOutcome,
    /// Set if the command repeats a request: the stored response ([`Command::answer`]) of the first
    /// copy, which is empty if that copy was not applied.
    pub first_answer: Option<Bytes>,
}

impl fmt::Debug for Applied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Applied({}, {:?}", self.index, self.outcome)?;
        if let Some(response) = &self.first_answer {
            write!(f, ", before, answer {}B", response.len())?;
        }
        f.write_str(")")
    }
}

impl Applied {
    /// Whether the command's changes took effect.
    #[must_use]
    pub fn is_applied(&self) -> bool {
        self.outcome == ApplyOutcome::Applied
    }
}

/// Why bytes do not decode to a command that this version understands.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    /// Written by a newer version.
    #[error("command format {0} is unknown; this node runs an older version than the leader")]
    UnknownFormat(u32),
    /// The message is not a valid command.
    #[error("a command is malformed: {0}")]
    Malformed(&'static str),
    /// The bytes are not valid protobuf.
    #[error("a command does not decode")]
    Decode(#[from] prost::DecodeError),
}

/// A [`Command`] as it is stored in the log; the fields are described there.
#[derive(Clone, PartialEq, Message)]
struct CommandProto {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(bytes = "bytes", tag = "2")]
    request_id: Bytes,
    #[prost(uint64, tag = "3")]
    seen_at: u64,
    #[prost(message, repeated, tag = "4")]
    ops: Vec<OpProto>,
    #[prost(uint64, tag = "5")]
    restores: u64,
    #[prost(uint64, tag = "6")]
    lost_puts: u64,
    #[prost(bytes = "bytes", tag = "7")]
    answer: Bytes,
    /// The proposer's clock in milliseconds since the Unix epoch. Version 0.1.0 refuses this field;
    /// 0 is not encoded.
    #[prost(uint64, tag = "8")]
    time_ms: u64,
}

#[derive(Clone, PartialEq, Message)]
struct OpProto {
    #[prost(oneof = "OpKind", tags = "1, 2, 3, 4")]
    kind: Option<OpKind>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum OpKind {
    #[prost(message, tag = "1")]
    Put(PutProto),
    #[prost(message, tag = "2")]
    Delete(DeleteProto),
    #[prost(message, tag = "3")]
    Check(CheckProto),
    #[prost(message, tag = "4")]
    Restore(RestoreProto),
}

#[derive(Clone, PartialEq, Message)]
struct PutProto {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct DeleteProto {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct CheckProto {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    /// The condition that the key must satisfy.
    #[prost(oneof = "PreconditionProto", tags = "2, 3")]
    precondition: Option<PreconditionProto>,
}

#[derive(Clone, Copy, PartialEq, prost::Oneof)]
enum PreconditionProto {
    #[prost(bool, tag = "2")]
    Absent(bool),
    #[prost(uint64, tag = "3")]
    ModIndex(u64),
}

#[derive(Clone, PartialEq, Message)]
struct RestoreProto {
    #[prost(bytes = "bytes", tag = "1")]
    id: Bytes,
    #[prost(oneof = "RestoreStepProto", tags = "2, 3, 4, 5")]
    step: Option<RestoreStepProto>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum RestoreStepProto {
    #[prost(bool, tag = "2")]
    Begin(bool),
    #[prost(message, tag = "3")]
    Chunk(RestoreChunkProto),
    #[prost(message, tag = "4")]
    Commit(RestoreCommitProto),
    #[prost(bool, tag = "5")]
    Abort(bool),
}

/// See [`RestoreStep::Chunk`].
#[derive(Clone, PartialEq, Message)]
struct RestoreChunkProto {
    #[prost(uint64, tag = "1")]
    seq: u64,
    #[prost(message, repeated, tag = "2")]
    rows: Vec<PutProto>,
}

/// See [`RestoreStep::Commit`].
#[derive(Clone, Copy, PartialEq, Message)]
struct RestoreCommitProto {
    #[prost(uint64, tag = "1")]
    rows: u64,
    #[prost(uint32, tag = "2")]
    checksum: u32,
    #[prost(uint64, tag = "3")]
    puts: u64,
}

impl Command {
    /// The restore step in this command, if it has one.
    pub(crate) fn restore_step(&self) -> Option<&RestoreStep> {
        match self.ops.first() {
            Some(Op::Restore(step)) => Some(step),
            Some(Op::Put { .. } | Op::Delete { .. } | Op::Check { .. }) | None => None,
        }
    }

    /// Rejects a response that is too large to store.
    pub(crate) fn check_response_size(&self) -> Result<(), ProposeError> {
        let len = self.answer.len();
        let max = MAX_LONG_RESPONSE_BYTES;
        if len > max {
            return Err(ProposeError::TooLarge { len, max });
        }
        Ok(())
    }

    /// As [`Command::encode_timed`], without a time.
    #[cfg(any(test, feature = "fuzz"))]
    pub(crate) fn encode(self) -> EncodedCommand {
        self.encode_timed(0)
    }

    /// Encodes the command for the log. `time_ms` is the proposer's clock, or 0.
    pub(crate) fn encode_timed(self, time_ms: u64) -> EncodedCommand {
        let ops = self.ops.into_iter().map(|op| OpProto {
            kind: Some(match op {
                Op::Put { key, value } => OpKind::Put(PutProto { key, value }),
                Op::Delete { key } => OpKind::Delete(DeleteProto { key }),
                Op::Check { key, expect } => OpKind::Check(CheckProto {
                    key,
                    precondition: Some(match expect {
                        KeyPrecondition::Absent => PreconditionProto::Absent(true),
                        KeyPrecondition::ModIndex(index) => PreconditionProto::ModIndex(index),
                    }),
                }),
                Op::Restore(step) => OpKind::Restore(step_to_proto(step)),
            }),
        });
        let proto = CommandProto {
            format: FORMAT,
            request_id: Bytes::copy_from_slice(&self.request_id),
            seen_at: self.seen_at,
            ops: ops.collect(),
            restores: self.restores,
            lost_puts: self.lost_puts,
            answer: self.answer,
            time_ms,
        };
        EncodedCommand(proto.encode_to_vec().into())
    }

    /// The inverse of [`Command::encode_timed`].
    ///
    /// # Errors
    /// `UnknownFormat` for a newer version's command, otherwise `Malformed` or `Decode`.
    pub(crate) fn decode(encoded: &EncodedCommand) -> Result<Self, CommandError> {
        Self::decode_timed(encoded).map(|(command, _)| command)
    }

    /// As [`Command::decode`], with the proposer's time.
    pub(crate) fn decode_timed(encoded: &EncodedCommand) -> Result<(Self, u64), CommandError> {
        let mut proto = CommandProto::default();
        // Enough for most commands. It avoids reallocations, which matter because every node
        // decodes every command.
        proto.ops.reserve(8);
        proto.merge(encoded.0.clone())?;

        if proto.format != FORMAT {
            return Err(CommandError::UnknownFormat(proto.format));
        }
        // prost drops the fields that it does not know. Applying the rest would make this node's
        // state differ from that of newer nodes.
        if proto.encoded_len() < encoded.0.len() {
            return Err(CommandError::Malformed(
                "unknown operation or field; this node runs an older version than the leader",
            ));
        }

        let request_id = <[u8; 16]>::try_from(&proto.request_id[..])
            .map_err(|_| CommandError::Malformed("the request ID is not 16 bytes"))?;
        let mut ops = Vec::with_capacity(proto.ops.len());
        for op in proto.ops {
            ops.push(op_from_proto(op.kind)?);
        }
        if ops.iter().skip(1).any(|op| matches!(op, Op::Restore(_))) {
            return Err(CommandError::Malformed(
                "a restore step must be the first operation of its command",
            ));
        }

        let command = Self {
            request_id,
            seen_at: proto.seen_at,
            restores: proto.restores,
            lost_puts: proto.lost_puts,
            answer: proto.answer,
            ops,
        };
        Ok((command, proto.time_ms))
    }
}

fn op_from_proto(kind: Option<OpKind>) -> Result<Op, CommandError> {
    Ok(match kind {
        Some(OpKind::Put(PutProto { key, value })) => Op::Put { key, value },
        Some(OpKind::Delete(DeleteProto { key })) => Op::Delete { key },
        Some(OpKind::Check(CheckProto { key, precondition })) => Op::Check {
            key,
            expect: match precondition {
                Some(PreconditionProto::Absent(true)) => KeyPrecondition::Absent,
                Some(PreconditionProto::ModIndex(index)) => KeyPrecondition::ModIndex(index),
                Some(PreconditionProto::Absent(false)) | None => {
                    return Err(CommandError::Malformed("a check has no condition"));
                }
            },
        },
        Some(OpKind::Restore(proto)) => Op::Restore(step_from_proto(proto)?),
        None => {
            return Err(CommandError::Malformed(
                "unknown operation; this node runs an older version than the leader",
            ));
        }
    })
}

fn step_to_proto(step: RestoreStep) -> RestoreProto {
    let (id, step) = match step {
        RestoreStep::Begin { id } => (id, RestoreStepProto::Begin(true)),
        RestoreStep::Chunk { id, seq, rows } => {
            let rows = rows
                .into_iter()
                .map(|(key, value)| PutProto { key, value })
                .collect();
            (id, RestoreStepProto::Chunk(RestoreChunkProto { seq, rows }))
        }
        RestoreStep::Commit {
            id,
            rows,
            checksum,
            puts,
        } => {
            let commit = RestoreCommitProto {
                rows,
                checksum,
                puts,
            };
            (id, RestoreStepProto::Commit(commit))
        }
        RestoreStep::Abort { id } => (id, RestoreStepProto::Abort(true)),
    };
    RestoreProto {
        id: Bytes::copy_from_slice(&id),
        step: Some(step),
    }
}

fn step_from_proto(proto: RestoreProto) -> Result<RestoreStep, CommandError> {
    let id = <[u8; 16]>::try_from(&proto.id[..])
        .map_err(|_| CommandError::Malformed("the restore ID is not 16 bytes"))?;
    Ok(match proto.step {
        Some(RestoreStepProto::Begin(_)) => RestoreStep::Begin { id },
        Some(RestoreStepProto::Chunk(RestoreChunkProto { seq, rows })) => RestoreStep::Chunk {
            id,
            seq,
            rows: rows.into_iter().map(|row| (row.key, row.value)).collect(),
        },
        Some(RestoreStepProto::Commit(commit)) => RestoreStep::Commit {
            id,
            rows: commit.rows,
            checksum: commit.checksum,
            puts: commit.puts,
        },
        Some(RestoreStepProto::Abort(_)) => RestoreStep::Abort { id },
        None => {
            return Err(CommandError::Malformed(
                "unknown restore step; this node runs an older version than the leader",
            ));
        }
    })
}

/// An encoded [`crate::Command`]: encoded once by the proposer, then shared by reference count.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct EncodedCommand(pub(crate) Bytes);

impl EncodedCommand {
    /// The size that limits apply to, which excludes the command's timestamp `time_ms`.
    pub(crate) fn len_without_timestamp(&self, time_ms: u64) -> usize {
        let time = CommandProto {
            time_ms,
            ..CommandProto::default()
        };
        self.0.len().saturating_sub(time.encoded_len())
    }
}

impl fmt::Debug for EncodedCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "command[{}B]", self.0.len())
    }
}

impl fmt::Display for EncodedCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    pub(crate) fn any_op() -> impl Strategy<Value = Op> {
        let bytes = || proptest::collection::vec(any::<u8>(), 0..40).prop_map(Bytes::from);
        prop_oneof![
            (bytes(), bytes()).prop_map(|(key, value)| Op::Put { key, value }),
            bytes().prop_map(|key| Op::Delete { key }),
            (bytes(), any::<Option<u64>>()).prop_map(|(key, index)| Op::Check {
                key,
                expect: index.map_or(KeyPrecondition::Absent, KeyPrecondition::ModIndex),
            }),
        ]
    }

    pub(crate) fn any_step() -> impl Strategy<Value = RestoreStep> {
        let bytes = || proptest::collection::vec(any::<u8>(), 0..40).prop_map(Bytes::from);
        let rows = proptest::collection::vec((bytes(), bytes()), 0..4);
        prop_oneof![
            any::<[u8; 16]>().prop_map(|id| RestoreStep::Begin { id }),
            (any::<[u8; 16]>(), any::<u64>(), rows)
                .prop_map(|(id, seq, rows)| RestoreStep::Chunk { id, seq, rows }),
            any::<([u8; 16], u64, u32, u64)>().prop_map(|(id, rows, checksum, puts)| {
                RestoreStep::Commit {
                    id,
                    rows,
                    checksum,
                    puts,
                }
            }),
            any::<[u8; 16]>().prop_map(|id| RestoreStep::Abort { id }),
        ]
    }

    proptest! {
        #[test]
        fn a_command_survives_encoding(
            request_id: [u8; 16],
            seen_at: u64,
            restores: u64,
            lost_puts: u64,
            answer: Vec<u8>,
            step in proptest::option::of(any_step()),
            ops in proptest::collection::vec(any_op(), 0..6),
        ) {
            let ops = step.into_iter().map(Op::Restore).chain(ops).collect();
            let answer = answer.into();
            let command = Command { request_id, seen_at, restores, lost_puts, answer, ops };
            prop_assert_eq!(&Command::decode(&command.clone().encode()).unwrap(), &command);
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            // Either outcome is fine; the property is that it returns.
            let _ = Command::decode(&EncodedCommand(bytes.into()));
        }
    }

    #[test]
    fn the_time_does_not_count_for_the_size_limit() {
        let plain = Command::default().encode().0.len();
        for time_ms in [0, 1, 1_795_455_635_159, u64::MAX] {
            let timed = Command::default().encode_timed(time_ms);
            assert_eq!(timed.len_without_timestamp(time_ms), plain);
        }
    }

    #[test]
    fn a_newer_format_is_rejected_as_unknown_format() {
        let proto = CommandProto {
            format: FORMAT + 1,
            request_id: Bytes::from_static(&[0; 16]),
            ..CommandProto::default()
        };
        let error = Command::decode(&EncodedCommand(proto.encode_to_vec().into())).unwrap_err();
        assert!(matches!(error, CommandError::UnknownFormat(_)), "{error}");
    }

    #[test]
    fn an_unknown_field_is_refused() {
        let known = Command::default().encode();
        let decode =
            |added: &[u8]| Command::decode(&EncodedCommand([&known.0, added].concat().into()));
        // A deletion of the key `k`.
        assert!(decode(&[0x22, 5, 0x12, 3, 0x0a, 1, b'k']).is_ok());
        // Field 15 with the value 1: in the command, and in that deletion.
        for added in [&[0x78, 1][..], &[0x22, 7, 0x12, 5, 0x0a, 1, b'k', 0x78, 1]] {
            let error = decode(added).unwrap_err().to_string();
            assert!(error.contains("unknown operation or field"), "{error}");
        }
    }

    #[test]
    fn a_restore_step_is_rejected_unless_it_is_the_first_operation() {
        let abort = || Op::Restore(RestoreStep::Abort { id: [1; 16] });
        let command = Command {
            ops: vec![abort(), abort()],
            ..Command::default()
        };
        let error = Command::decode(&command.encode()).unwrap_err();
        assert!(matches!(error, CommandError::Malformed(_)), "{error}");
    }

    #[test]
    fn debug_shows_lengths_only() {
        let key = Bytes::from_static(b"hush-key");
        let value = Bytes::from_static(b"hush-value");
        let command = Command {
            ops: vec![
                Op::Restore(RestoreStep::Chunk {
                    id: [0; 16],
                    seq: 0,
                    rows: vec![(key.clone(), value.clone())],
                }),
                Op::Put { key, value },
            ],
            answer: Bytes::from_static(b"hush-answer"),
            ..Command::default()
        };
        let applied = Applied {
            index: 1,
            outcome: ApplyOutcome::Applied,
            first_answer: Some(command.answer.clone()),
        };
        let texts = [
            format!("{applied:?}"),
            format!("{command:?}"),
            format!("{:?}", command.clone().encode()),
            format!("{}", command.encode()),
        ];
        for text in texts {
            assert!(!text.contains("hush"), "{text}");
        }
    }
}
