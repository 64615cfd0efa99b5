//! Azure: managed identities and service principals log in with an access token of Entra ID.
//!
//! Stored: the [`Settings`] of the mount, its client secret and its roles.
//!
//! Invariants
//! - The token is signed by the tenant's keys, names the tenant as its issuer (all tenants share keys), and is for the configured resource.
//! - Subscription, resource group, scale set and location are those that the token states or Resource Manager confirms. What a client sends
//!   beside the token admits nobody by itself (CVE-2025-3879).
//! - A mount without credentials fetches only public keys, so there a role with `bound_locations` refuses every login.

use strongroom_kit::{Endpoints, Feature, Grant, Where, delete, list, names, read, write};

use self::{config::Settings, role::Role};
use crate::{cloud, named};

mod client;
mod config;
mod login;
mod login_request;
mod lookup;
mod resource_id;
mod role;
mod rotation;
mod secret;
mod tenant;
#[cfg(test)]
mod tests;

#[rustfmt::skip]
pub(crate) fn endpoints() -> Endpoints {
    Endpoints::new("azure", "Authenticates Azure workloads with an Entra ID access token", [
        read  ("config",      config::read,          "Reads the auth method's configuration").gives::<Settings>(),
        write ("config",      config::change,        "Configures the tenant, the audience of access tokens and the mount's credentials").unsupported(cloud::ENTERPRISE_SETTINGS),
        delete("config",      config::remove,        "Deletes the auth method's configuration"),
        write ("login",       login::login,          "Logs in with an Entra ID access token").for_anybody().gives::<Grant>(),
        list  ("role",        names::<Role>,         "Lists roles"),
        read  ("role/{name}", cloud::read_role::<Role>, "Reads a role").gives::<Role>(),
        write ("role/{name}", role::change,          "Creates or updates a role").unsupported(strongroom_kit::settings::UNSUPPORTED).creates_unless(named::exists::<Role>),
        delete("role/{name}", named::remove::<Role>, "Deletes a role"),
        write ("rotate-root", rotation::rotate,      "Replaces `client_secret` with a generated one, and removes the application's other secrets").runs(Where::Leader).once().since(Feature::VaultSettings).changes_other_system(),
    ])
    .regularly(rotation::DELAY, rotation::complete)
    .renews_by(cloud::renew::<Role>)
    .tells_roles_by(cloud::role_name::<Role>)
}
