//! Metrics that are also exported under a second name: Vault's, or a clearer one that replaces a
//! released name. Aliases are computed only when metrics are read.

use strongroom_core::mounts::ROUTE_METRICS;

use super::{MetricSeries, MetricsSnapshot};

/// A second name for a metric.
struct MetricAlias {
    /// The name that the metric is recorded under.
    source: &'static str,
    name: &'static str,
    help: &'static str,
    /// For [`COUNTER_ALIASES`]: only series that have a label with this value are included.
    label_value: Option<&'static str>,
}

impl MetricAlias {
    const fn only_with_label_value(mut self, value: &'static str) -> Self {
        self.label_value = Some(value);
        self
    }
}

const fn alias(source: &'static str, name: &'static str, help: &'static str) -> MetricAlias {
    MetricAlias {
        source,
        name,
        help,
        label_value: None,
    }
}

/// Vault's summaries, derived from other distributions. All series of the source are merged,
/// without labels.
const SUMMARY_ALIASES: &[MetricAlias] = &[
    alias(
        "strongroom.commit_seconds",
        "vault.raft.commitTime",
        "Time from proposing a write on the leader until it is applied, in milliseconds",
    ),
    alias(
        "strongroom.log_sync_seconds",
        "vault.raft.leader.dispatchLog",
        "Time of one sync of the Raft log to disk, in milliseconds",
    ),
    alias(
        "strongroom.log_sync_seconds",
        "vault.raft.rpc.appendEntries.storeLogs",
        "Time of one sync of the Raft log to disk, in milliseconds",
    ),
    alias(
        "vault.raft_storage.get",
        "vault.raft.get",
        "Time to read a value from this node's database, in milliseconds",
    ),
    alias(
        "vault.raft_storage.list",
        "vault.raft.list",
        "Time to scan a range of keys in this node's database, in milliseconds",
    ),
    alias(
        "strongroom.apply_seconds",
        "vault.raft.fsm.apply",
        "Time to apply one batch of log entries, in milliseconds",
    ),
    alias(
        "strongroom.apply_seconds",
        "vault.raft.fsm.applyBatch",
        "Time to apply one batch of log entries, in milliseconds",
    ),
    alias(
        "strongroom.apply_entries",
        "vault.raft.fsm.applyBatchNum",
        "Log entries in one applied batch",
    ),
    alias(
        "strongroom.leader_contact_seconds",
        "vault.raft.leader.lastContact",
        "Time since a quorum last responded to the leader, sampled, in milliseconds",
    ),
];

/// Vault's counters, derived from `strongroom.*` counters. The included series are summed, without
/// labels.
const COUNTER_ALIASES: &[MetricAlias] = &[
    alias(
        "strongroom.role_changes_total",
        "vault.raft.state.leader",
        "Times that this node became the leader",
    )
    .only_with_label_value("leader"),
    alias(
        "strongroom.role_changes_total",
        "vault.raft.state.follower",
        "Times that this node began to follow a leader",
    )
    .only_with_label_value("follower"),
    alias(
        "strongroom.role_changes_total",
        "vault.raft.transition.heartbeat_timeout",
        "Times that this node was left without a leader",
    )
    .only_with_label_value("none"),
    alias(
        "strongroom.audit_missed_total",
        "vault.audit.sink.failure",
        "Failed writes of a record to an audit device",
    ),
];

/// A counter of the source histogram's samples. Vault counts writes only on the leader, so that the
/// sum over all nodes is the cluster's total.
const RAFT_APPLY_ALIAS: MetricAlias = alias(
    "strongroom.commit_seconds",
    "vault.raft.apply",
    "Writes that this node committed as the leader",
);

/// Names in standard terms for metrics that were released under other names.
const RENAMED_METRICS: &[MetricAlias] = &[
    alias(
        "strongroom.refused_total",
        "strongroom.requests_rejected_total",
        "Requests rejected by a limit, a quota or an audit failure, by reason",
    ),
    alias(
        "strongroom.leases_to_take_back",
        "strongroom.lease_revocations_pending",
        "Expired or revoked leases whose secrets are not revoked yet",
    ),
    alias(
        "strongroom.leases_taken_back_total",
        "strongroom.lease_revocations_total",
        "Attempts to revoke the secret of a lease, by outcome",
    ),
];

/// Pairs of old and new label names, and of old and new label values, for the series of
/// [`RENAMED_METRICS`].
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

/// Returns a copy of `snapshot` with all aliases added.
pub(super) fn with_aliases(snapshot: &MetricsSnapshot) -> MetricsSnapshot {
    let mut aliased = snapshot.clone();
    for (series, distribution) in &snapshot.distributions {
        for alias in SUMMARY_ALIASES
            .iter()
            .filter(|alias| series.name == alias.source)
        {
            let merged = aliased
                .distributions
                .entry(MetricSeries::unlabelled(alias.name))
                .or_default();
            *merged = merged.merged_with(distribution);
        }
        if series.name == RAFT_APPLY_ALIAS.source {
            *aliased
                .counters
                .entry(MetricSeries::unlabelled(RAFT_APPLY_ALIAS.name))
                .or_default() += distribution.count;
        }
    }

    for (series, count) in &snapshot.counters {
        for alias in COUNTER_ALIASES {
            let has_label = alias
                .label_value
                .is_none_or(|required| series.labels.iter().any(|(_, value)| value == required));
            if series.name == alias.source && has_label {
                *aliased
                    .counters
                    .entry(MetricSeries::unlabelled(alias.name))
                    .or_default() += count;
            }
        }
        if let Some(renamed) = renamed_series(series) {
            aliased.counters.insert(renamed, *count);
        }
    }

    for (series, value) in &snapshot.gauges {
        if let Some(renamed) = renamed_series(series) {
            aliased.gauges.insert(renamed, *value);
        }
    }
    aliased
}

/// Vault's JSON name for a timer of the Raft storage. In Prometheus, both names are the same.
pub(super) fn hyphenated(series: &MetricSeries) -> Option<MetricSeries> {
    let name = series.name.replace(".raft_storage.", ".raft-storage.");
    (name != series.name && !series.name.starts_with(ROUTE_METRICS))
        .then(|| MetricSeries::unlabelled(&name))
}

fn renamed_series(series: &MetricSeries) -> Option<MetricSeries> {
    let alias = RENAMED_METRICS
        .iter()
        .find(|alias| series.name == alias.source)?;
    let rename_label = |old: &str| {
        let entry = RENAMED_LABELS
            .iter()
            .find(|(candidate, _)| *candidate == old);
        entry.map_or(old, |(_, new)| new).to_owned()
    };
    let labels = series.labels.iter();
    Some(MetricSeries {
        name: alias.name.to_owned(),
        labels: labels
            .map(|(key, value)| (rename_label(key), rename_label(value)))
            .collect(),
    })
}

/// The help text of an alias, or of the old name of a renamed metric.
pub(super) fn alias_help(name: &str) -> Option<&'static str> {
    SUMMARY_ALIASES
        .iter()
        .chain(RENAMED_METRICS)
        .chain([&RAFT_APPLY_ALIAS])
        .chain(COUNTER_ALIASES)
        .find(|alias| alias.name == name)
        .or_else(|| RENAMED_METRICS.iter().find(|alias| alias.source == name))
        .map(|alias| alias.help)
}
