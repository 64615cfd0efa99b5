//! The stored issuers and keys of a mount, and the resolution of references to them.
//!
//! Invariants
//! - A private key is a separate record, which is declared as seal-wrapped. The key's metadata is
//!   not secret.
//! - Issuer names are unique, and so are key names: [`IssuerKeyRegistry`] holds all of them, and
//!   adding, renaming or removing an issuer or key writes it.
//! - Loading a signing issuer reads three records, however many issuers, keys and certificates
//!   there are.

use std::collections::BTreeMap;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, Secret, StoredRecord, managed::ManagedKeyRef, random};
use strongroom_responses::phrases::NO_DEFAULT_ISSUER;
use x509_parser::{
    certificate::X509Certificate, prelude::FromDer as _, x509::SubjectPublicKeyInfo,
};
use zeroize::Zeroizing;

use crate::{
    cert_store, cpu_work, imported_crl,
    keys::{self, PkiPrivateKey, PkiSignatureScheme},
    settings::{PkiClusterConfig, PkiUrlsConfig, is_url},
    x509,
};

/// The IDs and names of a mount's issuers and keys, and its default issuer and key.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct IssuerKeyRegistry {
    /// ID of the default issuer. Empty if there is none.
    pub(crate) default_issuer: String,
    /// Whether a new issuer becomes the default one.
    pub(crate) default_follows_latest_issuer: bool,
    /// ID of the default key. Empty if there is none.
    pub(crate) default_key: String,
    /// Issuer names by ID. The name of an unnamed issuer is empty.
    pub(crate) issuers: BTreeMap<String, String>,
    /// Key names by ID. The name of an unnamed key is empty.
    pub(crate) keys: BTreeMap<String, String>,
}

impl StoredRecord for IssuerKeyRegistry {
    const FOLDER: &str = "register";
}

/// The reference to the default issuer or key. An empty reference means the same.
pub(crate) const DEFAULT_REF: &str = "default";

impl IssuerKeyRegistry {
    pub(crate) async fn load(cx: Cx<'_>) -> Result<Self, Failure> {
        Ok(cx.store.get("").await?.unwrap_or_default())
    }

    pub(crate) fn save(&self, cx: Cx<'_>) -> Result<(), Failure> {
        cx.store.put("", self)
    }

    /// Resolves an ID, a name or `default` to an issuer ID. Fails with `BadRequest` if there is no
    /// such issuer.
    pub(crate) fn resolve_issuer(&self, issuer_ref: &str) -> Result<&str, Failure> {
        if matches!(issuer_ref, "" | DEFAULT_REF) {
            return match self.default_issuer.as_str() {
                "" => Err(Failure::BadRequest(format!(
                    "{NO_DEFAULT_ISSUER} currently configured"
                ))),
                id => Ok(id),
            };
        }
        find_id(&self.issuers, issuer_ref).ok_or_else(|| {
            let reason = format!("unable to find PKI issuer for reference: {issuer_ref}");
            Failure::BadRequest(reason)
        })
    }

    /// Resolves an ID, a name or `default` to a key ID. Fails with `BadRequest` if there is no such
    /// key.
    pub(crate) fn resolve_key(&self, key_ref: &str) -> Result<&str, Failure> {
        if matches!(key_ref, "" | DEFAULT_REF) {
            return match self.default_key.as_str() {
                "" => Err(Failure::bad_request("no default key currently configured")),
                id => Ok(id),
            };
        }
        find_id(&self.keys, key_ref).ok_or_else(|| {
            let reason = format!("unable to find PKI key for reference: {key_ref}");
            Failure::BadRequest(reason)
        })
    }
}

fn find_id<'r>(names_by_id: &'r BTreeMap<String, String>, reference: &str) -> Option<&'r str> {
    let by_id = names_by_id.get_key_value(reference);
    let entry = by_id.or_else(|| names_by_id.iter().find(|(_, name)| *name == reference));
    entry.map(|(id, _)| id.as_str())
}

