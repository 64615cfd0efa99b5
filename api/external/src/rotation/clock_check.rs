//! Corrects due times that a clock which was ahead has put too far into the future.
//!
//! A *pass* over a mount's due index starts when this node begins to lead, or its clock is set
//! back. Each poll checks only a few due times.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use strongroom_kit::{Cx, Failure};

use super::{
    attempt::{MAX_RETRY_DELAY, concerns_credential},
    credential::RotatedCredential,
    due_index,
    records::CredentialKind,
    rotator::Rotator,
};

const ENTRIES_PER_POLL: usize = 64;
/// Smaller errors are left alone: a retry can be this late, and requests are newer than the poll.
const TOLERANCE_SECONDS: u64 = MAX_RETRY_DELAY.as_secs() + 60;
/// After this long without a poll, another node may have led, or the mount is gone.
const MAX_POLL_GAP: Duration = Duration::from_secs(120);

/// By mount accessor.
static PASSES: Mutex<BTreeMap<String, ClockCheckPass>> = Mutex::new(BTreeMap::new());

struct ClockCheckPass {
    polled_at: Instant,
    /// The wall clock at `polled_at`.
    clock: u64,
    /// The first unchecked due time. `None` once the pass is complete.
    position: Option<u64>,
}

fn position(cx: Cx<'_>) -> Option<u64> {
    let is_recent = |pass: &ClockCheckPass| pass.polled_at.elapsed() < MAX_POLL_GAP;
    let mut passes = PASSES.lock();
    match passes.get(cx.request.mount.accessor) {
        Some(pass) if is_recent(pass) && pass.clock <= cx.now() => pass.position,
        Some(_) | None => {
            passes.retain(|_, pass| is_recent(pass));
            Some(cx.now() + TOLERANCE_SECONDS)
        }
    }
}

/// Continues the mount's pass, if it has one.
pub(super) async fn advance(cx: Cx<'_>, rotators: &[&dyn Rotator]) -> Result<(), Failure> {
    let mut next = None;
    if let Some(start) = position(cx) {
        for entry in due_index::entries(cx, start..=u64::MAX, ENTRIES_PER_POLL).await? {
            next = entry.due.checked_add(1);
            let (kind, name) = CredentialKind::decode(&entry.key);
            let Some(&rotator) = rotators.iter().find(|rotator| rotator.kind() == kind) else {
                continue;
            };
            match correct(cx, RotatedCredential::new(rotator, &name)).await {
                // Its rotation reports what is wrong with it.
                Err(failure) if concerns_credential(&failure) => {}
                result => result?,
            }
            tokio::task::coop::consume_budget().await;
        }
    }
    let pass = ClockCheckPass {
        polled_at: Instant::now(),
        clock: cx.now(),
        position: next,
    };
    PASSES
        .lock()
        .insert(cx.request.mount.accessor.to_owned(), pass);
    Ok(())
}

async fn correct(cx: Cx<'_>, credential: RotatedCredential<'_>) -> Result<(), Failure> {
    let store = &cx.store.independent();
    let cx = Cx { store, ..cx };
    let mut timing = credential.timing(cx).await?;
    let is_uncertain = credential
        .unfinished(cx)
        .await?
        .unwrap_or_default()
        .is_uncertain;
    let due_after = |time: u64| match timing.schedule.next_after(time) {
        Ok(Some(next)) if !is_uncertain => Ok(next),
        result => result.map(|_| time),
    };
    if timing.due <= Some(due_after(cx.now() + TOLERANCE_SECONDS)?) {
        return Ok(());
    }
    timing.due = Some(due_after(cx.now())?);
    timing.rotated_ms = timing.rotated_ms.min(cx.request.now_ms);
    credential.set_timing(cx, &timing).await?;
    store.commit_now().await
}
