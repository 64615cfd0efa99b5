//! Selects the files for a point in time from their names.
//!
//! Invariants
//! - An ambiguous point is an error, and so is one that may lie in a gap.
//! - Only a tail that nothing in the listing refers to can be missing unnoticed.

use std::collections::BTreeSet;

use strongroom_backup::chain::{
    bundle::Until,
    names::{Base, Link},
};
use strongroom_base::clock::rfc3339;

/// A base and its unbroken sequence of change files.
#[derive(Debug)]
pub(super) struct Chain {
    pub(super) base: Base,
    pub(super) links: Vec<Link>,
    /// If not, nothing in it can be restored, and `base` is derived from its change files.
    pub(super) has_base: bool,
    /// The highest index and time in any of its files, also beyond a gap.
    known: (u64, u64),
}

impl Chain {
    pub(super) fn new(base: Base, links: Vec<Link>) -> Self {
        let known = links.iter().fold((base.index, base.time_ms), |max, link| {
            (max.0.max(link.through), max.1.max(link.last_ms))
        });
        let links = base.select(links);
        Self {
            base,
            links,
            has_base: true,
            known,
        }
    }

    pub(super) fn without_base(base: Base, links: Vec<Link>) -> Self {
        Self {
            links: Vec::new(),
            has_base: false,
            ..Self::new(base, links)
        }
    }

    pub(super) fn end_index(&self) -> u64 {
        self.links
            .last()
            .map_or(self.base.index, |link| link.through)
    }

    pub(super) fn end_ms(&self) -> u64 {
        self.links
            .last()
            .map_or(self.base.time_ms, |link| link.last_ms)
    }

    /// Whether files lie beyond the unbroken sequence.
    pub(super) fn has_gap(&self) -> bool {
        self.known.0 > self.end_index()
    }

    fn starts_by(&self, until: Until) -> bool {
        match until {
            Until::End => true,
            Until::Index(index) => self.base.index <= index,
            Until::TimeMs(ms) => self.base.time_ms <= ms,
        }
    }

    /// The change files through the first one that reaches `until`.
    fn through(&self, until: Until) -> &[Link] {
        let count = match until {
            Until::End => self.links.len(),
            Until::Index(index) => self.links.partition_point(|link| link.after < index),
            Until::TimeMs(ms) => self.links.partition_point(|link| link.last_ms <= ms) + 1,
        };
        self.links.get(..count).unwrap_or(&self.links)
    }
}

fn list(ids: &BTreeSet<&str>) -> String {
    ids.iter().copied().collect::<Vec<_>>().join(", ")
}

/// The base and the change files to upload.
pub(super) fn select(chains: &[Chain], until: Until) -> Result<(&Base, &[Link]), String> {
    let clusters: BTreeSet<_> = chains
        .iter()
        .map(|chain| chain.base.cluster.as_str())
        .collect();
    if clusters.len() > 1 {
        return Err(format!(
            "the destination has backups of several clusters; select one with -cluster-id: {}",
            list(&clusters)
        ));
    }
    let mut chains: Vec<&Chain> = chains.iter().collect();
    chains.sort_by(|a, b| a.base.cmp(&b.base));
    let timeline = timeline_of(&chains, until)?;
    chains.retain(|chain| chain.base.timeline == timeline);
    let chain = chain_of(&chains, until)?;
    Ok((&chain.base, chain.through(until)))
}

