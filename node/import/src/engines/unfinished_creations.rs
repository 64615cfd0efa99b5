//! Converts the write-ahead log (WAL) entries of credentials that the source had begun to create,
//! and would have deleted. Each becomes a pending revocation.

use serde_json::{Map, Value};
use strongroom_api::import::{ImportedCredential, ImportedLease};

use crate::{
    ImportError, ImportItem, error::ConversionError, job::MountJob, source::json_record::JsonRecord,
};

/// The name of a lease's external system, which holds its credentials, for an engine that talks to
/// only one system.
pub(crate) const SINGLE_SYSTEM_NAME: &str = "-";

/// `to_lease_data` gets the type and the data of an entry, and returns `None` for an unknown type.
pub(super) fn convert(
    job: &MountJob<'_, '_>,
    to_lease_data: impl Fn(&str, JsonRecord) -> Result<Option<Map<String, Value>>, ConversionError>,
) -> Result<(), ImportError> {
    job.convert_each("wal/", |uuid, json| {
        let unknown = || ConversionError::skipped("the unfinished operation is not known");
        let mut entry = JsonRecord::parse(json)?;
        let kind: String = entry.take("type")?;
        let internal = to_lease_data(&kind, entry.take_object("data")?)?.ok_or_else(unknown)?;
        let reason = format!(
            "the source left this half created, and the activation deletes it: {}",
            serde_json::to_string(&internal)?
        );
        let now_ms = job.context.now_ms;
        let lease = ImportedLease {
            id: format!("{}unfinished/{uuid}", job.mount.target.path),
            mount: job.mount.target.uuid.clone(),
            system: SINGLE_SYSTEM_NAME.to_owned(),
            token: None,
            issued_ms: entry.take::<u64>("created_at")?.saturating_mul(1000),
            expires_ms: now_ms,
            renewed_ms: 0,
            ended_ms: Some(now_ms),
            ttl: 0,
            max_ttl: 0,
            renewable: false,
            internal,
        };
        if !lease.has_valid_id() {
            return Err(unknown());
        }
        let lease = ImportedCredential::Lease(Box::new(lease));
        job.send(ImportItem::Credential(Box::new(lease)));
        job.report_difference(&format!("wal/{uuid}"), reason);
        Ok(())
    })?;
    Ok(())
}
