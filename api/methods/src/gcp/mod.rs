//! Google Cloud: service accounts log in with a token that they have signed, instances with one that Google has.
//!
//! Stored: the [`Settings`] of the mount and its roles.
//!
//! Invariants
//! - A token that a service account has signed proves that account's address and nothing else. What it says of an instance or a project
//!   counts only if Google has signed it (CVE-2020-16251).
//! - Google is asked for public keys only. So a role with labels or instance groups admits no login; nor does one that names neither projects
//!   nor accounts, which would be open to all of Google's customers.

use strongroom_kit::{Endpoints, delete, list, names, read, write};

use self::{config::Settings, role::Role};
use crate::{cloud, named};

mod config;
mod login;
mod role;

#[rustfmt::skip]
pub(crate) fn endpoints() -> Endpoints {
    Endpoints::new("gcp", "Service accounts and instances of Google Cloud log in with a signed token", [
        read  ("config",                       config::read,                "Settings of the mount").gives::<Settings>(),
        write ("config",                       config::change,              "Changes settings of the mount").unsupported(config::UNSUPPORTED).unsupported(cloud::ENTERPRISE_SETTINGS),
        write ("login",                        login::login,                "Gives a Vault token for a signed one").for_anybody(),
        list  ("role",                         names::<Role>,               "Names of all roles"),
        list  ("roles",                        names::<Role>,               "Names of all roles"),
        read  ("role/{name}",                  cloud::read_role::<Role>,    "Settings of a role").gives::<Role>(),
        write ("role/{name}",                  role::change,                "Makes or changes a role").also(cloud::NUM_USES).unsupported(role::UNSUPPORTED).unsupported(strongroom_kit::settings::UNSUPPORTED).creates_unless(named::exists::<Role>),
        delete("role/{name}",                  named::remove::<Role>,       "Removes a role"),
        write ("role/{name}/labels",           role::edit_labels,           "Adds and removes labels of a role of type `gce`"),
        write ("role/{name}/service-accounts", role::edit_accounts,         "Adds and removes service accounts of a role of type `iam`"),
    ])
    .renews_by(cloud::renew::<Role>)
    .tells_roles_by(cloud::role_name::<Role>)
}
