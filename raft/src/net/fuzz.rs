//! Fuzz targets for what a peer sends.
#![allow(clippy::unwrap_used, reason = "a panic is how a target reports")]

use bytes::{Bytes, BytesMut};
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use prost::Message;
use tokio_util::codec::{Decoder as _, Encoder as _};

use super::{
    frame::{Frame, FrameCodec, Kind},
    peer::frame,
    snapshot,
    wire::{
        self, Append, AppendReply, Call, CallMessage, Hello, PollCheck, ProposeCall, ProposeReply,
        Proposed, Reply, ReplyMessage, Report, TransferReply, TransferResult, Welcome,
    },
};
use crate::types::{
    AppendRequest, AppendResult, TypeConfig, Vote,
    command::Encoded,
    fuzz::{Parser, check_command, check_entry, commands, entries},
    log_id,
};

const KINDS: [Kind; 8] = [
    Kind::Hello,
    Kind::Welcome,
    Kind::Append,
    Kind::AppendReply,
    Kind::Call,
    Kind::Reply,
    Kind::Snapshot,
    Kind::SnapshotReply,
];

pub(crate) const PARSERS: &[Parser] = &[
    (stream_seeds, stream),
    (body_seeds, body),
    (
        || commands().iter().map(|it| it.0.to_vec()).collect(),
        |input| check_command(&Encoded(Bytes::copy_from_slice(input))),
    ),
];

fn frames() -> Vec<Frame> {
    let (vote, last) = (Vote::new_committed(1, 1), Some(log_id(1, 1, 2)));
    let append = Append::from(&AppendRequest {
        vote,
        prev_log_id: None,
        entries: entries(),
        leader_commit: last,
    });
    let matched: AppendResult = Ok(last);
    let transferred: TransferResult = Ok(());
    let hello = Hello {
        protocol: wire::PROTOCOL,
        cluster_id: vec![1; 16],
        from: 1,
        to: 2,
        purpose: 2,
        ..Hello::default()
    };
    let welcome = Welcome {
        report: Some(Report::default()),
        ..Welcome::default()
    };
    let calls = [
        Call::Append(append.clone()),
        Call::Vote(
            (&VoteRequest::<TypeConfig> {
                vote,
                last_log_id: last,
                leadership_transfer: true,
            })
                .into(),
        ),
        Call::Transfer((&TransferLeaderRequest::<TypeConfig>::new(vote, 2, last)).into()),
        Call::Propose(ProposeCall {
            command: commands().swap_remove(0).0,
            wait_ms: 5,
        }),
        Call::PollCheck(PollCheck::default()),
    ];
    let replies = [
        Reply::Vote(
            (&VoteResponse::<TypeConfig> {
                vote,
                vote_granted: true,
                last_log_id: last,
            })
                .into(),
        ),
        Reply::Transfer(TransferReply::from(&transferred)),
        Reply::Proposed(ProposeReply {
            outcome: Some(Proposed::Applied(2)),
            first_answer: Some("a".into()),
        }),
    ];
    let mut frames = vec![
        frame(Kind::Hello, &hello),
        frame(Kind::Welcome, &welcome),
        frame(Kind::Append, &append),
        frame(Kind::AppendReply, &AppendReply::from(&matched)),
    ];
    frames.extend(calls.map(|call| frame(Kind::Call, &CallMessage { call: Some(call) })));
    frames.extend(replies.map(|reply| frame(Kind::Reply, &ReplyMessage { reply: Some(reply) })));
    frames.extend(snapshot::fuzz::frames());
    frames
}

fn encoded(frames: &[Frame]) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    for frame in frames {
        FrameCodec.encode(frame.clone(), &mut bytes).unwrap();
    }
    bytes.to_vec()
}

fn stream_seeds() -> Vec<Vec<u8>> {
    frames().chunks(2).map(encoded).collect()
}

/// The frames before the first error, when the bytes arrive `step` at a time.
fn received(input: &[u8], step: usize) -> Vec<Frame> {
    let (mut buffer, mut frames) = (BytesMut::new(), Vec::new());
    for piece in input.chunks(step) {
        buffer.extend_from_slice(piece);
        while let Some(decoded) = FrameCodec.decode(&mut buffer).transpose() {
            match decoded {
                Ok(frame) => frames.push(frame),
                Err(_) => return frames,
            }
        }
    }
    frames
}

/// Frames do not depend on how the bytes arrive, and encode to the same bytes.
fn stream(input: &[u8]) -> bool {
    let frames = received(input, usize::MAX);
    assert_eq!(received(input, 13), frames);
    let again = encoded(&frames);
    assert!(input.starts_with(&again));
    frames.into_iter().all(|frame| message(frame).is_some()) && again == input
}

fn body_seeds() -> Vec<Vec<u8>> {
    let seed = |frame: Frame| {
        let kind = (0_u8..).zip(KINDS).find(|(_, kind)| *kind == frame.kind);
        [&[kind.unwrap().0], &frame.body[..]].concat()
    };
    frames().into_iter().map(seed).collect()
}

/// `index into KINDS | body`, so that a mutation need not fit the frame's length.
fn body(input: &[u8]) -> bool {
    let frame = input.split_first().and_then(|(kind, body)| {
        let kind = *KINDS.get(usize::from(*kind))?;
        Some(Frame {
            kind,
            flags: 0,
            seq: 0,
            body: Bytes::copy_from_slice(body),
        })
    });
    frame.and_then(message).is_some()
}

/// Decodes and converts a message as its receiver does.
fn message(frame: Frame) -> Option<()> {
    match frame.kind {
        Kind::Hello => decode::<Hello>(frame).map(drop),
        Kind::Welcome => decode::<Welcome>(frame).map(drop),
        Kind::Append => append(decode(frame)?),
        Kind::AppendReply => decode::<AppendReply>(frame)?.into_result().ok().map(drop),
        Kind::Call => call(decode::<CallMessage>(frame)?.call?),
        Kind::Reply => reply(decode::<ReplyMessage>(frame)?.reply?),
        Kind::Snapshot | Kind::SnapshotReply => snapshot::fuzz::message(frame),
        Kind::SnapshotData => Some(()),
    }
}

/// A message that decodes survives encoding.
fn decode<M: Message + Default + PartialEq>(frame: Frame) -> Option<M> {
    let message = M::decode(frame.body).ok()?;
    assert!(M::decode(message.encode_to_vec().as_slice()).unwrap() == message);
    Some(message)
}

fn append(message: Append) -> Option<()> {
    let request = AppendRequest::try_from(message).ok()?;
    request.entries.iter().for_each(check_entry);
    wire::is_contiguous(&request).then_some(())
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the others need no conversion"
)]
fn call(call: Call) -> Option<()> {
    match call {
        Call::Append(message) => append(message),
        Call::Vote(call) | Call::PreVote(call) => {
            VoteRequest::<TypeConfig>::try_from(call).ok().map(drop)
        }
        Call::Transfer(call) => TransferLeaderRequest::<TypeConfig>::try_from(call)
            .ok()
            .map(drop),
        Call::Propose(call) => check_command(&Encoded(call.command)).then_some(()),
        _ => Some(()),
    }
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the others need no conversion"
)]
fn reply(reply: Reply) -> Option<()> {
    match reply {
        Reply::Append(reply) => reply.into_result().ok().map(drop),
        Reply::Vote(reply) => VoteResponse::<TypeConfig>::try_from(reply).ok().map(drop),
        Reply::Transfer(reply) => TransferResult::try_from(reply).ok().map(drop),
        _ => Some(()),
    }
}
