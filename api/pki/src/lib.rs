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
//! | `ca.rs`, `issuers.rs`, `issuer_keys.rs` | creating CAs; managing issuers and their keys |
//! | `constraints.rs`, `renewal.rs` | name constraints; the exact subject of a renewed CA |
//! | `certs.rs`, `revocation.rs`, `ocsp.rs` | what has been issued, and what of it is revoked |
//! | `crl.rs`, `crl_cache.rs`, `crl_signing.rs` | building and caching CRLs; signing those that a client supplies |
//! | `tidy.rs`, `auto_tidy.rs`, `expiry.rs` | removing expired records, on request or periodically; the index by expiry |
//! | `acme/` | certificates for programs that prove that they control a name |
//!
//! Invariants
//! - Private keys lie behind the HSM's layer, whatever the mount was made with.
//! - Issuing is one command at most, on any node. Nothing gets slower with the number of certificates but listing them.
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
mod auto_tidy;
mod ca;
mod certs;
mod config;
mod constraints;
mod crl;
mod crl_cache;
mod crl_signing;
mod expiry;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod issue;
mod issuer_keys;
mod issuers;
mod keys;
mod names;
mod ocsp;
mod page;
mod renewal;
mod revocation;
mod role;
mod template;
#[cfg(test)]
mod tests;
mod tidy;
mod time;
mod x509;

use strongroom_kit::{
    Endpoint, Endpoints, Unsupported, Where, delete, list, patch, read, remove, show_or_default,
    write,
};

use auto_tidy::Auto;
use config::{Cluster, CrlSettings, Urls};
use crl::CrlResponse;
use role::Role;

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
        .regularly(auto_tidy::POLL, auto_tidy::automatically)
}

const BACKEND: Unsupported = Unsupported::ignored("backend", "it has no effect in Vault either");
const CERT_METADATA: Unsupported =
    Unsupported::ignored("cert_metadata", "no metadata is stored with certificates");
const EXTERNAL_KEY: Unsupported =
    Unsupported::refused("external_key_ref", "use a managed key, with the type kms");
const ISSUER_IN_BODY: Unsupported = Unsupported::ignored(
    "issuer_ref",
    "the role selects the issuer, or the path issuer/:issuer_ref/",
)
.default_is("default");
const ISSUER_NAME: Unsupported = Unsupported::ignored(
    "issuer_name",
    "signing creates no issuer; name it after it is imported",
);
const TIDY_ENTERPRISE: &[Unsupported] = &[
    Unsupported::ignored(
        "tidy_cert_metadata",
        "no metadata is stored with certificates",
    ),
    Unsupported::ignored("tidy_cmpv2_nonce_store", "there is no CMPv2"),
];
const ONE_CLUSTER: &str = "there are no cross-cluster revocations";
const TIDY_CROSS_CLUSTER: &[Unsupported] = &[
    Unsupported::ignored("tidy_revocation_queue", ONE_CLUSTER),
    Unsupported::ignored("tidy_cross_cluster_revoked_certs", ONE_CLUSTER),
    Unsupported::ignored("revocation_queue_safety_buffer", ONE_CLUSTER).default_is("48h"),
];

