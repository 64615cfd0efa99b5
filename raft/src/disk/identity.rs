//! The cluster and node that a data directory belongs to: `node.json`.
//!
//! In: a data directory. Out: the cluster id, the Raft id and the node's name, which are chosen
//! when the node initializes or joins a cluster, and never change. The file also records the
//! [feature level](super::level), which may rise.
//!
//! Invariants
//! - One Raft id belongs to one data directory forever: a wiped directory gets a new id, because
//!   the other nodes rely on the votes and entries that were stored under the old id, which are
//!   gone.
//! - The file is replaced atomically: a temporary file is written, synced and renamed, and then the
//!   directory is synced.
//! - An unknown version is refused.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use crate::{
    disk::{keys, level::FEATURE_LEVELS},
    types::error::OpenError,
};

/// On-disk version of `node.json` at feature level 1.
const VERSION: u32 = 1;
/// The version that has a `feature_level`. Release 0.1.0 refuses it before it opens anything else.
const VERSION_WITH_LEVEL: u32 = 2;
const FILE: &str = "node.json";

/// The cluster and node that own a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftIdentity {
    /// The cluster, chosen at random when it was initialized.
    pub cluster_id: [u8; 16],
    /// This data directory's number in the cluster; never used twice.
    pub raft_id: u64,
    /// The operator's `node_id`.
    pub name: String,
}

/// Why `node.json` was not read or written.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The file or its directory cannot be read or written.
    #[error("cannot read or write `{}`", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// The file cannot be parsed.
    #[error(
        "`{}` is damaged, so the node and cluster that own this data are unknown. {}",
        path.display(),
        crate::types::error::REJOIN_ADVICE
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The parse error.
        #[source]
        source: serde_json::Error,
    },
    /// Written by a newer version.
    #[error(
        "`{}` has version {version}, which this version of strongroom does not support; run a \
         newer version",
        path.display()
    )]
    UnknownVersion {
        /// The file.
        path: PathBuf,
        /// The version in the file.
        version: u32,
    },
    /// Used at a feature level that this build does not support.
    #[error(
        "`{}` is at feature level {level}, and this version supports levels {} to {}; run a \
         newer version",
        path.display(),
        FEATURE_LEVELS.start(),
        FEATURE_LEVELS.end()
    )]
    UnsupportedLevel {
        /// The file.
        path: PathBuf,
        /// The level in it.
        level: u32,
    },
    /// The data directory is already owned by another node.
    #[error("`{}` already belongs to node `{name}`, which cannot be changed", path.display())]
    Taken {
        /// The file.
        path: PathBuf,
        /// The owner's node ID.
        name: String,
    },
}

/// Parsed first, so that a newer layout is reported by its version and not as a parse error.
#[derive(Deserialize)]
struct IdentityFileVersion {
    version: u32,
    feature_level: Option<u32>,
}

impl IdentityFileVersion {
    fn check(self, path: &Path) -> Result<(), IdentityError> {
        let path = path.to_owned();
        match (self.version, self.feature_level) {
            (_, Some(level)) if !FEATURE_LEVELS.contains(&level) => {
                Err(IdentityError::UnsupportedLevel { path, level })
            }
            (VERSION, None) | (VERSION_WITH_LEVEL, Some(_)) => Ok(()),
            (version, _) => Err(IdentityError::UnknownVersion { path, version }),
        }
    }
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct IdentityFile {
    version: u32,
    /// 32 hexadecimal digits.
    #[serde(with = "cluster_id")]
    cluster_id: [u8; 16],
    raft_id: u64,
    name: String,
    /// `None` at level 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    feature_level: Option<u32>,
}

impl IdentityFile {
    fn read(dir: &Path) -> Result<Self, IdentityError> {
        let path = dir.join(FILE);
        match fs::read(&path) {
            Ok(bytes) => Self::parse(&path, &bytes),
            Err(source) => Err(IdentityError::Io { path, source }),
        }
    }

    fn parse(path: &Path, bytes: &[u8]) -> Result<Self, IdentityError> {
        let damaged = |source| IdentityError::Damaged {
            path: path.to_owned(),
            source,
        };
        let versioned: IdentityFileVersion = serde_json::from_slice(bytes).map_err(damaged)?;
        versioned.check(path)?;
        serde_json::from_slice(bytes).map_err(damaged)
    }

    fn write(&self, dir: &Path) -> Result<(), IdentityError> {
        let path = dir.join(FILE);
        let versioned = IdentityFileVersion {
            version: self.version,
            feature_level: self.feature_level,
        };
        versioned.check(&path)?;
        let mut json =
            serde_json::to_vec_pretty(self).map_err(|source| IdentityError::Damaged {
                path: path.clone(),
                source,
            })?;
        json.push(b'\n');
        write_atomically(&path, &json).map_err(|source| IdentityError::Io { path, source })
    }

