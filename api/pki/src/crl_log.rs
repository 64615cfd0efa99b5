//! The stored state of a CRL, and the log of its recent changes, from which a node updates the
//! entries that it has in memory.
//!
//! A *change* is a revocation, a removal of revocations by tidy, or a *rebuild*, which advances the
//! complete CRL to the latest change and so empties the delta CRL. Nothing is signed here.
//!
//! Invariants
//! - Every change of a CRL's entries is [recorded](record_change) in the same command, and takes
//!   the next sequence number. The exception is an import, which writes all entries first and the
//!   CRL's state record [afterwards](start_imported_crl).
//! - A new CRL has a higher number than all earlier ones, even if stored changes were lost. From
//!   feature level 3 on, its number is at least its Unix time in milliseconds, so the number also
//!   grows across a DR promotion or a quorum recovery. At every level, a restore
//!   [advances](advance_restored_crl) the number.
//! - The times of a CRL's changes increase strictly, even if the clocks of the nodes disagree.
//! - The log is only an optimization. It lacks changes made at feature level 1, and a restore may
//!   replace it with another history. So each change has a digest that covers all earlier ones, and
//!   [`changes_between`] returns changes only if they lead to exactly the requested position.

use aws_lc_rs::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, Feature, Storable, StoredRecord, time::UnixMillis};

use crate::{cpu_work, time};

/// The number of changes that the log retains for each CRL. It is a ring: a new change overwrites
/// the oldest.
const RETAINED_CHANGES: u64 = 1 << 16;
/// Seconds by which `Last-Modified` may be later than the time of its change. This exceeds the
/// longest time that a request can be in flight plus the clock skew between nodes.
const MAX_LAST_MODIFIED_LEAD_SECS: i64 = 300;

/// The folder of a mount's CRL states.
pub const CRL_STATE_FOLDER: &str = <CrlStateRecord as StoredRecord>::FOLDER;

/// The state of an issuer's complete and delta CRLs, stored under their CRL ID.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct CrlStateRecord {
    /// Sequence number of the latest change, which the delta CRL includes.
    number: u64,
    /// Time of the latest change, in milliseconds since the Unix epoch.
    changed_at: u64,
    /// Sequence number of the complete CRL.
    #[serde(rename = "complete")]
    complete_number: u64,
    /// Time of the complete CRL, in milliseconds since the Unix epoch. It lists the revocations up
    /// to this time.
    pub(crate) complete_at: u64,
    /// Stamp of the latest change. `None` at feature level 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stamp: Option<CrlChangeStamp>,
    /// Stamp of the complete CRL. `None` at feature level 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    complete_stamp: Option<CrlChangeStamp>,
    /// The number of stored revocations. `None`: the CRL was changed at feature level 1, and they
    /// have not been counted since.
    #[serde(rename = "size", default, skip_serializing_if = "Option::is_none")]
    pub(crate) revocation_count: Option<u64>,
}

impl StoredRecord for CrlStateRecord {
    const FOLDER: &str = "crl";
}

/// What feature level 2 adds to the number and time of a change.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct CrlChangeStamp {
    /// See [`CrlPosition::digest`].
    digest: String,
    /// `Last-Modified`, in seconds since the Unix epoch.
    modified: i64,
    /// The number in the signed CRL. `None`: it is the sequence number, as below feature level 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    crl_number: Option<u64>,
}

/// A point in the history of a CRL: the state after the change with this sequence number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CrlPosition {
    pub(crate) number: u64,
    /// Milliseconds since the Unix epoch.
    pub(crate) changed_at_ms: u64,
    /// Chained digest of all changes up to this position. Empty at feature level 1.
    digest: String,
}

/// Which CRLs include a change immediately: only the delta CRL, or the complete CRL too.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CrlScope {
    DeltaOnly,
    /// The change is also a rebuild.
    Complete,
}

/// The serial number and time of a revocation.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct CrlLogEntry {
    pub(crate) serial: String,
    /// Milliseconds since the Unix epoch.
    #[serde(rename = "at")]
    pub(crate) revoked_at_ms: u64,
}

