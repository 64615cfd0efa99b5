//! `ssh`: signs keys of people and hosts, so that servers need to know one key only; or gives out passwords that are good for one login.
//!
//! | file | |
//! |---|---|
//! | `keys.rs` | keys that sign, and keys that are made for who asks |
//! | `issuers.rs` | the keys that a mount signs with |
//! | `roles.rs` | for whom, and for what |
//! | `sign.rs` | certificates |
//! | `otp.rs` | one-time passwords |
//!
//! Invariants
//! - Private keys lie behind the HSM's layer, whatever the mount was made with.
//! - A one-time password is stored as its hash, and goes with its first use.

mod issuers;
mod keys;
mod managed;
mod otp;
mod roles;
mod sign;
#[cfg(test)]
mod tests;

use schemars::JsonSchema;
use serde::Serialize;
use strongroom_kit::{Cx, Data, Endpoint, Endpoints, Failure, delete, list, read, remove, write};

use crate::{READ_SNAPSHOT, RECOVER_SNAPSHOT};

/// The table.
pub(super) fn endpoints() -> Endpoints {
    let about = "Certificates and one-time passwords for SSH";
    let rows = issuer_rows().into_iter().chain(role_rows());
    Endpoints::new("ssh", about, rows)
}

#[rustfmt::skip]
fn issuer_rows() -> impl IntoIterator<Item = Endpoint> {
    [
        read  ("config/ca",                    issuers::show_default,    "The default issuer's public key").unsupported(READ_SNAPSHOT),
        write ("config/ca",                    issuers::make_default,    "Makes a key, or takes one in, and signs with it unless a role says otherwise").unsupported(RECOVER_SNAPSHOT),
        delete("config/ca",                    issuers::remove_all,      "Removes all issuers"),
        read  ("config/issuers",               issuers::settings,        "Which issuer signs if a role does not say"),
        write ("config/issuers",               issuers::set_default,     "Changes that"),
        list  ("issuers",                      issuers::names,           "Ids of all issuers"),
        write ("issuers/import",               issuers::make,            "Makes a key, or takes one in, to sign with"),
        write ("issuers/import/{issuer_name}", issuers::make,            "The same, under a name"),
        read  ("issuer/{issuer_ref}",          issuers::show,            "An issuer, by its id or name, or `default`"),
        write ("issuer/{issuer_ref}",          issuers::rename,          "Gives an issuer another name"),
        delete("issuer/{issuer_ref}",          issuers::remove,          "Removes an issuer"),
        read  ("issuer/{issuer_ref}/public_key", issuers::public_key,    "An issuer's public key alone, as servers take it").for_anybody(),
        read  ("public_key",                   issuers::public_key,      "The default issuer's public key alone, as servers take it").for_anybody(),
    ]
}

#[rustfmt::skip]
fn role_rows() -> impl IntoIterator<Item = Endpoint> {
    [
        list  ("roles",              roles::names,        "Names of all roles"),
        read  ("roles/{+role}",      roles::show,         "A role"),
        write ("roles/{+role}",      roles::set,          "Makes a role, or puts another in its place"),
        delete("roles/{+role}",      roles::remove,       "Removes a role"),
        write ("sign/{+role}",       sign::sign,          "Signs a public key").only_reads(),
        write ("issue/{+role}",      sign::issue,         "Makes a key, and signs it").only_reads(),
        write ("creds/{+role}",      otp::make,           "A password that is good for one login to one host"),
        write ("verify",             otp::verify,         "Asked by a host that somebody logs in to: whose password is this? It is used up then").for_anybody(),
        write ("lookup",             otp::lookup,         "Roles that give passwords for a host").only_reads(),
        read  ("config/zeroaddress", otp::zero_address,   "Roles that give passwords for any host").sudo(),
        write ("config/zeroaddress", otp::set_zero_address, "Changes that").sudo(),
        delete("config/zeroaddress", remove::<otp::ZeroAddress>, "Has no role do so").sudo(),
        delete("tidy/dynamic-keys",  tidy_dynamic_keys,   "Removes the host keys of dynamic roles, of which there are never any"),
    ]
}

#[derive(Serialize, JsonSchema)]
struct TidyResponse {
    message: &'static str,
}

/// Vault cleans up after a role type that it has removed. Strongroom never had that type, so there is nothing to remove.
async fn tidy_dynamic_keys(_: Cx<'_>, (): ()) -> Result<Data<TidyResponse>, Failure> {
    Ok(Data(TidyResponse {
        message: "Removed 0 of 0 host keys.",
    }))
}
