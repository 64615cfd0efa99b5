//! The KV, database and PKI secrets engines.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::nullable::null_as_default;

/// KV version 2's `metadata/{path}`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct KvMetadata {
    pub(crate) cas_required: bool,
    pub(crate) current_metadata_version: Option<u64>,
    pub(crate) current_version: u64,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) custom_metadata: BTreeMap<String, String>,
    pub(crate) delete_version_after: Option<String>,
    pub(crate) max_versions: u32,
    pub(crate) versions: BTreeMap<u64, KvVersionMetadata>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct KvVersionMetadata {
    pub(crate) created_time: String,
    pub(crate) deletion_time: String,
    pub(crate) destroyed: bool,
}

/// KV version 2's `data/{path}`, without the values.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct KvSecret {
    pub(crate) metadata: KvSecretVersion,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct KvSecretVersion {
    pub(crate) created_time: String,
    pub(crate) version: u64,
}

/// The listing of a KV folder. Only that of `detailed-metadata` has `key_info`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct KvList {
    pub(crate) keys: Vec<String>,
    pub(crate) key_info: Option<BTreeMap<String, KvListEntry>>,
}

/// An entry of [`KvList::key_info`]. A subfolder's has no fields.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct KvListEntry {
    pub(crate) current_version: Option<u64>,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) custom_metadata: BTreeMap<String, String>,
    pub(crate) updated_time: String,
}

/// `static-creds/{name}`, or `creds/{name}`, which has only the username and the password.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct DatabaseCredentials<'a> {
    pub(crate) username: &'a str,
    pub(crate) password: &'a str,
    pub(crate) last_vault_rotation: &'a str,
    pub(crate) ttl: u64,
}

/// PKI's `issue/{role}`, or `sign/{role}`, which has no private key.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct IssuedCertificate<'a> {
    pub(crate) certificate: &'a str,
    pub(crate) private_key: &'a str,
    pub(crate) ca_chain: Vec<String>,
}

/// PKI's `cert/{serial}`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct StoredCertificate {
    pub(crate) certificate: String,
    pub(crate) revocation_time: i64,
    pub(crate) revocation_time_rfc3339: String,
}

/// PKI's `issuer/{ref}/json`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct IssuerCertificate {
    pub(crate) issuer_id: String,
    pub(crate) certificate: String,
    pub(crate) ca_chain: Vec<String>,
}

/// The list of PKI's `issuers`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct IssuerList {
    pub(crate) keys: Vec<String>,
    pub(crate) key_info: BTreeMap<String, IssuerListEntry>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct IssuerListEntry {
    pub(crate) is_default: bool,
    pub(crate) issuer_name: String,
    pub(crate) key_id: String,
}

/// The list of PKI's `certs/detailed`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct CertificateList {
    pub(crate) keys: Vec<String>,
    pub(crate) key_info: BTreeMap<String, CertificateListEntry>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct CertificateListEntry {
    pub(crate) common_name: String,
    pub(crate) dns_names: Vec<String>,
    pub(crate) not_after: String,
}

/// PKI's `intermediate/generate/internal`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct GeneratedCsr<'a> {
    pub(crate) csr: &'a str,
}

/// PKI's `root/sign-intermediate`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct SignedIntermediate<'a> {
    pub(crate) certificate: &'a str,
    #[serde(borrow)]
    pub(crate) ca_chain: Vec<&'a str>,
}

/// PKI's `config/ca` or `intermediate/set-signed`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ImportedCa {
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) imported_issuers: Vec<String>,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) imported_keys: Vec<String>,
}
