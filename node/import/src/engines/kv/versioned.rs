//! Converts KV version 2.
//!
//! Each version is converted in its own atomic step, whose writes are sent to the server when it
//! ends, so memory use does not grow with a secret's history. The metadata, which makes the
//! versions readable, is written last.

use std::collections::BTreeSet;

use prost::Message as _;
use sha2::{Digest as _, Sha256};
use strongroom_engines::import::{KvHistory, KvVersion, kv_history, kv_version_data};
use strongroom_kit::{Cx, ZeroizingVec};

use super::{
    MAX_PATH_LEN, check_name,
    messages::{KvConfigProto, KvMetadataProto, KvUpgradeProto, KvVersionDataProto},
    put_secret_data,
};
use crate::{
    FindingEffect, ImportError, error::ConversionError, job::MountJob,
    source::json_record::JsonRecord,
};

/// The maximum length of a secret's name. It leaves room in the storage path for the folder and the
/// number of a version.
const MAX_NAME_LEN: usize = MAX_PATH_LEN - 20;
/// How many versions before a secret's first one are checked for leftover data.
const MAX_PRUNED_VERSIONS: u64 = 1000;

struct Kv2Converter<'c, 'j, 'a> {
    job: &'c MountJob<'j, 'a>,
    /// The folder that holds the records of version 2, with a trailing slash.
    folder: String,
    salt: ZeroizingVec,
    /// Secrets of version 1 that an unfinished upgrade has not moved yet.
    unmoved_v1_names: BTreeSet<&'a str>,
    /// Whether any imported secret records who wrote it. If so, the mount's configuration gets
    /// `record_attribution`.
    has_attribution: bool,
}

pub(super) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    let folder = format!("{}/", job.mount.backend_aware_uuid);
    let records = job.source.subfolder(&folder);
    let upgrade = records.get("upgrading")?;
    let upgrade = upgrade.and_then(|stored| KvUpgradeProto::decode(stored.as_slice()).ok());
    let is_upgraded = upgrade.is_some_and(|upgrade| upgrade.done);
    let names = job.source.relative_paths("");
    let unmoved_v1_names = names.filter(|name| !is_upgraded && !name.starts_with(&folder));
    let mut converter = Kv2Converter {
        job,
        folder: folder.clone(),
        salt: records.get("salt")?.unwrap_or_default(),
        unmoved_v1_names: unmoved_v1_names.collect(),
        has_attribution: false,
    };

    let mut all_imported = true;
    for encrypted_name in records.relative_paths("metadata/") {
        all_imported &= converter.convert_secret(&format!("{folder}metadata/{encrypted_name}"))?;
    }
    converter.convert_unmoved_v1_secrets()?;
    converter.convert_config()?;

    if !all_imported || job.context.source.is_directory() {
        let reason = if all_imported {
            "no secret refers to this version; check that the directory is complete"
        } else {
            "it may belong to a secret that was not imported"
        };
        job.report_unhandled_records(
            &format!("{folder}versions/"),
            FindingEffect::NotImported,
            reason,
        );
    }

    // The salt and the key that hide names in storage are not needed. Neither is the data of a
    // version that no metadata refers to: a crash left it behind, and the source cannot read it
    // either.
    records.mark_unneeded(&[
        "archive/metadata",
        "policy/metadata",
        "salt",
        "upgrading",
        "versions/",
    ]);
    Ok(())
}

/// Returns the source's path of a version's data, relative to the folder of version 2.
pub(super) fn version_path(salt: &[u8], name: &str, number: u64) -> String {
    let id = format!("{name}|{number}");
    let mut hash = hex::encode(Sha256::digest([salt, id.as_bytes()].concat()));
    hash.insert(3, '/');
    format!("versions/{hash}")
}

