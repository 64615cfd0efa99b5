//! Issuers by name: importing, looking at them, changing, removing.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de::Error as _};
use serde_json::{Map, Value, json};
use strongroom_kit::{
    Answer, Change, Cx, Data, Envelope, Failure, Feature, Raw, Secret,
    pem::{self, Block},
};

use crate::{
    authorities::{
        Issuer, NotAfter, Register, USAGES, chain, check_name, connect, keep_issuer, keep_key,
        restore_revocation,
    },
    heavy,
    keys::{Kind, PrivateKey, Scheme},
    renewal, revocation,
    settings::Urls,
    time, x509,
};

/// Selects an issuer.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct Which {
    /// ID or name of the issuer, or `default`.
    issuer_ref: String,
}

/// An issuer and its settings.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Shown {
    /// Certificate of the issuer followed by its parent CAs, in PEM format. Read-only.
    ca_chain: Vec<String>,
    /// Certificate of the issuer, in PEM format. Read-only.
    certificate: String,
    /// URLs of the CRL, for the CRL Distribution Points extension of issued certificates.
    crl_distribution_points: Vec<String>,
    /// URLs of the delta CRL, for the Freshest CRL extension.
    delta_crl_distribution_points: Vec<String>,
    /// Expands `{{issuer_id}}`, `{{cluster_path}}` and `{{cluster_aia_path}}` in the AIA, CRL and OCSP URLs.
    enable_aia_url_templating: bool,
    /// ID of the issuer. Read-only.
    issuer_id: String,
    /// Name of the issuer. Must be unique in the mount, and cannot be `default`. Empty means no name.
    issuer_name: String,
    /// URLs of the issuer's certificate, for the Authority Information Access (AIA) extension. If the issuer has no URLs of any kind, those
    /// of `config/urls` apply.
    issuing_certificates: Vec<String>,
    /// ID of the issuer's key. Empty if the key is not in this mount. Read-only.
    key_id: String,
    /// What happens if a certificate would expire after the issuer: `err` rejects it, `truncate` shortens it, and `permit` issues it.
    /// `always_enforce_err` also rejects CA and ACME certificates, which are otherwise shortened.
    #[schemars(extend("enum" = ["err", "truncate", "permit", "always_enforce_err"], "default" = "err"))]
    leaf_not_after_behavior: String,
    /// IDs or names of the issuers to return as the CA chain, starting with this issuer (`self`). Empty builds the chain automatically.
    manual_chain: Option<Vec<String>>,
    /// URLs of OCSP responders, for the Authority Information Access (AIA) extension of issued certificates.
    ocsp_servers: Vec<String>,
    /// Signature algorithm for CRLs and OCSP responses, such as `SHA256WithRSA`, `SHA384WithRSAPSS`, `ECDSAWithSHA256` or `Ed25519`. Empty
    /// selects one for the key.
    revocation_signature_algorithm: String,
    /// Whether the issuer is revoked. Read-only.
    revoked: bool,
    /// Revocation time of the issuer, in seconds since the Unix epoch. Read-only.
    #[serde(skip_serializing_if = "Option::is_none")]
    revocation_time: Option<i64>,
    /// Revocation time of the issuer, in RFC 3339 format. Read-only.
    #[serde(skip_serializing_if = "Option::is_none")]
    revocation_time_rfc3339: Option<String>,
    /// Comma-separated operations that the issuer may perform: `read-only`, `issuing-certificates`, `crl-signing`, `ocsp-signing`. By
    /// default, all that its certificate allows.
    #[serde(deserialize_with = "list_or_text")]
    usage: String,
}

/// Clients send `usage` as a list too; it is always returned as text with commas.
fn list_or_text<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    let word = |value: &Value| {
        value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned)
    };
    match Value::deserialize(from)? {
        Value::Null => Ok(String::new()),
        Value::String(text) => Ok(text),
        Value::Array(items) => Ok(items.iter().map(word).collect::<Vec<_>>().join(",")),
        Value::Bool(_) | Value::Number(_) | Value::Object(_) => {
            Err(D::Error::custom("expected a list or a string"))
        }
    }
}

async fn find(cx: Cx<'_>, reference: &str) -> Result<(Register, String, Issuer), Failure> {
    let register = Register::load(cx).await?;
    let id = register.issuer(reference)?.to_owned();
    let issuer = cx.store.need::<Issuer>(&id).await?;
    Ok((register, id, issuer))
}

