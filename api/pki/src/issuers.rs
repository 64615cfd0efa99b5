//! The issuer endpoints: reading, updating, deleting, revoking and importing issuers.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de::Error as _};
use serde_json::{Value, json};
use strongroom_kit::{
    Cx, Data, Envelope, Failure, Feature, PartialUpdate, RawResponse, Response, Secret,
    pem::{self, PemBlock},
};
use strongroom_responses::pki::{
    ImportPkiIssuersResponse, PkiIssuerCertificateResponse, PkiIssuerListEntry, PkiListResponse,
};

use crate::{
    authorities::{
        ISSUER_USAGES, IssuerKeyRegistry, LeafNotAfterBehavior, PkiIssuer, StoredPkiItem,
        chain_pem, check_name, recompute_issuer_keys_and_chains, store_issuer_if_new,
        store_key_if_new,
    },
    ca_subject, cpu_work, issuer_revocation,
    keys::{PkiKeyType, PkiPrivateKey, PkiSignatureScheme},
    revocation,
    settings::PkiUrlsConfig,
    time, x509,
};

/// Selects an issuer.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct PkiIssuerPath {
    /// ID or name of the issuer, or `default`.
    issuer_ref: String,
}

/// An issuer and its settings.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct PkiIssuerSettings {
    /// Certificate of the issuer followed by its parent CAs, in PEM format. Read-only.
    ca_chain: Vec<String>,
    /// Certificate of the issuer, in PEM format. Read-only.
    certificate: String,
    /// URLs of the CRL, for the CRL Distribution Points extension of issued certificates.
    crl_distribution_points: Vec<String>,
    /// URLs of the delta CRL, for the Freshest CRL extension.
    delta_crl_distribution_points: Vec<String>,
    /// Expands `{{issuer_id}}`, `{{cluster_path}}` and `{{cluster_aia_path}}` in the AIA, CRL and
    /// OCSP URLs.
    enable_aia_url_templating: bool,
    /// ID of the issuer. Read-only.
    issuer_id: String,
    /// Name of the issuer. Must be unique in the mount, and cannot be `default`. Empty means no
    /// name.
    issuer_name: String,
    /// URLs of the issuer's certificate, for the Authority Information Access (AIA) extension. If
    /// the issuer has no URLs of any kind, those of `config/urls` apply.
    issuing_certificates: Vec<String>,
    /// ID of the issuer's key. Empty if the key is not in this mount. Read-only.
    key_id: String,
    /// What happens if a certificate would expire after the issuer: `err` rejects it, `truncate`
    /// shortens it, and `permit` issues it. `always_enforce_err` also rejects CA and ACME
    /// certificates, which are otherwise shortened.
    #[schemars(extend("enum" = ["err", "truncate", "permit", "always_enforce_err"], "default" = "err"))]
    leaf_not_after_behavior: String,
    /// IDs or names of the issuers to return as the CA chain, starting with this issuer (`self`).
    /// Empty builds the chain automatically.
    manual_chain: Option<Vec<String>>,
    /// URLs of OCSP responders, for the Authority Information Access (AIA) extension of issued
    /// certificates.
    ocsp_servers: Vec<String>,
    /// Signature algorithm for CRLs and OCSP responses, such as `SHA256WithRSA`,
    /// `SHA384WithRSAPSS`, `ECDSAWithSHA256`, `Ed25519` or `MLDSA65`. Empty selects one for the
    /// key.
    revocation_signature_algorithm: String,
    /// Whether the issuer is revoked. Read-only.
    revoked: bool,
    /// Revocation time of the issuer, in seconds since the Unix epoch. Read-only.
    #[serde(skip_serializing_if = "Option::is_none")]
    revocation_time: Option<i64>,
    /// Revocation time of the issuer, in RFC 3339 format. Read-only.
    #[serde(skip_serializing_if = "Option::is_none")]
    revocation_time_rfc3339: Option<String>,
    /// Comma-separated operations that the issuer may perform: `read-only`, `issuing-certificates`,
    /// `crl-signing`, `ocsp-signing`. By default, all that its certificate allows.
    #[serde(deserialize_with = "list_or_text")]
    usage: String,
}

