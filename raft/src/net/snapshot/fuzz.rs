//! The messages of a snapshot transfer, for the fuzz target of frames.
#![allow(clippy::unwrap_used, reason = "a panic is how a target reports")]

use std::path::Path;

use prost::Message as _;

use super::{
    Answer, File, Frame, Have, HaveFile, Kind, Meta, Offer, OfferProto, Push, PushMessage, Take,
    answer_frame, answer_of, push_frame,
};
use crate::types::{StoredMembership, Vote, fuzz::membership, log_id};

pub(in crate::net) fn frames() -> [Frame; 3] {
    let last = Some(log_id(1, 1, 2));
    let file = |name: &str| File {
        name: name.to_owned(),
        size: 16,
    };
    let offer = Offer {
        vote: Vote::new_committed(1, 1),
        meta: Meta {
            last_log_id: last,
            last_membership: StoredMembership::new(last, membership()),
        },
        files: ["CURRENT", "000012.sst", "MANIFEST-000011"]
            .map(file)
            .into(),
    };
    let files = vec![HaveFile {
        position: 1,
        digest: vec![1; 32],
    }];
    [
        push_frame(Push::Offer((&offer).into())),
        push_frame(Push::Take(Take { reuse: vec![1] })),
        answer_frame(Answer::Have(Have { files })),
    ]
}

/// An accepted offer survives encoding, and names no file outside its directory.
pub(in crate::net) fn message(frame: Frame) -> Option<()> {
    if frame.kind == Kind::SnapshotReply {
        return answer_of(frame).ok().map(drop);
    }
    if let Push::Offer(offer) = PushMessage::decode(frame.body).ok()?.push? {
        let offer = Offer::try_from(offer).ok()?;
        assert_eq!(Offer::try_from(OfferProto::from(&offer)).unwrap(), offer);
        for File { name, .. } in &offer.files {
            assert_eq!(Path::new(name).file_name().unwrap(), name.as_str());
        }
    }
    Some(())
}
