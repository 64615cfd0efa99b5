//! Tells the operator why a node does not log in, and what to do. `code` is the HSM's return code
//! for the last failed login, in parentheses, or empty.

use std::{path::Path, time::Duration};

use cryptoki::error::Error as Pkcs11Error;

use super::rules::{LoginBlockReason, MAX_DOUBTFUL_LOGINS};
use crate::error::{HsmError, Pkcs11ErrorClass, classify, misconfigured, unavailable};

/// What follows the correction of a wrong PIN. A command that is not a server replaces this text.
#[doc(hidden)]
pub const RESTART_ADVICE: &str =
    "restart the node (a reload does not renew systemd credentials or environment variables)";

pub(super) fn blocked_error(
    reason: LoginBlockReason,
    path: &Path,
    code: &str,
    is_managed_key: bool,
) -> HsmError {
    let reset_hint = format!(
        "run `strongroom operator seal-reset-pin-guard` (guard file {})",
        path.display()
    );

    let message = match reason {
        LoginBlockReason::Locked => return pin_locked_error(),
        LoginBlockReason::FinalTry if is_managed_key => {
            "one more wrong PIN would lock the token; log in once with the correct PIN using \
             another tool"
                .to_owned()
        }
        LoginBlockReason::UnexplainedWrongPin
        | LoginBlockReason::UnknownOutcome
        | LoginBlockReason::TooManyDoubtfulLogins
        | LoginBlockReason::PinRejected
            if is_managed_key =>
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
        LoginBlockReason::TooManyDoubtfulLogins => format!(
            "{MAX_DOUBTFUL_LOGINS} logins have failed{code}; some modules report a wrong PIN that \
             way, so another attempt could lock the token; correct the PIN and restart the node, \
             or verify it on the HSM and {reset_hint}"
        ),
        LoginBlockReason::PinRejected => format!(
            "the token rejected it{code}; correct the PIN and {RESTART_ADVICE}, or, if the PIN is \
             correct and the HSM has been fixed, {reset_hint}"
        ),
    };
    HsmError::PinRefused { why: message }
}

pub(super) fn pin_locked_error() -> HsmError {
    unavailable(
        "the token's user PIN is locked; its security officer must unlock it, then this node \
         resumes automatically",
    )
}

pub(super) fn delayed_error(error: &Pkcs11Error, code: &str, delay: Duration) -> HsmError {
    let reason = format!(
        "the login failed{code}; some modules report a wrong PIN that way, so check the PIN and the \
         connection. The next login attempt is in {} seconds, or after a restart or `strongroom \
         operator seal-reset-pin-guard`",
        delay.as_secs()
    );
    if classify(error) == Pkcs11ErrorClass::Config {
        misconfigured(reason)
    } else {
        unavailable(reason)
    }
}
