//! Every kind of record (`node/tests/estate`) must work on a promoted secondary after the primary
//! and its HSM are deleted.

use std::thread;

use serde_json::json;

use super::{Sites, operation_token, wait_healthy};
use crate::{Options, estate, run};

/// The only checks that may fail on the promoted cluster.
const SITE_SPECIFIC: [&str; 7] = [
    // A promotion adds a barrier key.
    "barrier_key",
    // The keys were in the deleted HSM.
    "managed_key_decrypts",
    "managed_key_signs",
    // Each cluster has its own.
    "sys/storage/raft/autopilot/configuration",
    "sys/storage/raft/snapshot-auto/config/yearly",
    "version_history",
    "scheduled_snapshot_status",
];

/// How the records reach the secondary.
#[derive(Clone, Copy, Debug)]
enum Transfer {
    FirstCopy,
    Stream,
}

/// The error describes a violation.
pub(super) fn check() -> Result<(), String> {
    thread::scope(|scope| {
        let copied = scope.spawn(|| check_after(Transfer::FirstCopy));
        let streamed = check_after(Transfer::Stream);
        copied.join().expect("the first copy").and(streamed)
    })
}

fn check_after(transfer: Transfer) -> Result<(), String> {
    let options = Options {
        binary: run::server(),
        nodes: 1,
        key_made_before: true,
    };
    let mut sites = Sites::prepare(&options, |_| None);
    estate::configure(&mut sites.primary);
    estate::configure(&mut sites.secondary);
    sites.bring_up();
    let state = sites.primary.dir().join("estate.json");
    if matches!(transfer, Transfer::Stream) {
        sites.replicate();
    }
    let shares = estate::fill(&sites.primary, &state);
    if matches!(transfer, Transfer::FirstCopy) {
        sites.replicate();
    }
    let init = json!({ "recovery_keys": shares, "root_token": sites.primary.root_token() });
    sites.secondary.keep_init(&init);
    sites.wait_caught_up();

    sites.destroy_primary();
    let operator = operation_token(&sites.secondary);
    sites.promote(&operator);
    let promoted = &mut sites.primary;
    promoted.kill9(1);
    promoted.start_node(1);
    wait_healthy(promoted);

    let report = estate::report(promoted, &state);
    promoted.assert_no_panics();
    let failures = report.lines().filter_map(|line| line.strip_prefix("FAIL "));
    let mut failed = failures.filter_map(|line| line.split(": ").next());
    let is_complete = failed.all(|name| SITE_SPECIFIC.contains(&name));
    match report.lines().last() {
        Some(count) if is_complete && count.ends_with(" failed") => {
            println!("the estate, {transfer:?}: {count} that are specific to a site");
            Ok(())
        }
        _ => Err(format!(
            "{transfer:?}: only {SITE_SPECIFIC:?} may fail on the promoted cluster:\n{report}"
        )),
    }
}
