//! The cluster's count of encryptions with its seal key.

use std::time::Duration;

use strongroom_jepsen_tests::{Cluster, machine::wait_for};

use crate::{BINARY, feature_level::snapshot};

const TIMEOUT: Duration = Duration::from_secs(60);
/// What each process adds in advance.
const RESERVE: u64 = 16_384;

/// Waits until the count is at least `minimum`, and returns it.
fn wait_for_count(cluster: &Cluster, minimum: u64) -> u64 {
    wait_for(&format!("{minimum} encryptions"), TIMEOUT, || {
        let page = cluster
            .client(1)
            .get("sys/metrics?format=prometheus")
            .text();
        let is_count = |line: &&str| line.starts_with("strongroom_seal_key_encryptions{");
        let (_, count) = page.lines().find(is_count)?.rsplit_once(' ')?;
        count.parse::<u64>().ok().filter(|count| *count >= minimum)
    })
}

fn crash_and_restart(cluster: &mut Cluster) {
    cluster.kill9(1);
    cluster.start_node(1);
    cluster.wait_all();
}

#[test]
fn the_count_survives_a_crash_and_the_restore_of_an_older_snapshot() {
    let mut cluster = Cluster::initialized(1, BINARY);
    assert!(wait_for_count(&cluster, RESERVE + 1) < 2 * RESERVE);
    let _ = snapshot(&cluster, "save", "old.snap").ok();

    crash_and_restart(&mut cluster);
    wait_for_count(&cluster, 2 * RESERVE);

    let _ = snapshot(&cluster, "restore", "old.snap").ok();
    crash_and_restart(&mut cluster);
    assert!(wait_for_count(&cluster, 3 * RESERVE) < 4 * RESERVE);
}
