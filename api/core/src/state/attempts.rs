//! Token generation and rekey attempts in progress. They exist only in the leader's memory.

use std::time::Instant;

use subtle::ConstantTimeEq as _;
use tokio::sync::Mutex;
use uuid::Uuid;
use zeroize::Zeroizing;

use crate::{message::pgp::PgpKey, ports::Sharing};

/// Shares that have come so far for one purpose.
pub(crate) struct Collection {
    /// Tells this collection from the next, so that nobody's share ends up in another one than it was meant for. Not secret.
    pub(crate) nonce: String,
    /// Different ones, fewer than are needed.
    pub(crate) shares: Vec<Zeroizing<Vec<u8>>>,
}

impl Collection {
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
    pub(crate) fn take(
        &mut self,
        share: Zeroizing<Vec<u8>>,
        needed: usize,
    ) -> Option<Vec<Zeroizing<Vec<u8>>>> {
        let is_known = |known: &Zeroizing<Vec<u8>>| bool::from(known.ct_eq(&share));
        if !self.shares.iter().any(is_known) {
            self.shares.push(share);
        }
        (self.shares.len() >= needed).then(|| std::mem::take(&mut self.shares))
    }

    /// Nothing was wrong with `shares`: the last one again is enough.
    pub(crate) fn give_back(&mut self, mut shares: Vec<Zeroizing<Vec<u8>>>) {
        shares.pop();
        self.shares = shares;
    }
}

/// Everything that operators are at, as far as this node knows.
#[derive(Default)]
pub struct AllAttempts {
    pub(crate) root_token: Attempts<RootToken>,
    /// To generate a DR operation token.
    pub(crate) operation_token: Attempts<RootToken>,
    /// To replace the operators' key.
    pub(crate) shares: Attempts<Rekey>,
    /// To replace the root key.
    pub(crate) root_key: Attempts<Rekey>,
}

impl AllAttempts {
    /// Ends them and wipes the shares: another node leads.
    pub async fn forget(&self) {
        self.root_token.forget().await;
        self.operation_token.forget().await;
        self.shares.forget().await;
        self.root_key.forget().await;
    }
}

/// The attempt of one kind that this node knows of, if any.
pub(crate) struct Attempts<Wanted>(pub(crate) Mutex<State<Wanted>>);

impl<Wanted> Default for Attempts<Wanted> {
    fn default() -> Self {
        Self(Mutex::new(State {
            attempt: None,
            refused: None,
        }))
    }
}

impl<Wanted> Attempts<Wanted> {
    pub(crate) async fn forget(&self) {
        self.0.lock().await.attempt = None;
    }
}

pub(crate) struct State<Wanted> {
    pub(crate) attempt: Option<Attempt<Wanted>>,
    /// When shares were last found to be wrong.
    pub(crate) refused: Option<Instant>,
}

pub(crate) struct Attempt<Wanted> {
    pub(crate) collected: Collection,
    pub(crate) with_token: bool,
    /// When it was begun, or got its last share.
    pub(crate) touched: Instant,
    pub(crate) wanted: Wanted,
}

/// What an attempt is to give.
pub(crate) struct RootToken {
    pub(crate) cover: Cover,
    /// Whether all others shall end.
    pub(crate) revoke_others: bool,
    /// Of the cluster's DR role when the attempt began.
    pub(crate) generation: u64,
}

/// What the token is given out under.
pub(crate) enum Cover {
    /// As long as a token.
    Password(Zeroizing<String>),
    Key(Box<PgpKey>),
}

/// What an attempt is to give.
pub(crate) struct Rekey {
    /// Of the new key.
    pub(crate) sharing: Sharing,
    /// One for each share, or none.
    pub(crate) pgp_keys: Vec<PgpKey>,
    pub(crate) backup: bool,
    pub(crate) must_be_verified: bool,
    pub(crate) unverified: Option<Unverified>,
}

/// A new key whose shares were given out and do not count yet.
pub(crate) struct Unverified {
    pub(crate) key: Zeroizing<Vec<u8>>,
    pub(crate) collected: Collection,
}
