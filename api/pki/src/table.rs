//! The table of endpoints.

use strongroom_kit::{
    Endpoint, Endpoints, Unsupported, Where, delete, list, patch, read, remove, show_or_default,
    write,
};

use crate::{
    acme, auto_tidy, ca, certs, config,
    crl::{self, CrlResponse},
    crl_signing, issue, issuer_keys, issuers, ocsp, revocation,
    role::{self, Role},
    settings::{Cluster, CrlSettings, Urls},
    tidy,
    tidy_settings::Auto,
};

/// The table.
#[must_use]
pub fn endpoints() -> Endpoints {
    let about = "Manages certificate authorities (CAs), and issues and revokes X.509 certificates";
    let rows = issuing_rows()
        .into_iter()
        .chain(authority_rows())
        .chain(issuer_rows())
        .chain(public_rows())
        .chain(config_rows())
        .chain(acme::rows());
    Endpoints::new("pki", about, rows)
        .revokes_by(revocation::end_lease)
        .regularly(auto_tidy::POLL, auto_tidy::periodically)
}

const BACKEND: Unsupported = Unsupported::ignored("backend", "it has no effect in Vault either");
const CERT_METADATA: Unsupported =
    Unsupported::ignored("cert_metadata", "no metadata is stored with certificates");
const EXTERNAL_KEY: Unsupported =
    Unsupported::refused("external_key_ref", "use a managed key, with the type kms");
const ISSUER_IN_BODY: Unsupported = Unsupported::ignored(
    "issuer_ref",
    "the issuer is selected by the role, or by the path issuer/:issuer_ref/",
)
.default_is("default");
const ISSUER_NAME: Unsupported = Unsupported::ignored(
    "issuer_name",
    "signing does not create an issuer; name the issuer after importing it",
);
const TIDY_ENTERPRISE: &[Unsupported] = &[
    Unsupported::ignored(
        "tidy_cert_metadata",
        "no metadata is stored with certificates",
    ),
    Unsupported::ignored("tidy_cmpv2_nonce_store", "CMPv2 is not supported"),
];
const ONE_CLUSTER: &str = "cross-cluster revocation is not supported";
const TIDY_CROSS_CLUSTER: &[Unsupported] = &[
    Unsupported::ignored("tidy_revocation_queue", ONE_CLUSTER),
    Unsupported::ignored("tidy_cross_cluster_revoked_certs", ONE_CLUSTER),
    Unsupported::ignored("revocation_queue_safety_buffer", ONE_CLUSTER).default_is("48h"),
];

#[rustfmt::skip]
fn issuing_rows() -> impl IntoIterator<Item = Endpoint> {
    use strongroom_kit::Operation::List;
    [
        list  ("roles",                                      role::list,              "Lists roles"),
        read  ("roles/{name}",                               role::show,              "Reads a role"),
        write ("roles/{name}",                               role::make,              "Creates or replaces a role; omitted fields are reset to their defaults").unsupported(&[BACKEND]),
        patch ("roles/{name}",                               role::alter,             "Updates the given fields of a role").unsupported(&[BACKEND]),
        delete("roles/{name}",                               remove::<Role>,          "Deletes a role"),
        write ("issue/{role}",                               issue::issue,            "Generates a private key and issues a certificate for it").unsupported(&[CERT_METADATA, ISSUER_IN_BODY]),
        write ("issuer/{issuer_ref}/issue/{role}",           issue::issue,            "Generates a private key and issues a certificate for it with the named issuer").unsupported(&[CERT_METADATA]),
        write ("sign/{role}",                                issue::sign,             "Signs a CSR according to a role").unsupported(&[CERT_METADATA, ISSUER_IN_BODY]),
        write ("issuer/{issuer_ref}/sign/{role}",            issue::sign,             "Signs a CSR according to a role, with the named issuer").unsupported(&[CERT_METADATA]),
        write ("sign-verbatim",                              issue::sign_verbatim,    "Signs a CSR verbatim, keeping its subject and extensions").unsupported(&[CERT_METADATA]),
        write ("sign-verbatim/{role}",                       issue::sign_verbatim,    "Signs a CSR verbatim, with the TTLs and issuer of a role").unsupported(&[CERT_METADATA]),
        write ("issuer/{issuer_ref}/sign-verbatim",          issue::sign_verbatim,    "Signs a CSR verbatim with the named issuer").unsupported(&[CERT_METADATA]),
        write ("issuer/{issuer_ref}/sign-verbatim/{role}",   issue::sign_verbatim,    "Signs a CSR verbatim with the named issuer and the TTLs of a role").unsupported(&[CERT_METADATA]),
        write ("revoke",                                     revocation::by_serial,   "Revokes a certificate").runs(Where::Leader),
        write ("revoke-with-key",                            revocation::with_key,    "Revokes a certificate, given its private key as proof of possession").runs(Where::Leader),
        list  ("certs",                                      certs::list,             "Lists the serial numbers of stored certificates"),
        list  ("certs/detailed",                             certs::detailed,         "Lists stored certificates with their names, key types and validity periods")
            .guarded_like("certs/", &[(List, "certs")]),
        list  ("certs/revoked",                              certs::revoked,          "Lists the serial numbers of revoked certificates"),
    ]
}

