use std::io;

use proptest::prelude::*;
use strongroom_kit::time::rfc3339;
use strongroom_responses::audit::{AuditHead, AuditHeadsResponse, AuditRun};

use super::{LogFindingKind::*, *};
use crate::audit::{chain::ChainLink, hash::hex_as_str};

const MINUTE_MS: u64 = 60_000;

/// A chain in which record N is written at minute N.
#[derive(Clone)]
struct Chain {
    node: &'static str,
    lines: Vec<Vec<u8>>,
    links: Vec<ChainLink>,
}

impl Chain {
    fn new(node: &'static str, count: usize) -> Self {
        let (lines, links) = (Vec::new(), vec![ChainLink::GENESIS]);
        Self { node, lines, links }.rewritten(1, count, node)
    }

    /// Replaces the records from `first` on by others, up to the number `last`.
    fn rewritten(&self, first: usize, last: usize, path: &str) -> Self {
        let mut chain = self.clone();
        chain.lines.truncate(first - 1);
        chain.links.truncate(first);
        for number in first..=last {
            let time = rfc3339(number as u64 * MINUTE_MS);
            let record = format!(r#"{{"time":"{time}","path":"{path}"}}"#);
            let mut line = Vec::new();
            let link = chain.links[number - 1].append(record.as_bytes(), &mut line);
            chain.lines.push(line);
            chain.links.push(link);
        }
        chain
    }

    fn file(&self, numbers: impl IntoIterator<Item = usize>) -> Vec<u8> {
        let numbers = numbers.into_iter();
        numbers.flat_map(|it| self.lines[it - 1].clone()).collect()
    }

    fn run(&self, numbers: &[usize], is_closed: bool) -> AuditRun {
        let heads = numbers.iter().map(|number| AuditHead {
            number: *number as u64,
            hash: hex_as_str(&self.links[*number].hash).to_owned(),
            time: rfc3339(*number as u64 * MINUTE_MS),
        });
        AuditRun {
            node: self.node.to_owned(),
            device: "file/".to_owned(),
            is_closed,
            heads: heads.collect(),
        }
    }
}

fn check(runs: &[AuditRun], files: &[Vec<u8>], scope: &CompletenessScope) -> CompletenessReport {
    let mut scan = LogScan::new(AuditHeadsResponse {
        runs: runs.to_vec(),
        ..AuditHeadsResponse::default()
    });
    for (index, file) in files.iter().enumerate() {
        scan.read(&index.to_string(), file.as_slice()).unwrap();
    }
    let again = files.iter().map(Vec::as_slice).enumerate();
    scan.drop_shorter_copies(again.map(io::Result::Ok)).unwrap();
    scan.compare(scope)
}

/// Each finding as `KIND NODE FIRST-LAST`.
fn brief(report: &CompletenessReport) -> String {
    let findings = report.findings.iter().map(|finding| {
        let records = finding.records.map(|(from, to)| format!(" {from}-{to}"));
        let node = finding.node.as_deref().unwrap_or("?");
        format!("{:?} {node}{}", finding.kind, records.unwrap_or_default())
    });
    findings.collect::<Vec<_>>().join(", ")
}

fn period(from: u64, until: u64) -> CompletenessScope {
    CompletenessScope {
        from_ms: from * MINUTE_MS,
        until_ms: Some(until * MINUTE_MS),
        ..CompletenessScope::default()
    }
}

#[test]
fn intact_logs_raise_nothing_however_they_were_collected() {
    let (a, b) = (Chain::new("a", 30), Chain::new("b", 30));
    let runs = [a.run(&[1, 10, 20, 30], true), b.run(&[1, 30], true)];
    let alternating = (1..=30).flat_map(|it| [a.file([it]), b.file([it])].concat());
    let windows = String::from_utf8(a.file(1..=30)).unwrap();
    let windows = format!("\u{feff}{}\r\n", windows.replace('\n', "\r\n"));
    let whole_b = || b.file(1..=30);
    for files in [
        vec![a.file(1..=30), whole_b()],
        vec![a.file(16..=30), whole_b(), vec![], a.file(1..=15)],
        vec![a.file(1..=30), a.file(1..=30), whole_b()],
        vec![a.file(1..=30), a.file(1..=15), whole_b()],
        vec![a.file(1..=15), a.file(1..=30), whole_b()],
        vec![a.file(13..=30), a.file(1..=17), whole_b()],
        vec![a.file(1..=17), a.file(13..=30), whole_b()],
        vec![alternating.collect()],
        vec![windows.into_bytes(), whole_b()],
        vec![
            [a.file(1..=30), br#"{"time":"20"#.to_vec()].concat(),
            whole_b(),
        ],
    ] {
        let report = check(&runs, &files, &CompletenessScope::default());
        assert_eq!(brief(&report), "", "{} files", files.len());
        let confirmed = report.logs.iter().map(|log| log.confirmed);
        assert_eq!(Vec::from_iter(confirmed), [30, 30]);
    }
}

#[test]
fn findings_name_the_node_and_the_range() {
    let a = Chain::new("a", 30);
    let runs = [a.run(&[1, 10, 20, 30], true)];
    let forged = |first, last| a.rewritten(first, last, "forged").file(1..=last);
    let mut modified = a.clone();
    modified.lines[14][2] = b'T';
    let foreign = [a.file(1..=4), b"{}\n{}\n".to_vec(), a.file(5..=30)].concat();
    for (file, expected) in [
        (vec![], "Missing a 1-30"),
        (a.file(1..=20), "Missing a 21-30"),
        (a.file(1..=15), "Missing a 16-30, Unverified a 11-15"),
        (a.file(5..=30), "Missing a 1-4"),
        (
            a.file((1..=12).chain(16..=30)),
            "Missing a 13-15, Unverified a 11-12",
        ),
        (forged(15, 30), "Altered a 11-30"),
        (forged(15, 40), "Altered a 11-30"),
        (forged(15, 25), "Altered a 11-25, Missing a 26-30"),
        (forged(1, 30), "Missing a 1-30, Unverified ? 1-30"),
        (forged(31, 31), "Unverified a 31-31"),
        (
            [forged(15, 15), a.file(16..=30)].concat(),
            "Altered a 11-15",
        ),
        (modified.file(1..=30), "Altered a 15-15"),
        (foreign, "Unverified ?"),
        (
            a.file([1, 3, 2].into_iter().chain(4..=30)),
            "Unverified a 2-2",
        ),
        (a.file((1..=30).chain([5])), "Unverified ? 5-5"),
    ] {
        let report = check(&runs, &[file], &CompletenessScope::default());
        assert_eq!(brief(&report), expected);
    }
}

#[test]
fn records_before_between_and_after_the_runs_are_named() {
    let a = Chain::new("a", 30);
    let killed = [a.run(&[1, 10], false)];
    let restarted = [a.run(&[1, 10], false), a.run(&[13, 30], true)];
    let stopped = [a.run(&[1, 10], true), a.run(&[13, 30], true)];
    let upgraded = [a.run(&[13, 30], true)];
    for (runs, file, expected) in [
        (&killed[..], a.file(1..=10), "Unconfirmed a"),
        (&killed, a.file(1..=12), "Unconfirmed a 11-12"),
        (&killed, a.file(1..=30), "Unverified a 11-30"),
        (&restarted, a.file(1..=30), "Unconfirmed a 11-12"),
        (&stopped, a.file(1..=30), "Unverified a 11-12"),
        (&upgraded, a.file(1..=30), "Unconfirmed a 1-12"),
        (
            &restarted,
            [a.file(1..=30), a.rewritten(11, 12, "forged").file([12])].concat(),
            "Unverified ? 12-12, Unconfirmed a 11-12",
        ),
        (
            &restarted,
            a.file((1..=10).chain(13..=30)),
            "Missing a 11-12, Unconfirmed a",
        ),
    ] {
        let report = check(runs, &[file], &CompletenessScope::default());
        assert_eq!(brief(&report), expected);
    }
}

#[test]
fn a_log_that_was_cut_while_its_node_was_stopped_is_found() {
    let a = Chain::new("a", 30);
    let continued = a.rewritten(16, 30, "after the restart");
    let runs = [a.run(&[1, 10, 20], true), continued.run(&[16, 30], true)];
    let files = [continued.file(1..=30)];
    let report = check(&runs, &files, &CompletenessScope::default());
    assert_eq!(brief(&report), "Altered a 11-20, Unconfirmed a 11-15");
}

#[test]
fn a_device_is_not_confused_with_another_that_began_alike() {
    let a = Chain::new("a", 10);
    let mut other = a.rewritten(3, 10, "other salt").run(&[1, 10], true);
    other.device = "other/".to_owned();
    let runs = [a.run(&[1, 10], true), other];
    let report = check(&runs, &[a.file(1..=10)], &CompletenessScope::default());
    assert_eq!(brief(&report), "Missing a 2-10");
}

#[test]
fn only_the_period_and_the_selected_logs_are_required() {
    let (a, b) = (Chain::new("a", 40), Chain::new("b", 5));
    let runs = [b.run(&[1, 5], true), a.run(&[1, 10, 20, 30, 40], true)];
    for (scope, numbers, expected) in [
        (period(15, 25), 14..=30, ""),
        (period(15, 25), 1..=40, ""),
        (period(15, 25), 16..=30, "Unconfirmed a 11-15"),
        (period(15, 25), 19..=30, "Unverified a 11-18"),
        (period(15, 25), 21..=30, "Missing a 11-20"),
        (period(15, 21), 14..=23, "Unconfirmed a 21-30"),
        (period(15, 25), 14..=26, "Unverified a 21-30"),
        (period(1, 25), 1..=40, "Missing b 1-5"),
        (period(50, 60), 1..=40, "Unverified ?"),
    ] {
        let report = check(&runs, &[a.file(numbers.clone())], &scope);
        assert_eq!(brief(&report), expected, "{scope:?} {numbers:?}");
    }

    let scope = CompletenessScope {
        nodes: vec!["a".to_owned()],
        ..CompletenessScope::default()
    };
    assert_eq!(brief(&check(&runs, &[a.file(1..=40)], &scope)), "");
}

#[test]
fn neither_the_period_nor_the_selection_hides_a_forged_line() {
    let (a, b) = (Chain::new("a", 30), Chain::new("b", 5));
    let runs = [b.run(&[1, 5], true), a.run(&[1, 10, 20, 30], true)];
    let scope = CompletenessScope {
        nodes: vec!["a".to_owned()],
        ..period(1, 21)
    };
    let mut two_times = Vec::new();
    let record = br#"{"time":"2099-01-01T00:00:00Z","time":"1970-01-01T00:05:00Z"}"#;
    ChainLink::GENESIS.append(record, &mut two_times);
    let mut of_other_node = b.file([5]);
    of_other_node[2] = b'T';
    for (extra, expected) in [
        (vec![], ""),
        (two_times, "Unverified ? 1-1"),
        (of_other_node, "Altered b 5-5"),
        (
            br#"{"time":"2099","forged":1} null"#.to_vec(),
            "Unverified ?",
        ),
    ] {
        let file = [a.file(1..=30), extra].concat();
        assert_eq!(brief(&check(&runs, &[file], &scope)), expected);
    }
    let with_gap = a.file((1..=20).chain(22..=30));
    assert_eq!(brief(&check(&runs, &[with_gap], &scope)), "Missing a 21-21");
}

#[test]
fn what_the_cluster_cannot_know_is_never_a_pass() {
    let a = Chain::new("a", 3);
    let changes: [fn(&mut AuditHeadsResponse); 3] = [
        |heads| heads.is_dr_secondary = true,
        |heads| heads.unreadable = 1,
        |heads| heads.discarded_until = rfc3339(1),
    ];
    for change in changes {
        let mut heads = AuditHeadsResponse::default();
        heads.runs.push(a.run(&[1, 3], true));
        change(&mut heads);
        let mut scan = LogScan::new(heads);
        scan.read("a", a.file(1..=3).as_slice()).unwrap();
        let report = scan.compare(&CompletenessScope::default());
        assert_eq!(report.worst(), Some(Unverified));
    }
}

proptest! {
    #[test]
    fn any_loss_or_change_is_found_and_nothing_else(
        heads in prop::collection::btree_set(1_usize..20, 0..5),
        cuts in prop::collection::vec((1_usize..=20, 0_usize..8), 0..4),
        at in 1_usize..=20,
        damage in 0..4,
    ) {
        let intact = Chain::new("a", 20);
        let mut heads = heads;
        heads.extend([1, 20]);
        let runs = [intact.run(&Vec::from_iter(heads), true)];
        let mut chain = intact.clone();
        match damage {
            0 => {}
            1 => chain.lines[at - 1].clear(),
            2 => chain.lines[at - 1][2] = b'T',
            _ => chain = intact.rewritten(at, 20, "forged"),
        }

        // Overlapping files in any order, which together have every line.
        let mut files = Vec::new();
        let mut rest = Vec::from_iter(1..=20);
        for (first, more) in cuts {
            let numbers = first..=(first + more).min(20);
            rest.retain(|number| !numbers.contains(number));
            files.push(chain.file(numbers));
        }
        files.insert(files.len() / 2, chain.file(rest));

        let report = check(&runs, &files, &CompletenessScope::default());
        let covers = |finding: &LogFinding| {
            let is_inside = |(first, last)| (first..=last).contains(&(at as u64));
            [Altered, Missing].contains(&finding.kind) && finding.records.is_some_and(is_inside)
        };
        if damage == 0 {
            prop_assert_eq!(brief(&report), "");
        } else {
            prop_assert!(matches!(report.worst(), Some(Altered | Missing)), "{report:?}");
            // Without the head after it, a rewritten record looks like those before it.
            prop_assert!(damage == 3 || report.findings.iter().any(covers), "{report:?}");
        }
    }
}
