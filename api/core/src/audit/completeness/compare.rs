//! Compares the [segments](super::scan) of the files with the heads.
//!
//! A *log* here is the runs of one node and device that continue one chain. Two neighboring heads of
//! a log enclose an *interval*, which is confirmed if the segments lead back from the later head to
//! the earlier. If they do not, what follows the earlier head shows whether the rest is missing or
//! was replaced.

use std::collections::{HashMap, HashSet};

use strongroom_kit::time::rfc3339;
use strongroom_responses::audit::AuditRun;

use super::{
    CompletenessReport, CompletenessScope, LogFinding,
    LogFindingKind::{self, Altered, Missing, Unconfirmed, Unverified},
    LogSummary,
    scan::{Defect, Location, LogScan, Segment, link_of, time_of},
};
use crate::audit::chain::ChainLink;

/// The longest stretch without a head that is normal: a node's minute between two commits, and as
/// much for elections.
const NORMAL_GAP_MS: u64 = 120_000;
const MAX_FINDINGS: usize = 1000;

#[derive(Clone, Copy)]
struct Head {
    link: ChainLink,
    time_ms: u64,
    ends_run: Option<RunEnd>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RunEnd {
    /// The run has written nothing more.
    Closed,
    /// The run may have written more.
    Open,
}

struct Log<'a> {
    node: &'a str,
    device: &'a str,
    heads: Vec<Head>,
}

/// Joins the runs of a restarted node, so that the records between them are expected too.
fn logs_of(runs: &[AuditRun]) -> Vec<Log<'_>> {
    let mut logs: Vec<Log<'_>> = Vec::new();
    let mut latest = HashMap::new();
    for run in runs {
        let heads = run.heads.iter().filter_map(|head| {
            Some(Head {
                link: link_of(head)?,
                time_ms: time_of(&head.time)?,
                ends_run: None,
            })
        });
        let mut heads: Vec<_> = heads.collect();
        if let Some(last) = heads.last_mut() {
            last.ends_run = Some(if run.is_closed {
                RunEnd::Closed
            } else {
                RunEnd::Open
            });
        }

        let number = |head: Option<&Head>| head.map(|head| head.link.number);
        let (node, device) = (run.node.as_str(), run.device.as_str());
        match latest.get(&(node, device)).and_then(|at| logs.get_mut(*at)) {
            Some(Log { heads: earlier, .. }) if number(earlier.last()) < number(heads.first()) => {
                earlier.append(&mut heads);
            }
            Some(_) | None => {
                latest.insert((node, device), logs.len());
                logs.push(Log {
                    node,
                    device,
                    heads,
                });
            }
        }
    }
    logs
}

/// Segments that follow each other, taken together.
#[derive(Clone)]
struct Stretch {
    ends: Vec<ChainLink>,
    first: u64,
    last: u64,
    first_at: Location,
    last_at: Location,
    earliest_ms: u64,
    latest_ms: u64,
}

impl Stretch {
    fn of(segments: impl IntoIterator<Item = (ChainLink, Segment)>) -> Option<Self> {
        let single = |(end, segment): (ChainLink, Segment)| Self {
            ends: vec![end],
            first: segment.previous.number + 1,
            last: end.number,
            first_at: segment.first_at,
            last_at: segment.last_at,
            earliest_ms: segment.earliest_ms,
            latest_ms: segment.latest_ms,
        };
        segments.into_iter().map(single).reduce(|mut all, next| {
            all.ends.extend(next.ends);
            (all.first, all.first_at) = (all.first, all.first_at).min((next.first, next.first_at));
            (all.last, all.last_at) = (all.last, all.last_at).max((next.last, next.last_at));
            all.earliest_ms = all.earliest_ms.min(next.earliest_ms);
            all.latest_ms = all.latest_ms.max(next.latest_ms);
            all
        })
    }
}

struct Comparison<'a> {
    scan: &'a LogScan,
    from_ms: u64,
    until_ms: u64,
    /// The ends of the segments that follow each record.
    successors: HashMap<ChainLink, Vec<ChainLink>>,
    /// The log that each head and each confirmed segment belongs to.
    owners: HashMap<ChainLink, &'a Log<'a>>,
    /// The unconfirmed segments that a finding already covers.
    reported: HashSet<ChainLink>,
    findings: Vec<LogFinding>,
}

