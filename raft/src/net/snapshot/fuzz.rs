//! The messages of a snapshot transfer, for the fuzz target of frames.
#![allow(clippy::unwrap_used, reason = "a panic is how a target reports")]

use std::path::Path;

use prost::Message as _;

use super::{
    ExistingFile, ExistingFiles, Frame, FrameKind, OfferedFile, RaftSnapshotMeta, ReusedFiles,
    SnapshotOffer, SnapshotOfferProto, SnapshotPush, SnapshotPushMessage, SnapshotReply,
    decode_reply, push_frame, reply_frame,
};
use crate::types::{StoredMembership, Vote, fuzz::sample_membership, log_id};

pub(in crate::net) fn seed_frames() -> [Frame; 3] {
    let last = Some(log_id(1, 1, 2));
    let file = |name: &str| OfferedFile {
        name: name.to_owned(),
        size: 16,
    };
    let offer = SnapshotOffer {
        vote: Vote::new_committed(1, 1),
        meta: RaftSnapshotMeta {
            last_log_id: last,
            last_membership: StoredMembership::new(last, sample_membership()),
        },
        files: ["CURRENT", "000012.sst", "MANIFEST-000011"]
            .map(file)
            .into(),
    };
    let files = vec![ExistingFile {
        position: 1,
        digest: vec![1; 32],
    }];
    [
        push_frame(SnapshotPush::Offer((&offer).into())),
        push_frame(SnapshotPush::Reuse(ReusedFiles { reuse: vec![1] })),
        reply_frame(SnapshotReply::Existing(ExistingFiles { files })),
    ]
}

/// Checks that an accepted offer survives an encoding round trip, and names no file outside its
/// directory.
pub(in crate::net) fn check_message(frame: Frame) -> Option<()> {
    if frame.kind == FrameKind::SnapshotReply {
        return decode_reply(frame).ok().map(drop);
    }
    if let SnapshotPush::Offer(offer) = SnapshotPushMessage::decode(frame.body).ok()?.push? {
        let offer = SnapshotOffer::try_from(offer).ok()?;
        assert_eq!(
            SnapshotOffer::try_from(SnapshotOfferProto::from(&offer)).unwrap(),
            offer
        );
        for OfferedFile { name, .. } in &offer.files {
            assert_eq!(Path::new(name).file_name().unwrap(), name.as_str());
        }
    }
    Some(())
}
