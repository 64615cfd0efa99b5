//! Reports the result of a run: on the terminal, as one HTML page without scripts, and as a history
//! in JSON lines.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, BufWriter, Write as _},
    path::PathBuf,
    process::ExitCode,
};

use maud::{DOCTYPE, Html, html};
use serde_json::json;
use tempfile::TempDir;

use super::{
    Plan,
    caller::{Event, Outcome, seconds},
    testbed::Testbed,
    workloads::{Anomaly, Finding, Running},
};
use crate::{logs, verdict::Window};

const OUTCOMES: [Outcome; 3] = [Outcome::Ok, Outcome::Unknown, Outcome::Failed];
/// The maximum number of findings, and of distinct errors, on the page.
const SHOWN: usize = 50;
// Timeline dimensions in pixels: the left margin, a bar's width, and the heights of a fault's lane
// and a node's lane.
const MARGIN: u64 = 80;
const BAR: u64 = 4;
const THIN: usize = 16;
const TALL: usize = 48;

/// The result of a run.
pub struct Report {
    command: String,
    dir: PathBuf,
    pub(super) faults: Vec<Window>,
    histories: Vec<(String, Vec<Event>)>,
    /// Each finding with the name of its workload.
    findings: Vec<(String, Finding)>,
}

impl Report {
    /// 0: valid. 1: a violation. 2: no verdict.
    pub fn exit_code(&self) -> ExitCode {
        self.verdict().0.into()
    }

    /// Creates the report directory up front, so that a bad path fails before a long run.
    pub(super) fn new(plan: &Plan) -> Self {
        let temporary = || {
            TempDir::with_prefix("strongroom-jepsen-")
                .expect("temporary directory")
                .keep()
        };
        let dir = plan.out.clone().unwrap_or_else(temporary);
        fs::create_dir_all(&dir)
            .unwrap_or_else(|error| panic!("making {}: {error}", dir.display()));
        Self {
            command: plan.command(),
            dir,
            faults: Vec::new(),
            histories: Vec::new(),
            findings: Vec::new(),
        }
    }

    /// Checks histories and logs, prints the result, and writes the files.
    pub(super) fn conclude(
        &mut self,
        bed: &Testbed,
        workloads: &[Running],
        broken_off: Option<String>,
    ) {
        let mut note = |anomaly, proof| {
            self.findings.push((
                "cluster".to_owned(),
                Finding {
                    anomaly,
                    at: None,
                    proof,
                },
            ))
        };

        if let Err(why) = bed.cluster.check_health_rule() {
            note(Anomaly::FalselyHealthy, why);
        }
        for crash in &bed.crashes {
            note(Anomaly::Crash, crash.clone());
        }
        for node in 1..=bed.cluster.len() {
            for line in logs::panics(&bed.cluster.log(node)) {
                note(Anomaly::Panic, format!("node {node}: {line}"));
            }
            if broken_off.is_some() {
                println!(
                    "---- node {node} ----\n{}",
                    logs::tail(&bed.cluster.log(node), 15)
                );
            }
        }
        if let Some(why) = broken_off {
            let last = self.faults.last().map_or("none", |fault| &fault.what);
            note(Anomaly::Undecided, format!("{why}\nlast fault: {last}"));
        }

        for workload in workloads {
            self.findings.extend(
                workload
                    .check()
                    .into_iter()
                    .map(|found| (workload.name.clone(), found)),
            );
            self.histories.push((
                workload.name.clone(),
                std::mem::take(&mut workload.journal.events()),
            ));
        }

        self.print();
        self.write(bed)
            .unwrap_or_else(|error| panic!("writing to {}: {error}", self.dir.display()));
        println!("report: {}", self.dir.join("report.html").display());
    }

    pub(super) fn violations(&self) -> usize {
        self.findings.len() - self.count(Anomaly::Undecided)
    }

    fn count(&self, anomaly: Anomaly) -> usize {
        self.findings
            .iter()
            .filter(|(_, found)| found.anomaly == anomaly)
            .count()
    }

    /// The exit code, the verdict's text, and its CSS class.
    fn verdict(&self) -> (u8, &'static str, &'static str) {
        match (self.violations(), self.findings.len()) {
            (0, 0) => (0, "Valid", "Ok"),
            (0, _) => (2, "No verdict", "Unknown"),
            _ => (1, "Invalid", "violation"),
        }
    }

