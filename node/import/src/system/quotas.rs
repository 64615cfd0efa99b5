//! Converts quotas. A quota that cannot be enforced stops the import, since it may limit a whole
//! namespace. A quota whose mount or namespace is not imported, whose mount was moved, or that is
//! for a role of a plugin, is only reported.

use std::collections::HashSet;

use strongroom_api::import::settings::QuotaSet;
use strongroom_kit::Cx;

use super::into_fatal_error;
use crate::{
    FindingEffect, ImportError,
    error::ConversionError,
    job::{MountJob, SourceNamespace},
    source::{ConversionStatus, json_record::JsonRecord},
};

pub(super) fn convert(
    job: &MountJob<'_, '_>,
    namespaces: &[SourceNamespace],
) -> Result<(), ImportError> {
    if job.source.relative_paths("quotas/").next().is_none() {
        return Ok(());
    }
    // This record says only that `quotas/config` was written.
    job.source
        .mark_unneeded(&["quotas/default_rate_limit_exempt_paths_toggle"]);

    let mounts = namespaces.iter().flat_map(|namespace| &namespace.mounts);
    let mounts = mounts.map(|mount| &mount.target);
    let mut imported: HashSet<_> = mounts.clone().map(|mount| mount.path.as_str()).collect();
    imported.extend(namespaces.iter().map(|namespace| namespace.path.as_str()));
    let skipped = namespaces
        .iter()
        .flat_map(|namespace| &namespace.skipped_mount_paths);
    let skipped = skipped.map(String::as_str).collect();
    let plugins = mounts.clone().filter(|mount| mount.plugin().is_some());
    let scopes = SourceQuotaScopes {
        imported,
        skipped,
        plugins: plugins.map(|mount| mount.path.as_str()).collect(),
    };

    let mut quotas = QuotaSet::new(mounts);
    job.convert_record("quotas/config", |value| {
        let mut config = JsonRecord::parse(value)?;
        let exempt: Vec<String> = config.take("rate_limit_exempt_paths")?;
        config.set("rate_limit_exempt_paths", exempt);
        config.copy(&[
            "absolute_rate_limit_exempt_paths",
            "enable_rate_limit_audit_logging",
            "enable_rate_limit_response_headers",
        ]);
        Ok(quotas.configure(&config.into_request()?)?)
    })?;

    for_each_quota(job, "quotas/rate-limit/", &scopes, |mut quota| {
        quota.copy(&["rate", "group_by", "secondary_rate"]);
        quota.copy_durations(&["interval", "block_interval"])?;
        Ok(quotas.add_rate_limit(&quota.into_request()?)?)
    })?;
    for_each_quota(job, "quotas/lease-count/", &scopes, |mut quota| {
        quota.copy(&["max_leases"]);
        Ok(quotas.add_lease_count(&quota.into_request()?)?)
    })?;

    job.convert_atomically("quotas", || {
        job.run_in_engine_without_readback(async |cx: Cx<'_>| quotas.save(cx.store))
            .map_err(|error| ConversionError::Fatal(into_fatal_error("quotas", error)))
    })?;
    Ok(())
}

/// The full paths of the namespaces and mounts that a quota can apply to.
struct SourceQuotaScopes<'n> {
    imported: HashSet<&'n str>,
    skipped: HashSet<&'n str>,
    /// The imported mounts that run a plugin.
    plugins: HashSet<&'n str>,
}

/// Runs `add` with each quota in `folder` whose mount or namespace is imported.
fn for_each_quota(
    job: &MountJob<'_, '_>,
    folder: &str,
    scopes: &SourceQuotaScopes<'_>,
    mut add: impl FnMut(JsonRecord) -> Result<(), ConversionError>,
) -> Result<(), ImportError> {
    job.convert_each(folder, |name, value| {
        let path = [folder, name].concat();
        let outcome = match parse_common_quota_fields(job, &path, name, value, scopes) {
            Ok(Some(quota)) => add(quota),
            Ok(None) => Ok(()),
            Err(cause) => Err(cause),
        };
        outcome.map_err(|cause| match cause {
            ConversionError::Skipped(reason) => {
                let message = format!(
                    "sys/{path} cannot be enforced: {reason}; change or delete it in the source, \
                     and take another snapshot"
                );
                ConversionError::Fatal(ImportError::Unsupported(message))
            }
            ConversionError::Fatal(error) => ConversionError::Fatal(error),
        })
    })?;
    Ok(())
}

/// Parses a quota and handles the fields that all types share. Returns `None` if its mount or
/// namespace is not imported.
fn parse_common_quota_fields(
    job: &MountJob<'_, '_>,
    path: &str,
    name: &str,
    value: &[u8],
    scopes: &SourceQuotaScopes<'_>,
) -> Result<Option<JsonRecord>, ConversionError> {
    let mut quota = JsonRecord::parse(value)?;
    let mut quota_path: String = quota.take("namespace_path")?;
    if quota_path == "root" {
        quota_path.clear();
    }
    let has_namespace = scopes.imported.contains(quota_path.as_str());
    quota_path.push_str(&quota.take::<String>("mount_path")?);

    if !has_namespace || scopes.skipped.contains(quota_path.as_str()) {
        let reason = format!("the quota is dropped, because {quota_path} is not imported");
        job.report_difference(&format!("quota {name}"), reason);
        return Ok(None);
    }
    // When a mount is moved, the source moves its quotas only in memory. It enforces them until it
    // restarts.
    let is_moved = !scopes.imported.contains(quota_path.as_str());
    let has_role = quota.peek("role").is_some_and(|role| role != "");
    if is_moved || (has_role && scopes.plugins.contains(quota_path.as_str())) {
        let reason = if is_moved {
            format!(
                "its mount {quota_path} was moved, and the snapshot does not say where; write the \
                 quota again with the mount's present path"
            )
        } else {
            format!(
                "a quota cannot name a role of the plugin at {quota_path}; write one for the \
                 whole mount"
            )
        };
        job.source.mark(path, ConversionStatus::Reported);
        job.add_finding(FindingEffect::NotImported, path, reason);
        return Ok(None);
    }

    quota_path.push_str(&quota.take::<String>("path_suffix")?);
    quota.set("path", quota_path);
    quota.set("name", name);
    quota.copy(&["role", "inheritable"]);
    quota.ignore(&["id", "type", "name"]);
    Ok(Some(quota))
}
