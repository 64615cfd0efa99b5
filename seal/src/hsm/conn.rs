//! From a configuration to a logged-in PKCS#11 context.
//!
//! In: configuration, PIN. Out: a [`Conn`], or why not, sorted by what helps.
//!
//! Invariants
//! - The library is loaded once and stays: its last drop would unload code that may still run.
//! - The login session stays open as long as its context; C_Logout is never called, it logs out every session.
//! - A PIN reaches the module in one place, [`log_in`], and only if the [guard] allows it.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use cryptoki::{
    context::{CInitializeArgs, CInitializeFlags, Function, Pkcs11},
    error::{Error as Pkcs11Error, RvError},
    session::{Session, UserType},
    slot::{Slot, TokenInfo},
    types::AuthPin,
};

use super::{
    error::{Class, Fault, HsmError, brief, class},
    guard::{self, Flags, PinGuard},
    keys::Resolved,
    shared::Shared,
    token,
};
use crate::secret::SecretString;

/// A logged-in context, and the cluster's keys in it once they are known.
pub(super) struct Conn {
    /// Counts connections; a report about an older one is ignored.
    pub(super) generation: u64,
    /// Counts C_Initialize; sessions of an older one are dead.
    pub(super) epoch: u64,
    pub(super) pkcs11: Pkcs11,
    pub(super) slot: Slot,
    pub(super) force_rw: bool,
    /// See [`super::HsmConfig::rsa_encrypt_local`].
    pub(super) rsa_encrypt_local: Option<bool>,
    /// Held during each call if the module cannot lock by itself, or the token has few sessions.
    pub(super) serial: Option<Arc<Mutex<()>>>,
    /// Whether sessions must be given back after each call.
    pub(super) few_sessions: bool,
    pub(super) keys: Vec<Resolved>,
    /// Held during a [trial](super::trial), which takes the one session that is to spare.
    pub(super) trial: Mutex<()>,
}

impl Conn {
    /// A session that closes itself when dropped; only while inside the gate.
    pub(super) fn open_session(&self, writes: bool) -> Result<Session, Pkcs11Error> {
        if writes || self.force_rw {
            self.pkcs11.open_rw_session(self.slot)
        } else {
            self.pkcs11.open_ro_session(self.slot)
        }
    }

    /// The same, but it must be closed by hand, so that it can be forgotten when its context is gone.
    pub(super) fn open_worker_session(&self) -> Result<Session, Pkcs11Error> {
        if self.force_rw {
            self.pkcs11.open_rw_session_no_drop(self.slot)
        } else {
            self.pkcs11.open_ro_session_no_drop(self.slot)
        }
    }

    pub(super) fn lock(&self) -> Option<MutexGuard<'_, ()>> {
        let lock = self.serial.as_ref()?;
        Some(lock.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn key(&self, version: u32) -> Option<&Resolved> {
        self.keys.iter().find(|key| key.key.version == version)
    }
}

/// Whether the module can be called from several threads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Locking {
    Module,
    Ours,
}

pub(super) fn misconfigured(why: impl Into<String>) -> HsmError {
    HsmError::Misconfigured { why: why.into() }
}

pub(super) fn unavailable(why: impl Into<String>) -> HsmError {
    HsmError::Unavailable { why: why.into() }
}

/// Sorts a fault outside of any request.
pub(super) fn to_error(fault: Fault) -> HsmError {
    match fault {
        Fault::Final(error) => error,
        Fault::Module(error) => match class(&error) {
            Class::Config => misconfigured(brief(&error)),
            Class::Pin => HsmError::PinRefused { why: brief(&error) },
            Class::Data | Class::Ambiguous | Class::Session | Class::Login | Class::Device => {
                unavailable(brief(&error))
            }
        },
    }
}

/// Loads the PKCS#11 library at a [`checked_path`].
pub(super) fn load(path: &Path) -> Result<Pkcs11, HsmError> {
    let shown = path.display();
    Pkcs11::new(path).map_err(|error| {
        misconfigured(match &error {
            Pkcs11Error::MissingSymbol(_) => {
                format!("{shown} is a library, but no PKCS#11 module (it has no C_GetFunctionList)")
            }
            Pkcs11Error::LibraryLoading(why) => {
                format!("{shown} cannot be loaded as a PKCS#11 module: {why}")
            }
            Pkcs11Error::Pkcs11(..)
            | Pkcs11Error::NotSupported
            | Pkcs11Error::TryFromInt(_)
            | Pkcs11Error::TryFromSlice(_)
            | Pkcs11Error::ParseInt(_)
            | Pkcs11Error::Utf8(_)
            | Pkcs11Error::NulError(_)
            | Pkcs11Error::NullFunctionPointer
            | Pkcs11Error::InvalidValue
            | Pkcs11Error::PinNotSet => format!(
                "{shown} does not start as a PKCS#11 module: {}",
                brief(&error)
            ),
        })
    })
}

