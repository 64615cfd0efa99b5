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

pub use self::crl::import_crl;

#[rustfmt::skip]
pub(crate) fn endpoints() -> Endpoints {
    Endpoints::new("cert", "Authenticates clients with a TLS client certificate", [
        read  ("config",        config::show,                        "Reads the auth method's configuration").gives::<config::Settings>(),
        write ("config",        config::change,                      "Configures the auth method"),
        list  ("certs",         names::<role::Role>,                 "Lists certificate roles"),
        read  ("certs/{name}",  role::show,                          "Reads a certificate role").gives::<role::Settings>(),
        write ("certs/{name}",  role::change,                        "Creates or updates a certificate role").also(&[("lease", "ttl")]).unsupported(UNSUPPORTED).stores_pem(),
        delete("certs/{name}",  role::remove,                        "Deletes a certificate role"),
        list  ("crls",          names::<crl::List>,                  "Lists CRLs"),
        read  ("crls/{name}",   crl::show,                           "Reads the serial numbers in a CRL"),
        write ("crls/{name}",   crl::change,                         "Uploads a CRL or sets the URL to fetch it from").stores_pem(),
        delete("crls/{name}",   crl::remove,                         "Deletes a CRL"),
        write ("login",         login::login,                        "Logs in with a TLS client certificate").for_anybody(),
    ])
    .renews_by(login::renew)
    .tells_roles_by(login::role_name)
    .regularly(crl::REFRESH_INTERVAL, crl::refresh)
}