/// Accepts `usage` as a list or a string. It is always returned as a comma-separated string.
fn list_or_text<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let to_text = |value: &Value| {
        value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned)
    };
    match Value::deserialize(deserializer)? {
        Value::Null => Ok(String::new()),
        Value::String(text) => Ok(text),
        Value::Array(items) => Ok(items.iter().map(to_text).collect::<Vec<_>>().join(",")),
        Value::Bool(_) | Value::Number(_) | Value::Object(_) => {
            Err(D::Error::custom("expected a list or a string"))
        }
    }
}

async fn load_issuer(
    cx: Cx<'_>,
    issuer_ref: &str,
) -> Result<(IssuerKeyRegistry, String, PkiIssuer), Failure> {
    let registry = IssuerKeyRegistry::load(cx).await?;
    let id = registry.resolve_issuer(issuer_ref)?.to_owned();
    let issuer = cx.store.get_or_not_found::<PkiIssuer>(&id).await?;
    Ok((registry, id, issuer))
}

async fn issuer_settings(
    cx: Cx<'_>,
    registry: &IssuerKeyRegistry,
    id: &str,
    issuer: &PkiIssuer,
) -> Result<PkiIssuerSettings, Failure> {
    let urls = issuer.urls.clone();
    let revoked_at_ms = (issuer.revoked_at > 0).then_some(issuer.revoked_at);
    Ok(PkiIssuerSettings {
        ca_chain: chain_pem(cx, issuer).await?,
        certificate: issuer.certificate_pem()?,
        crl_distribution_points: urls.crl_distribution_points,
        delta_crl_distribution_points: urls.delta_crl_distribution_points,
        enable_aia_url_templating: urls.enable_templating,
        issuer_id: id.to_owned(),
        issuer_name: registry.issuers.get(id).cloned().unwrap_or_default(),
        issuing_certificates: urls.issuing_certificates,
        key_id: issuer.key_id.clone(),
        leaf_not_after_behavior: match issuer.leaf_not_after {
            LeafNotAfterBehavior::Err => "err",
            LeafNotAfterBehavior::Truncate => "truncate",
            LeafNotAfterBehavior::Permit => "permit",
            LeafNotAfterBehavior::AlwaysEnforceErr => "always_enforce_err",
        }
        .to_owned(),
        manual_chain: Some(issuer.manual_chain.clone()).filter(|chain| !chain.is_empty()),
        ocsp_servers: urls.ocsp_servers,
        revocation_signature_algorithm: issuer.revocation_signature_algorithm.clone(),
        revoked: revoked_at_ms.is_some(),
        revocation_time: revoked_at_ms.map(time::ms_to_secs),
        revocation_time_rfc3339: revoked_at_ms.map(time::ms_to_rfc3339),
        usage: issuer.effective_usages().join(","),
    })
}

/// Reads an issuer. For an unknown issuer it responds with status 500, as Vault does: clients rely
/// on that to detect a deleted issuer.
pub(crate) async fn read_issuer(cx: Cx<'_>, params: PkiIssuerPath) -> Result<Response, Failure> {
    match load_issuer(cx, &params.issuer_ref).await {
        Ok((registry, id, issuer)) => {
            Response::from_data(&issuer_settings(cx, &registry, &id, &issuer).await?)
        }
        Err(Failure::BadRequest(reason)) => Ok(Response {
            status: Some(500),
            envelope: Envelope::None,
            ..Response::from_data(
                &json!({ "errors": [Failure::bad_request_multierror(&reason).to_string()] }),
            )?
        }),
        Err(other) => Err(other),
    }
}

/// Reads an issuer's certificate and CA chain.
pub(crate) async fn read_issuer_json(
    cx: Cx<'_>,
    params: PkiIssuerPath,
) -> Result<Data<PkiIssuerCertificateResponse>, Failure> {
    let (registry, id, issuer) = load_issuer(cx, &params.issuer_ref).await?;
    Ok(Data(PkiIssuerCertificateResponse {
        ca_chain: chain_pem(cx, &issuer).await?,
        certificate: issuer.certificate_pem()?,
        issuer_name: registry.issuers.get(&id).cloned().unwrap_or_default(),
        issuer_id: id,
    }))
}

/// Returns an issuer's certificate in DER.
pub(crate) async fn read_issuer_der(
    cx: Cx<'_>,
    params: PkiIssuerPath,
) -> Result<RawResponse, Failure> {
    let (_, _, issuer) = load_issuer(cx, &params.issuer_ref).await?;
    Ok(RawResponse(
        "application/pkix-cert",
        issuer.certificate_der()?,
    ))
}

