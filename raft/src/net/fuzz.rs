//! Fuzz targets for what a peer sends.
#![allow(clippy::unwrap_used, reason = "a panic is how a target reports")]

use bytes::{Bytes, BytesMut};
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use prost::Message;
use tokio_util::codec::{Decoder as _, Encoder as _};

use super::{
    frame::{Frame, FrameCodec, FrameKind},
    peer::message_frame,
    snapshot,
    wire::{
        self, AppendCall, AppendReply, Hello, HelloReply, PeerCall, PeerCallMessage,
        PeerRecoveryReport, PeerReply, PeerReplyMessage, PollIntegrityCheckCall, ProposeCall,
        ProposeOutcome, ProposeReply, TransferReply, TransferResult,
    },
};
use crate::types::{
    AppendRequest, AppendResult, TypeConfig, Vote,
    command::EncodedCommand,
    fuzz::{RaftFuzzTarget, check_command, check_entry, sample_commands, sample_entries},
    log_id,
};

const KINDS: [FrameKind; 8] = [
    FrameKind::Hello,
    FrameKind::Welcome,
    FrameKind::Append,
    FrameKind::AppendReply,
    FrameKind::Call,
    FrameKind::Reply,
    FrameKind::Snapshot,
    FrameKind::SnapshotReply,
];

pub(crate) const PARSERS: &[RaftFuzzTarget] = &[
    (stream_seeds, fuzz_stream),
    (body_seeds, fuzz_body),
    (
        || sample_commands().iter().map(|it| it.0.to_vec()).collect(),
        |input| check_command(&EncodedCommand(Bytes::copy_from_slice(input))),
    ),
];

