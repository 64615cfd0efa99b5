//! The issuers and keys of a mount as they are stored, and finding the one that a request means.
//!
//! Invariants
//! - A key's secret is a value of its own, behind the HSM's layer; everything else about it is not secret.
//! - Names are unique: the register has all of them, and every change of issuers or keys writes it.
//! - Who signs reads three values, however many issuers, keys and certificates there are.

use std::collections::BTreeMap;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, Kept, Secret, made, managed::Reference};
use x509_parser::{
    certificate::X509Certificate, prelude::FromDer as _, x509::SubjectPublicKeyInfo,
};
use zeroize::Zeroizing;

use crate::{
    cert_store, heavy,
    keys::{self, PrivateKey, Scheme},
    revoked::Revocation,
    settings::{Cluster, Urls, is_url},
    x509,
};

/// Which issuers and keys there are.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Register {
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

impl Kept for Register {
    const FOLDER: &str = "register";
}

/// What everybody calls the one that is meant if nothing is said.
pub(crate) const DEFAULT: &str = "default";

impl Register {
    pub(crate) async fn load(cx: Cx<'_>) -> Result<Self, Failure> {
        Ok(cx.store.get("").await?.unwrap_or_default())
    }

    pub(crate) fn save(&self, cx: Cx<'_>) -> Result<(), Failure> {
        cx.store.put("", self)
    }

    /// Id of the issuer with this id or name, or of the default one.
    pub(crate) fn issuer(&self, reference: &str) -> Result<&str, Failure> {
        if matches!(reference, "" | DEFAULT) {
            return match self.default_issuer.as_str() {
                "" => Err(Failure::bad("no default issuer currently configured")),
                id => Ok(id),
            };
        }
        find(&self.issuers, reference).ok_or_else(|| {
            let why = format!("unable to find PKI issuer for reference: {reference}");
            Failure::BadRequest(why)
        })
    }

    /// The same for keys.
    pub(crate) fn key(&self, reference: &str) -> Result<&str, Failure> {
        if matches!(reference, "" | DEFAULT) {
            return match self.default_key.as_str() {
                "" => Err(Failure::bad("no default key currently configured")),
                id => Ok(id),
            };
        }
        find(&self.keys, reference).ok_or_else(|| {
            let why = format!("unable to find PKI key for reference: {reference}");
            Failure::BadRequest(why)
        })
    }
}

fn find<'r>(all: &'r BTreeMap<String, String>, reference: &str) -> Option<&'r str> {
    let by_id = all.get_key_value(reference);
    let found = by_id.or_else(|| all.iter().find(|(_, name)| *name == reference));
    found.map(|(id, _)| id.as_str())
}

/// Refuses a name that is taken, by another than `own`, or cannot be one. `what`: `issuer` or `key`.
pub(crate) fn check_name(
    all: &BTreeMap<String, String>,
    name: &str,
    own: &str,
    what: &str,
) -> Result<(), Failure> {
    if name.is_empty() {
        return Ok(());
    }
    if name == DEFAULT {
        return Err(Failure::BadRequest(format!(
            "reserved keyword 'default' can not be used as {what} name"
        )));
    }
    if !strongroom_kit::table::is_name(name) {
        return Err(Failure::BadRequest(format!(
            "{what} name contained invalid characters"
        )));
    }
    if all.iter().any(|(id, taken)| taken == name && id != own) {
        return Err(Failure::BadRequest(format!("{what} name already in use")));
    }
    Ok(())
}

/// What an issuer may be used for, under Vault's names.
pub(crate) const USAGES: [&str; 4] = [
    "crl-signing",
    "issuing-certificates",
    "ocsp-signing",
    "read-only",
];

/// What becomes of a certificate that would outlive its issuer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum NotAfter {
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
pub(crate) struct Issuer {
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
    pub(crate) leaf_not_after: NotAfter,
    pub(crate) usage: Vec<String>,
    /// Empty: what fits the key.
    pub(crate) revocation_signature_algorithm: String,
    /// Milliseconds since the Unix epoch; 0: it is not revoked.
    pub(crate) revoked_at: u64,
    pub(crate) urls: Urls,
}

