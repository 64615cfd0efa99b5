//! Marks the source's own records that are not converted as unneeded, or reports them.

use crate::{
    FindingEffect,
    error::ConversionError,
    job::MountJob,
    source::{ConversionStatus, SourceFolder, json_record::JsonRecord},
};

const UNNEEDED_PATHS: &[&str] = &[
    // The source's seal and barrier.
    "core/canary-keyring",
    "core/hsm/",
    "core/keyring",
    "core/master",
    "core/recovery-config",
    "core/recovery-key",
    "core/recovery-keys-backup",
    "core/recovery-seal-config",
    "core/root-key",
    "core/seal-config",
    "core/seal-gen-info",
    "core/shamir-kek",
    "core/unseal-keys-backup",
    "core/upgrade/",
    // The source's cluster state.
    "core/cluster/",
    "core/initialize-lock",
    "core/leader/",
    "core/lock",
    "core/poison-pill",
    "core/raft/",
    "core/versions/",
    "raftchunking/",
    // The keys that sign service tokens and JWT wrapping tokens. Such a token also has a stored
    // record, which is enough to validate it.
    "core/index-header-hmac-key",
    "core/wrapping/",
    // The source's optional features that are turned on.
    "sys/activation-flags",
    // Usage statistics.
    "pki-certificate-counts/",
    "sys/billing/",
    "sys/counters/",
    "sys/pki-certificate-counts/",
];
const PLUGIN_CATALOG_PREFIXES: [&str; 2] = ["core/plugin-catalog/", "core/plugin-runtime-catalog/"];
/// The source's default limit on the number of encryptions with one barrier key.
const DEFAULT_MAX_OPERATIONS: u64 = 3_865_470_566;

pub(super) fn mark_and_report(job: &MountJob<'_, '_>) {
    let records = job.context.source.folder(&job.namespace.folder);
    records.mark_unneeded(UNNEEDED_PATHS);
    for catalog in PLUGIN_CATALOG_PREFIXES {
        for name in records.relative_paths(catalog) {
            let path = [catalog, name].concat();
            records.mark(&path, ConversionStatus::Reported);
            job.add_finding(
                FindingEffect::NotImported,
                &path,
                "external plugins are not supported",
            );
        }
    }
    if records.contains("core/raft/autopilot/configuration") {
        let reason = "the source has its own autopilot settings, such as cleanup_dead_servers and \
                      min_quorum; set those that fit this cluster with operator raft autopilot \
                      set-config";
        job.add_finding(
            FindingEffect::Changed,
            "storage/raft/autopilot/configuration",
            reason,
        );
    }
    // A keyring whose rotation settings cannot be parsed counts as having the default ones.
    if has_custom_rotation_config(&records).unwrap_or(false) {
        let reason = "the source has its own settings for rotating the barrier key; set them with \
                      sys/rotate/config if they are to apply here";
        job.add_finding(FindingEffect::Changed, "rotate/config", reason);
    }
}

fn has_custom_rotation_config(records: &SourceFolder<'_>) -> Result<bool, ConversionError> {
    let Some(keyring) = records.get("core/keyring")? else {
        return Ok(false);
    };
    let mut config = JsonRecord::parse(&keyring)?.take_object("RotationConfig")?;
    Ok(config.take::<bool>("Disabled")?
        || config.take_seconds("Interval")? != 0
        || !matches!(
            config.take::<u64>("MaxOperations")?,
            0 | DEFAULT_MAX_OPERATIONS
        ))
}
