//! The Google Cloud auth method: service accounts log in with a JWT that they have signed, and
//! instances with one that Google has signed.
//!
//! Storage: the mount's [`GcpConfig`], the key file of its credentials, and its roles.
//!
//! Invariants
//! - A token signed by a service account proves only that account's email address. Claims about an
//!   instance or a project are trusted only if Google signed them (CVE-2020-16251).
//! - A role that names neither projects nor accounts rejects every login, because it would be open
//!   to all of Google's customers.
//! - Credentials are used only for roles with labels, instance groups or group aliases, and only
//!   after the token has met the role's other constraints.

use strongroom_kit::{Endpoints, delete, list, list_records, read, write};

use self::{config::GcpConfig, role::GcpRole};
use crate::{case_insensitive, cloud};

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
        read  ("config",                       config::read_config,                 "Reads the auth method's configuration").response_schema::<GcpConfig>(),
        write ("config",                       config::write_config,                "Configures the auth method").unsupported(config::UNSUPPORTED_CONFIG_FIELDS).unsupported(cloud::UNSUPPORTED_ENTERPRISE_FIELDS),
        write ("login",                        login::login,                        "Logs in with a signed JWT").unauthenticated(),
        list  ("role",                         list_records::<GcpRole>,             "Lists roles"),
        list  ("roles",                        list_records::<GcpRole>,             "Lists roles"),
        read  ("role/{name}",                  cloud::read_role::<GcpRole>,         "Reads a role").response_schema::<GcpRole>(),
        write ("role/{name}",                  role::write_role,                    "Creates or updates a role").field_aliases(cloud::NUM_USES_ALIAS).unsupported(strongroom_kit::settings::UNSUPPORTED).existence_check(case_insensitive::exists::<GcpRole>),
        delete("role/{name}",                  case_insensitive::delete::<GcpRole>, "Deletes a role"),
        write ("role/{name}/labels",           role::edit_labels,                   "Adds or removes bound labels of a role of type `gce`"),
        write ("role/{name}/service-accounts", role::edit_service_accounts,         "Adds or removes bound service accounts of a role of type `iam`"),
    ])
    .on_token_renewal(cloud::renew::<GcpRole>)
    .with_role_resolver(cloud::resolve_role_name::<GcpRole>)
}
