//! ACME (RFC 8555): programs get certificates by proving that they control a name.
//!
//! | file | |
//! |---|---|
//! | `jws.rs` | signed requests, keys of accounts |
//! | `request.rs` | what every request has in common: nonce, account, answer, problem |
//! | `settings.rs` | what an operator allows; external account binding |
//! | `accounts.rs`, `orders.rs` | accounts; orders, authorizations, certificates |
//! | `challenges.rs`, `reach.rs`, `dns.rs` | the proof; reaching the machine that gives it; DNS lookups |
//! | `management.rs`, `tidy.rs` | accounts as operators see them; removing expired orders and unused accounts |
//!
//! A directory is at `acme/`, and one for each role and issuer below their paths. A binding and an account are valid in one directory only,
//! except accounts that were created at feature level 1, which cannot record theirs.
//!
//! Invariants
//! - Nothing here needs a token: every request is signed by an account's key, or by the key of the certificate that it is about.
//! - A nonce is good once, on whatever node it comes in; giving one out writes nothing.
//! - An order's certificate holds the names that were proved, and no other.

mod accounts;
mod challenges;
mod dns;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
mod jws;
mod management;
mod orders;
mod reach;
mod request;
mod settings;
#[cfg(test)]
mod tests;
mod tidy;

use strongroom_kit::{Cx, Endpoint, Feature, Where, delete, list, names, read, write};

pub(crate) use self::tidy::tidy;
use self::{accounts::Account, settings::Settings};

/// The endpoints of a directory. All but the first are left out of the documentation: they are the same.
macro_rules! directory {
    ($at:literal) => {{
        let rows = [
            read (concat!($at, "acme/directory"),      request::directory,     "Where everything is").for_anybody(),
            read (concat!($at, "acme/new-nonce"),      request::new_nonce,     "A nonce for the next request").for_anybody().answers_head(),
            write(concat!($at, "acme/new-account"),    accounts::make,         "Makes an account, or finds it by its key").for_anybody(),
            write(concat!($at, "acme/account/{kid}"),  accounts::change,       "Shows or changes an account").for_anybody(),
            write(concat!($at, "acme/key-change"),     accounts::change_key,   "Gives an account another key").for_anybody(),
            write(concat!($at, "acme/new-order"),      orders::make,           "Asks for a certificate").for_anybody(),
            write(concat!($at, "acme/orders"),         orders::list,           "An account's orders").for_anybody(),
            write(concat!($at, "acme/order/{order_id}"),          orders::show,        "An order").for_anybody().runs(Where::Leader),
            write(concat!($at, "acme/order/{order_id}/finalize"), orders::finalize,    "Brings the request for the certificate").for_anybody(),
            write(concat!($at, "acme/order/{order_id}/cert"),     orders::certificate, "The certificate").for_anybody(),
            write(concat!($at, "acme/authorization/{auth_id}"),   orders::authorization, "What must be proved of a name").for_anybody().runs(Where::Leader),
            write(concat!($at, "acme/challenge/{auth_id}/{challenge_type}"), challenges::answer, "Has a proof looked at").for_anybody().runs(Where::Leader),
            write(concat!($at, "acme/revoke-cert"),    orders::revoke,         "Revokes a certificate").for_anybody(),
            write(concat!($at, "acme/new-eab"),        settings::new_binding,  "A key by which somebody may make an account"),
        ];
        rows.map(|row| if $at.is_empty() { row } else { row.unlisted() })
    }};
}

/// All of them.
#[rustfmt::skip]
pub(crate) fn rows() -> impl Iterator<Item = Endpoint> {
    let own = [
        read  ("config/acme",  settings::read,              "What ACME allows").gives::<Settings>(),
        write ("config/acme",  settings::change,            "Changes that").gives::<Settings>(),
        list  ("eab",          settings::bindings,          "Keys by which accounts can be made, and which nobody has used yet"),
        delete("eab/{name}", settings::remove_binding,    "Removes one"),
        list  ("acme/mgmt/account/keyid",         names::<Account>,   "Lists the key IDs of all ACME accounts"),
        read  ("acme/mgmt/account/keyid/{keyid}", management::read,   "Reads an ACME account and its orders"),
        write ("acme/mgmt/account/keyid/{keyid}", management::update, "Revokes an ACME account, or makes it valid again").since(Feature::VaultSettings),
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
