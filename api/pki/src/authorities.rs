//! The issuers and keys of a mount as they are stored, and finding the one that a request means.
//!
//! Invariants
//! - A key's secret is a value of its own, behind the HSM's layer; everything else about it is not secret.
//! - Names are unique: the register has all of them, and every change of issuers or keys writes it.
//! - Who signs reads three values, however many issuers, keys and certificates there are.

use std::collections::BTreeMap;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, Secret, StoredRecord, managed::ManagedKeyRef, random};
use x509_parser::{
    certificate::X509Certificate, prelude::FromDer as _, x509::SubjectPublicKeyInfo,
};
use zeroize::Zeroizing;

use crate::{
    cert_store, cpu_work,
    keys::{self, PkiPrivateKey, PkiSignatureScheme},
    revocation_store::CertificateRevocation,
    settings::{PkiClusterConfig, PkiUrlsConfig, is_url},
    x509,
};

/// Which issuers and keys there are.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PkiRegistry {
    /// Id; empty: none.
    pub(crate) default_issuer: String,
    /// Whether a new issuer becomes the default one.
    pub(crate) default_follows_latest_issuer: bool,
    /// Id; empty: none.
    pub(crate) default_key: String,
    /// Names by id; most have none.
    pub(crate) issuers: BTreeMap<String, String>,
    /// The same.
    pub(crate) keys: BTreeMap<String, String>,
}

impl StoredRecord for PkiRegistry {
    const FOLDER: &str = "register";
}

/// What everybody calls the one that is meant if nothing is said.
pub(crate) const DEFAULT_REF: &str = "default";

impl PkiRegistry {
    pub(crate) async fn load(cx: Cx<'_>) -> Result<Self, Failure> {
        Ok(cx.store.get("").await?.unwrap_or_default())
    }

    pub(crate) fn save(&self, cx: Cx<'_>) -> Result<(), Failure> {
        cx.store.put("", self)
    }

    /// Id of the issuer with this id or name, or of the default one.
    pub(crate) fn resolve_issuer(&self, issuer_ref: &str) -> Result<&str, Failure> {
        if matches!(issuer_ref, "" | DEFAULT_REF) {
            return match self.default_issuer.as_str() {
                "" => Err(Failure::bad_request(
                    "no default issuer currently configured",
                )),
                id => Ok(id),
            };
        }
        find_id(&self.issuers, issuer_ref).ok_or_else(|| {
            let reason = format!("unable to find PKI issuer for reference: {issuer_ref}");
            Failure::BadRequest(reason)
        })
    }

    /// The same for keys.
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

/// Refuses a name that is taken, by another than `own`, or cannot be one. `what`: `issuer` or `key`.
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

/// What becomes of a certificate that would outlive its issuer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LeafNotAfterBehavior {
    /// It is refused.
    #[default]
    Err,
    /// It ends with its issuer.
    Truncate,
    /// It is made.
    Permit,
    /// It is refused, also if it is a CA's or comes from ACME. Needs feature level 2.
    #[serde(rename = "always_enforce_err")]
    AlwaysEnforceErr,
}

/// An authority: a certificate, and mostly the key to it.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PkiIssuer {
    /// DER, in base64.
    pub(crate) certificate: String,
    /// Id; empty: the key is elsewhere.
    pub(crate) key_id: String,
    /// Names the list of revoked certificates that it signs. Issuers with the same name and key share one.
    pub(crate) crl: String,
    /// Ids, from itself to its root, as far as they are here.
    pub(crate) chain: Vec<String>,
    /// Ids that an operator has said instead.
    pub(crate) manual_chain: Vec<String>,
    pub(crate) leaf_not_after: LeafNotAfterBehavior,
    pub(crate) usage: Vec<String>,
    /// Empty: what fits the key.
    pub(crate) revocation_signature_algorithm: String,
    /// Milliseconds since the Unix epoch; 0: it is not revoked.
    pub(crate) revoked_at: u64,
    pub(crate) urls: PkiUrlsConfig,
}

impl StoredRecord for PkiIssuer {
    const FOLDER: &str = "issuer";
}

impl PkiIssuer {
    pub(crate) fn certificate_der(&self) -> Result<Vec<u8>, Failure> {
        BASE64_STANDARD
            .decode(&self.certificate)
            .map_err(|_| Failure::Internal("a stored issuer is malformed".to_owned()))
    }

