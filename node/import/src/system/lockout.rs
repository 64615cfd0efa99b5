//! Converts the lockouts of users after failed logins. Each record holds the time of the last
//! failure, in seconds.

use strongroom_kit::{Cx, lockout};

use super::convert_record_outside_mount;
use crate::{
    ImportError,
    job::MountJob,
    source::{ConversionStatus, compression::decompress},
};

const LOCKED_USERS_PREFIX: &str = "core/login/lockedUsers/";

pub(super) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    let context = job.context;
    let namespace = job.namespace;
    let records = context.source.folder("");
    // First OpenBao's folder, then the one that Vault and older versions of OpenBao use.
    let folders = [
        format!("{}{LOCKED_USERS_PREFIX}", namespace.folder),
        format!("{LOCKED_USERS_PREFIX}{}/", namespace.id),
    ];

    for mount in namespace
        .mounts
        .iter()
        .filter(|candidate| candidate.target.is_auth())
    {
        let method_job = MountJob::new(context, namespace, mount);
        for folder in &folders {
            let prefix = format!("{folder}{}/", mount.target.accessor);
            for name in records.relative_paths(&prefix) {
                let path = [prefix.as_str(), name].concat();
                // The name is not used as the finding's subject: it may be a role ID, or a password
                // typed into the wrong field.
                convert_record_outside_mount(&method_job, &path, "locked users", |value| {
                    let last_failure_seconds: u64 = serde_json::from_slice(&decompress(value)?)?;
                    if !matches!(mount.target.kind.as_str(), "userpass" | "ldap") {
                        method_job.report_difference(
                            "locked users",
                            "a lockout is lifted, because only those of userpass and ldap are kept",
                        );
                    } else if !name.split('/').any(str::is_empty) {
                        let last_failure_ms = last_failure_seconds.saturating_mul(1000);
                        method_job.run_in_engine_without_readback(async |cx: Cx<'_>| {
                            lockout::lock(cx, name, last_failure_ms)
                        })?;
                    }
                    Ok(())
                })?;
            }
        }
    }

    // The remaining records belong to auth methods that were disabled or left out, or to a
    // namespace that is converted later.
    for record in context
        .source
        .records(&[namespace.folder.as_str(), LOCKED_USERS_PREFIX].concat())
    {
        context.source.mark(record, ConversionStatus::Unneeded);
    }
    Ok(())
}
