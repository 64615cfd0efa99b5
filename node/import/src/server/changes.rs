//! Decides whether two passes agree.
//!
//! A source without clients still removes the tokens, leases and secret IDs that expire. That is no
//! disagreement, and the copy has the later state.

use serde_json::{Map, Value};
use strongroom_kit::{ZeroizingVec, fields::wipe};

use super::{copy::SourceCopy, mount_index::MountIndex};
use crate::{
    ImportError,
    source::{SpoolLocation, json_record::JsonRecord, unneeded::local_path},
};

const TOKENS_PREFIX: &str = "sys/token/id/";
const LEASES_PREFIX: &str = "sys/expire/id/";

/// A record that differs between two passes. A location is `None` if the pass did not find it.
pub(super) struct RecordChange {
    pub(super) path: Box<str>,
    pub(super) old: Option<SpoolLocation>,
    pub(super) new: Option<SpoolLocation>,
}

#[derive(Default)]
pub(super) struct PassDifference {
    /// The records whose change is not explained by an expiry, sorted.
    pub(super) changed_paths: Vec<Box<str>>,
    /// The tokens that the later pass did not find, with their earlier records.
    deleted_tokens: Vec<(Box<str>, SpoolLocation)>,
}

impl PassDifference {
    pub(super) fn new(
        changes: Vec<RecordChange>,
        copy: &mut SourceCopy,
    ) -> Result<Self, ImportError> {
        let mounts = MountIndex::read(copy)?;
        let mut difference = Self::default();
        for RecordChange { path, old, new } in changes {
            let is_expiry = match (old, new) {
                (None, _) => false,
                (Some(_), None) => ends_with_credential(&path, &mounts),
                (Some(old), Some(new)) => {
                    is_being_revoked(local_path(&path), &copy.value(old)?, &copy.value(new)?)
                }
            };
            if !is_expiry {
                difference.changed_paths.push(path);
            } else if let (Some(old), None) = (old, new)
                && local_path(&path).starts_with(TOKENS_PREFIX)
            {
                difference.deleted_tokens.push((path, old));
            }
        }
        difference.changed_paths.sort_unstable();
        Ok(difference)
    }

    /// Puts the deleted tokens back, marked as revoked. The pass may have read a child before the
    /// source revoked it together with its parent, and that child must not become an orphan.
    pub(super) fn keep_ended_tokens(self, copy: &mut SourceCopy) -> Result<(), ImportError> {
        for (path, location) in self.deleted_tokens {
            let parsed = serde_json::from_slice::<Map<String, Value>>(&copy.value(location)?);
            let mut token = parsed.unwrap_or_default();
            token.insert("num_uses".to_owned(), Value::from(-1));
            let mut token = Value::Object(token);
            copy.put(&path, &ZeroizingVec::new(token.to_string().into_bytes()))?;
            wipe(&mut token);
        }
        Ok(())
    }
}

/// Whether the source deletes the record at `path` when a token, a lease or a secret ID ends.
fn ends_with_credential(path: &str, mounts: &MountIndex) -> bool {
    let Some((mount, rest)) = mounts.find(path) else {
        let path = local_path(path);
        return path.starts_with(TOKENS_PREFIX) || path.starts_with("sys/expire/");
    };
    matches!(
        (mount.kind(), rest.split('/').next()),
        ("cubbyhole", _)
            | ("ssh", Some("otp"))
            | (
                "approle",
                Some("secret_id" | "secret_id_local" | "accessor" | "accessor_local")
            )
    )
}

/// Whether the change of the record at `path`, which is relative to its namespace, is a step in the
/// revocation of a token or a lease.
fn is_being_revoked(path: &str, old: &[u8], new: &[u8]) -> bool {
    let [mut old, mut new] = [old, new].map(|value| JsonRecord::parse(value).unwrap_or_default());
    if path.starts_with(TOKENS_PREFIX) {
        return new.take::<i64>("num_uses").is_ok_and(|uses| uses < 0);
    }
    // The source ends a token's leases by moving their expiry, and notes a failed revocation in them.
    path.starts_with(LEASES_PREFIX)
        && matches!(
            (old.take_unix_ms("expire_time"), new.take_unix_ms("expire_time")),
            (Ok(old_ms), Ok(new_ms)) if new_ms <= old_ms
        )
}
