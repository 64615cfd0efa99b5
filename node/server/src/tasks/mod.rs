//! The background tasks of an unsealed node that belong to no larger feature.

pub(crate) mod audit_evidence;
pub(crate) mod audit_failover;
pub(crate) mod audit_relay;
pub(crate) mod autopilot;
pub(crate) mod declared_audit;
pub(crate) mod duplicate_labels;
pub(crate) mod feature_level;
pub(crate) mod health_comparison;
mod keyring;
pub(crate) mod plugin_failover;
pub(crate) mod plugins;
pub(crate) mod readiness;
pub(crate) mod seal_failover;
pub(crate) mod seal_key_usage;
pub(crate) mod serving;
pub(crate) mod startup_files;
pub(crate) mod sweep;
pub(crate) mod system_events;
mod transfer;
pub(crate) mod unseal_trial;
pub(crate) mod usage_metrics;
