//! Gauges that are sampled on request: the process, the node, Raft and the databases.

use std::path::Path;

use strongroom_core::{
    ports::{ConditionKind, Conditions},
    usage::{Tally, UsageCounts},
};
use strongroom_seal::config::SealKey;
use strongroom_telemetry::{GaugeSample, MetricSeries, process_start_ms};

use crate::{shared::SharedNodeState, unsealed_node::UnsealedNode};

/// Linux counts CPU time in hundredths of a second on every platform that this server runs on.
const TICKS_PER_SECOND: f64 = 100.0;

struct GaugeCollector(Vec<GaugeSample>);

impl GaugeCollector {
    fn add(&mut self, name: &str, labels: &[(&str, &str)], value: f64, help: &'static str) {
        let label = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        self.0.push(GaugeSample {
            series: MetricSeries {
                name: name.to_owned(),
                labels: labels.iter().map(label).collect(),
            },
            value,
            help,
        });
    }

    /// Adds one gauge for each name, value and description, all with the same labels.
    fn add_all<const N: usize>(
        &mut self,
        labels: &[(&str, &str)],
        rows: [(&str, f64, &'static str); N],
    ) {
        for (name, value, help) in rows {
            self.add(name, labels, value, help);
        }
    }
}

/// Collects all gauges that need no request to another node.
pub(crate) fn collect_gauges(shared: &SharedNodeState) -> Vec<GaugeSample> {
    let mut gauges = GaugeCollector(Vec::new());
    add_process_gauges(&mut gauges);
    add_node_gauges(&mut gauges, shared);
    add_disk_gauges(&mut gauges, &shared.config.storage.path);
    if let Some(unsealed) = shared.unsealed() {
        add_raft_gauges(&mut gauges, &unsealed);
        add_leader_gauges(&mut gauges, &unsealed);
    }
    gauges.0
}

/// Exact up to 2^53, and close enough for a metric beyond that.
#[expect(clippy::cast_precision_loss, reason = "shown to people")]
fn to_f64(number: u64) -> f64 {
    number as f64
}

fn as_gauge(flag: bool) -> f64 {
    f64::from(u8::from(flag))
}

/// The resident set size of the process.
pub(super) fn resident_bytes() -> Option<u64> {
    Some(proc_status_field("VmRSS:")?.saturating_mul(1024))
}

#[rustfmt::skip]
fn add_process_gauges(gauges: &mut GaugeCollector) {
    let threads = proc_status_field("Threads:");
    let open_fds = std::fs::read_dir("/proc/self/fd").ok().map(|files| files.count() as u64);
    for (name, value, help) in [
        ("process.resident_memory_bytes", resident_bytes().map(to_f64),              "Resident memory size in bytes."),
        ("process.threads",               threads.map(to_f64),                       "Number of threads."),
        ("process.open_fds",              open_fds.map(to_f64),                      "Number of open file descriptors."),
        ("process.cpu_seconds_total",     cpu_seconds(),                             "CPU seconds that the process has used, in user and kernel mode"),
        ("process.start_time_seconds",    Some(to_f64(process_start_ms() / 1000)),   "When the process started, in seconds since the Unix epoch"),
    ] {
        if let Some(value) = value {
            gauges.add(name, &[], value, help);
        }
    }
}

/// First number of a line of `/proc/self/status`.
fn proc_status_field(name: &str) -> Option<u64> {
    let text = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

fn cpu_seconds() -> Option<f64> {
    let text = std::fs::read_to_string("/proc/self/stat").ok()?;
    // The process name, in parentheses, may contain spaces.
    let (_, fields) = text.rsplit_once(')')?;
    let mut times = fields.split_whitespace().skip(11);
    let mut time = || times.next()?.parse::<u64>().ok();
    Some(to_f64(time()? + time()?) / TICKS_PER_SECOND)
}

#[rustfmt::skip]
fn add_node_gauges(gauges: &mut GaugeCollector, shared: &SharedNodeState) {
    let unsealed = shared.unsealed();
    let core = unsealed.as_ref().and_then(|unsealed| unsealed.core());
    let serving_node = unsealed.as_ref().filter(|_| core.is_some());
    let cluster = serving_node.map_or("", |unsealed| unsealed.cluster.name.as_str());
    let is_leader = unsealed.as_ref().is_some_and(|unsealed| unsealed.raft.watch().borrow().is_ready_leader);
    gauges.add_all(&[("cluster", cluster)], [
        ("vault.core.unsealed", as_gauge(core.is_some()), "1 while the node is unsealed"),
        ("vault.core.active",   as_gauge(is_leader),      "1 on the leader"),
    ]);

    if let Some(storage) = core.as_ref().map(|core| core.storage()) {
        gauges.add_all(&[], [
            ("strongroom.barrier_key_encryptions", to_f64(storage.barrier().status().encryptions), "Encryptions with the active barrier key in the whole cluster; writes are rejected at 4294967296"),
            ("strongroom.feature_level",           f64::from(storage.feature_level()),             "The cluster's active feature level"),
        ]);
    }
    let max_level = f64::from(strongroom_kit::feature::MAX_LEVEL);
    gauges.add("strongroom.feature_level_supported", &[], max_level, "The highest feature level that this node supports");

    let conditions = shared.conditions();
    add_condition_gauges(gauges, &conditions, unsealed.as_deref());
    add_seal_gauges(gauges, shared, unsealed.as_deref(), &conditions);
}

#[rustfmt::skip]
fn add_condition_gauges(gauges: &mut GaugeCollector, conditions: &Conditions, unsealed: Option<&UnsealedNode>) {
    use ConditionKind::*;
    for &kind in ConditionKind::ALL {
        let labels = [("kind", kind.name()), ("level", kind.severity().name())];
        gauges.add("strongroom.condition", &labels, as_gauge(conditions.has(kind)), "1 while the node has the condition");
    }

    // These conditions also have a gauge of their own, which exists only while it can be known.
    let is_unsealed = unsealed.is_some();
    let is_serving = unsealed.is_some_and(|unsealed| unsealed.core().is_some());
    for (name, kind, is_known, help) in [
        ("strongroom.audit_relayed",        AuditRelayed,    is_serving,  "1 while this node has no audit device, and another node records its requests"),
        ("strongroom.audit_device_missing", AuditMissing,    is_serving,  "1 while the cluster is audited, but no reachable node has an audit device"),
        ("strongroom.keys_are_old",         KeysOutdated,    is_unsealed, "1 while this node's seal cannot decrypt the cluster's rotated keys"),
        ("strongroom.storage_damaged",      StorageDamaged,  is_unsealed, "1 while this node's storage has unrepaired corruption"),
        ("strongroom.seal_proof_failed",    SealProofFailed, true,        "1 while the seal responds, but does not decrypt with the cluster's key"),
        ("strongroom.leaving",              Stopping,        true,        "1 while the node is shutting down"),
    ] {
        if is_known {
            gauges.add(name, &[], as_gauge(conditions.has(kind)), help);
        }
    }
}

fn add_seal_gauges(
    gauges: &mut GaugeCollector,
    shared: &SharedNodeState,
    unsealed: Option<&UnsealedNode>,
    conditions: &Conditions,
) {
    let has_failed_proof = conditions.has(ConditionKind::SealProofFailed);
    let health = shared.seal_health(&shared.phase.load());
    let cannot_encrypt = unsealed.is_some_and(|unsealed| unsealed.key_store.seal_cannot_encrypt());
    gauges.add(
        "strongroom.hsm_available",
        &[],
        as_gauge(
            health == strongroom_seal::hsm::SealHealth::Ok && !has_failed_proof && !cannot_encrypt,
        ),
        "1 while the HSM encrypts and decrypts with the seal key",
    );

    if let Some(unsealed) = unsealed {
        let bundle = unsealed.key_store.bundle.load();
        for part in bundle.config.active_parts() {
            add_seal_key_gauges(gauges, shared, part);
        }
    }

    if let Some(trial) = unsealed.and_then(|unsealed| unsealed.unseal_trial.load_full()) {
        gauges.add(
            "strongroom.could_unseal",
            &[],
            as_gauge(!conditions.has(ConditionKind::CannotUnseal)),
            "1 if this node could auto-unseal after a restart",
        );
        for seal in &trial.seals {
            gauges.add(
                "strongroom.seal_available",
                &[("seal", &seal.name)],
                as_gauge(seal.why.is_none()),
                "1 while the seal is available",
            );
        }
    }
}

#[rustfmt::skip]
fn add_seal_key_gauges(gauges: &mut GaugeCollector, shared: &SharedNodeState, part: &SealKey) {
    let Some(encryptions) = shared.seal_key_encryptions(part) else {
        return;
    };
    gauges.add_all(&[("seal", part.seal_name()), ("version", &part.version.to_string())], [
        ("strongroom.seal_key_encryptions",           to_f64(encryptions.count),           "Encryptions with the seal's active AES-GCM key in the whole cluster; one key allows 4294967296"),
        ("strongroom.seal_key_counted_since_seconds", to_f64(encryptions.since_ms / 1000), "Unix time from which the encryptions with the seal's active key are counted"),
    ]);
}

#[rustfmt::skip]
fn add_disk_gauges(gauges: &mut GaugeCollector, dir: &Path) {
    // The directory may not exist yet.
    let Ok(stat) = rustix::fs::statvfs(dir) else {
        return;
    };
    let bytes = |blocks: u64| to_f64(blocks.saturating_mul(stat.f_frsize));
    gauges.add_all(&[], [
        ("strongroom.disk_free_bytes", bytes(stat.f_bavail), "Free space on the data directory's file system, in bytes"),
        ("strongroom.disk_size_bytes", bytes(stat.f_blocks), "Size of the data directory's file system, in bytes"),
    ]);
}

#[rustfmt::skip]
fn add_raft_gauges(gauges: &mut GaugeCollector, unsealed: &UnsealedNode) {
    let raft = &unsealed.raft;
    let status = raft.status();
    let local_member = status.members.iter().find(|m| m.raft_id == status.raft_id);
    let local_name = local_member.map_or("", |member| member.info.name.as_str());
    let pending = status.committed.saturating_sub(status.applied);
    gauges.add_all(&[("cluster", &unsealed.cluster.name), ("peer_id", local_name)], [
        ("vault.raft_storage.stats.applied_index", to_f64(status.applied),   "Highest log index that this node has applied"),
        ("vault.raft_storage.stats.commit_index",  to_f64(status.committed), "Highest log index this node knows to be committed"),
        ("vault.raft_storage.stats.fsm_pending",   to_f64(pending),          "Committed log entries that are not applied yet"),
        ("vault.raft_storage.stats.term",          to_f64(status.term),      "Current Raft term"),
    ]);

    let voters = status.members.iter().filter(|member| member.voter).count();
    let usage = raft.usage();
    gauges.add_all(&[], [
        ("strongroom.raft_last_log_index",  to_f64(status.last_log),                 "Index of the last entry in this node's log"),
        ("strongroom.raft_has_leader",      as_gauge(status.leader.is_some()),       "1 while this node knows a leader"),
        ("vault.raft.peers",                to_f64(raft.all_members().len() as u64), "Nodes in the cluster, including non-voters"),
        ("strongroom.raft_voters",          to_f64(voters as u64),                   "Voters in the cluster"),
        ("strongroom.in_flight_bytes",      to_f64(usage.in_flight_bytes as u64),    "Size of proposed writes that are in flight, in bytes"),
        ("strongroom.log_file_bytes",       to_f64(usage.log_bytes),                 "Size of the Raft log's segment files, including spare ones, in bytes"),
        ("strongroom.rocksdb_file_bytes",   to_f64(usage.state.files),               "Size of RocksDB's table files, in bytes"),
        ("strongroom.rocksdb_memory_bytes", to_f64(usage.state.memory),              "Size of RocksDB's write buffers, in bytes"),
        ("strongroom.rocksdb_keys",         to_f64(usage.state.keys),                "Estimated number of keys in RocksDB"),
    ]);

    add_peer_gauges(gauges, raft);
    add_snapshot_gauges(gauges, &raft.snapshot_stats());
    add_integrity_gauges(gauges, raft);
}

#[rustfmt::skip]
fn add_integrity_gauges(gauges: &mut GaugeCollector, raft: &strongroom_raft::Raft) {
    let stats = raft.integrity_stats();
    for (name, value, help) in [
        ("damage_total",                      stats.damage_found,              "Times that this node detected storage corruption"),
        ("repairs_total",                     stats.repairs,                   "Repairs that succeeded"),
        ("repair_failures_total",             stats.repair_failures,           "Repair attempts that failed"),
        ("scrubs_total",                      stats.scrubs,                    "Completed scrubs"),
        ("scrub_bytes_total",                 stats.scrubbed_bytes,            "Bytes read by scrubs"),
        ("scrub_running",                     stats.scrub_progress.is_some().into(), "1 while a scrub runs"),
        ("last_scrub_timestamp_seconds",      stats.last_scrub_ms / 1000,      "Unix time of the last completed scrub; 0 if none since startup"),
        ("last_comparison_timestamp_seconds", stats.last_comparison_ms / 1000, "Unix time of the last comparison of state digests; 0 if none since startup"),
        ("digest_mismatches_total",           stats.digest_mismatches,         "Comparisons in which state digests differed"),
        ("digests_undecided",                 stats.digests_undecided.into(),  "1 if state digests differ and no majority agrees on one"),
    ] {
        gauges.add(&format!("strongroom.storage_{name}"), &[], to_f64(value), help);
    }
}

#[rustfmt::skip]
fn add_snapshot_gauges(gauges: &mut GaugeCollector, stats: &strongroom_raft::SnapshotStats) {
    gauges.add_all(&[], [
        ("strongroom.snapshot_index",                  to_f64(stats.last_index),           "Log index of the latest Raft snapshot"),
        ("strongroom.log_purged_index",                to_f64(stats.purged),               "Index up to which the Raft log has been truncated"),
        ("strongroom.snapshot_bytes",                  to_f64(stats.last_bytes),           "Size of the last Raft snapshot taken, in bytes"),
        ("strongroom.snapshots_taken_total",           to_f64(stats.built),                "Raft snapshots taken"),
        ("strongroom.snapshot_take_failures_total",    to_f64(stats.build_failures),       "Failed attempts to take a Raft snapshot"),
        ("strongroom.snapshots_sent_total",            to_f64(stats.sent),                 "Raft snapshots sent to other nodes"),
        ("strongroom.snapshot_send_failures_total",    to_f64(stats.send_failures),        "Failed attempts to send a Raft snapshot"),
        ("strongroom.snapshot_sent_bytes_total",       to_f64(stats.sent_bytes),           "Bytes of snapshots sent to other nodes"),
        ("strongroom.snapshots_received_total",        to_f64(stats.received),             "Raft snapshots received and installed"),
        ("strongroom.snapshot_receive_failures_total", to_f64(stats.receive_failures),     "Failed attempts to receive or install a Raft snapshot"),
        ("strongroom.snapshot_received_bytes_total",   to_f64(stats.received_bytes),       "Bytes of snapshots received from other nodes"),
        ("strongroom.snapshot_take_seconds",           stats.last_build.as_secs_f64(),     "Time to take the last Raft snapshot, in seconds"),
        ("strongroom.snapshot_install_seconds",        stats.last_install.as_secs_f64(),   "Time for which installing the last Raft snapshot paused applying, in seconds"),
        ("strongroom.snapshot_taken_time_seconds",     to_f64(stats.last_built_ms / 1000), "Unix time of the last Raft snapshot taken; 0 if none"),
    ]);
}

/// Each follower's replication progress, which only the leader knows.
fn add_peer_gauges(gauges: &mut GaugeCollector, raft: &strongroom_raft::Raft) {
    let status = raft.status();
    if !status.is_ready_leader {
        return;
    }
    for member in &status.members {
        if member.raft_id == status.raft_id {
            continue;
        }
        let labels = [("peer_id", member.info.name.as_str())];
        let matched = member.matched.unwrap_or(0);
        gauges.add(
            "strongroom.peer_lag_entries",
            &labels,
            to_f64(status.last_log.saturating_sub(matched)),
            "Entries of the leader's log that the follower has not acknowledged",
        );
        if let Some(ack) = member.last_ack {
            gauges.add(
                "strongroom.peer_last_contact_seconds",
                &labels,
                ack.as_secs_f64(),
                "Time since the follower last responded to the leader, in seconds",
            );
        }
    }
}

/// Cluster-wide values. Only the leader exports them, so that a sum over all nodes is correct.
fn add_leader_gauges(gauges: &mut GaugeCollector, unsealed: &UnsealedNode) {
    if !unsealed.raft.role().is_ready_leader {
        return;
    }
    if let Some(mut status) = unsealed.raft.autopilot() {
        status
            .servers
            .retain(|server| !unsealed.raft.has_left(server.raft_id));
        add_autopilot_gauges(gauges, &status, unsealed.raft.status().applied);
    }

    if let Some(usage) = unsealed.usage_counts.usage.load_full() {
        add_usage_gauges(gauges, &usage);
        add_tally_gauges(gauges, &usage.gauges, &unsealed.cluster.name);
    }
    if let Some(detailed_usage) = unsealed.usage_counts.detailed_usage.load_full() {
        add_tally_gauges(gauges, &detailed_usage.gauges, &unsealed.cluster.name);
    }

    if let Some(core) = unsealed.core() {
        let key = core.storage().barrier().status();
        gauges.add(
            "vault.barrier.estimated_encryptions",
            &[("term", &key.term.to_string())],
            to_f64(key.encryptions),
            "Encryptions with the active barrier key in the whole cluster",
        );
    }
}

#[rustfmt::skip]
fn add_autopilot_gauges(gauges: &mut GaugeCollector, status: &strongroom_raft::AutopilotStatus, applied: u64) {
    let is_healthy = status.servers.iter().all(|server| server.healthy);
    gauges.add_all(&[], [
        ("vault.autopilot.healthy",           as_gauge(is_healthy),                    "1 if all nodes are healthy"),
        ("vault.autopilot.failure_tolerance", to_f64(status.failure_tolerance as u64), "Voters that can fail without loss of quorum"),
    ]);

    for server in &status.servers {
        let name = server.info.name.as_str();
        gauges.add("vault.autopilot.node.healthy", &[("node_id", name)], as_gauge(server.healthy), "1 if the node is healthy");
        if server.leader {
            continue;
        }
        gauges.add_all(&[("peer_id", name)], [
            ("vault.raft_storage.follower.applied_index_delta", to_f64(applied.saturating_sub(server.last_index)), "Log entries that the leader has applied and the follower has not acknowledged"),
            ("vault.raft_storage.follower.last_heartbeat_ms",   server.last_contact.as_secs_f64() * 1000.0,        "Time since the follower last responded to the leader, in milliseconds"),
        ]);
    }
}

#[rustfmt::skip]
fn add_usage_gauges(gauges: &mut GaugeCollector, usage: &UsageCounts) {
    for (name, count, help) in [
        ("vault.expire.num_leases",             Some(usage.leases),       "Leases of service tokens and secrets"),
        ("vault.expire.num_irrevocable_leases", usage.irrevocable_leases, "Leases whose revocation has failed or is overdue"),
        ("vault.identity.num_entities",         Some(usage.entities),     "Identity entities in all namespaces"),
    ] {
        if let Some(count) = count {
            gauges.add(name, &[], to_f64(count as u64), help);
        }
    }
}

/// Adds one gauge for each series of each tally, which is a count broken down by labels.
fn add_tally_gauges(gauges: &mut GaugeCollector, tallies: &[Tally], cluster: &str) {
    for tally in tallies {
        for (values, count) in tally.series() {
            let mut labels: Vec<_> = tally.labels.iter().copied().zip(values).collect();
            labels.push(("cluster", cluster));
            labels.sort_unstable();
            gauges.add(tally.name, &labels, to_f64(count as u64), tally.help);
        }
    }
}
