//! Opens the session that carries the login.
//!
//! Invariants
//! - The login session stays open as long as its context; C_Logout is never called, it logs out every session.
//! - A PIN reaches the module in one place, [`log_in`], and only if the [guard] allows it.

use std::time::Duration;

use cryptoki::{
    context::{Function, Pkcs11},
    error::{Error as Pkcs11Error, RvError},
    session::{Session, UserType},
    slot::{Slot, TokenInfo},
    types::AuthPin,
};

use super::guard::{self, Flags, PinGuard};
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
    let turn = guard.turn(OTHERS_LOGIN)?;
    let flags = if config.ignore_pin_flags {
        Flags::Good
    } else if turn.has_waited {
        let now = pkcs11.get_token_info(slot);
        Flags::of(&now.map_err(|error| to_error(error.into()))?)
    } else {
        Flags::of(info)
    };
    let auth = AuthPin::from(pin.expose().to_owned());
    let client = config.client_pin.as_ref();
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
    before_login();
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
        tracing::error!(%error, "the seal's PIN was rejected, and recording that in its PIN guard failed");
    }
    login.settle(answer)?;
    Ok(session)
}
