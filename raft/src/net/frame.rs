//! Frames on a connection between nodes:
//! `length u32 BE | kind u8 | flags u8 | zero u16 | seq u64 BE | body`.
//!
//! `length` counts all bytes that follow it. Bodies are prost messages ([`super::wire`]), or bytes
//! of a file.
//!
//! Invariants
//! - A frame above [`MAX_FRAME`] is refused from its length field alone: a peer cannot make this
//!   node allocate more for one frame.
//! - Decoding consumes only whole frames, so a cancelled read loses nothing.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio_util::codec::{Decoder, Encoder};

/// Maximum size of a frame in bytes, without its length field.
pub(crate) const MAX_FRAME: usize = 8 << 20;
const LENGTH_PREFIX_BYTES: usize = 4;
const HEADER_BYTES: usize = 12;

/// The type of a frame's body. The numbers on the wire are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrameKind {
    /// First frame of the dialing side: a `Hello`.
    Hello,
    /// First frame of the accepting side: a `HelloReply`, which may be a refusal.
    Welcome,
    /// Request on an append connection.
    Append,
    /// Response to an `Append`, in request order.
    AppendReply,
    /// Request on a control connection.
    Call,
    /// Response to a `Call`, in any order, with the same `seq`.
    Reply,
    /// From the sender of a snapshot.
    Snapshot,
    /// Raw bytes of a snapshot file; not a prost message.
    SnapshotData,
    /// From the receiver of a snapshot.
    SnapshotReply,
}

impl FrameKind {
    fn to_u8(self) -> u8 {
        match self {
            Self::Hello => 1,
            Self::Welcome => 2,
            Self::Append => 10,
            Self::AppendReply => 11,
            Self::Call => 20,
            Self::Reply => 21,
            Self::Snapshot => 30,
            Self::SnapshotData => 31,
            Self::SnapshotReply => 32,
        }
    }

    fn from_u8(number: u8) -> Option<Self> {
        let all = [
            Self::Hello,
            Self::Welcome,
            Self::Append,
            Self::AppendReply,
            Self::Call,
            Self::Reply,
            Self::Snapshot,
            Self::SnapshotData,
            Self::SnapshotReply,
        ];
        all.into_iter().find(|kind| kind.to_u8() == number)
    }
}

/// Marks the first [`FrameKind::Append`] of a new session, one stream of append requests
/// (`append.rs`). The remaining requests of the previous session get no response.
pub(crate) const FLAG_SESSION_START: u8 = 1;

/// One frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) kind: FrameKind,
    pub(crate) flags: u8,
    /// Sequence number that matches a response to its request; 0 in a handshake or a snapshot
    /// transfer.
    pub(crate) seq: u64,
    pub(crate) body: Bytes,
}

/// Splits a byte stream into frames, and writes frames to one.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FrameCodec;

impl Decoder for FrameCodec {
    type Item = Frame;
    type Error = io::Error;

    fn decode(&mut self, src: &mut BytesMut) -> io::Result<Option<Frame>> {
        let Some(length) = src.first_chunk::<LENGTH_PREFIX_BYTES>() else {
            return Ok(None);
        };
        // A length that overflows `usize` is above the limit too, so saturating rejects it.
        let length = usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX);
        if !(HEADER_BYTES..=MAX_FRAME).contains(&length) {
            return Err(invalid_data(format!(
                "invalid frame length: {length} bytes"
            )));
        }

        if src.len() < LENGTH_PREFIX_BYTES + length {
            src.reserve(LENGTH_PREFIX_BYTES + length - src.len());
            return Ok(None);
        }

        let mut frame = src.split_to(LENGTH_PREFIX_BYTES + length).freeze();
        frame.advance(LENGTH_PREFIX_BYTES);
        let (kind, flags, zero, seq) = (
            frame.get_u8(),
            frame.get_u8(),
            frame.get_u16(),
            frame.get_u64(),
        );
        let Some(kind) = FrameKind::from_u8(kind) else {
            return Err(invalid_data(format!("unknown frame type {kind}")));
        };
        if zero != 0 {
            return Err(invalid_data("malformed frame header".to_owned()));
        }

        Ok(Some(Frame {
            kind,
            flags,
            seq,
            body: frame,
        }))
    }
}

impl Encoder<Frame> for FrameCodec {
    type Error = io::Error;

    fn encode(&mut self, frame: Frame, dst: &mut BytesMut) -> io::Result<()> {
        write_header(frame.kind, frame.flags, frame.seq, frame.body.len(), dst)?;
        dst.extend_from_slice(&frame.body);
        Ok(())
    }
}

/// Appends a frame header to `dst`, and reserves space for the `body_len` bytes that must follow.
pub(crate) fn write_header(
    kind: FrameKind,
    flags: u8,
    seq: u64,
    body_len: usize,
    dst: &mut BytesMut,
) -> io::Result<()> {
    let length = HEADER_BYTES + body_len;
    let Some(prefix) = u32::try_from(length).ok().filter(|_| length <= MAX_FRAME) else {
        return Err(invalid_data(format!(
            "invalid frame length: {length} bytes"
        )));
    };
    dst.reserve(LENGTH_PREFIX_BYTES + length);
    dst.put_u32(prefix);
    dst.put_u8(kind.to_u8());
    dst.put_u8(flags);
    dst.put_u16(0);
    dst.put_u64(seq);
    Ok(())
}

fn invalid_data(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn any_frame() -> impl Strategy<Value = Frame> {
        let kind = prop_oneof![
            Just(FrameKind::Hello),
            Just(FrameKind::Append),
            Just(FrameKind::Call),
            Just(FrameKind::Reply)
        ];
        (
            kind,
            any::<(u8, u64)>(),
            proptest::collection::vec(any::<u8>(), 0..300),
        )
            .prop_map(|(kind, (flags, seq), body)| Frame {
                kind,
                flags,
                seq,
                body: body.into(),
            })
    }

    proptest! {
        #[test]
        fn frames_survive_any_fragmentation(
            frames in proptest::collection::vec(any_frame(), 1..4),
            step in 1usize..64,
        ) {
            let mut wire = BytesMut::new();
            for frame in &frames {
                FrameCodec.encode(frame.clone(), &mut wire).unwrap();
            }
            let mut received = BytesMut::new();
            let mut decoded = Vec::new();
            for piece in wire.chunks(step) {
                received.extend_from_slice(piece);
                while let Some(frame) = FrameCodec.decode(&mut received).unwrap() {
                    decoded.push(frame);
                }
            }
            prop_assert_eq!(decoded, frames);
            prop_assert!(received.is_empty());
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let mut src = BytesMut::from(&bytes[..]);
            while let Ok(Some(_)) = FrameCodec.decode(&mut src) {}
        }
    }

    #[test]
    fn an_invalid_length_or_header_is_refused() {
        for (header, why) in [
            (&[0xff, 0xff, 0xff, 0xff][..], "too long"),
            (&[0, 0, 0, 11], "too short"),
            (
                &[0, 0, 0, 12, 99, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0],
                "unknown kind",
            ),
            (
                &[0, 0, 0, 12, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0],
                "not zero",
            ),
        ] {
            let mut src = BytesMut::from(header);
            assert!(FrameCodec.decode(&mut src).is_err(), "{why}");
        }
        let huge = Frame {
            kind: FrameKind::Append,
            flags: 0,
            seq: 0,
            body: vec![0; MAX_FRAME].into(),
        };
        assert!(FrameCodec.encode(huge, &mut BytesMut::new()).is_err());
    }
}
