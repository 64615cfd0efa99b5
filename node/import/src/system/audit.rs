//! Converts audit devices with their salts, and audited request headers.

use std::collections::{BTreeMap, HashSet};

use serde::Deserialize;
use strongroom_api::import::settings::{MAX_AUDIT_DEVICES, MAX_AUDITED_HEADERS, audit_device};
use strongroom_kit::{Failure, Secret, random};

use super::{into_fatal_error, mark_unknown_folders, mount_tables};
use crate::{
    FindingEffect, ImportError, ImportItem, SourceProduct,
    error::ConversionError,
    job::MountJob,
    source::{ConversionStatus, json_record::JsonRecord},
};

/// Vault adds these headers to its configuration automatically.
const DEFAULT_HEADERS: [&str; 3] = ["correlation-id", "user-agent", "x-correlation-id"];
/// The length of a generated salt, in characters.
const SALT_LEN: usize = 43;

#[derive(Deserialize)]
struct SourceAuditedHeader {
    #[serde(default)]
    hmac: bool,
}

pub(super) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    convert_devices(job)?;
    job.convert_record("audited-headers-config/audited-headers", |value| {
        let headers: Option<BTreeMap<String, SourceAuditedHeader>> = serde_json::from_slice(value)?;
        let is_vault = job.source.product() == SourceProduct::Vault;
        let mut count = 0;
        for (name, SourceAuditedHeader { hmac }) in headers.unwrap_or_default() {
            let name = name.to_ascii_lowercase();
            if hmac || !is_vault || !DEFAULT_HEADERS.contains(&name.as_str()) {
                job.send(ImportItem::AuditedHeader { name, hmac });
                count += 1;
            }
        }
        if count > MAX_AUDITED_HEADERS {
            let reason = format!(
                "only the first {MAX_AUDITED_HEADERS} of {count} headers, in alphabetical order, \
                 are audited"
            );
            job.add_finding(FindingEffect::NotImported, "audited headers", reason);
        }
        Ok(())
    })?;
    Ok(())
}

fn convert_devices(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    let records = job.context.source.folder("");
    let mut uuids = HashSet::new();
    let mut supported_count = 0;
    for table in ["core/audit", "core/local-audit"] {
        let Some(value) = records.get(table)? else {
            continue;
        };
        records.mark(table, ConversionStatus::Converted);
        for mut entry in
            mount_tables::parse_entries(&value).map_err(|error| into_fatal_error(table, error))?
        {
            let uuid: String = entry
                .take("uuid")
                .map_err(|error| into_fatal_error(table, error))?;
            let path: String = entry
                .take("path")
                .map_err(|error| into_fatal_error(table, error))?;
            let subject = format!("audit/{path}");
            let salt_path = format!("audit/{uuid}/salt");
            let salt = records.get(&salt_path)?;
            let salt = salt.as_ref().map(|salt| salt.as_slice());

            let is_supported = job.convert_atomically(&subject, || {
                convert_device(job, &subject, &path, entry, salt)
            })?;
            records.mark(
                &salt_path,
                is_supported.map_or(ConversionStatus::Reported, |_| ConversionStatus::Converted),
            );
            supported_count += usize::from(is_supported == Some(true));
            uuids.insert(uuid);
        }
    }

    if supported_count == 0 && !uuids.is_empty() {
        let reason = "none of the source's audit devices can be enabled; until the cluster has a \
                      device, REQUESTS ARE NOT AUDITED and the import cannot be activated";
        job.add_finding(FindingEffect::NotImported, "audit", reason);
    }
    if supported_count > MAX_AUDIT_DEVICES {
        let reason = format!(
            "only the first {MAX_AUDIT_DEVICES} of {supported_count} devices, in alphabetical \
             order, are enabled"
        );
        job.add_finding(FindingEffect::NotImported, "audit", reason);
    }

    // The salts of disabled devices.
    mark_unknown_folders(
        job.context,
        "audit/",
        |folder_name| uuids.contains(folder_name),
        ConversionStatus::Unneeded,
    );
    Ok(())
}

/// Converts a device, and returns whether it is supported. An unsupported device is sent too: the
/// server stores its salt, and refuses to activate the import while it has no device.
fn convert_device(
    job: &MountJob<'_, '_>,
    subject: &str,
    path: &str,
    mut entry: JsonRecord,
    salt: Option<&[u8]>,
) -> Result<bool, ConversionError> {
    let salt = match salt.map(std::str::from_utf8) {
        Some(Ok(salt)) => Secret::from(salt.to_owned()),
        Some(Err(_)) => return Err(ConversionError::skipped("its salt is not text")),
        // The source generates the salt only when the device writes its first record.
        None => Secret::from(random::base62(SALT_LEN).map_err(Failure::from)?),
    };
    if entry.take::<String>("table")? == "audit-config" {
        let reason = "the device was declared in the source's configuration file; here it is \
                      managed through sys/audit, unless you declare it too";
        job.report_difference(subject, reason);
    }

    let mut options: BTreeMap<String, String> = entry.take("options")?;
    if let Some(format) = options.get_mut("format") {
        // Normalize the value as Vault does.
        *format = format.trim().to_ascii_lowercase();
        if format.as_str() == "jsonx" {
            job.report_difference(
                subject,
                "the device writes json, because jsonx is not supported",
            );
        }
        if matches!(format.as_str(), "" | "jsonx") {
            "json".clone_into(format);
        }
    }

    let device_type = entry.take("type")?;
    let description = entry.take("description")?;
    let local = entry.take("local")?;
    let (device, unsupported_reason) =
        audit_device(path, device_type, description, local, options, salt);
    job.send(ImportItem::AuditDevice(Box::new(device)));
    if let Some(reason) = &unsupported_reason {
        let reason =
            format!("{reason}; the next device that is enabled at this path gets its salt");
        job.add_finding(FindingEffect::NotImported, subject, reason);
    }
    Ok(unsupported_reason.is_none())
}
