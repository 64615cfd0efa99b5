//! The PIN guard: says whether the PIN may be tried, and remembers on disk what became of it, restart or not.
//!
//! A token locks itself after a few wrong PINs, sometimes after one, and only its security officer can undo that. So it is
//! on disk that a login begins before one does:
//!
//! ```text
//! begin: verdict (record × token's flags) allows it ─► "one more without an outcome" is durable ─► C_Login ─► settle
//! ```
//!
//! Invariants
//! - No login without that note. Where it cannot be written, none is tried.
//! - A refused PIN is not tried again. A login without a known outcome (the process died, or the HSM answered with a code that only
//!   its vendor knows) is followed by one more at most, and only if the token says that no wrong PIN was counted. Then an operator
//!   decides ([`reset`]).
//! - Nor is it tried under another guard of this node: they share a record for each token (`rejected`).
//! - Logins that fail for any other reason are repeated after growing pauses: some modules answer a wrong PIN like an outage.
//! - What this process knows counts for more than the file, which may have become unwritable; only a reset counts for more.

use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use cryptoki::{
    error::{Error as Pkcs11Error, RvError},
    slot::TokenInfo,
};

use super::{
    guard_file::{File, Turn, folder, wait_for_turn},
    rejected,
};
use crate::{
    error::{Class, HsmError, brief, class, misconfigured, to_error, unavailable},
    secret::SecretString,
};

/// Logins in a row without a known outcome.
const MAX_UNSETTLED: u8 = 2;
/// Before the one more login after an outcome that nobody knows: long enough for most HSMs to start again. Also before a login tells
/// whether a token is still locked whose flags do not say; doubled each time, as the HSM may report every one.
pub(crate) const PAUSE: Duration = Duration::from_secs(5 * 60);
const LONGEST_PAUSE: Duration = Duration::from_secs(60 * 60);
/// After the first, second, … login in a row that failed without a verdict on the PIN. The last pause repeats.
const BACKOFF_SECONDS: [u64; 6] = [0, 5, 60, 120, 300, 900];
/// The first of those pauses that follows an [`Outcome::Suspect`].
const SUSPECT_STEP: usize = 2;
/// How long a change from another process waits for the lock. A node takes it at every connection attempt, also with a blocked PIN.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// What the token says about its user PIN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flags {
    /// No wrong PIN since the last good login.
    Good,
    /// A wrong PIN was entered since.
    CountLow,
    /// One more locks it.
    FinalTry,
    Locked,
}

impl Flags {
    pub(crate) fn of(info: &TokenInfo) -> Self {
        if info.user_pin_locked() {
            Self::Locked
        } else if info.user_pin_final_try() {
            Self::FinalTry
        } else if info.user_pin_count_low() {
            Self::CountLow
        } else {
            Self::Good
        }
    }
}

/// What is known about earlier logins, where it matters for the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Record {
    /// Nothing speaks against this PIN.
    Clean,
    /// Other PINs were refused: the token's count of wrong ones is explained.
    OthersRefused,
    /// An operator asked for another try.
    Reset,
    /// One login ended without a known outcome.
    Unsettled,
    /// So did the one more that followed.
    UnsettledAgain,
    /// This PIN was refused.
    Refused,
}

/// Why there is no login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Objection {
    /// The token must be unlocked.
    Locked,
    /// Somebody must log in elsewhere, or an operator say so.
    OthersWrongPin,
    /// Somebody must log in elsewhere.
    LastTry,
    /// An operator must say so.
    Unclear,
    /// Another PIN is needed, or an operator must say so.
    Refused,
}

/// Whether a login may be tried.
fn verdict(record: Record, flags: Flags) -> Result<(), Objection> {
    match (record, flags) {
        (Record::Refused, _) => Err(Objection::Refused),
        (_, Flags::Locked) => Err(Objection::Locked),
        (Record::UnsettledAgain, _) => Err(Objection::Unclear),
        (_, Flags::FinalTry) => Err(Objection::LastTry),
        (Record::Unsettled, Flags::CountLow) => Err(Objection::Unclear),
        (Record::Clean, Flags::CountLow) => Err(Objection::OthersWrongPin),
        (Record::Unsettled | Record::Clean, Flags::Good)
        | (Record::OthersRefused | Record::Reset, Flags::Good | Flags::CountLow) => Ok(()),
    }
}