impl LogScan {
    /// Compares the files that have been read with the heads.
    #[must_use]
    pub fn compare(&self, scope: &CompletenessScope) -> CompletenessReport {
        let logs = logs_of(&self.heads.runs);
        let mut comparison = Comparison {
            scan: self,
            from_ms: scope.from_ms,
            until_ms: scope.until_ms.unwrap_or(u64::MAX),
            successors: HashMap::new(),
            owners: HashMap::new(),
            reported: HashSet::new(),
            findings: Vec::new(),
        };
        for (end, segment) in &self.segments {
            let successors = comparison.successors.entry(segment.previous);
            successors.or_default().push(*end);
        }
        for log in &logs {
            comparison.confirm(log);
        }

        // The scope says which logs must be complete. Lines of any other are still reported.
        let mut summaries = Vec::new();
        for log in &logs {
            let is_selected = scope.selects(log.node, log.device);
            if is_selected {
                summaries.extend(comparison.check_log(log));
            }
            if let Some(last) = log.heads.last()
                && last.ends_run == Some(RunEnd::Open)
                && !comparison.check_tail(log, last)
                && is_selected
            {
                comparison.note_open_end(log, last);
            }
        }
        comparison.report_defects();
        comparison.report_other_records();
        comparison.report_limits_of_heads(summaries.is_empty());

        let mut findings = comparison.findings;
        findings.sort_by_key(|finding| finding.kind);
        let omitted_findings = findings.len().saturating_sub(MAX_FINDINGS);
        findings.truncate(MAX_FINDINGS);
        CompletenessReport {
            logs: summaries,
            findings,
            omitted_findings,
        }
    }
}

impl LogFinding {
    fn new(kind: LogFindingKind, log: Option<&Log<'_>>, message: &str) -> Self {
        Self {
            kind,
            node: log.map(|log| log.node.to_owned()),
            device: log.map(|log| log.device.to_owned()),
            records: None,
            times: None,
            location: None,
            message: message.to_owned(),
        }
    }

    fn of_records(self, first: u64, last: u64, (earliest_ms, latest_ms): (u64, u64)) -> Self {
        Self {
            records: Some((first, last)),
            times: Some((rfc3339(earliest_ms), rfc3339(latest_ms))),
            ..self
        }
    }

    /// Extends this finding by `next`, if that says the same of the records that follow.
    fn absorb(&mut self, next: &Self) -> bool {
        let is_alike =
            (&self.node, &self.device, &self.message) == (&next.node, &next.device, &next.message);
        if is_alike
            && let (Some((_, last)), Some((_, latest))) = (&mut self.records, &mut self.times)
            && let (Some((first, next_last)), Some((_, next_latest))) = (next.records, &next.times)
            && last.checked_add(1) == Some(first)
        {
            *last = next_last;
            latest.clone_from(next_latest);
            return true;
        }
        false
    }
}

/// The kind of a finding about `duration_ms` that no head covers.
fn kind_of_gap(duration_ms: u64) -> LogFindingKind {
    if duration_ms <= NORMAL_GAP_MS {
        Unconfirmed
    } else {
        Unverified
    }
}

impl<'a> Comparison<'a> {
    fn overlaps_period(&self, earliest_ms: u64, latest_ms: u64) -> bool {
        earliest_ms <= self.until_ms && latest_ms >= self.from_ms
    }