async fn shown(
    cx: Cx<'_>,
    register: &Register,
    id: &str,
    issuer: &Issuer,
) -> Result<Shown, Failure> {
    let urls = issuer.urls.clone();
    let revoked = (issuer.revoked_at > 0).then_some(issuer.revoked_at);
    Ok(Shown {
        ca_chain: chain(cx, issuer).await?,
        certificate: issuer.pem()?,
        crl_distribution_points: urls.crl_distribution_points,
        delta_crl_distribution_points: urls.delta_crl_distribution_points,
        enable_aia_url_templating: urls.enable_templating,
        issuer_id: id.to_owned(),
        issuer_name: register.issuers.get(id).cloned().unwrap_or_default(),
        issuing_certificates: urls.issuing_certificates,
        key_id: issuer.key_id.clone(),
        leaf_not_after_behavior: match issuer.leaf_not_after {
            NotAfter::Err => "err",
            NotAfter::Truncate => "truncate",
            NotAfter::Permit => "permit",
            NotAfter::AlwaysEnforceErr => "always_enforce_err",
        }
        .to_owned(),
        manual_chain: Some(issuer.manual_chain.clone()).filter(|chain| !chain.is_empty()),
        ocsp_servers: urls.ocsp_servers,
        revocation_signature_algorithm: issuer.revocation_signature_algorithm.clone(),
        revoked: revoked.is_some(),
        revocation_time: revoked.map(time::seconds),
        revocation_time_rfc3339: revoked.map(time::of_ms),
        usage: issuer.usages().join(","),
    })
}

/// Shows one. Of one that is not there Vault says 500, and clients look for that to know that it is gone.
pub(crate) async fn show(cx: Cx<'_>, which: Which) -> Result<Answer, Failure> {
    match find(cx, &which.issuer_ref).await {
        Ok((register, id, issuer)) => Answer::of(&shown(cx, &register, &id, &issuer).await?),
        Err(Failure::BadRequest(why)) => Ok(Answer {
            status: Some(500),
            envelope: Envelope::None,
            ..Answer::of(&json!({ "errors": [Failure::listed(&why).to_string()] }))?
        }),
        Err(other) => Err(other),
    }
}

/// The certificate and CA chain of an issuer.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Public {
    /// Certificate of the issuer followed by its parent CAs, in PEM format.
    ca_chain: Vec<String>,
    /// Certificate of the issuer, in PEM format.
    certificate: String,
    /// ID of the issuer.
    issuer_id: String,
    /// Name of the issuer. Empty if it has none.
    issuer_name: String,
}

/// Shows it.
pub(crate) async fn json(cx: Cx<'_>, which: Which) -> Result<Data<Public>, Failure> {
    let (register, id, issuer) = find(cx, &which.issuer_ref).await?;
    Ok(Data(Public {
        ca_chain: chain(cx, &issuer).await?,
        certificate: issuer.pem()?,
        issuer_name: register.issuers.get(&id).cloned().unwrap_or_default(),
        issuer_id: id,
    }))
}

/// Its certificate in DER.
pub(crate) async fn der(cx: Cx<'_>, which: Which) -> Result<Raw, Failure> {
    let (_, _, issuer) = find(cx, &which.issuer_ref).await?;
    Ok(Raw("application/pkix-cert", issuer.der()?))
}

/// In PEM.
pub(crate) async fn pem(cx: Cx<'_>, which: Which) -> Result<Raw, Failure> {
    let (_, _, issuer) = find(cx, &which.issuer_ref).await?;
    let pem = issuer.pem()?.into_bytes();
    Ok(Raw("application/pem-certificate-chain", pem))
}

/// Lists them.
pub(crate) async fn list(cx: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    let register = Register::load(cx).await?;
    let keys = cx.page()?.of(register.issuers.keys().cloned());
    if keys.is_empty() {
        return Err(Failure::NotFound);
    }
    let mut info = Map::new();
    for id in &keys {
        let issuer = cx.store.need::<Issuer>(id).await?;
        let about = json!({
            "is_default": *id == register.default_issuer,
            "issuer_name": register.issuers.get(id),
            "key_id": issuer.key_id,
            "serial_number": x509::serial_of(&x509::certificate(&issuer.der()?)?),
        });
        info.insert(id.clone(), about);
    }
    Answer::of(&json!({ "keys": keys, "key_info": info }))
}