/// Returns an issuer's certificate in PEM format.
pub(crate) async fn read_issuer_pem(
    cx: Cx<'_>,
    params: PkiIssuerPath,
) -> Result<RawResponse, Failure> {
    let (_, _, issuer) = match load_issuer(cx, &params.issuer_ref).await {
        // Terraform replaces a deleted root only if this error has the status 500.
        Err(Failure::BadRequest(reason)) => return Err(Failure::Refused(reason)),
        loaded => loaded?,
    };
    let pem = issuer.certificate_pem()?.into_bytes();
    Ok(RawResponse("application/pem-certificate-chain", pem))
}

/// Lists the issuers with their names, key IDs and serial numbers.
pub(crate) async fn list_issuers(cx: Cx<'_>, (): ()) -> Result<Response, Failure> {
    let registry = IssuerKeyRegistry::load(cx).await?;
    let keys = cx.page()?.select(registry.issuers.keys().cloned());
    if keys.is_empty() {
        return Err(Failure::NotFound);
    }
    let mut key_info = BTreeMap::new();
    for id in &keys {
        let issuer = cx.store.get_or_not_found::<PkiIssuer>(id).await?;
        let der = issuer.certificate_der()?;
        let entry = PkiIssuerListEntry {
            is_default: *id == registry.default_issuer,
            issuer_name: registry.issuers.get(id).cloned().unwrap_or_default(),
            key_id: issuer.key_id,
            serial_number: x509::serial_number(&x509::parse_certificate(&der)?),
        };
        key_info.insert(id.clone(), entry);
    }
    Response::from_data(&PkiListResponse { key_info, keys })
}

/// Replaces all settings of an issuer. Omitted fields are reset to their defaults.
pub(crate) async fn replace_issuer_settings(
    cx: Cx<'_>,
    change: PartialUpdate<PkiIssuerSettings>,
) -> Result<Data<PkiIssuerSettings>, Failure> {
    let (_, _, issuer) = load_issuer(cx, &change.name).await?;
    let mut usage = ISSUER_USAGES.to_vec();
    if !can_have_crl_signing(&issuer)? {
        usage.retain(|usage| *usage != "crl-signing");
    }
    let defaults = PkiIssuerSettings {
        leaf_not_after_behavior: "err".to_owned(),
        usage: usage.join(","),
        ..PkiIssuerSettings::default()
    };
    apply_issuer_settings(cx, &change.name, change.apply_to(Some(defaults))?).await
}

/// Updates the given settings of an issuer.
pub(crate) async fn patch_issuer_settings(
    cx: Cx<'_>,
    change: PartialUpdate<PkiIssuerSettings>,
) -> Result<Data<PkiIssuerSettings>, Failure> {
    let (registry, id, issuer) = load_issuer(cx, &change.name).await?;
    let old = issuer_settings(cx, &registry, &id, &issuer).await?;
    apply_issuer_settings(cx, &change.name, change.apply_to(Some(old))?).await
}

async fn apply_issuer_settings(
    cx: Cx<'_>,
    issuer_ref: &str,
    settings: PkiIssuerSettings,
) -> Result<Data<PkiIssuerSettings>, Failure> {
    let (mut registry, id, mut issuer) = load_issuer(cx, issuer_ref).await?;
    check_name(&registry.issuers, &settings.issuer_name, &id, "issuer")?;
    registry.issuers.insert(id.clone(), settings.issuer_name);

    issuer.leaf_not_after = match settings.leaf_not_after_behavior.as_str() {
        "err" => LeafNotAfterBehavior::Err,
        "truncate" => LeafNotAfterBehavior::Truncate,
        "permit" => LeafNotAfterBehavior::Permit,
        "always_enforce_err" => {
            let field = "leaf_not_after_behavior=always_enforce_err";
            Feature::VaultSettings.require_for(field, true, cx.store.feature_level())?;
            LeafNotAfterBehavior::AlwaysEnforceErr
        }
        _ => {
            return Err(Failure::bad_request(
                "leaf_not_after_behavior must be err, truncate, permit or always_enforce_err",
            ));
        }
    };
    issuer.usage = validate_usages(&issuer, &settings.usage)?;
    issuer.revocation_signature_algorithm =
        validate_signature_algorithm(cx, &issuer, &settings.revocation_signature_algorithm)?;

    issuer.urls = PkiUrlsConfig {
        issuing_certificates: settings.issuing_certificates,
        crl_distribution_points: settings.crl_distribution_points,
        delta_crl_distribution_points: settings.delta_crl_distribution_points,
        ocsp_servers: settings.ocsp_servers,
        enable_templating: settings.enable_aia_url_templating,
    };
    issuer.urls.validate()?;

    issuer.manual_chain = Vec::new();
    for issuer_ref in settings.manual_chain.unwrap_or_default() {
        let is_itself = issuer_ref == "self";
        let member_id = if is_itself {
            &id
        } else {
            registry.resolve_issuer(&issuer_ref)?
        };
        issuer.manual_chain.push(member_id.to_owned());
    }
    if issuer
        .manual_chain
        .first()
        .is_some_and(|first| *first != id)
    {
        return Err(Failure::bad_request(
            "the first issuer in the manual chain must be the issuer itself",
        ));
    }

    issuer.save(cx, &id).await?;
    registry.save(cx)?;
    // The new settings may change the CRL's signature algorithm, or which issuer signs it.
    revocation::record_crl_rebuild(cx, &issuer.crl_id).await?;
    issuer_settings(cx, &registry, &id, &issuer).await.map(Data)
}

