//! Metrics that are exported under a second name: Vault's, or one in standard terms. They cost nothing until they are read.

use super::{MetricSeries, MetricsSnapshot};

/// Our distribution, Vault's timer of the same thing, and its description. The labels of ours are summed.
#[rustfmt::skip]
const SUMMARY_ALIASES: &[(&str, &str, &str)] = &[
    ("strongroom.commit_seconds",         "vault.raft.commitTime",         "Time from proposing a write on the leader until it is applied, in milliseconds"),
    ("strongroom.log_sync_seconds",       "vault.raft.leader.dispatchLog", "Time of one sync of the Raft log to disk, in milliseconds"),
    ("strongroom.apply_seconds",          "vault.raft.fsm.apply",          "Time to apply one batch of log entries, in milliseconds"),
    ("strongroom.apply_seconds",          "vault.raft.fsm.applyBatch",     "Time to apply one batch of log entries, in milliseconds"),
    ("strongroom.apply_entries",          "vault.raft.fsm.applyBatchNum",  "Log entries in one applied batch"),
    ("strongroom.leader_contact_seconds", "vault.raft.leader.lastContact", "Time since a quorum last responded to the leader, sampled, in milliseconds"),
];

/// Our counter, the label value that it must have if any, Vault's counter, and its description.
#[rustfmt::skip]
const COUNTER_ALIASES: &[(&str, &str, &str, &str)] = &[
    ("strongroom.role_changes_total", "leader",   "vault.raft.state.leader",                 "Times that this node became the leader"),
    ("strongroom.role_changes_total", "follower", "vault.raft.state.follower",               "Times that this node began to follow a leader"),
    ("strongroom.role_changes_total", "none",     "vault.raft.transition.heartbeat_timeout", "Times that this node was left without a leader"),
    ("strongroom.audit_missed_total", "",         "vault.audit.sink.failure",                "Failed writes of a record to an audit device"),
];

/// Vault counts writes on the leader only, so that a sum over all nodes is the cluster's.
const RAFT_APPLY_ALIAS: (&str, &str, &str) = (
    "strongroom.commit_seconds",
    "vault.raft.apply",
    "Writes that this node committed as the leader",
);

/// A released name, the one in standard terms, and its description.
#[rustfmt::skip]
const RENAMED_METRICS: &[(&str, &str, &str)] = &[
    ("strongroom.refused_total",           "strongroom.requests_rejected_total",   "Requests rejected by a limit, a quota or an audit failure, by reason"),
    ("strongroom.leases_to_take_back",     "strongroom.lease_revocations_pending", "Expired or revoked leases whose secrets are not revoked yet"),
    ("strongroom.leases_taken_back_total", "strongroom.lease_revocations_total",   "Attempts to revoke the secret of a lease, by outcome"),
];

/// Label names and values of [`RENAMED_METRICS`] metrics that change with them.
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
pub(super) fn with_aliases(snapshot: &MetricsSnapshot) -> MetricsSnapshot {
    let mut aliased = snapshot.clone();
    for (series, distribution) in &snapshot.distributions {
        for (_, vault_name, _) in SUMMARY_ALIASES
            .iter()
            .filter(|(native_name, ..)| series.name == *native_name)
        {
            let sum = aliased
                .distributions
                .entry(MetricSeries::unlabelled(vault_name))
                .or_default();
            *sum = sum.merged_with(distribution);
        }
        if series.name == RAFT_APPLY_ALIAS.0 {
            *aliased
                .counters
                .entry(MetricSeries::unlabelled(RAFT_APPLY_ALIAS.1))
                .or_default() += distribution.count;
        }
    }
    for (series, count) in &snapshot.counters {
        for (native_name, label, vault_name, _) in COUNTER_ALIASES {
            let has_label =
                label.is_empty() || series.labels.iter().any(|(_, value)| value == label);
            if series.name == *native_name && has_label {
                *aliased
                    .counters
                    .entry(MetricSeries::unlabelled(vault_name))
                    .or_default() += count;
            }
        }
        aliased
            .counters
            .extend(renamed_series(series).zip(Some(*count)));
    }
    for (series, value) in &snapshot.gauges {
        aliased
            .gauges
            .extend(renamed_series(series).zip(Some(*value)));
    }
    aliased
}

fn renamed_series(series: &MetricSeries) -> Option<MetricSeries> {
    let (_, name, _) = RENAMED_METRICS
        .iter()
        .find(|(old, ..)| series.name == *old)?;
    let rename_label = |old: &str| {
        let entry = RENAMED_LABELS
            .iter()
            .find(|(candidate, _)| *candidate == old);
        entry.map_or(old, |(_, new)| new).to_owned()
    };
    let labels = series.labels.iter();
    Some(MetricSeries {
        name: (*name).to_owned(),
        labels: labels
            .map(|(key, value)| (rename_label(key), rename_label(value)))
            .collect(),
    })
}

/// The description of an alias, or of a released name that has one in standard terms.
pub(super) fn alias_help(name: &str) -> Option<&'static str> {
    let pairs = SUMMARY_ALIASES
        .iter()
        .chain(RENAMED_METRICS)
        .chain([&RAFT_APPLY_ALIAS]);
    pairs
        .map(|(_, alias, help)| (alias, help))
        .chain(
            COUNTER_ALIASES
                .iter()
                .map(|(_, _, alias, help)| (alias, help)),
        )
        .chain(RENAMED_METRICS.iter().map(|(old, _, help)| (old, help)))
        .find(|(candidate, _)| **candidate == name)
        .map(|(_, help)| *help)
}