/// What a login's answer says about the PIN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Accepted,
    Refused,
    /// The token takes none: this one need not be wrong.
    Locked,
    /// The HSM or the session is in trouble; the PIN was not judged.
    NotJudged,
    /// `CKR_USER_TYPE_INVALID`: NetHSM's module answers so to a wrong PIN, and also when it cannot reach the HSM.
    Suspect,
    /// A code that nobody but the vendor knows.
    Unknown,
}

pub(super) fn outcome(answer: &Result<(), Pkcs11Error>) -> Outcome {
    use Pkcs11Error::Pkcs11;
    match answer {
        // The login belongs to the whole process.
        Ok(()) | Err(Pkcs11(RvError::UserAlreadyLoggedIn, _)) => Outcome::Accepted,
        Err(Pkcs11(RvError::PinLocked, _)) => Outcome::Locked,
        Err(Pkcs11(RvError::UserTypeInvalid, _)) => Outcome::Suspect,
        Err(Pkcs11(RvError::VendorDefined(_) | RvError::UnknownErrorCode(_), _)) => {
            Outcome::Unknown
        }
        Err(error) => match class(error) {
            Class::Pin => Outcome::Refused,
            Class::Data
            | Class::Ambiguous
            | Class::Session
            | Class::Login
            | Class::Device
            | Class::Config => Outcome::NotJudged,
        },
    }
}

/// Lets the configured PIN be tried once more; what `strongroom operator seal-reset-pin-guard` does.
///
/// `path` is the guard file; `false` when its folder is not there, so that nothing can have been refused. The file then belongs to
/// whom the folder belongs to, since it is often root who says so.
///
/// # Errors
/// When the file cannot be replaced, or a login does not finish within five seconds.
pub fn reset(path: &Path) -> io::Result<bool> {
    if !folder(path).try_exists()? {
        return Ok(false);
    }
    let _alone = wait_for_turn(path, LOCK_TIMEOUT)?;
    rejected::clear(folder(path))?;
    // Whatever it held, even if it cannot be parsed: this is the operator's way out.
    let mut file = File::new()?;
    file.retry = true;
    file.save(path)?;
    let owner = fs::metadata(folder(path))?;
    if fs::metadata(path)?.uid() != owner.uid() {
        std::os::unix::fs::chown(path, Some(owner.uid()), Some(owner.gid()))?;
    }
    Ok(true)
}

/// Whether the guard at `path`, which is another process's, would allow a login.
pub(crate) fn consult(
    path: &Path,
    token: &str,
    pin: &SecretString,
    flags: Flags,
) -> Result<(), HsmError> {
    let mut guard = PinGuard::new(path.to_owned());
    let record = guard.latest().and_then(|file| file.record(token, pin));
    let record = record.map_err(|error| guard.unusable(&error))?;
    verdict(record, flags).map_err(|objection| guard.object(objection))
}

/// Tells the guard at `path`, which is another process's, if `answer` is a refusal.
pub(crate) fn inform(
    path: &Path,
    token: &str,
    pin: &SecretString,
    answer: &Result<(), Pkcs11Error>,
) -> io::Result<()> {
    if outcome(answer) != Outcome::Refused {
        return Ok(());
    }
    let _alone = wait_for_turn(path, LOCK_TIMEOUT)?;
    File::add_refusal(path, token, pin)
}

impl File {
    fn record(&self, token: &str, pin: &SecretString) -> io::Result<Record> {
        if self.has_refused(token, pin)? {
            return Ok(Record::Refused);
        }
        Ok(match self.unsettled {
            0 if self.retry => Record::Reset,
            0 if self.refused.is_empty() => Record::Clean,
            0 => Record::OthersRefused,
            1 => Record::Unsettled,
            2.. => Record::UnsettledAgain,
        })
    }

    /// With one more login that has no outcome yet.
    fn begun(&self) -> Self {
        Self {
            unsettled: self.unsettled.saturating_add(1).min(MAX_UNSETTLED),
            retry: false,
            ..self.clone()
        }
    }
}

/// The PIN guard of one node.
pub(crate) struct PinGuard {
    path: PathBuf,
    /// What the file says, or should.
    known: Option<File>,
    /// Whether `known` was written, so that a difference in the file is another process's doing.
    is_saved: bool,
    /// Whether a login of this process has succeeded.
    pub(super) has_logged_in: bool,
    /// No login before that time, and why.
    held: Option<(Instant, HsmError)>,
    /// Logins in a row that a locked token has answered.
    locked: u32,
    /// Index into [`BACKOFF_SECONDS`] for the next login that fails without a verdict.
    backoff: usize,
    /// What the HSM answered to the last login that failed, in parentheses.
    code: String,
    /// `Some` for the PINs of managed keys: whether they are new ones.
    new_pins: Option<bool>,
}