/// Puts new settings in the place of all.
pub(crate) async fn make(cx: Cx<'_>, change: Change<Shown>) -> Result<Data<Shown>, Failure> {
    let (_, _, issuer) = find(cx, &change.name).await?;
    let mut usage = USAGES.to_vec();
    if !can_have_crl_signing(&issuer)? {
        usage.retain(|usage| *usage != "crl-signing");
    }
    let usual = Shown {
        leaf_not_after_behavior: "err".to_owned(),
        usage: usage.join(","),
        ..Shown::default()
    };
    set(cx, &change.name, change.onto(Some(usual))?).await
}

/// Changes some of its settings.
pub(crate) async fn alter(cx: Cx<'_>, change: Change<Shown>) -> Result<Data<Shown>, Failure> {
    let (register, id, issuer) = find(cx, &change.name).await?;
    let old = shown(cx, &register, &id, &issuer).await?;
    set(cx, &change.name, change.onto(Some(old))?).await
}

async fn set(cx: Cx<'_>, reference: &str, wanted: Shown) -> Result<Data<Shown>, Failure> {
    let (mut register, id, mut issuer) = find(cx, reference).await?;
    check_name(&register.issuers, &wanted.issuer_name, &id, "issuer")?;
    register.issuers.insert(id.clone(), wanted.issuer_name);
    issuer.leaf_not_after = match wanted.leaf_not_after_behavior.as_str() {
        "err" => NotAfter::Err,
        "truncate" => NotAfter::Truncate,
        "permit" => NotAfter::Permit,
        "always_enforce_err" => {
            let field = "leaf_not_after_behavior=always_enforce_err";
            Feature::VaultSettings.require_for(field, true, cx.store.feature_level())?;
            NotAfter::AlwaysEnforceErr
        }
        _ => {
            return Err(Failure::bad(
                "leaf_not_after_behavior must be err, truncate, permit or always_enforce_err",
            ));
        }
    };
    issuer.usage = allowed_usages(&issuer, &wanted.usage)?;
    issuer.revocation_signature_algorithm =
        signature_algorithm(&issuer, &wanted.revocation_signature_algorithm)?;
    issuer.urls = Urls {
        issuing_certificates: wanted.issuing_certificates,
        crl_distribution_points: wanted.crl_distribution_points,
        delta_crl_distribution_points: wanted.delta_crl_distribution_points,
        ocsp_servers: wanted.ocsp_servers,
        enable_templating: wanted.enable_aia_url_templating,
    };
    issuer.urls.check()?;
    issuer.manual_chain = Vec::new();
    for reference in wanted.manual_chain.unwrap_or_default() {
        let is_itself = reference == "self";
        let one = if is_itself {
            &id
        } else {
            register.issuer(&reference)?
        };
        issuer.manual_chain.push(one.to_owned());
    }
    if issuer
        .manual_chain
        .first()
        .is_some_and(|first| *first != id)
    {
        return Err(Failure::bad(
            "the first issuer in the manual chain must be the issuer itself",
        ));
    }
    cx.store.put(&id, &issuer)?;
    register.save(cx)?;
    // It may be signed otherwise from now on, or by somebody else.
    revocation::renew(cx, &issuer.crl).await?;
    shown(cx, &register, &id, &issuer).await.map(Data)
}

/// Version 0.1.0 gave the usage to every issuer. Taking it away would stop a CRL that is being published.
fn can_have_crl_signing(issuer: &Issuer) -> Result<bool, Failure> {
    Ok(issuer.may("crl-signing") || x509::may_sign_crls(&x509::certificate(&issuer.der()?)?))
}

fn allowed_usages(issuer: &Issuer, text: &str) -> Result<Vec<String>, Failure> {
    let requested = usages(text)?;
    let has = |usage: &str| requested.iter().any(|one| one == usage);
    if issuer.revoked_at > 0 && has("issuing-certificates") {
        return Err(Failure::bad(
            "a revoked issuer cannot get the usage issuing-certificates again; leave that usage out, or change other settings with PATCH",
        ));
    }
    if has("crl-signing") && !can_have_crl_signing(issuer)? {
        return Err(Failure::bad(
            "the usage crl-signing needs a certificate with the key usage CRLSign, which this issuer lacks",
        ));
    }
    Ok(requested)
}