/// Rejects a name that is reserved, invalid, or used by an entry other than `own_id`. `noun` is
/// `issuer` or `key`, for error messages.
pub(crate) fn check_name(
    names_by_id: &BTreeMap<String, String>,
    name: &str,
    own_id: &str,
    noun: &str,
) -> Result<(), Failure> {
    if name.is_empty() {
        return Ok(());
    }
    if name == DEFAULT_REF {
        return Err(Failure::BadRequest(format!(
            "reserved keyword 'default' can not be used as {noun} name"
        )));
    }
    if !strongroom_kit::table::is_generic_name(name) {
        return Err(Failure::BadRequest(format!(
            "{noun} name contained invalid characters"
        )));
    }
    if names_by_id
        .iter()
        .any(|(id, existing_name)| existing_name == name && id != own_id)
    {
        return Err(Failure::BadRequest(format!("{noun} name already in use")));
    }
    Ok(())
}

/// What an issuer may be used for, under Vault's names.
pub(crate) const ISSUER_USAGES: [&str; 4] = [
    "crl-signing",
    "issuing-certificates",
    "ocsp-signing",
    "read-only",
];

/// What happens to a certificate that would expire after its issuer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LeafNotAfterBehavior {
    /// The request is rejected.
    #[default]
    Err,
    /// The certificate is shortened, so that it expires with its issuer.
    Truncate,
    /// The certificate is issued as requested.
    Permit,
    /// The request is rejected, even for a CA or ACME certificate. Needs feature level 2.
    #[serde(rename = "always_enforce_err")]
    AlwaysEnforceErr,
}

/// A stored issuer: a CA certificate, its settings, and usually a reference to its key.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PkiIssuer {
    /// The DER-encoded certificate, in base64.
    pub(crate) certificate: String,
    /// ID of the issuer's key. Empty if the key is not in this mount.
    pub(crate) key_id: String,
    /// ID of the issuer's CRL. Issuers with the same subject and key share one:
    /// see [`compute_crl_id`].
    #[serde(rename = "crl")]
    pub(crate) crl_id: String,
    /// Issuer IDs from this issuer up to its root, as far as the mount has them.
    pub(crate) chain: Vec<String>,
    /// Issuer IDs that an operator has set to replace `chain`. Empty if there are none.
    pub(crate) manual_chain: Vec<String>,
    /// The setting `leaf_not_after_behavior`.
    pub(crate) leaf_not_after: LeafNotAfterBehavior,
    /// The stored [`ISSUER_USAGES`]. Read them through [`PkiIssuer::effective_usages`].
    pub(crate) usage: Vec<String>,
    /// Signature algorithm for CRLs and OCSP responses. Empty selects the key's default.
    pub(crate) revocation_signature_algorithm: String,
    /// Revocation time, in milliseconds since the Unix epoch. 0 if the issuer is not revoked.
    pub(crate) revoked_at: u64,
    /// The issuer's own URLs. If it has none, the mount's apply.
    pub(crate) urls: PkiUrlsConfig,
}

impl StoredRecord for PkiIssuer {
    const FOLDER: &str = "issuer";
}

impl PkiIssuer {
    pub(crate) fn can_sign_crls(&self) -> bool {
        self.has_usage("crl-signing") && !self.key_id.is_empty()
    }

    /// Stores an issuer whose key or usages may have changed.
    pub(crate) async fn save(&self, cx: Cx<'_>, id: &str) -> Result<(), Failure> {
        if self.can_sign_crls() {
            imported_crl::delete(cx, &self.crl_id).await?;
        }
        cx.store.put(id, self)
    }

    pub(crate) fn certificate_der(&self) -> Result<Vec<u8>, Failure> {
        decode_certificate(&self.certificate)
    }

    /// The certificate in PEM format, with a trailing newline.
    pub(crate) fn certificate_pem(&self) -> Result<String, Failure> {
        Ok(x509::encode_pem("CERTIFICATE", &self.certificate_der()?))
    }

    pub(crate) fn has_usage(&self, usage: &str) -> bool {
        self.effective_usages().contains(&usage)
    }

    /// The usages in effect. Version 0.1.0 could store `issuing-certificates` for a revoked issuer.
    pub(crate) fn effective_usages(&self) -> Vec<&str> {
        let stored = self.usage.iter().map(String::as_str);
        stored
            .filter(|usage| self.revoked_at == 0 || *usage != "issuing-certificates")
            .collect()
    }
}

/// Decodes the stored form of an issuer's certificate.
pub(crate) fn decode_certificate(base64: &str) -> Result<Vec<u8>, Failure> {
    BASE64_STANDARD
        .decode(base64)
        .map_err(|_| Failure::Internal("a stored issuer is malformed".to_owned()))
}

