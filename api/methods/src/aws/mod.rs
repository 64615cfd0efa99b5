//! AWS: IAM users and roles log in with a signed `sts:GetCallerIdentity` request, which the server sends on to STS. EC2 instances can also
//! log in with the identity document that AWS has signed (`ec2/`).
//!
//! Stored: how AWS is asked, what entities are recognised by, roles, and for EC2 certificates and two lists.
//!
//! Invariants
//! - A client chooses neither where the request goes, nor what it asks, nor the form of the answer (`sts.rs`; CVE-2020-16250).
//! - What IAM says of a name counts only for the account that it is said of (`iam.rs`; CVE-2025-11621).
//! - A role has bounds on instances only if every login with it verifies an instance (`role.rs`).

use strongroom_kit::{
    Endpoints, Feature::VaultSettings, Unsupported, Where::Leader, delete, exists, list, names,
    read, remove, show, show_or_default, write,
};

use self::{
    account::StsRole,
    config::{Client, Identity},
    ec2::{
        access_list::{self, KnownInstance},
        certificates::{self, Certificate},
        deny_list::{self, DeniedTag},
        role_tag::{self, TagResponse},
        tidy,
    },
    role::Role,
};
use crate::{cloud, named};

mod account;
mod config;
pub(crate) mod ec2;
mod iam;
mod import;
mod login;
mod login_request;
mod role;
mod sts;
#[cfg(test)]
mod tests;

pub use self::{
    ec2::{
        access_list::{ImportedInstance, import_instance},
        deny_list::import_denied_tag,
    },
    import::{ImportedRole, import_role},
};

const UNSUPPORTED_CLIENT: &[Unsupported] =
    &[Unsupported::ignored("role_arn", cloud::NO_FEDERATION)];

