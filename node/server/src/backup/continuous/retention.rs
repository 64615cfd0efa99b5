//! Decides which of a cluster's chains may be deleted. Does no I/O.

use strongroom_backup::chain::names::Base;

/// Whether `retain` applies to the chains from before a restore or a quorum recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EarlierTimelines {
    /// They are neither counted nor deleted: the operator may still be looking for the right point
    /// in them.
    Kept,
    /// The configuration was written with `delete_earlier_timelines` since.
    Counted,
}

/// The oldest chains beyond `retain`, but none from `current` on. None if `current` is missing.
/// `all`: oldest first.
pub(super) fn superseded(
    all: &[Base],
    current: &Base,
    retain: u32,
    earlier: EarlierTimelines,
) -> Vec<Base> {
    let counts =
        |base: &&Base| earlier == EarlierTimelines::Counted || base.timeline == current.timeline;
    let counted: Vec<_> = all.iter().filter(counts).collect();
    let older = counted.iter().position(|base| *base == current);
    let retain = usize::try_from(retain).unwrap_or(usize::MAX);
    let excess = counted.len().saturating_sub(retain).min(older.unwrap_or(0));
    counted.into_iter().take(excess).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::{
        EarlierTimelines::{Counted, Kept},
        *,
    };

    fn base(time_ms: u64, timeline: char) -> Base {
        Base {
            time_ms,
            cluster: String::new(),
            timeline: timeline.to_string(),
            index: 0,
            sha256: String::new(),
        }
    }

    #[test]
    fn earlier_timelines_are_kept_until_they_count() {
        // One letter for each chain, which names its timeline.
        for (chains, current, retain, earlier, want) in [
            ("aab", 2, 1, Kept, &[][..]),
            ("aab", 2, 1, Counted, &[0, 1]),
            ("aab", 2, 2, Counted, &[0]),
            ("abccc", 4, 2, Kept, &[2]),
            ("bbb", 1, 1, Kept, &[0]),
            ("bbb", 9, 1, Counted, &[]),
        ] {
            let all: Vec<_> = (0..)
                .zip(chains.chars())
                .map(|(at, id)| base(at, id))
                .collect();
            let current = base(current, chains.chars().last().unwrap());
            let found = superseded(&all, &current, retain, earlier);
            let found: Vec<_> = found.iter().map(|base| base.time_ms).collect();
            assert_eq!(found, want, "{chains} {retain} {earlier:?}");
        }
    }
}
