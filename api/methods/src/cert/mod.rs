//! Logins by the TLS certificate that a client shows.
//!
//! Stored: the [`Settings`](config::Settings) of the mount, its roles (`certs`) and lists of revoked certificates (`crls`).
//!
//! Invariants
//! - The client has the key of its certificate: the TLS handshake has shown it, here or at an authorised load balancer.
//! - A role trusts its own certificates only: authorities, whose signature is verified up to one of them, or single clients, who are known by
//!   the whole certificate.
//! - No certificate of the chain is on a list.

use strongroom_kit::{Endpoints, delete, list, names, read, settings::UNSUPPORTED, write};

mod chain;
mod config;
mod crl;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
mod login;
mod ocsp;
mod role;
#[cfg(test)]
mod tests;

#[rustfmt::skip]
pub(crate) fn endpoints() -> Endpoints {
    Endpoints::new("cert", "Clients log in with their TLS certificate", [
        read  ("config",        config::show,                        "Settings of the mount").gives::<config::Settings>(),
        write ("config",        config::change,                      "Changes settings of the mount"),
        list  ("certs",         names::<role::Role>,                 "Names of all roles"),
        read  ("certs/{name}",  role::show,                          "Settings of a role").gives::<role::Settings>(),
        write ("certs/{name}",  role::change,                        "Makes or changes a role").also(&[("lease", "ttl")]).unsupported(UNSUPPORTED).stores_pem(),
        delete("certs/{name}",  role::remove,                        "Removes a role"),
        list  ("crls",          names::<crl::List>,                  "Names of all lists of revoked certificates"),
        read  ("crls/{name}",   crl::show,                           "What is on a list"),
        write ("crls/{name}",   crl::change,                         "Takes a list, or where it is").stores_pem(),
        delete("crls/{name}",   crl::remove,                         "Removes a list"),
        write ("login",         login::login,                        "Gives a token for a certificate").for_anybody(),
    ])
    .renews_by(login::renew)
    .tells_roles_by(login::role_name)
    .regularly(crl::REFRESH_INTERVAL, crl::refresh)
}