/// A login that is on disk as begun, and not [settled](Login::settle) yet.
#[must_use]
pub(crate) struct Login<'a> {
    guard: &'a mut PinGuard,
    token: &'a str,
    pin: &'a SecretString,
    before: File,
    /// Others wait.
    _alone: fs::File,
}

impl PinGuard {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self {
            path,
            known: None,
            is_saved: false,
            has_logged_in: false,
            held: None,
            locked: 0,
            backoff: 0,
            code: String::new(),
            new_pins: None,
        }
    }

    /// Keeps others from logging in. One who is at it, another seal of this node for one, is waited for up to `patience`.
    ///
    /// # Errors
    /// It takes longer, or the guard's folder cannot be used.
    pub(crate) fn turn(&self, patience: Duration) -> Result<Turn, HsmError> {
        wait_for_turn(&self.path, patience).map_err(|error| self.no_turn(&error))
    }

    pub(super) fn no_turn(&self, error: &io::Error) -> HsmError {
        if error.kind() == io::ErrorKind::WouldBlock {
            unavailable(error.to_string())
        } else {
            self.unusable(error)
        }
    }

    /// The error for a PIN that the token has rejected, under whichever guard. `is_client`: it is a registered managed key's.
    pub(super) fn already_rejected(&mut self, is_client: bool) -> HsmError {
        self.new_pins = is_client.then_some(false);
        self.object(Objection::Refused)
    }

    /// Writes down that a login begins, durably, if nothing speaks against trying `pin` at `token` (serial and label).
    ///
    /// # Errors
    /// Why there must be no login now.
    pub(crate) fn begin<'a>(
        &'a mut self,
        turn: Turn,
        token: &'a str,
        pin: &'a SecretString,
        flags: Flags,
    ) -> Result<Login<'a>, HsmError> {
        let before = self.latest().map_err(|error| self.unusable(&error))?;
        let record = before.record(token, pin);
        let record = record.map_err(|error| self.unusable(&error))?;
        let record = match (record, self.new_pins) {
            // A client could go on with one PIN after another.
            (Record::OthersRefused, Some(true)) => Record::Refused,
            (Record::Unsettled, Some(true)) => Record::UnsettledAgain,
            // Nor shall a client's wrong PIN, which the token has counted, stop the keys that work.
            (Record::Clean, Some(false)) => Record::OthersRefused,
            (record, _) => record,
        };
        if let Err(objection) = verdict(record, flags) {
            return Err(self.object(objection));
        }
        if let Some((until, why)) = &self.held
            && Instant::now() < *until
        {
            return Err(why.clone());
        }
        let written = before.begun().save(&self.path);
        written.map_err(|error| self.unusable(&error))?;
        Ok(Login {
            guard: self,
            token,
            pin,
            before,
            _alone: turn.alone,
        })
    }

    /// As [`PinGuard::begin`] for the PIN of a managed key. `is_new`: no token has accepted it yet.
    pub(crate) fn begin_for_client<'a>(
        &'a mut self,
        turn: Turn,
        token: &'a str,
        pin: &'a SecretString,
        flags: Flags,
        is_new: bool,
    ) -> Result<Login<'a>, HsmError> {
        self.new_pins = Some(is_new);
        self.begin(turn, token, pin, flags)
    }

    /// What is known of earlier logins; a reset makes this process forget what it knew.
    fn latest(&mut self) -> io::Result<File> {
        let stored = File::load(&self.path)?;
        let is_new = |stored: &File| {
            let known = self.known.as_ref();
            // Not by `retry`: another process may have used it up.
            known.is_some_and(|known| stored.salt != known.salt)
        };
        if stored.as_ref().is_some_and(is_new) {
            *self = Self {
                new_pins: self.new_pins,
                has_logged_in: self.has_logged_in,
                ..Self::new(std::mem::take(&mut self.path))
            };
        }
        match (&self.known, stored) {
            (Some(known), stored) => {
                // Another process of this node may have been refused meanwhile, or have died in a login.
                let mut known = known.clone();
                if let Some(stored) = stored {
                    if self.is_saved {
                        (known.unsettled, known.retry) = (stored.unsettled, stored.retry);
                    }
                    stored.refused.into_iter().for_each(|tag| known.refuse(tag));
                }
                Ok(known)
            }
            (None, Some(stored)) => Ok(stored),
            (None, None) => File::new(),
        }
    }

    fn unusable(&self, error: &io::Error) -> HsmError {
        misconfigured(format!(
            "no PIN is tried, because the PIN guard {} cannot be read and written: {error}",
            self.path.display()
        ))
    }

    fn object(&mut self, objection: Objection) -> HsmError {
        let reset = format!(
            "run `strongroom operator seal-reset-pin-guard` (guard file {})",
            self.path.display()
        );
        let code = &self.code;
        let why = match objection {
            Objection::Locked => {
                // The token will tell when that is over.
                self.held = None;
                return locked();
            }
            Objection::LastTry if self.new_pins.is_some() => "one more wrong PIN would lock the token; log in once with the correct PIN using another tool".to_owned(),
            Objection::OthersWrongPin | Objection::Unclear | Objection::Refused if self.new_pins.is_some() => format!(
                "this PIN or an earlier one was not accepted{code}, and more tries could lock the token; check the PIN, and have an \
                 operator run `strongroom operator seal-reset-pin-guard -kms-library=NAME` on this node (for a new PIN: the leader)"
            ),
            Objection::OthersWrongPin => format!(
                "a wrong PIN was entered on this token; check the PIN, then log in once with it using another tool, or \
                 {reset}, or set ignore_pin_flags"
            ),
            Objection::LastTry => {
                "one more wrong PIN would lock the token; log in once with the correct PIN using another tool, or set \
                 ignore_pin_flags"
                    .to_owned()
            }
            Objection::Unclear => format!(
                "the outcome of the last login is unknown, because this process exited during it or the HSM returned a \
                 vendor-specific code{code}, and another attempt could lock the token; verify the PIN on the HSM, then {reset}"
            ),
            Objection::Refused => format!(
                "the token rejected it{code}; correct it in the configuration and reload or restart, or, if the PIN is correct \
                 and the HSM has been fixed, {reset}"
            ),
        };
        HsmError::PinRefused { why }
    }

    /// No login for `pause`, unless this node is restarted or the guard is reset.
    fn hold(&mut self, pause: Duration, why: HsmError) -> HsmError {
        self.held = Some((Instant::now() + pause, why.clone()));
        why
    }

    /// Holds the next login back after one that failed without a verdict on the PIN.
    fn back_off(&mut self, error: Pkcs11Error) -> HsmError {
        let seconds = BACKOFF_SECONDS.get(self.backoff).copied();
        self.backoff = (self.backoff + 1).min(BACKOFF_SECONDS.len() - 1);
        let Some(seconds @ 1..) = seconds else {
            return to_error(error.into());
        };
        let why = format!(
            "the login failed{}; some modules report a wrong PIN that way, so check the PIN and the connection. The next login \
             attempt is in {seconds} seconds, or after a restart or `strongroom operator seal-reset-pin-guard`",
            self.code
        );
        let why = if class(&error) == Class::Config {
            misconfigured(why)
        } else {
            unavailable(why)
        };
        self.hold(Duration::from_secs(seconds), why)
    }
}

