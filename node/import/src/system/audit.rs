//! Audit devices with their salts, and audited request headers.

use std::collections::{BTreeMap, HashSet};

use serde::Deserialize;
use strongroom_api::import::settings::{MAX_AUDIT_DEVICES, MAX_AUDITED_HEADERS, audit_device};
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
        let mut count = 0;
        for (name, Header { hmac }) in headers.unwrap_or_default() {
            let name = name.to_ascii_lowercase();
            if hmac || !is_vault || !DEFAULT_HEADERS.contains(&name.as_str()) {
                job.send(Item::AuditedHeader { name, hmac });
                count += 1;
            }
        }
        if count > MAX_AUDITED_HEADERS {
            let reason = format!(
                "only the first {MAX_AUDITED_HEADERS} of {count} headers, in alphabetical order, are audited"
            );
            job.note(Effect::NotImported, "audited headers", reason);
        }
        Ok(())
    })?;
    Ok(())
}

fn devices(job: &Job<'_, '_>) -> Result<(), Error> {
    let all = job.context.source.folder("");
    let (mut uuids, mut supported) = (HashSet::new(), 0);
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
            all.mark(&salt_path, done.map_or(Fate::Reported, |_| Fate::Converted));
            supported += usize::from(done == Some(true));
            uuids.insert(uuid);
        }
    }
    if supported == 0 && !uuids.is_empty() {
        let reason = "none of the source's audit devices can be enabled; until the cluster has a device, REQUESTS ARE NOT AUDITED and the import cannot be activated";
        job.note(Effect::NotImported, "audit", reason);
    }
    if supported > MAX_AUDIT_DEVICES {
        let reason = format!(
            "only the first {MAX_AUDIT_DEVICES} of {supported} devices, in alphabetical order, are enabled"
        );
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

/// Returns whether it is supported. It is sent in any case: the server keeps its salt, and refuses activation while it has no device.
fn device(
    job: &Job<'_, '_>,
    subject: &str,
    path: &str,
    mut entry: Object,
    salt: Option<&[u8]>,
) -> Result<bool, Problem> {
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
    if let Some(format) = options.get_mut("format") {
        // As Vault reads it.
        *format = format.trim().to_ascii_lowercase();
        if format.as_str() == "jsonx" {
            job.changed(
                subject,
                "the device writes json, because jsonx is not supported",
            );
        }
        if matches!(format.as_str(), "" | "jsonx") {
            "json".clone_into(format);
        }
    }
    let (kind, description) = (entry.take("type")?, entry.take("description")?);
    let local = entry.take("local")?;
    let (device, refusal) = audit_device(path, kind, description, local, options, salt);
    job.send(Item::AuditDevice(Box::new(device)));
    if let Some(reason) = &refusal {
        let reason =
            format!("{reason}; the next device that is enabled at this path gets its salt");
        job.note(Effect::NotImported, subject, reason);
    }
    Ok(refusal.is_none())
}
