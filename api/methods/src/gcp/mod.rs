//! Google Cloud: service accounts log in with a token that they have signed, instances with one that Google has.
//!
//! Stored: the [`Settings`] of the mount, its key and its roles.
//!
//! Invariants
//! - A token that a service account has signed proves that account's address and nothing else. What it says of an instance or a project
//!   counts only if Google has signed it (CVE-2020-16251).
//! - A role that names neither projects nor accounts admits no login, because it would be open to all of Google's customers.
//! - Credentials are used only for roles with labels, instance groups or group aliases, and only after the token has met the other bounds.

use strongroom_kit::{Endpoints, delete, list, names, read, write};

use self::{config::Settings, role::Role};
use crate::{cloud, named};

mod config;
mod login;
mod lookup;
mod role;
#[cfg(test)]
mod tests;
mod workload;

pub use self::role::import_role;

#[rustfmt::skip]
pub(crate) fn endpoints() -> Endpoints {
    Endpoints::new("gcp", "Authenticates Google Cloud service accounts and instances with a signed JWT", [
        read  ("config",                       config::read,                "Reads the auth method's configuration").gives::<Settings>(),
        write ("config",                       config::change,              "Configures the auth method").unsupported(config::UNSUPPORTED).unsupported(cloud::ENTERPRISE_SETTINGS),
        write ("login",                        login::login,                "Logs in with a signed JWT").for_anybody(),
        list  ("role",                         names::<Role>,               "Lists roles"),
        list  ("roles",                        names::<Role>,               "Lists roles"),
        read  ("role/{name}",                  cloud::read_role::<Role>,    "Reads a role").gives::<Role>(),
        write ("role/{name}",                  role::change,                "Creates or updates a role").also(cloud::NUM_USES).unsupported(strongroom_kit::settings::UNSUPPORTED).creates_unless(named::exists::<Role>),
        delete("role/{name}",                  named::remove::<Role>,       "Deletes a role"),
        write ("role/{name}/labels",           role::edit_labels,           "Adds or removes bound labels of a role of type `gce`"),
        write ("role/{name}/service-accounts", role::edit_accounts,         "Adds or removes bound service accounts of a role of type `iam`"),
    ])
    .renews_by(cloud::renew::<Role>)
    .tells_roles_by(cloud::role_name::<Role>)
}
