//! File names, and the selection of a chain's files from a listing. Needs no key and reads no file.
//!
//! A *link* is the parsed name of a change file, which holds the changes with log indexes in
//! `(after, through]`, the last of them at `last_ms`.

use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

use strongroom_kit::time::UnixMillis;
use strongroom_raft::LogIndex;

use crate::timeline::TimelineId;

/// Hex digits of a SHA-256 in the name of a change file.
const SHORT_DIGEST_LEN: usize = 16;
/// How far the clocks of two machines may differ before a time counts as wrong.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(5);

/// Whether a time in a backup is in the future, and so does not tell when its change was made.
pub fn is_future_dated(time: UnixMillis, now: UnixMillis) -> bool {
    time > now + MAX_CLOCK_SKEW
}

/// The snapshot that a chain starts with. Sorts by age. IDs and digests are in hex.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BaseSnapshot {
    pub time_ms: UnixMillis,
    pub cluster: String,
    pub timeline: TimelineId,
    pub index: LogIndex,
    pub sha256: String,
}

/// What the name of a change file says.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChainLink {
    pub after: LogIndex,
    pub through: LogIndex,
    pub last_ms: UnixMillis,
    /// The start of its predecessor's SHA-256.
    pub previous: String,
    /// The start of its own SHA-256. It is in the name, so that no leader overwrites another's
    /// file.
    pub own: String,
}

/// The part of a SHA-256 that a [`ChainLink`] holds.
pub fn short_digest(sha256: &str) -> String {
    sha256.chars().take(SHORT_DIGEST_LEN).collect()
}

fn parse_hex_part(text: Option<&str>, digits: usize) -> Option<String> {
    let is_hex = |text: &&str| text.len() == digits && text.bytes().all(|b| b.is_ascii_hexdigit());
    text.filter(is_hex).map(str::to_owned)
}

impl BaseSnapshot {
    /// What the names of all bases of `cluster` start with.
    pub fn prefix(cluster: &str) -> String {
        format!("backup-base-{cluster}-")
    }

    /// The time for a new base, given the time of the cluster's newest base. Chains must sort in
    /// the order of their creation, whatever the leaders' clocks say.
    pub fn next_time(now: UnixMillis, newest: Option<UnixMillis>) -> UnixMillis {
        newest.map_or(now, |newest| now.max(newest + Duration::from_millis(1)))
    }

    /// The chain's ID.
    pub fn chain(&self) -> String {
        format!("{:013}-{}", self.time_ms, short_digest(&self.sha256))
    }

    pub fn name(&self) -> String {
        let Self {
            time_ms,
            cluster,
            timeline,
            index,
            sha256,
        } = self;
        format!(
            "{}{time_ms:013}-{timeline}-{index:020}-{sha256}.snap",
            Self::prefix(cluster)
        )
    }

    pub fn parse(name: &str) -> Option<Self> {
        let mut parts = name
            .strip_prefix("backup-base-")?
            .strip_suffix(".snap")?
            .split('-');
        let base = Self {
            cluster: parse_hex_part(parts.next(), 32)?,
            time_ms: UnixMillis(parts.next()?.parse().ok()?),
            timeline: TimelineId::from_stored(parse_hex_part(parts.next(), 32)?),
            index: LogIndex(parts.next()?.parse().ok()?),
            sha256: parse_hex_part(parts.next(), 64)?,
        };
        (base.name() == name).then_some(base)
    }

    /// Parses the name of any change file. The returned base is incomplete, because the name has
    /// neither its timeline nor its index, and only the start of its digest.
    pub fn parse_change(name: &str) -> Option<(Self, ChainLink)> {
        let mut parts = name.strip_prefix("backup-changes-")?.split('-');
        let base = Self {
            cluster: parse_hex_part(parts.next(), 32)?,
            time_ms: UnixMillis(parts.next()?.parse().ok()?),
            timeline: TimelineId::default(),
            index: LogIndex::ZERO,
            sha256: parse_hex_part(parts.next(), SHORT_DIGEST_LEN)?,
        };
        let link = base.parse_link(name)?;
        Some((base, link))
    }

    /// What the names of the chain's change files start with.
    pub fn changes_prefix(&self) -> String {
        format!("backup-changes-{}-{}-", self.cluster, self.chain())
    }

    /// What the names of the change files of all the cluster's chains start with.
    pub fn all_changes_prefix(&self) -> String {
        format!("backup-changes-{}-", self.cluster)
    }

    /// Whether `name` is a change file of an older chain of the same cluster.
    pub fn is_newer_than(&self, name: &str) -> bool {
        let rest = name.strip_prefix(self.all_changes_prefix().as_str());
        let rest = rest.and_then(|rest| rest.strip_suffix(".changes"));
        let time_ms = rest.and_then(|rest| rest.split('-').next()?.parse::<u64>().ok());
        time_ms.is_some_and(|time_ms| UnixMillis(time_ms) < self.time_ms)
    }