/// The change with one sequence number.
#[derive(Serialize, Deserialize)]
pub(crate) struct CrlChange {
    number: u64,
    /// Milliseconds since the Unix epoch.
    #[serde(rename = "at")]
    pub(crate) changed_at_ms: u64,
    /// The serial number that was revoked.
    pub(crate) added: Option<String>,
    /// The revocations that tidy removed.
    pub(crate) removed: Vec<CrlLogEntry>,
}

impl StoredRecord for CrlChange {
    const FOLDER: &str = "crl-log";
}

impl CrlStateRecord {
    pub(crate) async fn load(cx: Cx<'_>, crl_id: &str) -> Result<Self, Failure> {
        Ok(cx.store.get(crl_id).await?.unwrap_or_default())
    }

    /// Records a rebuild of the complete CRL that follows exactly this state. Unlike
    /// [`record_change`], it does not read the state again.
    pub(crate) fn record_rebuild(self, cx: Cx<'_>, crl_id: &str) -> Result<Self, Failure> {
        append_change(cx, crl_id, self, None, Vec::new(), CrlScope::Complete)
    }

    /// The position of the delta CRL, which is that of the latest change.
    pub(crate) fn delta_position(&self) -> CrlPosition {
        CrlPosition::new(
            self.number,
            UnixMillis(self.changed_at),
            self.stamp.as_ref(),
        )
    }

    /// The position of the complete CRL.
    pub(crate) fn complete_position(&self) -> CrlPosition {
        CrlPosition::new(
            self.complete_number,
            UnixMillis(self.complete_at),
            self.complete_stamp.as_ref(),
        )
    }

    /// The number in the signed delta CRL.
    pub(crate) fn delta_crl_number(&self) -> u64 {
        let stamp = self.stamp.as_ref();
        stamp
            .and_then(|stamp| stamp.crl_number)
            .unwrap_or(self.number)
    }

    /// The number in the signed complete CRL.
    pub(crate) fn complete_crl_number(&self) -> u64 {
        let stamp = self.complete_stamp.as_ref();
        stamp
            .and_then(|stamp| stamp.crl_number)
            .unwrap_or(self.complete_number)
    }

    /// `Last-Modified` of the delta CRL.
    pub(crate) fn delta_last_modified(&self) -> i64 {
        last_modified(self.stamp.as_ref(), self.changed_at)
    }

    /// `Last-Modified` of the complete CRL.
    pub(crate) fn complete_last_modified(&self) -> i64 {
        last_modified(self.complete_stamp.as_ref(), self.complete_at)
    }
}

/// The `Last-Modified` of a change. One without a [`CrlChangeStamp`] gets the latest date that it
/// could have had.
fn last_modified(stamp: Option<&CrlChangeStamp>, changed_at_ms: u64) -> i64 {
    stamp.map_or_else(|| max_last_modified(changed_at_ms), |stamp| stamp.modified)
}

fn max_last_modified(changed_at_ms: u64) -> i64 {
    time::ms_to_secs(changed_at_ms).saturating_add(MAX_LAST_MODIFIED_LEAD_SECS)
}

/// HTTP dates have a resolution of one second, so each version gets a later second than the
/// previous one. Versions share a date only at the limit of [`MAX_LAST_MODIFIED_LEAD_SECS`]. That
/// is safe because a date is not sent before it is reached, and by then every change that shares it
/// is committed.
fn next_last_modified(previous: i64, changed_at_ms: u64) -> i64 {
    let next = previous
        .max(time::ms_to_secs(changed_at_ms))
        .saturating_add(1);
    next.min(max_last_modified(changed_at_ms))
}

impl CrlPosition {
    fn new(
        number: u64,
        UnixMillis(changed_at_ms): UnixMillis,
        stamp: Option<&CrlChangeStamp>,
    ) -> Self {
        Self {
            number,
            changed_at_ms,
            digest: stamp.map(|stamp| stamp.digest.clone()).unwrap_or_default(),
        }
    }

    /// The position after `change`.
    fn followed_by(&self, change: &CrlChange) -> Result<Self, Failure> {
        let mut input =
            format!("{},{},{},", self.number, self.changed_at_ms, self.digest).into_bytes();
        input.extend_from_slice(&change.encode()?);
        Ok(Self {
            number: change.number,
            changed_at_ms: change.changed_at_ms,
            digest: hex::encode(digest(&SHA256, &input)),
        })
    }
}

fn log_slot_path(crl_id: &str, number: u64) -> String {
    format!("{crl_id}/{}", number % RETAINED_CHANGES)
}

