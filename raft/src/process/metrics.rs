//! This crate's metrics, reported through the `metrics` facade; the binary installs the recorder.
//!
//! Invariants
//! - Recording takes a few atomic operations and no lock, and nothing at all when no recorder is
//!   installed.
//! - The set of series is fixed: no label comes from a client or a peer.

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
