//! Marks the source's own records that are not converted as unneeded, or reports them.

use crate::{
    FindingEffect,
    error::ConversionError,
    job::MountJob,
    source::{SourceFolder, json_record::JsonRecord, unneeded},
};

/// The source's default limit on the number of encryptions with one barrier key.
const DEFAULT_MAX_OPERATIONS: u64 = 3_865_470_566;

pub(super) fn mark_and_report(job: &MountJob<'_, '_>) {
    let records = job.context.source.folder(&job.namespace.folder);
    records.mark_unneeded(unneeded::PATHS);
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