#[rustfmt::skip]
fn issuing_rows() -> impl IntoIterator<Item = Endpoint> {
    [
        list  ("roles",                                      role::list,              "Names of all roles"),
        read  ("roles/{name}",                               role::show,              "Settings of a role"),
        write ("roles/{name}",                               role::make,              "Makes a role, or puts a new one in its place").unsupported(&[BACKEND]),
        patch ("roles/{name}",                               role::alter,             "Changes some settings of a role").unsupported(&[BACKEND]),
        delete("roles/{name}",                               remove::<Role>,          "Removes a role"),
        write ("issue/{role}",                               issue::issue,            "Makes a key and a certificate for it").unsupported(&[CERT_METADATA, ISSUER_IN_BODY]),
        write ("issuer/{issuer_ref}/issue/{role}",           issue::issue,            "The same by this issuer").unsupported(&[CERT_METADATA]),
        write ("sign/{role}",                                issue::sign,             "A certificate for a key that the client has").unsupported(&[CERT_METADATA, ISSUER_IN_BODY]),
        write ("issuer/{issuer_ref}/sign/{role}",            issue::sign,             "The same by this issuer").unsupported(&[CERT_METADATA]),
        write ("sign-verbatim",                              issue::sign_verbatim,    "A certificate that says what its request does").unsupported(&[CERT_METADATA]),
        write ("sign-verbatim/{role}",                       issue::sign_verbatim,    "The same, for as long as a role says").unsupported(&[CERT_METADATA]),
        write ("issuer/{issuer_ref}/sign-verbatim",          issue::sign_verbatim,    "The same by this issuer").unsupported(&[CERT_METADATA]),
        write ("issuer/{issuer_ref}/sign-verbatim/{role}",   issue::sign_verbatim,    "The same by this issuer, for as long as a role says").unsupported(&[CERT_METADATA]),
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
        write ("root/generate/{exported}",                   ca::root,                "Makes a root").unsupported(&[EXTERNAL_KEY]),
        write ("issuers/generate/root/{exported}",           ca::root,                "The same").unsupported(&[EXTERNAL_KEY]),
        write ("root/rotate/{exported}",                     ca::rotate,              "Makes a root that can replace the default issuer").unsupported(&[EXTERNAL_KEY]),
        write ("root/replace",                               config::replace,         "Puts another issuer in the default one's place"),
        delete("root",                                       ca::remove_all,          "Removes all issuers and keys, for ever").sudo(),
        write ("root/sign-intermediate",                     ca::sign_intermediate,   "Signs the certificate of an authority").unsupported(&[ISSUER_NAME]),
        write ("issuer/{issuer_ref}/sign-intermediate",      ca::sign_intermediate,   "The same by this issuer").unsupported(&[ISSUER_NAME]),
        write ("root/sign-self-issued",                      ca::sign_self_issued,    "Signs the certificate of another root").sudo(),
        write ("issuer/{issuer_ref}/sign-self-issued",       ca::sign_self_issued,    "The same by this issuer").sudo(),
        write ("intermediate/generate/{exported}",           ca::intermediate,        "Makes a key, and a request to have it signed elsewhere").unsupported(&[EXTERNAL_KEY]),
        write ("issuers/generate/intermediate/{exported}",   ca::intermediate,        "The same").unsupported(&[EXTERNAL_KEY]),
        write ("intermediate/cross-sign",                    ca::cross_sign,          "A request to have an existing key signed elsewhere too").unsupported(&[EXTERNAL_KEY]),
        write ("intermediate/set-signed",                    issuers::import,         "Brings the certificate that was asked for"),
        write ("config/ca",                                  issuers::import,         "Takes over certificates of authorities, and their keys"),
        write ("issuers/import/bundle",                      issuers::import,         "The same"),
        write ("issuers/import/cert",                        issuers::import,         "Takes over certificates of authorities"),
        list  ("keys",                                       issuer_keys::keys,       "All keys"),
        write ("keys/generate/internal",                     issuer_keys::make_key,   "Makes a key").unsupported(&[EXTERNAL_KEY]),
        write ("keys/generate/kms",                          issuer_keys::make_key,   "Takes in a managed key").unsupported(&[EXTERNAL_KEY]),
        write ("keys/generate/exported",                     issuer_keys::make_key,   "Makes a key and shows it this once").unsupported(&[EXTERNAL_KEY]),
        write ("keys/import",                                issuer_keys::import_key, "Takes over a key"),
        read  ("key/{key_ref}",                              issuer_keys::key,        "A key, without its secret"),
        write ("key/{key_ref}",                              issuer_keys::rename_key, "Gives a key another name"),
        delete("key/{key_ref}",                              issuer_keys::remove_key, "Removes a key that no issuer needs, for ever"),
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
        write ("issuer/{issuer_ref}/resign-crls",            crl_signing::resign,     "Combines CRLs of an issuer into one, and signs it").gives::<CrlResponse>(),
        write ("issuer/{issuer_ref}/sign-revocation-list",   crl_signing::sign,       "Signs a CRL with the given entries and extensions").gives::<CrlResponse>(),
        read  ("issuer/{issuer_ref}/json",                   issuers::json,           "An issuer's certificate and chain").for_anybody(),
        read  ("issuer/{issuer_ref}/der",                    issuers::der,            "An issuer's certificate in DER").for_anybody(),
        read  ("issuer/{issuer_ref}/pem",                    issuers::pem,            "An issuer's certificate in PEM").for_anybody(),
        read  ("issuer/{issuer_ref}/crl",                    crl::json,               "What an issuer's certificates are revoked").for_anybody().gives::<CrlResponse>(),
        read  ("issuer/{issuer_ref}/crl/der",                crl::der,                "The same in DER").for_anybody().gives::<()>(),
        read  ("issuer/{issuer_ref}/crl/pem",                crl::pem,                "The same in PEM").for_anybody().gives::<()>(),
        read  ("issuer/{issuer_ref}/crl/delta",              crl::json,               "What was revoked since the last complete list").for_anybody().gives::<CrlResponse>(),
        read  ("issuer/{issuer_ref}/crl/delta/der",          crl::der,                "The same in DER").for_anybody().gives::<()>(),
        read  ("issuer/{issuer_ref}/crl/delta/pem",          crl::pem,                "The same in PEM").for_anybody().gives::<()>(),
    ]
}

