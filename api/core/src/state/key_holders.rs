//! The stored record of who holds the shares of the recovery or unseal key, with a *verifier* for
//! each share: its HMAC.
//!
//! Shares are *enrolled* when they are issued. Older ones enroll in a *ceremony*, an operation that
//! a threshold of shares authorizes. Those shares determine the share at each of the 255
//! coordinates, but not which coordinates were issued, so all get a verifier.
//!
//! Invariants
//! - A verifier covers a whole share, which has 256 unknown bits even for the holders of all other
//!   shares below the threshold. No part of a share is stored, not even its coordinate.
//! - The record names the key that it describes. Every key is split once, so a record of the
//!   current key describes the current shares, and any other is ignored.

use std::{collections::BTreeSet, time::Instant};

use serde::{Deserialize, Serialize};
use strongroom_kit::{Failure, Feature, StoredRecord, printable, time::format_timestamp};
use strongroom_responses::key_holders::{KeyHolderResponse, KeyHoldersResponse};
use zeroize::Zeroizing;

use crate::{
    ports::{Barrier, Precondition, RequestId, ShamirConfig},
    storage::{Batch, Layer, Storage, StorageError},
};

pub(crate) const PATH: &str = "sys/key-holders";
/// Changing either makes all stored records useless.
const SHARE_HMAC_PURPOSE: &str = "key-holder-share";
const KEY_HMAC_PURPOSE: &str = "key-holder-key";
/// In place of a token's display name.
const VERIFIED_BY_CEREMONY: &str = "ceremony";
const MAX_NAME_CHARS: usize = 64;
const YEAR_MS: u64 = 365 * 86_400_000;

/// The HMAC of a share or of a key's digest, in hexadecimal.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Verifier(String);

impl Verifier {
    pub(crate) fn of_share(barrier: &dyn Barrier, share: &[u8]) -> Self {
        Self(hex::encode(barrier.hmac(SHARE_HMAC_PURPOSE, share)))
    }

    pub(crate) fn of_shares(barrier: &dyn Barrier, shares: &[Zeroizing<Vec<u8>>]) -> Vec<Self> {
        let shares = shares.iter();
        shares.map(|share| Self::of_share(barrier, share)).collect()
    }

    pub(crate) fn of_key(barrier: &dyn Barrier, key_digest: &[u8; 32]) -> Self {
        Self(hex::encode(barrier.hmac(KEY_HMAC_PURPOSE, key_digest)))
    }
}

/// The shares of one key.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct KeyHolders {
    pub(crate) key: Verifier,
    /// `None` if a ceremony has enrolled the shares.
    issued_ms: Option<u64>,
    holders: Vec<KeyHolder>,
    /// The shares that a ceremony has derived, and that nobody has presented yet.
    derived: BTreeSet<Verifier>,
}

impl StoredRecord for KeyHolders {
    const FOLDER: &str = "key-holders";
}

#[derive(Clone, Serialize, Deserialize)]
struct KeyHolder {
    share: Verifier,
    name: String,
    verified_ms: Option<u64>,
    verified_by: String,
}

impl KeyHolder {
    fn new(share: Verifier, name: String) -> Self {
        Self {
            share,
            name,
            verified_ms: None,
            verified_by: String::new(),
        }
    }

    fn to_response(&self, index: usize) -> KeyHolderResponse {
        KeyHolderResponse {
            share: index + 1,
            name: self.name.clone(),
            verify_time: self.verified_ms.and_then(format_timestamp),
            verified_by: self.verified_by.clone(),
        }
    }
}

impl KeyHolders {
    /// The record of new shares. `names` has one for each, or none.
    pub(crate) fn issued(
        key: Verifier,
        shares: Vec<Verifier>,
        names: &[String],
        now_ms: u64,
    ) -> Self {
        let mut names = names.iter().cloned();
        let holder = |share| KeyHolder::new(share, names.next().unwrap_or_default());
        Self {
            key,
            issued_ms: Some(now_ms),
            holders: shares.into_iter().map(holder).collect(),
            derived: BTreeSet::new(),
        }
    }

    /// The record after a ceremony in which `presented` have reconstructed `key`, and imply
    /// `derived`.
    ///
    /// Two holders can alter their shares so that the errors cancel, which yields the right key but
    /// wrong derived shares. So a ceremony that contradicts derived shares replaces them, and none
    /// replaces issued ones.
    pub(crate) fn after_ceremony(
        stored: Option<Self>,
        key: Verifier,
        presented: &[Verifier],
        derived: Vec<Verifier>,
        now_ms: u64,
    ) -> Self {
        let mut record = stored.filter(|it| it.key == key).unwrap_or(Self {
            key,
            issued_ms: None,
            holders: Vec::new(),
            derived: BTreeSet::new(),
        });
        if record.issued_ms.is_none() {
            record.derived = derived.into_iter().collect();
            record.holders.retain(|it| record.derived.remove(&it.share));
        }
        record.mark_presented(presented, now_ms);
        record
    }

