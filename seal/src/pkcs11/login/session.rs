//! Opens the session that carries the login.
//!
//! Invariants
//! - The login session stays open as long as its context; C_Logout is never called, it logs out every session.
//! - A PIN reaches the module in one place, [`log_in`], and only if the [guard] allows it and the token has not [rejected](Rejected) it.

use std::time::Duration;

use cryptoki::{
    context::{Function, Pkcs11},
    error::{Error as Pkcs11Error, RvError},
    session::{Session, UserType},
    slot::{Slot, TokenInfo},
    types::AuthPin,
};

use super::{
    guard::{self, Flags, Outcome, PinGuard},
    guard_file,
    rejected::Rejected,
};
use crate::{
    error::{HsmError, to_error},
    pkcs11::config::{HsmConfig, trimmed},
    secret::SecretString,
};

/// What the guard knows a token by.
fn token_name(info: &TokenInfo) -> String {
    format!("{}\n{}", info.serial_number(), trimmed(info.label()))
}

/// How long a login waits for another one of this node: its seals connect at the same time.
const OTHERS_LOGIN: Duration = Duration::from_secs(1);

/// Opens the session that carries the login and logs in, if `guard` allows it. Calls `before_login` just before C_Login.
pub(crate) fn log_in(
    pkcs11: &Pkcs11,
    slot: Slot,
    info: &TokenInfo,
    config: &HsmConfig,
    pin: &SecretString,
    guard: &mut PinGuard,
    before_login: impl FnOnce(),
) -> Result<Session, HsmError> {
    let session = match pkcs11.open_rw_session_no_drop(slot) {
        Err(Pkcs11Error::Pkcs11(RvError::TokenWriteProtected, _)) => {
            pkcs11.open_ro_session_no_drop(slot)
        }
        other => other,
    }
    .map_err(|error| to_error(error.into()))?;
    let token = token_name(info);
    let client = config.client_pin.as_ref();
    let (data_dir, seal_guard) = match client {
        Some(client) => (&*client.data_dir, None),
        None => (
            guard_file::folder(&config.pin_guard),
            Some(&*config.pin_guard),
        ),
    };
    let rejected = Rejected::lock(data_dir, &token, seal_guard, OTHERS_LOGIN);
    let rejected = rejected.map_err(|error| guard.no_turn(&error))?;
    let was_rejected = rejected.contains(pin);
    let was_rejected = was_rejected.map_err(|error| guard.no_turn(&error))?;
    // A new PIN counts as a try below, so that former PINs cannot be guessed.
    if was_rejected && client.is_none_or(|client| !client.is_new) {
        return Err(guard.already_rejected(client.is_some()));
    }
    let turn = guard.turn(OTHERS_LOGIN)?;
    let flags = if config.ignore_pin_flags {
        Flags::Good
    } else if turn.has_waited || rejected.turn.has_waited {
        let now = pkcs11.get_token_info(slot);
        Flags::of(&now.map_err(|error| to_error(error.into()))?)
    } else {
        Flags::of(info)
    };
    let auth = AuthPin::from(pin.expose().to_owned());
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
    let has_worked = guard.has_logged_in;
    let login = match client {
        None => guard.begin(turn, &token, pin, flags)?,
        Some(client) => guard.begin_for_client(turn, &token, pin, flags, client.is_new)?,
    };
    before_login();
    let answer = if was_rejected || client.is_some_and(|client| client.is_wrong_for(slot, info)) {
        // It counts as a try here, so that the seal's PIN cannot be guessed, and not at the token.
        Err(Pkcs11Error::Pkcs11(RvError::PinIncorrect, Function::Login))
    } else {
        let answer = session.login(UserType::User, Some(&auth));
        let recorded = match guard::outcome(&answer) {
            Outcome::Refused => rejected.add(pin, has_worked),
            Outcome::Accepted => rejected.accepted(),
            Outcome::Locked | Outcome::NotJudged | Outcome::Suspect | Outcome::Unknown => Ok(()),
        };
        if let Err(error) = recorded {
            tracing::error!(%error, "failed to update this node's record of rejected PINs");
        }
        answer
    };
    if let Some(seal) = seal
        && let Err(error) = guard::inform(&seal.guard, &token, pin, &answer)
    {
        tracing::error!(%error, "the seal's PIN was rejected, and recording that in its PIN guard failed");
    }
    login.settle(answer)?;
    Ok(session)
}
