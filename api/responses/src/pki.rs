//! The PKI secrets engine.

use std::{borrow::Cow, collections::BTreeMap};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::Secret;

/// The issued certificate.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct IssueCertificateResponse {
    /// Authority key identifier of the certificate, in colon-separated hexadecimal.
    pub authority_key_id: String,
    /// CA chain, starting with the issuing CA.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ca_chain: Vec<String>,
    /// Issued certificate in the requested format. With `pem_bundle`, it also contains the private
    /// key and the CA chain.
    pub certificate: Secret,
    /// Expiration time of the certificate, in seconds since the Unix epoch.
    pub expiration: i64,
    /// Certificate of the issuing CA.
    pub issuing_ca: String,
    /// Start of the validity period, in seconds since the Unix epoch.
    pub not_before: i64,
    /// Generated private key. It is not stored, and is returned only once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub private_key: Option<Secret>,
    /// Type of the private key: `rsa`, `ec`, `ed25519` or `mldsa`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub private_key_type: Option<Cow<'static, str>>,
    /// Serial number of the certificate, in colon-separated hexadecimal.
    pub serial_number: String,
}

/// A certificate, CA chain or CRL.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct PkiCertificateResponse {
    /// Authority key identifier of the certificate, in colon-separated hexadecimal.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub authority_key_id: String,
    /// CA chain of the default issuer, in PEM format. Returned only for `ca_chain`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub ca_chain: String,
    /// Requested certificate, chain or CRL, in PEM format.
    pub certificate: String,
    /// ID of the issuer whose CRL lists the certificate. Returned only if it is revoked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub issuer_id: Option<String>,
    /// Revocation time, in seconds since the Unix epoch. 0 if the certificate is not revoked.
    pub revocation_time: i64,
    /// Revocation time, in RFC 3339 format. Empty if the certificate is not revoked.
    pub revocation_time_rfc3339: String,
}

/// A list of issuers or certificates, with details of each.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PkiListResponse<T> {
    /// Details of each item, by its entry in `keys`.
    pub key_info: BTreeMap<String, T>,
    /// IDs of the issuers, or serial numbers of the certificates.
    pub keys: Vec<String>,
}

/// A certificate in a detailed list.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PkiCertificateListEntry {
    /// Common name of the subject. Empty if it has none.
    pub common_name: String,
    /// DNS names among the subject alternative names.
    pub dns_names: Vec<String>,
    /// Distinguished name of the issuer.
    pub issuer: String,
    /// Size of the key. `null` if its type is not supported.
    pub key_bits: Option<u32>,
    /// Type of the key. `null` if it is not supported.
    pub key_type: Option<Cow<'static, str>>,
    /// End of the validity period, in RFC 3339 format.
    pub not_after: String,
    /// Start of the validity period, in RFC 3339 format.
    pub not_before: String,
}

/// An issuer in a list.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PkiIssuerListEntry {
    /// Whether this is the mount's default issuer.
    pub is_default: bool,
    /// Name of the issuer. Empty if it has none.
    pub issuer_name: String,
    /// ID of the issuer's key. Empty if the key is not in this mount.
    pub key_id: String,
    /// Serial number of the issuer's certificate, in colon-separated hexadecimal.
    pub serial_number: String,
}

/// The certificate and CA chain of an issuer.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct PkiIssuerCertificateResponse {
    /// Certificate of the issuer followed by its parent CAs, in PEM format.
    pub ca_chain: Vec<String>,
    /// Certificate of the issuer, in PEM format.
    pub certificate: String,
    /// ID of the issuer.
    pub issuer_id: String,
    /// Name of the issuer. Empty if it has none.
    pub issuer_name: String,
}

/// Result of an import.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct ImportPkiIssuersResponse {
    /// IDs of the issuers in the request that already existed.
    pub existing_issuers: Option<Vec<String>>,
    /// IDs of the keys in the request that already existed.
    pub existing_keys: Option<Vec<String>>,
    /// IDs of the new issuers.
    pub imported_issuers: Option<Vec<String>>,
    /// IDs of the new keys.
    pub imported_keys: Option<Vec<String>>,
    /// Key ID for each issuer ID. Empty if the issuer's key is not in this mount.
    pub mapping: BTreeMap<String, String>,
}

/// The CSR of an intermediate CA.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct GenerateIntermediateResponse {
    /// CSR in the requested format (PEM by default).
    pub csr: Secret,
    /// ID of the key.
    pub key_id: String,
    /// Private key. Returned only once, and only for the type `exported`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub private_key: Option<Secret>,
    /// Type of the private key: `rsa`, `ec`, `ed25519` or `mldsa`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub private_key_type: Option<Cow<'static, str>>,
}

/// The signed certificate of an intermediate CA.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct SignIntermediateResponse {
    /// The signed certificate, followed by the CA chain of its issuer.
    pub ca_chain: Vec<String>,
    /// Signed CA certificate in the requested format (PEM by default).
    pub certificate: Secret,
    /// Expiration time of the certificate, in seconds since the Unix epoch.
    pub expiration: i64,
    /// Certificate of the issuing CA.
    pub issuing_ca: String,
    /// Serial number of the certificate, in colon-separated hexadecimal.
    pub serial_number: String,
}
