//! The JWT/OIDC auth method: applications present a signed token (`jwt`), and users obtain one from
//! an identity provider (`oidc`). Both mount types support both kinds of login.
//!
//! Storage: the mount's [`JwtAuthConfig`](settings::JwtAuthConfig), its roles, the key that
//! encrypts the OIDC `state`, and markers of completed OIDC logins.
//!
//! Invariants
//! - A client is identified by a token that a configured key has signed, that is meant for the
//!   role, and that is within its validity period.
//! - Providers' keys are cached in memory (`jose/keys.rs`); unauthenticated clients cannot have
//!   them fetched at will.

use strongroom_kit::{
    Endpoints, Placement, UnsupportedField, delete, list, list_records, read,
    settings::UNSUPPORTED, write,
};

use crate::{case_insensitive, jose::keys};

mod claim_values;
mod claims;
mod client;
mod config;
mod flow;
mod form_post;
mod login;
mod providers;
mod role;
mod settings;
mod state;
#[cfg(test)]
mod tests;

pub use self::config::import_config;

#[rustfmt::skip]
const UNSUPPORTED_CALLBACK_FIELDS: &[UnsupportedField] = &[
    UnsupportedField::ignored("confirmation",      "callback_mode direct is not implemented"),
    UnsupportedField::ignored("error_description", "only the error code is reported"),
    UnsupportedField::ignored("error_uri",         "only the error code is reported"),
];
const UNSUPPORTED_ID_TOKEN_IN_URL: &[UnsupportedField] = &[UnsupportedField::ignored(
    "id_token",
    "send it to POST oidc/callback first",
)];
#[rustfmt::skip]
const UNSUPPORTED_ROLE_FIELDS: &[UnsupportedField] = &[
    UnsupportedField::refused("cel_program",                    "use bound_claims"),
    UnsupportedField::ignored("message",                        "CEL roles are not implemented"),
    UnsupportedField::ignored("oidc_disable_confirmation",      "callback_mode direct is not implemented"),
    UnsupportedField::ignored("poll_interval",                  "the provider's interval applies"),
    UnsupportedField::refused("token_policies_template_claims", "attach policies to external groups"),
];

/// `mount_type` is `jwt` or `oidc`.
#[rustfmt::skip]
pub(crate) fn endpoints(mount_type: &'static str, description: &'static str) -> Endpoints {
    Endpoints::new(mount_type, description, [
        read  ("config",        config::read_config,                             "Reads the auth method's configuration"),
        write ("config",        config::write_config,                            "Configures the signing keys or the OIDC provider").stores_pem(),
        write ("login",         login::login,                                    "Logs in with a signed JWT").unauthenticated(),
        write ("oidc/auth_url", flow::auth_url,                                  "Starts an OIDC login and returns the provider's authorization URL").unauthenticated().read_only(),
        read  ("oidc/callback", flow::callback,                                  "Completes an OIDC login with the provider's authorization code, or with the response that it posted").unauthenticated().runs_on(Placement::Leader).not_idempotent().unsupported(UNSUPPORTED_CALLBACK_FIELDS).unsupported(UNSUPPORTED_ID_TOKEN_IN_URL),
        write ("oidc/callback", form_post::receive_posted_response,              "Receives the provider's response if `oidc_response_mode` is `form_post`").unauthenticated().runs_on(Placement::Leader).atomic().unsupported(UNSUPPORTED_CALLBACK_FIELDS),
        write ("oidc/poll",     flow::poll,                                      "Polls for the completion of an OIDC device login").unauthenticated().runs_on(Placement::Leader).not_idempotent(),
        list  ("role",          list_records::<role::JwtRoleRecord>,             "Lists roles"),
        read  ("role/{name}",   role::read_role,                                 "Reads a role"),
        write ("role/{name}",   role::write_role,                                "Creates or updates a role").existence_check(case_insensitive::exists::<role::JwtRoleRecord>).unsupported(UNSUPPORTED).unsupported(UNSUPPORTED_ROLE_FIELDS),
        delete("role/{name}",   case_insensitive::delete::<role::JwtRoleRecord>, "Deletes a role"),
    ])
    .on_token_renewal(login::renew)
    .with_role_resolver(login::resolve_role_name)
}