/// Whether the token or the session has disappeared. No module reports a wrong PIN that way, so recovery from an outage need not wait.
fn is_gone(error: &Pkcs11Error) -> bool {
    use RvError::{
        CryptokiNotInitialized, DeviceRemoved, SessionClosed, SessionHandleInvalid, SlotIdInvalid,
        TokenNotPresent,
    };
    matches!(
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

fn locked() -> HsmError {
    unavailable(
        "the token's user PIN is locked; its security officer must unlock it, then this node resumes automatically",
    )
}

impl Login<'_> {
    /// Writes down what came of it. If that fails, this process remembers, and a later one finds a login without an outcome.
    ///
    /// # Errors
    /// When nobody is logged in.
    pub(crate) fn settle(self, answer: Result<(), Pkcs11Error>) -> Result<(), HsmError> {
        let mut outcome = outcome(&answer);
        // Each new PIN of a managed key gets a guard of its own, so only the file can keep a client from trying more.
        if outcome == Outcome::Suspect && self.guard.new_pins == Some(true) {
            outcome = Outcome::Unknown;
        }
        let after = self.after(outcome);
        let guard = self.guard;
        let saved = after.save(&guard.path);
        guard.is_saved = saved.is_ok();
        if let Err(error) = saved {
            tracing::error!(%error, ?outcome, "failed to record the outcome of a login in the PIN guard");
        }
        let is_last = after.unsettled >= MAX_UNSETTLED;
        guard.known = Some(after);
        if outcome != Outcome::Locked {
            guard.locked = 0;
        }
        if outcome == Outcome::Accepted {
            guard.backoff = 0;
            guard.has_logged_in = true;
        }
        let Err(error) = answer else { return Ok(()) };
        guard.code = format!(" ({})", brief(&error));
        Err(match outcome {
            Outcome::Accepted => return Ok(()),
            Outcome::NotJudged if is_gone(&error) => to_error(error.into()),
            Outcome::NotJudged => guard.back_off(error),
            Outcome::Suspect => {
                guard.backoff = guard.backoff.max(SUSPECT_STEP);
                guard.back_off(error)
            }
            Outcome::Refused => guard.object(Objection::Refused),
            Outcome::Locked => {
                let pause = PAUSE.saturating_mul(1 << guard.locked.min(10));
                guard.locked += 1;
                guard.hold(pause.min(LONGEST_PAUSE), locked())
            }
            Outcome::Unknown if is_last => guard.object(Objection::Unclear),
            Outcome::Unknown => {
                let why = format!(
                    "the login returned a vendor-specific code{}; one more attempt follows in {} minutes, or when this node is \
                     restarted, if the token reports no wrong PIN",
                    guard.code,
                    PAUSE.as_secs() / 60
                );
                guard.hold(PAUSE, unavailable(why))
            }
        })
    }

    /// What the file says from now on.
    fn after(&self, outcome: Outcome) -> File {
        let mut after = self.before.clone();
        match outcome {
            Outcome::Accepted => {
                after.refused.clear();
                after.unsettled = 0;
                after.retry = false;
            }
            Outcome::Refused => {
                after.unsettled = 0;
                after.retry = false;
                match self.before.tag(self.token, self.pin) {
                    Ok(tag) => after.refuse(tag),
                    // Rather no PIN at all than this one again.
                    Err(_) => after.unsettled = MAX_UNSETTLED,
                }
            }
            Outcome::Locked | Outcome::NotJudged | Outcome::Suspect => {}
            Outcome::Unknown => after = self.before.begun(),
        }
        after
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

    /// As after a restart.
    fn again(guard: &PinGuard) -> PinGuard {
        PinGuard::new(guard.path.clone())
    }

    fn answer(code: RvError) -> Result<(), Pkcs11Error> {
        Err(Pkcs11Error::Pkcs11(code, Function::Login))
    }

    const OK: Result<(), Pkcs11Error> = Ok(());
    const VENDORS: RvError = RvError::VendorDefined(1);

    /// `None`: there was no login.
    fn log_in(
        guard: &mut PinGuard,
        pin: &str,
        flags: Flags,
        answer: Result<(), Pkcs11Error>,
    ) -> Option<Result<(), HsmError>> {
        let pin = SecretString::from(pin);
        let login = guard.begin_now("token", &pin, flags).ok()?;
        Some(login.settle(answer))
    }

    impl PinGuard {
        fn begin_now<'a>(
            &'a mut self,
            token: &'a str,
            pin: &'a SecretString,
            flags: Flags,
        ) -> Result<Login<'a>, HsmError> {
            self.begin(self.turn(Duration::ZERO)?, token, pin, flags)
        }
    }

    #[test]
    fn a_login_of_another_seal_is_waited_for() {
        let dir = tempfile::tempdir().unwrap();
        let [one, other] = ["one", "other"].map(|name| PinGuard::new(dir.path().join(name)));
        let first = one.turn(Duration::ZERO).unwrap();
        assert!(!first.has_waited);
        assert!(other.turn(Duration::from_millis(30)).is_err());
        drop(first);
        // Repeated if the thread starts too late to find the turn taken.
        let has_waited = (0..100).any(|_| {
            let first = one.turn(Duration::from_secs(60)).unwrap();
            std::thread::scope(|scope| {
                let waits = scope.spawn(|| other.turn(Duration::from_secs(60)).unwrap().has_waited);
                assert!(one.turn(Duration::from_millis(30)).is_err());
                drop(first);
                waits.join().unwrap()
            })
        });
        assert!(has_waited);
    }

    fn refusal(guard: &mut PinGuard, pin: &str, flags: Flags) -> String {
        let pin = SecretString::from(pin);
        let Err(error) = guard.begin_now("token", &pin, flags).map(|_| ()) else {
            panic!("a login was allowed");
        };
        error.to_string()
    }

    #[test]
    fn verdicts() {
        use Objection as O;
        let flags = [Flags::Good, Flags::CountLow, Flags::FinalTry, Flags::Locked];
        let (last, locked, unclear) = (Err(O::LastTry), Err(O::Locked), Err(O::Unclear));
        let ok = Ok(());
        #[rustfmt::skip]
        let table = [
            // by flags:               good     count low                final try  locked
            (Record::Clean,          [ok,      Err(O::OthersWrongPin), last,      locked]),
            (Record::OthersRefused,  [ok,      ok,                     last,      locked]),
            (Record::Reset,          [ok,      ok,                     last,      locked]),
            (Record::Unsettled,      [ok,      unclear,                last,      locked]),
            (Record::UnsettledAgain, [unclear, unclear,                unclear,   locked]),
            (Record::Refused,        [Err(O::Refused); 4]),
        ];
        for (record, row) in table {
            for (flags, want) in flags.into_iter().zip(row) {
                assert_eq!(verdict(record, flags), want, "{record:?} {flags:?}");
            }
        }
    }

    /// What follows a login, by its answer: the record that this process and a later one go by, whatever could be written.
    #[test]
    fn what_follows_an_answer() {
        let refused = [Record::Refused; 3];
        for (answer, want) in [
            // From a clean record, an unsettled one, and a reset one.
            (OK, [Record::Clean; 3]),
            (answer(RvError::UserAlreadyLoggedIn), [Record::Clean; 3]),
            (answer(RvError::PinIncorrect), refused),
            (answer(RvError::PinLenRange), refused),
            (answer(RvError::PinExpired), refused),
            (
                answer(RvError::PinLocked),
                [Record::Clean, Record::Unsettled, Record::Reset],
            ),
            (
                answer(RvError::DeviceError),
                [Record::Clean, Record::Unsettled, Record::Reset],
            ),
            (
                answer(RvError::GeneralError),
                [Record::Clean, Record::Unsettled, Record::Reset],
            ),
            (
                answer(VENDORS),
                [Record::Unsettled, Record::UnsettledAgain, Record::Unsettled],
            ),
            (
                answer(RvError::UnknownErrorCode(7)),
                [Record::Unsettled, Record::UnsettledAgain, Record::Unsettled],
            ),
        ] {
            let outcome = outcome(&answer);
            for (at, want) in want.into_iter().enumerate() {
                let (_dir, mut guard) = guard();
                let mut file = File::new().unwrap();
                file.unsettled = u8::from(at == 1);
                file.retry = at == 2;
                file.save(&guard.path).unwrap();
                let pin = SecretString::from("1");
                let login = guard.begin_now("token", &pin, Flags::Good).unwrap();
                let after = login.after(outcome);
                assert_eq!(
                    after.record("token", &pin).unwrap(),
                    want,
                    "{answer:?} {at}"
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
            Flags::Good,
            answer(RvError::PinIncorrect),
        );
        let text = refused.unwrap().unwrap_err().to_string();
        assert!(text.contains("PinIncorrect@Login"), "{text}");
        for mut guard in [again(&guard), guard] {
            let text = refusal(&mut guard, "1111", Flags::Good);
            assert!(text.contains("seal-reset-pin-guard"), "{text}");
            let pin = SecretString::from("1111");
            let login = guard.begin_now("other", &pin, Flags::CountLow).unwrap();
            assert!(login.settle(answer(RvError::DeviceRemoved)).is_err());
        }
    }

    #[test]
    fn a_corrected_pin_is_tried_at_once_and_clears_the_record() {
        let (_dir, mut guard) = guard();
        let _ = log_in(
            &mut guard,
            "1111",
            Flags::Good,
            answer(RvError::PinIncorrect),
        );
        let accepted = log_in(&mut again(&guard), "2222", Flags::CountLow, OK);
        assert_eq!(accepted, Some(Ok(())));
        let stored = File::load(&guard.path).unwrap().unwrap();
        assert_eq!((stored.refused.len(), stored.unsettled), (0, 0));
    }

    /// Also when it dies again: two logins at most.
    #[test]
    fn a_process_that_died_during_a_login_allows_one_more() {
        let (_dir, guard) = guard();
        let pin = SecretString::from("1");
        for _ in 0..2 {
            let mut dying = again(&guard);
            drop(dying.begin_now("token", &pin, Flags::Good).unwrap());
        }
        let text = refusal(&mut again(&guard), "1", Flags::Good);
        assert!(text.contains("seal-reset-pin-guard"), "{text}");
        assert!(reset(&guard.path).unwrap());
        assert_eq!(
            log_in(&mut again(&guard), "1", Flags::Good, OK),
            Some(Ok(()))
        );
    }

    #[test]
    fn a_running_process_counts_the_logins_of_others() {
        let (_dir, mut running) = guard();
        assert_eq!(log_in(&mut running, "1", Flags::Good, OK), Some(Ok(())));
        let pin = SecretString::from("1");
        for _ in 0..2 {
            let mut dying = again(&running);
            drop(dying.begin_now("token", &pin, Flags::Good).unwrap());
        }
        assert!(refusal(&mut running, "1", Flags::Good).contains("unknown"));

        // A reset allows one attempt, not one for each process.
        assert!(reset(&running.path).unwrap());
        let wrong = answer(RvError::PinIncorrect);
        assert!(log_in(&mut again(&running), "1", Flags::Good, wrong).is_some());
        assert!(refusal(&mut running, "1", Flags::Good).contains("rejected"));
    }

    #[test]
    fn a_code_that_only_its_vendor_knows_is_followed_by_one_login_after_a_while() {
        let (_dir, mut guard) = guard();
        let first = log_in(&mut guard, "1", Flags::Good, answer(VENDORS));
        let first = first.unwrap().unwrap_err();
        assert!(matches!(first, HsmError::Unavailable { .. }), "{first}");
        assert_eq!(refusal(&mut guard, "1", Flags::Good), first.to_string());
        guard.held.as_mut().unwrap().0 = Instant::now();
        let second = log_in(&mut guard, "1", Flags::Good, answer(VENDORS));
        let second = second.unwrap().unwrap_err();
        assert!(matches!(second, HsmError::PinRefused { .. }), "{second}");
        assert_eq!(refusal(&mut guard, "1", Flags::Good), second.to_string());
    }

    #[test]
    fn a_locked_token_is_waited_for() {
        let (_dir, mut guard) = guard();
        // One whose flags say nothing: asked now and then.
        for minutes in [5, 10, 20, 40, 60, 60] {
            let locked = log_in(&mut guard, "1", Flags::Good, answer(RvError::PinLocked));
            let locked = locked.unwrap().unwrap_err();
            assert!(matches!(locked, HsmError::Unavailable { .. }), "{locked}");
            assert_eq!(refusal(&mut guard, "1", Flags::Good), locked.to_string());
            let (until, _) = guard.held.as_mut().unwrap();
            let left = until.duration_since(Instant::now()).as_secs().div_ceil(60);
            assert_eq!(left, minutes);
            *until = Instant::now();
        }
        // One whose flags tell.
        let _ = log_in(&mut guard, "1", Flags::Good, answer(RvError::PinLocked));
        let text = refusal(&mut guard, "1", Flags::Locked);
        assert!(text.contains("locked"), "{text}");
        assert_eq!(log_in(&mut guard, "1", Flags::Good, OK), Some(Ok(())));
    }

    #[test]
    fn logins_that_keep_failing_are_held_back() {
        let slow = [60, 120, 300, 900, 900];
        let usual = [0, 5, 60, 120, 300, 900, 900];
        for (code, pauses) in [
            (RvError::UserTypeInvalid, &slow[..]),
            (RvError::DeviceError, &usual),
            (RvError::GeneralError, &usual),
            (RvError::ArgumentsBad, &usual),
            (RvError::DeviceRemoved, &[0; 4]),
        ] {
            let (_dir, mut guard) = guard();
            for pause in pauses {
                let failed = log_in(&mut guard, "1", Flags::Good, answer(code));
                let failed = failed.unwrap().unwrap_err().to_string();
                assert_eq!(guard.held.is_some(), *pause > 0, "{code:?}");
                if let Some((until, why)) = guard.held.take() {
                    assert!(failed.contains(&format!("in {pause} seconds")), "{failed}");
                    guard.held = Some((until + PAUSE, why));
                    assert_eq!(refusal(&mut guard, "1", Flags::Good), failed);
                    guard.held = None;
                }
            }
            assert_eq!(log_in(&mut guard, "1", Flags::Good, OK), Some(Ok(())));
            assert_eq!(guard.backoff, 0);
        }
    }

    #[test]
    fn a_reset_ends_the_pause() {
        let (_dir, mut guard) = guard();
        let suspect = answer(RvError::UserTypeInvalid);
        assert!(log_in(&mut guard, "1", Flags::Good, suspect).is_some());
        assert!(guard.held.is_some());
        assert!(reset(&guard.path).unwrap());
        assert_eq!(log_in(&mut guard, "1", Flags::Good, OK), Some(Ok(())));
    }

    #[test]
    fn a_client_cannot_try_pins_at_a_module_that_hides_refusals() {
        let (_dir, first) = guard();
        let for_client = || PinGuard {
            new_pins: Some(true),
            ..again(&first)
        };
        let suspect = answer(RvError::UserTypeInvalid);
        assert!(log_in(&mut for_client(), "1", Flags::Good, suspect).is_some());
        let text = refusal(&mut for_client(), "2", Flags::Good);
        assert!(text.contains("-kms-library"), "{text}");
    }

    #[test]
    fn what_cannot_be_written_is_remembered_and_allows_nothing() {
        let (dir, mut guard) = guard();
        let pin = SecretString::from("1");
        let login = guard.begin_now("token", &pin, Flags::Good).unwrap();
        // As on a full disk.
        let temporary = dir.path().join("pin-guard.tmp");
        std::os::unix::fs::symlink("/dev/full", temporary).unwrap();
        assert!(login.settle(answer(RvError::PinIncorrect)).is_err());
        assert!(refusal(&mut guard, "1", Flags::Good).contains("rejected"));
        for mut guard in [again(&guard), guard] {
            let text = refusal(&mut guard, "2", Flags::Good);
            assert!(text.contains("No space left on device"), "{text}");
        }
    }

    #[test]
    fn the_file_is_private_and_tells_little() {
        let (_dir, mut guard) = guard();
        let _ = log_in(
            &mut guard,
            "31415926",
            Flags::Good,
            answer(RvError::PinIncorrect),
        );
        let mode = fs::metadata(&guard.path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let text = fs::read_to_string(&guard.path).unwrap();
        assert!(!text.contains("31415926"));
        let file: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!(file["refused"][0].as_str().unwrap().len(), 2 * TAG_LEN);
    }

    /// Also in the process that remembers the refusal, and also if the token counts a wrong PIN.
    #[test]
    fn reset_allows_one_more_try() {
        let (dir, mut guard) = guard();
        assert!(!reset(&dir.path().join("no/such/guard")).unwrap());
        let _ = log_in(&mut guard, "1", Flags::Good, answer(RvError::PinIncorrect));
        assert!(reset(&guard.path).unwrap());
        let wrong = log_in(
            &mut guard,
            "1",
            Flags::CountLow,
            answer(RvError::PinIncorrect),
        );
        assert!(wrong.unwrap().is_err());
        refusal(&mut guard, "1", Flags::Good);
    }

    #[test]
    fn a_guard_that_cannot_be_read_or_is_in_use_allows_nothing() {
        let (dir, mut guard) = guard();
        for content in [
            "",
            "{}",
            r#"{"format":2,"salt":"00","refused":[],"unsettled":0,"retry":false}"#,
            r#"{"format":1,"salt":"zz","refused":["a"],"unsettled":0,"retry":false}"#,
        ] {
            fs::write(&guard.path, content).unwrap();
            let text = refusal(&mut guard, "1", Flags::Good);
            assert!(text.contains("pin-guard.json"), "{text}");
        }
        assert!(
            reset(&guard.path).unwrap(),
            "the way out works on a damaged file"
        );
        let pin = SecretString::from("1");
        let mut other = again(&guard);
        let login = other.begin_now("token", &pin, Flags::CountLow).unwrap();
        assert!(refusal(&mut guard, "1", Flags::Good).contains("another process"));
        assert!(reset(&guard.path).is_err());
        drop(login);
        let mut missing = PinGuard::new(dir.path().join("no/such/dir/guard"));
        refusal(&mut missing, "1", Flags::Good);
    }
}