/// Whether an issuer may have the usage `crl-signing`. An issuer that has it keeps it, whatever its
/// certificate allows: version 0.1.0 gave it to every issuer, and without it the issuer's CRL would
/// no longer be published.
fn can_have_crl_signing(issuer: &PkiIssuer) -> Result<bool, Failure> {
    Ok(issuer.has_usage("crl-signing")
        || x509::may_sign_crls(&x509::parse_certificate(&issuer.certificate_der()?)?))
}

fn validate_usages(issuer: &PkiIssuer, text: &str) -> Result<Vec<String>, Failure> {
    let requested = parse_usages(text)?;
    let is_requested = |usage: &str| requested.iter().any(|candidate| candidate == usage);
    if issuer.revoked_at > 0 && is_requested("issuing-certificates") {
        return Err(Failure::bad_request(
            "a revoked issuer cannot get the usage issuing-certificates again; leave that usage \
             out, or change other settings with PATCH",
        ));
    }
    if is_requested("crl-signing") && !can_have_crl_signing(issuer)? {
        return Err(Failure::bad_request(
            "the usage crl-signing needs a certificate with the key usage CRLSign, which this \
             issuer lacks",
        ));
    }
    Ok(requested)
}

/// Checks that the issuer's key supports a `revocation_signature_algorithm`, and returns the name
/// in Vault's spelling.
fn validate_signature_algorithm(
    cx: Cx<'_>,
    issuer: &PkiIssuer,
    name: &str,
) -> Result<String, Failure> {
    if name.is_empty() || name == issuer.revocation_signature_algorithm {
        return Ok(name.to_owned());
    }
    let scheme = PkiSignatureScheme::from_name(name)
        .ok_or_else(|| Failure::BadRequest(format!("Unknown signature algorithm: {name}")))?;
    let key_type =
        PkiKeyType::from_spki(x509::parse_certificate(&issuer.certificate_der()?)?.public_key());
    let Some(key_type) = key_type.filter(|key_type| key_type.supports(scheme)) else {
        return Err(Failure::BadRequest(format!(
            "the issuer's key cannot sign with {}",
            scheme.name()
        )));
    };
    key_type.require_level(cx)?;
    Ok(scheme.name())
}

fn parse_usages(text: &str) -> Result<Vec<String>, Failure> {
    let mut usages = vec!["read-only".to_owned()];
    for usage in text
        .split(',')
        .map(str::trim)
        .filter(|usage| !usage.is_empty())
    {
        if !ISSUER_USAGES.contains(&usage) {
            return Err(Failure::BadRequest(format!(
                "Unable to parse specified usages: [{}] - valid values are {}",
                text.replace(',', " "),
                ISSUER_USAGES.join(",")
            )));
        }
        if !usages.iter().any(|existing| existing == usage) {
            usages.push(usage.to_owned());
        }
    }
    usages.sort_unstable();
    Ok(usages)
}