#[rustfmt::skip]
fn public_rows() -> impl IntoIterator<Item = Endpoint> {
    [
        read  ("ca",                                         certs::ca,               "The default issuer's certificate in DER").for_anybody(),
        read  ("ca/pem",                                     certs::ca_pem,           "The same in PEM").for_anybody(),
        read  ("ca_chain",                                   certs::ca_chain,         "It and those that have signed it, in PEM").for_anybody(),
        read  ("crl",                                        crl::der,                "What certificates are revoked, in DER").for_anybody().gives::<()>(),
        read  ("crl/pem",                                    crl::pem,                "The same in PEM").for_anybody().gives::<()>(),
        read  ("crl/delta",                                  crl::der,                "What was revoked since the last complete list, in DER").for_anybody().gives::<()>(),
        read  ("crl/delta/pem",                              crl::pem,                "The same in PEM").for_anybody().gives::<()>(),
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
        read  ("config/crl",                                 config::crl,             "How this mount tells of revoked certificates"),
        write ("config/crl",                                 config::set_crl,         "Changes that").gives::<CrlSettings>(),
        read  ("config/auto-tidy",                           auto_tidy::read,         "What is cleared away by itself").gives::<Auto>(),
        write ("config/auto-tidy",                           auto_tidy::write,        "Changes that").gives::<Auto>()
            .also(&[("tidy_revocation_list", "tidy_revoked_certs")]).unsupported(TIDY_ENTERPRISE),
        read  ("crl/rotate",                                 revocation::rotate,      "Has lists of revoked certificates made anew"),
        write ("crl/rotate",                                 revocation::rotate,      "The same"),
        read  ("crl/rotate-delta",                           revocation::rotate_delta, "Taken for Vault's sake: deltas are always up to date"),
        write ("crl/rotate-delta",                           revocation::rotate_delta, "The same"),
        write ("tidy",                                       tidy::tidy,              "Clears away what has ended").runs(Where::Leader)
            .unsupported(TIDY_ENTERPRISE).unsupported(TIDY_CROSS_CLUSTER),
        write ("tidy-cancel",                                tidy::cancel,            "Taken for Vault's sake: tidy is done when it is answered"),
        read  ("tidy-status",                                tidy::status,            "What tidy has done last"),
    ]
}
