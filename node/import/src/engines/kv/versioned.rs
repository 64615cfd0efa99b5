//! KV version 2.
//!
//! Each version is an attempt of its own, so memory does not grow with a secret's history. The metadata, which makes them readable, is last.

use std::collections::BTreeSet;

use prost::Message as _;
use sha2::{Digest as _, Sha256};
use strongroom_engines::import::{KvHistory, KvVersion, kv_history, kv_version_data};
use strongroom_kit::{Cx, Text};

use super::{
    MAX_PATH, check_name,
    messages::{Config, Data, Metadata, Upgrade},
    put,
};
use crate::{Effect, Error, error::Problem, job::Job, source::object::Object};

/// Leaves room for the folder and the number of a version.
const MAX_NAME: usize = MAX_PATH - 20;

struct Secrets<'c, 'j, 'a> {
    job: &'c Job<'j, 'a>,
    /// The folder of version 2, with a trailing slash.
    folder: String,
    salt: Text,
    /// Secrets of version 1 that an unfinished upgrade has not moved yet.
    not_upgraded: BTreeSet<&'a str>,
    is_attributed: bool,
}

pub(super) fn convert(job: &Job<'_, '_>) -> Result<(), Error> {
    let folder = format!("{}/", job.mount.backend_aware_uuid);
    let inside = job.source.below(&folder);
    let upgrade = inside.get("upgrading")?;
    let upgrade = upgrade.and_then(|stored| Upgrade::decode(stored.as_slice()).ok());
    let is_upgraded = upgrade.is_some_and(|upgrade| upgrade.done);
    let names = job.source.names("");
    let not_upgraded = names.filter(|name| !is_upgraded && !name.starts_with(&folder));
    let mut secrets = Secrets {
        job,
        folder: folder.clone(),
        salt: inside.get("salt")?.unwrap_or_default(),
        not_upgraded: not_upgraded.collect(),
        is_attributed: false,
    };
    let mut all = true;
    for encrypted in inside.names("metadata/") {
        all &= secrets.secret(&format!("{folder}metadata/{encrypted}"))?;
    }
    secrets.finish_upgrade()?;
    secrets.config()?;
    if !all {
        let reason = "it may belong to a secret that was not imported";
        job.leave_out(&format!("{folder}versions/"), Effect::NotImported, reason);
    }
    // What hides the names in storage, and data that no metadata names: a crash has left them, and the source cannot read them either.
    inside.unneeded(&[
        "archive/metadata",
        "policy/metadata",
        "salt",
        "upgrading",
        "versions/",
    ]);
    Ok(())
}

/// Where the data of a version are, below the folder of version 2.
pub(super) fn version_path(salt: &[u8], name: &str, number: u64) -> String {
    let id = format!("{name}|{number}");
    let mut hash = hex::encode(Sha256::digest([salt, id.as_bytes()].concat()));
    hash.insert(3, '/');
    format!("versions/{hash}")
}

impl Secrets<'_, '_, '_> {
    /// Converts the secret whose metadata is at `path`. Returns whether it was imported.
    fn secret(&mut self, path: &str) -> Result<bool, Error> {
        let job = self.job;
        let stored = job.source.get(path)?.unwrap_or_default();
        let decoded = Metadata::decode(stored.as_slice());
        let name = decoded.as_ref().map_or(path, |it| it.name.as_str());
        let name = name.to_owned();
        let checked = job.attempt(&name, || {
            job.used(path);
            let metadata = decoded?;
            check_name(&name, MAX_NAME)?;
            if metadata.encoded_len() < stored.len() {
                job.changed(&name, "metadata fields that are not known were dropped");
            }
            let (first, kept) = (metadata.first(), metadata.versions.len());
            let history = metadata.history()?;
            if history.versions.len() > kept {
                job.changed(&name, "gaps in its history are shown as destroyed versions");
            }
            Ok((first, history))
        })?;
        let Some((first, mut history)) = checked else {
            return Ok(false);
        };
        for (number, version) in (first..=u64::MAX).zip(&mut history.versions) {
            version.destroyed = version.destroyed || !self.version(&name, number)?;
        }
        let attributed = job.attempt(&name, || {
            job.used(path);
            // The upgrade was interrupted after it had copied this secret.
            if self.not_upgraded.contains(name.as_str()) {
                job.used(&name);
            }
            job.run_once(async |cx: Cx<'_>| kv_history(cx, &name, history))
        })?;
        self.not_upgraded.remove(name.as_str());
        self.is_attributed |= attributed == Some(true);
        Ok(attributed.is_some())
    }

    /// Converts the data of a version. Returns whether it has any.
    fn version(&self, name: &str, number: u64) -> Result<bool, Error> {
        let job = self.job;
        let path = format!("{}{}", self.folder, version_path(&self.salt, name, number));
        let subject = format!("{name} (version {number})");
        let found = job.attempt(&subject, || {
            let Some(stored) = job.take(&path)? else {
                let reason = "the source has no data for it, so it is shown as destroyed";
                job.changed(&subject, reason);
                return Ok(false);
            };
            let data = Text::new(Data::decode(stored.as_slice())?.json);
            put(job, &subject, kv_version_data(name, number, data)?)?;
            Ok(true)
        })?;
        Ok(found == Some(true))
    }

    fn finish_upgrade(&self) -> Result<(), Error> {
        let (job, now_ms) = (self.job, self.job.context.now_ms);
        for &name in &self.not_upgraded {
            job.record(name, |data| {
                check_name(name, MAX_NAME)?;
                let data = Text::new(data.to_vec());
                put(job, name, kv_version_data(name, 1, data)?)?;
                let first = KvVersion {
                    created: now_ms,
                    ..KvVersion::default()
                };
                let history = KvHistory {
                    versions: vec![first],
                    current_version: 1,
                    oldest_version: 1,
                    created: now_ms,
                    updated: now_ms,
                    ..KvHistory::default()
                };
                job.run_once(async |cx: Cx<'_>| kv_history(cx, name, history))
            })?;
        }
        Ok(())
    }

    fn config(&self) -> Result<(), Error> {
        let job = self.job;
        let converted = job.attempt("config", || {
            let stored = job.take(&format!("{}config", self.folder))?;
            let stored = stored.unwrap_or_default();
            let config = Config::decode(stored.as_slice())?;
            if config.encoded_len() < stored.len() {
                return Err(Problem::new("it has settings that are not supported"));
            }
            self.write_config(&config)
        })?;
        if converted.is_some() {
            return Ok(());
        }
        // No version is pruned or overwritten unawares until the operator has decided.
        let strict = Config {
            max_versions: u32::MAX,
            cas_required: true,
            delete_version_after: None,
            metadata_cas_required: true,
        };
        job.attempt("config", || self.write_config(&strict))?;
        let reason = "writes without check-and-set are refused; write the mount's config again";
        job.note(Effect::Disabled, "config", reason);
        Ok(())
    }

    fn write_config(&self, config: &Config) -> Result<(), Problem> {
        let after = config.delete_version_after.map_or(0, |it| it.seconds);
        let mut request = Object::default();
        request.set("cas_required", config.cas_required);
        request.set("delete_version_after", format!("{after}s"));
        request.set("max_versions", config.max_versions);
        request.set("metadata_cas_required", config.metadata_cas_required);
        request.set("record_attribution", self.is_attributed);
        self.job.write("config", &request.finish()?).map(drop)
    }
}
