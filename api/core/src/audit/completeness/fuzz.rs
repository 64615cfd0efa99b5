//! Fuzz target for collected logs.

use strongroom_responses::audit::{AuditHead, AuditHeadsResponse, AuditRun};

use super::{CompletenessScope, LogFindingKind, LogScan};
use crate::audit::{chain::ChainLink, hash::hex_as_str};

const TIME: &str = "2027-01-01T00:00:00Z";

/// The lines of a log, and a run that has a head for its first and its last.
fn written() -> (Vec<Vec<u8>>, AuditRun) {
    let (mut lines, mut run) = (Vec::new(), AuditRun::default());
    let mut link = ChainLink::GENESIS;
    for is_head in [true, false, false, true] {
        let mut line = Vec::new();
        link = link.append(format!(r#"{{"time":"{TIME}"}}"#).as_bytes(), &mut line);
        lines.push(line);
        run.heads.extend(is_head.then(|| AuditHead {
            number: link.number,
            hash: hex_as_str(&link.hash).to_owned(),
            time: TIME.to_owned(),
        }));
    }
    (lines, run)
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    vec![written().0.concat()]
}

/// Asserts that a file passes only if it has every line that was written. Returns whether it does.
pub(crate) fn check(input: &[u8]) -> bool {
    let (lines, run) = written();
    let mut scan = LogScan::new(AuditHeadsResponse {
        runs: vec![run],
        ..AuditHeadsResponse::default()
    });
    assert!(scan.read("input", input).is_ok());
    let worst = scan.compare(&CompletenessScope::default()).worst();
    let passes = worst.is_none_or(|kind| kind == LogFindingKind::Unconfirmed);
    let has = |line: &Vec<u8>| memchr::memmem::find(input, line.trim_ascii_end()).is_some();
    assert!(!passes || lines.iter().all(has));
    passes
}
