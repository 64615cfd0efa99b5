//! ACME (RFC 8555): clients obtain certificates by proving that they control a name.
//!
//! | file | |
//! |---|---|
//! | `problem.rs`, `jws.rs` | ACME errors; signed requests and account keys |
//! | `settings.rs`, `records.rs` | the stored settings; stored accounts, orders and authorizations |
//! | `directory.rs`, `request.rs` | the directory of a request; nonces, authentication and common response headers |
//! | `config.rs`, `bindings.rs` | the endpoints for the settings; external account binding |
//! | `accounts.rs`, `orders.rs` | accounts; orders, authorizations, certificates |
//! | `challenges.rs`, `challenge_client.rs` | challenge validation; its HTTP and TLS client |
//! | `targets.rs`, `dns.rs` | the addresses that validation may connect to; DNS lookups |
//! | `management.rs` | the operator's endpoints for accounts |
//! | `tidy.rs`, `tidy_index.rs` | removing expired orders and unused accounts; the indexes that find them |
//! | `import.rs` | settings, accounts and bindings of another server |
//!
//! There is an ACME directory at `acme/`, and one below the path of each role, issuer, and pair of
//! issuer and role. An external account binding (EAB) key and an account are valid in one directory
//! only, except accounts that were created at feature level 1, which do not record their directory.
//!
//! Invariants
//! - ACME clients need no token. Except for reading the directory and getting a nonce, every
//!   request of theirs is signed with an account key, or with the key of the certificate that it
//!   revokes.
//! - At most one request commits with a given nonce, whichever nodes receive it. Issuing a nonce
//!   writes nothing.
//! - The common name and the SANs of an order's certificate are the validated identifiers and no
//!   others. The subject's `serialNumber` and UID attributes are not validated: they come from the
//!   CSR, if the role allows them.

mod accounts;
mod bindings;
mod challenge_client;
mod challenges;
mod config;
mod directory;
mod dns;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
pub(crate) mod import;
mod jws;
mod management;
mod orders;
mod problem;
mod records;
mod request;
mod settings;
mod targets;
#[cfg(test)]
mod tests;
mod tidy;
mod tidy_index;

use strongroom_kit::{Cx, Endpoint, Feature, Placement, delete, list, list_records, read, write};

use self::{records::AcmeAccountRecord, settings::AcmeConfig};
pub(crate) use self::{request::remove_expired_nonces, tidy::AcmeTidyRound};

/// The endpoints of the directory at `$prefix`. Only those of the default directory are documented,
/// because the others are identical.
macro_rules! directory {
    ($prefix:literal) => {{
        let rows = [
            read(
                concat!($prefix, "acme/directory"),
                request::read_directory,
                "Returns the ACME directory",
            )
            .unauthenticated(),
            read(
                concat!($prefix, "acme/new-nonce"),
                request::new_nonce,
                "Returns a nonce for the next ACME request",
            )
            .unauthenticated()
            .accepts_head(),
            write(
                concat!($prefix, "acme/new-account"),
                accounts::new_account,
                "Creates an ACME account, or looks one up by its key",
            )
            .unauthenticated(),
            write(
                concat!($prefix, "acme/account/{kid}"),
                accounts::update_account,
                "Reads, updates or deactivates an ACME account",
            )
            .unauthenticated(),
            write(
                concat!($prefix, "acme/key-change"),
                accounts::change_account_key,
                "Replaces the key of an ACME account",
            )
            .unauthenticated(),
            write(
                concat!($prefix, "acme/new-order"),
                orders::new_order,
                "Creates an ACME order for a certificate",
            )
            .unauthenticated(),
            write(
                concat!($prefix, "acme/orders"),
                orders::list_orders,
                "Lists the orders of an ACME account",
            )
            .unauthenticated(),
            write(
                concat!($prefix, "acme/order/{order_id}"),
                orders::read_order,
                "Reads an ACME order",
            )
            .unauthenticated()
            .runs_on(Placement::Leader),
            write(
                concat!($prefix, "acme/order/{order_id}/finalize"),
                orders::finalize_order,
                "Finalizes an ACME order with a CSR",
            )
            .unauthenticated(),
            write(
                concat!($prefix, "acme/order/{order_id}/cert"),
                orders::download_certificate,
                "Downloads the certificate chain of an ACME order",
            )
            .unauthenticated(),
            write(
                concat!($prefix, "acme/authorization/{auth_id}"),
                orders::update_authorization,
                "Reads or deactivates an ACME authorization",
            )
            .unauthenticated()
            .runs_on(Placement::Leader),
            write(
                concat!($prefix, "acme/challenge/{auth_id}/{challenge_type}"),
                challenges::respond_to_challenge,
                "Starts or polls the validation of an ACME challenge",
            )
            .unauthenticated()
            .runs_on(Placement::Leader),
            write(
                concat!($prefix, "acme/revoke-cert"),
                orders::revoke_certificate,
                "Revokes a certificate through ACME",
            )
            .unauthenticated()
            .runs_on(Placement::Leader),
            write(
                concat!($prefix, "acme/new-eab"),
                bindings::create_eab_key,
                "Generates an external account binding (EAB) key for one ACME account",
            ),
        ];
        rows.map(|row| {
            if $prefix.is_empty() {
                row
            } else {
                row.undocumented()
            }
        })
    }};
}

/// All ACME endpoints: the operator's, and those of each of the four kinds of directory.
#[rustfmt::skip]
pub(crate) fn rows() -> impl Iterator<Item = Endpoint> {
    let operator_rows = [
        read  ("config/acme",                     config::read_config,               "Reads the ACME configuration").response_schema::<AcmeConfig>(),
        write ("config/acme",                     config::update_config,             "Updates the ACME configuration").response_schema::<AcmeConfig>(),
        list  ("eab",                             bindings::list_eab_keys,           "Lists unused external account binding (EAB) keys"),
        delete("eab/{name}",                      bindings::delete_eab_key,          "Deletes an unused external account binding (EAB) key"),
        list  ("acme/mgmt/account/keyid",         list_records::<AcmeAccountRecord>, "Lists the key IDs of all ACME accounts"),
        read  ("acme/mgmt/account/keyid/{keyid}", management::read_account,          "Reads an ACME account and its orders"),
        write ("acme/mgmt/account/keyid/{keyid}", management::update_account_status, "Revokes or reinstates an ACME account").requires_feature(Feature::VaultSettings),
    ];
    operator_rows.into_iter()
        .chain(directory!(""))
        .chain(directory!("roles/{name}/"))
        .chain(directory!("issuer/{issuer_ref}/"))
        .chain(directory!("issuer/{issuer_ref}/roles/{name}/"))
}

/// The time of the request, in seconds since the Unix epoch.
fn now_secs(cx: Cx<'_>) -> i64 {
    crate::time::ms_to_secs(cx.request.now_ms)
}

/// `value`, if the cluster's feature level includes [`Feature::VaultSettings`]. Below that level,
/// accounts and orders are stored without the fields that it adds.
fn some_from_feature_level_2<T>(cx: Cx<'_>, value: T) -> Option<T> {
    (cx.store.feature_level() >= Feature::VaultSettings.level()).then_some(value)
}
