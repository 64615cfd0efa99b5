//! `ssh`: signs keys of people and hosts, so that servers need to know one key only; or gives out passwords that are good for one login.
//!
//! | file | |
//! |---|---|
//! | `keys.rs` | keys that sign, and keys that are made for who asks |
//! | `issuers.rs` | the keys that a mount signs with |
//! | `import.rs` | issuers of another server, with their IDs |
//! | `roles.rs` | for whom, and for what |
//! | `sign.rs` | certificates |
//! | `otp.rs`, `zero_address.rs` | one-time passwords; the roles that issue them for any address |
//!
//! Invariants
//! - Private keys lie behind the HSM's layer, whatever the mount was made with.
//! - A one-time password is stored as its hash, and goes with its first use.

pub(crate) mod import;
mod issuers;
mod keys;
mod managed;
mod otp;
mod roles;
mod sign;
#[cfg(test)]
mod tests;
mod zero_address;

use schemars::JsonSchema;
use serde::Serialize;
use strongroom_kit::{Cx, Data, Endpoint, Endpoints, Failure, delete, list, read, remove, write};

use crate::snapshots::{READ_SNAPSHOT, RECOVER_SNAPSHOT};

/// The table.
pub(super) fn endpoints() -> Endpoints {
    let about = "Signs SSH certificates and issues one-time passwords (OTPs) for SSH";
    let rows = issuer_rows().into_iter().chain(role_rows());
    Endpoints::new("ssh", about, rows)
}

#[rustfmt::skip]
fn issuer_rows() -> impl IntoIterator<Item = Endpoint> {
    use strongroom_kit::Operation::{Delete, Read, Write};
    [
        read  ("config/ca",                    issuers::show_default,    "Reads the default issuer and its public key").unsupported(READ_SNAPSHOT),
        write ("config/ca",                    issuers::make_default,    "Generates or imports the CA key of a mount that has no default issuer").unsupported(RECOVER_SNAPSHOT),
        delete("config/ca",                    issuers::remove_all,      "Permanently deletes all issuers and their keys"),
        read  ("config/issuers",               issuers::settings,        "Reads the ID of the default issuer")
            .guarded_like("config/", &[(Read, "config/ca")]),
        write ("config/issuers",               issuers::set_default,     "Sets the default issuer")
            .guarded_like("config/", &[(Delete, "config/ca"), (Write, "config/ca")]),
        list  ("issuers",                      issuers::names,           "Lists issuers")
            .guarded_like("issue", &[(Read, "config/ca")]),
        write ("issuers/import",               issuers::make,            "Creates an issuer by generating or importing a CA key")
            .guarded_like("issue", &[(Delete, "config/ca"), (Write, "config/ca")]),
        write ("issuers/import/{issuer_name}", issuers::make,            "Creates a named issuer by generating or importing a CA key")
            .guarded_like("issue", &[(Delete, "config/ca"), (Write, "config/ca")]),
        read  ("issuer/{issuer_ref}",          issuers::show,            "Reads an issuer and its public key")
            .guarded_like("issue", &[(Read, "config/ca")]),
        write ("issuer/{issuer_ref}",          issuers::rename,          "Renames an issuer")
            .guarded_like("issue", &[(Delete, "config/ca"), (Write, "config/ca")]),
        delete("issuer/{issuer_ref}",          issuers::remove,          "Permanently deletes an issuer and its key")
            .guarded_like("issue", &[(Delete, "config/ca")]),
        read  ("issuer/{issuer_ref}/public_key", issuers::public_key,    "Returns an issuer's public key as plain text, for `TrustedUserCAKeys` or `known_hosts`").for_anybody(),
        read  ("public_key",                   issuers::public_key,      "Returns the default issuer's public key as plain text, for `TrustedUserCAKeys` or `known_hosts`").for_anybody(),
    ]
}

#[rustfmt::skip]
fn role_rows() -> impl IntoIterator<Item = Endpoint> {
    [
        list  ("roles",              roles::names,        "Lists roles"),
        read  ("roles/{+role}",      roles::show,         "Reads a role"),
        write ("roles/{+role}",      roles::set,          "Creates or replaces a role; omitted fields are reset to their defaults"),
        delete("roles/{+role}",      roles::remove,       "Deletes a role"),
        write ("sign/{+role}",       sign::sign,          "Signs an SSH public key and returns the certificate").only_reads(),
        write ("issue/{+role}",      sign::issue,         "Generates an SSH key pair and a certificate for it").only_reads(),
        write ("creds/{+role}",      otp::make,           "Generates a one-time password (OTP) for one login to one host"),
        write ("verify",             otp::verify,         "Verifies and consumes an OTP; called by the helper on the target host").for_anybody(),
        write ("lookup",             otp::lookup,         "Lists the OTP roles that cover an IP address").only_reads(),
        read  ("config/zeroaddress", otp::zero_address,   "Reads the roles that issue OTPs for any IP address").sudo(),
        write ("config/zeroaddress", otp::set_zero_address, "Sets the roles that issue OTPs for any IP address").sudo(),
        delete("config/zeroaddress", remove::<zero_address::ZeroAddress>, "Clears the list of roles that issue OTPs for any IP address").sudo(),
        delete("tidy/dynamic-keys",  tidy_dynamic_keys,   "Has no effect, because dynamic key roles are not supported; exists for compatibility with Vault"),
    ]
}

#[derive(Serialize, JsonSchema)]
struct TidyResponse {
    /// Result of the operation. Always reports that no keys were removed.
    message: &'static str,
}

/// Vault cleans up after a role type that it has removed. Strongroom never had that type, so there is nothing to remove.
async fn tidy_dynamic_keys(_: Cx<'_>, (): ()) -> Result<Data<TidyResponse>, Failure> {
    Ok(Data(TidyResponse {
        message: "Removed 0 of 0 host keys.",
    }))
}