    /// The segments that lead to `end`, the last first.
    fn leading_to(&self, end: ChainLink) -> impl Iterator<Item = (ChainLink, Segment)> + use<'a> {
        let segments = &self.scan.segments;
        let find = |end: ChainLink| Some((end, *segments.get(&end)?));
        // It ends, because the numbers decrease.
        std::iter::successors(find(end), move |(_, segment)| find(segment.previous))
    }

    /// The segments that follow `start`, directly or not, and that `follows` accepts.
    fn following(
        &self,
        start: ChainLink,
        follows: impl Fn(&ChainLink, &Segment) -> bool,
    ) -> Option<Stretch> {
        let mut found = Vec::new();
        let mut pending = vec![start];
        while let Some(link) = pending.pop() {
            for end in self.successors.get(&link).into_iter().flatten() {
                if let Some(segment) = self.scan.segments.get(end).filter(|it| follows(end, it)) {
                    found.push((*end, *segment));
                    pending.push(*end);
                }
            }
        }
        Stretch::of(found)
    }

    fn confirm(&mut self, log: &'a Log<'a>) {
        for head in &log.heads {
            for (end, _) in self.leading_to(head.link) {
                if self.owners.contains_key(&end) {
                    break;
                }
                self.owners.insert(end, log);
            }
            self.owners.entry(head.link).or_insert(log);
        }
    }

    fn add(&mut self, finding: LogFinding, at: Option<Location>) {
        let location = at.and_then(|Location { file, line }| {
            Some(format!("{}:{line}", self.scan.files.get(file)?))
        });
        let last = self.findings.last_mut();
        if !last.is_some_and(|last| last.absorb(&finding)) {
            self.findings.push(LogFinding {
                location,
                ..finding
            });
        }
    }

    /// Reports records that are in the files, if they may belong to the period.
    fn add_stretch(&mut self, finding: LogFinding, stretch: &Stretch) {
        self.reported.extend(&stretch.ends);
        let times = (stretch.earliest_ms, stretch.latest_ms);
        if self.overlaps_period(times.0, times.1) {
            let finding = finding.of_records(stretch.first, stretch.last, times);
            self.add(finding, Some(stretch.first_at));
        }
    }

    /// Returns `None` if the log has no record in the period.
    fn check_log(&mut self, log: &Log<'_>) -> Option<LogSummary> {
        let mut summary = None;
        // What the files have in place of the records since the last head that they contain.
        let mut replacement: Option<Stretch> = None;
        let mut earlier: Option<&Head> = None;
        for head in &log.heads {
            let first = earlier.map_or(head.link.number, |it| it.link.number.saturating_add(1));
            let start_ms = match earlier {
                Some(earlier) if first < head.link.number => earlier.time_ms,
                Some(_) | None => head.time_ms,
            };
            let segments = self.leading_to(head.link);
            let found = Stretch::of(segments.take_while(|(end, _)| end.number >= first));
            let interval = Interval {
                first,
                last: head.link.number,
                times: (start_ms.min(head.time_ms), start_ms.max(head.time_ms)),
                found,
            };

            if interval.absent().is_some() {
                // The chains of a node's devices can begin with the same records.
                let may_replace = |end: &_, segment: &Segment| {
                    segment.previous.number < interval.last
                        && self
                            .owners
                            .get(end)
                            .is_none_or(|it| it.device == log.device)
                };
                let following = earlier.and_then(|it| self.following(it.link, may_replace));
                replacement = following.or(replacement);
            }
            if self.overlaps_period(interval.times.0, interval.times.1) {
                let summary = summary.get_or_insert_with(|| LogSummary {
                    node: log.node.to_owned(),
                    device: log.device.to_owned(),
                    confirmed: 0,
                    from: rfc3339(interval.times.0),
                    until: String::new(),
                });
                summary.confirmed += interval.confirmed();
                summary.until = rfc3339(head.time_ms);
                self.check_interval(log, &interval, replacement.as_ref());
            }
            replacement.take_if(|_| interval.found.is_some());
            if earlier.is_none_or(|earlier| earlier.ends_run.is_some()) {
                self.check_before_run(log, earlier, head);
            }
            earlier = Some(head);
        }
        summary
    }

    fn check_interval(
        &mut self,
        log: &Log<'_>,
        interval: &Interval,
        replacement: Option<&Stretch>,
    ) {
        let Some((mut first, last)) = interval.absent() else {
            return;
        };
        let (earliest_ms, latest_ms) = interval.times;
        let found = interval.found.as_ref();
        // The files need not reach further back than the period.
        let begins_earlier = earliest_ms < self.from_ms;
        if begins_earlier && found.is_some_and(|found| found.earliest_ms < self.from_ms) {
            return;
        }
        let finding = |kind, first, last, message| {
            LogFinding::new(kind, Some(log), message).of_records(first, last, interval.times)
        };

        let replacement = replacement.filter(|replacement| replacement.last >= first);
        if let Some(replacement) = replacement
            && (replacement.last >= last || replacement.first < first)
        {
            let message = "The files have other records than those that the node wrote.";
            let altered = finding(Altered, first, last.min(replacement.last), message);
            self.add(altered, Some(replacement.first_at));
            self.reported.extend(&replacement.ends);
            if replacement.last >= last {
                return;
            }
        }

        if latest_ms > self.until_ms && found.is_none() {
            self.reported
                .extend(replacement.iter().flat_map(|it| &it.ends));
            let message = "The period ends between two heads, and the files do not reach the \
                           later one. Add the next file to verify these records.";
            let kind = kind_of_gap(self.until_ms - earliest_ms);
            return self.add(finding(kind, first, last, message), None);
        }
        if let Some(found) = found
            && begins_earlier
            && replacement.is_none()
        {
            let message = "The files begin within the period, and some of the records before them \
                           may belong to it. Add the previous file to verify these records.";
            let kind = kind_of_gap(found.earliest_ms - self.from_ms);
            return self.add(finding(kind, first, last, message), None);
        }

        if let Some(replacement) = replacement {
            first = replacement.last + 1;
        }
        let gap_at = found.map(|found| found.first_at);
        let missing = finding(Missing, first, last, "No file has these records.");
        self.add(missing, gap_at.or(replacement.map(|it| it.last_at)));
    }

    /// Reports the records that lead to `start`, the first of a run, and that no run has written.
    /// Whoever could write the file while the node was stopped may have added them.
    fn check_before_run(&mut self, log: &Log<'_>, earlier: Option<&Head>, start: &Head) {
        let is_between = |(end, _): &(ChainLink, Segment)| match earlier {
            Some(earlier) => end.number > earlier.link.number,
            None => self
                .owners
                .get(end)
                .is_some_and(|it| std::ptr::eq(*it, log)),
        };
        let between = Stretch::of(self.leading_to(start.link).skip(1).take_while(is_between));
        let open_end = earlier.filter(|it| it.ends_run == Some(RunEnd::Open));
        let (stretch, kind, message) = match (&between, open_end) {
            (None, None) => return,
            (None, Some(end)) => return self.note_open_end(log, end),
            (Some(between), Some(end)) => (
                between,
                self.kind_of_tail(end, between),
                "The node restarted before it had stored a head for these records.",
            ),
            (Some(between), None) if earlier.is_some() => (
                between,
                Unverified,
                "These records lie between a graceful stop and the next start that the cluster \
                 knows. Either the node ran without storing heads, or it did not write them.",
            ),
            (Some(between), None) => (
                between,
                Unconfirmed,
                "These records are older than the log's first head, which shows only that they \
                 have not changed since.",
            ),
        };
        self.add_stretch(LogFinding::new(kind, Some(log), message), stretch);
    }

    fn kind_of_tail(&self, head: &Head, tail: &Stretch) -> LogFindingKind {
        let latest_ms = tail.latest_ms.min(self.until_ms);
        let backdated_ms = head.time_ms.saturating_sub(tail.earliest_ms);
        kind_of_gap(latest_ms.saturating_sub(tail.earliest_ms).max(backdated_ms))
    }

    /// Reports the records after `last`, the open end of `log`. Returns whether there are any.
    fn check_tail(&mut self, log: &Log<'_>, last: &Head) -> bool {
        let is_left =
            |end: &_, _: &_| !self.owners.contains_key(end) && !self.reported.contains(end);
        let Some(tail) = self.following(last.link, is_left) else {
            return false;
        };
        let kind = self.kind_of_tail(last, &tail);
        let message = "These records are newer than the node's last head, and more may follow.";
        self.add_stretch(LogFinding::new(kind, Some(log), message), &tail);
        true
    }

    /// Names the time after the last head of a node that still runs, or did not stop gracefully.
    fn note_open_end(&mut self, log: &Log<'_>, head: &Head) {
        if self.overlaps_period(head.time_ms, head.time_ms.saturating_add(NORMAL_GAP_MS)) {
            let message = format!(
                "The node still runs, or did not stop gracefully. It may have written a minute of \
                 records after its last head, which is record {} of {}.",
                head.link.number,
                rfc3339(head.time_ms)
            );
            self.add(LogFinding::new(Unconfirmed, Some(log), &message), None);
        }
    }

    fn report_defects(&mut self) {
        let scan = self.scan;
        for (at, defect) in scan.modified.iter().chain(&scan.other_defects) {
            let (kind, link, message) = match defect {
                Defect::Modified(link) => (Altered, Some(link), "This line was modified.".into()),
                Defect::Misplaced(link) => (
                    Unverified,
                    Some(link),
                    "This line is repeated, or out of order.".into(),
                ),
                Defect::Foreign { last_line } if *last_line == at.line => {
                    (Unverified, None, "This line is not a record.".into())
                }
                Defect::Foreign { last_line } => (
                    Unverified,
                    None,
                    format!("The lines up to {last_line} are not hash-chained records."),
                ),
            };
            let owner = link.and_then(|link| {
                let mut ends = self.leading_to(*link).map(|(_, segment)| segment.previous);
                let owner_of = |end| self.owners.get(&end).copied();
                owner_of(*link).or_else(|| ends.find_map(owner_of))
            });
            let finding = LogFinding {
                records: link.map(|link| (link.number, link.number)),
                ..LogFinding::new(kind, owner, &message)
            };
            self.add(finding, Some(*at));
        }
    }

    /// Reports the records that are neither confirmed nor part of another finding.
    fn report_other_records(&mut self) {
        let mut segments: Vec<_> = self.scan.segments.iter().collect();
        segments.sort_unstable_by_key(|(_, segment)| (segment.previous.number, segment.first_at));
        for (end, segment) in segments {
            let is_left = |end: &_| !self.owners.contains_key(end) && !self.reported.contains(end);
            if !is_left(end) {
                continue;
            }
            let rest = self.following(*end, |end, _| is_left(end));
            let ends = rest.iter().flat_map(|rest| &rest.ends).chain([end]);
            let all = ends.filter_map(|end| Some((*end, *self.scan.segments.get(end)?)));
            let Some(stretch) = Stretch::of(all) else {
                continue;
            };
            let owner = self.owners.get(&segment.previous).copied();
            let message = if owner.is_some() {
                "These records continue the node's log, but no head confirms them."
            } else {
                "These records lead to no head. They were rewritten or lie between two gaps, or \
                 they are from another cluster or from a node that stored no heads."
            };
            self.add_stretch(LogFinding::new(Unverified, owner, message), &stretch);
        }
    }

    fn report_limits_of_heads(&mut self, has_no_logs: bool) {
        let heads = &self.scan.heads;
        let mut messages = Vec::new();
        if has_no_logs {
            messages.push("The cluster has no heads for this period.".to_owned());
        }
        if time_of(&heads.discarded_until).is_some_and(|until_ms| until_ms >= self.from_ms) {
            messages.push(format!(
                "Heads up to {} were discarded, so a log of that time may be missing unnoticed.",
                heads.discarded_until
            ));
        }
        if heads.unreadable > 0 {
            messages.push(format!("{} stored heads are damaged.", heads.unreadable));
        }
        if heads.is_dr_secondary {
            let message = "This cluster is a DR secondary. It cannot store heads, so the logs of \
                           its own nodes cannot be verified until it is promoted. It may also lack \
                           the newest heads of its primary.";
            messages.push(message.to_owned());
        }
        for message in messages {
            self.add(LogFinding::new(Unverified, None, &message), None);
        }
    }
}

/// The records after one head, up to and including the next.
struct Interval {
    first: u64,
    last: u64,
    /// The earliest and the latest time at which they can have been written.
    times: (u64, u64),
    /// What leads to the later head.
    found: Option<Stretch>,
}

impl Interval {
    /// The numbers of the first and the last record that is not confirmed.
    fn absent(&self) -> Option<(u64, u64)> {
        let last = self.found.as_ref().map_or(self.last, |it| it.first - 1);
        (self.first <= last).then_some((self.first, last))
    }

    fn confirmed(&self) -> u64 {
        let found = self.found.as_ref();
        found.map_or(0, |found| self.last - found.first.max(self.first) + 1)
    }
}
