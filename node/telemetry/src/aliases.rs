//! Metrics that are exported under a second name: Vault's, or one in standard terms. They cost nothing until they are read.

use super::{Reading, Series};

/// Our distribution, Vault's timer of the same thing, and its description. The labels of ours are summed.
#[rustfmt::skip]
const SUMMARIES: &[(&str, &str, &str)] = &[
    ("strongroom.commit_seconds",         "vault.raft.commitTime",         "Time from proposing a write on the leader until it is applied, in milliseconds"),
    ("strongroom.log_sync_seconds",       "vault.raft.leader.dispatchLog", "Time of one sync of the Raft log to disk, in milliseconds"),
    ("strongroom.apply_seconds",          "vault.raft.fsm.apply",          "Time to apply one batch of log entries, in milliseconds"),
    ("strongroom.apply_seconds",          "vault.raft.fsm.applyBatch",     "Time to apply one batch of log entries, in milliseconds"),
    ("strongroom.apply_entries",          "vault.raft.fsm.applyBatchNum",  "Log entries in one applied batch"),
    ("strongroom.leader_contact_seconds", "vault.raft.leader.lastContact", "Time since a quorum last responded to the leader, sampled, in milliseconds"),
];

/// Our counter, the label value that it must have if any, Vault's counter, and its description.
#[rustfmt::skip]
const COUNTERS: &[(&str, &str, &str, &str)] = &[
    ("strongroom.role_changes_total", "leader",   "vault.raft.state.leader",                 "Times that this node became the leader"),
    ("strongroom.role_changes_total", "follower", "vault.raft.state.follower",               "Times that this node began to follow a leader"),
    ("strongroom.role_changes_total", "none",     "vault.raft.transition.heartbeat_timeout", "Times that this node was left without a leader"),
    ("strongroom.audit_missed_total", "",         "vault.audit.sink.failure",                "Failed writes of a record to an audit device"),
];

/// Vault counts writes on the leader only, so that a sum over all nodes is the cluster's.
const RAFT_APPLY: (&str, &str, &str) = (
    "strongroom.commit_seconds",
    "vault.raft.apply",
    "Writes that this node committed as the leader",
);

/// A released name, the one in standard terms, and its description.
#[rustfmt::skip]
const RENAMED: &[(&str, &str, &str)] = &[
    ("strongroom.refused_total",           "strongroom.requests_rejected_total",   "Requests rejected by a limit, a quota or an audit failure, by reason"),
    ("strongroom.leases_to_take_back",     "strongroom.lease_revocations_pending", "Expired or revoked leases whose secrets are not revoked yet"),
    ("strongroom.leases_taken_back_total", "strongroom.lease_revocations_total",   "Attempts to revoke the secret of a lease, by outcome"),
];

/// Label names and values of [`RENAMED`] metrics that change with them.
const RENAMED_LABELS: &[(&str, &str)] = &[
    ("why", "reason"),
    ("strangers", "unauthenticated_requests"),
    ("strangers_bodies", "unauthenticated_bodies"),
    ("unapplied", "backlog"),
    ("rate", "rate_limit_quota"),
    ("leases", "lease_count_quota"),
    ("done", "succeeded"),
    ("refused", "failed"),
    ("away", "unreachable"),
];

/// `reading` with all aliases added.
pub(super) fn extended(reading: &Reading) -> Reading {
    let mut all = reading.clone();
    for (series, distribution) in &reading.distributions {
        for (_, vaults, _) in SUMMARIES.iter().filter(|(ours, ..)| series.name == *ours) {
            let sum = all.distributions.entry(Series::bare(vaults)).or_default();
            *sum = sum.plus(distribution);
        }
        if series.name == RAFT_APPLY.0 {
            *all.counters.entry(Series::bare(RAFT_APPLY.1)).or_default() += distribution.count;
        }
    }
    for (series, count) in &reading.counters {
        for (ours, label, vaults, _) in COUNTERS {
            let fits = label.is_empty() || series.labels.iter().any(|(_, value)| value == label);
            if series.name == *ours && fits {
                *all.counters.entry(Series::bare(vaults)).or_default() += count;
            }
        }
        all.counters.extend(renamed(series).zip(Some(*count)));
    }
    for (series, value) in &reading.gauges {
        all.gauges.extend(renamed(series).zip(Some(*value)));
    }
    all
}

fn renamed(series: &Series) -> Option<Series> {
    let (_, name, _) = RENAMED.iter().find(|(old, ..)| series.name == *old)?;
    let word = |old: &str| {
        let found = RENAMED_LABELS.iter().find(|(known, _)| *known == old);
        found.map_or(old, |(_, new)| new).to_owned()
    };
    let labels = series.labels.iter();
    Some(Series {
        name: (*name).to_owned(),
        labels: labels
            .map(|(key, value)| (word(key), word(value)))
            .collect(),
    })
}

/// The description of an alias, or of a released name that has one in standard terms.
pub(super) fn help(name: &str) -> Option<&'static str> {
    let pairs = SUMMARIES.iter().chain(RENAMED).chain([&RAFT_APPLY]);
    pairs
        .map(|(_, alias, help)| (alias, help))
        .chain(COUNTERS.iter().map(|(_, _, alias, help)| (alias, help)))
        .chain(RENAMED.iter().map(|(old, _, help)| (old, help)))
        .find(|(known, _)| **known == name)
        .map(|(_, help)| *help)
}