    /// PEM with the newline at its end.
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

/// A key without its secret.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PkiKeyMetadata {
    /// `rsa`, `ec` or `ed25519`.
    pub(crate) kind: String,
    pub(crate) bits: u32,
    /// DER of its `SubjectPublicKeyInfo`, in base64.
    pub(crate) public: String,
}

impl StoredRecord for PkiKeyMetadata {
    const FOLDER: &str = "key";
}

impl PkiKeyMetadata {
    /// Names it in certificates; empty: it is malformed.
    pub(crate) fn subject_key_id(&self) -> String {
        let der = BASE64_STANDARD.decode(&self.public).unwrap_or_default();
        SubjectPublicKeyInfo::from_der(&der).map_or_else(
            |_| String::new(),
            |(_, key)| x509::colon_hex(&keys::key_identifier(&key)),
        )
    }
}

#[derive(Serialize, Deserialize)]
struct PkiKeySecret {
    kind: String,
    bits: u32,
    /// PKCS#8, in base64; empty for a managed key.
    key: Secret,
    /// Id of the managed key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    managed: Option<String>,
}

impl StoredRecord for PkiKeySecret {
    const FOLDER: &str = "secret";
    const WRAPPED: bool = true;
}

/// Stores a key, unless it is there. Returns its id, and whether it is new.
pub(crate) async fn store_key_if_new(
    cx: Cx<'_>,
    registry: &mut PkiRegistry,
    key: &PkiPrivateKey,
    name: &str,
) -> Result<(String, bool), Failure> {
    let public = BASE64_STANDARD.encode(key.public_key_der()?);
    for id in registry.keys.keys() {
        let existing = cx.store.get::<PkiKeyMetadata>(id).await?;
        if existing.is_some_and(|existing| existing.public == public) {
            if key.managed_id().is_some()
                && load_managed_key_id(cx, id).await?.as_deref() != key.managed_id()
            {
                return Err(Failure::bad_request(
                    "this mount already has the same key, but not as this managed key; use another mount",
                ));
            }
            return Ok((id.clone(), false));
        }
    }
    check_name(&registry.keys, name, "", "key")?;
    let id = random::uuid()?;
    put_key(cx, &id, key)?;
    registry.keys.insert(id.clone(), name.to_owned());
    if registry.default_key.is_empty() {
        registry.default_key.clone_from(&id);
    }
    Ok((id, true))
}

/// Stores a key and its secret. The caller adds it to the register.
pub(crate) fn put_key(cx: Cx<'_>, id: &str, key: &PkiPrivateKey) -> Result<(), Failure> {
    let public = BASE64_STANDARD.encode(key.public_key_der()?);
    let kind = key.key_type();
    let (kind, bits) = (kind.name().to_owned(), kind.bits());
    let secret = PkiKeySecret {
        kind: kind.clone(),
        bits,
        key: match key.managed_id() {
            Some(_) => Secret::default(),
            None => Zeroizing::new(BASE64_STANDARD.encode(&*key.to_pkcs8()?)).into(),
        },
        managed: key.managed_id().map(str::to_owned),
    };
    cx.store.put(id, &secret)?;
    cx.store.put(id, &PkiKeyMetadata { kind, bits, public })
}

/// Removes a key and its secret.
pub(crate) fn remove_key(cx: Cx<'_>, registry: &mut PkiRegistry, id: &str) {
    cx.store.remove::<PkiKeyMetadata>(id);
    cx.store.remove::<PkiKeySecret>(id);
    registry.keys.remove(id);
    if registry.default_key == id {
        registry.default_key.clear();
    }
}

/// Id of the managed key that the key with this id stands for, if it does.
pub(crate) async fn load_managed_key_id(cx: Cx<'_>, id: &str) -> Result<Option<String>, Failure> {
    let secret = cx.store.get::<PkiKeySecret>(id).await?;
    Ok(secret.and_then(|secret| secret.managed))
}

