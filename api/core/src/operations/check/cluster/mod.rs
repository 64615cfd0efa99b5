//! The rules about the cluster itself: its nodes, seal, audit devices, backups, DR and root access.

mod access;
mod audit;
mod backup;
mod conditions;
mod dr;
mod fixes;
mod members;
mod nodes;
mod seal;
#[cfg(test)]
mod tests;

use super::rule::{Rule, rule};

/// These also run on a DR secondary, so they must not read what a secondary withholds.
#[rustfmt::skip]
pub(super) const SITE_RULES: &[Rule] = &[
    rule!("quorum-at-risk",        Critical, members::load_autopilot => members::quorum_at_risk),
    rule!("node-unhealthy",        Warning,  members::load_autopilot => members::unhealthy),
    rule!("versions-differ",       Warning,  members::load_levels => members::versions_differ),
    rule!("upgrade-not-finalized", Warning,  members::load_levels => members::not_finalized),
    rule!("clocks-differ",         Warning,  nodes::load => nodes::clocks_differ),
    rule!("disk-full",             Critical, nodes::load => conditions::disk_full),
    rule!("storage-damaged",       Critical, nodes::load => conditions::storage_damaged),
    rule!("settings-differ",       Warning,  nodes::load_hosts => nodes::settings_differ),
    rule!("memory-swappable",      Warning,  nodes::load_hosts => nodes::memory_swappable),
    rule!("node-warning",          Warning,  conditions::load_with_refusals => conditions::warnings),
    rule!("plugin-unavailable",    Warning,  nodes::load => conditions::plugin_unavailable),
    rule!("plugins-unconfined",    Critical, nodes::load => conditions::plugins_unconfined),
    rule!("plugins-partly-confined", Warning, nodes::load => conditions::plugins_partly_confined),
    rule!("tls-disabled",          Critical, nodes::load_hosts => nodes::tls_disabled),
    rule!("tls-expiring",          Critical, nodes::load_hosts => nodes::tls_expiring),
    rule!("tls-files-invalid",     Critical, nodes::load_hosts => nodes::tls_files_invalid),
    rule!("seal-static",           Warning,  nodes::load => conditions::seal_without_hardware),
    rule!("cannot-unseal",         Critical, seal::load_trials => seal::cannot_unseal),
    rule!("recovery-keys-missing", Critical, seal::load_status => seal::no_recovery_keys),
    rule!("single-key-holder",     Warning,  seal::load_status => seal::single_key_holder),
    rule!("rewrap-incomplete",     Warning,  seal::load_rewrap => seal::rewrap_incomplete),
    rule!("break-glass-key",       Warning,  seal::load_break_glass => seal::break_glass_key),
    rule!("seal-report",           Critical, seal::report),
    rule!("audit-missing",         Critical, audit::load => audit::missing),
    rule!("audit-single-device",   Warning,  audit::load => audit::single_device),
    rule!("audit-failing",         Critical, audit::load => audit::failing),
    rule!("audit-unsafe",          Critical, audit::load => audit::unsafe_options),
    rule!("backup-missing",        Critical, backup::load => backup::missing),
    rule!("backup-failing",        Warning,  backup::load => backup::failing),
    rule!("backup-unwritable",     Warning,  nodes::load => conditions::backup_unwritable),
    rule!("backup-on-data-disk",   Warning,  backup::on_data_disk),
    rule!("dr-unhealthy",          Critical, dr::load => dr::unhealthy),
    rule!("dr-replaced-data",      Warning,  dr::load => dr::replaced_data),
];

/// These run only on request, because DR replication is optional.
pub(super) const REQUIRED_DR_RULES: &[Rule] =
    &[rule!("dr-disabled", Critical, dr::load => dr::disabled)];

#[rustfmt::skip]
pub(super) const DATA_RULES: &[Rule] = &[
    rule!("root-token",              Critical, access::root_tokens),
    rule!("auth-method-missing",     Warning,  access::no_auth_method),
    rule!("login-unlimited",         Warning,  access::unlimited_logins),
    rule!("key-shares-unverified",   Warning,  seal::load_key_holders => seal::unverified_shares),
    rule!("cluster-paused",          Critical, members::load_import => members::paused),
    rule!("dr-keys-asynchronous",    Warning,  dr::load_replicated_mounts => dr::asynchronous_keys),
    rule!("dr-synchronous-inactive", Critical, dr::load_synchronous => dr::synchronous_inactive),
];
