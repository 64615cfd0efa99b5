//! The server's records that are not converted.

use crate::{
    Effect,
    error::Problem,
    job::Job,
    source::{Fate, Folder, object::Object},
};

const UNNEEDED: &[&str] = &[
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
    // Its cluster.
    "core/cluster/",
    "core/initialize-lock",
    "core/leader/",
    "core/lock",
    "core/poison-pill",
    "core/raft/",
    "core/versions/",
    "raftchunking/",
    // They sign what is also checked against a stored token.
    "core/index-header-hmac-key",
    "core/wrapping/",
    // Which of its optional features are turned on.
    "sys/activation-flags",
    // Usage statistics.
    "pki-certificate-counts/",
    "sys/billing/",
    "sys/counters/",
    "sys/pki-certificate-counts/",
];
const CATALOGS: [&str; 2] = ["core/plugin-catalog/", "core/plugin-runtime-catalog/"];
/// The source's default for the encryptions with one barrier key.
const MAX_OPERATIONS: u64 = 3_865_470_566;

pub(super) fn account(job: &Job<'_, '_>) {
    let records = job.context.source.folder(&job.namespace.folder);
    records.unneeded(UNNEEDED);
    for catalog in CATALOGS {
        for name in records.names(catalog) {
            let path = [catalog, name].concat();
            records.mark(&path, Fate::Reported);
            job.note(
                Effect::NotImported,
                &path,
                "external plugins are not supported",
            );
        }
    }
    // The keyring is not under the barrier's own keys, so it may not open like other records.
    if has_own_rotation(&records).unwrap_or(false) {
        let reason = "the source has its own settings for rotating the barrier key; set them with sys/rotate/config if they are to apply here";
        job.note(Effect::Changed, "rotate/config", reason);
    }
}

fn has_own_rotation(records: &Folder<'_>) -> Result<bool, Problem> {
    let Some(keyring) = records.get("core/keyring")? else {
        return Ok(false);
    };
    let mut config = Object::parse(&keyring)?.object("RotationConfig")?;
    Ok(config.take::<bool>("Disabled")?
        || config.seconds("Interval")? != 0
        || !matches!(config.take::<u64>("MaxOperations")?, 0 | MAX_OPERATIONS))
}