/// Deletes an issuer and keeps its key.
pub(crate) async fn delete_issuer(cx: Cx<'_>, params: PkiIssuerPath) -> Result<Response, Failure> {
    let (mut registry, id, _) = match load_issuer(cx, &params.issuer_ref).await {
        Ok(loaded) => loaded,
        // The reference resolves to no issuer, so there is nothing to delete.
        Err(Failure::BadRequest(_)) => return Ok(Response::default()),
        Err(other) => return Err(other),
    };

    issuer_revocation::remove_issuer(cx, &id).await?;
    registry.issuers.remove(&id);
    let was_default = registry.default_issuer == id;
    if was_default {
        registry.default_issuer.clear();
    }
    recompute_issuer_keys_and_chains(cx, &mut registry, None).await?;
    registry.save(cx)?;
    Ok(if was_default {
        Response::default().with_warning(format!(
            "Deleted issuer {id} (reference {}), which was the default. Requests that name no \
             issuer fail until you set a default at config/issuers.",
            params.issuer_ref
        ))
    } else {
        Response::default()
    })
}

/// Revokes an issuer: it can no longer issue certificates, and is added to its parent's CRL if the
/// parent is in this mount.
pub(crate) async fn revoke_issuer(cx: Cx<'_>, params: PkiIssuerPath) -> Result<Response, Failure> {
    let (registry, id, mut issuer) = load_issuer(cx, &params.issuer_ref).await?;
    let mut warnings = Vec::new();
    if issuer.revoked_at == 0 {
        issuer.revoked_at = cx.request.now_ms;
        issuer.usage.retain(|usage| usage != "issuing-certificates");

        let der = issuer.certificate_der()?;
        let certificate = x509::parse_certificate(&der)?;
        let mut is_on_crl = false;
        for other_id in registry.issuers.keys().filter(|other_id| **other_id != id) {
            let Some(parent) = cx.store.get::<PkiIssuer>(other_id).await? else {
                continue;
            };
            if x509::is_signed_by(
                &certificate,
                &x509::parse_certificate(&parent.certificate_der()?)?,
            ) {
                let not_after = certificate.validity().not_after.timestamp();
                revocation::add_to_crl(
                    cx,
                    &x509::serial_number(&certificate),
                    not_after,
                    &parent.crl_id,
                )
                .await?;
                is_on_crl = true;
                break;
            }
        }

        if !is_on_crl {
            let warning = "No CRL of this mount will list the issuer, because its parent is not \
                here. Unless it is self-signed, also revoke it at the CA that signed it.";
            warnings.push(warning.to_owned());
        }
        cx.store.put(&id, &issuer)?;
    }

    if registry.default_issuer == id {
        let warning = "The revoked issuer is the mount's default. Set another at config/issuers to \
            go on issuing certificates.";
        warnings.push(warning.to_owned());
    }
    let mut response = Response::from_data(&issuer_settings(cx, &registry, &id, &issuer).await?)?;
    response.warnings = warnings;
    Ok(response)
}

/// CA certificates and keys to import.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct ImportPkiIssuersRequest {
    /// CA certificates and unencrypted private keys, in PEM format. `issuers/import/cert` and
    /// `intermediate/set-signed` reject keys.
    pem_bundle: Secret,
    /// CA certificate, optionally followed by its chain, in PEM format. Used if `pem_bundle` is
    /// empty.
    certificate: Secret,
}

/// Splits a PEM bundle into its blocks. The errors follow Vault's.
pub(crate) fn parse_pem_bundle(text: &str) -> Result<Vec<PemBlock>, Failure> {
    // Vault has the same minimum length.
    if text.len() < 75 {
        return Err(Failure::bad_request(
            "the data is too short to be PEM; send the file's content, not its path",
        ));
    }
    let blocks = pem::blocks(text).map_err(|reason| Failure::BadRequest(reason.to_string()))?;
    if blocks.is_empty() {
        return Err(Failure::bad_request(
            "provided data contained no PEM blocks",
        ));
    }
    Ok(blocks)
}

