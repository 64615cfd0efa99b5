//! `mfa/…`: TOTP codes as a second factor at login.
//!
//! | file | |
//! |---|---|
//! | `records.rs` | stored MFA methods, TOTP secrets, used codes and failed attempts |
//! | `methods.rs` | TOTP methods, and the enrollment of entities |
//! | `merge.rs` | the secrets and enforcements of merged entities |
//! | `enforcements.rs` | which logins require MFA |
//! | `logins.rs` | for the rest of the server: the MFA that a login requires, and its validation |
//! | `import.rs` | stores the records of `operator import` |
//!
//! Invariants
//! - TOTP secrets are seal-wrapped regardless of the mount's options, unless `disable_sealwrap`
//!   suspends seal wrap.
//! - A code is accepted only once. Too many invalid codes lock the entity out of that MFA method
//!   for a time, for all logins and on all nodes.

mod enforcements;
pub(super) mod import;
mod logins;
mod merge;
mod methods;
mod records;
#[cfg(test)]
mod tests;

use strongroom_kit::{Endpoint, UnsupportedField, delete, list, read, write};

pub use logins::{
    MfaConstraint, MfaConstraintAny, MfaConstraints, MfaOutcome, MfaPasscodes, PendingMfaLogin,
    find_pending_login, required_mfa, store_pending_login, validate_mfa,
};
pub(super) use merge::{merge_enforcements, merge_secrets};

const UNSUPPORTED_TOTP_FIELDS: &[UnsupportedField] = &[UnsupportedField::refused(
    "enable_self_enrollment",
    "it is a Vault Enterprise feature; use admin-generate",
)];

#[rustfmt::skip]
pub(crate) fn rows() -> impl Iterator<Item = Endpoint> {
    [
        list  ("mfa/method",                     methods::list_methods,            "Lists MFA methods"),
        read  ("mfa/method/{method_id}",         methods::read_method,             "Reads an MFA method"),
        list  ("mfa/method/totp",                methods::list_methods,            "Lists TOTP MFA methods"),
        write ("mfa/method/totp",                methods::create_method,           "Creates a TOTP MFA method, or replaces the one with the same name").unsupported(UNSUPPORTED_TOTP_FIELDS),
        read  ("mfa/method/totp/{method_id}",    methods::read_method,             "Reads a TOTP MFA method"),
        write ("mfa/method/totp/{method_id}",    methods::update_method,           "Replaces the settings of a TOTP MFA method; omitted fields other than the name are reset to their defaults").unsupported(UNSUPPORTED_TOTP_FIELDS),
        delete("mfa/method/totp/{method_id}",    methods::delete_method,           "Deletes a TOTP MFA method and the secrets of all its entities"),
        write ("mfa/method/totp/generate",       methods::generate_for_caller,     "Generates a TOTP secret for the caller's entity, and returns it once"),
        write ("mfa/method/totp/admin-generate", methods::admin_generate,          "Generates a TOTP secret for the given entity, and returns it once"),
        write ("mfa/method/totp/admin-destroy",  methods::admin_destroy,           "Deletes the TOTP secret of an entity"),
        list  ("mfa/login-enforcement",          enforcements::list_enforcements,  "Lists MFA login enforcements"),
        read  ("mfa/login-enforcement/{name}",   enforcements::read_enforcement,   "Reads an MFA login enforcement"),
        write ("mfa/login-enforcement/{name}",   enforcements::write_enforcement,  "Creates or updates an MFA login enforcement, which selects the logins that require MFA"),
        delete("mfa/login-enforcement/{name}",   enforcements::delete_enforcement, "Deletes an MFA login enforcement"),
    ]
    .into_iter()
    .chain(unsupported_method_rows())
}

/// The third-party MFA methods, which would need a call to an external service at every login.
fn unsupported_method_rows() -> impl Iterator<Item = Endpoint> {
    macro_rules! rows {
        ($($name:literal)*) => {[$(
            write(concat!("mfa/method/", $name), methods::reject_unsupported_method, "Returns an error, because this MFA method is not supported").undocumented(),
            write(concat!("mfa/method/", $name, "/{method_id}"), methods::reject_unsupported_method, "Returns an error, because this MFA method is not supported").undocumented(),
        )*]};
    }
    rows!("duo" "okta" "pingid").into_iter()
}