/// A library runs with our rights, so its path must be a real one that not everybody may write to.
pub(super) fn checked_path(lib: &Path) -> Result<PathBuf, HsmError> {
    if !lib.as_os_str().as_encoded_bytes().contains(&b'/') {
        return Err(misconfigured(format!(
            "the module path `{}` has no `/`; give the whole path",
            lib.display()
        )));
    }
    let path = fs::canonicalize(lib)
        .map_err(|error| misconfigured(format!("the PKCS#11 module {}: {error}", lib.display())))?;
    let metadata = fs::metadata(&path).map_err(|error| {
        misconfigured(format!("the PKCS#11 module {}: {error}", path.display()))
    })?;
    if !metadata.is_file() {
        return Err(misconfigured(format!("{} is not a file", path.display())));
    }
    if metadata.permissions().mode() & 0o002 != 0 {
        return Err(misconfigured(format!(
            "anybody may write to the PKCS#11 module {}; take that right away",
            path.display()
        )));
    }
    Ok(path)
}

/// C_Initialize.
pub(super) fn initialize(pkcs11: &Pkcs11, parameters: Option<&str>) -> Result<Locking, HsmError> {
    let init = |flags| match parameters {
        Some(parameters) => strongroom_seal_ffi::initialize_with(pkcs11, flags, parameters),
        None => pkcs11.initialize(CInitializeArgs::new(flags)),
    };
    match init(CInitializeFlags::OS_LOCKING_OK) {
        Ok(()) => Ok(Locking::Module),
        Err(Pkcs11Error::Pkcs11(RvError::CantLock, _)) => init(CInitializeFlags::empty())
            .map(|()| Locking::Ours)
            .map_err(|error| not_initialized(&error)),
        Err(error) => Err(not_initialized(&error)),
    }
}

/// The codes of C_Initialize say little by themselves; these were seen on NSS and opencryptoki.
fn not_initialized(error: &Pkcs11Error) -> HsmError {
    let code = brief(error);
    if matches!(error, Pkcs11Error::Pkcs11(RvError::ArgumentsBad, _)) {
        return misconfigured(format!(
            "the module wants other parameters to start ({code}); NSS needs module_parameters, most others refuse them"
        ));
    }
    unavailable(format!(
        "the module does not start ({code}); check that it finds its configuration, that its daemon or device is up, and that this \
         user may reach it (membership in its group; PrivateIPC and PrivateDevices of the systemd unit)"
    ))
}

/// What the guard knows a token by.
fn token_name(info: &TokenInfo) -> String {
    format!("{}\n{}", info.serial_number(), token::trimmed(info.label()))
}

/// How long a login waits for another one of this node: its seals connect at the same time.
const OTHERS_LOGIN: Duration = Duration::from_secs(1);

/// Opens the session that carries the login and logs in, if `guard` allows it.
pub(super) fn log_in(
    pkcs11: &Pkcs11,
    slot: Slot,
    info: &TokenInfo,
    shared: &Shared,
    pin: &SecretString,
    guard: &mut PinGuard,
) -> Result<Session, HsmError> {
    let session = match pkcs11.open_rw_session_no_drop(slot) {
        Err(Pkcs11Error::Pkcs11(RvError::TokenWriteProtected, _)) => {
            pkcs11.open_ro_session_no_drop(slot)
        }
        other => other,
    }
    .map_err(|error| to_error(error.into()))?;
    let token = token_name(info);
    let turn = guard.turn(OTHERS_LOGIN)?;
    let flags = if shared.config.ignore_pin_flags {
        Flags::Good
    } else if turn.has_waited {
        let now = pkcs11.get_token_info(slot);
        Flags::of(&now.map_err(|error| to_error(error.into()))?)
    } else {
        Flags::of(info)
    };
    let auth = AuthPin::from(pin.expose().to_owned());
    let client = shared.config.client_pin.as_ref();
    let seal = client.and_then(|client| client.seal_at(slot, info));
    // Not for a new PIN: the objection would tell that it is the seal's, without counting as a try.
    if let Some(seal) = seal
        && client.is_some_and(|client| !client.is_new)
    {
        let flags = if seal.ignores_flags {
            Flags::Good
        } else {
            flags
        };
        guard::consult(&seal.guard, &token, pin, flags)?;
    }
    let login = match client {
        None => guard.begin(turn, &token, pin, flags)?,
        Some(client) => guard.begin_for_client(turn, &token, pin, flags, client.is_new)?,
    };
    shared.login_pending(true);
    let answer = match client {
        // It counts as a try here, so that the seal's PIN cannot be guessed, and not at the token.
        Some(client) if client.is_wrong_for(slot, info) => {
            Err(Pkcs11Error::Pkcs11(RvError::PinIncorrect, Function::Login))
        }
        Some(_) | None => session.login(UserType::User, Some(&auth)),
    };
    if let Some(seal) = seal
        && let Err(error) = guard::inform(&seal.guard, &token, pin, &answer)
    {
        tracing::error!(%error, "the seal's PIN was refused, and that could not be written to its PIN guard");
    }
    login.settle(answer)?;
    // First, or a slow login would look like a hang for a moment.
    shared.connector_inside(true);
    shared.login_pending(false);
    Ok(session)
}
