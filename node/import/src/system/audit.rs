//! Audit devices with their salts, and audited request headers.

use std::collections::{BTreeMap, HashSet};

use serde::Deserialize;
use strongroom_api::import::settings::audit_device;
use strongroom_kit::{Failure, Secret, made};

use super::{essential, mark_orphans, tables};
use crate::{
    Effect, Error, Item, Product,
    error::Problem,
    job::Job,
    source::{Fate, object::Object},
};

/// Vault adds these to its configuration by itself.
const DEFAULT_HEADERS: [&str; 3] = ["correlation-id", "user-agent", "x-correlation-id"];
/// Characters of a new salt.
const SALT_LEN: usize = 43;

#[derive(Deserialize)]
struct Header {
    #[serde(default)]
    hmac: bool,
}

pub(super) fn convert(job: &Job<'_, '_>) -> Result<(), Error> {
    devices(job)?;
    job.record("audited-headers-config/audited-headers", |value| {
        let headers: Option<BTreeMap<String, Header>> = serde_json::from_slice(value)?;
        let is_vault = job.source.product() == Product::Vault;
        for (name, Header { hmac }) in headers.unwrap_or_default() {
            let name = name.to_ascii_lowercase();
            if hmac || !is_vault || !DEFAULT_HEADERS.contains(&name.as_str()) {
                job.send(Item::AuditedHeader { name, hmac });
            }
        }
        Ok(())
    })?;
    Ok(())
}

fn devices(job: &Job<'_, '_>) -> Result<(), Error> {
    let all = job.context.source.folder("");
    let (mut uuids, mut has_device) = (HashSet::new(), false);
    for table in ["core/audit", "core/local-audit"] {
        let Some(value) = all.get(table)? else {
            continue;
        };
        all.mark(table, Fate::Converted);
        for mut entry in tables::entries(&value).map_err(|why| essential(table, why))? {
            let uuid: String = entry.take("uuid").map_err(|why| essential(table, why))?;
            let path: String = entry.take("path").map_err(|why| essential(table, why))?;
            let (subject, salt_path) = (format!("audit/{path}"), format!("audit/{uuid}/salt"));
            let salt = all.get(&salt_path)?;
            let salt = salt.as_ref().map(|salt| salt.as_slice());
            let done = job.attempt(&subject, || device(job, &subject, &path, entry, salt))?;
            all.mark(
                &salt_path,
                done.map_or(Fate::Reported, |()| Fate::Converted),
            );
            has_device |= done.is_some();
            uuids.insert(uuid);
        }
    }
    if !has_device && !uuids.is_empty() {
        let reason = "none of the source's audit devices is imported, so REQUESTS ARE NOT AUDITED; enable a device before clients use the cluster";
        job.note(Effect::NotImported, "audit", reason);
    }
    // The salts of disabled devices.
    mark_orphans(
        job.context,
        "audit/",
        |it| uuids.contains(it),
        Fate::Unneeded,
    );
    Ok(())
}

fn device(
    job: &Job<'_, '_>,
    subject: &str,
    path: &str,
    mut entry: Object,
    salt: Option<&[u8]>,
) -> Result<(), Problem> {
    let salt = match salt.map(std::str::from_utf8) {
        Some(Ok(salt)) => Secret::from(salt.to_owned()),
        Some(Err(_)) => return Err(Problem::new("its salt is not text")),
        // The source creates it with the first record.
        None => Secret::from(made::base62(SALT_LEN).map_err(Failure::from)?),
    };
    if entry.take::<String>("table")? == "audit-config" {
        let reason = "the device was declared in the source's configuration file; here it is managed through sys/audit";
        job.changed(subject, reason);
    }
    let mut options: BTreeMap<String, String> = entry.take("options")?;
    if let Some(format) = options
        .get_mut("format")
        .filter(|it| it.as_str() == "jsonx")
    {
        "json".clone_into(format);
        job.changed(
            subject,
            "the device writes json, because jsonx is not supported",
        );
    }
    let (kind, description) = (entry.take("type")?, entry.take("description")?);
    let device = audit_device(path, kind, description, entry.take("local")?, options, salt)?;
    job.send(Item::AuditDevice(Box::new(device)));
    Ok(())
}
