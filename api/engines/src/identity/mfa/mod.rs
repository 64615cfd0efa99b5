//! `mfa/…`: TOTP codes as a second factor at login.
//!
//! | file | |
//! |---|---|
//! | `methods.rs` | how codes are, and the keys of people's apps |
//! | `enforcements.rs` | which logins need one |
//! | `logins.rs` | what the rest of the server asks: does this login need one, is it right |
//!
//! Invariants
//! - Keys lie behind the HSM's layer.
//! - A code is right once. Who has guessed too often has to wait, whichever login and whichever node they try.

mod enforcements;
mod logins;
mod methods;
#[cfg(test)]
mod tests;

use strongroom_kit::{Endpoint, Unsupported, delete, list, read, write};

pub use logins::{
    AnyOf, Constraint, Constraints, Shown, Verdict, Waiting, check, demands, take, wait,
};

const TOTP: &[Unsupported] = &[Unsupported::refused(
    "enable_self_enrollment",
    "it is a Vault Enterprise feature; use admin-generate",
)];

#[rustfmt::skip]
pub(crate) fn rows() -> impl Iterator<Item = Endpoint> {
    [
        list  ("mfa/method",                       methods::names,          "Ids of all methods"),
        read  ("mfa/method/{method_id}",           methods::show,           "A method"),
        list  ("mfa/method/totp",                  methods::names,          "The same: all methods are of this type"),
        write ("mfa/method/totp",                  methods::make,           "Makes a method, or changes the one of this name").unsupported(TOTP),
        read  ("mfa/method/totp/{method_id}",      methods::show,           "A method"),
        write ("mfa/method/totp/{method_id}",      methods::change,         "Changes a method").unsupported(TOTP),
        delete("mfa/method/totp/{method_id}",      methods::remove,         "Removes a method, with the keys of all apps"),
        write ("mfa/method/totp/generate",         methods::generate,       "Makes the key for the caller's app; it is shown this once"),
        write ("mfa/method/totp/admin-generate",   methods::admin_generate, "The same for somebody else"),
        write ("mfa/method/totp/admin-destroy",    methods::admin_destroy,  "Removes the key of somebody's app"),
        list  ("mfa/login-enforcement",            enforcements::names,     "Names of all enforcements: which logins need a second factor"),
        read  ("mfa/login-enforcement/{name}",     enforcements::show,      "An enforcement"),
        write ("mfa/login-enforcement/{name}",     enforcements::change,    "Makes or changes an enforcement"),
        delete("mfa/login-enforcement/{name}",     enforcements::remove,    "Removes an enforcement"),
    ]
    .into_iter()
    .chain(services())
}

/// Those of others, which would have to be asked at every login.
fn services() -> impl Iterator<Item = Endpoint> {
    macro_rules! rows {
        ($($name:literal)*) => {[$(
            write(concat!("mfa/method/", $name), methods::refuse, "Is not available").unlisted(),
            write(concat!("mfa/method/", $name, "/{method_id}"), methods::refuse, "Is not available").unlisted(),
        )*]};
    }
    rows!("duo" "okta" "pingid").into_iter()
}