#[rustfmt::skip]
fn authority_rows() -> impl IntoIterator<Item = Endpoint> {
    [
        write ("root/generate/{exported}",                   ca::root,                "Generates a self-signed root CA").unsupported(&[EXTERNAL_KEY]),
        write ("issuers/generate/root/{exported}",           ca::root,                "Generates a self-signed root CA").unsupported(&[EXTERNAL_KEY]),
        write ("root/rotate/{exported}",                     ca::rotate,              "Generates a new root CA to replace the default issuer, named `next` by default").unsupported(&[EXTERNAL_KEY]),
        write ("root/replace",                               config::replace,         "Makes another issuer the default issuer, to complete a root rotation"),
        delete("root",                                       ca::remove_all,          "Permanently deletes all issuers and keys").sudo(),
        write ("root/sign-intermediate",                     ca::sign_intermediate,   "Signs the CSR of an intermediate CA").unsupported(&[ISSUER_NAME]),
        write ("issuer/{issuer_ref}/sign-intermediate",      ca::sign_intermediate,   "Signs the CSR of an intermediate CA with the named issuer").unsupported(&[ISSUER_NAME]),
        write ("root/sign-self-issued",                      ca::sign_self_issued,    "Cross-signs a self-issued CA certificate").sudo(),
        write ("issuer/{issuer_ref}/sign-self-issued",       ca::sign_self_issued,    "Cross-signs a self-issued CA certificate with the named issuer").sudo(),
        write ("intermediate/generate/{exported}",           ca::intermediate,        "Generates a CSR for an intermediate CA, with a new or existing key").unsupported(&[EXTERNAL_KEY]),
        write ("issuers/generate/intermediate/{exported}",   ca::intermediate,        "Generates a CSR for an intermediate CA, with a new or existing key").unsupported(&[EXTERNAL_KEY]),
        write ("intermediate/cross-sign",                    ca::cross_sign,          "Generates a CSR for an existing key, for cross-signing by another CA").unsupported(&[EXTERNAL_KEY]),
        write ("intermediate/set-signed",                    issuers::import,         "Imports the signed certificate of an intermediate CA"),
        write ("config/ca",                                  issuers::import,         "Imports CA certificates and private keys from a PEM bundle"),
        write ("issuers/import/bundle",                      issuers::import,         "Imports CA certificates and private keys from a PEM bundle"),
        write ("issuers/import/cert",                        issuers::import,         "Imports CA certificates without private keys"),
        list  ("keys",                                       issuer_keys::keys,       "Lists issuer keys"),
        write ("keys/generate/internal",                     issuer_keys::make_key,   "Generates an issuer key that cannot be exported").unsupported(&[EXTERNAL_KEY]),
        write ("keys/generate/kms",                          issuer_keys::make_key,   "Adds a managed key as an issuer key").unsupported(&[EXTERNAL_KEY]),
        write ("keys/generate/exported",                     issuer_keys::make_key,   "Generates an issuer key and returns the private key once").unsupported(&[EXTERNAL_KEY]),
        write ("keys/import",                                issuer_keys::import_key, "Imports a private key as an issuer key"),
        read  ("key/{key_ref}",                              issuer_keys::key,        "Reads the metadata of an issuer key"),
        write ("key/{key_ref}",                              issuer_keys::rename_key, "Renames an issuer key"),
        delete("key/{key_ref}",                              issuer_keys::remove_key, "Permanently deletes a key that no issuer uses"),
    ]
}

