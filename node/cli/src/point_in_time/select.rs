//! Selects the backup files that a restore to a *point* (a time or a log index) needs, from their
//! names and sizes.
//!
//! Invariants
//! - A point that several timelines contain is an error, and so is one that may lie in a *gap*: a
//!   range of changes whose files are missing.
//! - Missing files go unnoticed only at the end of the backup, where no later file reveals a gap.
//!
//! A *link* is the parsed name of a change file, which holds the changes with log indexes in
//! `(after, through]`.

use std::collections::BTreeSet;

use strongroom_backup::{
    LogIndex,
    chain::{
        bundle::RestoreTarget,
        names::{BaseSnapshot, ChainLink},
    },
    timeline::TimelineId,
};
use strongroom_base::clock::rfc3339;
use strongroom_kit::time::UnixMillis;

/// Why no files can be selected for a point.
#[derive(Debug, thiserror::Error)]
pub(super) enum SelectError {
    #[error("no backup was found")]
    Empty,
    #[error(
        "the destination has backups of several clusters; select one with -cluster-id: {clusters} \
         (the newest base snapshot is of {newest})"
    )]
    SeveralClusters { clusters: String, newest: String },
    #[error(
        "several timelines contain that point, because of an earlier restore; select one with \
         -timeline: {timelines} (the newest timeline is {newest})"
    )]
    SeveralTimelines {
        timelines: String,
        newest: TimelineId,
    },
    #[error(
        "no timeline contains that point: timeline {timeline} ends before it, at {}, and the \
         backup cannot tell what the cluster held afterwards; to restore the end of that \
         timeline, repeat the command with -timeline={timeline} -until={index}",
        rfc3339(.time_ms.0)
    )]
    BetweenTimelines {
        timeline: TimelineId,
        index: LogIndex,
        time_ms: UnixMillis,
    },
    #[error(
        "the base snapshot of timeline {timeline} is missing; to use another timeline, select it \
         with -timeline"
    )]
    MissingBase { timeline: TimelineId },
    #[error(
        "that point is before the oldest base snapshot of timeline {timeline}; its first \
         restorable point is index {index} at {}",
        rfc3339(.time_ms.0)
    )]
    BeforeOldestBase {
        timeline: TimelineId,
        index: LogIndex,
        time_ms: UnixMillis,
    },
    /// Suggests no index: a date or a Unix time also ends up here, and the end of the backup
    /// contains the mistake that the operator wants to undo.
    #[error(
        "-until is read as a log index, and is beyond the end of the backup; write a time as \
         2026-01-31T14:05:00Z, or omit -until to restore everything"
    )]
    BeyondEnd,
    #[error(
        "the backup has a gap, {}; the last restorable point before it is index {index} at {} \
         (-until={index})",
        if *.lacks_base {
            "because a base snapshot is missing"
        } else {
            "and changes before that point may be missing"
        },
        rfc3339(.time_ms.0)
    )]
    Gap {
        lacks_base: bool,
        index: LogIndex,
        time_ms: UnixMillis,
    },
}

/// A base snapshot, and the change files that continue it without a gap.
#[derive(Debug)]
pub(super) struct ListedChain {
    pub(super) base: BaseSnapshot,
    pub(super) links: Vec<ChainLink>,
    /// If it is `false`, nothing can be restored, and `base` is derived from the change files.
    pub(super) has_base: bool,
    /// The highest index in any of the chain's files, also beyond a gap.
    max_index: LogIndex,
    /// The latest time in any of those files.
    max_time: UnixMillis,
}

impl ListedChain {
    pub(super) fn new(base: BaseSnapshot, links: Vec<ChainLink>) -> Self {
        let indexes = links.iter().map(|link| link.through);
        let times = links.iter().map(|link| link.last_ms);
        Self {
            max_index: indexes.fold(base.index, LogIndex::max),
            max_time: times.fold(base.time_ms, UnixMillis::max),
            links: base.select(links),
            base,
            has_base: true,
        }
    }