    fn events(&self) -> impl Iterator<Item = &Event> {
        self.histories.iter().flat_map(|(_, events)| events)
    }

    fn summary(&self) -> String {
        let [lost, twice, panics] = [Anomaly::Lost, Anomaly::AppliedTwice, Anomaly::Panic]
            .map(|anomaly| self.count(anomaly));
        let operations = self.events().count();
        let rounds = self.faults.len();
        let violations = self.violations();
        format!(
            "{operations} operations, {rounds} rounds of faults: {violations} violations, {lost} lost, {twice} applied twice, {panics} panics"
        )
    }

    fn print(&self) {
        let mut shown = BTreeSet::new();
        for (name, Finding { anomaly, proof, .. }) in &self.findings {
            if shown.insert((name, anomaly)) {
                let lines: Vec<_> = proof.lines().take(14).collect();
                println!("{name}: {anomaly}: {}", lines.join("\n    "));
            }
        }
        for (name, events) in &self.histories {
            let [ok, unknown, failed] = tally(events);
            println!("{name:10} {ok:7} ok {unknown:6} unknown {failed:6} failed");
        }
        println!("{}. {}", self.verdict().1, self.summary());
    }

    fn write(&self, bed: &Testbed) -> io::Result<()> {
        for node in 1..=bed.cluster.len() {
            fs::write(
                self.dir.join(format!("node-{node}.log")),
                bed.cluster.log_text(node),
            )?;
        }

        let mut file = BufWriter::new(File::create(self.dir.join("history.jsonl"))?);
        for (name, events) in &self.histories {
            for event in events {
                let line = json!({
                    "workload": name, "node": event.node, "f": event.f, "key": event.key, "input": event.input,
                    "output": event.output, "start": event.start, "end": event.end,
                    "outcome": format!("{:?}", event.outcome), "error": event.error,
                });
                writeln!(file, "{line}")?;
            }
        }
        file.flush()?;

        fs::write(
            self.dir.join("report.html"),
            self.page(bed.cluster.len()).into_string(),
        )
    }

    /// The errors that clients saw and their counts, the most frequent first.
    fn errors(&self) -> Vec<(&str, usize)> {
        let mut errors = BTreeMap::new();
        for event in self.events().filter(|event| event.outcome != Outcome::Ok) {
            *errors.entry(event.error.as_str()).or_default() += 1;
        }
        let mut errors: Vec<_> = errors.into_iter().collect();
        errors.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        errors
    }

