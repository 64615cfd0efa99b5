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
//! - Logins that fail for any other reason are retried with increasing backoff, because some
//!   modules report a wrong PIN like an outage. A missing token, session or resource adds no delay.
//! - A PIN that the token has [accepted](AcceptedPin) is not blocked by a count that someone else
//!   caused, and its delays stay below a minute. Its logins with an unknown outcome are unlimited
//!   only while the token's flags prove that none was counted.
//! - The file may have become unwritable, so this process also keeps the outcomes in memory. Other
//!   processes can add rejections through the file, but only a reset makes this process discard the
//!   outcomes that it failed to write.
//!
//! The file identifies a rejected PIN by its *tag*, a truncated hash of token and PIN.

use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use cryptoki::error::{Error as Pkcs11Error, RvError};

use super::{
    accepted::AcceptedPin,
    flags::PinFlags,
    guard_file::{LoginLock, PinGuardFile, acquire_login_lock, parent_dir},
    rejected, slot_record,
};
use crate::{
    error::{
        HsmError, Pkcs11ErrorClass, classify, describe_pkcs11_error, into_hsm_error,
        lacks_resources, misconfigured, unavailable,
    },
    secret::SecretString,
};

/// Maximum number of consecutive logins with an unknown outcome.
const MAX_UNKNOWN_OUTCOMES: u8 = 2;
/// The delay before the single retry after an unknown outcome, long enough for most HSMs to
/// restart.
///
/// Also the delay before a login checks whether a token without PIN flags is still locked. That
/// delay doubles each time, because the HSM may log every attempt.
pub(crate) const LOGIN_RETRY_DELAY: Duration = Duration::from_secs(5 * 60);
const MAX_LOGIN_RETRY_DELAY: Duration = Duration::from_secs(60 * 60);
/// The delays after consecutive logins that failed without showing whether the PIN is right. The
/// last one repeats.
const BACKOFF_SECONDS: [u64; 6] = [0, 5, 60, 120, 300, 900];
/// The minimum index into [`BACKOFF_SECONDS`] after an [`HsmLoginOutcome::WrongPinOrOutage`].
const WRONG_PIN_OR_OUTAGE_BACKOFF_INDEX: usize = 2;
/// The longest delay for an accepted PIN. With the connector's backoff, it stays below a minute.
const ACCEPTED_PIN_DELAY: Duration = Duration::from_secs(30);
/// How many failed logins get that delay on a token that may be counting them without showing it.
/// Those with `CKR_DEVICE_ERROR` are not among them.
const MAX_PROMPT_DOUBTFUL_LOGINS: u8 = 10;
/// How long a reset, or a write to another process's guard, waits for the lock. A node takes that
/// lock at its connection attempts, even if the guard then allows no login.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// The outcome of earlier logins, as far as it affects the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PinHistory {
    /// No rejection or unknown outcome is recorded.
    Clean,
    /// Also, the token has accepted this PIN, so a wrong PIN in its count is someone else's.
    Accepted,
    /// Other PINs were rejected, which explains the token's wrong-PIN count.
    OtherPinsRejected,
    /// An operator has allowed another attempt.
    Reset,
    /// One login ended without a known outcome.
    OneUnknownOutcome,
    /// The retry also ended without a known outcome.
    TwoUnknownOutcomes,
    /// This PIN was rejected.
    Rejected,
}

/// Why a login is not allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LoginBlockReason {
    /// The token reports that its user PIN is locked. Its security officer must unlock it.
    Locked,
    /// The token has counted a wrong PIN that this guard did not try. Cleared by a successful login
    /// with another tool, or by a reset.
    UnexplainedWrongPin,
    /// One more wrong PIN would lock the token. Cleared by a successful login with another tool,
    /// but not by a reset.
    FinalTry,
    /// Two logins had an unknown outcome, or one did and the token has counted a wrong PIN. Cleared
    /// by a reset.
    UnknownOutcome,
    /// The token has rejected this PIN. Cleared by configuring another PIN, or by a reset.
    PinRejected,
}

/// Decides whether a login may be tried.
fn check_login_allowed(history: PinHistory, flags: PinFlags) -> Result<(), LoginBlockReason> {
    match (history, flags) {
        (PinHistory::Rejected, _) => Err(LoginBlockReason::PinRejected),
        (_, PinFlags::Locked) => Err(LoginBlockReason::Locked),
        (PinHistory::TwoUnknownOutcomes, _) => Err(LoginBlockReason::UnknownOutcome),
        (_, PinFlags::FinalTry) => Err(LoginBlockReason::FinalTry),
        (PinHistory::OneUnknownOutcome, PinFlags::CountLow) => {
            Err(LoginBlockReason::UnknownOutcome)
        }
        (PinHistory::Clean, PinFlags::CountLow) => Err(LoginBlockReason::UnexplainedWrongPin),
        (_, PinFlags::Good | PinFlags::NoneCounted | PinFlags::Ignored)
        | (
            PinHistory::Accepted | PinHistory::OtherPinsRejected | PinHistory::Reset,
            PinFlags::CountLow,
        ) => Ok(()),
    }
}

/// What the result of C_Login shows about the PIN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HsmLoginOutcome {
    Accepted,
    Refused,
    /// The token accepts no PIN, so this one is not necessarily wrong.
    Locked,
    /// The HSM or the session failed, and the PIN was not checked.
    PinNotChecked,
    /// `CKR_USER_TYPE_INVALID`, which NetHSM's module returns both for a wrong PIN and when it
    /// cannot reach the HSM.
    WrongPinOrOutage,
    /// A vendor-specific or unknown code.
    Unknown,
}

