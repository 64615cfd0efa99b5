//! Hashes and verifies passwords with argon2id, which is deliberately slow.
//!
//! Invariants
//! - Hashing runs in the CPU pool, on at most half of the processors, so other requests continue
//!   however many users log in.
//! - A check takes as long for a user who does not exist as for one who has an argon2id hash. A
//!   provided or imported bcrypt hash takes the time of its own cost.

use std::{str::FromStr, sync::LazyLock, thread::available_parallelism};

use argon2::{
    Argon2, Params, PasswordHasher, PasswordVerifier,
    password_hash::{self, phc::PasswordHash},
};
use bcrypt::HashParts;
use strongroom_kit::{Failure, Secret, cpu_pool::run_on_cpu_pool};
use tokio::sync::{Semaphore, SemaphorePermit};

static HASHING_PERMITS: LazyLock<Semaphore> = LazyLock::new(|| {
    let processors = available_parallelism().map_or(1, usize::from);
    Semaphore::new((processors / 2).max(1))
});

/// Limits the number of requests that hold or wait for a hashing permit.
static QUEUE_PERMITS: Semaphore = Semaphore::const_new(256);

/// The hash that a password is checked against if the user does not exist.
static DUMMY_HASH: LazyLock<Option<String>> = LazyLock::new(|| hash_password("").ok());

/// A permit to hash one password. Acquiring it can take a while, so read the user's lockout state
/// only afterwards.
pub(super) struct PasswordHashPermit {
    _permit: SemaphorePermit<'static>,
    _queue_permit: SemaphorePermit<'static>,
}

impl PasswordHashPermit {
    pub(super) async fn acquire() -> Result<Self, Failure> {
        let overloaded = Failure::Overloaded("too many concurrent password checks; try again");
        let queue_permit = QUEUE_PERMITS
            .try_acquire()
            .map_err(|_| overloaded.clone())?;
        let permit = HASHING_PERMITS.acquire().await.map_err(|_| overloaded)?;
        Ok(Self {
            _permit: permit,
            _queue_permit: queue_permit,
        })
    }

    /// Hashes `password` for storage.
    pub(super) async fn hash(self, password: Secret) -> Result<Secret, Failure> {
        let hash = self.run(move || hash_password(password.reveal())).await?;
        let hash = hash.map_err(|error| Failure::Internal(error.to_string()))?;
        Ok(hash.into())
    }

    /// Whether `password` matches `hash`. Without a hash, does the same work and returns `false`.
    pub(super) async fn verify(
        self,
        password: Secret,
        hash: Option<Secret>,
    ) -> Result<bool, Failure> {
        self.run(move || {
            // The first check computes the dummy hash, whether or not its user exists.
            let dummy_hash = DUMMY_HASH.as_deref().unwrap_or_default();
            let stored_hash = hash.as_ref().map_or(dummy_hash, Secret::reveal);
            verify_password(password.reveal(), stored_hash) && hash.is_some()
        })
        .await
    }

    /// Holds the permit until `work` finishes, even if the request is cancelled.
    async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        run_on_cpu_pool(move || {
            let result = work();
            drop(self);
            result
        })
        .await
    }
}

/// Hashes with OWASP's minimum parameters, 19 MiB and 2 passes, which takes about 30 ms.
fn hash_password(password: &str) -> password_hash::Result<String> {
    let mut argon2 = Argon2::default();
    if cfg!(test) {
        // Unit tests are built without optimization and do not test the cost.
        argon2 = Argon2::from(Params::new(8, 1, 1, None)?);
    }
    Ok(argon2.hash_password(password.as_bytes())?.to_string())
}

fn verify_password(password: &str, hash: &str) -> bool {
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

/// Whether `hash` is a bcrypt hash, which Vault accepts in place of a password, with a cost that
/// can be verified within a second.
pub(super) fn is_acceptable_bcrypt(hash: &str) -> bool {
    HashParts::from_str(hash).is_ok_and(|parts| (4..=14).contains(&parts.get_cost()))
}

/// Whether `hash` is a bcrypt hash of any cost, as an imported one may be.
pub(super) fn is_any_bcrypt(hash: &str) -> bool {
    HashParts::from_str(hash).is_ok()
}

/// Whether `hash` is a bcrypt hash whose cost is too high to verify. Verification cannot be
/// interrupted, and takes seconds at cost 16 and days at 31.
pub(super) fn is_too_costly(hash: &str) -> bool {
    HashParts::from_str(hash).is_ok_and(|parts| parts.get_cost() > 16)
}

/// Whether a match with a bcrypt hash proves that `typed` is the password itself. bcrypt reads 72
/// bytes of the password, repeated with a NUL after each copy, so other texts can match too.
pub(super) fn is_identified_by_bcrypt(typed: &str) -> bool {
    typed.len() < 72 && !typed.contains('\0')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_verify_against_argon2id_and_bcrypt_hashes_within_the_cost_limits() {
        let costs = (Params::DEFAULT_M_COST, Params::DEFAULT_T_COST);
        assert_eq!(costs, (19 << 10, 2), "OWASP's minimum Argon2 costs");
        let argon2_hash = hash_password("päss").unwrap();
        assert!(argon2_hash.starts_with("$argon2id$v=19$"), "{argon2_hash}");
        // From bcrypt's test vectors.
        let bcrypt_hash = "$2a$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW";
        for (password, hash, want) in [
            ("päss", argon2_hash.as_str(), true),
            ("pass", &argon2_hash, false),
            ("", &argon2_hash, false),
            ("U*U", bcrypt_hash, true),
            ("U*V", bcrypt_hash, false),
            ("", "", false),
        ] {
            assert_eq!(verify_password(password, hash), want, "{password} {hash}");
        }
        let slow = bcrypt_hash.replace("$05$", "$15$");
        assert!(
            is_acceptable_bcrypt(bcrypt_hash)
                && !is_acceptable_bcrypt(&slow)
                && !is_acceptable_bcrypt(&argon2_hash)
        );
        assert!(!is_too_costly(&slow));
        assert!(!verify_password(
            "U*U",
            &bcrypt_hash.replace("$05$", "$31$")
        ));
    }
}
