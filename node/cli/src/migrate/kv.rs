//! Key-value secrets.
//!
//! Invariants
//! - Versions keep their numbers, which clients pin. One that cannot be read is written empty and then destroyed.
//! - Each is written by check-and-set, so none is written twice.
//! - A secret whose versions at the target differ from the source's is left alone.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    Error, Migration,
    mounts::Mount,
    server::{Object, field, pick, walk},
    settings::{body, is_same},
};

const SETTINGS: [&str; 5] = [
    "cas_required",
    "custom_metadata",
    "delete_version_after",
    "max_versions",
    "metadata_cas_required",
];

#[derive(Default, Deserialize)]
#[serde(default)]
struct Version {
    deletion_time: String,
    destroyed: bool,
}

/// The versions of a secret at one server.
struct History {
    current: u64,
    versions: BTreeMap<u64, Version>,
}

impl History {
    fn of(metadata: &Object) -> Result<Self, Error> {
        Ok(Self {
            current: field(metadata, "current_version")?,
            versions: field(metadata, "versions")?,
        })
    }

    /// Whether the server has the data, deleted or not.
    fn keeps(&self, number: u64) -> bool {
        self.versions
            .get(&number)
            .is_some_and(|version| !version.destroyed)
    }
}

#[derive(Clone, Copy)]
struct Secret<'a> {
    mount: &'a str,
    name: &'a str,
}

impl Secret<'_> {
    fn at(self, endpoint: &str) -> String {
        format!("{}{endpoint}/{}", self.mount, self.name)
    }
}

impl Migration {
    pub(super) fn secrets(&mut self, mount: &Mount) -> Result<(), Error> {
        if !mount.is_versioned() {
            self.report_extra_secrets(&mount.path)?;
            self.each(&mount.path, |this, path| {
                let data = this.source.need(path)?;
                if this.target.read(path)?.as_ref() == Some(&data) {
                    return Ok(());
                }
                this.target.write(path, data)
            })?;
            return Ok(());
        }
        let mount = &mount.path;
        let (config, folder) = (format!("{mount}config"), format!("{mount}metadata/"));
        let is_configured = self.step(&config, |this| {
            let settings = this.source.need(&config)?;
            this.put(&config, settings)
        })?;
        if !is_configured {
            self.note(
                mount,
                "its secrets are not copied without its configuration",
            );
            return Ok(());
        }
        self.report_extra_secrets(&folder)?;
        self.each(&folder, |this, path| {
            let name = path.strip_prefix(&folder).unwrap_or(path);
            this.versioned(Secret { mount, name })
        })?;
        Ok(())
    }

    /// Secrets that only the target has are never deleted: it could hold the only copy.
    fn report_extra_secrets(&mut self, folder: &str) -> Result<(), Error> {
        if !self.is_resumed {
            return Ok(());
        }
        let target = walk(folder, |folder| self.target.list(folder))?;
        let source = walk(folder, |folder| self.source.list(folder))?;
        for path in target.paths.difference(&source.paths) {
            let mut unlisted = source.refused.iter();
            if !unlisted.any(|(folder, _)| path.starts_with(folder.as_str())) {
                self.note(
                    path,
                    "only the target has it: delete it if it was deleted on the source",
                );
            }
        }
        Ok(())
    }

    fn versioned(&mut self, secret: Secret<'_>) -> Result<(), Error> {
        let path = secret.at("metadata");
        let metadata = self.source.need(&path)?;
        let source = History::of(&metadata)?;
        let target = History::of(&self.target.read(&path)?.unwrap_or_default())?;
        for (endpoint, number) in self.compare(secret, &source, &target)? {
            self.target
                .write(&secret.at(endpoint), json!({"versions": [number]}))?;
        }
        let settings = pick(&metadata, &SETTINGS);
        if target.current < source.current {
            // The source has more versions than it says, if the limit was lowered after the last write.
            let mut roomy = settings.clone();
            roomy.insert("max_versions".to_owned(), source.versions.len().into());
            self.describe(&path, &roomy)?;
        }
        for before in target.current..source.current {
            let number = before + 1;
            let data = self.original(secret, &source, number)?;
            let is_gone = data.is_none();
            self.target.write(
                &secret.at("data"),
                json!({"data": data.unwrap_or(json!({})), "options": {"cas": before}}),
            )?;
            if is_gone {
                self.target
                    .write(&secret.at("destroy"), json!({"versions": [number]}))?;
                self.note_deleted(secret, &source, number);
            }
        }
        self.describe(&path, &settings)
    }

    /// Checks the versions that the target has already; gives those to `delete` or `destroy`, as the source has since.
    fn compare(
        &mut self,
        secret: Secret<'_>,
        source: &History,
        target: &History,
    ) -> Result<Vec<(&'static str, u64)>, Error> {
        let differs = || {
            Error::Refused("the target has other versions: delete the secret's metadata there to have it copied again".to_owned())
        };
        if target.current > source.current {
            return Err(differs());
        }
        let mut changes = Vec::new();
        for &number in target.versions.keys() {
            let original = self.original(secret, source, number)?;
            let copy = self.target.version(&secret.at("data"), number)?;
            if original.is_some() {
                if original != copy {
                    return Err(differs());
                }
            } else if !target.keeps(number) {
                self.note_deleted(secret, source, number);
            } else if !source.keeps(number) || copy == Some(json!({})) {
                // An empty one stands for what could not be read, in a run that was cut off.
                changes.push(("destroy", number));
                self.note_deleted(secret, source, number);
            } else if copy.is_some() {
                changes.push(("delete", number));
            }
        }
        Ok(changes)
    }

    /// The data of a version at the source, if they can be read.
    fn original(
        &mut self,
        secret: Secret<'_>,
        source: &History,
        number: u64,
    ) -> Result<Option<Value>, Error> {
        let Some(version) = source
            .versions
            .get(&number)
            .filter(|version| !version.destroyed)
        else {
            return Ok(None);
        };
        let data = self.source.version(&secret.at("data"), number)?;
        match (&data, version.deletion_time.as_str()) {
            (None, "") => {
                return Err(Error::Refused(
                    "it changed while it was read: run again with -resume".to_owned(),
                ));
            }
            (Some(_), "") | (None, _) => {}
            (Some(_), time) => self.note(
                &secret.at("metadata"),
                &format!("version {number} was scheduled for deletion at {time}: its timer restarts on the target"),
            ),
        }
        Ok(data)
    }

    fn note_deleted(&mut self, secret: Secret<'_>, source: &History, number: u64) {
        if source.keeps(number) {
            self.note(&secret.at("metadata"), &format!("version {number} is deleted and cannot be read: it cannot be undeleted at the target"));
        }
    }

    /// Sets a secret's settings.
    fn describe(&mut self, path: &str, settings: &Object) -> Result<(), Error> {
        let there = self.target.read(path)?.unwrap_or_default();
        if !there.is_empty() && is_same(settings, &there) {
            return Ok(());
        }
        let mut sent = body(settings, &there);
        sent.insert(
            "metadata_cas".to_owned(),
            field::<u64>(&there, "current_metadata_version")?.into(),
        );
        self.target.write(path, sent)
    }
}