pub(super) fn classify_login(result: &Result<(), Pkcs11Error>) -> HsmLoginOutcome {
    use Pkcs11Error::Pkcs11;
    match result {
        // A login applies to all sessions of the process, so an existing one counts as success.
        Ok(()) | Err(Pkcs11(RvError::UserAlreadyLoggedIn, _)) => HsmLoginOutcome::Accepted,
        Err(error) if lacks_resources(error) => HsmLoginOutcome::PinNotChecked,
        Err(Pkcs11(RvError::PinLocked, _)) => HsmLoginOutcome::Locked,
        Err(Pkcs11(RvError::UserTypeInvalid, _)) => HsmLoginOutcome::WrongPinOrOutage,
        Err(Pkcs11(RvError::VendorDefined(_) | RvError::UnknownErrorCode(_), _)) => {
            HsmLoginOutcome::Unknown
        }
        Err(error) => match classify(error) {
            Pkcs11ErrorClass::Pin => HsmLoginOutcome::Refused,
            Pkcs11ErrorClass::Data
            | Pkcs11ErrorClass::Ambiguous
            | Pkcs11ErrorClass::Session
            | Pkcs11ErrorClass::Login
            | Pkcs11ErrorClass::Device
            | Pkcs11ErrorClass::Config => HsmLoginOutcome::PinNotChecked,
        },
    }
}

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
    let state = guard.load_state(token, pin, flags);
    let history = state.map_err(|error| guard.io_error(&error))?.history;
    check_login_allowed(history, flags).map_err(|reason| guard.blocked_error(reason))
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

impl PinGuardFile {
    fn history(&self, token: &str, pin: &SecretString) -> io::Result<PinHistory> {
        if self.has_rejected(token, pin)? {
            return Ok(PinHistory::Rejected);
        }
        Ok(match self.unknown_outcomes {
            0 if self.retry => PinHistory::Reset,
            0 if self.refused.is_empty() => PinHistory::Clean,
            0 => PinHistory::OtherPinsRejected,
            1 => PinHistory::OneUnknownOutcome,
            2.. => PinHistory::TwoUnknownOutcomes,
        })
    }

    /// Returns a copy that counts one more login with an unknown outcome.
    fn with_login_in_flight(&self) -> Self {
        Self {
            unknown_outcomes: self
                .unknown_outcomes
                .saturating_add(1)
                .min(MAX_UNKNOWN_OUTCOMES),
            retry: false,
            ..self.clone()
        }
    }
}

/// What is recorded about a PIN before a login.
struct PinState {
    file: PinGuardFile,
    history: PinHistory,
    accepted: Option<AcceptedPin>,
}

/// The PIN guard of one seal, or of one connection for managed keys.
pub(crate) struct PinGuard {
    path: PathBuf,
    /// The contents that the file has, or would have if the last write had succeeded.
    cached: Option<PinGuardFile>,
    /// Whether `cached` was written, in which case a difference in the file comes from another
    /// process.
    is_saved: bool,
    /// Whether a login of this process has succeeded.
    pub(super) has_logged_in: bool,
    /// Logins fail with this error until this time.
    blocked_until: Option<(Instant, HsmError)>,
    /// Number of consecutive logins that found the token locked.
    locked_logins: u32,
    /// Index into [`BACKOFF_SECONDS`] for the next login that fails without showing whether the PIN
    /// is right.
    backoff_index: usize,
    /// The HSM's return code for the last failed login, in parentheses, for messages.
    last_error_code: String,
    /// For the PIN of a managed key, whether no token has accepted it yet. `None` for a seal's PIN.
    managed_key_pin_is_new: Option<bool>,
}

/// A login whose start is recorded on disk, and whose [outcome](HsmLoginAttempt::record_outcome) is
/// not.
#[must_use]
pub(crate) struct HsmLoginAttempt<'a> {
    guard: &'a mut PinGuard,
    token: &'a str,
    pin: &'a SecretString,
    file_before: PinGuardFile,
    accepted_before: Option<AcceptedPin>,
    flags: PinFlags,
    /// The flags after a failed login, which tell its count from a later one of someone else.
    pub(super) flags_after: Option<PinFlags>,
    /// Blocks other logins under this guard.
    _lock: fs::File,
}

