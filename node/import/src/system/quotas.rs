//! Quotas. They limit load and grant nothing, so one that cannot be enforced is reported and its mount stays in service.

use std::collections::HashSet;

use strongroom_api::import::settings::QuotaSet;
use strongroom_kit::Cx;

use crate::{
    Effect, Error,
    error::Problem,
    job::{Job, SourceNamespace},
    source::{Fate, object::Object},
};

pub(super) fn convert(job: &Job<'_, '_>, namespaces: &[SourceNamespace]) -> Result<(), Error> {
    if job.source.names("quotas/").next().is_none() {
        return Ok(());
    }
    // It says only that `quotas/config` was written.
    job.source
        .unneeded(&["quotas/default_rate_limit_exempt_paths_toggle"]);
    let mounts = namespaces.iter().flat_map(|namespace| &namespace.mounts);
    let mounts = mounts.map(|mount| &mount.target);
    let mut places: HashSet<_> = mounts.clone().map(|mount| mount.path.as_str()).collect();
    places.extend(namespaces.iter().map(|namespace| namespace.path.as_str()));
    let mut quotas = QuotaSet::new(mounts);
    job.record("quotas/config", |value| {
        let mut config = Object::parse(value)?;
        let exempt: Vec<String> = config.take("rate_limit_exempt_paths")?;
        config.set("rate_limit_exempt_paths", exempt);
        config.copy(&[
            "absolute_rate_limit_exempt_paths",
            "enable_rate_limit_audit_logging",
            "enable_rate_limit_response_headers",
        ]);
        Ok(quotas.configure(&config.finish()?)?)
    })?;
    job.each("quotas/rate-limit/", |name, value| {
        let Some(mut quota) = placed(job, name, value, &places)? else {
            return Ok(());
        };
        quota.copy(&["rate"]);
        quota.copy_durations(&["interval", "block_interval"])?;
        quota.ignore(&["secondary_rate"]);
        let grouping: String = quota.take("group_by")?;
        quotas.add_rate_limit(&quota.finish()?)?;
        if !matches!(grouping.as_str(), "" | "ip") {
            let path = format!("quotas/rate-limit/{name}");
            let reason =
                "its group_by is not supported, so its rate applies to each client address";
            job.source.mark(&path, Fate::Reported);
            job.note(Effect::NotImported, &path, reason);
        }
        Ok(())
    })?;
    job.each("quotas/lease-count/", |name, value| {
        let Some(mut quota) = placed(job, name, value, &places)? else {
            return Ok(());
        };
        quota.copy(&["max_leases"]);
        Ok(quotas.add_lease_count(&quota.finish()?)?)
    })?;
    job.attempt("quotas", || {
        job.run_once(async |cx: Cx<'_>| quotas.save(cx.store))
    })?;
    Ok(())
}

/// A quota with the fields that all types have. `None` if its mount or namespace is not among `places`, the full paths of the imported ones.
fn placed(
    job: &Job<'_, '_>,
    name: &str,
    value: &[u8],
    places: &HashSet<&str>,
) -> Result<Option<Object>, Problem> {
    let mut quota = Object::parse(value)?;
    let mut place: String = quota.take("namespace_path")?;
    if place == "root" {
        place.clear();
    }
    place.push_str(&quota.take::<String>("mount_path")?);
    if !places.contains(place.as_str()) {
        let reason = format!("the quota is dropped, because {place} is not imported");
        job.changed(&format!("quota {name}"), reason);
        return Ok(None);
    }
    place.push_str(&quota.take::<String>("path_suffix")?);
    quota.set("path", place);
    quota.set("name", name);
    quota.copy(&["role", "inheritable"]);
    quota.ignore(&["id", "type", "name"]);
    Ok(Some(quota))
}
