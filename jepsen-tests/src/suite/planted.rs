//! `jepsen-tests planted`: bugs that the checkers must find. None of them is in the server's code.
//!
//! Most are injected between a workload and a real cluster, so that the cluster appears to have the
//! bug. One seeded client runs a fixed number of steps, so speed is irrelevant. Two more bugs
//! appear only under a fault, and therefore also test the nemesis.

use std::{path::PathBuf, time::Duration};

use super::{
    PATIENCE, Plan,
    bugs::{Bug, Saboteur, ServerBug},
    caller::{Caller, Journal},
    fault_kinds::Fault,
    name,
    testbed::Testbed,
    workloads::{Anomaly, Kind, Running},
};

/// The number of steps within which a bug must be found.
const STEPS: usize = 1000;

#[rustfmt::skip]
const BUGS: [(Kind, &str, Bug, Anomaly); 20] = [
    (Kind::Register, "write",   Bug::Dropped,       Anomaly::NotLinearizable),
    (Kind::Register, "delete",  Bug::Dropped,       Anomaly::NotLinearizable),
    (Kind::SealWrap, "read",    Bug::Cached,        Anomaly::NotLinearizable),
    (Kind::Cas,      "cas",     Bug::Unconditional, Anomaly::NotLinearizable),
    (Kind::Cas,      "write",   Bug::Repeated,      Anomaly::AppliedTwice),
    (Kind::Cas,      "write",   Bug::Denied,        Anomaly::Phantom),
    (Kind::Cas,      "read",    Bug::Cached,        Anomaly::Lost),
    (Kind::Set,      "add",     Bug::Dropped,       Anomaly::Lost),
    (Kind::Set,      "add",     Bug::Denied,        Anomaly::Phantom),
    (Kind::Tokens,   "revoke",  Bug::Dropped,       Anomaly::Resurrected),
    (Kind::Tokens,   "probe",   Bug::Cached,        Anomaly::Resurrected),
    (Kind::Tokens,   "revoke",  Bug::Denied,        Anomaly::Lost),
    (Kind::Mounts,   "create",  Bug::Dropped,       Anomaly::Lost),
    (Kind::Mounts,   "revoke",  Bug::Dropped,       Anomaly::Resurrected),
    (Kind::Leases,   "revoke",  Bug::Dropped,       Anomaly::Resurrected),
    (Kind::Unwrap,   "unwrap",  Bug::Cached,        Anomaly::AppliedTwice),
    (Kind::Unwrap,   "unwrap",  Bug::Repeated,      Anomaly::Lost),
    (Kind::Transit,  "rotate",  Bug::Repeated,      Anomaly::AppliedTwice),
    (Kind::Transit,  "decrypt", Bug::Misrouted,     Anomaly::Lost),
    // This must be last, because it sets the clocks ahead.
    (Kind::Expiry,   "issue",   Bug::Immortal,      Anomaly::Leaked),
];

/// Plants every bug, prints the results, and returns whether all were found.
#[must_use]
pub fn all_are_found(out: Option<PathBuf>) -> bool {
    let mut bed = Testbed::start(3, &[]);
    let mut results = Vec::new();
    for (at, (kind, f, bug, anomaly)) in BUGS.into_iter().enumerate() {
        let workload = Running::set_up(kind, format!("planted-{at}"), &bed, Journal::new());
        let mut caller = Caller::new(
            &workload.journal,
            1,
            bed.client(1).with_timeout(PATIENCE),
            0,
        );
        caller.saboteur = Some(Saboteur::new(f, bug));
        let found = (0..STEPS).any(|_| {
            workload.step(&mut caller);
            if kind == Kind::Expiry {
                workload.finish(&mut bed, Duration::from_secs(3));
            }
            workload
                .check()
                .iter()
                .any(|found| found.anomaly == anomaly)
        });
        results.push((found, format!("{}: {f} {bug:?}, as {anomaly}", name(&kind))));
    }
    drop(bed);

    for (bug, fault) in [
        (ServerBug::NoSyncs, Fault::Power),
        (ServerBug::LocalReads, Fault::Partition),
    ] {
        println!("with the planted bug {bug:?}, so violations are expected:");
        let plan = Plan {
            workload: vec![Kind::Register, Kind::Set],
            nemesis: vec![fault],
            time: Duration::ZERO,
            // With this seed the first partition cuts off a follower, so that writes continue.
            seed: 4,
            nodes: 3,
            rate: 200,
            out: out.as_ref().map(|out| out.join(name(&fault))),
            bug: Some(bug),
        };
        results.push((
            // One run may miss the bug, because a file system also writes back on its own.
            (0..3).any(|_| super::run(&plan).violations() > 0),
            format!("{bug:?} under {}", name(&fault)),
        ));
    }

    for (found, what) in &results {
        println!("{}  {what}", if *found { "found " } else { "MISSED" });
    }
    results.iter().all(|(found, _)| *found)
}