impl Kept for Issuer {
    const FOLDER: &str = "issuer";
}

impl Issuer {
    pub(crate) fn der(&self) -> Result<Vec<u8>, Failure> {
        BASE64_STANDARD
            .decode(&self.certificate)
            .map_err(|_| Failure::Internal("a stored issuer is malformed".to_owned()))
    }

    /// PEM with the newline at its end.
    pub(crate) fn pem(&self) -> Result<String, Failure> {
        Ok(x509::pem("CERTIFICATE", &self.der()?))
    }

    pub(crate) fn may(&self, usage: &str) -> bool {
        self.usages().contains(&usage)
    }

    /// The usages in effect. Version 0.1.0 could store `issuing-certificates` for a revoked issuer.
    pub(crate) fn usages(&self) -> Vec<&str> {
        let stored = self.usage.iter().map(String::as_str);
        stored
            .filter(|usage| self.revoked_at == 0 || *usage != "issuing-certificates")
            .collect()
    }
}

/// A key without its secret.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Key {
    /// `rsa`, `ec` or `ed25519`.
    pub(crate) kind: String,
    pub(crate) bits: u32,
    /// DER of its `SubjectPublicKeyInfo`, in base64.
    pub(crate) public: String,
}

impl Kept for Key {
    const FOLDER: &str = "key";
}

impl Key {
    /// Names it in certificates; empty: it is malformed.
    pub(crate) fn subject_key_id(&self) -> String {
        let der = BASE64_STANDARD.decode(&self.public).unwrap_or_default();
        SubjectPublicKeyInfo::from_der(&der).map_or_else(
            |_| String::new(),
            |(_, key)| x509::colons(&keys::key_id(&key)),
        )
    }
}

#[derive(Serialize, Deserialize)]
struct KeySecret {
    kind: String,
    bits: u32,
    /// PKCS#8, in base64; empty for a managed key.
    key: Secret,
    /// Id of the managed key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    managed: Option<String>,
}

impl Kept for KeySecret {
    const FOLDER: &str = "secret";
    const WRAPPED: bool = true;
}

/// Stores a key, unless it is there. Returns its id, and whether it is new.
pub(crate) async fn keep_key(
    cx: Cx<'_>,
    register: &mut Register,
    key: &PrivateKey,
    name: &str,
) -> Result<(String, bool), Failure> {
    let public = BASE64_STANDARD.encode(key.public()?);
    for id in register.keys.keys() {
        let known = cx.store.get::<Key>(id).await?;
        if known.is_some_and(|known| known.public == public) {
            if key.managed_id().is_some()
                && managed_id(cx, id).await?.as_deref() != key.managed_id()
            {
                return Err(Failure::bad(
                    "this mount already has the same key, but not as this managed key; use another mount",
                ));
            }
            return Ok((id.clone(), false));
        }
    }
    check_name(&register.keys, name, "", "key")?;
    let id = made::uuid()?;
    put_key(cx, &id, key)?;
    register.keys.insert(id.clone(), name.to_owned());
    if register.default_key.is_empty() {
        register.default_key.clone_from(&id);
    }
    Ok((id, true))
}

/// Stores a key and its secret. The caller adds it to the register.
pub(crate) fn put_key(cx: Cx<'_>, id: &str, key: &PrivateKey) -> Result<(), Failure> {
    let public = BASE64_STANDARD.encode(key.public()?);
    let kind = key.kind();
    let (kind, bits) = (kind.name().to_owned(), kind.bits());
    let secret = KeySecret {
        kind: kind.clone(),
        bits,
        key: match key.managed_id() {
            Some(_) => Secret::default(),
            None => Zeroizing::new(BASE64_STANDARD.encode(&*key.pkcs8()?)).into(),
        },
        managed: key.managed_id().map(str::to_owned),
    };
    cx.store.put(id, &secret)?;
    cx.store.put(id, &Key { kind, bits, public })
}

/// Removes a key and its secret.
pub(crate) fn forget_key(cx: Cx<'_>, register: &mut Register, id: &str) {
    cx.store.remove::<Key>(id);
    cx.store.remove::<KeySecret>(id);
    register.keys.remove(id);
    if register.default_key == id {
        register.default_key.clear();
    }
}