/// The public part of an issuer key.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PkiKeyMetadata {
    /// `rsa`, `ec`, `ed25519` or `mldsa`.
    pub(crate) kind: String,
    pub(crate) bits: u32,
    /// The DER-encoded `SubjectPublicKeyInfo`, in base64.
    pub(crate) public: String,
}

impl StoredRecord for PkiKeyMetadata {
    const FOLDER: &str = "key";
}

impl PkiKeyMetadata {
    /// The subject key identifier in colon-separated hexadecimal. Empty if the stored key is
    /// malformed.
    pub(crate) fn subject_key_id(&self) -> String {
        let der = BASE64_STANDARD.decode(&self.public).unwrap_or_default();
        SubjectPublicKeyInfo::from_der(&der).map_or_else(
            |_| String::new(),
            |(_, key)| x509::colon_hex(&keys::key_identifier(&key)),
        )
    }
}

/// The private part of an issuer key. `kind` and `bits` are as in [`PkiKeyMetadata`].
#[derive(Serialize, Deserialize)]
struct PkiKeySecret {
    kind: String,
    bits: u32,
    /// PKCS#8, in base64; empty for a managed key.
    key: Secret,
    /// ID of the managed key, if the private key is in an HSM.
    #[serde(rename = "managed", default, skip_serializing_if = "Option::is_none")]
    managed_key_id: Option<String>,
}

impl StoredRecord for PkiKeySecret {
    const FOLDER: &str = "secret";
    /// Seal-wrapped, if the mount has seal wrap.
    const WRAPPED: bool = true;
}

/// A key or an issuer of the mount.
pub(crate) struct StoredPkiItem {
    pub(crate) id: String,
    /// Whether the mount did not have it before.
    pub(crate) is_new: bool,
}

/// Stores a key, unless the mount already has it.
pub(crate) async fn store_key_if_new(
    cx: Cx<'_>,
    registry: &mut IssuerKeyRegistry,
    key: &PkiPrivateKey,
    name: &str,
) -> Result<StoredPkiItem, Failure> {
    let public_key_base64 = BASE64_STANDARD.encode(key.public_key_der()?);
    for id in registry.keys.keys() {
        let existing = cx.store.get::<PkiKeyMetadata>(id).await?;
        if existing.is_some_and(|existing| existing.public == public_key_base64) {
            if key.managed_id().is_some()
                && load_managed_key_id(cx, id).await?.as_deref() != key.managed_id()
            {
                return Err(Failure::bad_request(
                    "this mount already has the same key, but not as this managed key; use another \
                     mount",
                ));
            }
            return Ok(StoredPkiItem {
                id: id.clone(),
                is_new: false,
            });
        }
    }

    check_name(&registry.keys, name, "", "key")?;
    let id = random::uuid()?;
    put_key(cx, &id, key)?;
    registry.keys.insert(id.clone(), name.to_owned());
    if registry.default_key.is_empty() {
        registry.default_key.clone_from(&id);
    }
    Ok(StoredPkiItem { id, is_new: true })
}

/// Stores the metadata and the private part of a key. The caller adds it to the registry.
pub(crate) fn put_key(cx: Cx<'_>, id: &str, key: &PkiPrivateKey) -> Result<(), Failure> {
    let public = BASE64_STANDARD.encode(key.public_key_der()?);
    let key_type = key.key_type();
    key_type.require_level(cx)?;
    let kind = key_type.name().to_owned();
    let bits = key_type.bits();
    let secret = PkiKeySecret {
        kind: kind.clone(),
        bits,
        key: match key.managed_id() {
            Some(_) => Secret::default(),
            None => Zeroizing::new(BASE64_STANDARD.encode(&*key.to_pkcs8()?)).into(),
        },
        managed_key_id: key.managed_id().map(str::to_owned),
    };
    cx.store.put(id, &secret)?;
    cx.store.put(id, &PkiKeyMetadata { kind, bits, public })
}

/// Removes the metadata and the private part of a key, and its entry in `registry`.
pub(crate) fn remove_key(cx: Cx<'_>, registry: &mut IssuerKeyRegistry, id: &str) {
    cx.store.remove::<PkiKeyMetadata>(id);
    cx.store.remove::<PkiKeySecret>(id);
    registry.keys.remove(id);
    if registry.default_key == id {
        registry.default_key.clear();
    }
}

