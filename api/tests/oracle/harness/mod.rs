//! Runs a generator's cases and judges Strongroom's outcomes by Vault's.

pub(crate) mod differences;
mod recording;
mod rng;
mod server;
mod vault;

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use self::recording::Recording;
pub(crate) use self::{
    rng::Rng,
    server::{Request, Response, Server},
};

/// If set, [`live`] rewrites the recording.
pub(crate) const RECORD_VARIABLE: &str = "STRONGROOM_ORACLE_RECORD";
const MAX_FAILURES_SHOWN: usize = 25;

/// Generates cases, runs them on either server, and compares two outcomes.
pub(crate) trait Generator {
    /// Names the recording, and starts the IDs of this generator's rows in the docs.
    const NAME: &'static str;
    /// Listed IDs that no generated case can reach. Other tests must cover them.
    const NOT_GENERATED: &'static [&'static str] = &[];

    /// Its JSON goes into the recording's digest and into failure messages.
    type Case: Serialize;

    /// The same cases in every run: all randomness comes from an [`Rng`] with a fixed seed.
    fn cases() -> Vec<Self::Case>;

    /// Runs the cases in order on a new server. Returns one short line for each, without anything
    /// that varies from run to run (tokens, times).
    async fn run(server: &Server, cases: &[Self::Case]) -> Vec<String>;

    /// Judges two outcomes that differ.
    fn compare(case: &Self::Case, vault: &str, ours: &str) -> Verdict;
}

/// What a difference between two outcomes means.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Both servers allow and deny the same.
    Equivalent,
    /// Strongroom is stricter on purpose, as the row with this ID in the docs says.
    Stricter(&'static str),
    /// Strongroom is stricter, and no row explains it. Fails the test.
    Unexplained,
    /// Strongroom allows something that Vault denies. Fails the test.
    Laxer,
}

/// Compares Strongroom with the recorded outcomes of Vault.
pub(crate) async fn replay<G: Generator>() {
    let cases = G::cases();
    let recorded = Recording::of(G::NAME, &cases).read();
    check::<G>(&cases, &recorded).await;
}

/// Compares Strongroom with a running Vault, and Vault with its recording.
pub(crate) async fn live<G: Generator>() {
    let cases = G::cases();
    let outcomes = G::run(&Server::vault().await, &cases).await;
    assert_eq!(outcomes.len(), cases.len(), "one outcome for each case");
    let recording = Recording::of(G::NAME, &cases);
    if std::env::var_os(RECORD_VARIABLE).is_some() {
        recording.write(&outcomes);
    }
    for ((case, live), recorded) in cases.iter().zip(&outcomes).zip(recording.read()) {
        let case = serde_json::to_string(case).unwrap();
        assert_eq!(*live, recorded, "Vault differs from its recording: {case}");
    }
    check::<G>(&cases, &outcomes).await;
}

async fn check<G: Generator>(cases: &[G::Case], vault: &[String]) {
    let ours = G::run(&Server::strongroom().await, cases).await;
    let failures = judge::<G>(cases, vault, &ours, &differences::listed());
    let shown = &failures[..failures.len().min(MAX_FAILURES_SHOWN)];
    assert!(
        failures.is_empty(),
        "{} failures in {} cases; the first:\n{}",
        failures.len(),
        cases.len(),
        shown.join("\n")
    );
}

/// Returns a message for each violation of the rule, the laxer cases first.
fn judge<G: Generator>(
    cases: &[G::Case],
    vault: &[String],
    ours: &[String],
    listed: &BTreeSet<String>,
) -> Vec<String> {
    assert_eq!(ours.len(), cases.len(), "one outcome for each case");
    assert_eq!(vault.len(), cases.len(), "one outcome for each case");
    let (mut failures, mut stricter) = (Vec::new(), Vec::new());
    let mut hits = BTreeMap::<&str, usize>::new();
    for (number, ((case, vault), ours)) in cases.iter().zip(vault).zip(ours).enumerate() {
        if vault == ours {
            continue;
        }
        let describe = |problem: &str| {
            let case = serde_json::to_string(case).unwrap();
            format!("case {number}: {problem}\n  Vault: {vault}\n  ours:  {ours}\n  {case}")
        };
        match G::compare(case, vault, ours) {
            Verdict::Equivalent => {}
            Verdict::Stricter(id) if listed.contains(id) => *hits.entry(id).or_default() += 1,
            Verdict::Stricter(id) => stricter.push(describe(&format!("{id} is not listed"))),
            Verdict::Unexplained => stricter.push(describe("stricter for no listed reason")),
            Verdict::Laxer => failures.push(describe("ALLOWS WHAT VAULT DENIES")),
        }
    }
    println!("{}: {} cases, stricter: {hits:?}", G::NAME, cases.len());
    failures.append(&mut stricter);
    let prefix = format!("{}-", G::NAME);
    for id in listed.iter().map(String::as_str) {
        if id.starts_with(&prefix) && !hits.contains_key(id) && !G::NOT_GENERATED.contains(&id) {
            failures.push(format!("{id} is listed, but no case shows it"));
        }
    }
    failures
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each case names its own verdict.
    struct Scripted;

    impl Generator for Scripted {
        const NAME: &'static str = "x";
        type Case = &'static str;

        fn cases() -> Vec<Self::Case> {
            vec!["equivalent", "x-listed", "x-other", "unexplained", "laxer"]
        }

        async fn run(_: &Server, cases: &[Self::Case]) -> Vec<String> {
            cases.iter().map(ToString::to_string).collect()
        }

        fn compare(case: &Self::Case, _: &str, _: &str) -> Verdict {
            match *case {
                "equivalent" => Verdict::Equivalent,
                "unexplained" => Verdict::Unexplained,
                "laxer" => Verdict::Laxer,
                id => Verdict::Stricter(id),
            }
        }
    }

    #[test]
    fn only_listed_differences_pass_and_each_must_occur() {
        let listed = ["x-listed", "x-stale", "y-foreign"].map(str::to_owned);
        let (vault, ours) = (vec!["a".to_owned(); 5], vec!["b".to_owned(); 5]);
        let failures = judge::<Scripted>(&Scripted::cases(), &vault, &ours, &listed.into());
        let first_lines: Vec<_> = failures.iter().flat_map(|f| f.lines().next()).collect();
        assert_eq!(
            first_lines,
            [
                "case 4: ALLOWS WHAT VAULT DENIES",
                "case 2: x-other is not listed",
                "case 3: stricter for no listed reason",
                "x-stale is listed, but no case shows it",
            ]
        );
    }
}
