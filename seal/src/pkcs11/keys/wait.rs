//! Waits for an error to pass. A new key may be invisible or unusable while the HSM replicates it,
//! and modules report that with any code.

use std::{
    thread,
    time::{Duration, Instant},
};

use cryptoki::{
    error::{Error as Pkcs11Error, RvError},
    session::Session,
};

use super::{
    conn::{HsmConnection, SessionAccess},
    proof,
};
use crate::{
    error::{HsmFault, Pkcs11ErrorClass, classify},
    pkcs11::busy,
};

const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

/// Repeats `attempt` until it succeeds, fails twice in a row with a fault that `is_final`, or fails
/// after `deadline`. It is made at least twice. `session` is the worker's.
///
/// The outer error means that the HSM or the connection is failing. The inner one is the last
/// fault, on an HSM that otherwise works.
pub(crate) fn retry_until<T>(
    conn: &HsmConnection,
    session: &Session,
    deadline: Instant,
    is_final: impl Fn(&HsmFault) -> bool,
    mut attempt: impl FnMut() -> Result<T, HsmFault>,
) -> Result<Result<T, HsmFault>, HsmFault> {
    let mut pause = FIRST_PAUSE;
    let mut was_final = None;
    loop {
        let fault = match attempt() {
            Ok(value) => return Ok(Ok(value)),
            Err(fault) => fault,
        };
        if has_class(&fault, Pkcs11ErrorClass::Login) || has_class(&fault, Pkcs11ErrorClass::Pin) {
            return Err(fault);
        }
        busy::retry(|| session.get_session_info())?;
        check_device(conn)?;

        let is_final = is_final(&fault);
        if let Some(was_final) = was_final.replace(is_final)
            && ((was_final && is_final) || Instant::now() >= deadline)
        {
            return Ok(Err(fault));
        }
        thread::sleep(pause);
        pause = LONGEST_PAUSE.min(pause * 2);
    }
}

pub(crate) fn has_class(fault: &HsmFault, class: Pkcs11ErrorClass) -> bool {
    matches!(fault, HsmFault::Module(error) if classify(error) == class)
}

/// Checks that the device itself responds. A module whose TPM is dead still opens sessions.
fn check_device(conn: &HsmConnection) -> Result<(), HsmFault> {
    proof::check_connection(conn)?;
    let session = conn.open_session(SessionAccess::ReadOnly)?;
    match busy::retry(|| session.generate_random_slice(&mut [0; 8])) {
        Ok(()) | Err(Pkcs11Error::Pkcs11(RvError::RandomNoRng, _)) => Ok(()),
        Err(error) if classify(&error) == Pkcs11ErrorClass::Config => Ok(()),
        Err(error) => Err(error.into()),
    }
}
