//! Decides whether a promotion without `force` may proceed.
//!
//! Invariants
//! - It proceeds only if this cluster has the primary's last change, or nothing more can be
//!   received.
//! - A serving primary is asked to step aside only by a secondary that has stored every change from
//!   before the request.

use std::time::Duration;

use super::{
    links::Uplink,
    probe::Primary,
    wire::{HEARTBEAT, Point},
};

/// What a secondary knows at one moment of a promotion.
pub(super) struct Situation<'s> {
    pub(super) primary: &'s Primary,
    pub(super) position: &'s Point,
    pub(super) link: &'s Uplink,
    pub(super) is_superseded: bool,
    /// When the request began, milliseconds since the Unix epoch.
    pub(super) began_ms: u64,
    pub(super) now_ms: u64,
}

#[derive(Debug, PartialEq)]
pub(super) enum Step {
    Promote,
    /// Ask the primary to step aside.
    Displace,
    Wait(Obstacle),
    Refuse(Obstacle),
}

/// Why a promotion would lose writes. Each text ends with the remedy.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum Obstacle {
    #[error(
        "another cluster has been promoted, and may have writes that this one lacks; use update-primary to follow it, and wait until \
         the status has promotable=true"
    )]
    Superseded,
    #[error(
        "the primary is running, and may have writes that this cluster lacks ({0}); give this cluster a new activation token at \
         update-primary"
    )]
    Rejected(String),
    #[error(
        "the primary is running, and may have writes that this cluster lacks ({0}); repair or stop the primary, and try again"
    )]
    PrimaryFailing(String),
    #[error(
        "the primary serves clients, and this cluster has not caught up with it; try again when the status has the state stream-wals \
         and a low lag_ms"
    )]
    Behind,
    #[error("the demoted primary has changes that this cluster lacks; try again")]
    NotDrained,
    #[error("the primary's changes are still being received; try again")]
    Receiving,
}

impl Obstacle {
    /// The error message. `last_error` is the stream's, and `outcome` is appended.
    pub(super) fn refusal(&self, last_error: &str, outcome: &str) -> String {
        let cause = match last_error {
            "" => String::new(),
            error => format!(". Replication reports: {error}"),
        };
        format!("{self}, or set force=true to lose the missing writes{cause}{outcome}")
    }
}

