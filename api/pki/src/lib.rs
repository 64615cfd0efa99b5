//! `pki`: certificate authorities, and certificates for the callers that a role allows.
//!
//! A crate of its own, so that work on another engine does not wait for it to compile.
//!
//! | file | |
//! |---|---|
//! | `asn1.rs`, `x509.rs` | what is signed, in DER; reading what others have signed |
//! | `keys.rs` | private keys, signatures |
//! | `authorities.rs` | issuers and keys as they are stored, and the one that a request means |
//! | `role.rs`, `names.rs`, `template.rs` | what may be asked for; from there to what a certificate says |
//! | `issue.rs` | `issue`, `sign`, `sign-verbatim` |
//! | `ca.rs`, `issuers.rs` | making authorities; looking after them |
//! | `certs.rs`, `revocation.rs`, `ocsp.rs` | what has been issued, and what of it is revoked |
//! | `tidy.rs` | clearing away what has ended |
//! | `acme/` | certificates for programs that prove that they control a name |
//!
//! Invariants
//! - Private keys lie behind the HSM's layer, whatever the mount was made with.
//! - Issuing is one write at most, on any node. Nothing gets slower with the number of certificates but listing them.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::indexing_slicing,
        clippy::panic,
        clippy::wildcard_enum_match_arm
    )
)]

mod acme;
mod asn1;
mod authorities;
mod ca;
mod certs;
mod config;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod issue;
mod issuers;
mod keys;
mod names;
mod ocsp;
mod revocation;
mod role;
mod template;
#[cfg(test)]
mod tests;
mod tidy;
mod time;
mod x509;

use strongroom_kit::{
    Endpoint, Endpoints, Where, delete, list, names, patch, read, remove, show_or_default, write,
};

use config::{Cluster, CrlSettings, Urls};
use role::Role;
use tidy::Auto;

/// The table.
#[must_use]
pub fn endpoints() -> Endpoints {
    let about = "Certificate authorities, and certificates for the callers that a role allows";
    let rows = issuing_rows()
        .into_iter()
        .chain(authority_rows())
        .chain(issuer_rows())
        .chain(public_rows())
        .chain(config_rows())
        .chain(acme::rows());
    Endpoints::new("pki", about, rows)
        .revokes_by(revocation::end_lease)
        .regularly(tidy::POLL, tidy::automatically)
}

#[rustfmt::skip]
fn issuing_rows() -> impl IntoIterator<Item = Endpoint> {
    [
        list  ("roles",                                      names::<Role>,           "Names of all roles"),
        read  ("roles/{name}",                               role::show,              "Settings of a role"),
        write ("roles/{name}",                               role::make,              "Makes a role, or puts a new one in its place"),
        patch ("roles/{name}",                               role::alter,             "Changes some settings of a role"),
        delete("roles/{name}",                               remove::<Role>,          "Removes a role"),
        write ("issue/{role}",                               issue::issue,            "Makes a key and a certificate for it"),
        write ("issuer/{issuer_ref}/issue/{role}",           issue::issue,            "The same by this issuer"),
        write ("sign/{role}",                                issue::sign,             "A certificate for a key that the client has"),
        write ("issuer/{issuer_ref}/sign/{role}",            issue::sign,             "The same by this issuer"),
        write ("sign-verbatim",                              issue::sign_verbatim,    "A certificate that says what its request does"),
        write ("sign-verbatim/{role}",                       issue::sign_verbatim,    "The same, for as long as a role says"),
        write ("issuer/{issuer_ref}/sign-verbatim",          issue::sign_verbatim,    "The same by this issuer"),
        write ("issuer/{issuer_ref}/sign-verbatim/{role}",   issue::sign_verbatim,    "The same by this issuer, for as long as a role says"),
        write ("revoke",                                     revocation::by_serial,   "Revokes a certificate"),
        write ("revoke-with-key",                            revocation::with_key,    "Revokes a certificate for who has its key"),
        list  ("certs",                                      certs::list,             "Serial numbers of what has been issued and stored"),
        list  ("certs/detailed",                             certs::detailed,         "The same, with what they are about"),
        list  ("certs/revoked",                              certs::revoked,          "Serial numbers of what is revoked"),
    ]
}