#[rustfmt::skip]
pub(crate) fn endpoints() -> Endpoints {
    Endpoints::new("aws", "Authenticates AWS IAM users and roles, and EC2 instances", [
        read  ("config/certificate/{name}",       show::<Certificate>,           "Reads a certificate for instance identity documents"),
        write ("config/certificate/{name}",       certificates::change,          "Adds or updates a certificate for instance identity documents").since(VaultSettings).creates_unless(exists::<Certificate>),
        delete("config/certificate/{name}",       remove::<Certificate>,         "Deletes a certificate for instance identity documents"),
        list  ("config/certificates",             names::<Certificate>,          "Lists the configured certificates for instance identity documents"),
        read  ("config/client",                   config::show_client,           "Reads the AWS client configuration").gives::<Client>(),
        write ("config/client",                   config::change_client,         "Configures the credentials and endpoints for calls to AWS").unsupported(UNSUPPORTED_CLIENT).unsupported(cloud::ENTERPRISE_SETTINGS),
        delete("config/client",                   remove::<Client>,              "Deletes the AWS client configuration"),
        read  ("config/identity",                 show_or_default::<Identity>,   "Reads how logins map to entity aliases"),
        write ("config/identity",                 config::change_identity,       "Configures how logins map to entity aliases"),
        list  ("config/sts",                      names::<StsRole>,              "Lists the IDs of AWS accounts that have an STS role"),
        read  ("config/sts/{name}",               show::<StsRole>,               "Reads the STS role for an AWS account ID"),
        write ("config/sts/{name}",               account::change_sts_role,      "Sets the IAM role to assume for an AWS account ID").since(VaultSettings).creates_unless(exists::<StsRole>),
        delete("config/sts/{name}",               remove::<StsRole>,             "Deletes the STS role for an AWS account ID"),
        write ("login",                           login::login,                  "Logs in with a signed `sts:GetCallerIdentity` request or instance identity document").for_anybody(),
        list  ("role",                            names::<Role>,                 "Lists roles"),
        list  ("roles",                           names::<Role>,                 "Lists roles"),
        read  ("role/{name}",                     cloud::read_role::<Role>,      "Reads a role").gives::<Role>(),
        write ("role/{name}",                     role::change,                  "Creates or updates a role").also(cloud::NUM_USES).unsupported(strongroom_kit::settings::UNSUPPORTED).creates_unless(named::exists::<Role>),
        delete("role/{name}",                     named::remove::<Role>,         "Deletes a role"),
        write ("role/{name}/tag",                 role_tag::create,              "Creates a role tag").since(VaultSettings).gives::<TagResponse>(),

        list  ("identity-accesslist",             names::<KnownInstance>,        "Lists the IDs of instances in the identity access list"),
        read  ("identity-accesslist/{name}",      access_list::show,             "Reads the identity access list entry of an instance ID"),
        delete("identity-accesslist/{name}",      remove::<KnownInstance>,       "Deletes the identity access list entry of an instance ID"),
        read  ("config/tidy/identity-accesslist", tidy::show::<KnownInstance>,   "Reads how the identity access list is tidied"),
        write ("config/tidy/identity-accesslist", tidy::change::<KnownInstance>, "Configures how the identity access list is tidied").since(VaultSettings).creates_unless(tidy::exists::<KnownInstance>),
        delete("config/tidy/identity-accesslist", tidy::reset::<KnownInstance>,  "Restores the defaults for tidying the identity access list"),
        write ("tidy/identity-accesslist",        tidy::run::<KnownInstance>,    "Removes expired entries from the identity access list").runs(Leader),

        list  ("identity-whitelist",              names::<KnownInstance>,        "Older name of `identity-accesslist`"),
        read  ("identity-whitelist/{name}",       access_list::show,             "Older name of `identity-accesslist/{name}`"),
        delete("identity-whitelist/{name}",       remove::<KnownInstance>,       "Older name of `identity-accesslist/{name}`"),
        read  ("config/tidy/identity-whitelist",  tidy::show::<KnownInstance>,   "Older name of `config/tidy/identity-accesslist`"),
        write ("config/tidy/identity-whitelist",  tidy::change::<KnownInstance>, "Older name of `config/tidy/identity-accesslist`").since(VaultSettings).creates_unless(tidy::exists::<KnownInstance>),
        delete("config/tidy/identity-whitelist",  tidy::reset::<KnownInstance>,  "Older name of `config/tidy/identity-accesslist`"),
        write ("tidy/identity-whitelist",         tidy::run::<KnownInstance>,    "Older name of `tidy/identity-accesslist`").runs(Leader),

        list  ("roletag-denylist",                deny_list::list,               "Lists denied role tags"),
        read  ("roletag-denylist/{+role_tag}",    deny_list::show,               "Reads the deny list entry of a role tag"),
        write ("roletag-denylist/{+role_tag}",    deny_list::add,                "Adds a role tag to the deny list").since(VaultSettings),
        delete("roletag-denylist/{+role_tag}",    deny_list::remove,             "Removes a role tag from the deny list"),
        read  ("config/tidy/roletag-denylist",    tidy::show::<DeniedTag>,       "Reads how the role tag deny list is tidied"),
        write ("config/tidy/roletag-denylist",    tidy::change::<DeniedTag>,     "Configures how the role tag deny list is tidied").since(VaultSettings).creates_unless(tidy::exists::<DeniedTag>),
        delete("config/tidy/roletag-denylist",    tidy::reset::<DeniedTag>,      "Restores the defaults for tidying the role tag deny list"),
        write ("tidy/roletag-denylist",           tidy::run::<DeniedTag>,        "Removes expired entries from the role tag deny list").runs(Leader),

        list  ("roletag-blacklist",               deny_list::list,               "Older name of `roletag-denylist`"),
        read  ("roletag-blacklist/{+role_tag}",   deny_list::show,               "Older name of `roletag-denylist/{role_tag}`"),
        write ("roletag-blacklist/{+role_tag}",   deny_list::add,                "Older name of `roletag-denylist/{role_tag}`").since(VaultSettings),
        delete("roletag-blacklist/{+role_tag}",   deny_list::remove,             "Older name of `roletag-denylist/{role_tag}`"),
        read  ("config/tidy/roletag-blacklist",   tidy::show::<DeniedTag>,       "Older name of `config/tidy/roletag-denylist`"),
        write ("config/tidy/roletag-blacklist",   tidy::change::<DeniedTag>,     "Older name of `config/tidy/roletag-denylist`").since(VaultSettings).creates_unless(tidy::exists::<DeniedTag>),
        delete("config/tidy/roletag-blacklist",   tidy::reset::<DeniedTag>,      "Older name of `config/tidy/roletag-denylist`"),
        write ("tidy/roletag-blacklist",          tidy::run::<DeniedTag>,        "Older name of `tidy/roletag-denylist`").runs(Leader),
    ])
    .renews_by(login::renew)
    .tells_roles_by(cloud::role_name::<Role>)
    .regularly(tidy::INTERVAL, tidy::periodically)
}