fn seed_frames() -> Vec<Frame> {
    let vote = Vote::new_committed(1, 1);
    let last = Some(log_id(1, 1, 2));
    let append = AppendCall::from(&AppendRequest {
        vote,
        prev_log_id: None,
        entries: sample_entries(),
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
    let hello_reply = HelloReply {
        report: Some(PeerRecoveryReport::default()),
        ..HelloReply::default()
    };

    let calls = [
        PeerCall::Append(append.clone()),
        PeerCall::Vote(
            (&VoteRequest::<TypeConfig> {
                vote,
                last_log_id: last,
                leadership_transfer_from: Some(vote),
            })
                .into(),
        ),
        PeerCall::Transfer((&TransferLeaderRequest::<TypeConfig>::new(vote, 2, last)).into()),
        PeerCall::Propose(ProposeCall {
            command: sample_commands().swap_remove(0).0,
            wait_ms: 5,
        }),
        PeerCall::PollCheck(PollIntegrityCheckCall::default()),
    ];

    let replies = [
        PeerReply::Vote(
            (&VoteResponse::<TypeConfig> {
                vote,
                vote_granted: true,
                last_log_id: last,
            })
                .into(),
        ),
        PeerReply::Transfer(TransferReply::from(&transferred)),
        PeerReply::Proposed(ProposeReply {
            outcome: Some(ProposeOutcome::Applied(2)),
            original_response: Some("a".into()),
        }),
    ];

    let mut frames = vec![
        message_frame(FrameKind::Hello, &hello),
        message_frame(FrameKind::Welcome, &hello_reply),
        message_frame(FrameKind::Append, &append),
        message_frame(FrameKind::AppendReply, &AppendReply::from(&matched)),
    ];
    frames.extend(
        calls.map(|call| message_frame(FrameKind::Call, &PeerCallMessage { call: Some(call) })),
    );
    frames
        .extend(replies.map(|reply| {
            message_frame(FrameKind::Reply, &PeerReplyMessage { reply: Some(reply) })
        }));
    frames.extend(snapshot::fuzz::seed_frames());
    frames
}

fn encode_frames(frames: &[Frame]) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    for frame in frames {
        FrameCodec.encode(frame.clone(), &mut bytes).unwrap();
    }
    bytes.to_vec()
}

fn stream_seeds() -> Vec<Vec<u8>> {
    seed_frames().chunks(2).map(encode_frames).collect()
}

/// The frames before the first error, when the bytes arrive `chunk_size` at a time.
fn decode_in_chunks(input: &[u8], chunk_size: usize) -> Vec<Frame> {
    let mut buffer = BytesMut::new();
    let mut frames = Vec::new();
    for piece in input.chunks(chunk_size) {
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

/// Checks that the frames do not depend on how the bytes arrive, and that they encode to the same
/// bytes.
fn fuzz_stream(input: &[u8]) -> bool {
    let frames = decode_in_chunks(input, usize::MAX);
    assert_eq!(decode_in_chunks(input, 13), frames);
    let reencoded = encode_frames(&frames);
    assert!(input.starts_with(&reencoded));
    frames
        .into_iter()
        .all(|frame| check_message(frame).is_some())
        && reencoded == input
}

fn body_seeds() -> Vec<Vec<u8>> {
    let seed = |frame: Frame| {
        let kind = (0_u8..).zip(KINDS).find(|(_, kind)| *kind == frame.kind);
        [&[kind.unwrap().0], &frame.body[..]].concat()
    };
    seed_frames().into_iter().map(seed).collect()
}

/// The input is `index into KINDS | body`, so that a mutation need not match a frame's length
/// field.
fn fuzz_body(input: &[u8]) -> bool {
    let frame = input.split_first().and_then(|(kind, body)| {
        let kind = *KINDS.get(usize::from(*kind))?;
        Some(Frame {
            kind,
            flags: 0,
            seq: 0,
            body: Bytes::copy_from_slice(body),
        })
    });
    frame.and_then(check_message).is_some()
}

/// Decodes and converts a message as its receiver does.
fn check_message(frame: Frame) -> Option<()> {
    match frame.kind {
        FrameKind::Hello => decode_round_trip::<Hello>(frame).map(drop),
        FrameKind::Welcome => decode_round_trip::<HelloReply>(frame).map(drop),
        FrameKind::Append => check_append(decode_round_trip(frame)?),
        FrameKind::AppendReply => decode_round_trip::<AppendReply>(frame)?
            .into_result()
            .ok()
            .map(drop),
        FrameKind::Call => check_call(decode_round_trip::<PeerCallMessage>(frame)?.call?),
        FrameKind::Reply => check_reply(decode_round_trip::<PeerReplyMessage>(frame)?.reply?),
        FrameKind::Snapshot | FrameKind::SnapshotReply => snapshot::fuzz::check_message(frame),
        FrameKind::SnapshotData => Some(()),
    }
}

/// Decodes a message, and checks that it survives an encoding round trip.
fn decode_round_trip<M: Message + Default + PartialEq>(frame: Frame) -> Option<M> {
    let message = M::decode(frame.body).ok()?;
    assert!(M::decode(message.encode_to_vec().as_slice()).unwrap() == message);
    Some(message)
}

fn check_append(message: AppendCall) -> Option<()> {
    let request = AppendRequest::try_from(message).ok()?;
    request.entries.iter().for_each(check_entry);
    wire::is_contiguous(&request).then_some(())
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the others need no conversion"
)]
fn check_call(call: PeerCall) -> Option<()> {
    match call {
        PeerCall::Append(message) => check_append(message),
        PeerCall::Vote(call) | PeerCall::PreVote(call) => call.into_request(None).ok().map(drop),
        PeerCall::Transfer(call) => TransferLeaderRequest::<TypeConfig>::try_from(call)
            .ok()
            .map(drop),
        PeerCall::Propose(call) => check_command(&EncodedCommand(call.command)).then_some(()),
        _ => Some(()),
    }
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the others need no conversion"
)]
fn check_reply(reply: PeerReply) -> Option<()> {
    match reply {
        PeerReply::Append(reply) => reply.into_result().ok().map(drop),
        PeerReply::Vote(reply) => VoteResponse::<TypeConfig>::try_from(reply).ok().map(drop),
        PeerReply::Transfer(reply) => TransferResult::try_from(reply).ok().map(drop),
        _ => Some(()),
    }
}