#[rustfmt::skip]
fn issuer_rows() -> impl IntoIterator<Item = Endpoint> {
    [
        list  ("issuers",                                    issuers::list,           "Lists issuers").for_anybody(),
        read  ("issuer/{issuer_ref}",                        issuers::show,           "Reads an issuer and its settings").gives::<issuers::Shown>(),
        write ("issuer/{issuer_ref}",                        issuers::make,           "Replaces the settings of an issuer; omitted fields are reset to their defaults"),
        patch ("issuer/{issuer_ref}",                        issuers::alter,          "Updates the given settings of an issuer"),
        delete("issuer/{issuer_ref}",                        issuers::remove,         "Deletes an issuer and keeps its key"),
        write ("issuer/{issuer_ref}/revoke",                 issuers::revoke,         "Revokes an issuer"),
        write ("issuer/{issuer_ref}/resign-crls",            crl_signing::resign,     "Combines CRLs of an issuer into one, and signs it").gives::<CrlResponse>(),
        write ("issuer/{issuer_ref}/sign-revocation-list",   crl_signing::sign,       "Signs a CRL with the given entries and extensions").gives::<CrlResponse>(),
        read  ("issuer/{issuer_ref}/json",                   issuers::json,           "Reads an issuer's certificate and CA chain").for_anybody(),
        read  ("issuer/{issuer_ref}/der",                    issuers::der,            "Returns an issuer's certificate in DER format").for_anybody(),
        read  ("issuer/{issuer_ref}/pem",                    issuers::pem,            "Returns an issuer's certificate in PEM format").for_anybody(),
        read  ("issuer/{issuer_ref}/crl",                    crl::json,               "Reads an issuer's CRL").for_anybody().gives::<CrlResponse>(),
        read  ("issuer/{issuer_ref}/crl/der",                crl::der,                "Returns an issuer's CRL in DER format").for_anybody().gives::<()>(),
        read  ("issuer/{issuer_ref}/crl/pem",                crl::pem,                "Returns an issuer's CRL in PEM format").for_anybody().gives::<()>(),
        read  ("issuer/{issuer_ref}/crl/delta",              crl::json,               "Reads an issuer's delta CRL").for_anybody().gives::<CrlResponse>(),
        read  ("issuer/{issuer_ref}/crl/delta/der",          crl::der,                "Returns an issuer's delta CRL in DER format").for_anybody().gives::<()>(),
        read  ("issuer/{issuer_ref}/crl/delta/pem",          crl::pem,                "Returns an issuer's delta CRL in PEM format").for_anybody().gives::<()>(),
    ]
}

