//! The feature level that a data directory has been used at.
//!
//! It is recorded in `node.json`, which every version reads before it opens the log or the state. So a version that is too old for
//! the directory exits without changing it.
//!
//! Invariant: the recorded level never falls, not even after a restore. The log may still hold entries of the higher level.

use std::{ops::RangeInclusive, path::Path};

use crate::disk::identity::{IdentityError, OnDisk};

/// The feature levels whose log entries, state and messages this build understands.
pub const FEATURE_LEVELS: RangeInclusive<u32> = 1..=3;

/// Durably records that data directory `dir` may hold data of feature level `level`. Returns the level on record, which may be higher.
///
/// # Errors
/// `UnsupportedLevel` if this build cannot run at `level`; `Io` if `dir` has no identity or cannot be written.
pub fn record_feature_level(dir: &Path, level: u32) -> Result<u32, IdentityError> {
    let file = OnDisk::read(dir)?;
    if file.level() >= level {
        return Ok(file.level());
    }
    file.at_level(level).write(dir)?;
    Ok(level)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Identity;

    fn directory() -> (tempfile::TempDir, Identity) {
        let dir = tempfile::tempdir().unwrap();
        let identity = Identity {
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
        let (dir, identity) = directory();
        let (dir, first) = (dir.path(), text(dir.path()));
        assert!(first.contains("\"version\": 1") && !first.contains("level"));
        assert_eq!(record_feature_level(dir, 1).unwrap(), 1);
        assert_eq!(text(dir), first);

        assert_eq!(record_feature_level(dir, 2).unwrap(), 2);
        let second = text(dir);
        assert!(second.contains("\"version\": 2"), "{second}");
        assert_eq!(Identity::load(dir).unwrap().as_ref(), Some(&identity));
        identity.save(dir).unwrap();
        assert_eq!(record_feature_level(dir, 1).unwrap(), 2);
        assert_eq!(text(dir), second);
    }

    #[test]
    fn a_higher_level_is_neither_recorded_nor_opened() {
        let (dir, _) = directory();
        let (dir, higher) = (dir.path(), FEATURE_LEVELS.end() + 1);
        record_feature_level(dir, 2).unwrap();
        let before = text(dir);
        assert!(record_feature_level(dir, higher).is_err());
        assert_eq!(text(dir), before);

        let newer = format!("\"more\": 0, \"feature_level\": {higher}");
        let newer = before.replace("\"feature_level\": 2", &newer);
        std::fs::write(dir.join("node.json"), newer).unwrap();
        let error = Identity::load(dir).unwrap_err();
        assert!(
            matches!(error, IdentityError::UnsupportedLevel { level, .. } if level == higher),
            "{error}"
        );
    }
}
