//! This crate's metrics, reported through the `metrics` facade; the binary installs the recorder.
//!
//! Invariants
//! - Recording takes a few atomic operations and no lock, and nothing at all when no recorder is
//!   installed.
//! - No label comes from a client. The only one that is not fixed is the node ID of a member.

use std::{sync::LazyLock, time::Duration};

use metrics::{Counter, Histogram, counter, describe_counter, describe_histogram, histogram};

/// Every counter and histogram of this crate. Durations are in seconds.
pub(crate) struct RaftInstruments {
    /// Duration of one sync of the log.
    pub(crate) log_sync: Histogram,
    /// Appends that one sync made durable.
    pub(crate) log_sync_appends: Histogram,
    /// Entries appended to the log.
    pub(crate) log_entries: Counter,
    /// Time to apply one batch of entries, excluding the wait for the log's sync.
    pub(crate) apply: Histogram,
    /// Entries in one applied batch.
    pub(crate) apply_entries: Histogram,
    /// Time from a proposal until it is applied, for successful proposals.
    pub(crate) commit: Histogram,
    /// Time from forwarding a command to the leader until its outcome arrives.
    pub(crate) forwarded_command: Histogram,
    /// Forwarded commands whose outcome did not arrive.
    pub(crate) forwarded_command_failed: Counter,
    /// Probes (each obtains one read index for a batch of readers) in which this node, as the
    /// leader, queries its quorum.
    pub(crate) quorum_probe: ReadIndexInstruments,
    /// Read index probes in which this node queries the leader.
    pub(crate) leader_probe: ReadIndexInstruments,
    /// Proposals refused because too much is in flight or not yet applied. Their label is
    /// `unapplied`.
    pub(crate) rejected_busy: Counter,
    /// Proposals refused because the disk is full.
    pub(crate) rejected_disk_full: Counter,
    /// Proposals refused because the entry is too large.
    pub(crate) rejected_too_large: Counter,
    /// Elections in which this node was a candidate.
    pub(crate) elections: Counter,
    /// Times this node became leader.
    pub(crate) became_leader: Counter,
    /// Times this node began to follow a leader.
    pub(crate) became_follower: Counter,
    /// Times this node lost its leader.
    pub(crate) lost_leader: Counter,
    /// Sampled time since the quorum last responded to this leader.
    pub(crate) leader_contact: Histogram,
    /// Time to handle an append of the leader.
    pub(crate) handle_append: Histogram,
    pub(crate) handle_heartbeat: Histogram,
    pub(crate) handle_vote: Histogram,
    /// Reads that the value cache served.
    pub(crate) cache_hits: Counter,
    /// Reads that went past the value cache to the database.
    pub(crate) cache_misses: Counter,
    /// Writes of a key that is in the value cache.
    pub(crate) cache_writes: Counter,
    /// Deletions of a key that is in the value cache.
    pub(crate) cache_deletes: Counter,
}

/// The leader's metrics of the replication to one member.
pub(crate) struct ReplicationInstruments {
    /// Round trip of an append.
    pub(crate) append: Histogram,
    /// Entries that the member has accepted.
    pub(crate) entries: Counter,
    /// Round trip of a heartbeat.
    pub(crate) heartbeat: Histogram,
}

impl ReplicationInstruments {
    pub(crate) fn register(node_id: &str) -> Self {
        let labels = [("peer_id", node_id.to_owned())];
        Self {
            append: histogram!("vault.raft.replication.appendEntries.rpc", &labels),
            entries: counter!("vault.raft.replication.appendEntries.logs", &labels),
            heartbeat: histogram!("vault.raft.replication.heartbeat", &labels),
        }
    }
}

/// The metrics of one kind of read index probe.
pub(crate) struct ReadIndexInstruments {
    pub(crate) duration: Histogram,
    /// Readers that one probe served.
    pub(crate) readers: Histogram,
    pub(crate) failed: Counter,
}

/// See [`RaftInstruments`].
pub(crate) fn instruments() -> &'static RaftInstruments {
    static INSTRUMENTS: LazyLock<RaftInstruments> = LazyLock::new(RaftInstruments::register);
    &INSTRUMENTS
}

/// Converts `time` to seconds for a histogram.
pub(crate) fn seconds(time: Duration) -> f64 {
    time.as_secs_f64()
}

/// Converts a count for a histogram; exact up to 2^32.
pub(crate) fn count_as_f64(number: usize) -> f64 {
    u32::try_from(number).map_or(f64::MAX, f64::from)
}

