//! Fuzz targets for `deploy/fuzz`: valid inputs, and what must hold for any other.

pub use crate::types::fuzz::RaftFuzzTarget;

/// Frames between nodes, and the messages and commands in them.
pub const FRAMES: &[RaftFuzzTarget] = crate::net::fuzz::PARSERS;
/// Segment files of the log.
pub const SEGMENTS: &[RaftFuzzTarget] = crate::disk::log::fuzz::PARSERS;

#[test]
fn every_parser_accepts_its_seeds() {
    for (parser, (seeds, check)) in [FRAMES, SEGMENTS].concat().into_iter().enumerate() {
        for (at, seed) in seeds().iter().enumerate() {
            assert!(check(seed), "parser {parser}, seed {at}");
        }
    }
}