    /// Records that `shares` took part in a successful ceremony.
    pub(crate) fn mark_presented(&mut self, shares: &[Verifier], now_ms: u64) {
        for share in shares {
            self.mark_verified(share, None, VERIFIED_BY_CEREMONY, now_ms);
        }
    }

    /// Records the verification of `share`, and its holder's `name`. Ignores a wrong share.
    pub(crate) fn mark_verified(
        &mut self,
        share: &Verifier,
        name: Option<&str>,
        verified_by: &str,
        now_ms: u64,
    ) {
        if let Some(share) = self.derived.take(share) {
            self.holders.push(KeyHolder::new(share, String::new()));
        }
        let Some(holder) = self.holders.iter_mut().find(|it| it.share == *share) else {
            return;
        };
        holder.verified_ms = Some(now_ms);
        let verified_by: String = verified_by.chars().take(MAX_NAME_CHARS).collect();
        holder.verified_by = printable::line(&verified_by);
        if let Some(name) = name {
            name.clone_into(&mut holder.name);
        }
    }

    pub(crate) fn has_name(&self, name: &str) -> bool {
        self.holders.iter().any(|holder| holder.name == name)
    }

    pub(crate) fn is_valid(&self, share: &Verifier) -> bool {
        self.derived.contains(share) || self.holder(share).is_some()
    }

    /// `None` for a wrong share, and for a derived one that was never presented.
    pub(crate) fn holder(&self, share: &Verifier) -> Option<KeyHolderResponse> {
        let mut holders = self.holders.iter().enumerate();
        let (index, holder) = holders.find(|(_, it)| it.share == *share)?;
        Some(holder.to_response(index))
    }

    /// The status of a key with this `record`. A new share has a year until it must be verified.
    pub(crate) fn status(
        record: Option<&Self>,
        ShamirConfig { shares, threshold }: ShamirConfig,
        now_ms: u64,
    ) -> KeyHoldersResponse {
        let Some(record) = record else {
            return KeyHoldersResponse {
                shares,
                threshold,
                ..KeyHoldersResponse::default()
            };
        };
        let holders = record.holders.iter();
        let last_seen = holders
            .clone()
            .map(|it| it.verified_ms.or(record.issued_ms));
        let mut last_seen: Vec<u64> = last_seen.flatten().collect();
        last_seen.sort_unstable();
        let oldest_needed = last_seen.iter().rev().take(threshold.into()).min();
        let due_ms = oldest_needed.map(|ms| ms.saturating_add(YEAR_MS));
        let verified = holders.clone().filter_map(|it| it.verified_ms);
        let verified = verified.filter(|ms| now_ms <= ms.saturating_add(YEAR_MS));
        let holders = holders.enumerate();
        KeyHoldersResponse {
            shares,
            threshold,
            enrolled: true,
            issue_time: record.issued_ms.and_then(format_timestamp),
            verified: verified.count(),
            due_time: due_ms.and_then(format_timestamp),
            overdue: due_ms.is_none_or(|due_ms| now_ms > due_ms),
            holders: holders.map(|(index, it)| it.to_response(index)).collect(),
        }
    }

    /// The stored record, which may be of another key, and the precondition that it is unchanged.
    pub(crate) async fn load(
        storage: &Storage,
    ) -> Result<(Option<Self>, Precondition), StorageError> {
        let Some(entry) = storage.get(PATH, Layer::Barrier).await? else {
            return Ok((None, Precondition::Absent));
        };
        let record = entry.to_record("key holders")?;
        Ok((Some(record), Precondition::ModIndex(entry.mod_index)))
    }

    pub(crate) fn put(&self, batch: &mut Batch) -> Result<(), StorageError> {
        let json = serde_json::to_vec(self).map_err(|_| StorageError::Malformed("key holders"))?;
        batch.put(PATH, json, Layer::Barrier);
        Ok(())
    }

    /// Stores the record if the stored one is `unchanged`. No client can make it smaller, so it is
    /// exempt from `max_entry_size`.
    pub(crate) async fn commit(
        &self,
        storage: &Storage,
        unchanged: Precondition,
        deadline: Instant,
    ) -> Result<(), StorageError> {
        let mut batch = Batch::default();
        self.put(batch.check(PATH, unchanged))?;
        let id = RequestId::random();
        storage.commit_maintenance(batch, &id, deadline).await?;
        Ok(())
    }
}