#[rustfmt::skip]
fn public_rows() -> impl IntoIterator<Item = Endpoint> {
    [
        read  ("ca",                                         certs::ca,               "Returns the default issuer's certificate in DER format").for_anybody(),
        read  ("ca/pem",                                     certs::ca_pem,           "Returns the default issuer's certificate in PEM format").for_anybody(),
        read  ("ca_chain",                                   certs::ca_chain,         "Returns the default issuer's CA chain in PEM format").for_anybody(),
        read  ("crl",                                        crl::der,                "Returns the default issuer's CRL in DER format").for_anybody().gives::<()>(),
        read  ("crl/pem",                                    crl::pem,                "Returns the default issuer's CRL in PEM format").for_anybody().gives::<()>(),
        read  ("crl/delta",                                  crl::der,                "Returns the default issuer's delta CRL in DER format").for_anybody().gives::<()>(),
        read  ("crl/delta/pem",                              crl::pem,                "Returns the default issuer's delta CRL in PEM format").for_anybody().gives::<()>(),
        read  ("cert/{+serial}",                             certs::show,             "Reads a certificate by serial number, or the default issuer's `ca`, `ca_chain`, `crl` or `delta-crl`").for_anybody(),
        read  ("cert/{+serial}/raw",                         certs::der,              "Returns a certificate in DER format").for_anybody(),
        read  ("cert/{+serial}/raw/pem",                     certs::pem,              "Returns a certificate in PEM format").for_anybody(),
        write ("ocsp",                                       ocsp::post,              "Responds to a DER-encoded OCSP request in the body").for_anybody().only_reads().takes_bytes(),
        read  ("ocsp/{+request}",                            ocsp::get,               "Responds to a base64-encoded OCSP request in the path").for_anybody(),
    ]
}

#[rustfmt::skip]
fn config_rows() -> impl IntoIterator<Item = Endpoint> {
    use strongroom_kit::Operation::Read;
    [
        read  ("config/issuers",                             config::issuers,         "Reads the default issuer configuration"),
        write ("config/issuers",                             config::set_issuers,     "Sets the default issuer"),
        read  ("config/keys",                                config::keys,            "Reads the ID of the default key"),
        write ("config/keys",                                config::set_keys,        "Sets the default key"),
        read  ("config/urls",                                show_or_default::<Urls>, "Reads the AIA, CRL and OCSP URLs that are written into issued certificates"),
        write ("config/urls",                                config::set_urls,        "Sets the AIA, CRL and OCSP URLs that are written into issued certificates"),
        read  ("config/cluster",                             show_or_default::<Cluster>, "Reads the external URLs of this mount"),
        write ("config/cluster",                             config::set_cluster,     "Sets the external URLs of this mount, for ACME and URL templates"),
        read  ("config/crl",                                 config::crl,             "Reads the CRL and OCSP configuration"),
        write ("config/crl",                                 config::set_crl,         "Updates the CRL and OCSP configuration").gives::<CrlSettings>(),
        read  ("config/auto-tidy",                           auto_tidy::read,         "Reads the automatic tidy configuration").gives::<Auto>(),
        write ("config/auto-tidy",                           auto_tidy::write,        "Updates the automatic tidy configuration").gives::<Auto>()
            .also(&[("tidy_revocation_list", "tidy_revoked_certs")]).unsupported(TIDY_ENTERPRISE),
        read  ("crl/rotate",                                 revocation::rotate,      "Rebuilds the CRLs of all issuers"),
        write ("crl/rotate",                                 revocation::rotate,      "Rebuilds the CRLs of all issuers")
            .guarded_like("crl/", &[(Read, "crl/rotate")]),
        read  ("crl/rotate-delta",                           revocation::rotate_delta, "Has no effect, because delta CRLs are always current; exists for compatibility with Vault"),
        write ("crl/rotate-delta",                           revocation::rotate_delta, "Has no effect, because delta CRLs are always current; exists for compatibility with Vault")
            .guarded_like("crl/", &[(Read, "crl/rotate-delta")]),
        write ("tidy",                                       tidy::tidy,              "Deletes expired certificates, revocation entries, issuers and ACME data").runs(Where::Leader)
            .unsupported(TIDY_ENTERPRISE).unsupported(TIDY_CROSS_CLUSTER),
        write ("tidy-cancel",                                tidy::cancel,            "Cancels a tidy operation that continues in the background"),
        read  ("tidy-status",                                tidy::status,            "Reads the result of the last tidy operation"),
    ]
}