/// A `revocation_signature_algorithm` in Vault's spelling.
fn signature_algorithm(issuer: &Issuer, name: &str) -> Result<String, Failure> {
    if name.is_empty() || name == issuer.revocation_signature_algorithm {
        return Ok(name.to_owned());
    }
    let scheme = Scheme::named(name)
        .ok_or_else(|| Failure::BadRequest(format!("Unknown signature algorithm: {name}")))?;
    let kind = Kind::of_public(x509::certificate(&issuer.der()?)?.public_key());
    if !kind.is_some_and(|kind| kind.can(scheme)) {
        return Err(Failure::BadRequest(format!(
            "the issuer's key cannot sign with {}",
            scheme.name()
        )));
    }
    Ok(scheme.name())
}

fn usages(text: &str) -> Result<Vec<String>, Failure> {
    let mut all = vec!["read-only".to_owned()];
    for word in text
        .split(',')
        .map(str::trim)
        .filter(|word| !word.is_empty())
    {
        if !USAGES.contains(&word) {
            return Err(Failure::BadRequest(format!(
                "Unable to parse specified usages: [{}] - valid values are {}",
                text.replace(',', " "),
                USAGES.join(",")
            )));
        }
        if !all.iter().any(|known| known == word) {
            all.push(word.to_owned());
        }
    }
    all.sort_unstable();
    Ok(all)
}

/// Removes an issuer; its key stays.
pub(crate) async fn remove(cx: Cx<'_>, which: Which) -> Result<Answer, Failure> {
    let Ok((mut register, id, _)) = find(cx, &which.issuer_ref).await else {
        return Ok(Answer::default());
    };
    cx.store.remove::<Issuer>(&id);
    register.issuers.remove(&id);
    let was_default = register.default_issuer == id;
    if was_default {
        register.default_issuer.clear();
    }
    connect(cx, &mut register, None).await?;
    register.save(cx)?;
    Ok(if was_default {
        Answer::default().warn(format!(
            "Deleted issuer {id} (reference {}), which was the default. Requests that name no issuer fail until you set a default at config/issuers.",
            which.issuer_ref
        ))
    } else {
        Answer::default()
    })
}

/// Revokes an issuer: it signs no more certificates, and is in the lists of those that have signed it.
pub(crate) async fn revoke(cx: Cx<'_>, which: Which) -> Result<Answer, Failure> {
    let (register, id, mut issuer) = find(cx, &which.issuer_ref).await?;
    let mut warnings = Vec::new();
    if issuer.revoked_at == 0 {
        issuer.revoked_at = cx.request.now_ms;
        issuer.usage.retain(|usage| usage != "issuing-certificates");
        let der = issuer.der()?;
        let own = x509::certificate(&der)?;
        let mut is_listed = false;
        for other in register.issuers.keys().filter(|other| **other != id) {
            let Some(above) = cx.store.get::<Issuer>(other).await? else {
                continue;
            };
            if x509::is_signed_by(&own, &x509::certificate(&above.der()?)?) {
                let not_after = own.validity().not_after.timestamp();
                revocation::add(cx, &x509::serial_of(&own), not_after, &above.crl).await?;
                is_listed = true;
                break;
            }
        }
        if !is_listed {
            let why = "No CRL of this mount will list the issuer, because its parent is not here. Unless it is self-signed, also revoke it at the CA that signed it.";
            warnings.push(why.to_owned());
        }
        cx.store.put(&id, &issuer)?;
    }
    if register.default_issuer == id {
        let why = "The revoked issuer is the mount's default. Set another at config/issuers to go on issuing certificates.";
        warnings.push(why.to_owned());
    }
    let mut answer = Answer::of(&shown(cx, &register, &id, &issuer).await?)?;
    answer.warnings = warnings;
    Ok(answer)
}

/// CA certificates and keys to import.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Import {
    /// CA certificates and unencrypted private keys, in PEM format. `issuers/import/cert` and `intermediate/set-signed` reject keys.
    pem_bundle: Secret,
    /// CA certificate, optionally followed by its chain, in PEM format. Used if `pem_bundle` is empty.
    certificate: Secret,
}

/// Result of an import.
#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct Imported {
    /// IDs of the issuers in the request that already existed.
    existing_issuers: Option<Vec<String>>,
    /// IDs of the keys in the request that already existed.
    existing_keys: Option<Vec<String>>,
    /// IDs of the new issuers.
    imported_issuers: Option<Vec<String>>,
    /// IDs of the new keys.
    imported_keys: Option<Vec<String>>,
    /// Key ID for each issuer ID. Empty if the issuer's key is not in this mount.
    mapping: BTreeMap<String, String>,
}

