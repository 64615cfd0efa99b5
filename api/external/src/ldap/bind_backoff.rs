//! Pauses a mount's binds after the directory has rejected its password, so that retries do not
//! lock the account. The pause is stored, and therefore outlasts a change of leader.

use std::time::Instant;

use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, Feature, StoredRecord, time::rfc3339, weak_map::WeakMap};
use tokio::sync::{Mutex, OwnedMutexGuard};

/// The pause after a single rejection, which may come from a lagging replica.
const FIRST_PAUSE_MS: u64 = 60_000;
/// Active Directory resets its count only after a time without failures, usually 10 to 30 minutes.
/// Pauses that grow gradually would reach its threshold first.
const LONG_PAUSE_MS: u64 = 35 * 60_000;

/// When a bind last succeeded, by mount accessor.
static TURNS: WeakMap<String, Mutex<Option<Instant>>> = WeakMap::empty();

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct RejectedBinds {
    count: usize,
    /// The time of the last one, in milliseconds since the Unix epoch.
    last_ms: u64,
}

impl StoredRecord for RejectedBinds {
    const FOLDER: &str = "rejected-binds";
}

impl RejectedBinds {
    fn pause_ms(&self) -> u64 {
        match self.count {
            0 => 0,
            1 => FIRST_PAUSE_MS,
            _ => LONG_PAUSE_MS,
        }
    }

    /// Like an outage, a rejected password fails every call.
    fn failure(&self) -> Failure {
        Failure::Away(format!(
            "the directory rejected binddn and bindpass; to avoid a lockout, they are not tried \
             again before {}, unless config is written",
            rfc3339(self.last_ms.saturating_add(self.pause_ms()))
        ))
    }
}

/// Allows one connection to try the mount's passwords.
pub(super) struct BindPermit {
    /// Makes concurrent connections wait for the outcome.
    turn: Option<OwnedMutexGuard<Option<Instant>>>,
    rejected: RejectedBinds,
}

impl BindPermit {
    /// Fails during a pause.
    pub(super) async fn acquire(cx: Cx<'_>) -> Result<Self, Failure> {
        let waiting_since = Instant::now();
        let turn = TURNS.get_or_default(cx.request.mount.accessor.to_owned());
        let turn = turn.lock_owned().await;
        // After a success, all who have waited for it bind in parallel.
        let turn = (*turn <= Some(waiting_since)).then_some(turn);
        let rejected: RejectedBinds = cx.store.independent().get("").await?.unwrap_or_default();
        // The clock may have been set back.
        if cx.request.now_ms.abs_diff(rejected.last_ms) < rejected.pause_ms() {
            return Err(rejected.failure());
        }
        Ok(Self { turn, rejected })
    }

    pub(super) async fn record_success(mut self, cx: Cx<'_>) -> Result<(), Failure> {
        if let Some(turn) = &mut self.turn {
            **turn = Some(Instant::now());
        }
        if self.rejected.count == 0 {
            return Ok(());
        }
        let store = &cx.store.independent();
        clear(Cx { store, ..cx });
        store.commit_now().await
    }

    /// Starts a pause, and commits `cx`.
    pub(super) async fn record_rejections(
        mut self,
        cx: Cx<'_>,
        count: usize,
    ) -> Result<(), Failure> {
        if cx.store.feature_level() < Feature::RootRotation.level() {
            return Ok(());
        }
        self.rejected.count = self.rejected.count.saturating_add(count);
        self.rejected.last_ms = cx.request.now_ms;
        cx.store.put("", &self.rejected)?;
        cx.store.commit_now().await
    }
}

/// Ends the pause, if there is one.
pub(super) fn clear(cx: Cx<'_>) {
    cx.store.remove::<RejectedBinds>("");
}