/// Records a change of a CRL, and returns its new state. `added` is the serial number that it
/// revokes.
pub(crate) async fn record_change(
    cx: Cx<'_>,
    crl_id: &str,
    added: Option<&str>,
    removed: Vec<CrlLogEntry>,
    scope: CrlScope,
) -> Result<CrlStateRecord, Failure> {
    let old = CrlStateRecord::load(cx, crl_id).await?;
    append_change(cx, crl_id, old, added, removed, scope)
}

/// What an import has collected about one CRL.
#[derive(Default)]
pub(crate) struct ImportedCrlState {
    /// The last CRL number that the other server used.
    pub(crate) number: u64,
    pub(crate) last_revoked_ms: u64,
    /// The number of entries.
    pub(crate) size: u64,
}

/// Initializes the state of a CRL whose entries were imported. Its number is greater than the
/// imported one, and its time is later than the last revocation.
pub(crate) fn start_imported_crl(
    cx: Cx<'_>,
    crl_id: &str,
    imported: &ImportedCrlState,
) -> Result<(), Failure> {
    let old = CrlStateRecord {
        // At number 0, `append_change` would take the CRL for a new one and reset its size.
        number: imported.number.max(1),
        changed_at: imported.last_revoked_ms,
        revocation_count: Some(imported.size),
        ..CrlStateRecord::default()
    };
    let mut state = append_change(cx, crl_id, old, None, Vec::new(), CrlScope::Complete)?;

    // The cluster that receives the import may be at feature level 2, which has no `crl_number`.
    for stamp in state.stamp.iter_mut().chain(&mut state.complete_stamp) {
        stamp.crl_number = None;
    }
    cx.store.put(crl_id, &state)
}

/// Returns the stored state that a CRL has after a restore: a rebuild of the `restored` state whose
/// number is higher than any that was published since (RFC 5280, section 5.2.3). `replaced` is the
/// state before the restore. `None` if `restored` is malformed.
///
/// A new cluster that is restored from a backup cannot know the CRL numbers published since, but a
/// CRL changes less than once per millisecond on average. So the number advances by the
/// milliseconds since the last known change, and becomes at least `now_ms`, which another restore
/// may have used. The record gains no field, so this works at every feature level.
#[must_use]
pub fn advance_restored_crl(
    restored: &[u8],
    replaced: Option<&[u8]>,
    now_ms: u64,
) -> Option<Vec<u8>> {
    let old = CrlStateRecord::decode(restored)?;
    let replaced = replaced.and_then(CrlStateRecord::decode);
    let replaced = replaced.unwrap_or_default();
    let unused_number = |state: &CrlStateRecord| {
        let elapsed_ms = now_ms.saturating_sub(state.changed_at);
        state.delta_crl_number().checked_add(elapsed_ms.max(1))
    };
    let change = CrlChange {
        number: now_ms
            .max(unused_number(&old)?)
            .max(unused_number(&replaced)?),
        changed_at_ms: now_ms.max(old.changed_at.max(replaced.changed_at).checked_add(1)?),
        added: None,
        removed: Vec::new(),
    };

    let digest = old.delta_position().followed_by(&change).ok()?.digest;
    let previous_modified = old
        .delta_last_modified()
        .max(replaced.delta_last_modified());
    let stamp = old.stamp.is_some().then(|| CrlChangeStamp {
        digest,
        modified: next_last_modified(previous_modified, change.changed_at_ms),
        crl_number: None,
    });
    let state = CrlStateRecord {
        number: change.number,
        changed_at: change.changed_at_ms,
        complete_number: change.number,
        complete_at: change.changed_at_ms,
        complete_stamp: stamp.clone(),
        stamp,
        revocation_count: old.revocation_count,
    };
    Some(state.encode().ok()?.to_vec())
}

