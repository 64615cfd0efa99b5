//! Token generation and rekey attempts in progress. They exist only in the leader's memory.

use std::time::Instant;

use subtle::ConstantTimeEq as _;
use tokio::sync::Mutex;
use uuid::Uuid;
use zeroize::Zeroizing;

use super::key_holders::KeyHolders;
use crate::{message::pgp::PgpKey, ports::ShamirConfig};

/// The key shares submitted so far for one operation.
pub(crate) struct ShareCollection {
    /// Identifies this collection, so that a share that was meant for it is never added to a later
    /// collection. Not secret.
    pub(crate) nonce: String,
    /// Distinct shares, fewer than the threshold.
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

    /// Adds a share, ignoring duplicates. Once `threshold` is reached, removes and returns all
    /// shares.
    pub(crate) fn add_share(
        &mut self,
        share: Zeroizing<Vec<u8>>,
        threshold: usize,
    ) -> Option<Vec<Zeroizing<Vec<u8>>>> {
        let is_duplicate = |existing: &Zeroizing<Vec<u8>>| bool::from(existing.ct_eq(&share));
        if !self.shares.iter().any(is_duplicate) {
            self.shares.push(share);
        }
        if self.shares.len() < threshold {
            return None;
        }
        Some(std::mem::take(&mut self.shares))
    }

    /// Puts `shares` back after a failure that they did not cause, so that only the last one must
    /// be submitted again.
    pub(crate) fn restore_all_but_last(&mut self, mut shares: Vec<Zeroizing<Vec<u8>>>) {
        shares.pop();
        self.shares = shares;
    }
}

/// The operations in progress on this node that collect key shares from operators.
#[derive(Default)]
pub struct OperatorAttempts {
    pub(crate) root_token: AttemptSlot<GenerateTokenParams>,
    /// The attempt to generate a DR operation token.
    pub(crate) operation_token: AttemptSlot<GenerateTokenParams>,
    /// The attempt to replace the unseal key or recovery key.
    pub(crate) rekey: AttemptSlot<RekeyParams>,
    /// The attempt to replace the root key.
    pub(crate) root_key_rotation: AttemptSlot<RekeyParams>,
}

impl OperatorAttempts {
    /// Cancels all attempts and zeroizes their shares. Called when another node is the leader.
    pub async fn cancel_all(&self) {
        self.root_token.cancel().await;
        self.operation_token.cancel().await;
        self.rekey.cancel().await;
        self.root_key_rotation.cancel().await;
    }
}

/// Holds at most one attempt of one kind.
pub(crate) struct AttemptSlot<Params>(pub(crate) Mutex<AttemptSlotState<Params>>);

impl<Params> Default for AttemptSlot<Params> {
    fn default() -> Self {
        Self(Mutex::new(AttemptSlotState {
            attempt: None,
            last_rejected_at: None,
        }))
    }
}

impl<Params> AttemptSlot<Params> {
    pub(crate) async fn cancel(&self) {
        self.0.lock().await.attempt = None;
    }
}

pub(crate) struct AttemptSlotState<Params> {
    pub(crate) attempt: Option<OperatorAttempt<Params>>,
    /// When a set of shares was last rejected as wrong.
    pub(crate) last_rejected_at: Option<Instant>,
}

pub(crate) struct OperatorAttempt<Params> {
    pub(crate) collected_shares: ShareCollection,
    /// Whether the attempt was started with a token.
    pub(crate) was_started_with_token: bool,
    /// When the attempt was started or last received a share.
    pub(crate) last_activity_at: Instant,
    pub(crate) params: Params,
}

/// The parameters of an attempt to generate a root token or a DR operation token.
pub(crate) struct GenerateTokenParams {
    pub(crate) encoding: TokenEncoding,
    /// Whether all other root tokens are revoked.
    pub(crate) revoke_others: bool,
    /// `DrRole::generation` when the attempt started. It changes with the cluster's replication
    /// state.
    pub(crate) dr_state_version: u64,
}

/// How the generated token is protected in the response.
pub(crate) enum TokenEncoding {
    /// A one-time pad with the length of a token.
    Otp(Zeroizing<String>),
    Pgp(Box<PgpKey>),
}

/// The parameters of a rekey attempt.
pub(crate) struct RekeyParams {
    /// How the new key is split.
    pub(crate) shamir_config: ShamirConfig,
    /// One for each share, or none.
    pub(crate) pgp_keys: Vec<PgpKey>,
    /// The holders' names: one for each share, or none.
    pub(crate) key_holders: Vec<String>,
    /// Whether the PGP-encrypted shares are also stored, so that operators can retrieve them later.
    pub(crate) backup: bool,
    /// Whether operators must submit a threshold of the new shares before the new key takes effect.
    pub(crate) require_verification: bool,
    pub(crate) unverified_key: Option<UnverifiedKey>,
}

/// A new key whose shares have been issued. It takes effect only after they are verified.
pub(crate) struct UnverifiedKey {
    pub(crate) key: Zeroizing<Vec<u8>>,
    /// Stored with the key. `None` if key holders are not recorded.
    pub(crate) holders: Option<KeyHolders>,
    pub(crate) collected_shares: ShareCollection,
}