impl RaftInstruments {
    fn register() -> Self {
        describe();
        describe_replication_and_cache();

        // The label `asks` names whom a probe queries, and `why` the reason for a refusal.
        let probe = |target: &'static str| ReadIndexInstruments {
            duration: histogram!("strongroom.read_index_seconds", "asks" => target),
            readers: histogram!("strongroom.read_index_readers", "asks" => target),
            failed: counter!("strongroom.read_index_failures_total", "asks" => target),
        };
        let rejected = |reason: &'static str| counter!("strongroom.refused_total", "why" => reason);
        let role_change =
            |role: &'static str| counter!("strongroom.role_changes_total", "to" => role);

        Self {
            log_sync: histogram!("strongroom.log_sync_seconds"),
            log_sync_appends: histogram!("strongroom.log_sync_appends"),
            log_entries: counter!("strongroom.log_entries_total"),
            apply: histogram!("strongroom.apply_seconds"),
            apply_entries: histogram!("strongroom.apply_entries"),
            commit: histogram!("strongroom.commit_seconds"),
            forwarded_command: histogram!("strongroom.sent_command_seconds"),
            forwarded_command_failed: counter!("strongroom.sent_command_failures_total"),
            quorum_probe: probe("quorum"),
            leader_probe: probe("leader"),
            rejected_busy: rejected("unapplied"),
            rejected_disk_full: rejected("disk"),
            rejected_too_large: rejected("entry_size"),
            elections: counter!("vault.raft.state.candidate"),
            became_leader: role_change("leader"),
            became_follower: role_change("follower"),
            lost_leader: role_change("none"),
            leader_contact: histogram!("strongroom.leader_contact_seconds"),
            handle_append: histogram!("vault.raft.rpc.appendEntries"),
            handle_heartbeat: histogram!("vault.raft.rpc.processHeartbeat"),
            handle_vote: histogram!("vault.raft.rpc.requestVote"),
            cache_hits: counter!("vault.cache.hit"),
            cache_misses: counter!("vault.cache.miss"),
            cache_writes: counter!("vault.cache.write"),
            cache_deletes: counter!("vault.cache.delete"),
        }
    }
}

fn describe() {
    describe_counter!(
        "vault.raft.state.candidate",
        "Elections that this node started"
    );

    describe_histogram!(
        "strongroom.log_sync_seconds",
        "Duration of one sync of the Raft log to disk"
    );
    describe_histogram!(
        "strongroom.log_sync_appends",
        "Appends made durable by one sync"
    );
    describe_counter!(
        "strongroom.log_entries_total",
        "Entries appended to the Raft log"
    );

    describe_histogram!(
        "strongroom.apply_seconds",
        "Time to apply one batch of log entries to the state"
    );
    describe_histogram!("strongroom.apply_entries", "Entries in one applied batch");

    describe_histogram!(
        "strongroom.commit_seconds",
        "Time from proposing a write until it is applied"
    );
    describe_histogram!(
        "strongroom.sent_command_seconds",
        "Time from forwarding a command to the leader until its outcome arrives"
    );
    describe_counter!(
        "strongroom.sent_command_failures_total",
        "Commands forwarded to the leader whose outcome did not arrive"
    );

    describe_histogram!(
        "strongroom.read_index_seconds",
        "Duration of a read index request"
    );
    describe_histogram!(
        "strongroom.read_index_readers",
        "Reads served by one read index request"
    );
    describe_counter!(
        "strongroom.read_index_failures_total",
        "Read index requests that failed"
    );

    describe_counter!(
        "strongroom.refused_total",
        "Requests and writes rejected because too many were in flight"
    );

    describe_counter!(
        "strongroom.role_changes_total",
        "Leadership changes that this node has observed"
    );
    describe_histogram!(
        "strongroom.leader_contact_seconds",
        "Sampled time since a quorum last responded to this leader"
    );
}

fn describe_replication_and_cache() {
    describe_histogram!(
        "vault.raft.replication.appendEntries.rpc",
        "Time from sending log entries to the follower until it responds, in milliseconds"
    );
    describe_counter!(
        "vault.raft.replication.appendEntries.logs",
        "Log entries that the follower has accepted from this node"
    );
    describe_histogram!(
        "vault.raft.replication.heartbeat",
        "Time from sending a heartbeat to the follower until it responds, in milliseconds"
    );
    describe_histogram!(
        "vault.raft.rpc.appendEntries",
        "Time to handle log entries from the leader, in milliseconds"
    );
    describe_histogram!(
        "vault.raft.rpc.processHeartbeat",
        "Time to handle a heartbeat, in milliseconds"
    );
    describe_histogram!(
        "vault.raft.rpc.requestVote",
        "Time to handle a request for a vote, in milliseconds"
    );
    describe_counter!(
        "vault.cache.hit",
        "Reads of a key that the value cache served"
    );
    describe_counter!(
        "vault.cache.miss",
        "Reads of a key that went to the database"
    );
    describe_counter!("vault.cache.write", "Writes that replaced a cached value");
    describe_counter!(
        "vault.cache.delete",
        "Deletions that removed a cached value"
    );
}