/// Validates the field `key_holders` of a request for `shares` new shares.
pub(crate) fn parse_names(
    names: &[String],
    shares: usize,
    feature_level: u32,
) -> Result<Vec<String>, Failure> {
    Feature::KeyHolders.require_for("key_holders", !names.is_empty(), feature_level)?;
    if !names.is_empty() && names.len() != shares {
        return Err(Failure::BadRequest(format!(
            "key_holders needs one name for each of the {shares} shares, and has {}",
            names.len()
        )));
    }
    let names = names.iter();
    names.map(|it| Ok(parse_name(it)?.to_owned())).collect()
}

/// Validates a holder's name, and trims it. An error never quotes it, and a share is refused
/// because names are listed and audited in plaintext.
pub(crate) fn parse_name(name: &str) -> Result<&str, Failure> {
    let name = name.trim();
    let is_share = |bytes: &[u8]| matches!(bytes.len(), 32 | 33);
    let problem = if name.is_empty() {
        "is empty"
    } else if name.chars().count() > MAX_NAME_CHARS {
        &format!("has more than {MAX_NAME_CHARS} characters")
    } else if name.chars().any(printable::needs_escape) {
        "has a control character or an invisible one"
    } else if hex::decode(name).is_ok_and(|it| is_share(&it))
        || strongroom_kit::encoding::base64(name).is_ok_and(|it| is_share(&it))
    {
        "looks like a key share"
    } else {
        return Ok(name);
    };
    Err(Failure::BadRequest(format!(
        "the name of a key holder {problem}"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TWO_OF_THREE: ShamirConfig = ShamirConfig {
        shares: 3,
        threshold: 2,
    };

    fn verifiers(letters: &str) -> Vec<Verifier> {
        letters.chars().map(|it| Verifier(it.into())).collect()
    }

    fn key(name: &str) -> Verifier {
        Verifier(name.to_owned())
    }

    fn valid(record: &KeyHolders) -> String {
        let all = verifiers("abcdwxyz").into_iter();
        let valid = all.filter(|it| record.is_valid(it));
        valid.map(|it| it.0).collect()
    }

    #[test]
    fn a_ceremony_replaces_derived_shares_and_another_keys_but_not_issued_ones() {
        let issued = KeyHolders::issued(key("1"), verifiers("abc"), &[], 0);
        let ceremony = |stored: Option<&KeyHolders>, name, presented, all| {
            let presented = verifiers(presented);
            KeyHolders::after_ceremony(stored.cloned(), key(name), &presented, verifiers(all), 0)
        };
        assert_eq!(valid(&ceremony(Some(&issued), "1", "wx", "wxyz")), "abc");
        assert_eq!(valid(&ceremony(Some(&issued), "2", "wx", "wxyz")), "wxyz");

        let mut misled = ceremony(None, "1", "wa", "wxya");
        misled.mark_verified(&key("a"), Some("auditor"), "", 0);
        let repaired = ceremony(Some(&misled), "1", "bc", "abcd");
        assert_eq!(valid(&repaired), "abcd");
        assert_eq!(repaired.holder(&key("a")).unwrap().name, "auditor");
        assert_eq!((repaired.holders.len(), repaired.derived.len()), (3, 1));
    }

    #[test]
    fn shares_are_overdue_a_year_after_the_oldest_of_the_newest_threshold() {
        for (verified, due_ms) in [
            (vec![], 10),
            (vec![("a", 50)], 10),
            (vec![("a", 50), ("a", 60), ("x", 70)], 10),
            (vec![("a", 50), ("c", 30)], 30),
            (vec![("a", 50), ("c", 30), ("b", 40)], 40),
        ] {
            let mut record = KeyHolders::issued(key("1"), verifiers("abc"), &[], 10);
            for (share, now_ms) in verified {
                record.mark_verified(&key(share), None, "", now_ms);
            }
            let at = |ms| KeyHolders::status(Some(&record), TWO_OF_THREE, YEAR_MS + ms).overdue;
            assert_eq!((at(due_ms), at(due_ms + 1)), (false, true), "{due_ms}");
        }
    }

    #[test]
    fn names_are_validated() {
        assert_eq!(parse_name(" Head of IT\n").unwrap(), "Head of IT");
        assert!(parse_name(&"é".repeat(64)).is_ok());
        for (name, problem) in [
            (" ".to_owned(), "is empty"),
            ("é".repeat(65), "more than 64"),
            ("a\u{1b}[2J".to_owned(), "control character"),
            ("a\u{202e}b".to_owned(), "invisible"),
            ("0f".repeat(32), "looks like a key share"),
            ("+/v7".repeat(11), "looks like a key share"),
        ] {
            let error = parse_name(&name).unwrap_err().to_string();
            assert!(error.contains(problem), "{error}");
        }
    }
}