    /// Treats an empty file as missing, although its name still counts toward `max_index` and
    /// `max_time`. `files` has each change file with its size.
    pub(super) fn from_sizes(
        base: BaseSnapshot,
        base_bytes: u64,
        files: Vec<(ChainLink, u64)>,
    ) -> Self {
        let links = files.iter().map(|(link, _)| link.clone()).collect();
        if base_bytes == 0 {
            return Self::without_base(base, links);
        }
        let usable = files.into_iter().filter(|(_, bytes)| *bytes > 0);
        Self {
            links: base.select(usable.map(|(link, _)| link).collect()),
            ..Self::new(base, links)
        }
    }

    pub(super) fn without_base(base: BaseSnapshot, links: Vec<ChainLink>) -> Self {
        Self {
            links: Vec::new(),
            has_base: false,
            ..Self::new(base, links)
        }
    }

    pub(super) fn end_index(&self) -> LogIndex {
        self.links
            .last()
            .map_or(self.base.index, |link| link.through)
    }

    pub(super) fn end_time(&self) -> UnixMillis {
        self.links
            .last()
            .map_or(self.base.time_ms, |link| link.last_ms)
    }

    /// Whether the chain has change files after a missing one.
    pub(super) fn has_gap(&self) -> bool {
        self.max_index > self.end_index()
    }

    fn starts_at_or_before(&self, until: RestoreTarget) -> bool {
        match until {
            RestoreTarget::End => true,
            RestoreTarget::Index(index) => self.base.index <= LogIndex(index),
            RestoreTarget::TimeMs(ms) => self.base.time_ms <= UnixMillis(ms),
        }
    }

    /// The change files through the first one that reaches `until`.
    fn through(&self, until: RestoreTarget) -> &[ChainLink] {
        let count = match until {
            RestoreTarget::End => self.links.len(),
            RestoreTarget::Index(index) => self
                .links
                .partition_point(|link| link.after < LogIndex(index)),
            RestoreTarget::TimeMs(ms) => {
                self.links
                    .partition_point(|link| link.last_ms <= UnixMillis(ms))
                    + 1
            }
        };
        self.links.get(..count).unwrap_or(&self.links)
    }
}

fn join_ids(ids: &BTreeSet<impl ToString>) -> String {
    ids.iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(", ")
}

/// Returns the base snapshot and the change files to upload.
pub(super) fn select(
    chains: &[ListedChain],
    until: RestoreTarget,
) -> Result<(&BaseSnapshot, &[ChainLink]), SelectError> {
    let mut chains: Vec<&ListedChain> = chains.iter().collect();
    chains.sort_by(|a, b| a.base.cmp(&b.base));
    let newest = &chains.last().ok_or(SelectError::Empty)?.base;
    let clusters = chains.iter().map(|chain| chain.base.cluster.as_str());
    let clusters: BTreeSet<_> = clusters.collect();
    if clusters.len() > 1 {
        return Err(SelectError::SeveralClusters {
            clusters: join_ids(&clusters),
            newest: newest.cluster.clone(),
        });
    }

    let timeline = select_timeline(&chains, &newest.timeline, until)?.clone();
    chains.retain(|chain| chain.base.timeline == timeline);
    let chain = select_chain(&chains, until)?;
    Ok((&chain.base, chain.through(until)))
}

/// The last index on the timeline of `base` that can be restored without that base snapshot, and
/// that precedes it.
pub(super) fn last_index_before(chains: &[ListedChain], base: &BaseSnapshot) -> Option<LogIndex> {
    let earlier = chains.iter().filter(|chain| {
        chain.has_base && chain.base.timeline == base.timeline && chain.base.index < base.index
    });
    // From the base's own index on, `select` would choose that base again.
    let end = earlier.map(ListedChain::end_index).max()?;
    Some(end.min(base.index.previous()))
}

