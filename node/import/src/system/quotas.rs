//! Quotas. One that cannot be enforced stops the import, since it may guard a whole namespace.

use std::collections::HashSet;

use strongroom_api::import::settings::QuotaSet;
use strongroom_kit::Cx;

use super::essential;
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
    let mut imported: HashSet<_> = mounts.clone().map(|mount| mount.path.as_str()).collect();
    imported.extend(namespaces.iter().map(|namespace| namespace.path.as_str()));
    let left_out = namespaces.iter().flat_map(|namespace| &namespace.left_out);
    let left_out = left_out.map(String::as_str).collect();
    let places = Places { imported, left_out };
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
    each(job, "quotas/rate-limit/", &places, |mut quota| {
        quota.copy(&["rate", "group_by", "secondary_rate"]);
        quota.copy_durations(&["interval", "block_interval"])?;
        Ok(quotas.add_rate_limit(&quota.finish()?)?)
    })?;
    each(job, "quotas/lease-count/", &places, |mut quota| {
        quota.copy(&["max_leases"]);
        Ok(quotas.add_lease_count(&quota.finish()?)?)
    })?;
    job.attempt("quotas", || {
        job.run_once(async |cx: Cx<'_>| quotas.save(cx.store))
            .map_err(|why| Problem::Fatal(essential("quotas", why)))
    })?;
    Ok(())
}

/// The full paths of namespaces and mounts.
struct Places<'n> {
    imported: HashSet<&'n str>,
    left_out: HashSet<&'n str>,
}

/// Runs `add` with each quota in `folder` whose mount or namespace is imported.
fn each(
    job: &Job<'_, '_>,
    folder: &str,
    places: &Places<'_>,
    mut add: impl FnMut(Object) -> Result<(), Problem>,
) -> Result<(), Error> {
    job.each(folder, |name, value| {
        let path = [folder, name].concat();
        let outcome = match placed(job, &path, name, value, places) {
            Ok(Some(quota)) => add(quota),
            Ok(None) => Ok(()),
            Err(problem) => Err(problem),
        };
        outcome.map_err(|problem| match problem {
            Problem::Record(reason) => Problem::Fatal(Error::Unsupported(format!(
                "sys/{path} cannot be enforced: {reason}; change or delete it in the source, and take another snapshot"
            ))),
            Problem::Fatal(error) => Problem::Fatal(error),
        })
    })?;
    Ok(())
}

/// A quota with the fields that all types have. `None` if its mount or namespace is not imported.
fn placed(
    job: &Job<'_, '_>,
    path: &str,
    name: &str,
    value: &[u8],
    places: &Places<'_>,
) -> Result<Option<Object>, Problem> {
    let mut quota = Object::parse(value)?;
    let mut place: String = quota.take("namespace_path")?;
    if place == "root" {
        place.clear();
    }
    let has_namespace = places.imported.contains(place.as_str());
    place.push_str(&quota.take::<String>("mount_path")?);
    if !has_namespace || places.left_out.contains(place.as_str()) {
        let reason = format!("the quota is dropped, because {place} is not imported");
        job.changed(&format!("quota {name}"), reason);
        return Ok(None);
    }
    // When a mount is moved, the source moves its quotas only in memory. It enforces them until it restarts.
    if !places.imported.contains(place.as_str()) {
        let reason = format!(
            "its mount {place} was moved, and the snapshot does not say where; write the quota again with the mount's present path"
        );
        job.source.mark(path, Fate::Reported);
        job.note(Effect::NotImported, path, reason);
        return Ok(None);
    }
    place.push_str(&quota.take::<String>("path_suffix")?);
    quota.set("path", place);
    quota.set("name", name);
    quota.copy(&["role", "inheritable"]);
    quota.ignore(&["id", "type", "name"]);
    Ok(Some(quota))
}