    fn page(&self, nodes: usize) -> Html {
        let (_, verdict, class) = self.verdict();
        html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    title { (verdict) ": Strongroom under faults" }
                    style { (Html::from_already_escaped_const(include_str!("report.css"))) }
                }
                body {
                    h1 { "Strongroom under faults: " span class=(class) { (verdict) } }
                    p { (self.summary()) }
                    pre { (self.command) }
                    p {
                        a href="history.jsonl" { "History" }
                        @for node in 1..=nodes { " · " a href={ "node-" (node) ".log" } { "log of node " (node) } }
                    }
                    h2 { "Timeline" }
                    p {
                        "Faults, until the cluster was healthy again; operations, by when they ended: "
                        @for outcome in OUTCOMES.map(|outcome| format!("{outcome:?}")) { span class=(outcome) { "■ " (outcome) " " } }
                        span.violation { "■ Violation" }
                    }
                    div.timeline { (self.timeline(nodes)) }
                    @for (at, (name, found)) in self.findings.iter().take(SHOWN).enumerate() {
                        details open[at == 0] {
                            summary.violation { (name) ": " (found.anomaly) }
                            pre id={ "finding-" (at) } { (found.proof) }
                        }
                    }
                    (self.tables())
                }
            }
        }
    }

    fn tables(&self) -> Html {
        html! {
            h2 { "Workloads" }
            table {
                tr { @for head in ["Workload", "Ok", "Unknown", "Failed", "Findings"] { th { (head) } } }
                @for (name, events) in &self.histories {
                    tr {
                        td { (name) }
                        @for count in tally(events) { td { (count) } }
                        td { (self.findings.iter().filter(|(of, _)| of == name).count()) }
                    }
                }
            }
            h2 { "Faults" }
            table {
                tr { th { "At" } th { "Healthy after" } th { "Fault" } }
                @for (at, fault) in self.faults.iter().enumerate() {
                    tr id={ "fault-" (at) } {
                        td { (time(fault.start)) }
                        td { @if fault.end == u64::MAX { "never" } @else { (time(fault.end - fault.start)) } }
                        td { (fault.what) }
                    }
                }
            }
            h2 { "Errors that clients saw" }
            table { @for (error, count) in self.errors().iter().take(SHOWN) { tr { td { (count) } td { (error) } } } }
        }
    }

    fn timeline(&self, nodes: usize) -> Html {
        let end = self.events().map(|event| event.end).max().unwrap_or(1);
        // Nanoseconds per bar. The cap makes the timeline of a long run scroll.
        let step = (end / 240)
            .next_multiple_of(100_000_000)
            .clamp(1, 2_000_000_000);
        let x = |time: u64| MARGIN + time.min(end) * BAR / step;
        let lanes: BTreeSet<_> = self.faults.iter().flat_map(kinds).collect();
        let base = |node: usize| lanes.len() * THIN + (node + 1) * TALL;

        let mut bars: BTreeMap<(usize, u64), [usize; 3]> = BTreeMap::new();
        for event in self.events() {
            let place = OUTCOMES
                .iter()
                .position(|outcome| *outcome == event.outcome)
                .unwrap();
            bars.entry((event.node, event.end / step)).or_default()[place] += 1;
        }

        // Scale to the 90th percentile, because the final reads run at full speed and would flatten
        // the other bars.
        let mut totals: Vec<usize> = bars.values().map(|bar| bar.iter().sum()).collect();
        totals.sort_unstable();
        let full = totals.get(totals.len() * 9 / 10).copied().unwrap_or(1);

        html! {
            svg role="img" aria-label="Faults and operations over time" width=(x(end) + 30) height=(base(nodes) + 20) {
                @for fault in &self.faults {
                    rect.shade x=(x(fault.start)) width=(x(fault.end) - x(fault.start)) height=(base(nodes)) {}
                }
                @for (lane, kind) in lanes.iter().enumerate() {
                    text y=(lane * THIN + 11) { (kind) }
                    @for (at, fault) in self.faults.iter().enumerate().filter(|(_, fault)| kinds(fault).contains(kind)) {
                        a href={ "#fault-" (at) } {
                            rect.fault x=(x(fault.start)) y=(lane * THIN) width=(x(fault.end) - x(fault.start) + 1) height=(THIN - 3) {
                                title { (fault.what) }
                            }
                        }
                    }
                }
                @for node in 0..=nodes {
                    text y=(base(node) - 14) { @if node == 0 { "HAProxy" } @else { "node " (node) } }
                    line x2=(x(end)) y1=(base(node)) y2=(base(node)) {}
                }
                @for ((node, at), bar) in &bars {
                    @let height = |parts: usize| bar[..parts].iter().sum::<usize>() * (TALL - 8) / full.max(bar.iter().sum());
                    @for part in (0..3).filter(|part| bar[*part] > 0) {
                        rect class=(format!("{:?}", OUTCOMES[part])) x=(x(at * step)) y=(base(*node) - height(part + 1))
                            width=(BAR) height=((height(part + 1) - height(part)).max(1)) {}
                    }
                }
                @for tick in (0..=end / step).step_by(30) {
                    text x=(x(tick * step)) y=(base(nodes) + 16) text-anchor="middle" { (time(tick * step)) }
                }
                @for (at, (_, found)) in self.findings.iter().take(SHOWN).enumerate() {
                    @if let Some(when) = found.at {
                        a href={ "#finding-" (at) } { rect.violation x=(x(when)) width="2" height=(base(nodes)) {} }
                    }
                }
            }
        }
    }
}

/// The names of the faults of one round, which is described as `NAME: … + NAME: …`.
fn kinds(round: &Window) -> Vec<&str> {
    round
        .what
        .split(" + ")
        .filter_map(|part| part.split(':').next())
        .collect()
}

fn tally(events: &[Event]) -> [usize; 3] {
    OUTCOMES.map(|outcome| {
        events
            .iter()
            .filter(|event| event.outcome == outcome)
            .count()
    })
}

fn time(nanoseconds: u64) -> String {
    format!("{:.1}\u{a0}s", seconds(nanoseconds))
}