impl PinGuard {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self {
            path,
            cached: None,
            is_saved: false,
            has_logged_in: false,
            blocked_until: None,
            locked_logins: 0,
            backoff_index: 0,
            last_error_code: String::new(),
            managed_key_pin_is_new: None,
        }
    }

    /// Takes the lock that excludes other logins. Waits up to `timeout` for one in progress, such
    /// as that of another seal of this node.
    ///
    /// # Errors
    /// If the wait times out, or the guard's directory cannot be used.
    pub(crate) fn acquire_lock(&self, timeout: Duration) -> Result<LoginLock, HsmError> {
        acquire_login_lock(&self.path, timeout).map_err(|error| self.map_lock_error(&error))
    }

    pub(super) fn map_lock_error(&self, error: &io::Error) -> HsmError {
        if error.kind() == io::ErrorKind::WouldBlock {
            unavailable(error.to_string())
        } else {
            self.io_error(error)
        }
    }

    /// Returns the error for a PIN that the token has already rejected under any guard.
    /// `is_managed_key` is set for the PIN of a registered managed key.
    pub(super) fn already_rejected_error(&mut self, is_managed_key: bool) -> HsmError {
        self.managed_key_pin_is_new = is_managed_key.then_some(false);
        self.blocked_error(LoginBlockReason::PinRejected)
    }

    /// Durably records the start of a login, if `pin` may be tried on `token` (its serial number
    /// and label).
    ///
    /// # Errors
    /// The reason why no login is allowed now.
    pub(crate) fn begin<'a>(
        &'a mut self,
        lock: LoginLock,
        token: &'a str,
        pin: &'a SecretString,
        flags: PinFlags,
    ) -> Result<HsmLoginAttempt<'a>, HsmError> {
        let state = self.load_state(token, pin, flags);
        let PinState {
            file: file_before,
            history,
            accepted,
        } = state.map_err(|error| self.io_error(&error))?;
        let history = match (history, self.managed_key_pin_is_new) {
            // Otherwise a client could try one PIN after another.
            (PinHistory::OtherPinsRejected, Some(true)) => PinHistory::Rejected,
            (PinHistory::OneUnknownOutcome, Some(true)) => PinHistory::TwoUnknownOutcomes,
            // The token may have counted a client's wrong PIN under another guard. That must not
            // block the PINs of registered keys.
            (PinHistory::Clean, Some(false)) => PinHistory::OtherPinsRejected,
            (history, _) => history,
        };

        if let Err(reason) = check_login_allowed(history, flags) {
            return Err(self.blocked_error(reason));
        }
        if let Some((until, blocked_error)) = &self.blocked_until
            && Instant::now() < *until
        {
            return Err(blocked_error.clone());
        }

        let written = file_before.with_login_in_flight().save(&self.path);
        written.map_err(|error| self.io_error(&error))?;
        Ok(HsmLoginAttempt {
            guard: self,
            token,
            pin,
            file_before,
            accepted_before: accepted,
            flags,
            flags_after: None,
            _lock: lock.file,
        })
    }

    /// Like [`PinGuard::begin`], for the PIN of a managed key. `is_new` is set if no token has
    /// accepted it yet.
    pub(crate) fn begin_for_managed_key<'a>(
        &'a mut self,
        lock: LoginLock,
        token: &'a str,
        pin: &'a SecretString,
        flags: PinFlags,
        is_new: bool,
    ) -> Result<HsmLoginAttempt<'a>, HsmError> {
        self.managed_key_pin_is_new = Some(is_new);
        self.begin(lock, token, pin, flags)
    }

    fn load_state(
        &mut self,
        token: &str,
        pin: &SecretString,
        flags: PinFlags,
    ) -> io::Result<PinState> {
        let mut file = self.load_latest()?;
        let accepted = AcceptedPin::load(&self.path, token, pin);
        let trusted = accepted.as_ref().filter(|pin| !pin.may_be_counted(flags));
        if trusted.is_some_and(|pin| pin.is_proved_uncounted(flags)) {
            file.unknown_outcomes = 0;
        }
        let mut history = file.history(token, pin)?;
        if history == PinHistory::Clean && trusted.is_some() {
            history = PinHistory::Accepted;
        }
        Ok(PinState {
            file,
            history,
            accepted,
        })
    }

    /// Merges the file with the in-memory state. If the guard was reset, discards the in-memory
    /// state instead.
    fn load_latest(&mut self) -> io::Result<PinGuardFile> {
        let stored = PinGuardFile::load(&self.path)?;
        let was_reset = |stored: &PinGuardFile| {
            let cached = self.cached.as_ref();
            // Detect a reset by the new salt, not by `retry`, which another process may have
            // consumed.
            cached.is_some_and(|cached| stored.salt != cached.salt)
        };
        if stored.as_ref().is_some_and(was_reset) {
            *self = Self {
                managed_key_pin_is_new: self.managed_key_pin_is_new,
                has_logged_in: self.has_logged_in,
                ..Self::new(std::mem::take(&mut self.path))
            };
        }

        match (&self.cached, stored) {
            (Some(cached), stored) => {
                // Meanwhile, another process of this node may have had a PIN rejected, or died
                // during a login.
                let mut cached = cached.clone();
                if let Some(stored) = stored {
                    if self.is_saved {
                        cached.unknown_outcomes = stored.unknown_outcomes;
                        cached.retry = stored.retry;
                    }
                    stored
                        .refused
                        .into_iter()
                        .for_each(|tag| cached.add_rejected_tag(tag));
                }
                Ok(cached)
            }
            (None, Some(stored)) => Ok(stored),
            (None, None) => PinGuardFile::new(),
        }
    }

    fn io_error(&self, error: &io::Error) -> HsmError {
        misconfigured(format!(
            "no PIN is tried, because the PIN guard {} cannot be read and written: {error}",
            self.path.display()
        ))
    }

    fn blocked_error(&mut self, reason: LoginBlockReason) -> HsmError {
        let reset_hint = format!(
            "run `strongroom operator seal-reset-pin-guard` (guard file {})",
            self.path.display()
        );
        let code = &self.last_error_code;

        let message = match reason {
            LoginBlockReason::Locked => {
                // The token's flags will show when it is unlocked.
                self.blocked_until = None;
                return pin_locked_error();
            }
            LoginBlockReason::FinalTry if self.managed_key_pin_is_new.is_some() => {
                "one more wrong PIN would lock the token; log in once with the correct PIN using \
                 another tool"
                    .to_owned()
            }
            LoginBlockReason::UnexplainedWrongPin
            | LoginBlockReason::UnknownOutcome
            | LoginBlockReason::PinRejected
                if self.managed_key_pin_is_new.is_some() =>
            {
                format!(
                    "this PIN or an earlier one was not accepted{code}, and more tries could lock \
                     the token; check the PIN, and have an operator run `strongroom operator \
                     seal-reset-pin-guard -kms-library=NAME` on this node (for a new PIN: the \
                     leader)"
                )
            }
            LoginBlockReason::UnexplainedWrongPin => format!(
                "a wrong PIN was entered on this token; check the PIN, then log in once with it \
                 using another tool, or {reset_hint}, or set ignore_pin_flags"
            ),
            LoginBlockReason::FinalTry => {
                "one more wrong PIN would lock the token; log in once with the correct PIN using \
                 another tool, or set ignore_pin_flags"
                    .to_owned()
            }
            LoginBlockReason::UnknownOutcome => format!(
                "the outcome of the last login is unknown, because this process exited during it \
                 or the HSM returned a vendor-specific code{code}, and another attempt could lock \
                 the token; verify the PIN on the HSM, then {reset_hint}"
            ),
            LoginBlockReason::PinRejected => format!(
                "the token rejected it{code}; correct the PIN and restart the node (a reload does \
                 not renew systemd credentials or environment variables), or, if the PIN is \
                 correct and the HSM has been fixed, {reset_hint}"
            ),
        };
        HsmError::PinRefused { why: message }
    }

    /// Blocks logins for `delay`, unless the node is restarted or the guard is reset. Returns
    /// `error`.
    fn block_for(&mut self, delay: Duration, error: HsmError) -> HsmError {
        self.blocked_until = Some((Instant::now() + delay, error.clone()));
        error
    }

    /// Delays the next login after one that failed without showing whether the PIN is right.
    fn back_off(&mut self, error: Pkcs11Error, max_delay: Duration) -> HsmError {
        let seconds = BACKOFF_SECONDS.get(self.backoff_index);
        let seconds = seconds.map(|seconds| max_delay.as_secs().min(*seconds));
        self.backoff_index = (self.backoff_index + 1).min(BACKOFF_SECONDS.len() - 1);
        let Some(seconds @ 1..) = seconds else {
            return into_hsm_error(error.into());
        };
        let reason = format!(
            "the login failed{}; some modules report a wrong PIN that way, so check the PIN and \
             the connection. The next login attempt is in {seconds} seconds, or after a restart or \
             `strongroom operator seal-reset-pin-guard`",
            self.last_error_code
        );
        let reason = if classify(&error) == Pkcs11ErrorClass::Config {
            misconfigured(reason)
        } else {
            unavailable(reason)
        };
        self.block_for(Duration::from_secs(seconds), reason)
    }
}