/// The private key with this id.
pub(crate) async fn load_private_key(cx: Cx<'_>, id: &str) -> Result<PkiPrivateKey, Failure> {
    let secret = cx.store.get::<PkiKeySecret>(id).await?;
    let secret =
        secret.ok_or_else(|| Failure::bad_request("the issuer's key is not in this mount"))?;
    if let Some(id) = &secret.managed {
        return PkiPrivateKey::from_managed_key(cx, ManagedKeyRef::Id(id)).await;
    }
    let malformed = |_| Failure::Internal("a stored key is malformed".to_owned());
    let der = BASE64_STANDARD.decode(secret.key.reveal());
    let der = Zeroizing::new(der.map_err(malformed)?);
    PkiPrivateKey::from_stored(&secret.kind, secret.bits, &der)
}

/// An issuer that can sign.
pub(crate) struct SigningIssuer {
    pub(crate) id: String,
    pub(crate) issuer: PkiIssuer,
    /// Its certificate.
    pub(crate) certificate_der: Vec<u8>,
    pub(crate) key: PkiPrivateKey,
}

impl SigningIssuer {
    /// The issuer that `reference` means, if it may be used so. The error is Vault's.
    pub(crate) async fn load(cx: Cx<'_>, issuer_ref: &str, usage: &str) -> Result<Self, Failure> {
        let registry = PkiRegistry::load(cx).await?;
        let id = registry.resolve_issuer(issuer_ref).map_err(|reason| {
            Failure::bad_request_multierror(&format!(
                "could not fetch the CA certificate (was one set?): {reason}"
            ))
        })?;
        let issuer = cx.store.get_or_not_found::<PkiIssuer>(id).await?;
        if !issuer.has_usage(usage) {
            return Err(Failure::bad_request_multierror(&format!(
                "error fetching CA certificate: issuer {id} may not be used for {usage}, only for {}",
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

    /// How it signs lists and answers about revoked certificates.
    pub(crate) fn revocation_scheme(&self) -> PkiSignatureScheme {
        PkiSignatureScheme::from_name(&self.issuer.revocation_signature_algorithm)
            .filter(|scheme| self.key.supports(*scheme))
            .unwrap_or_else(|| self.key.signature_scheme(0, false))
    }

    /// Certificates from itself to its root, as far as they are here, in DER.
    pub(crate) async fn chain_der(&self, cx: Cx<'_>) -> Result<Vec<Vec<u8>>, Failure> {
        self.load_certificates(cx, chain_ids(&self.issuer)).await
    }

    /// As [`SigningIssuer::chain`], whatever `manual_chain` leaves out.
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

/// The same as [`SigningIssuer::chain`] for whoever need not sign, in PEM.
pub(crate) async fn chain_pem(cx: Cx<'_>, issuer: &PkiIssuer) -> Result<Vec<String>, Failure> {
    let mut chain = Vec::new();
    for id in chain_ids(issuer) {
        if let Some(issuer) = cx.store.get::<PkiIssuer>(id).await? {
            chain.push(issuer.certificate_pem()?);
        }
    }
    Ok(chain)
}

/// Stores an issuer, unless it is there. Returns its id, and whether it is new.
pub(crate) async fn store_issuer_if_new(
    cx: Cx<'_>,
    registry: &mut PkiRegistry,
    der: &[u8],
    name: &str,
) -> Result<(String, bool), Failure> {
    let certificate = BASE64_STANDARD.encode(der);
    for id in registry.issuers.keys() {
        cpu_work::yield_if_busy().await;
        let existing = cx.store.get::<PkiIssuer>(id).await?;
        if existing.is_some_and(|existing| existing.certificate == certificate) {
            return Ok((id.clone(), false));
        }
    }
    let parsed = x509::parse_certificate(der)?;
    x509::check_subject_and_key(parsed.subject(), parsed.public_key())?;
    if x509::ca_path_length(&parsed).is_none() {
        return Err(Failure::bad_request(
            "Refusing to import non-CA certificate; the certificate's basic constraints must say that it is a CA",
        ));
    }
    check_name(&registry.issuers, name, "", "issuer")?;
    let id = random::uuid()?;
    let mut issuer = PkiIssuer {
        certificate,
        crl: compute_crl_id(&parsed),
        usage: ISSUER_USAGES.map(str::to_owned).to_vec(),
        ..PkiIssuer::default()
    };
    if !x509::may_sign_crls(&parsed) {
        issuer.usage.retain(|usage| usage != "crl-signing");
    }
    if registry.issuers.is_empty() {
        cert_store::skip_backfill_if_empty(cx).await?;
    }
    cx.store.put(&id, &issuer)?;
    registry.issuers.insert(id.clone(), name.to_owned());
    Ok((id, true))
}

/// Marks an imported issuer as revoked if this mount has revoked its certificate. `register` must have the rest of its bundle.
pub(crate) async fn restore_revocation(
    cx: Cx<'_>,
    registry: &PkiRegistry,
    id: &str,
) -> Result<(), Failure> {
    let mut issuer = cx.store.get_or_not_found::<PkiIssuer>(id).await?;
    let der = issuer.certificate_der()?;
    let certificate = x509::parse_certificate(&der)?;
    let serial = x509::serial_number(&certificate);
    let Some(revocation) = cx.store.get::<CertificateRevocation>(&serial).await? else {
        return Ok(());
    };
    // Another CA may have used the same serial number.
    let is_same_certificate = match find_issuer_for_crl(cx, registry, &revocation.crl).await? {
        Some((_, parent)) => x509::is_signed_by(
            &certificate,
            &x509::parse_certificate(&parent.certificate_der()?)?,
        ),
        None => cert_store::get(cx, &serial).await?.as_ref() == Some(&der),
    };
    if is_same_certificate {
        issuer.revoked_at = revocation.at;
        issuer.usage.retain(|usage| usage != "issuing-certificates");
        cx.store.put(id, &issuer)?;
    }
    Ok(())
}

/// The first of the issuers that share `crl`, and its ID.
pub(crate) async fn find_issuer_for_crl(
    cx: Cx<'_>,
    registry: &PkiRegistry,
    crl_id: &str,
) -> Result<Option<(String, PkiIssuer)>, Failure> {
    for id in registry.issuers.keys() {
        let issuer = cx.store.get::<PkiIssuer>(id).await?;
        if let Some(issuer) = issuer.filter(|issuer| issuer.crl == crl_id) {
            return Ok(Some((id.clone(), issuer)));
        }
    }
    Ok(None)
}

/// Name and key of an authority, as one word.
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

/// After issuers or keys have come or gone: who has which key, and who follows whom. Also sees to the default issuer; `latest` is a new one.
pub(crate) async fn relink_issuers(
    cx: Cx<'_>,
    registry: &mut PkiRegistry,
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
    let ders: Vec<_> = issuers
        .iter()
        .map(|(id, der, _)| (id.clone(), der.clone()))
        .collect();
    let chains = cpu_work::run_on_pool_if(ders.len() >= MIN_ISSUERS_FOR_CPU_POOL, move || {
        build_chains(&ders)
    })
    .await??;
    for ((id, der, issuer), chain) in issuers.iter().zip(chains) {
        let certificate = x509::parse_certificate(der)?;
        let public = BASE64_STANDARD.encode(certificate.public_key().raw);
        let key_id = key_ids_by_public_key
            .get(&public)
            .cloned()
            .unwrap_or_default();
        if (&key_id, &chain) != (&issuer.key_id, &issuer.chain) {
            let issuer = PkiIssuer {
                key_id,
                chain,
                ..issuer.clone()
            };
            cx.store.put(id, &issuer)?;
        }
    }
    if let Some(new_issuer_id) = new_issuer_id {
        let is_first = registry.default_issuer.is_empty();
        if is_first || registry.default_follows_latest_issuer {
            new_issuer_id.clone_into(&mut registry.default_issuer);
        }
    }
    Ok(())
}

/// Issuers from which verifying who has signed whom is heavy work.
const MIN_ISSUERS_FOR_CPU_POOL: usize = 16;

/// The chain of each of these issuers, which are IDs with certificates.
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

/// Ids from `id` upwards: after each those that have signed it. Cross-signed ones have several.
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

/// What certificates of an issuer name: its own addresses if it has some, else the mount's.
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
                    "error validating AIA URL information: a template in {field} does not expand to a valid URL; see config/cluster"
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

/// The issuer that the path names, if it names one.
pub(crate) fn issuer_in_path<'a>(cx: Cx<'a>) -> Option<&'a str> {
    let rest = cx.request.path.strip_prefix("issuer/")?;
    rest.split('/').next()
}