/// `chains` are sorted from oldest to newest.
fn select_timeline<'a>(
    chains: &[&'a ListedChain],
    newest: &'a TimelineId,
    until: RestoreTarget,
) -> Result<&'a TimelineId, SelectError> {
    let mut started = BTreeSet::new();
    let mut not_ended = BTreeSet::new();
    for chain in chains {
        let timeline = &chain.base.timeline;
        if chain.starts_at_or_before(until) {
            started.insert(timeline);
        }
        let reaches_point = match until {
            RestoreTarget::End => timeline == newest,
            RestoreTarget::Index(index) => LogIndex(index) <= chain.max_index,
            RestoreTarget::TimeMs(ms) => UnixMillis(ms) <= chain.max_time || timeline == newest,
        };
        if reaches_point {
            not_ended.insert(timeline);
        }
    }

    let covering: BTreeSet<_> = started.intersection(&not_ended).copied().collect();
    match covering.first() {
        Some(only) if covering.len() == 1 => Ok(only),
        Some(_) => Err(SelectError::SeveralTimelines {
            timelines: join_ids(&covering),
            newest: newest.clone(),
        }),
        None => match chains
            .iter()
            .rfind(|chain| chain.starts_at_or_before(until))
        {
            Some(last) if !started.contains(newest) => {
                Err(between_timelines(chains, &last.base.timeline))
            }
            Some(_) | None => Ok(newest),
        },
    }
}

/// The error for a point after the end of `timeline`. File names cannot prove that the cluster was
/// idle from then on: the backup may have been off, or retention may have deleted chains.
fn between_timelines(chains: &[&ListedChain], timeline: &TimelineId) -> SelectError {
    let furthest = chains
        .iter()
        .filter(|chain| chain.has_base && chain.base.timeline == *timeline)
        .max_by_key(|chain| chain.end_index());
    let timeline = timeline.clone();
    match furthest {
        Some(chain) => SelectError::BetweenTimelines {
            timeline,
            index: chain.end_index(),
            time_ms: chain.end_time(),
        },
        None => SelectError::MissingBase { timeline },
    }
}

/// `chains` are those of one timeline, sorted from oldest to newest.
fn select_chain<'a>(
    chains: &[&'a ListedChain],
    until: RestoreTarget,
) -> Result<&'a ListedChain, SelectError> {
    let (mut started, later): (Vec<&ListedChain>, Vec<&ListedChain>) = chains
        .iter()
        .copied()
        .partition(|chain| chain.starts_at_or_before(until));
    let orphan = started.iter().copied().rfind(|chain| !chain.has_base);
    started.retain(|chain| chain.has_base);
    let Some(furthest) = started.iter().max_by_key(|chain| chain.end_index()) else {
        let oldest = later.iter().copied().find(|chain| chain.has_base);
        return Err(match (orphan, oldest) {
            (None, Some(ListedChain { base, .. })) => SelectError::BeforeOldestBase {
                timeline: base.timeline.clone(),
                index: base.index,
                time_ms: base.time_ms,
            },
            (Some(_), _) | (None, None) => SelectError::MissingBase {
                timeline: chains
                    .first()
                    .ok_or(SelectError::Empty)?
                    .base
                    .timeline
                    .clone(),
            },
        });
    };

    let max_index = chains.iter().map(|chain| chain.max_index).max();
    let max_index = max_index.unwrap_or_default();
    let reaches_point = |chain: &ListedChain| match until {
        RestoreTarget::End => chain.end_index() >= max_index,
        RestoreTarget::Index(index) => chain.end_index() >= LogIndex(index),
        // The chain suffices if every change that it lacks is later than `ms`.
        RestoreTarget::TimeMs(ms) => {
            chain.end_time() > UnixMillis(ms)
                || chain.end_index() >= max_index
                || later
                    .iter()
                    .any(|next| next.base.index <= chain.end_index())
        }
    };
    if let Some(chain) = started.iter().copied().rfind(|chain| reaches_point(chain)) {
        return Ok(chain);
    }
    if matches!(until, RestoreTarget::Index(index) if LogIndex(index) > max_index) {
        return Err(SelectError::BeyondEnd);
    }
    Err(SelectError::Gap {
        lacks_base: orphan.is_some_and(|orphan| orphan.max_index > furthest.end_index()),
        index: furthest.end_index(),
        time_ms: furthest.end_time(),
    })
}