/// Whether the token or the session has disappeared, or a resource is exhausted. No module reports
/// a wrong PIN that way, so recovery from an outage need not wait.
fn is_unrelated_to_pin(error: &Pkcs11Error) -> bool {
    use RvError::{
        CryptokiNotInitialized, DeviceRemoved, SessionClosed, SessionHandleInvalid, SlotIdInvalid,
        TokenNotPresent,
    };
    lacks_resources(error)
        || matches!(
            error,
            Pkcs11Error::Pkcs11(
                CryptokiNotInitialized
                    | DeviceRemoved
                    | SessionClosed
                    | SessionHandleInvalid
                    | SlotIdInvalid
                    | TokenNotPresent,
                _
            )
        )
}

fn pin_locked_error() -> HsmError {
    unavailable(
        "the token's user PIN is locked; its security officer must unlock it, then this node \
         resumes automatically",
    )
}

impl HsmLoginAttempt<'_> {
    /// Records the outcome of the login. If the write fails, this process keeps the outcome in
    /// memory, and a later process finds a login with an unknown outcome.
    ///
    /// # Errors
    /// If the login did not succeed.
    pub(crate) fn record_outcome(self, result: Result<(), Pkcs11Error>) -> Result<(), HsmError> {
        let mut outcome = classify_login(&result);
        // Each new PIN of a managed key gets its own `PinGuard`, so only the file can keep a client
        // from trying more PINs.
        if outcome == HsmLoginOutcome::WrongPinOrOutage
            && self.guard.managed_key_pin_is_new == Some(true)
        {
            outcome = HsmLoginOutcome::Unknown;
        }

        self.update_accepted_pin(outcome, &result);
        let max_delay = self.max_delay(outcome);
        let file_after = self.guard_file_after(outcome);
        let guard = self.guard;
        let saved = file_after.save(&guard.path);
        guard.is_saved = saved.is_ok();
        if let Err(error) = saved {
            tracing::error!(
                %error,
                ?outcome,
                "failed to record the outcome of a login in the PIN guard"
            );
        }
        let is_final_attempt = file_after.unknown_outcomes >= MAX_UNKNOWN_OUTCOMES;
        guard.cached = Some(file_after);

        if outcome != HsmLoginOutcome::Locked {
            guard.locked_logins = 0;
        }
        if outcome == HsmLoginOutcome::Accepted {
            guard.backoff_index = 0;
            guard.has_logged_in = true;
        }

        let Err(error) = result else { return Ok(()) };
        guard.last_error_code = format!(" ({})", describe_pkcs11_error(&error));
        Err(match outcome {
            HsmLoginOutcome::Accepted => return Ok(()),
            HsmLoginOutcome::PinNotChecked if is_unrelated_to_pin(&error) => {
                into_hsm_error(error.into())
            }
            HsmLoginOutcome::PinNotChecked => guard.back_off(error, max_delay),
            HsmLoginOutcome::WrongPinOrOutage => {
                guard.backoff_index = guard.backoff_index.max(WRONG_PIN_OR_OUTAGE_BACKOFF_INDEX);
                guard.back_off(error, max_delay)
            }
            HsmLoginOutcome::Refused => guard.blocked_error(LoginBlockReason::PinRejected),
            HsmLoginOutcome::Locked => {
                let delay = LOGIN_RETRY_DELAY.saturating_mul(1 << guard.locked_logins.min(10));
                guard.locked_logins += 1;
                guard.block_for(delay.min(max_delay), pin_locked_error())
            }
            HsmLoginOutcome::Unknown if max_delay < LOGIN_RETRY_DELAY => {
                guard.back_off(error, max_delay)
            }
            HsmLoginOutcome::Unknown if is_final_attempt => {
                guard.blocked_error(LoginBlockReason::UnknownOutcome)
            }
            HsmLoginOutcome::Unknown => {
                let reason = format!(
                    "the login returned a vendor-specific code{}; one more attempt follows in {} \
                     minutes, or when this node is restarted, if the token reports no wrong PIN",
                    guard.last_error_code,
                    LOGIN_RETRY_DELAY.as_secs() / 60
                );
                guard.block_for(LOGIN_RETRY_DELAY, unavailable(reason))
            }
        })
    }

    /// Returns the longest delay before the next login.
    fn max_delay(&self, outcome: HsmLoginOutcome) -> Duration {
        let is_prompt = self.accepted_before.as_ref().is_some_and(|pin| {
            let is_harmless = match outcome {
                HsmLoginOutcome::Accepted | HsmLoginOutcome::Locked => true,
                HsmLoginOutcome::PinNotChecked | HsmLoginOutcome::WrongPinOrOutage => {
                    pin.doubtful_logins < MAX_PROMPT_DOUBTFUL_LOGINS
                }
                HsmLoginOutcome::Refused | HsmLoginOutcome::Unknown => false,
            };
            pin.is_proved_uncounted(self.flags) || (is_harmless && !pin.may_be_counted(self.flags))
        });
        if is_prompt {
            ACCEPTED_PIN_DELAY
        } else {
            MAX_LOGIN_RETRY_DELAY
        }
    }

    fn update_accepted_pin(&self, outcome: HsmLoginOutcome, result: &Result<(), Pkcs11Error>) {
        // A client must not learn whether its guess resembles another client's PIN.
        if self.guard.managed_key_pin_is_new == Some(true)
            || result.as_ref().is_err_and(is_unrelated_to_pin)
        {
            return;
        }
        let path = &self.guard.path;
        let accepted = match outcome {
            HsmLoginOutcome::Accepted => {
                Some(AcceptedPin::new(path, self.token, self.pin, self.flags))
            }
            HsmLoginOutcome::Refused => None,
            HsmLoginOutcome::Locked => return,
            HsmLoginOutcome::PinNotChecked
            | HsmLoginOutcome::WrongPinOrOutage
            | HsmLoginOutcome::Unknown => {
                let is_device_error =
                    matches!(result, Err(Pkcs11Error::Pkcs11(RvError::DeviceError, _)));
                let before = self.accepted_before.clone();
                before.map(|pin| pin.after_failure(self.flags, self.flags_after, is_device_error))
            }
        };
        if accepted != self.accepted_before
            && let Err(error) = AcceptedPin::store(path, accepted.as_ref())
        {
            tracing::error!(%error, "failed to record whether the token accepts the PIN");
        }
    }

    /// Returns the contents of the guard file after `outcome`.
    fn guard_file_after(&self, outcome: HsmLoginOutcome) -> PinGuardFile {
        let mut file = self.file_before.clone();
        match outcome {
            HsmLoginOutcome::Accepted => {
                file.refused.clear();
                file.unknown_outcomes = 0;
                file.retry = false;
            }
            HsmLoginOutcome::Refused => {
                file.unknown_outcomes = 0;
                file.retry = false;
                match self.file_before.pin_tag(self.token, self.pin) {
                    Ok(tag) => file.add_rejected_tag(tag),
                    // Without a tag, block all PINs rather than risk retrying this one.
                    Err(_) => file.unknown_outcomes = MAX_UNKNOWN_OUTCOMES,
                }
            }
            HsmLoginOutcome::Locked
            | HsmLoginOutcome::PinNotChecked
            | HsmLoginOutcome::WrongPinOrOutage => {}
            HsmLoginOutcome::Unknown => {
                let evidence = self.accepted_before.as_ref().zip(self.flags_after);
                if !evidence.is_some_and(|(pin, flags)| pin.is_proved_uncounted(flags)) {
                    file = self.file_before.with_login_in_flight();
                }
            }
        }
        file
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use cryptoki::context::Function;

    use super::*;
    use crate::pkcs11::login::guard_file::TAG_LEN;

    fn guard() -> (tempfile::TempDir, PinGuard) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pin-guard.json");
        (dir, PinGuard::new(path))
    }

    /// Returns a new guard on the same file, as after a restart.
    fn restarted(guard: &PinGuard) -> PinGuard {
        PinGuard::new(guard.path.clone())
    }

    fn login_error(code: RvError) -> Result<(), Pkcs11Error> {
        Err(Pkcs11Error::Pkcs11(code, Function::Login))
    }

    const OK: Result<(), Pkcs11Error> = Ok(());
    const VENDOR_CODE: RvError = RvError::VendorDefined(1);

    /// Attempts a login in which C_Login returns `result`. Returns `None` if the guard blocks it.
    fn log_in(
        guard: &mut PinGuard,
        pin: &str,
        flags: PinFlags,
        result: Result<(), Pkcs11Error>,
    ) -> Option<Result<(), HsmError>> {
        let pin = SecretString::from(pin);
        let login = guard.begin_now("token", &pin, flags).ok()?;
        Some(login.record_outcome(result))
    }

    impl PinGuard {
        fn begin_now<'a>(
            &'a mut self,
            token: &'a str,
            pin: &'a SecretString,
            flags: PinFlags,
        ) -> Result<HsmLoginAttempt<'a>, HsmError> {
            self.begin(self.acquire_lock(Duration::ZERO)?, token, pin, flags)
        }
    }

    #[test]
    fn a_login_of_another_seal_is_waited_for() {
        let dir = tempfile::tempdir().unwrap();
        let [one, other] = ["one", "other"].map(|name| PinGuard::new(dir.path().join(name)));
        let first = one.acquire_lock(Duration::ZERO).unwrap();
        assert!(!first.has_waited);
        assert!(other.acquire_lock(Duration::from_millis(30)).is_err());
        drop(first);
        // Repeated if the thread starts too late to find the lock held.
        let has_waited = (0..100).any(|_| {
            let first = one.acquire_lock(Duration::from_secs(60)).unwrap();
            std::thread::scope(|scope| {
                let waits = scope.spawn(|| {
                    other
                        .acquire_lock(Duration::from_secs(60))
                        .unwrap()
                        .has_waited
                });
                assert!(one.acquire_lock(Duration::from_millis(30)).is_err());
                drop(first);
                waits.join().unwrap()
            })
        });
        assert!(has_waited);
    }

    fn blocked_message(guard: &mut PinGuard, pin: &str, flags: PinFlags) -> String {
        let pin = SecretString::from(pin);
        let Err(error) = guard.begin_now("token", &pin, flags).map(|_| ()) else {
            panic!("a login was allowed");
        };
        error.to_string()
    }

    #[test]
    fn history_and_flags_decide_whether_a_login_is_allowed() {
        use LoginBlockReason as O;
        let flags = [
            PinFlags::Good,
            PinFlags::CountLow,
            PinFlags::FinalTry,
            PinFlags::Locked,
        ];
        let (final_try, locked, unknown) =
            (Err(O::FinalTry), Err(O::Locked), Err(O::UnknownOutcome));
        let ok = Ok(());
        #[rustfmt::skip]
        let table = [
            // by flags:                      good     count low                    final try  locked
            (PinHistory::Clean,              [ok,      Err(O::UnexplainedWrongPin), final_try, locked]),
            (PinHistory::OtherPinsRejected,  [ok,      ok,                          final_try, locked]),
            (PinHistory::Accepted,           [ok,      ok,                          final_try, locked]),
            (PinHistory::Reset,              [ok,      ok,                          final_try, locked]),
            (PinHistory::OneUnknownOutcome,  [ok,      unknown,                     final_try, locked]),
            (PinHistory::TwoUnknownOutcomes, [unknown, unknown,                     unknown,   locked]),
            (PinHistory::Rejected,           [Err(O::PinRejected); 4]),
        ];
        for (history, row) in table {
            for (flags, want) in flags.into_iter().zip(row) {
                assert_eq!(
                    check_login_allowed(history, flags),
                    want,
                    "{history:?} {flags:?}"
                );
            }
        }
    }

    /// The history in the guard file's new contents after each result of C_Login.
    #[test]
    fn each_login_result_leads_to_the_expected_history() {
        let refused = [PinHistory::Rejected; 3];
        for (result, want) in [
            // The three histories before the login: clean, one unknown outcome, and reset.
            (OK, [PinHistory::Clean; 3]),
            (
                login_error(RvError::UserAlreadyLoggedIn),
                [PinHistory::Clean; 3],
            ),
            (login_error(RvError::PinIncorrect), refused),
            (login_error(RvError::PinLenRange), refused),
            (login_error(RvError::PinExpired), refused),
            (
                login_error(RvError::PinLocked),
                [
                    PinHistory::Clean,
                    PinHistory::OneUnknownOutcome,
                    PinHistory::Reset,
                ],
            ),
            (
                login_error(RvError::DeviceError),
                [
                    PinHistory::Clean,
                    PinHistory::OneUnknownOutcome,
                    PinHistory::Reset,
                ],
            ),
            (
                login_error(RvError::GeneralError),
                [
                    PinHistory::Clean,
                    PinHistory::OneUnknownOutcome,
                    PinHistory::Reset,
                ],
            ),
            (
                login_error(VENDOR_CODE),
                [
                    PinHistory::OneUnknownOutcome,
                    PinHistory::TwoUnknownOutcomes,
                    PinHistory::OneUnknownOutcome,
                ],
            ),
            (
                login_error(RvError::UnknownErrorCode(7)),
                [
                    PinHistory::OneUnknownOutcome,
                    PinHistory::TwoUnknownOutcomes,
                    PinHistory::OneUnknownOutcome,
                ],
            ),
        ] {
            let outcome = classify_login(&result);
            for (at, want) in want.into_iter().enumerate() {
                let (_dir, mut guard) = guard();
                let mut file = PinGuardFile::new().unwrap();
                file.unknown_outcomes = u8::from(at == 1);
                file.retry = at == 2;
                file.save(&guard.path).unwrap();
                let pin = SecretString::from("1");
                let login = guard.begin_now("token", &pin, PinFlags::Good).unwrap();
                let after = login.guard_file_after(outcome);
                assert_eq!(
                    after.history("token", &pin).unwrap(),
                    want,
                    "{result:?} {at}"
                );
            }
        }
    }

    #[test]
    fn a_refused_pin_stays_refused_for_that_token_alone() {
        let (_dir, mut guard) = guard();
        let refused = log_in(
            &mut guard,
            "1111",
            PinFlags::Good,
            login_error(RvError::PinIncorrect),
        );
        let text = refused.unwrap().unwrap_err().to_string();
        assert!(text.contains("PinIncorrect@Login"), "{text}");
        for mut guard in [restarted(&guard), guard] {
            let text = blocked_message(&mut guard, "1111", PinFlags::Good);
            assert!(text.contains("seal-reset-pin-guard"), "{text}");
            let pin = SecretString::from("1111");
            let login = guard.begin_now("other", &pin, PinFlags::CountLow).unwrap();
            assert!(
                login
                    .record_outcome(login_error(RvError::DeviceRemoved))
                    .is_err()
            );
        }
    }

    #[test]
    fn a_corrected_pin_is_tried_at_once_and_clears_the_record() {
        let (_dir, mut guard) = guard();
        let _ = log_in(
            &mut guard,
            "1111",
            PinFlags::Good,
            login_error(RvError::PinIncorrect),
        );
        let accepted = log_in(&mut restarted(&guard), "2222", PinFlags::CountLow, OK);
        assert_eq!(accepted, Some(Ok(())));
        let stored = PinGuardFile::load(&guard.path).unwrap().unwrap();
        assert_eq!((stored.refused.len(), stored.unknown_outcomes), (0, 0));
    }

    /// If the process dies during the second login too, no third is tried until a reset.
    #[test]
    fn a_process_that_died_during_a_login_allows_one_more() {
        let (_dir, guard) = guard();
        let pin = SecretString::from("1");
        for _ in 0..2 {
            let mut dying = restarted(&guard);
            drop(dying.begin_now("token", &pin, PinFlags::Good).unwrap());
        }
        let text = blocked_message(&mut restarted(&guard), "1", PinFlags::Good);
        assert!(text.contains("seal-reset-pin-guard"), "{text}");
        assert!(reset(&guard.path).unwrap());
        assert_eq!(
            log_in(&mut restarted(&guard), "1", PinFlags::Good, OK),
            Some(Ok(()))
        );
    }

    #[test]
    fn a_running_process_counts_the_logins_of_other_processes() {
        let (_dir, mut running) = guard();
        assert_eq!(log_in(&mut running, "1", PinFlags::Good, OK), Some(Ok(())));
        let pin = SecretString::from("1");
        for _ in 0..2 {
            let mut dying = restarted(&running);
            drop(dying.begin_now("token", &pin, PinFlags::Good).unwrap());
        }
        assert!(blocked_message(&mut running, "1", PinFlags::Good).contains("unknown"));

        // A reset allows one attempt, not one for each process.
        assert!(reset(&running.path).unwrap());
        let wrong = login_error(RvError::PinIncorrect);
        assert!(log_in(&mut restarted(&running), "1", PinFlags::Good, wrong).is_some());
        assert!(blocked_message(&mut running, "1", PinFlags::Good).contains("rejected"));
    }

    #[test]
    fn a_vendor_specific_code_allows_one_delayed_retry() {
        let (_dir, mut guard) = guard();
        let first = log_in(&mut guard, "1", PinFlags::Good, login_error(VENDOR_CODE));
        let first = first.unwrap().unwrap_err();
        assert!(matches!(first, HsmError::Unavailable { .. }), "{first}");
        assert_eq!(
            blocked_message(&mut guard, "1", PinFlags::Good),
            first.to_string()
        );
        guard.blocked_until.as_mut().unwrap().0 = Instant::now();
        let second = log_in(&mut guard, "1", PinFlags::Good, login_error(VENDOR_CODE));
        let second = second.unwrap().unwrap_err();
        assert!(matches!(second, HsmError::PinRefused { .. }), "{second}");
        assert_eq!(
            blocked_message(&mut guard, "1", PinFlags::Good),
            second.to_string()
        );
    }

    #[test]
    fn logins_are_delayed_until_a_locked_token_is_unlocked() {
        let (_dir, mut guard) = guard();
        // A token whose flags do not show the lock: logins are retried with growing delays.
        for minutes in [5, 10, 20, 40, 60, 60] {
            let locked = log_in(
                &mut guard,
                "1",
                PinFlags::Good,
                login_error(RvError::PinLocked),
            );
            let locked = locked.unwrap().unwrap_err();
            assert!(matches!(locked, HsmError::Unavailable { .. }), "{locked}");
            assert_eq!(
                blocked_message(&mut guard, "1", PinFlags::Good),
                locked.to_string()
            );
            let (until, _) = guard.blocked_until.as_mut().unwrap();
            let left = until.duration_since(Instant::now()).as_secs().div_ceil(60);
            assert_eq!(left, minutes);
            *until = Instant::now();
        }
        // A token whose flags show the lock: a login is allowed as soon as they clear.
        let _ = log_in(
            &mut guard,
            "1",
            PinFlags::Good,
            login_error(RvError::PinLocked),
        );
        let text = blocked_message(&mut guard, "1", PinFlags::Locked);
        assert!(text.contains("locked"), "{text}");
        assert_eq!(log_in(&mut guard, "1", PinFlags::Good, OK), Some(Ok(())));
    }

    #[test]
    fn repeatedly_failing_logins_back_off() {
        let slow = [60, 120, 300, 900, 900];
        let usual = [0, 5, 60, 120, 300, 900, 900];
        for (code, pauses) in [
            (RvError::UserTypeInvalid, &slow[..]),
            (RvError::DeviceError, &usual),
            (RvError::GeneralError, &usual),
            (RvError::ArgumentsBad, &usual),
            (RvError::DeviceRemoved, &[0; 4]),
            (RvError::SessionCount, &[0; 4]),
            (RvError::DeviceMemory, &[0; 4]),
        ] {
            let (_dir, mut guard) = guard();
            for pause in pauses {
                let failed = log_in(&mut guard, "1", PinFlags::Good, login_error(code));
                let failed = failed.unwrap().unwrap_err().to_string();
                assert_eq!(guard.blocked_until.is_some(), *pause > 0, "{code:?}");
                if let Some((until, why)) = guard.blocked_until.take() {
                    assert!(failed.contains(&format!("in {pause} seconds")), "{failed}");
                    guard.blocked_until = Some((until + LOGIN_RETRY_DELAY, why));
                    assert_eq!(blocked_message(&mut guard, "1", PinFlags::Good), failed);
                    guard.blocked_until = None;
                }
            }
            assert_eq!(log_in(&mut guard, "1", PinFlags::Good, OK), Some(Ok(())));
            assert_eq!(guard.backoff_index, 0);
        }
    }

    /// Returns the guard of a restarted node, whose PIN `1` was accepted under `flags`.
    fn accepted_under(flags: PinFlags) -> (tempfile::TempDir, PinGuard) {
        let (dir, mut guard) = guard();
        assert!(reset(&guard.path).unwrap());
        assert_eq!(log_in(&mut guard, "1", flags, OK), Some(Ok(())));
        (dir, restarted(&guard))
    }

    #[test]
    fn only_the_accepted_pin_is_tried_despite_a_count() {
        let (_dir, mut guard) = accepted_under(PinFlags::Good);
        for (token, pin, flags, is_allowed) in [
            ("token", "2", PinFlags::CountLow, false),
            ("other", "1", PinFlags::CountLow, false),
            ("token", "1", PinFlags::FinalTry, false),
            ("token", "1", PinFlags::CountLow, true),
        ] {
            let pin = SecretString::from(pin);
            let checked = check_seal_pin_guard(&guard.path, token, &pin, flags);
            assert_eq!(checked.is_ok(), is_allowed, "{token} {flags:?}");
            assert_eq!(guard.begin_now(token, &pin, flags).is_ok(), is_allowed);
        }
    }

    #[test]
    fn an_accepted_pin_stops_once_it_is_rejected_or_counted() {
        for code in [
            RvError::PinIncorrect,
            RvError::DeviceError,
            RvError::UserTypeInvalid,
            VENDOR_CODE,
        ] {
            for after in [PinFlags::CountLow, PinFlags::NoneCounted] {
                let (_dir, mut guard) = accepted_under(PinFlags::Good);
                let pin = SecretString::from("1");
                let mut login = guard
                    .begin_now("token", &pin, PinFlags::NoneCounted)
                    .unwrap();
                login.flags_after = Some(after);
                login.record_outcome(login_error(code)).unwrap_err();

                let is_foreign_count =
                    after == PinFlags::NoneCounted && code != RvError::PinIncorrect;
                let next = log_in(&mut restarted(&guard), "1", PinFlags::CountLow, OK);
                assert_eq!(next.is_some(), is_foreign_count, "{code:?} {after:?}");
            }
        }
    }

    #[test]
    fn an_accepted_pin_is_retried_promptly_unless_that_could_lock_the_token() {
        use PinFlags::{CountLow, Good, Ignored, NoneCounted};
        const UNLIMITED: usize = 12;
        for (earlier_flags, flags, code, expected) in [
            (Good, Good, RvError::DeviceError, UNLIMITED),
            (Good, Good, RvError::PinLocked, UNLIMITED),
            (Good, CountLow, RvError::DeviceError, UNLIMITED),
            (Good, CountLow, RvError::FunctionFailed, 3),
            (Good, NoneCounted, RvError::UserTypeInvalid, UNLIMITED),
            (Good, Good, RvError::UserTypeInvalid, 10),
            (Good, Good, RvError::FunctionFailed, 10),
            (CountLow, Good, VENDOR_CODE, UNLIMITED),
            (CountLow, Ignored, VENDOR_CODE, 0),
            (Good, Good, VENDOR_CODE, 0),
        ] {
            let (_dir, mut guard) = accepted_under(earlier_flags);
            let prompt = (0..UNLIMITED).take_while(|_| {
                let was_tried = log_in(&mut guard, "1", flags, login_error(code)).is_some();
                let latest = Instant::now() + ACCEPTED_PIN_DELAY;
                was_tried
                    && guard
                        .blocked_until
                        .take()
                        .is_none_or(|(until, _)| until <= latest)
            });
            assert_eq!(prompt.count(), expected, "{flags:?} {code:?}");
        }
    }

    #[test]
    fn a_reset_ends_the_backoff() {
        let (_dir, mut guard) = guard();
        let wrong_pin_or_outage = login_error(RvError::UserTypeInvalid);
        assert!(log_in(&mut guard, "1", PinFlags::Good, wrong_pin_or_outage).is_some());
        assert!(guard.blocked_until.is_some());
        assert!(reset(&guard.path).unwrap());
        assert_eq!(log_in(&mut guard, "1", PinFlags::Good, OK), Some(Ok(())));
    }

    #[test]
    fn a_client_cannot_guess_pins_if_the_module_reports_them_like_an_outage() {
        let (_dir, first) = guard();
        let for_client = || PinGuard {
            managed_key_pin_is_new: Some(true),
            ..restarted(&first)
        };
        let wrong_pin_or_outage = login_error(RvError::UserTypeInvalid);
        assert!(log_in(&mut for_client(), "1", PinFlags::Good, wrong_pin_or_outage).is_some());
        let text = blocked_message(&mut for_client(), "2", PinFlags::Good);
        assert!(text.contains("-kms-library"), "{text}");
    }

    #[test]
    fn an_unwritable_guard_keeps_rejections_in_memory_and_blocks_logins() {
        let (dir, mut guard) = guard();
        let pin = SecretString::from("1");
        let login = guard.begin_now("token", &pin, PinFlags::Good).unwrap();
        // Fails every write, as a full disk does.
        let temporary = dir.path().join("pin-guard.tmp");
        fs::create_dir(temporary).unwrap();
        assert!(
            login
                .record_outcome(login_error(RvError::PinIncorrect))
                .is_err()
        );
        assert!(blocked_message(&mut guard, "1", PinFlags::Good).contains("rejected"));
        for mut guard in [restarted(&guard), guard] {
            let text = blocked_message(&mut guard, "2", PinFlags::Good);
            assert!(text.contains("File exists"), "{text}");
        }
    }

    #[test]
    fn the_file_has_mode_0600_and_holds_only_a_short_tag_of_the_pin() {
        let (_dir, mut guard) = guard();
        let _ = log_in(
            &mut guard,
            "31415926",
            PinFlags::Good,
            login_error(RvError::PinIncorrect),
        );
        let mode = fs::metadata(&guard.path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let text = fs::read_to_string(&guard.path).unwrap();
        assert!(!text.contains("31415926"));
        let file: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!(file["refused"][0].as_str().unwrap().len(), 2 * TAG_LEN);
    }

    /// The reset also applies to the process that has the rejection in memory, and even if the
    /// token's flags report a wrong PIN.
    #[test]
    fn reset_allows_one_more_try() {
        let (dir, mut guard) = guard();
        assert!(!reset(&dir.path().join("no/such/guard")).unwrap());
        let _ = log_in(
            &mut guard,
            "1",
            PinFlags::Good,
            login_error(RvError::PinIncorrect),
        );
        assert!(reset(&guard.path).unwrap());
        let wrong = log_in(
            &mut guard,
            "1",
            PinFlags::CountLow,
            login_error(RvError::PinIncorrect),
        );
        assert!(wrong.unwrap().is_err());
        blocked_message(&mut guard, "1", PinFlags::Good);
    }

    #[test]
    fn an_unreadable_or_locked_guard_blocks_logins() {
        let (dir, mut guard) = guard();
        for content in [
            "",
            "{}",
            r#"{"format":2,"salt":"00","refused":[],"unsettled":0,"retry":false}"#,
            r#"{"format":1,"salt":"zz","refused":["a"],"unsettled":0,"retry":false}"#,
        ] {
            fs::write(&guard.path, content).unwrap();
            let text = blocked_message(&mut guard, "1", PinFlags::Good);
            assert!(text.contains("pin-guard.json"), "{text}");
        }
        assert!(
            reset(&guard.path).unwrap(),
            "a reset must work on a damaged file"
        );
        let pin = SecretString::from("1");
        let mut other = restarted(&guard);
        let login = other.begin_now("token", &pin, PinFlags::CountLow).unwrap();
        assert!(blocked_message(&mut guard, "1", PinFlags::Good).contains("another process"));
        assert!(reset(&guard.path).is_err());
        drop(login);
        let mut missing = PinGuard::new(dir.path().join("no/such/dir/guard"));
        blocked_message(&mut missing, "1", PinFlags::Good);
    }
}