/// Id of the managed key that the key with this id stands for, if it does.
pub(crate) async fn managed_id(cx: Cx<'_>, id: &str) -> Result<Option<String>, Failure> {
    let secret = cx.store.get::<KeySecret>(id).await?;
    Ok(secret.and_then(|secret| secret.managed))
}

/// The private key with this id.
pub(crate) async fn private_key(cx: Cx<'_>, id: &str) -> Result<PrivateKey, Failure> {
    let secret = cx.store.get::<KeySecret>(id).await?;
    let secret = secret.ok_or_else(|| Failure::bad("the issuer's key is not in this mount"))?;
    if let Some(id) = &secret.managed {
        return PrivateKey::managed(cx, Reference::Id(id)).await;
    }
    let malformed = |_| Failure::Internal("a stored key is malformed".to_owned());
    let der = BASE64_STANDARD.decode(secret.key.reveal());
    let der = Zeroizing::new(der.map_err(malformed)?);
    PrivateKey::stored(&secret.kind, secret.bits, &der)
}

/// An issuer that can sign.
pub(crate) struct Signer {
    pub(crate) id: String,
    pub(crate) issuer: Issuer,
    /// Its certificate.
    pub(crate) der: Vec<u8>,
    pub(crate) key: PrivateKey,
}

impl Signer {
    /// The issuer that `reference` means, if it may be used so. The error is Vault's.
    pub(crate) async fn find(cx: Cx<'_>, reference: &str, usage: &str) -> Result<Self, Failure> {
        let register = Register::load(cx).await?;
        let id = register.issuer(reference).map_err(|why| {
            Failure::listed(&format!(
                "could not fetch the CA certificate (was one set?): {why}"
            ))
        })?;
        let issuer = cx.store.need::<Issuer>(id).await?;
        if !issuer.may(usage) {
            return Err(Failure::listed(&format!(
                "error fetching CA certificate: issuer {id} may not be used for {usage}, only for {}",
                issuer.usages().join(",")
            )));
        }
        if issuer.key_id.is_empty() {
            return Err(Failure::listed(&format!(
                "error fetching CA certificate: the key of issuer {id} is not in this mount"
            )));
        }
        Ok(Self {
            id: id.to_owned(),
            der: issuer.der()?,
            key: private_key(cx, &issuer.key_id).await?,
            issuer,
        })
    }

    /// How it signs lists and answers about revoked certificates.
    pub(crate) fn revocation_scheme(&self) -> Scheme {
        Scheme::named(&self.issuer.revocation_signature_algorithm)
            .filter(|scheme| self.key.can(*scheme))
            .unwrap_or_else(|| self.key.scheme(0, false))
    }

    /// Certificates from itself to its root, as far as they are here, in DER.
    pub(crate) async fn chain(&self, cx: Cx<'_>) -> Result<Vec<Vec<u8>>, Failure> {
        self.certificates(cx, chain_of(&self.issuer)).await
    }

    /// As [`Signer::chain`], whatever `manual_chain` leaves out.
    pub(crate) async fn computed_chain(&self, cx: Cx<'_>) -> Result<Vec<Vec<u8>>, Failure> {
        self.certificates(cx, &self.issuer.chain).await
    }

    async fn certificates(&self, cx: Cx<'_>, ids: &[String]) -> Result<Vec<Vec<u8>>, Failure> {
        let mut chain = Vec::new();
        for id in ids {
            if *id == self.id {
                chain.push(self.der.clone());
            } else if let Some(issuer) = cx.store.get::<Issuer>(id).await? {
                chain.push(issuer.der()?);
            }
        }
        Ok(chain)
    }
}

fn chain_of(issuer: &Issuer) -> &[String] {
    match issuer.manual_chain.as_slice() {
        [] => &issuer.chain,
        manual => manual,
    }
}

