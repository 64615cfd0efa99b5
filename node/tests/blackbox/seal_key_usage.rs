//! The cluster's count of encryptions with its seal key.

use std::time::Duration;

use serde_json::json;
use strongroom_jepsen_tests::{Cluster, machine::wait_for};

use crate::{BINARY, feature_level::snapshot};

const TIMEOUT: Duration = Duration::from_secs(60);
/// The first batch of a process, with its reserve.
const FIRST_WRITE: u64 = 4096 + 16_384;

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
#[ignore = "needs SoftHSM"]
fn the_count_survives_a_crash_and_the_restore_of_an_older_snapshot() {
    let mut cluster = Cluster::initialized(1, BINARY);
    assert!(wait_for_count(&cluster, 1) < 4096);
    let _ = snapshot(&cluster, "save", "old.snap").ok();

    // Each value has more than 64 chunks.
    let client = cluster.client(1);
    let mount = json!({"type": "kv", "seal_wrap": true, "seal_wrap_mode": "direct"});
    let _ = client.put("sys/mounts/direct", &mount).expect(204);
    let value = json!({"value": "v".repeat(64 * 8192)});
    for _ in 0..64 {
        let _ = client.put("direct/large", &value).expect(204);
    }
    wait_for_count(&cluster, FIRST_WRITE);

    crash_and_restart(&mut cluster);
    wait_for_count(&cluster, FIRST_WRITE);

    let _ = snapshot(&cluster, "restore", "old.snap").ok();
    crash_and_restart(&mut cluster);
    assert!(wait_for_count(&cluster, FIRST_WRITE) < 2 * FIRST_WRITE);
}