#[rustfmt::skip]
fn authority_rows() -> impl IntoIterator<Item = Endpoint> {
    [
        write ("root/generate/{exported}",                   ca::root,                "Makes a root"),
        write ("issuers/generate/root/{exported}",           ca::root,                "The same"),
        write ("root/rotate/{exported}",                     ca::rotate,              "Makes a root that can replace the default issuer"),
        write ("root/replace",                               config::replace,         "Puts another issuer in the default one's place"),
        delete("root",                                       ca::remove_all,          "Removes all issuers and keys, for ever").sudo(),
        write ("root/sign-intermediate",                     ca::sign_intermediate,   "Signs the certificate of an authority"),
        write ("issuer/{issuer_ref}/sign-intermediate",      ca::sign_intermediate,   "The same by this issuer"),
        write ("root/sign-self-issued",                      ca::sign_self_issued,    "Signs the certificate of another root").sudo(),
        write ("issuer/{issuer_ref}/sign-self-issued",       ca::sign_self_issued,    "The same by this issuer").sudo(),
        write ("intermediate/generate/{exported}",           ca::intermediate,        "Makes a key, and a request to have it signed elsewhere"),
        write ("issuers/generate/intermediate/{exported}",   ca::intermediate,        "The same"),
        write ("intermediate/cross-sign",                    ca::cross_sign,          "A request to have an existing key signed elsewhere too"),
        write ("intermediate/set-signed",                    issuers::import,         "Brings the certificate that was asked for"),
        write ("config/ca",                                  issuers::import,         "Takes over certificates of authorities, and their keys"),
        write ("issuers/import/bundle",                      issuers::import,         "The same"),
        write ("issuers/import/cert",                        issuers::import,         "Takes over certificates of authorities"),
        list  ("keys",                                       issuers::keys,           "All keys"),
        write ("keys/generate/internal",                     issuers::make_key,       "Makes a key"),
        write ("keys/generate/kms",                          issuers::make_key,       "Takes in a managed key"),
        write ("keys/generate/exported",                     issuers::make_key,       "Makes a key and shows it this once"),
        write ("keys/import",                                issuers::import_key,     "Takes over a key"),
        read  ("key/{key_ref}",                              issuers::key,            "A key, without its secret"),
        write ("key/{key_ref}",                              issuers::rename_key,     "Gives a key another name"),
        delete("key/{key_ref}",                              issuers::remove_key,     "Removes a key that no issuer needs, for ever"),
    ]
}

#[rustfmt::skip]
fn issuer_rows() -> impl IntoIterator<Item = Endpoint> {
    [
        list  ("issuers",                                    issuers::list,           "All issuers").for_anybody(),
        read  ("issuer/{issuer_ref}",                        issuers::show,           "An issuer and its settings").gives::<issuers::Shown>(),
        write ("issuer/{issuer_ref}",                        issuers::make,           "Puts new settings in the place of all"),
        patch ("issuer/{issuer_ref}",                        issuers::alter,          "Changes some settings of an issuer"),
        delete("issuer/{issuer_ref}",                        issuers::remove,         "Removes an issuer; its key stays"),
        write ("issuer/{issuer_ref}/revoke",                 issuers::revoke,         "Revokes an issuer"),
        read  ("issuer/{issuer_ref}/json",                   issuers::json,           "An issuer's certificate and chain").for_anybody(),
        read  ("issuer/{issuer_ref}/der",                    issuers::der,            "An issuer's certificate in DER").for_anybody(),
        read  ("issuer/{issuer_ref}/pem",                    issuers::pem,            "An issuer's certificate in PEM").for_anybody(),
        read  ("issuer/{issuer_ref}/crl",                    revocation::json,        "What an issuer's certificates are revoked").for_anybody(),
        read  ("issuer/{issuer_ref}/crl/der",                revocation::der,         "The same in DER").for_anybody(),
        read  ("issuer/{issuer_ref}/crl/pem",                revocation::pem,         "The same in PEM").for_anybody(),
        read  ("issuer/{issuer_ref}/crl/delta",              revocation::json,        "What was revoked since the last complete list").for_anybody(),
        read  ("issuer/{issuer_ref}/crl/delta/der",          revocation::der,         "The same in DER").for_anybody(),
        read  ("issuer/{issuer_ref}/crl/delta/pem",          revocation::pem,         "The same in PEM").for_anybody(),
    ]
}

