//! ACME (RFC 8555): programs get certificates by proving that they control a name.
//!
//! | file | |
//! |---|---|
//! | `problem.rs`, `jws.rs` | errors; signed requests, keys of accounts |
//! | `settings.rs`, `records.rs` | what an operator allows; stored accounts, orders and authorizations |
//! | `directory.rs`, `request.rs` | what every request has in common: its directory; nonce, account, answer |
//! | `config.rs`, `bindings.rs` | the endpoints for the settings; external account binding |
//! | `accounts.rs`, `orders.rs` | accounts; orders, authorizations, certificates |
//! | `challenges.rs`, `reach.rs`, `dns.rs` | the proof; reaching the machine that gives it; DNS lookups |
//! | `management.rs`, `tidy.rs`, `schedule.rs` | accounts as operators see them; removing expired orders and unused accounts; finding them |
//! | `import.rs` | settings, accounts and bindings of another server |
//!
//! A directory is at `acme/`, and one for each role and issuer below their paths. A binding and an account are valid in one directory only,
//! except accounts that were created at feature level 1, which cannot record theirs.
//!
//! Invariants
//! - Nothing here needs a token: every request is signed by an account's key, or by the key of the certificate that it is about.
//! - A nonce is good once, on whatever node it comes in; giving one out writes nothing.
//! - An order's certificate holds the names that were proved, and no other.

mod accounts;
mod bindings;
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
mod reach;
mod records;
mod request;
mod schedule;
mod settings;
mod targets;
#[cfg(test)]
mod tests;
mod tidy;

use strongroom_kit::{Cx, Endpoint, Feature, Where, delete, list, names, read, write};

use self::{records::Account, settings::Settings};
pub(crate) use self::{request::clear_nonces, tidy::Tidied};

/// The endpoints of a directory. All but the first are left out of the documentation: they are the same.
macro_rules! directory {
    ($at:literal) => {{
        let rows = [
            read (concat!($at, "acme/directory"),      request::directory,     "Returns the ACME directory").for_anybody(),
            read (concat!($at, "acme/new-nonce"),      request::new_nonce,     "Returns a nonce for the next ACME request").for_anybody().answers_head(),
            write(concat!($at, "acme/new-account"),    accounts::make,         "Creates an ACME account, or looks one up by its key").for_anybody(),
            write(concat!($at, "acme/account/{kid}"),  accounts::change,       "Reads, updates or deactivates an ACME account").for_anybody(),
            write(concat!($at, "acme/key-change"),     accounts::change_key,   "Replaces the key of an ACME account").for_anybody(),
            write(concat!($at, "acme/new-order"),      orders::make,           "Creates an ACME order for a certificate").for_anybody(),
            write(concat!($at, "acme/orders"),         orders::list,           "Lists the orders of an ACME account").for_anybody(),
            write(concat!($at, "acme/order/{order_id}"),          orders::show,        "Reads an ACME order").for_anybody().runs(Where::Leader),
            write(concat!($at, "acme/order/{order_id}/finalize"), orders::finalize,    "Finalizes an ACME order with a CSR").for_anybody(),
            write(concat!($at, "acme/order/{order_id}/cert"),     orders::certificate, "Downloads the certificate chain of an ACME order").for_anybody(),
            write(concat!($at, "acme/authorization/{auth_id}"),   orders::authorization, "Reads or deactivates an ACME authorization").for_anybody().runs(Where::Leader),
            write(concat!($at, "acme/challenge/{auth_id}/{challenge_type}"), challenges::answer, "Starts or polls the validation of an ACME challenge").for_anybody().runs(Where::Leader),
            write(concat!($at, "acme/revoke-cert"),    orders::revoke,         "Revokes a certificate through ACME").for_anybody().runs(Where::Leader),
            write(concat!($at, "acme/new-eab"),        bindings::new_binding,  "Generates an external account binding (EAB) key for one ACME account"),
        ];
        rows.map(|row| if $at.is_empty() { row } else { row.unlisted() })
    }};
}

/// All of them.
#[rustfmt::skip]
pub(crate) fn rows() -> impl Iterator<Item = Endpoint> {
    let own = [
        read  ("config/acme",  config::read,                "Reads the ACME configuration").gives::<Settings>(),
        write ("config/acme",  config::change,              "Updates the ACME configuration").gives::<Settings>(),
        list  ("eab",          bindings::bindings,          "Lists unused external account binding (EAB) keys"),
        delete("eab/{name}", bindings::remove_binding,    "Deletes an unused external account binding (EAB) key"),
        list  ("acme/mgmt/account/keyid",         names::<Account>,   "Lists the key IDs of all ACME accounts"),
        read  ("acme/mgmt/account/keyid/{keyid}", management::read,   "Reads an ACME account and its orders"),
        write ("acme/mgmt/account/keyid/{keyid}", management::update, "Revokes or reinstates an ACME account").since(Feature::VaultSettings),
    ];
    own.into_iter()
        .chain(directory!(""))
        .chain(directory!("roles/{name}/"))
        .chain(directory!("issuer/{issuer_ref}/"))
        .chain(directory!("issuer/{issuer_ref}/roles/{name}/"))
}

/// Seconds since the Unix epoch.
fn now(cx: Cx<'_>) -> i64 {
    crate::time::seconds(cx.request.now_ms)
}

/// `value`, if the cluster's feature level allows storing the fields that level 2 adds to accounts and orders.
fn from_level_2<T>(cx: Cx<'_>, value: T) -> Option<T> {
    (cx.store.feature_level() >= Feature::VaultSettings.level()).then_some(value)
}
