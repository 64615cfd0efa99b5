//! The SSH secrets engine: signs the keys of users and hosts, so that servers need to trust only
//! one CA key, and issues one-time passwords (OTPs).
//!
//! | File | Contents |
//! |---|---|
//! | `keys.rs` | CA keys, and key pairs generated for clients |
//! | `issuers.rs` | the mount's issuers |
//! | `managed.rs` | issuers whose key stays in an HSM |
//! | `import.rs` | import of issuers from another server |
//! | `roles.rs` | which certificates and OTPs may be issued |
//! | `sign.rs` | certificates |
//! | `otp.rs`, `zero_address.rs` | OTPs, and the roles that issue them for any address |
//!
//! Invariants
//! - The issuers' private keys are seal-wrapped regardless of the mount's options, unless
//!   `disable_sealwrap` suspends seal wrap.
//! - The engine stores an OTP only as its hash, and deletes it on first use.
//!
//! The first argument of `vault_equivalents` is the prefix that an added endpoint's path shares
//! with Vault's paths. A policy rule that spells out more of the path than that prefix grants the
//! endpoint even without its equivalents.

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
use strongroom_kit::{
    Cx, Data, Endpoint, Endpoints, Failure, delete, delete_record, list, read, write,
};

use crate::snapshots::{READ_SNAPSHOT_FIELDS, RECOVER_SNAPSHOT_FIELDS};

pub(super) fn endpoints() -> Endpoints {
    let description = "Signs SSH certificates and issues one-time passwords (OTPs) for SSH";
    let rows = issuer_rows().into_iter().chain(role_rows());
    Endpoints::new("ssh", description, rows)
}

#[rustfmt::skip]
fn issuer_rows() -> impl IntoIterator<Item = Endpoint> {
    use strongroom_kit::Operation::{Delete, Read, Write};
    [
        read  ("config/ca",                      issuers::read_default_issuer,   "Reads the default issuer and its public key").unsupported(READ_SNAPSHOT_FIELDS),
        write ("config/ca",                      issuers::create_default_issuer, "Generates or imports the CA key of a mount that has no default issuer").unsupported(RECOVER_SNAPSHOT_FIELDS),
        delete("config/ca",                      issuers::delete_all_issuers,    "Permanently deletes all issuers and their keys"),
        read  ("config/issuers",                 issuers::read_issuers_config,   "Reads the ID of the default issuer")
            .vault_equivalents("config/", &[(Read, "config/ca")]),
        write ("config/issuers",                 issuers::set_default_issuer,    "Sets the default issuer")
            .vault_equivalents("config/", &[(Delete, "config/ca"), (Write, "config/ca")]),
        list  ("issuers",                        issuers::list_issuers,          "Lists issuers")
            .vault_equivalents("issue", &[(Read, "config/ca")]),
        write ("issuers/import",                 issuers::create_issuer,         "Creates an issuer by generating or importing a CA key")
            .vault_equivalents("issue", &[(Delete, "config/ca"), (Write, "config/ca")]),
        write ("issuers/import/{issuer_name}",   issuers::create_issuer,         "Creates a named issuer by generating or importing a CA key")
            .vault_equivalents("issue", &[(Delete, "config/ca"), (Write, "config/ca")]),
        read  ("issuer/{issuer_ref}",            issuers::read_issuer,           "Reads an issuer and its public key")
            .vault_equivalents("issue", &[(Read, "config/ca")]),
        write ("issuer/{issuer_ref}",            issuers::rename_issuer,         "Renames an issuer")
            .vault_equivalents("issue", &[(Delete, "config/ca"), (Write, "config/ca")]),
        delete("issuer/{issuer_ref}",            issuers::delete_issuer,         "Permanently deletes an issuer and its key")
            .vault_equivalents("issue", &[(Delete, "config/ca")]),
        read  ("issuer/{issuer_ref}/public_key", issuers::read_public_key,       "Returns an issuer's public key as plain text, for `TrustedUserCAKeys` or `known_hosts`").unauthenticated(),
        read  ("public_key",                     issuers::read_public_key,       "Returns the default issuer's public key as plain text, for `TrustedUserCAKeys` or `known_hosts`").unauthenticated(),
    ]
}

#[rustfmt::skip]
fn role_rows() -> impl IntoIterator<Item = Endpoint> {
    [
        list  ("roles",              roles::list_roles,                                   "Lists roles"),
        read  ("roles/{+role}",      roles::read_role,                                    "Reads a role"),
        write ("roles/{+role}",      roles::write_role,                                   "Creates or replaces a role; omitted fields are reset to their defaults"),
        delete("roles/{+role}",      roles::delete_role,                                  "Deletes a role"),
        write ("sign/{+role}",       sign::sign_key,                                      "Signs an SSH public key and returns the certificate").read_only(),
        write ("issue/{+role}",      sign::issue_certificate,                             "Generates an SSH key pair and a certificate for it").read_only(),
        write ("creds/{+role}",      otp::generate_otp,                                   "Generates a one-time password (OTP) for one login to one host"),
        write ("verify",             otp::verify_otp,                                     "Verifies and consumes an OTP; called by the helper on the target host").unauthenticated(),
        write ("lookup",             otp::lookup_roles,                                   "Lists the OTP roles that cover an IP address").read_only(),
        read  ("config/zeroaddress", otp::read_zero_address,                              "Reads the roles that issue OTPs for any IP address").sudo(),
        write ("config/zeroaddress", otp::write_zero_address,                             "Sets the roles that issue OTPs for any IP address").sudo(),
        delete("config/zeroaddress", delete_record::<zero_address::SshZeroAddressConfig>, "Clears the list of roles that issue OTPs for any IP address").sudo(),
        delete("tidy/dynamic-keys",  tidy_dynamic_keys,                                   "Has no effect, because dynamic key roles are not supported; exists for compatibility with Vault"),
    ]
}

#[derive(Serialize, JsonSchema)]
struct TidyDynamicKeysResponse {
    /// Result of the operation. Always reports that no keys were removed.
    message: &'static str,
}

/// In Vault, this cleans up after a role type that was removed. Strongroom never had that type, so
/// there is nothing to remove.
async fn tidy_dynamic_keys(_: Cx<'_>, (): ()) -> Result<Data<TidyDynamicKeysResponse>, Failure> {
    Ok(Data(TidyDynamicKeysResponse {
        message: "Removed 0 of 0 host keys.",
    }))
}