    pub fn name_of(&self, link: &ChainLink) -> String {
        let ChainLink {
            after,
            through,
            last_ms,
            previous,
            own,
        } = link;
        format!(
            "{}{after:020}-{through:020}-{last_ms:013}-{previous}-{own}.changes",
            self.changes_prefix()
        )
    }

    /// `None`: not a change file of this chain.
    pub fn parse_link(&self, name: &str) -> Option<ChainLink> {
        let rest = name.strip_prefix(self.changes_prefix().as_str())?;
        let mut parts = rest.strip_suffix(".changes")?.split('-');
        let link = ChainLink {
            after: LogIndex(parts.next()?.parse().ok()?),
            through: LogIndex(parts.next()?.parse().ok()?),
            last_ms: UnixMillis(parts.next()?.parse().ok()?),
            previous: parse_hex_part(parts.next(), SHORT_DIGEST_LEN)?,
            own: parse_hex_part(parts.next(), SHORT_DIGEST_LEN)?,
        };
        (link.after < link.through && self.name_of(&link) == name).then_some(link)
    }

    /// The gapless sequence of change files from the base to the highest reachable log index, in
    /// order. There may be several branches, if two leaders each wrote a successor of the same
    /// file.
    pub fn select(&self, mut links: Vec<ChainLink>) -> Vec<ChainLink> {
        links.sort();
        let root = (self.index, short_digest(&self.sha256));
        let mut reached = HashMap::new();
        for link in links {
            let before = (link.after, link.previous.clone());
            if before == root || reached.contains_key(&before) {
                reached.insert((link.through, link.own.clone()), link);
            }
        }
        let mut next = reached.keys().max().cloned();
        let mut path = Vec::new();
        while let Some(link) = next.and_then(|key| reached.remove(&key)) {
            next = Some((link.after, link.previous.clone()));
            path.push(link);
        }
        path.reverse();
        path
    }
}

/// The change files that have no successor.
pub fn ends(links: &[ChainLink]) -> Vec<ChainLink> {
    let continued: HashSet<_> = links
        .iter()
        .map(|link| (link.after, &link.previous))
        .collect();
    let is_end = |link: &&ChainLink| !continued.contains(&(link.through, &link.own));
    links.iter().filter(is_end).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn base() -> BaseSnapshot {
        BaseSnapshot {
            time_ms: UnixMillis(5),
            cluster: "1".repeat(32),
            timeline: [2; 16].into(),
            index: LogIndex(10),
            sha256: "0".repeat(64),
        }
    }

    fn link(after: u64, through: u64, previous: &str, own: &str) -> ChainLink {
        ChainLink {
            after: LogIndex(after),
            through: LogIndex(through),
            last_ms: UnixMillis(7),
            previous: previous.repeat(SHORT_DIGEST_LEN),
            own: own.repeat(SHORT_DIGEST_LEN),
        }
    }

    #[test]
    fn names_are_parsed_exactly() {
        let (base, link) = (base(), link(10, 12, "0", "a"));
        assert_eq!(BaseSnapshot::parse(&base.name()), Some(base.clone()));
        assert_eq!(
            BaseSnapshot::parse(&base.name().replace(".snap", "-1.snap")),
            None
        );
        let name = base.name_of(&link);
        let (partial, _) = BaseSnapshot::parse_change(&name).unwrap();
        assert_eq!(partial.changes_prefix(), base.changes_prefix());
        assert_eq!(base.parse_link(&name), Some(link));
        assert_eq!(
            BaseSnapshot {
                time_ms: UnixMillis(6),
                ..base
            }
            .parse_link(&name),
            None
        );
    }

    #[test]
    fn a_base_is_newer_only_than_earlier_chains_of_its_own_cluster() {
        let name = base().name_of(&link(10, 12, "0", "a"));
        let mut other = base();
        assert!(!other.is_newer_than(&name));
        other.time_ms.0 += 1;
        assert!(other.is_newer_than(&name));
        other.cluster = "3".repeat(32);
        assert!(!other.is_newer_than(&name));
    }

    #[test]
    fn selection_skips_a_deposed_leaders_file_and_stops_at_a_gap() {
        let want = vec![link(10, 12, "0", "a"), link(12, 20, "a", "b")];
        let others = vec![link(10, 15, "0", "c"), link(25, 30, "d", "e")];
        let all = [others.clone(), want.clone()].concat();
        assert_eq!(ends(&all), [&others[..], &want[1..]].concat());
        assert_eq!(base().select(all), want);
    }
}
