//! The entries of the plugin catalog.

use std::path::{Component, Path};

use serde::{Deserialize, Serialize};
use strongroom_kit::{Failure, StoredRecord, table::is_generic_name};

const MAX_NAME_BYTES: usize = 128;
/// The limit on a command with its arguments and environment, as JSON. The launcher gets them in
/// one environment variable, which Linux limits to 128 KiB.
const MAX_COMMAND_BYTES: usize = 96 << 10;

/// What a plugin provides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PluginType {
    /// An auth method.
    Auth,
    /// A driver for the database secrets engine.
    Database,
    /// A secrets engine.
    Secret,
}

impl PluginType {
    /// All types, in Vault's order.
    pub const ALL: [Self; 3] = [Self::Auth, Self::Database, Self::Secret];

    /// The name in the API.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Auth => "auth",
            Self::Database => "database",
            Self::Secret => "secret",
        }
    }

    /// The inverse of [`PluginType::as_str`].
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.as_str() == name)
    }
}

/// One version of a registered plugin.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CatalogEntry {
    /// The name by which mounts and database connections refer to it.
    pub name: String,
    /// What it provides.
    #[serde(rename = "type")]
    pub kind: PluginType,
    /// A [canonical version](canonical_version), or empty.
    pub version: String,
    /// Its file, relative to `plugin_directory`.
    pub command: String,
    /// The arguments of the command.
    pub args: Vec<String>,
    /// Environment variables as `KEY=VALUE`. They may hold secrets.
    pub env: Vec<String>,
    /// The SHA-256 of its file, in lower-case hex.
    pub sha256: String,
}

impl std::fmt::Debug for CatalogEntry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.label())
    }
}

impl StoredRecord for CatalogEntry {
    const FOLDER: &str = "plugins";
    const WRAPPED: bool = true;
}

impl CatalogEntry {
    /// The name of an entry's record: `TYPE/NAME/VERSION`, with `-` for no version.
    #[must_use]
    pub fn name_for(kind: PluginType, name: &str, version: &str) -> String {
        let version = if version.is_empty() { "-" } else { version };
        format!("{}/{name}/{version}", kind.as_str())
    }

    /// The name of this entry's record.
    #[must_use]
    pub fn record_name(&self) -> String {
        Self::name_for(self.kind, &self.name, &self.version)
    }

    /// Names the entry in messages: `secret/name v1.2.3`.
    #[must_use]
    pub fn label(&self) -> String {
        let label = format!("{}/{} {}", self.kind.as_str(), self.name, self.version);
        label.trim_end().to_owned()
    }

    /// Whether a plugin may have this name. Such a name needs no escaping in JSON or in a path.
    #[must_use]
    pub fn is_valid_name(name: &str) -> bool {
        is_generic_name(name) && name.len() <= MAX_NAME_BYTES
    }

    /// The newest of some versions of a plugin.
    pub fn newest_version<'v>(versions: impl Iterator<Item = &'v str>) -> Option<&'v str> {
        versions.max_by_key(|version| semver::Version::parse(version.trim_start_matches('v')).ok())
    }

    /// Checks all fields, without reading the plugin's file.
    pub fn validate(&self) -> Result<(), Failure> {
        let is_plain = |part| matches!(part, Component::Normal(_) | Component::CurDir);
        let is_variable = |text: &String| text.split_once('=').is_some_and(|it| !it.0.is_empty());
        let is_hex = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        let mut texts = self.args.iter().chain(&self.env).chain([&self.command]);
        let size = serde_json::to_vec(&(&self.command, &self.args, &self.env));

        let problem = if !Self::is_valid_name(&self.name) {
            "a plugin's name consists of at most 128 letters, digits, `_`, `-` and `.`"
        } else if canonical_version(&self.version)? != self.version
            || self.version.contains("+builtin")
        {
            "the version must be a semantic version such as v1.2.3, without `+builtin`"
        } else if self.command.is_empty() || !Path::new(&self.command).components().all(is_plain) {
            "the command must be a relative path inside plugin_directory, without `..`"
        } else if self.sha256.len() != 64 || !self.sha256.bytes().all(is_hex) {
            "sha256 must be 64 hexadecimal digits"
        } else if !self.env.iter().all(is_variable) {
            "each entry of env must have the form KEY=VALUE"
        } else if texts.any(|text| text.contains('\0')) {
            "command, args and env must not contain a NUL character"
        } else if !size.is_ok_and(|json| json.len() <= MAX_COMMAND_BYTES) {
            "command, args and env must not exceed 96 KiB in total"
        } else {
            return Ok(());
        };
        Err(Failure::bad_request(problem))
    }
}

/// Returns a version as the catalog stores it: `1.2` becomes `v1.2.0`. Empty stays empty.
pub fn canonical_version(text: &str) -> Result<String, Failure> {
    if text.is_empty() {
        return Ok(String::new());
    }
    let bare = text.strip_prefix('v').unwrap_or(text);
    let suffix_at = bare.find(['-', '+']).unwrap_or(bare.len());
    let (numbers, suffix) = bare.split_at(suffix_at);
    let padding = ".0".repeat(2_usize.saturating_sub(numbers.matches('.').count()));
    match semver::Version::parse(&format!("{numbers}{padding}{suffix}")) {
        Ok(version) if text.len() <= MAX_NAME_BYTES => Ok(format!("v{version}")),
        Ok(_) | Err(_) => Err(Failure::BadRequest(format!(
            "version {text:?} is not a valid semantic version"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_canonical_and_ordered_by_their_numbers() {
        for (text, wanted) in [
            ("", Some("")),
            ("1", Some("v1.0.0")),
            ("v1.2", Some("v1.2.0")),
            ("1.2-rc.1+ent", Some("v1.2.0-rc.1+ent")),
            ("latest", None),
            ("1.2.3/../x", None),
        ] {
            assert_eq!(canonical_version(text).ok().as_deref(), wanted, "{text}");
        }
        let versions = ["v1.9.0", "v1.10.0", "v1.10.0-rc1"].into_iter();
        assert_eq!(CatalogEntry::newest_version(versions), Some("v1.10.0"));
    }

    #[test]
    fn an_entry_cannot_leave_the_directory_or_break_a_response() {
        let valid = CatalogEntry {
            name: "my-plugin".to_owned(),
            kind: PluginType::Secret,
            version: "v1.0.0".to_owned(),
            command: "folder/plugin".to_owned(),
            args: vec!["-x".to_owned()],
            env: vec!["A=b=c".to_owned()],
            sha256: "ab".repeat(32),
        };
        assert_eq!(valid.validate(), Ok(()));
        let changes: [fn(&mut CatalogEntry); 8] = [
            |entry| entry.name = "a\"b".to_owned(),
            |entry| entry.version = "1.0".to_owned(),
            |entry| entry.version = "v1.0.0+builtin".to_owned(),
            |entry| entry.command = "../plugin".to_owned(),
            |entry| entry.command = "/bin/sh".to_owned(),
            |entry| entry.sha256.truncate(62),
            |entry| entry.env = vec!["A".to_owned()],
            |entry| entry.args = vec!["x".repeat(MAX_COMMAND_BYTES)],
        ];
        for (number, change) in changes.into_iter().enumerate() {
            let mut entry = valid.clone();
            change(&mut entry);
            assert!(entry.validate().is_err(), "change {number}");
        }
    }
}