impl Situation<'_> {
    pub(super) fn next_step(&self) -> Step {
        let position = (&self.position.timeline, self.position.index);
        if self.is_superseded {
            return match self.primary {
                // The primary's data may be about to arrive.
                Primary::Serving | Primary::Demoted(_) => Step::Wait(Obstacle::Superseded),
                Primary::Refusing(_) | Primary::Failing(_) | Primary::Unreachable => {
                    Step::Refuse(Obstacle::Superseded)
                }
            };
        }
        match self.primary {
            Primary::Serving if self.has_caught_up() => Step::Displace,
            Primary::Serving => Step::Wait(Obstacle::Behind),
            // A final position may be that of an earlier demotion, which the primary has undone
            // since.
            Primary::Demoted(end) if (&end.timeline, end.index) == position => Step::Promote,
            Primary::Demoted(_) => Step::Wait(Obstacle::NotDrained),
            Primary::Refusing(why) => Step::Refuse(Obstacle::Rejected(why.clone())),
            Primary::Failing(why) => Step::Wait(Obstacle::PrimaryFailing(why.clone())),
            Primary::Unreachable if !self.position.is_final && self.is_receiving() => {
                Step::Wait(Obstacle::Receiving)
            }
            Primary::Unreachable => Step::Promote,
        }
    }

    /// Whether the stream works, and has passed the beginning of the request by the clocks of both
    /// clusters.
    fn has_caught_up(&self) -> bool {
        let link = self.link;
        let reached = link.reached.as_ref();
        link.is_connected
            && link.error.is_empty()
            && link.copied_rows.is_none()
            && reached.is_some_and(|(point, at_ms)| point.time_ms.min(*at_ms) > self.began_ms)
    }

    /// Whether changes may still arrive, as from the socket's buffer after the primary has crashed.
    fn is_receiving(&self) -> bool {
        let link = self.link;
        // Not from before the request: this node may have been frozen.
        let waited_ms = link.waiting_since_ms.map_or(0, |since_ms| {
            self.now_ms.saturating_sub(since_ms.max(self.began_ms))
        });
        link.is_connected && (link.is_demoted || Duration::from_millis(waited_ms) < 2 * HEARTBEAT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEGAN_MS: u64 = 10_000;

    fn point(timeline: &str, index: u64) -> Point {
        Point {
            timeline: timeline.to_owned(),
            index,
            ..Point::default()
        }
    }

    /// A link that has stored, at `at_ms`, the primary's changes until `time_ms`.
    fn streaming(time_ms: u64, at_ms: u64) -> Uplink {
        let reached = Point {
            time_ms,
            ..point("a", 7)
        };
        Uplink {
            is_connected: true,
            reached: Some((reached, at_ms)),
            ..Uplink::default()
        }
    }

    fn step(primary: &Primary, link: &Uplink, is_superseded: bool, now_ms: u64) -> Step {
        let situation = Situation {
            primary,
            position: &point("a", 7),
            link,
            is_superseded,
            began_ms: BEGAN_MS,
            now_ms,
        };
        situation.next_step()
    }

    #[test]
    fn a_serving_primary_is_displaced_only_by_a_secondary_that_has_caught_up() {
        let current = streaming(10_100, 10_200);
        let serving = |link: &Uplink| step(&Primary::Serving, link, false, 11_000);
        assert_eq!(serving(&current), Step::Displace);
        let changed = |change: fn(&mut Uplink)| {
            let mut link = current.clone();
            change(&mut link);
            link
        };
        for (case, link) in [
            ("a backlog", streaming(9_000, 10_200)),
            ("a clock that is ahead", streaming(20_000, 9_900)),
            ("nothing stored", changed(|it| it.reached = None)),
            ("closed", changed(|it| it.is_connected = false)),
            ("stalled", changed(|it| it.error.push_str("no HSM"))),
            ("a full copy", changed(|it| it.copied_rows = Some(0))),
        ] {
            assert_eq!(serving(&link), Step::Wait(Obstacle::Behind), "{case}");
        }
    }

    #[test]
    fn a_primary_that_responds_must_confirm_the_position() {
        let demoted = |timeline, index| Primary::Demoted(point(timeline, index));
        let why = || "why".to_owned();
        for (primary, expected) in [
            (demoted("a", 7), Step::Promote),
            (demoted("a", 8), Step::Wait(Obstacle::NotDrained)),
            (demoted("b", 7), Step::Wait(Obstacle::NotDrained)),
            (
                Primary::Refusing(why()),
                Step::Refuse(Obstacle::Rejected(why())),
            ),
            (
                Primary::Failing(why()),
                Step::Wait(Obstacle::PrimaryFailing(why())),
            ),
        ] {
            assert_eq!(step(&primary, &Uplink::default(), false, 11_000), expected);
        }
    }

    #[test]
    fn a_superseded_cluster_never_proceeds() {
        let link = streaming(10_100, 10_200);
        for primary in [Primary::Serving, Primary::Demoted(point("a", 7))] {
            let step = step(&primary, &link, true, 11_000);
            assert_eq!(step, Step::Wait(Obstacle::Superseded));
        }
        let step = step(&Primary::Unreachable, &link, true, 11_000);
        assert_eq!(step, Step::Refuse(Obstacle::Superseded));
    }

    #[test]
    fn only_a_closed_or_silent_stream_is_not_waited_for() {
        for (case, is_connected, is_demoted, waiting_since_ms, now_ms, waits) in [
            ("closed", false, false, None, 10_000, false),
            ("a slow write", true, false, None, 15_000, true),
            ("between messages", true, false, Some(14_000), 15_000, true),
            ("after a freeze", true, false, Some(1), 10_010, true),
            ("a partition", true, false, Some(1), 13_000, false),
            ("known to be demoted", true, true, Some(1), 13_000, true),
        ] {
            let link = Uplink {
                is_connected,
                is_demoted,
                waiting_since_ms,
                ..Uplink::default()
            };
            let step = step(&Primary::Unreachable, &link, false, now_ms);
            assert_eq!(step != Step::Promote, waits, "{case}");
        }
    }
}
