//! Logins by signed tokens: programs show one that they have (`jwt`), people fetch one from an identity provider (`oidc`). Both types of
//! mounts can do both.
//!
//! Stored: the [`Settings`](settings::Settings) of the mount and its roles.
//!
//! Invariants
//! - Who logs in is said by a token that a configured key has signed, that is meant for the role, and whose time has come and not passed.
//! - Keys of others are kept in memory (`jose/keys.rs`); unauthenticated clients cannot have them fetched at will.

use strongroom_kit::{
    Endpoints, Unsupported, Where, delete, list, names, read, settings::UNSUPPORTED, write,
};

use crate::jose::keys;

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
const CALLBACK: &[Unsupported] = &[
    Unsupported::ignored("confirmation",      "callback_mode direct is not implemented"),
    Unsupported::ignored("error_description", "only the error code is reported"),
    Unsupported::ignored("error_uri",         "only the error code is reported"),
];
const ID_TOKEN_IN_URL: &[Unsupported] = &[Unsupported::ignored(
    "id_token",
    "send it to POST oidc/callback first",
)];
#[rustfmt::skip]
const ROLE: &[Unsupported] = &[
    Unsupported::refused("cel_program",                    "use bound_claims"),
    Unsupported::ignored("message",                        "CEL roles are not implemented"),
    Unsupported::ignored("oidc_disable_confirmation",      "callback_mode direct is not implemented"),
    Unsupported::ignored("poll_interval",                  "the provider's interval applies"),
    Unsupported::refused("token_policies_template_claims", "attach policies to external groups"),
];

/// `name`: `jwt` or `oidc`.
#[rustfmt::skip]
pub(crate) fn endpoints(name: &'static str, about: &'static str) -> Endpoints {
    Endpoints::new(name, about, [
        read  ("config",          config::show,        "Reads the auth method's configuration"),
        write ("config",          config::change,      "Configures the signing keys or the OIDC provider").stores_pem(),
        write ("login",           login::login,        "Logs in with a signed JWT").for_anybody(),
        write ("oidc/auth_url",   flow::auth_url,      "Starts an OIDC login and returns the provider's authorization URL").for_anybody().only_reads(),
        read  ("oidc/callback",   flow::callback,      "Completes an OIDC login with the provider's authorization code, or with the response that it posted").for_anybody().runs(Where::Leader).once().unsupported(CALLBACK).unsupported(ID_TOKEN_IN_URL),
        write ("oidc/callback",   form_post::receive,  "Receives the provider's response if `oidc_response_mode` is `form_post`").for_anybody().runs(Where::Leader).atomic().unsupported(CALLBACK),
        write ("oidc/poll",       flow::poll,          "Polls for the completion of an OIDC device login").for_anybody().runs(Where::Leader).once(),
        list  ("role",            names::<role::Role>, "Lists roles"),
        read  ("role/{name}",     role::show,          "Reads a role"),
        write ("role/{name}",     role::change,        "Creates or updates a role").creates_unless(role::exists).unsupported(UNSUPPORTED).unsupported(ROLE),
        delete("role/{name}",     role::remove,        "Deletes a role"),
    ])
    .renews_by(login::renew)
    .tells_roles_by(login::role_name)
}
