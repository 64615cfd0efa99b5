//! Records that a token has accepted a PIN, so that the [guard](super::guard) knows it after a
//! restart too.
//!
//! The record is a file beside the guard's, because earlier releases reject unknown fields there. It
//! identifies the PIN by one byte of a hash: more would let a reader of the disk find the PIN. The
//! hash has no salt, so that the disks of all nodes reveal the same byte. One other PIN in 256 is
//! mistaken for the accepted one, and is still stopped by a rejection and before the final try.

use std::{
    ffi::OsString,
    fs, io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::{
    flags::PinFlags,
    guard_file::{remove_durably, write_durably},
};
use crate::secret::SecretString;

/// How many logins may fail while an earlier wrong PIN hides whether the token counts them.
const MAX_SUSPECT_LOGINS: u8 = 3;

/// The PIN with which the last successful login was made.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct AcceptedPin {
    token: String,
    check_byte: u8,
    /// Whether the token's flags have ever shown a wrong PIN.
    token_counts: bool,
    /// Failed logins since then that may have added to the token's count.
    suspect_logins: u8,
    /// Failed logins since then whose code could mean a wrong PIN.
    pub(super) doubtful_logins: u8,
}

impl AcceptedPin {
    /// Returns the record of a successful login, before which the token had `flags`.
    pub(super) fn new(guard: &Path, token: &str, pin: &SecretString, flags: PinFlags) -> Self {
        Self {
            token: token.to_owned(),
            check_byte: check_byte(pin),
            token_counts: flags == PinFlags::CountLow
                || Self::read(guard, token).is_some_and(|earlier| earlier.token_counts),
            suspect_logins: 0,
            doubtful_logins: 0,
        }
    }

    /// Returns the record if `token` has accepted `pin`. An unreadable one counts as absent, which
    /// only makes the guard stricter.
    pub(super) fn load(guard: &Path, token: &str, pin: &SecretString) -> Option<Self> {
        Self::read(guard, token).filter(|record| record.check_byte == check_byte(pin))
    }

    fn read(guard: &Path, token: &str) -> Option<Self> {
        let record: Self = serde_json::from_slice(&fs::read(record_path(guard)).ok()?).ok()?;
        (record.token == token).then_some(record)
    }

    /// Replaces or removes the record. The caller holds the guard's lock.
    pub(super) fn store(guard: &Path, record: Option<&Self>) -> io::Result<()> {
        let path = record_path(guard);
        let Some(record) = record else {
            return remove_durably(&path);
        };
        // An outdated record could allow too many logins.
        write_durably(&path, &serde_json::to_vec(record)?)
            .or_else(|error| remove_durably(&path).and(Err(error)))
    }

    /// Whether a count in `flags` may come from this PIN, which would then have been changed.
    pub(super) fn may_be_counted(&self, flags: PinFlags) -> bool {
        flags == PinFlags::CountLow && self.suspect_logins >= MAX_SUSPECT_LOGINS
    }

    /// Whether `flags` prove that the token has counted none of the earlier logins.
    pub(super) fn is_proved_uncounted(&self, flags: PinFlags) -> bool {
        flags == PinFlags::NoneCounted || (flags == PinFlags::Good && self.token_counts)
    }

    /// Returns the record after a failed login, given the token's flags `before` and, if they could
    /// be read, `after` it.
    pub(super) fn after_failure(
        mut self,
        before: PinFlags,
        after: Option<PinFlags>,
        is_device_error: bool,
    ) -> Self {
        let doubtful = u8::from(!is_device_error);
        self.doubtful_logins = self.doubtful_logins.saturating_add(doubtful);
        self.suspect_logins = match (before, after) {
            (PinFlags::CountLow, _) => self.suspect_logins.saturating_add(doubtful),
            (_, Some(PinFlags::Good | PinFlags::NoneCounted | PinFlags::Ignored)) => 0,
            (_, None) if is_device_error => 0,
            // A count is probably this login's.
            (_, Some(_) | None) => MAX_SUSPECT_LOGINS,
        };
        self
    }
}

fn check_byte(pin: &SecretString) -> u8 {
    let hash = Sha256::new_with_prefix(b"strongroom-accepted-pin/1").chain_update(pin.expose());
    hash.finalize().first().copied().unwrap_or_default()
}

fn record_path(guard: &Path) -> PathBuf {
    let mut path = OsString::from(guard);
    path.push(".accepted");
    path.into()
}
