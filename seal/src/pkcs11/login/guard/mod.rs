//! The PIN guard: decides whether a PIN may be tried, and records the outcome on disk so that it
//! survives restarts.
//!
//! A token locks itself after a few wrong PINs, sometimes after one, and only its security officer
//! can unlock it. So each login is recorded on disk before it begins:
//!
//! ```text
//! begin: history and token flags allow it ─► attempt is durable ─► C_Login ─► record_outcome
//! ```
//!
//! Invariants
//! - If the attempt cannot be recorded, no login is tried.
//! - A rejected PIN is not tried again until a [`reset`], or a successful login with another PIN. A
//!   login with an unknown outcome (the process died, or the HSM returned a vendor-specific code)
//!   is retried at most once, and only if the token reports no wrong PIN. After that, an operator
//!   must [`reset`] the guard.
//! - A rejected PIN is not tried under another guard of this node either: the guards share a record
//!   for each token (`rejected`).
//! - A login is *doubtful* if it fails with a code that could hide a wrong PIN. Three of them stop
//!   that PIN until a [`reset`].
//! - Neither limit applies to a PIN that the token has accepted, while the token's flags prove that
//!   it has counted no wrong one. Nor is such a PIN blocked by a count that someone else caused.
//! - The file may have become unwritable, so this process also keeps the outcomes in memory. Other
//!   processes can add rejections through the file, but only a reset makes this process discard the
//!   outcomes that it failed to write.
//!
//! The file identifies a rejected PIN by its *tag*, a truncated hash of token and PIN.

mod attempt;
mod messages;
mod record;
mod rules;
mod state;
#[cfg(test)]
mod tests;

use std::{fs, io, os::unix::fs::MetadataExt as _, path::Path, time::Duration};

use cryptoki::error::Error as Pkcs11Error;

#[doc(hidden)]
pub use self::messages::RESTART_ADVICE;
pub(crate) use self::{rules::LOGIN_RETRY_DELAY, state::PinGuard};
use super::{
    flags::PinFlags,
    guard_file::{PinGuardFile, acquire_login_lock, parent_dir},
    outcome::{HsmLoginOutcome, classify_login},
    rejected, slot_record,
};
use crate::{error::HsmError, secret::SecretString};

/// How long a reset, or a write to another process's guard, waits for the lock. A node takes that
/// lock at its connection attempts, even if the guard then allows no login.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// Allows one more attempt with the configured PIN. Implements
/// `strongroom operator seal-reset-pin-guard`.
///
/// `path` is the guard file. Returns `false` if its directory does not exist, in which case no PIN
/// can have been rejected. The new file gets the directory's owner, because the command is often
/// run as root.
///
/// # Errors
/// When the file cannot be replaced, or a login does not finish within five seconds.
pub fn reset(path: &Path) -> io::Result<bool> {
    if !parent_dir(path).try_exists()? {
        return Ok(false);
    }

    let _lock = acquire_login_lock(path, LOCK_TIMEOUT)?;
    rejected::clear(parent_dir(path))?;
    slot_record::clear(path)?;
    // Overwrite the file without reading it, so that an operator can also recover from an
    // unparsable one.
    let mut file = PinGuardFile::new()?;
    file.retry = true;
    file.save(path)?;

    let owner = fs::metadata(parent_dir(path))?;
    if fs::symlink_metadata(path)?.uid() != owner.uid() {
        std::os::unix::fs::lchown(path, Some(owner.uid()), Some(owner.gid()))?;
    }
    Ok(true)
}

/// Checks that a seal's guard at `path`, which belongs to another process, would allow a login.
/// Used before a restart, and before logging in for a managed key that has the seal's token and
/// PIN.
pub(crate) fn check_seal_pin_guard(
    path: &Path,
    token: &str,
    pin: &SecretString,
    flags: PinFlags,
) -> Result<(), HsmError> {
    let mut guard = PinGuard::new(path.to_owned());
    guard.check(token, pin, flags).map(drop)
}

/// If `result` is a PIN rejection, records it in a seal's guard at `path`, which belongs to another
/// process.
pub(crate) fn record_in_seal_pin_guard(
    path: &Path,
    token: &str,
    pin: &SecretString,
    result: &Result<(), Pkcs11Error>,
) -> io::Result<()> {
    if classify_login(result) != HsmLoginOutcome::Refused {
        return Ok(());
    }
    let _lock = acquire_login_lock(path, LOCK_TIMEOUT)?;
    PinGuardFile::add_rejection(path, token, pin)
}