    fn level(&self) -> u32 {
        self.feature_level.unwrap_or(1)
    }

    /// Sets the feature level, which must be above 1.
    fn with_level(self, level: u32) -> Self {
        Self {
            version: VERSION_WITH_LEVEL,
            feature_level: Some(level),
            ..self
        }
    }
}

impl RaftIdentity {
    /// Checks that the log or database at `path` belongs to this node and has the supported layout.
    /// `format_value` is the [`keys::format_value`] that it has stored.
    pub(crate) fn check_owns(&self, path: &Path, format_value: &[u8]) -> Result<(), OpenError> {
        let Some((format, owner)) = format_value.split_first_chunk::<4>() else {
            return Err(OpenError::damaged(path, "its format key is malformed"));
        };
        let format = u32::from_be_bytes(*format);
        if format != keys::FORMAT {
            return Err(OpenError::UnknownFormat {
                path: path.to_owned(),
                format,
            });
        }
        let expected = keys::format_value(&self.cluster_id, self.raft_id);
        if expected.split_first_chunk::<4>().map(|(_, rest)| rest) != Some(owner) {
            return Err(OpenError::Foreign {
                path: path.to_owned(),
            });
        }
        Ok(())
    }

    /// The identity of data directory `dir`; `None` if it has none yet.
    ///
    /// # Errors
    /// `Damaged`, `UnknownVersion` or `UnsupportedLevel` when there is a file that cannot be used;
    /// `Io` otherwise.
    pub fn load(dir: &Path) -> Result<Option<Self>, IdentityError> {
        match IdentityFile::read(dir) {
            Ok(file) => Ok(Some(Self {
                cluster_id: file.cluster_id,
                raft_id: file.raft_id,
                name: file.name,
            })),
            Err(IdentityError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Writes the identity of data directory `dir`, durably. Writing the same identity again is not
    /// an error.
    ///
    /// # Errors
    /// `Taken` when the directory already has another identity; otherwise as
    /// [`RaftIdentity::load`].
    pub fn save(&self, dir: &Path) -> Result<(), IdentityError> {
        let path = dir.join(FILE);
        match Self::load(dir)? {
            Some(existing) if existing == *self => return Ok(()),
            Some(existing) => {
                return Err(IdentityError::Taken {
                    path,
                    name: existing.name,
                });
            }
            None => {}
        }
        self.rewrite(dir, 1)
    }

    /// Overwrites `node.json` whatever it contains, so that a running node can repair the file.
    /// `level` is the node's recorded feature level.
    ///
    /// # Errors
    /// `Io` when it cannot be written; `UnsupportedLevel` if this build cannot run at `level`.
    pub fn rewrite(&self, dir: &Path, level: u32) -> Result<(), IdentityError> {
        let file = IdentityFile {
            version: VERSION,
            cluster_id: self.cluster_id,
            raft_id: self.raft_id,
            name: self.name.clone(),
            feature_level: None,
        };
        if level > 1 {
            return file.with_level(level).write(dir);
        }
        file.write(dir)
    }
}

/// Durably records that data directory `dir` may hold data of feature level `level`. Returns the
/// level on record, which may be higher.
///
/// # Errors
/// `UnsupportedLevel` if this build cannot run at `level`; `Io` if `dir` has no identity or cannot
/// be written.
pub fn record_feature_level(dir: &Path, level: u32) -> Result<u32, IdentityError> {
    let file = IdentityFile::read(dir)?;
    if file.level() >= level {
        return Ok(file.level());
    }
    file.with_level(level).write(dir)?;
    Ok(level)
}

/// Replaces `path` with a file containing `bytes`. A crash leaves either the complete new file or
/// the previous state.
pub(crate) fn write_atomically(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temp_path = path.with_extension("tmp");
    let mut file = File::create(&temp_path)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&temp_path, path)?;
    // The rename itself is durable only once the directory is.
    match path.parent() {
        Some(parent) => File::open(parent)?.sync_all(),
        None => Ok(()),
    }
}

/// A cluster id as 32 lower-case hexadecimal digits.
pub(crate) fn cluster_id_hex(id: &[u8; 16]) -> String {
    use std::fmt::Write as _;
    id.iter().fold(String::with_capacity(32), |mut text, byte| {
        // Writing to a `String` cannot fail.
        let _ = write!(text, "{byte:02x}");
        text
    })
}

/// Parses the output of [`cluster_id_hex`]; returns `None` for anything else.
pub(crate) fn cluster_id_from_hex(text: &str) -> Option<[u8; 16]> {
    let well_formed = text.len() == 32
        && text
            .bytes()
            .all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b));
    if !well_formed {
        return None;
    }
    u128::from_str_radix(text, 16).ok().map(u128::to_be_bytes)
}

mod cluster_id {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub(super) fn serialize<S: Serializer>(id: &[u8; 16], s: S) -> Result<S::Ok, S::Error> {
        s.serialize_str(&super::cluster_id_hex(id))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<[u8; 16], D::Error> {
        let text = String::deserialize(d)?;
        super::cluster_id_from_hex(&text).ok_or_else(|| {
            D::Error::custom("the cluster ID must be 32 lowercase hexadecimal digits")
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn sample_identity() -> RaftIdentity {
        RaftIdentity {
            cluster_id: [0xab; 16],
            raft_id: 7,
            name: "node \"one\"".to_owned(),
        }
    }

    #[test]
    fn an_identity_is_written_once() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(RaftIdentity::load(dir.path()).unwrap(), None);
        sample_identity().save(dir.path()).unwrap();
        sample_identity().save(dir.path()).unwrap();
        assert_eq!(
            RaftIdentity::load(dir.path()).unwrap(),
            Some(sample_identity())
        );
        let other = RaftIdentity {
            raft_id: 8,
            ..sample_identity()
        };
        let error = other.save(dir.path()).unwrap_err();
        assert!(matches!(error, IdentityError::Taken { .. }), "{error}");
        assert_eq!(
            RaftIdentity::load(dir.path()).unwrap(),
            Some(sample_identity())
        );
    }

    #[test]
    fn a_malformed_file_or_unknown_version_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let id = "ab".repeat(16);
        for (text, want) in [
            (String::new(), "damaged"),
            ("{}".to_owned(), "damaged"),
            (r#"{"version":2,"anything":1}"#.to_owned(), "version 2"),
            (
                format!(r#"{{"version":1,"cluster_id":"{id}","raft_id":1}}"#),
                "damaged",
            ),
            (
                format!(r#"{{"version":1,"cluster_id":"{id}f","raft_id":1,"name":"a"}}"#),
                "damaged",
            ),
            (
                format!(r#"{{"version":1,"cluster_id":"{id}","raft_id":1,"name":"a","x":1}}"#),
                "damaged",
            ),
        ] {
            fs::write(dir.path().join(FILE), &text).unwrap();
            let error = RaftIdentity::load(dir.path()).unwrap_err().to_string();
            assert!(error.contains(want), "{text}: {error}");
        }
    }

    fn directory_with_identity() -> (tempfile::TempDir, RaftIdentity) {
        let dir = tempfile::tempdir().unwrap();
        let identity = RaftIdentity {
            cluster_id: [7; 16],
            raft_id: 3,
            name: "a".to_owned(),
        };
        identity.save(dir.path()).unwrap();
        (dir, identity)
    }

    fn text(dir: &Path) -> String {
        std::fs::read_to_string(dir.join("node.json")).unwrap()
    }

    #[test]
    fn the_level_rises_and_never_falls() {
        let (dir, identity) = directory_with_identity();
        let dir = dir.path();
        let first = text(dir);
        assert!(first.contains("\"version\": 1") && !first.contains("level"));
        assert_eq!(record_feature_level(dir, 1).unwrap(), 1);
        assert_eq!(text(dir), first);

        assert_eq!(record_feature_level(dir, 2).unwrap(), 2);
        let second = text(dir);
        assert!(second.contains("\"version\": 2"), "{second}");
        assert_eq!(RaftIdentity::load(dir).unwrap().as_ref(), Some(&identity));
        identity.save(dir).unwrap();
        assert_eq!(record_feature_level(dir, 1).unwrap(), 2);
        assert_eq!(text(dir), second);
    }

    #[test]
    fn an_unsupported_feature_level_is_neither_recorded_nor_loaded() {
        let (dir, _) = directory_with_identity();
        let dir = dir.path();
        let higher = FEATURE_LEVELS.end() + 1;
        record_feature_level(dir, 2).unwrap();
        let before = text(dir);
        assert!(record_feature_level(dir, higher).is_err());
        assert_eq!(text(dir), before);

        let newer = format!("\"more\": 0, \"feature_level\": {higher}");
        let newer = before.replace("\"feature_level\": 2", &newer);
        std::fs::write(dir.join("node.json"), newer).unwrap();
        let error = RaftIdentity::load(dir).unwrap_err();
        assert!(
            matches!(error, IdentityError::UnsupportedLevel { level, .. } if level == higher),
            "{error}"
        );
    }

    proptest! {
        #[test]
        fn a_cluster_id_round_trips_through_hex(id: [u8; 16]) {
            prop_assert_eq!(cluster_id_from_hex(&cluster_id_hex(&id)), Some(id));
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(IdentityFile::parse(Path::new("x"), &bytes).is_err());
        }
    }
}
