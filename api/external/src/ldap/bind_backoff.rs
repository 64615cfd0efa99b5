//! Pauses a mount's binds after the directory has rejected its password, so that retries do not
//! lock the account.
//!
//! Only the leader binds, so it counts rejections in memory. It also stores the count for the next
//! leader, except in a token renewal, which cannot commit, and below feature level 3.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Cx, Failure, Feature, Secret, StoredRecord, crypto::Sha256, lease::EXTERNAL_CALL_TIMEOUT,
};
use tokio::{
    sync::{Mutex as AsyncMutex, MutexGuard, Semaphore, SemaphorePermit},
    time::timeout,
};

/// All of them fail if the password is changed at that moment, so this is below usual thresholds.
const MAX_PARALLEL_BINDS: usize = 3;
/// The second attempt is for a replica that lags.
const MAX_UNPROVEN_BINDS: usize = 2;
/// How long a bind that hangs holds up the others.
const TURN_TIMEOUT: Duration = Duration::from_secs(10);

/// By mount accessor, URL and account.
static GATES: Mutex<BTreeMap<[String; 3], Arc<BindGate>>> = Mutex::new(BTreeMap::new());

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
struct RejectedBinds {
    count: usize,
    /// The time of the last one, in milliseconds since the Unix epoch.
    last_ms: u64,
}

impl StoredRecord for RejectedBinds {
    const FOLDER: &str = "rejected-binds";
}

/// Exists from an operator's change of `binddn` or `bindpass` until the next accepted bind.
#[derive(Serialize, Deserialize)]
pub(super) struct UnprovenBindPassword {}

impl StoredRecord for UnprovenBindPassword {
    const FOLDER: &str = "unproven-bindpass";
}

/// Admits the binds of one account.
pub(super) struct BindGate {
    /// Makes concurrent binds wait for the outcome of one. Holds the time of the last success.
    turn: AsyncMutex<Option<Instant>>,
    slots: Semaphore,
    history: Mutex<BindHistory>,
}

#[derive(Default)]
struct BindHistory {
    /// The log index of the configuration to which `rejected` applies.
    config_version: Option<u64>,
    rejected: RejectedBinds,
    /// Hashes of the passwords whose last bind was rejected.
    wrong_passwords: BTreeSet<[u8; 32]>,
}

impl BindGate {
    pub(super) fn for_account(cx: Cx<'_>, url: &str, name: &str) -> Arc<Self> {
        let key = [cx.request.mount.accessor, url, name].map(str::to_owned);
        Arc::clone(GATES.lock().entry(key).or_insert_with(|| {
            Arc::new(Self {
                turn: AsyncMutex::default(),
                slots: Semaphore::new(MAX_PARALLEL_BINDS),
                history: Mutex::default(),
            })
        }))
    }

    pub(super) fn is_wrong(&self, password: &Secret) -> bool {
        let hash = Sha256::digest(password.reveal());
        self.history.lock().wrong_passwords.contains(&hash)
    }

    /// Waits for the binds in flight. `C` is the mount's configuration.
    pub(super) async fn acquire<C: StoredRecord>(
        &self,
        cx: Cx<'_>,
    ) -> Result<BindPermit<'_>, Failure> {
        let waiting_since = Instant::now();
        let turn = timeout(TURN_TIMEOUT, self.turn.lock()).await.ok();
        // Those who have waited for a success need not wait for each other.
        let turn = turn.filter(|turn| **turn <= Some(waiting_since));
        let Ok(Ok(slot)) = timeout(EXTERNAL_CALL_TIMEOUT, self.slots.acquire()).await else {
            return Err(Failure::Away(
                "the LDAP directory does not respond to binds".to_owned(),
            ));
        };

        let store = cx.store.independent();
        store.contains::<C>("").await?;
        let stored: RejectedBinds = store.get("").await?.unwrap_or_default();
        let is_unproven = store.contains::<UnprovenBindPassword>("").await?;
        let config_version = store.finish().reads.first().and_then(|(_, index)| *index);
        let mut history = self.history.lock();
        if history.config_version != config_version || stored.count > history.rejected.count {
            history.config_version = config_version;
            history.rejected = stored;
        }
        Ok(BindPermit {
            history: &self.history,
            turn,
            _slot: slot,
            config_version,
            rejected: history.rejected,
            is_unproven,
        })
    }
}

/// Allows one connection to try the mount's passwords.
pub(super) struct BindPermit<'a> {
    history: &'a Mutex<BindHistory>,
    turn: Option<MutexGuard<'a, Option<Instant>>>,
    _slot: SemaphorePermit<'a>,
    config_version: Option<u64>,
    rejected: RejectedBinds,
    pub(super) is_unproven: bool,
}

impl BindPermit<'_> {
    /// Whether the pause has no end. Some directories never forget a failure.
    pub(super) fn is_stopped(&self) -> bool {
        self.is_unproven && self.rejected.count >= MAX_UNPROVEN_BINDS
    }

    /// The end of the current pause, if there is one. The last of `pause_seconds` repeats.
    pub(super) fn paused_until_ms(&self, pause_seconds: &[u64], now_ms: u64) -> Option<u64> {
        let RejectedBinds { count, last_ms } = self.rejected;
        let pause_ms = pause_seconds.iter().take(count).next_back()? * 1000;
        // The clock may have been set back.
        (now_ms.abs_diff(last_ms) < pause_ms).then(|| last_ms.saturating_add(pause_ms))
    }

    pub(super) fn mark_wrong(&self, password: &Secret) {
        let hash = Sha256::digest(password.reveal());
        self.history.lock().wrong_passwords.insert(hash);
    }

    pub(super) async fn record_success(mut self, cx: Cx<'_>, password: &Secret) {
        if let Some(turn) = &mut self.turn {
            **turn = Some(Instant::now());
        }
        {
            let mut history = self.history.lock();
            history
                .wrong_passwords
                .remove(&Sha256::digest(password.reveal()));
            history.rejected = RejectedBinds::default();
        }
        if self.rejected.count > 0 {
            let store = &cx.store.independent();
            clear(Cx { store, ..cx });
            // If this fails, the next success repeats it.
            let _ = store.commit_now().await;
        }
    }

    /// Starts a pause on this node, unless the configuration has been written meanwhile.
    pub(super) fn record_rejections(&mut self, count: usize, now_ms: u64) {
        let mut history = self.history.lock();
        if history.config_version == self.config_version {
            history.rejected.count = history.rejected.count.saturating_add(count);
            history.rejected.last_ms = now_ms;
        }
        self.rejected = history.rejected;
    }

    /// Commits the pause with `cx`, if it can.
    pub(super) async fn store(self, cx: Cx<'_>) {
        if cx.store.feature_level() >= Feature::RootRotation.level()
            && cx.store.put("", &self.rejected).is_ok()
        {
            let _ = cx.store.commit_now().await;
        }
    }
}

/// Deletes the stored pause, if there is one.
pub(super) fn clear(cx: Cx<'_>) {
    cx.store.remove::<RejectedBinds>("");
}