/// Imports CA certificates and, where the path allows it, their private keys.
pub(crate) async fn import_issuers(
    cx: Cx<'_>,
    params: ImportPkiIssuersRequest,
) -> Result<Response, Failure> {
    let text = match (params.pem_bundle.reveal(), params.certificate.reveal()) {
        ("", "") => {
            return Err(Failure::bad_request(
                "'pem_bundle' and 'certificate' parameters were empty",
            ));
        }
        ("", text) | (text, _) => text,
    };

    let accepts_keys = !cx.request.path.ends_with("import/cert")
        && !cx.request.path.ends_with("intermediate/set-signed");
    let mut registry = IssuerKeyRegistry::load(cx).await?;
    let mut imported = ImportPkiIssuersResponse::default();
    let mut issuers = Vec::new();

    let bundle = zeroize::Zeroizing::new(text.to_owned());
    let blocks = cpu_work::run_on_pool_if(text.len() >= cpu_work::MIN_POOL_BYTES, move || {
        parse_pem_bundle(&bundle)
    });
    for PemBlock { label, der } in blocks.await?? {
        cpu_work::yield_periodically().await;
        // Vault also skips CRLs in a bundle.
        if matches!(label.as_str(), "X509 CRL" | "CRL") {
            continue;
        }
        if matches!(label.as_str(), "CERTIFICATE" | "X509 CERTIFICATE") {
            let StoredPkiItem { id, is_new } =
                store_issuer_if_new(cx, &mut registry, &der, "").await?;
            let ids = if is_new {
                &mut imported.imported_issuers
            } else {
                &mut imported.existing_issuers
            };
            ids.get_or_insert_default().push(id.clone());
            issuers.push((id, is_new));
            continue;
        }

        if !accepts_keys {
            return Err(Failure::bad_request(
                "this endpoint accepts no private keys; import them with issuers/import/bundle",
            ));
        }
        let key = PkiPrivateKey::parse_imported(&der, "a key in the PEM bundle").await?;
        let StoredPkiItem { id, is_new } = store_key_if_new(cx, &mut registry, &key, "").await?;
        let ids = if is_new {
            &mut imported.imported_keys
        } else {
            &mut imported.existing_keys
        };
        ids.get_or_insert_default().push(id);
    }

    recompute_issuer_keys_and_chains(cx, &mut registry, None).await?;
    // Only a newly imported issuer whose private key is in the mount can become the default.
    let mut first_signing_id = None;
    let mut warnings = Vec::new();
    for (id, is_new) in &issuers {
        let issuer = cx.store.get_or_not_found::<PkiIssuer>(id).await?;
        if *is_new {
            if issuer_revocation::apply_existing_revocation(cx, &registry, id).await? {
                warnings.push(format!(
                    "Issuer {id} was revoked in this mount, so it cannot issue certificates."
                ));
            }
            if !issuer.key_id.is_empty() && first_signing_id.is_none() {
                first_signing_id = Some(id);
            }
            revocation::record_crl_rebuild(cx, &issuer.crl_id).await?;
            warnings.extend(import_warnings(cx, &registry, id, &issuer).await?);
        }
        imported.mapping.insert(id.clone(), issuer.key_id);
    }

    let updates_default =
        registry.default_follows_latest_issuer || registry.default_issuer.is_empty();
    if updates_default && let Some(id) = first_signing_id {
        registry.default_issuer.clone_from(id);
    }
    registry.save(cx)?;
    let ids: Vec<String> = issuers.into_iter().map(|(id, _)| id).collect();
    Box::pin(issuer_revocation::complete_crls(cx, &registry, &ids)).await?;
    Ok(Response {
        warnings,
        ..Response::from_data(&imported)?
    })
}

async fn import_warnings(
    cx: Cx<'_>,
    registry: &IssuerKeyRegistry,
    id: &str,
    issuer: &PkiIssuer,
) -> Result<Vec<String>, Failure> {
    let mut warnings = Vec::new();
    if issuer.key_id.is_empty() {
        return Ok(warnings);
    }
    if !issuer.has_usage("crl-signing") {
        warnings.push(format!(
            "The certificate of issuer {id} lacks the CRLSign key usage, so it cannot sign CRLs."
        ));
    }

    let der = issuer.certificate_der()?;
    for other_id in registry.issuers.keys() {
        cpu_work::yield_periodically().await;
        let other = cx
            .store
            .get_or_not_found::<PkiIssuer>(other_id)
            .await?
            .certificate_der()?;
        if ca_subject::subjects_differ_in_encoding(
            &x509::parse_certificate(&der)?,
            &x509::parse_certificate(&other)?,
        ) {
            warnings.push(format!(
                "Issuer {id} has the key and subject attributes of issuer {other_id}, but in \
                 another order or encoding: certificates of one may not verify against the other. \
                 To renew a CA, sign its CSR with use_csr_values=true."
            ));
        }
    }
    Ok(warnings)
}