/// The same as [`Signer::chain`] for whoever need not sign, in PEM.
pub(crate) async fn chain(cx: Cx<'_>, issuer: &Issuer) -> Result<Vec<String>, Failure> {
    let mut chain = Vec::new();
    for id in chain_of(issuer) {
        if let Some(issuer) = cx.store.get::<Issuer>(id).await? {
            chain.push(issuer.pem()?);
        }
    }
    Ok(chain)
}

/// Stores an issuer, unless it is there. Returns its id, and whether it is new.
pub(crate) async fn keep_issuer(
    cx: Cx<'_>,
    register: &mut Register,
    der: &[u8],
    name: &str,
) -> Result<(String, bool), Failure> {
    let certificate = BASE64_STANDARD.encode(der);
    for id in register.issuers.keys() {
        heavy::cooperate().await;
        let known = cx.store.get::<Issuer>(id).await?;
        if known.is_some_and(|known| known.certificate == certificate) {
            return Ok((id.clone(), false));
        }
    }
    let parsed = x509::certificate(der)?;
    x509::check_subject_and_key(parsed.subject(), parsed.public_key())?;
    if x509::authority(&parsed).is_none() {
        return Err(Failure::bad(
            "Refusing to import non-CA certificate; the certificate's basic constraints must say that it is a CA",
        ));
    }
    check_name(&register.issuers, name, "", "issuer")?;
    let id = made::uuid()?;
    let mut issuer = Issuer {
        certificate,
        crl: crl_of(&parsed),
        usage: USAGES.map(str::to_owned).to_vec(),
        ..Issuer::default()
    };
    if !x509::may_sign_crls(&parsed) {
        issuer.usage.retain(|usage| usage != "crl-signing");
    }
    if register.issuers.is_empty() {
        cert_store::initialize(cx).await?;
    }
    cx.store.put(&id, &issuer)?;
    register.issuers.insert(id.clone(), name.to_owned());
    Ok((id, true))
}

/// Marks an imported issuer as revoked if this mount has revoked its certificate. `register` must have the rest of its bundle.
pub(crate) async fn restore_revocation(
    cx: Cx<'_>,
    register: &Register,
    id: &str,
) -> Result<(), Failure> {
    let mut issuer = cx.store.need::<Issuer>(id).await?;
    let der = issuer.der()?;
    let certificate = x509::certificate(&der)?;
    let serial = x509::serial_of(&certificate);
    let Some(revocation) = cx.store.get::<Revocation>(&serial).await? else {
        return Ok(());
    };
    // Another CA may have used the same serial number.
    let is_its_own = match issuer_of_crl(cx, register, &revocation.crl).await? {
        Some((_, parent)) => x509::is_signed_by(&certificate, &x509::certificate(&parent.der()?)?),
        None => cert_store::find(cx, &serial).await?.as_ref() == Some(&der),
    };
    if is_its_own {
        issuer.revoked_at = revocation.at;
        issuer.usage.retain(|usage| usage != "issuing-certificates");
        cx.store.put(id, &issuer)?;
    }
    Ok(())
}

/// The first of the issuers that share `crl`, and its ID.
pub(crate) async fn issuer_of_crl(
    cx: Cx<'_>,
    register: &Register,
    crl: &str,
) -> Result<Option<(String, Issuer)>, Failure> {
    for id in register.issuers.keys() {
        let issuer = cx.store.get::<Issuer>(id).await?;
        if let Some(issuer) = issuer.filter(|issuer| issuer.crl == crl) {
            return Ok(Some((id.clone(), issuer)));
        }
    }
    Ok(None)
}

/// Name and key of an authority, as one word.
pub(crate) fn crl_of(certificate: &X509Certificate<'_>) -> String {
    use aws_lc_rs::digest::{SHA256, digest};
    let both = [
        certificate.subject().as_raw(),
        &certificate.public_key().subject_public_key.data,
    ]
    .concat();
    hex::encode(
        digest(&SHA256, &both)
            .as_ref()
            .get(..16)
            .unwrap_or_default(),
    )
}

