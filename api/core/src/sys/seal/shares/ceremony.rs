//! What the record of key holders adds to a ceremony: it rejects a wrong share early, names the
//! holders for the audit log, and is updated by a success.
//!
//! Invariants
//! - For a caller without a token, nothing depends on a share until a threshold of them is correct.
//! - A share is rejected only by a record of the current key.
//! - If the record cannot be read or written in time, the ceremony continues without it.

use std::time::{Duration, Instant};

use strongroom_kit::{Failure, Feature, cpu_pool::offload_if_heavy};
use zeroize::Zeroizing;

use crate::{
    ports::{NewShares, Precondition, ShareDigests},
    state::key_holders::{KeyHolders, Verifier},
    sys::{Sys, SysContext},
};

/// How long a ceremony waits for one use of the record.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);
/// Above this threshold, deriving all shares is too slow for a thread that serves requests.
const MAX_INLINE_THRESHOLD: usize = 8;

/// `None` if key holders are not recorded, as below their feature level.
fn digests(sys: &Sys) -> Option<&dyn ShareDigests> {
    let level = sys.core().ok()?.storage().feature_level();
    let digests = sys.node.shares().digests();
    digests.filter(|_| level >= Feature::KeyHolders.level())
}

/// Whether the record can be written. It is replicated, so a DR secondary only reads it.
pub(super) fn can_record(sys: &Sys) -> bool {
    let core = sys.core();
    core.is_ok_and(|core| !core.storage().barrier().dr_role().is_secondary())
}

/// The record if it describes the current key, and the precondition that it is unchanged. Calls the
/// HSM once.
pub(super) async fn current_record(
    sys: &Sys,
) -> Result<Option<(KeyHolders, Precondition)>, Failure> {
    let Some(digests) = digests(sys) else {
        return Ok(None);
    };
    let storage = sys.core()?.storage();
    let (Some(record), unchanged) = KeyHolders::load(storage).await? else {
        return Ok(None);
    };
    let key = Verifier::of_key(storage.barrier(), &digests.current_key_digest().await?);
    Ok((record.key == key).then_some((record, unchanged)))
}

/// The record of `new` shares, if one can be stored.
pub(super) fn new_record(
    cx: SysContext<'_>,
    new: &NewShares,
    names: &[String],
) -> Option<KeyHolders> {
    let digests = digests(cx.engine).filter(|_| can_record(cx.engine))?;
    let barrier = cx.engine.core().ok()?.storage().barrier();
    let key = Verifier::of_key(barrier, &digests.key_digest(&new.key));
    let shares = Verifier::of_shares(barrier, &new.shares);
    Some(KeyHolders::issued(key, shares, names, cx.request.now_ms))
}

/// Rejects a wrong `share` of the current key, if the caller has a token.
pub(super) async fn screen_share(sys: &Sys, has_token: bool, share: &[u8]) -> Result<(), Failure> {
    if has_token && let Some(Some((record, _))) = best_effort(sys, current_record(sys)).await {
        return screen_share_with(sys, &record, share);
    }
    Ok(())
}

/// Rejects `share` unless `record` has it. Only for a caller with a token.
pub(super) fn screen_share_with(
    sys: &Sys,
    record: &KeyHolders,
    share: &[u8],
) -> Result<(), Failure> {
    let share = Verifier::of_share(sys.core()?.storage().barrier(), share);
    if !record.is_valid(&share) {
        tracing::warn!("an incorrect key share was rejected");
        return Err(Failure::bad_request(
            "invalid key: this share is incorrect or belongs to another key; the shares submitted \
             so far still count",
        ));
    }
    audit_holders(sys, record, &[share]);
    Ok(())
}

/// Names the holders of `shares` in the request's audit record.
pub(super) fn audit_holders(sys: &Sys, record: &KeyHolders, shares: &[Verifier]) {
    let holders = shares.iter().filter_map(|share| record.holder(share));
    sys.effects.lock().key_holders = holders.map(Into::into).collect();
}

/// Whether `shares`, a threshold of them, reconstruct the current key. If so, enrolls them and
/// records them as verified. That precedes the operation, whose response may hold the only copy of
/// new secrets and so must not wait.
pub(super) async fn verify_shares(
    cx: SysContext<'_>,
    shares: &[Zeroizing<Vec<u8>>],
) -> Result<bool, Failure> {
    let sys = cx.engine;
    let storage = sys.core()?.storage();
    let Some(digests) = digests(sys) else {
        return Ok(sys.node.shares().is_recovery_key(shares).await?);
    };
    // Read before the key is checked, so that the record of a concurrent rekey is not overwritten.
    let stored = best_effort(sys, async { Ok(KeyHolders::load(storage).await?) }).await;
    if !sys.node.shares().is_recovery_key(shares).await? {
        return Ok(false);
    }

    let is_heavy = shares.len() > MAX_INLINE_THRESHOLD;
    let all = offload_if_heavy(is_heavy, || digests.derive_all(shares));
    let (Some((stored, unchanged)), Some(all)) = (stored, all) else {
        return Ok(true);
    };
    let barrier = storage.barrier();
    let key = Verifier::of_key(barrier, &digests.key_digest(&all.key));
    let presented = Verifier::of_shares(barrier, shares);
    let derived = Verifier::of_shares(barrier, &all.shares);
    drop(all);

    let mut stored = stored.filter(|record| record.key == key);
    if can_record(sys) {
        let now_ms = cx.request.now_ms;
        let record = KeyHolders::after_ceremony(stored.clone(), key, &presented, derived, now_ms);
        let commit = async { Ok(record.commit(storage, unchanged, sys.deadline).await?) };
        if best_effort(sys, commit).await.is_some() {
            stored = Some(record);
        }
    }
    if let Some(record) = &stored {
        audit_holders(sys, record, &presented);
    }
    Ok(true)
}

/// Runs `work` for a small part of the request's time, and only logs a failure.
async fn best_effort<T>(sys: &Sys, work: impl Future<Output = Result<T, Failure>>) -> Option<T> {
    let remaining = sys.deadline.saturating_duration_since(Instant::now());
    let error = match tokio::time::timeout(RECORD_TIMEOUT.min(remaining / 4), work).await {
        Ok(Ok(value)) => return Some(value),
        Ok(Err(error)) => error.to_string(),
        Err(error) => error.to_string(),
    };
    tracing::warn!(error, "continuing without the record of key holders");
    None
}
