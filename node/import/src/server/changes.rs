//! Decides whether two passes agree.
//!
//! A source without clients still removes the tokens, leases and secret IDs that expire. That is no
//! disagreement, and the copy has the later state. A revocation is one, because it shows that a
//! client is active, which may also have revoked something that the pass had already read.

use std::collections::HashMap;

use serde_json::{Map, Value};
use sha2::{Digest as _, Sha256};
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
    /// `now_ms` is the source's time after the later pass.
    pub(super) fn new(
        changes: Vec<RecordChange>,
        copy: &mut SourceCopy,
        now_ms: u64,
    ) -> Result<Self, ImportError> {
        let mut difference = Self::default();
        if changes.is_empty() {
            return Ok(difference);
        }
        let expiries = Expiries::read(&changes, copy, now_ms)?;
        for RecordChange { path, old, new } in changes {
            let Some(old) = old else {
                difference.changed_paths.push(path);
                continue;
            };
            let new_record = new.map(|location| read_json(copy, location)).transpose()?;
            if !expiries.explain(&path, read_json(copy, old)?, new_record) {
                difference.changed_paths.push(path.clone());
            }
            if new.is_none() && local_path(&path).starts_with(TOKENS_PREFIX) {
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

fn read_json(copy: &mut SourceCopy, location: SpoolLocation) -> Result<JsonRecord, ImportError> {
    Ok(JsonRecord::parse(&copy.value(location)?).unwrap_or_default())
}

/// The SHA-256 of a token's ID.
type TokenDigest = [u8; 32];

/// The digest of the token in a field of `record`, unless that is empty.
fn token_digest(record: &JsonRecord, field: &str) -> Option<TokenDigest> {
    let id = record.peek(field)?.as_str().filter(|id| !id.is_empty())?;
    Some(Sha256::digest(id).into())
}

/// What was due to expire by the end of the later pass, according to the earlier one.
struct Expiries {
    now_ms: u64,
    mounts: MountIndex,
    /// The parent of each token.
    parents: HashMap<TokenDigest, Option<TokenDigest>>,
    /// Whether each token's own TTL has ended. A token that never expires is not due.
    is_due: HashMap<TokenDigest, bool>,
}

impl Expiries {
    fn read(
        changes: &[RecordChange],
        copy: &mut SourceCopy,
        now_ms: u64,
    ) -> Result<Self, ImportError> {
        let mut expiries = Self {
            now_ms,
            mounts: MountIndex::read(copy)?,
            parents: HashMap::new(),
            is_due: HashMap::new(),
        };
        let is_wanted = |path: &str| {
            let path = local_path(path);
            path.starts_with(TOKENS_PREFIX) || path.starts_with(LEASES_PREFIX)
        };
        // The earlier version of a record comes last, and replaces the later one.
        let changed = changes.iter().filter(|change| is_wanted(&change.path));
        let earlier = changed.filter_map(|change| Some((change.path.clone(), change.old?)));
        for (path, location) in copy.select(is_wanted).into_iter().chain(earlier) {
            let mut record = read_json(copy, location)?;
            if local_path(&path).starts_with(TOKENS_PREFIX) {
                let Some(token) = token_digest(&record, "id") else {
                    continue;
                };
                expiries
                    .parents
                    .insert(token, token_digest(&record, "parent"));
                if record.take_seconds("ttl") == Ok(0) {
                    expiries.is_due.entry(token).or_insert(false);
                }
            } else if let Some(token) = record
                .peek("auth")
                .and(token_digest(&record, "client_token"))
            {
                let is_due = expiries.has_passed(&mut record, "expire_time");
                expiries.is_due.insert(token, is_due);
            }
        }
        Ok(expiries)
    }

    fn has_passed(&self, record: &mut JsonRecord, field: &str) -> bool {
        record
            .take_unix_ms(field)
            .is_ok_and(|ms| ms != 0 && ms <= self.now_ms)
    }

    /// Whether the token or one of its ancestors has expired. One whose record or lease was already
    /// gone in the earlier pass counts as expired.
    fn has_ended(&self, token: Option<TokenDigest>) -> bool {
        let parent = |token: &TokenDigest| self.parents.get(token).copied().flatten();
        let mut ancestry = std::iter::successors(token, parent).take(self.parents.len() + 1);
        ancestry.any(|token| {
            !self.parents.contains_key(&token) || self.is_due.get(&token) != Some(&false)
        })
    }

    /// Whether an expiry explains the change of the record at `path`. `new` is `None` if the record
    /// was deleted.
    fn explain(&self, path: &str, mut old: JsonRecord, new: Option<JsonRecord>) -> bool {
        if let Some((mount, rest)) = self.mounts.find(path) {
            return new.is_none()
                && match (mount.kind(), rest.split('/').next()) {
                    ("approle", Some("secret_id" | "secret_id_local")) => {
                        self.has_passed(&mut old, "expiration_time")
                    }
                    // These end with a secret ID, a token or a lease, whose own record is judged.
                    ("approle", Some("accessor" | "accessor_local"))
                    | ("cubbyhole", _)
                    | ("ssh", Some("otp")) => true,
                    _ => false,
                };
        }
        let path = local_path(path);
        if path.starts_with(TOKENS_PREFIX) {
            // The source marks a token before it revokes it.
            let is_marked =
                |mut new: JsonRecord| new.take::<i64>("num_uses").is_ok_and(|uses| uses < 0);
            new.is_none_or(is_marked) && self.has_ended(token_digest(&old, "id"))
        } else if path.starts_with(LEASES_PREFIX) {
            // It ends a token's leases by moving their expiry, and notes a failed revocation in them.
            new.is_none_or(|mut new| self.has_passed(&mut new, "expire_time"))
                && (self.has_passed(&mut old, "expire_time")
                    || self.has_ended(token_digest(&old, "client_token")))
        } else {
            new.is_none() && path.starts_with("sys/expire/token/")
        }
    }
}