#[cfg(test)]
mod tests {
    use strongroom_backup::chain::names::short_digest;

    use super::*;

    /// The time of an index is ten times the index.
    fn chain(timeline: &str, index: u64, files: &[(u64, u64)]) -> ListedChain {
        let digest = |index: u64| format!("{index:016x}").repeat(4);
        let base = BaseSnapshot {
            time_ms: UnixMillis(index * 10),
            cluster: "c".to_owned(),
            timeline: TimelineId::from_stored(timeline),
            index: LogIndex(index),
            sha256: digest(index),
        };
        let links = files.iter().map(|&(after, through)| ChainLink {
            after: LogIndex(after),
            through: LogIndex(through),
            last_ms: UnixMillis(through * 10),
            previous: short_digest(&digest(after)),
            own: short_digest(&digest(through)),
        });
        ListedChain::new(base, links.collect())
    }

    /// The base's index and the number of change files.
    fn picked(chains: &[ListedChain], until: RestoreTarget) -> (u64, usize) {
        let (base, links) = select(chains, until).unwrap();
        (base.index.0, links.len())
    }

    fn refused(chains: &[ListedChain], until: RestoreTarget, text: &str) {
        let error = select(chains, until).unwrap_err().to_string();
        assert!(error.contains(text), "{until:?}: {error}");
    }

    #[test]
    fn files_are_selected_up_to_the_one_that_contains_the_point() {
        let chains = [chain("a", 10, &[(10, 20), (20, 30), (30, 40)])];
        for (until, files) in [
            (RestoreTarget::End, 3),
            (RestoreTarget::Index(10), 0),
            (RestoreTarget::Index(20), 1),
            (RestoreTarget::Index(21), 2),
            (RestoreTarget::TimeMs(199), 1),
            (RestoreTarget::TimeMs(200), 2),
            (RestoreTarget::TimeMs(9999), 3),
        ] {
            assert_eq!(picked(&chains, until), (10, files), "{until:?}");
        }
        refused(&chains, RestoreTarget::Index(41), "beyond the end");
        refused(&chains, RestoreTarget::Index(9), "before the oldest");
        refused(&chains, RestoreTarget::TimeMs(99), "before the oldest");
        let first = "timeline a; its first restorable point is index 10 at 1970-01-01T00:00:00.1Z";
        refused(&chains, RestoreTarget::TimeMs(99), first);
        refused(&[], RestoreTarget::End, "no backup");
    }

    #[test]
    fn an_older_chain_is_used_only_where_it_reaches_further() {
        let chains = [
            chain("a", 10, &[(10, 20), (20, 30)]),
            chain("a", 15, &[(15, 25)]),
        ];
        assert_eq!(picked(&chains, RestoreTarget::Index(14)), (10, 1));
        assert_eq!(picked(&chains, RestoreTarget::Index(25)), (15, 1));
        for until in [
            RestoreTarget::Index(26),
            RestoreTarget::TimeMs(260),
            RestoreTarget::End,
        ] {
            assert_eq!(picked(&chains, until), (10, 2));
        }
    }

    #[test]
    fn a_gap_is_refused() {
        let inside = [chain("a", 10, &[(10, 20), (30, 40)])];
        let between = [chain("a", 10, &[(10, 20)]), chain("a", 30, &[])];
        for chains in [&inside[..], &between[..]] {
            assert_eq!(picked(chains, RestoreTarget::Index(20)), (10, 1));
            assert_eq!(picked(chains, RestoreTarget::TimeMs(199)), (10, 1));
            for until in [RestoreTarget::Index(21), RestoreTarget::TimeMs(250)] {
                refused(chains, until, "gap");
                refused(chains, until, "index 20 at 1970-01-01T00:00:00.2Z");
            }
        }
        refused(&inside, RestoreTarget::End, "gap");
        assert_eq!(picked(&between, RestoreTarget::End), (30, 0));
    }

