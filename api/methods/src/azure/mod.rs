//! Azure: managed identities and service principals log in with an access token of Entra ID.
//!
//! Stored: the [`Settings`] of the mount and its roles.
//!
//! Invariants
//! - The token is signed by the tenant's keys, names the tenant as its issuer (all tenants share keys), and is for the configured resource.
//! - Subscription, resource group and scale set are those in the token; what a client sends beside it admits nobody (CVE-2025-3879).
//! - Azure Resource Manager is not asked, so a role with `bound_locations` refuses every login.

use strongroom_kit::{Endpoints, Grant, delete, list, names, read, remove, write};

use self::{config::Settings, role::Role};
use crate::{cloud, named};

mod config;
mod login;
mod role;
mod tenant;

#[rustfmt::skip]
pub(crate) fn endpoints() -> Endpoints {
    Endpoints::new("azure", "Authenticates Azure workloads with an Entra ID access token", [
        read  ("config",      config::read,          "Reads the auth method's configuration").gives::<Settings>(),
        write ("config",      config::change,        "Configures the tenant and the audience of access tokens").unsupported(config::UNSUPPORTED).unsupported(cloud::ENTERPRISE_SETTINGS),
        delete("config",      remove::<Settings>,    "Deletes the auth method's configuration"),
        write ("login",       login::login,          "Logs in with an Entra ID access token").for_anybody().gives::<Grant>(),
        list  ("role",        names::<Role>,         "Lists roles"),
        read  ("role/{name}", cloud::read_role::<Role>, "Reads a role").gives::<Role>(),
        write ("role/{name}", role::change,          "Creates or updates a role").unsupported(strongroom_kit::settings::UNSUPPORTED).creates_unless(named::exists::<Role>),
        delete("role/{name}", named::remove::<Role>, "Deletes a role"),
    ])
    .renews_by(cloud::renew::<Role>)
    .tells_roles_by(cloud::role_name::<Role>)
}