/// `chains`: oldest first.
fn timeline_of(chains: &[&Chain], until: Until) -> Result<String, String> {
    let newest = chains.last().ok_or("no backup was found")?;
    let newest = newest.base.timeline.as_str();
    let (mut started, mut lasting) = (BTreeSet::new(), BTreeSet::new());
    for chain in chains {
        let timeline = chain.base.timeline.as_str();
        if chain.starts_by(until) {
            started.insert(timeline);
        }
        let lasts = match until {
            Until::End => timeline == newest,
            Until::Index(index) => index <= chain.known.0,
            Until::TimeMs(ms) => ms <= chain.known.1 || timeline == newest,
        };
        if lasts {
            lasting.insert(timeline);
        }
    }
    let covering: BTreeSet<&str> = started.intersection(&lasting).copied().collect();
    match covering.first() {
        Some(only) if covering.len() == 1 => Ok((*only).to_owned()),
        Some(_) => Err(format!(
            "several timelines contain that point, because of an earlier restore; select one with -timeline: {} (the newest timeline is {newest})",
            list(&covering)
        )),
        None if started.is_empty() || started.contains(newest) => Ok(newest.to_owned()),
        None => Err(format!(
            "that point is after the end of an earlier timeline and before the newest; to use an earlier one, select it with -timeline: {}",
            list(&started)
        )),
    }
}

/// `chains`: those of one timeline, oldest first.
fn chain_of<'a>(chains: &[&'a Chain], until: Until) -> Result<&'a Chain, String> {
    let (mut started, later): (Vec<&Chain>, Vec<&Chain>) = chains
        .iter()
        .copied()
        .partition(|chain| chain.starts_by(until));
    let orphan = started.iter().copied().rfind(|chain| !chain.has_base);
    started.retain(|chain| chain.has_base);
    let Some(furthest) = started
        .iter()
        .copied()
        .max_by_key(|chain| chain.end_index())
    else {
        let oldest = later.iter().find(|chain| chain.has_base);
        return Err(match (orphan, oldest) {
            (Some(orphan), _) => format!(
                "the base snapshot of timeline {} is missing; to use another timeline, select it with -timeline",
                orphan.base.timeline
            ),
            (None, Some(Chain { base, .. })) => format!(
                "that point is before the oldest base snapshot of timeline {}; its first restorable point is index {} at {}",
                base.timeline,
                base.index,
                rfc3339(base.time_ms)
            ),
            (None, None) => "that point is before the oldest base snapshot".to_owned(),
        });
    };
    let known = chains.iter().map(|chain| chain.known.0).max().unwrap_or(0);
    let reaches = |chain: &Chain| match until {
        Until::End => chain.end_index() >= known,
        Until::Index(index) => chain.end_index() >= index,
        // No change that the chain lacks can be that early.
        Until::TimeMs(ms) => {
            chain.end_ms() > ms
                || chain.end_index() >= known
                || later
                    .iter()
                    .any(|next| next.base.index <= chain.end_index())
        }
    };
    if let Some(chain) = started.iter().copied().rfind(|chain| reaches(chain)) {
        return Ok(chain);
    }
    let end = furthest.end_index();
    let cause = if end >= known {
        "that index is beyond the end of the backup"
    } else if orphan.is_some_and(|orphan| orphan.known.0 > end) {
        "the backup has a gap, because a base snapshot is missing"
    } else {
        "the backup has a gap, and changes before that point may be missing"
    };
    Err(format!(
        "{cause}; the last restorable point before it is index {end} at {} (-until={end})",
        rfc3339(furthest.end_ms())
    ))
}

#[cfg(test)]
mod tests {
    use strongroom_backup::chain::names::short;

    use super::*;

    /// The time of an index is ten times the index.
    fn chain(timeline: &str, index: u64, files: &[(u64, u64)]) -> Chain {
        let digest = |index: u64| format!("{index:016x}").repeat(4);
        let base = Base {
            time_ms: index * 10,
            cluster: "c".to_owned(),
            timeline: timeline.to_owned(),
            index,
            sha256: digest(index),
        };
        let links = files.iter().map(|&(after, through)| Link {
            after,
            through,
            last_ms: through * 10,
            previous: short(&digest(after)),
            own: short(&digest(through)),
        });
        Chain::new(base, links.collect())
    }

    /// The base's index and the number of change files.
    fn picked(chains: &[Chain], until: Until) -> (u64, usize) {
        let (base, links) = select(chains, until).unwrap();
        (base.index, links.len())
    }

    fn refused(chains: &[Chain], until: Until, text: &str) {
        let why = select(chains, until).unwrap_err();
        assert!(why.contains(text), "{until:?}: {why}");
    }