fn append_change(
    cx: Cx<'_>,
    crl_id: &str,
    old: CrlStateRecord,
    added: Option<&str>,
    removed: Vec<CrlLogEntry>,
    scope: CrlScope,
) -> Result<CrlStateRecord, Failure> {
    let change = CrlChange {
        number: old.number + 1,
        changed_at_ms: cx.request.now_ms.max(old.changed_at + 1),
        added: added.map(str::to_owned),
        removed,
    };
    let mut state = CrlStateRecord {
        number: change.number,
        changed_at: change.changed_at_ms,
        complete_number: old.complete_number,
        complete_at: old.complete_at,
        ..CrlStateRecord::default()
    };
    if scope == CrlScope::Complete {
        state.complete_number = change.number;
        state.complete_at = change.changed_at_ms;
    }

    if cx.store.feature_level() >= Feature::VaultSettings.level() {
        let position = old.delta_position().followed_by(&change)?;
        // Once a CRL's numbers are based on the time, they stay so: another node may have seen
        // feature level 3 before this one.
        let follows_clock = cx.store.feature_level() >= Feature::ReplicationGuards.level()
            || old.delta_crl_number() != old.number;
        let crl_number = change
            .changed_at_ms
            .max(old.delta_crl_number().saturating_add(1));
        let new_stamp = |previous| CrlChangeStamp {
            digest: position.digest.clone(),
            modified: next_last_modified(previous, change.changed_at_ms),
            crl_number: follows_clock.then_some(crl_number),
        };
        state.stamp = Some(new_stamp(old.delta_last_modified()));
        state.complete_stamp = if scope == CrlScope::Complete {
            Some(new_stamp(old.complete_last_modified()))
        } else {
            old.complete_stamp
        };
        let size = if old.number == 0 {
            Some(0)
        } else {
            old.revocation_count
        };
        let removed = u64::try_from(change.removed.len()).unwrap_or(u64::MAX);
        state.revocation_count =
            size.map(|size| (size + u64::from(added.is_some())).saturating_sub(removed));
        cx.store
            .put(&log_slot_path(crl_id, change.number), &change)?;
    }

    cx.store.put(crl_id, &state)?;
    Ok(state)
}

/// The changes that lead from one committed position to another. `None`: the log does not have
/// them.
pub(crate) async fn changes_between(
    cx: Cx<'_>,
    crl_id: &str,
    from: &CrlPosition,
    to: &CrlPosition,
) -> Result<Option<Vec<CrlChange>>, Failure> {
    if to.number.saturating_sub(from.number) > RETAINED_CHANGES {
        return Ok(None);
    }

    let mut position = from.clone();
    let mut changes = Vec::new();
    while position.number < to.number {
        cpu_work::yield_periodically().await;
        let number = position.number + 1;
        let path = format!(
            "{}/{}",
            <CrlChange as StoredRecord>::FOLDER,
            log_slot_path(crl_id, number)
        );
        let stored = cx.store.read_untracked(&path, false).await?;
        let change = stored.and_then(|stored| CrlChange::decode(&stored));
        let Some(change) = change.filter(|change| change.number == number) else {
            return Ok(None);
        };
        position = position.followed_by(&change)?;
        changes.push(change);
    }
    Ok((position == *to).then_some(changes))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_restored_crl_number_is_at_least_the_time_and_exceeds_the_replaced_number() {
        let state = |number: u64, at: u64| json!({ "number": number, "changed_at": at, "complete": 1, "complete_at": 1 });
        let restored = state(2, 10).to_string();
        for (replaced, now_ms, want_number, want_at) in [
            (None, 5000, 5000, 5000),
            (Some(state(4, 20)), 5000, 5000, 5000),
            // The clock was set back.
            (Some(state(9000, 8000)), 5000, 9001, 8001),
            (None, 0, 3, 11),
            (Some(json!("malformed")), 5000, 5000, 5000),
        ] {
            let replaced = replaced.map(|state| state.to_string().into_bytes());
            let advanced = advance_restored_crl(restored.as_bytes(), replaced.as_deref(), now_ms);
            let advanced: Value = serde_json::from_slice(&advanced.unwrap()).unwrap();
            // A record of feature level 1 gains no field.
            let want = json!({
                "number": want_number, "changed_at": want_at,
                "complete": want_number, "complete_at": want_at,
            });
            assert_eq!(advanced, want);
        }
        assert_eq!(advance_restored_crl(b"{", None, 1), None);

        // An imported number can be ahead of the clock.
        let imported = state(1_000_000, 1000).to_string();
        let advanced = advance_restored_crl(imported.as_bytes(), None, 5000);
        let advanced: Value = serde_json::from_slice(&advanced.unwrap()).unwrap();
        assert_eq!(advanced["number"], 1_004_000);
    }
}