/// After issuers or keys have come or gone: who has which key, and who follows whom. Also sees to the default issuer; `latest` is a new one.
pub(crate) async fn connect(
    cx: Cx<'_>,
    register: &mut Register,
    latest: Option<&str>,
) -> Result<(), Failure> {
    let mut keys = BTreeMap::new();
    for id in register.keys.keys() {
        let key = cx.store.get::<Key>(id).await?;
        keys.extend(key.map(|key| (key.public, id.clone())));
    }
    let mut all = Vec::new();
    for id in register.issuers.keys() {
        if let Some(issuer) = cx.store.get::<Issuer>(id).await? {
            all.push((id.clone(), issuer.der()?, issuer));
        }
    }
    let ders: Vec<_> = all
        .iter()
        .map(|(id, der, _)| (id.clone(), der.clone()))
        .collect();
    let chains = heavy::run_if(ders.len() >= MANY_ISSUERS, move || chains(&ders)).await??;
    for ((id, der, issuer), chain) in all.iter().zip(chains) {
        let certificate = x509::certificate(der)?;
        let public = BASE64_STANDARD.encode(certificate.public_key().raw);
        let key_id = keys.get(&public).cloned().unwrap_or_default();
        if (&key_id, &chain) != (&issuer.key_id, &issuer.chain) {
            let issuer = Issuer {
                key_id,
                chain,
                ..issuer.clone()
            };
            cx.store.put(id, &issuer)?;
        }
    }
    if let Some(latest) = latest {
        let is_first = register.default_issuer.is_empty();
        if is_first || register.default_follows_latest_issuer {
            latest.clone_into(&mut register.default_issuer);
        }
    }
    Ok(())
}

/// Issuers from which verifying who has signed whom is heavy work.
const MANY_ISSUERS: usize = 16;

/// The chain of each of these issuers, which are IDs with certificates.
fn chains(issuers: &[(String, Vec<u8>)]) -> Result<Vec<Vec<String>>, Failure> {
    let parsed: Vec<_> = issuers
        .iter()
        .map(|(id, der)| Ok((id.as_str(), x509::certificate(der)?)))
        .collect::<Result<_, Failure>>()?;
    let chains = parsed
        .iter()
        .map(|(id, certificate)| follow(id, certificate, &parsed));
    Ok(chains.collect())
}

/// Ids from `id` upwards: after each those that have signed it. Cross-signed ones have several.
fn follow(
    id: &str,
    certificate: &X509Certificate<'_>,
    all: &[(&str, X509Certificate<'_>)],
) -> Vec<String> {
    let mut chain = vec![id.to_owned()];
    let mut next = vec![certificate];
    while let Some(below) = next.pop() {
        for (id, above) in all {
            let is_new = !chain.iter().any(|known| known == id);
            if is_new && x509::is_signed_by(below, above) {
                chain.push((*id).to_owned());
                next.insert(0, above);
            }
        }
    }
    chain
}

/// What certificates of an issuer name: its own addresses if it has some, else the mount's.
pub(crate) async fn urls_of(cx: Cx<'_>, id: &str, issuer: &Issuer) -> Result<Urls, Failure> {
    let mut urls = if issuer.urls.are_empty() {
        cx.store.get::<Urls>("").await?.unwrap_or_default()
    } else {
        issuer.urls.clone()
    };
    if !urls.enable_templating {
        return Ok(urls);
    }
    let cluster = cx.store.get::<Cluster>("").await?.unwrap_or_default();
    for (field, urls) in urls.lists() {
        for url in urls {
            let filled = fill(url, id, &cluster);
            if !is_url(&filled) {
                return Err(Failure::BadRequest(format!(
                    "error validating AIA URL information: a template in {field} does not expand to a valid URL; see config/cluster"
                )));
            }
            *url = filled;
        }
    }
    Ok(urls)
}

fn fill(template: &str, issuer: &str, cluster: &Cluster) -> String {
    template
        .replace("{{issuer_id}}", issuer)
        .replace("{{cluster_path}}", &cluster.path)
        .replace("{{cluster_aia_path}}", &cluster.aia_path)
}

/// The issuer that the path names, if it names one.
pub(crate) fn issuer_in_path<'a>(cx: Cx<'a>) -> Option<&'a str> {
    let inside = cx.request.path.strip_prefix("issuer/")?;
    inside.split('/').next()
}