/// The ID of the managed key behind the issuer key `id`. `None` for a software key.
pub(crate) async fn load_managed_key_id(cx: Cx<'_>, id: &str) -> Result<Option<String>, Failure> {
    let secret = cx.store.get::<PkiKeySecret>(id).await?;
    Ok(secret.and_then(|secret| secret.managed_key_id))
}

/// Loads the private key with this ID.
pub(crate) async fn load_private_key(cx: Cx<'_>, id: &str) -> Result<PkiPrivateKey, Failure> {
    let secret = cx.store.get::<PkiKeySecret>(id).await?;
    let secret =
        secret.ok_or_else(|| Failure::bad_request("the issuer's key is not in this mount"))?;
    if let Some(id) = &secret.managed_key_id {
        return PkiPrivateKey::from_managed_key(cx, ManagedKeyRef::Id(id)).await;
    }
    let malformed = |_| Failure::Internal("a stored key is malformed".to_owned());
    let der = BASE64_STANDARD.decode(secret.key.reveal());
    let der = Zeroizing::new(der.map_err(malformed)?);
    PkiPrivateKey::from_stored(&secret.kind, secret.bits, &der)
}

/// An issuer together with its private key.
pub(crate) struct SigningIssuer {
    pub(crate) id: String,
    pub(crate) issuer: PkiIssuer,
    pub(crate) certificate_der: Vec<u8>,
    pub(crate) key: PkiPrivateKey,
}

impl SigningIssuer {
    /// Loads the issuer that `issuer_ref` resolves to, if it has `usage` and its key is in this
    /// mount. The errors follow Vault's.
    pub(crate) async fn load(cx: Cx<'_>, issuer_ref: &str, usage: &str) -> Result<Self, Failure> {
        let registry = IssuerKeyRegistry::load(cx).await?;
        let id = registry.resolve_issuer(issuer_ref).map_err(|reason| {
            Failure::bad_request_multierror(&format!(
                "could not fetch the CA certificate (was one set?): {reason}"
            ))
        })?;
        let issuer = cx.store.get_or_not_found::<PkiIssuer>(id).await?;

        if !issuer.has_usage(usage) {
            return Err(Failure::bad_request_multierror(&format!(
                "error fetching CA certificate: issuer {id} may not be used for {usage}, only for \
                 {}",
                issuer.effective_usages().join(",")
            )));
        }
        if issuer.key_id.is_empty() {
            return Err(Failure::bad_request_multierror(&format!(
                "error fetching CA certificate: the key of issuer {id} is not in this mount"
            )));
        }

        Ok(Self {
            id: id.to_owned(),
            certificate_der: issuer.certificate_der()?,
            key: load_private_key(cx, &issuer.key_id).await?,
            issuer,
        })
    }

    /// The signature scheme for CRLs and OCSP responses.
    pub(crate) fn revocation_scheme(&self) -> PkiSignatureScheme {
        PkiSignatureScheme::from_name(&self.issuer.revocation_signature_algorithm)
            .filter(|scheme| self.key.supports(*scheme))
            .unwrap_or_else(|| self.key.default_signature_scheme())
    }

    /// The DER-encoded CA chain from this issuer up to its root, as far as the mount has it, or the
    /// `manual_chain` if one is set.
    pub(crate) async fn chain_der(&self, cx: Cx<'_>) -> Result<Vec<Vec<u8>>, Failure> {
        self.load_certificates(cx, chain_ids(&self.issuer)).await
    }

    /// Like [`SigningIssuer::chain_der`], but ignores `manual_chain`, which may omit CAs.
    pub(crate) async fn computed_chain_der(&self, cx: Cx<'_>) -> Result<Vec<Vec<u8>>, Failure> {
        self.load_certificates(cx, &self.issuer.chain).await
    }

    async fn load_certificates(&self, cx: Cx<'_>, ids: &[String]) -> Result<Vec<Vec<u8>>, Failure> {
        let mut chain = Vec::new();
        for id in ids {
            if *id == self.id {
                chain.push(self.certificate_der.clone());
            } else if let Some(issuer) = cx.store.get::<PkiIssuer>(id).await? {
                chain.push(issuer.certificate_der()?);
            }
        }
        Ok(chain)
    }
}

