//! Hashes of passwords: argon2id, slow on purpose.
//!
//! Invariants
//! - Hashing runs in the CPU pool, on at most half of the processors: other requests go on, however many people log in.
//! - A check takes as long for a user who does not exist.

use std::{str::FromStr, sync::LazyLock, thread::available_parallelism};

use argon2::{
    Argon2, Params, PasswordHasher, PasswordVerifier,
    password_hash::{self, phc::PasswordHash},
};
use bcrypt::HashParts;
use strongroom_kit::{Failure, Secret, aside::aside};
use tokio::sync::{Semaphore, SemaphorePermit};

static TURNS: LazyLock<Semaphore> = LazyLock::new(|| {
    let processors = available_parallelism().map_or(1, usize::from);
    Semaphore::new((processors / 2).max(1))
});

/// For who waits for a turn, or has one.
static PLACES: Semaphore = Semaphore::const_new(256);

/// To be compared with when there is nothing else.
static NOBODYS: LazyLock<Option<String>> = LazyLock::new(|| hash("").ok());

/// Leave to hash a password. What decides whether it is worth it is better read after this: it may take a while.
pub(super) struct Turn {
    _turn: SemaphorePermit<'static>,
    _place: SemaphorePermit<'static>,
}

impl Turn {
    pub(super) async fn wait() -> Result<Self, Failure> {
        let too_many = Failure::Overloaded("too many concurrent password checks; try again");
        let place = PLACES.try_acquire().map_err(|_| too_many.clone())?;
        let turn = TURNS.acquire().await.map_err(|_| too_many)?;
        Ok(Self {
            _turn: turn,
            _place: place,
        })
    }

    /// The hash to store.
    pub(super) async fn hash(self, password: Secret) -> Result<Secret, Failure> {
        let hash = self.run(move || hash(password.reveal())).await?;
        let hash = hash.map_err(|error| Failure::Internal(error.to_string()))?;
        Ok(hash.into())
    }

    /// Whether `hash` is one of `password`; not if there is none.
    pub(super) async fn check(
        self,
        password: Secret,
        hash: Option<Secret>,
    ) -> Result<bool, Failure> {
        self.run(move || {
            // Made by the first check, whosever it is.
            let nobodys = NOBODYS.as_deref().unwrap_or_default();
            let to_compare = hash.as_ref().map_or(nobodys, Secret::reveal);
            matches(password.reveal(), to_compare) && hash.is_some()
        })
        .await
    }

    /// The turn lasts as long as the work, also when nobody waits for it any more.
    async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        aside(move || {
            let done = work();
            drop(self);
            done
        })
        .await
    }
}

/// OWASP's least: 19 MiB, 2 passes. It takes some 30 ms.
fn hash(password: &str) -> password_hash::Result<String> {
    let mut argon2 = Argon2::default();
    if cfg!(test) {
        // Tests are about other things, and are not optimised.
        argon2 = Argon2::from(Params::new(8, 1, 1, None)?);
    }
    Ok(argon2.hash_password(password.as_bytes())?.to_string())
}

fn matches(password: &str, hash: &str) -> bool {
    if is_any_bcrypt(hash) {
        return !is_too_costly(hash) && bcrypt::verify(password, hash).unwrap_or(false);
    }
    let hash = PasswordHash::new(hash);
    hash.is_ok_and(|hash| {
        Argon2::default()
            .verify_password(password.as_bytes(), &hash)
            .is_ok()
    })
}

/// Whether it is such a hash as Vault takes in place of a password, and one that can be checked in a second.
pub(super) fn is_bcrypt(hash: &str) -> bool {
    HashParts::from_str(hash).is_ok_and(|parts| (4..=14).contains(&parts.get_cost()))
}

/// Of any cost, as an imported hash may be.
pub(super) fn is_any_bcrypt(hash: &str) -> bool {
    HashParts::from_str(hash).is_ok()
}

/// Whether it is a bcrypt hash that is never checked. A check cannot be interrupted, and takes seconds at cost 16 and days at 31.
pub(super) fn is_too_costly(hash: &str) -> bool {
    HashParts::from_str(hash).is_ok_and(|parts| parts.get_cost() > 16)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_has_a_hash() {
        let costs = (Params::DEFAULT_M_COST, Params::DEFAULT_T_COST);
        assert_eq!(costs, (19 << 10, 2), "what OWASP asks for at least");
        let ours = hash("päss").unwrap();
        assert!(ours.starts_with("$argon2id$v=19$"), "{ours}");
        // From bcrypt's test vectors.
        let theirs = "$2a$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW";
        for (password, hash, want) in [
            ("päss", ours.as_str(), true),
            ("pass", &ours, false),
            ("", &ours, false),
            ("U*U", theirs, true),
            ("U*V", theirs, false),
            ("", "", false),
        ] {
            assert_eq!(matches(password, hash), want, "{password} {hash}");
        }
        let slow = theirs.replace("$05$", "$15$");
        assert!(is_bcrypt(theirs) && !is_bcrypt(&slow) && !is_bcrypt(&ours));
        assert!(!is_too_costly(&slow));
        assert!(!matches("U*U", &theirs.replace("$05$", "$31$")));
    }
}