impl Kv2Converter<'_, '_, '_> {
    /// Converts the secret whose metadata is at `path`. Returns whether it was imported.
    fn convert_secret(&mut self, path: &str) -> Result<bool, ImportError> {
        let job = self.job;
        let stored = job.source.get(path)?.unwrap_or_default();
        let decoded = KvMetadataProto::decode(stored.as_slice());
        let name = decoded
            .as_ref()
            .map_or(path, |decoded_metadata| decoded_metadata.name.as_str());
        let name = name.to_owned();

        let converted_metadata = job.convert_atomically(&name, || {
            job.mark_consumed(path);
            let metadata = decoded?;
            check_name(&name, MAX_NAME_LEN)?;
            if metadata.encoded_len() < stored.len() {
                job.report_difference(&name, "metadata fields that are not known were dropped");
            }
            let first_version = metadata.first_version();
            let stored_version_count = metadata.versions.len();
            let history = metadata.into_history()?;
            if history.versions.len() > stored_version_count {
                job.report_difference(&name, "gaps in its history are shown as destroyed versions");
            }
            Ok((first_version, history))
        })?;
        let Some((first_version, mut history)) = converted_metadata else {
            return Ok(false);
        };

        if job.context.source.is_directory() {
            self.mark_pruned_versions(&name, first_version);
        }
        for (number, version) in (first_version..=u64::MAX).zip(&mut history.versions) {
            if !version.destroyed {
                let has_data = self.convert_version(&name, number)?;
                version.destroyed = !has_data;
            }
        }

        let has_attribution = job.convert_atomically(&name, || {
            job.mark_consumed(path);
            // The upgrade was interrupted after it had copied this secret.
            if self.unmoved_v1_names.contains(name.as_str()) {
                job.mark_consumed(&name);
            }
            job.run_in_engine_without_readback(async |cx: Cx<'_>| kv_history(cx, &name, history))
        })?;
        self.unmoved_v1_names.remove(name.as_str());
        self.has_attribution |= has_attribution == Some(true);
        Ok(has_attribution.is_some())
    }

    /// When Vault prunes several versions at once, it leaves the data of those before a destroyed
    /// one. That data is no sign of a missing file.
    fn mark_pruned_versions(&self, name: &str, first_version: u64) {
        for number in first_version.saturating_sub(MAX_PRUNED_VERSIONS)..first_version {
            let path = format!("{}{}", self.folder, version_path(&self.salt, name, number));
            self.job.source.mark_unneeded(&[path.as_str()]);
        }
    }

    /// Converts the data of a version. Returns whether any data was imported.
    fn convert_version(&self, name: &str, number: u64) -> Result<bool, ImportError> {
        let job = self.job;
        let path = format!("{}{}", self.folder, version_path(&self.salt, name, number));
        let subject = format!("{name} (version {number})");
        let has_data = job.convert_atomically(&subject, || {
            let Some(stored) = job.consume_record(&path)? else {
                if job.context.source.is_directory() {
                    return Err(ConversionError::skipped(
                        "its data is missing, so it is shown as destroyed; check that the \
                         directory is complete",
                    ));
                }
                let reason = "the source has no data for it, so it is shown as destroyed";
                job.report_difference(&subject, reason);
                return Ok(false);
            };
            let data = ZeroizingVec::new(KvVersionDataProto::decode(stored.as_slice())?.json);
            put_secret_data(job, &subject, kv_version_data(name, number, data)?)?;
            Ok(true)
        })?;
        Ok(has_data == Some(true))
    }

    /// Imports each secret that the upgrade from KV version 1 has not moved, as a history of one
    /// version.
    fn convert_unmoved_v1_secrets(&self) -> Result<(), ImportError> {
        let job = self.job;
        let now_ms = job.context.now_ms;
        for &name in &self.unmoved_v1_names {
            job.convert_record(name, |data| {
                check_name(name, MAX_NAME_LEN)?;
                let data = ZeroizingVec::new(data.to_vec());
                put_secret_data(job, name, kv_version_data(name, 1, data)?)?;
                let first_version = KvVersion {
                    created: now_ms,
                    ..KvVersion::default()
                };
                let history = KvHistory {
                    versions: vec![first_version],
                    current_version: 1,
                    oldest_version: 1,
                    created: now_ms,
                    updated: now_ms,
                    ..KvHistory::default()
                };
                job.run_in_engine_without_readback(async |cx: Cx<'_>| kv_history(cx, name, history))
            })?;
        }
        Ok(())
    }

    fn convert_config(&self) -> Result<(), ImportError> {
        let job = self.job;
        let converted = job.convert_atomically("config", || {
            let stored = job.consume_record(&format!("{}config", self.folder))?;
            let stored = stored.unwrap_or_default();
            let config = KvConfigProto::decode(stored.as_slice())?;
            if config.encoded_len() < stored.len() {
                return Err(ConversionError::skipped(
                    "it has settings that are not supported",
                ));
            }
            self.write_config(&config)
        })?;
        if converted.is_some() {
            return Ok(());
        }

        // The configuration was not imported. Use the strictest settings, so that no version is
        // pruned or overwritten by accident until the operator writes it again.
        let strict = KvConfigProto {
            max_versions: u32::MAX,
            cas_required: true,
            delete_version_after: None,
            metadata_cas_required: true,
        };
        job.convert_atomically("config", || self.write_config(&strict))?;
        let reason = "writes without check-and-set are refused; write the mount's config again";
        job.add_finding(FindingEffect::Disabled, "config", reason);
        Ok(())
    }

    fn write_config(&self, config: &KvConfigProto) -> Result<(), ConversionError> {
        let delete_after_seconds = config
            .delete_version_after
            .map_or(0, |duration| duration.seconds);
        let mut request = JsonRecord::default();
        request.set("cas_required", config.cas_required);
        request.set("delete_version_after", format!("{delete_after_seconds}s"));
        request.set("max_versions", config.max_versions);
        request.set("metadata_cas_required", config.metadata_cas_required);
        request.set("record_attribution", self.has_attribution);
        self.job
            .write_endpoint("config", &request.into_request()?)
            .map(drop)
    }
}