fn chain_ids(issuer: &PkiIssuer) -> &[String] {
    match issuer.manual_chain.as_slice() {
        [] => &issuer.chain,
        manual => manual,
    }
}

/// Like [`SigningIssuer::chain_der`], but in PEM format and without loading the private key.
pub(crate) async fn chain_pem(cx: Cx<'_>, issuer: &PkiIssuer) -> Result<Vec<String>, Failure> {
    let mut chain = Vec::new();
    for id in chain_ids(issuer) {
        if let Some(issuer) = cx.store.get::<PkiIssuer>(id).await? {
            chain.push(issuer.certificate_pem()?);
        }
    }
    Ok(chain)
}

/// Stores an issuer, unless the mount already has it.
pub(crate) async fn store_issuer_if_new(
    cx: Cx<'_>,
    registry: &mut IssuerKeyRegistry,
    der: &[u8],
    name: &str,
) -> Result<StoredPkiItem, Failure> {
    let certificate = BASE64_STANDARD.encode(der);
    for id in registry.issuers.keys() {
        cpu_work::yield_periodically().await;
        let existing = cx.store.get::<PkiIssuer>(id).await?;
        if existing.is_some_and(|existing| existing.certificate == certificate) {
            return Ok(StoredPkiItem {
                id: id.clone(),
                is_new: false,
            });
        }
    }

    let parsed = x509::parse_certificate(der)?;
    x509::check_subject_and_key(parsed.subject(), parsed.public_key())?;
    if x509::ca_path_length(&parsed).is_none() {
        return Err(Failure::bad_request(
            "Refusing to import non-CA certificate; the certificate's basic constraints must say \
             that it is a CA",
        ));
    }
    check_name(&registry.issuers, name, "", "issuer")?;

    let id = random::uuid()?;
    let mut issuer = PkiIssuer {
        certificate,
        crl_id: compute_crl_id(&parsed),
        usage: ISSUER_USAGES.map(str::to_owned).to_vec(),
        ..PkiIssuer::default()
    };
    if !x509::may_sign_crls(&parsed) {
        issuer.usage.retain(|usage| usage != "crl-signing");
    }

    if registry.issuers.is_empty() {
        cert_store::skip_expiry_index_backfill_if_empty(cx).await?;
    }
    cx.store.put(&id, &issuer)?;
    registry.issuers.insert(id.clone(), name.to_owned());
    Ok(StoredPkiItem { id, is_new: true })
}

/// The first of the issuers that share the CRL `crl_id`, and its ID.
pub(crate) async fn find_issuer_for_crl(
    cx: Cx<'_>,
    registry: &IssuerKeyRegistry,
    crl_id: &str,
) -> Result<Option<(String, PkiIssuer)>, Failure> {
    for id in registry.issuers.keys() {
        let issuer = cx.store.get::<PkiIssuer>(id).await?;
        if let Some(issuer) = issuer.filter(|issuer| issuer.crl_id == crl_id) {
            return Ok(Some((id.clone(), issuer)));
        }
    }
    Ok(None)
}

/// The ID of a CA's CRL: a truncated hash of its subject and public key.
pub(crate) fn compute_crl_id(certificate: &X509Certificate<'_>) -> String {
    use aws_lc_rs::digest::{SHA256, digest};
    let subject_and_key = [
        certificate.subject().as_raw(),
        &certificate.public_key().subject_public_key.data,
    ]
    .concat();
    hex::encode(
        digest(&SHA256, &subject_and_key)
            .as_ref()
            .get(..16)
            .unwrap_or_default(),
    )
}