    #[test]
    fn files_are_selected_through_the_point() {
        let chains = [chain("a", 10, &[(10, 20), (20, 30), (30, 40)])];
        for (until, files) in [
            (Until::End, 3),
            (Until::Index(10), 0),
            (Until::Index(20), 1),
            (Until::Index(21), 2),
            (Until::TimeMs(199), 1),
            (Until::TimeMs(200), 2),
            (Until::TimeMs(9999), 3),
        ] {
            assert_eq!(picked(&chains, until), (10, files), "{until:?}");
        }
        refused(&chains, Until::Index(41), "beyond the end");
        refused(&chains, Until::Index(9), "before the oldest");
        refused(&chains, Until::TimeMs(99), "before the oldest");
        let first = "timeline a; its first restorable point is index 10 at 1970-01-01T00:00:00.1Z";
        refused(&chains, Until::TimeMs(99), first);
        refused(&[], Until::End, "no backup");
    }

    #[test]
    fn an_older_chain_is_used_only_where_it_reaches_further() {
        let chains = [
            chain("a", 10, &[(10, 20), (20, 30)]),
            chain("a", 15, &[(15, 25)]),
        ];
        assert_eq!(picked(&chains, Until::Index(14)), (10, 1));
        assert_eq!(picked(&chains, Until::Index(25)), (15, 1));
        for until in [Until::Index(26), Until::TimeMs(260), Until::End] {
            assert_eq!(picked(&chains, until), (10, 2));
        }
    }

    #[test]
    fn a_gap_is_refused() {
        let inside = [chain("a", 10, &[(10, 20), (30, 40)])];
        let between = [chain("a", 10, &[(10, 20)]), chain("a", 30, &[])];
        for chains in [&inside[..], &between[..]] {
            assert_eq!(picked(chains, Until::Index(20)), (10, 1));
            assert_eq!(picked(chains, Until::TimeMs(199)), (10, 1));
            for until in [Until::Index(21), Until::TimeMs(250)] {
                refused(chains, until, "gap");
                refused(chains, until, "index 20 at 1970-01-01T00:00:00.2Z");
            }
        }
        refused(&inside, Until::End, "gap");
        assert_eq!(picked(&between, Until::End), (30, 0));
    }

    #[test]
    fn an_idle_time_before_the_next_base_is_no_gap() {
        let mut chains = [chain("a", 10, &[(10, 20)]), chain("a", 20, &[(20, 90)])];
        chains[1].base.time_ms = 800;
        assert_eq!(picked(&chains, Until::TimeMs(500)), (10, 1));
    }

    #[test]
    fn change_files_without_their_base_are_a_gap() {
        let orphan = |timeline: &str| {
            let whole = chain(timeline, 20, &[(20, 30)]);
            Chain::without_base(whole.base, whole.links)
        };
        let same = [chain("a", 10, &[(10, 20)]), orphan("a")];
        let other = [chain("a", 10, &[(10, 20)]), orphan("b")];
        for chains in [&same, &other] {
            for until in [Until::End, Until::Index(25), Until::TimeMs(250)] {
                refused(chains, until, "is missing");
            }
            assert_eq!(picked(chains, Until::Index(15)), (10, 1));
        }
        let healed = [orphan("a"), chain("a", 40, &[])];
        assert_eq!(picked(&healed, Until::End), (40, 0));
    }

    #[test]
    fn nothing_is_guessed() {
        let mut chains = [chain("a", 10, &[(10, 40)]), chain("b", 20, &[(20, 30)])];
        refused(&chains, Until::Index(25), "-timeline: a, b");
        refused(&chains, Until::TimeMs(350), "-timeline: a, b");
        assert_eq!(picked(&chains, Until::Index(15)), (10, 1));
        assert_eq!(picked(&chains, Until::End), (20, 1));
        chains[1].base.cluster = "d".to_owned();
        refused(&chains, Until::End, "-cluster-id: c, d");
        let apart = [chain("a", 10, &[]), chain("b", 20, &[])];
        refused(&apart, Until::TimeMs(150), "-timeline: a");
    }
}