/// Blocks of PEM. The errors are Vault's.
pub(crate) fn read(text: &str) -> Result<Vec<Block>, Failure> {
    // Vault's bound.
    if text.len() < 75 {
        return Err(Failure::bad(
            "the data is too short to be PEM; send the file's content, not its path",
        ));
    }
    let blocks = pem::blocks(text).map_err(|why| Failure::BadRequest(why.to_string()))?;
    if blocks.is_empty() {
        return Err(Failure::bad("provided data contained no PEM blocks"));
    }
    Ok(blocks)
}

/// Takes over certificates of authorities, and their keys.
pub(crate) async fn import(cx: Cx<'_>, ask: Import) -> Result<Answer, Failure> {
    let text = match (ask.pem_bundle.reveal(), ask.certificate.reveal()) {
        ("", "") => {
            return Err(Failure::bad(
                "'pem_bundle' and 'certificate' parameters were empty",
            ));
        }
        ("", text) | (text, _) => text,
    };
    let may_bring_keys = !cx.request.path.ends_with("import/cert")
        && !cx.request.path.ends_with("intermediate/set-signed");
    let mut register = Register::load(cx).await?;
    let mut made = Imported::default();
    let mut issuers = Vec::new();
    let bundle = zeroize::Zeroizing::new(text.to_owned());
    let blocks = heavy::run_if(text.len() >= heavy::LARGE_BYTES, move || read(&bundle));
    for Block { label, der } in blocks.await?? {
        heavy::cooperate().await;
        // Vault skips these in a bundle too.
        if matches!(label.as_str(), "X509 CRL" | "CRL") {
            continue;
        }
        if matches!(label.as_str(), "CERTIFICATE" | "X509 CERTIFICATE") {
            let (id, is_new) = keep_issuer(cx, &mut register, &der, "").await?;
            let list = if is_new {
                &mut made.imported_issuers
            } else {
                &mut made.existing_issuers
            };
            list.get_or_insert_default().push(id.clone());
            issuers.push((id, is_new));
            continue;
        }
        if !may_bring_keys {
            return Err(Failure::bad(
                "this endpoint accepts no private keys; import them with issuers/import/bundle",
            ));
        }
        let key = PrivateKey::import(&der).await?.ok_or_else(|| {
            Failure::bad("a key in the PEM bundle is malformed or of an unsupported type")
        })?;
        let (id, is_new) = keep_key(cx, &mut register, &key, "").await?;
        let list = if is_new {
            &mut made.imported_keys
        } else {
            &mut made.existing_keys
        };
        list.get_or_insert_default().push(id);
    }
    connect(cx, &mut register, None).await?;
    // The default is one that can sign.
    let (mut signing, mut warnings) = (None, Vec::new());
    for (id, is_new) in &issuers {
        let issuer = cx.store.need::<Issuer>(id).await?;
        if *is_new && !issuer.key_id.is_empty() && signing.is_none() {
            signing = Some(id);
        }
        if *is_new {
            restore_revocation(cx, &register, id).await?;
            revocation::renew(cx, &issuer.crl).await?;
            warnings.extend(import_warnings(cx, &register, id, &issuer).await?);
        }
        made.mapping.insert(id.clone(), issuer.key_id);
    }
    let follows = register.default_follows_latest_issuer || register.default_issuer.is_empty();
    if let Some(id) = signing.filter(|_| follows) {
        register.default_issuer.clone_from(id);
    }
    register.save(cx)?;
    Ok(Answer {
        warnings,
        ..Answer::of(&made)?
    })
}

async fn import_warnings(
    cx: Cx<'_>,
    register: &Register,
    id: &str,
    issuer: &Issuer,
) -> Result<Vec<String>, Failure> {
    let mut warnings = Vec::new();
    if issuer.key_id.is_empty() {
        return Ok(warnings);
    }
    if !issuer.may("crl-signing") {
        warnings.push(format!(
            "The certificate of issuer {id} lacks the CRLSign key usage, so it cannot sign CRLs."
        ));
    }
    let der = issuer.der()?;
    for other_id in register.issuers.keys() {
        heavy::cooperate().await;
        let other = cx.store.need::<Issuer>(other_id).await?.der()?;
        if renewal::differ_in_encoding(&x509::certificate(&der)?, &x509::certificate(&other)?) {
            warnings.push(format!(
                "Issuer {id} has the key and subject attributes of issuer {other_id}, but in another order or encoding: certificates of one may not verify against the other. To renew a CA, sign its CSR with use_csr_values=true."
            ));
        }
    }
    Ok(warnings)
}
