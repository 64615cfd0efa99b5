//! Converts the schedule on which Vault Enterprise rotates a mount's own password or key.
//!
//! Invariant: it is stored after the configuration, so that a schedule that is refused does not
//! cost the only copy of that password.

use serde_json::{Map, Value};
use strongroom_kit::RequestFields;

use crate::{
    error::ConversionError,
    job::MountJob,
    source::json_record::{JsonRecord, is_zero},
};

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// The rotation fields of a stored configuration.
pub(crate) struct SourceRootRotation {
    /// Request fields, without those that have their zero value.
    fields: Map<String, Value>,
    has_policy: bool,
}

impl SourceRootRotation {
    /// Takes the fields out of `config`.
    pub(crate) fn take(config: &mut JsonRecord) -> Result<Self, ConversionError> {
        let mut fields = Map::new();
        for name in [
            "disable_automated_rotation",
            "rotation_period",
            "rotation_schedule",
            "rotation_window",
        ] {
            let mut value: Value = config.take(name)?;
            // No duration is below a second, so a lower number is in seconds already.
            if let Some(nanos @ NANOS_PER_SECOND..) = value.as_u64() {
                value = (nanos / NANOS_PER_SECOND).into();
            }
            if !is_zero(&value) {
                fields.insert(name.to_owned(), value);
            }
        }
        let has_policy = !is_zero(&config.take("rotation_policy")?);
        Ok(Self { fields, has_policy })
    }

    /// In an atomic conversion: adds the schedule to the configuration at the endpoint `path`.
    pub(crate) fn write(self, job: &MountJob<'_, '_>, path: &str) -> Result<(), ConversionError> {
        self.store_with(job, path, |fields| {
            job.write_endpoint(path, fields).map(drop)
        })
    }

    /// In an atomic conversion: reports the schedule of a mount that cannot rotate.
    pub(crate) fn leave_out(
        self,
        job: &MountJob<'_, '_>,
        subject: &str,
    ) -> Result<(), ConversionError> {
        self.store_with(job, subject, |_| {
            Err(ConversionError::skipped(
                "this type of mount cannot rotate them",
            ))
        })
    }

    /// In an atomic conversion: runs `store` with the request fields, and reports its outcome.
    pub(crate) fn store_with(
        self,
        job: &MountJob<'_, '_>,
        subject: &str,
        store: impl FnOnce(&RequestFields) -> Result<(), ConversionError>,
    ) -> Result<(), ConversionError> {
        if self.has_policy {
            job.report_difference(subject, "rotation_policy is dropped");
        }
        if self.fields.is_empty() {
            return Ok(());
        }
        let has_period = self.fields.contains_key("rotation_period");
        let is_scheduled = has_period || self.fields.contains_key("rotation_schedule");
        match store(&self.fields.into()) {
            Ok(()) if has_period => {
                let reason = "rotation_period starts again at the import; call rotate-root after \
                              the activation if the next rotation must not be later";
                job.report_difference(subject, reason);
            }
            Err(ConversionError::Skipped(cause)) if is_scheduled => {
                let reason = format!("its own credentials are NOT ROTATED automatically: {cause}");
                job.report_difference(subject, reason);
            }
            Ok(()) | Err(ConversionError::Skipped(_)) => {}
            Err(fatal @ ConversionError::Fatal(_)) => return Err(fatal),
        }
        Ok(())
    }
}
