//! Token generation and rekey attempts in progress. They exist only in the leader's memory.

use std::time::Instant;

use subtle::ConstantTimeEq as _;
use tokio::sync::Mutex;
use uuid::Uuid;
use zeroize::Zeroizing;

use crate::{message::pgp::PgpKey, ports::ShamirConfig};

/// Shares that have come so far for one purpose.
pub(crate) struct ShareCollection {
    /// Tells this collection from the next, so that nobody's share ends up in another one than it was meant for. Not secret.
    pub(crate) nonce: String,
    /// Different ones, fewer than are needed.
    pub(crate) shares: Vec<Zeroizing<Vec<u8>>>,
}

impl ShareCollection {
    pub(crate) fn new() -> Self {
        Self {
            nonce: Uuid::new_v4().to_string(),
            shares: Vec::new(),
        }
    }

    pub(crate) fn progress(&self) -> usize {
        self.shares.len()
    }

    /// Takes a share; one that is there already counts once. `Some`: these are enough, and none is left here.
    pub(crate) fn add_share(
        &mut self,
        share: Zeroizing<Vec<u8>>,
        threshold: usize,
    ) -> Option<Vec<Zeroizing<Vec<u8>>>> {
        let is_duplicate = |existing: &Zeroizing<Vec<u8>>| bool::from(existing.ct_eq(&share));
        if !self.shares.iter().any(is_duplicate) {
            self.shares.push(share);
        }
        (self.shares.len() >= threshold).then(|| std::mem::take(&mut self.shares))
    }

    /// Nothing was wrong with `shares`: the last one again is enough.
    pub(crate) fn restore_all_but_last(&mut self, mut shares: Vec<Zeroizing<Vec<u8>>>) {
        shares.pop();
        self.shares = shares;
    }
}

/// Everything that operators are at, as far as this node knows.
#[derive(Default)]
pub struct OperatorAttempts {
    pub(crate) root_token: AttemptSlot<GenerateTokenParams>,
    /// To generate a DR operation token.
    pub(crate) operation_token: AttemptSlot<GenerateTokenParams>,
    /// To replace the operators' key.
    pub(crate) rekey: AttemptSlot<RekeyParams>,
    /// To replace the root key.
    pub(crate) root_key_rotation: AttemptSlot<RekeyParams>,
}

impl OperatorAttempts {
    /// Ends them and wipes the shares: another node leads.
    pub async fn cancel_all(&self) {
        self.root_token.cancel().await;
        self.operation_token.cancel().await;
        self.rekey.cancel().await;
        self.root_key_rotation.cancel().await;
    }
}

/// The attempt of one kind that this node knows of, if any.
pub(crate) struct AttemptSlot<Wanted>(pub(crate) Mutex<AttemptSlotState<Wanted>>);

impl<Wanted> Default for AttemptSlot<Wanted> {
    fn default() -> Self {
        Self(Mutex::new(AttemptSlotState {
            attempt: None,
            last_rejected_at: None,
        }))
    }
}

impl<Wanted> AttemptSlot<Wanted> {
    pub(crate) async fn cancel(&self) {
        self.0.lock().await.attempt = None;
    }
}

pub(crate) struct AttemptSlotState<Wanted> {
    pub(crate) attempt: Option<OperatorAttempt<Wanted>>,
    /// When shares were last found to be wrong.
    pub(crate) last_rejected_at: Option<Instant>,
}

pub(crate) struct OperatorAttempt<Wanted> {
    pub(crate) collected_shares: ShareCollection,
    pub(crate) is_authenticated: bool,
    /// When it was begun, or got its last share.
    pub(crate) last_activity_at: Instant,
    pub(crate) params: Wanted,
}

/// What an attempt is to give.
pub(crate) struct GenerateTokenParams {
    pub(crate) encoding: TokenEncoding,
    /// Whether all others shall end.
    pub(crate) revoke_others: bool,
    /// Of the cluster's DR role when the attempt began.
    pub(crate) dr_generation: u64,
}

/// What the token is given out under.
pub(crate) enum TokenEncoding {
    /// As long as a token.
    Otp(Zeroizing<String>),
    Pgp(Box<PgpKey>),
}

/// What an attempt is to give.
pub(crate) struct RekeyParams {
    /// Of the new key.
    pub(crate) shamir_config: ShamirConfig,
    /// One for each share, or none.
    pub(crate) pgp_keys: Vec<PgpKey>,
    pub(crate) backup: bool,
    pub(crate) require_verification: bool,
    pub(crate) unverified_key: Option<UnverifiedKey>,
}

/// A new key whose shares were given out and do not count yet.
pub(crate) struct UnverifiedKey {
    pub(crate) key: Zeroizing<Vec<u8>>,
    pub(crate) collected_shares: ShareCollection,
}