/// Matches every issuer with its stored key and rebuilds its CA chain, after issuers or keys were
/// added or removed. `new_issuer_id` becomes the default issuer if there is none, or if the default
/// follows the latest issuer.
pub(crate) async fn recompute_issuer_keys_and_chains(
    cx: Cx<'_>,
    registry: &mut IssuerKeyRegistry,
    new_issuer_id: Option<&str>,
) -> Result<(), Failure> {
    let mut key_ids_by_public_key = BTreeMap::new();
    for id in registry.keys.keys() {
        let key = cx.store.get::<PkiKeyMetadata>(id).await?;
        key_ids_by_public_key.extend(key.map(|key| (key.public, id.clone())));
    }

    let mut issuers = Vec::new();
    for id in registry.issuers.keys() {
        if let Some(issuer) = cx.store.get::<PkiIssuer>(id).await? {
            issuers.push((id.clone(), issuer.certificate_der()?, issuer));
        }
    }
    let certificates: Vec<_> = issuers
        .iter()
        .map(|(id, der, _)| (id.clone(), der.clone()))
        .collect();
    let chains =
        cpu_work::run_on_pool_if(certificates.len() >= MIN_ISSUERS_FOR_CPU_POOL, move || {
            build_chains(&certificates)
        })
        .await??;

    for ((id, der, issuer), chain) in issuers.iter().zip(chains) {
        let certificate = x509::parse_certificate(der)?;
        let public_key_base64 = BASE64_STANDARD.encode(certificate.public_key().raw);
        let key_id = key_ids_by_public_key
            .get(&public_key_base64)
            .cloned()
            .unwrap_or_default();
        if (&key_id, &chain) != (&issuer.key_id, &issuer.chain) {
            let issuer = PkiIssuer {
                key_id,
                chain,
                ..issuer.clone()
            };
            issuer.save(cx, id).await?;
        }
    }

    if let Some(new_issuer_id) = new_issuer_id {
        let has_no_default = registry.default_issuer.is_empty();
        if has_no_default || registry.default_follows_latest_issuer {
            new_issuer_id.clone_into(&mut registry.default_issuer);
        }
    }
    Ok(())
}

/// The number of issuers from which building their chains runs in the CPU pool.
const MIN_ISSUERS_FOR_CPU_POOL: usize = 16;

/// Builds the chain of each issuer, given as its ID and DER-encoded certificate.
fn build_chains(issuers: &[(String, Vec<u8>)]) -> Result<Vec<Vec<String>>, Failure> {
    let parsed: Vec<_> = issuers
        .iter()
        .map(|(id, der)| Ok((id.as_str(), x509::parse_certificate(der)?)))
        .collect::<Result<_, Failure>>()?;
    let chains = parsed
        .iter()
        .map(|(id, certificate)| build_chain(id, certificate, &parsed));
    Ok(chains.collect())
}

/// Issuer IDs from `id` up to its roots, breadth first. A cross-signed issuer has several parents.
fn build_chain(
    id: &str,
    certificate: &X509Certificate<'_>,
    issuers: &[(&str, X509Certificate<'_>)],
) -> Vec<String> {
    let mut chain = vec![id.to_owned()];
    let mut queue = vec![certificate];
    while let Some(child) = queue.pop() {
        for (id, parent) in issuers {
            let is_new = !chain.iter().any(|chain_id| chain_id == id);
            if is_new && x509::is_signed_by(child, parent) {
                chain.push((*id).to_owned());
                queue.insert(0, parent);
            }
        }
    }
    chain
}

/// The URLs for certificates of an issuer, with templates expanded: the issuer's own if it has any,
/// otherwise the mount's.
pub(crate) async fn effective_urls(
    cx: Cx<'_>,
    id: &str,
    issuer: &PkiIssuer,
) -> Result<PkiUrlsConfig, Failure> {
    let mut urls = if issuer.urls.is_empty() {
        cx.store.get::<PkiUrlsConfig>("").await?.unwrap_or_default()
    } else {
        issuer.urls.clone()
    };
    if !urls.enable_templating {
        return Ok(urls);
    }

    let cluster = cx
        .store
        .get::<PkiClusterConfig>("")
        .await?
        .unwrap_or_default();
    for (field, urls) in urls.lists_mut() {
        for url in urls {
            let expanded = expand_url_template(url, id, &cluster);
            if !is_url(&expanded) {
                return Err(Failure::BadRequest(format!(
                    "error validating AIA URL information: a template in {field} does not expand \
                     to a valid URL; see config/cluster"
                )));
            }
            *url = expanded;
        }
    }
    Ok(urls)
}

fn expand_url_template(template: &str, issuer_id: &str, cluster: &PkiClusterConfig) -> String {
    template
        .replace("{{issuer_id}}", issuer_id)
        .replace("{{cluster_path}}", &cluster.path)
        .replace("{{cluster_aia_path}}", &cluster.aia_path)
}

/// The issuer reference in a request path that starts with `issuer/`.
pub(crate) fn issuer_in_path<'a>(cx: Cx<'a>) -> Option<&'a str> {
    let rest = cx.request.path.strip_prefix("issuer/")?;
    rest.split('/').next()
}