#[rustfmt::skip]
fn public_rows() -> impl IntoIterator<Item = Endpoint> {
    [
        read  ("ca",                                         certs::ca,               "The default issuer's certificate in DER").for_anybody(),
        read  ("ca/pem",                                     certs::ca_pem,           "The same in PEM").for_anybody(),
        read  ("ca_chain",                                   certs::ca_chain,         "It and those that have signed it, in PEM").for_anybody(),
        read  ("crl",                                        revocation::der,         "What certificates are revoked, in DER").for_anybody(),
        read  ("crl/pem",                                    revocation::pem,         "The same in PEM").for_anybody(),
        read  ("crl/delta",                                  revocation::der,         "What was revoked since the last complete list, in DER").for_anybody(),
        read  ("crl/delta/pem",                              revocation::pem,         "The same in PEM").for_anybody(),
        read  ("cert/{+serial}",                             certs::show,             "A certificate; or `ca`, `ca_chain`, `crl`, `delta-crl`").for_anybody(),
        read  ("cert/{+serial}/raw",                         certs::der,              "A certificate in DER").for_anybody(),
        read  ("cert/{+serial}/raw/pem",                     certs::pem,              "A certificate in PEM").for_anybody(),
        write ("ocsp",                                       ocsp::post,              "Whether certificates are revoked: a request of OCSP in DER").for_anybody().only_reads().takes_bytes(),
        read  ("ocsp/{+request}",                            ocsp::get,               "The same, asked in the path in base64").for_anybody(),
    ]
}

#[rustfmt::skip]
fn config_rows() -> impl IntoIterator<Item = Endpoint> {
    [
        read  ("config/issuers",                             config::issuers,         "Which issuer signs if nothing else is said"),
        write ("config/issuers",                             config::set_issuers,     "Changes that"),
        read  ("config/keys",                                config::keys,            "Which key is used if nothing else is said"),
        write ("config/keys",                                config::set_keys,        "Changes that"),
        read  ("config/urls",                                show_or_default::<Urls>, "Addresses that certificates name"),
        write ("config/urls",                                config::set_urls,        "Changes them"),
        read  ("config/cluster",                             show_or_default::<Cluster>, "Where this mount is reached"),
        write ("config/cluster",                             config::set_cluster,     "Changes that"),
        read  ("config/crl",                                 show_or_default::<CrlSettings>, "How this mount tells of revoked certificates"),
        write ("config/crl",                                 config::set_crl,         "Changes that"),
        read  ("config/auto-tidy",                           show_or_default::<Auto>, "What is cleared away by itself"),
        write ("config/auto-tidy",                           tidy::set_auto,          "Changes that"),
        read  ("crl/rotate",                                 revocation::rotate,      "Has lists of revoked certificates made anew"),
        write ("crl/rotate",                                 revocation::rotate,      "The same"),
        read  ("crl/rotate-delta",                           revocation::rotate_delta, "Taken for Vault's sake: deltas are always up to date"),
        write ("crl/rotate-delta",                           revocation::rotate_delta, "The same"),
        write ("tidy",                                       tidy::tidy,              "Clears away what has ended").runs(Where::Leader),
        write ("tidy-cancel",                                tidy::cancel,            "Taken for Vault's sake: tidy is done when it is answered"),
        read  ("tidy-status",                                tidy::status,            "What tidy has done last"),
    ]
}