    #[test]
    fn an_idle_time_before_the_next_base_is_no_gap() {
        let mut chains = [chain("a", 10, &[(10, 20)]), chain("a", 20, &[(20, 90)])];
        chains[1].base.time_ms = UnixMillis(800);
        assert_eq!(picked(&chains, RestoreTarget::TimeMs(500)), (10, 1));
    }

    #[test]
    fn change_files_without_their_base_are_a_gap() {
        let orphan = |timeline: &str| {
            let whole = chain(timeline, 20, &[(20, 30)]);
            ListedChain::without_base(whole.base, whole.links)
        };
        let same = [chain("a", 10, &[(10, 20)]), orphan("a")];
        let other = [chain("a", 10, &[(10, 20)]), orphan("b")];
        for chains in [&same, &other] {
            for until in [
                RestoreTarget::End,
                RestoreTarget::Index(25),
                RestoreTarget::TimeMs(250),
            ] {
                refused(chains, until, "is missing");
            }
            assert_eq!(picked(chains, RestoreTarget::Index(15)), (10, 1));
        }
        let healed = [orphan("a"), chain("a", 40, &[])];
        assert_eq!(picked(&healed, RestoreTarget::End), (40, 0));
    }

    #[test]
    fn an_ambiguous_timeline_or_cluster_is_refused() {
        let mut chains = [chain("a", 10, &[(10, 40)]), chain("b", 20, &[(20, 30)])];
        refused(&chains, RestoreTarget::Index(25), "-timeline: a, b");
        refused(&chains, RestoreTarget::TimeMs(350), "-timeline: a, b");
        assert_eq!(picked(&chains, RestoreTarget::Index(15)), (10, 1));
        assert_eq!(picked(&chains, RestoreTarget::End), (20, 1));
        chains[1].base.cluster = "d".to_owned();
        refused(&chains, RestoreTarget::End, "-cluster-id: c, d");
    }

    #[test]
    fn a_point_between_timelines_is_refused_with_the_end_of_the_earlier_one() {
        let chains = [
            chain("a", 10, &[(10, 20)]),
            chain("b", 22, &[(22, 30)]),
            chain("c", 500, &[]),
        ];
        for until in [RestoreTarget::TimeMs(210), RestoreTarget::Index(21)] {
            refused(&chains, until, "-timeline=a -until=20");
        }
        refused(&chains, RestoreTarget::TimeMs(400), "-timeline=b -until=30");
        assert_eq!(picked(&chains[..1], RestoreTarget::Index(20)), (10, 1));
    }

    #[test]
    fn an_empty_file_is_a_gap() {
        let sized = |base_bytes: u64, sizes: [u64; 3]| {
            let whole = chain("a", 10, &[(10, 20), (20, 30), (30, 40)]);
            let files = whole.links.into_iter().zip(sizes).collect();
            ListedChain::from_sizes(whole.base, base_bytes, files)
        };
        assert!(!sized(1, [1, 1, 1]).has_gap());
        assert!(!sized(0, [1, 1, 1]).has_base);
        for (sizes, end) in [([1, 0, 1], 20), ([1, 1, 0], 30)] {
            let chain = sized(1, sizes);
            assert_eq!((chain.has_gap(), chain.end_index().0), (true, end));
            refused(&[chain], RestoreTarget::End, "gap");
        }
    }

    #[test]
    fn a_date_that_is_read_as_an_index_gets_no_index_suggested() {
        for files in [&[(10, 20)][..], &[(10, 20), (30, 40)]] {
            let error =
                select(&[chain("a", 10, files)], RestoreTarget::Index(20_261_229)).unwrap_err();
            let error = error.to_string();
            assert!(error.contains("log index") && !error.contains("-until="));
        }
    }

    #[test]
    fn the_last_index_before_a_base_is_restored_from_the_earlier_chain() {
        let chains = [chain("a", 10, &[(10, 30)]), chain("a", 20, &[(20, 40)])];
        assert_eq!(last_index_before(&chains, &chains[0].base), None);
        let LogIndex(index) = last_index_before(&chains, &chains[1].base).unwrap();
        assert_eq!(
            (index, picked(&chains, RestoreTarget::Index(index))),
            (19, (10, 1))
        );
    }
}
