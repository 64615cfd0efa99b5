//! ACME orders and their authorizations, and the issuance and revocation of their certificates.
//!
//! `tidy_index` lists records by the time from which tidy may remove them.

use serde::Deserialize;
use serde_json::{Value, json};
use strongroom_kit::{Cx, Envelope, Failure, Response, Seconds, jose::encode_base64url, random};
use x509_parser::certificate::X509Certificate;
use zeroize::Zeroizing;

use super::{
    challenges,
    directory::{AcmeDirectory, id_in_path},
    jws::{AcmeJws, decode_base64url},
    now_secs,
    problem::{AcmeError, AcmeProblem, AcmeProblemType, AcmeResult},
    records::{
        AcmeAuthorization, AcmeCertificateOwner, AcmeChallenge, AcmeIdentifier, AcmeOrder,
        load_authorization, order_or_authorization_path,
    },
    request::{authenticate_by_account, authenticate_by_jwk, json_response, to_acme_response},
    some_from_feature_level_2, tidy_index,
};
use crate::{
    asn1,
    authorities::{DEFAULT_REF, LeafNotAfterBehavior, PkiIssuer, SigningIssuer, chain_pem},
    cert_store,
    issue::{CertificateDraft, check_csr_key},
    name_rules::RoleNameRules,
    name_syntax::is_hostname,
    origin::PkiMountOrigin,
    revocation,
    revocation_store::CertificateRevocation,
    role::{DEFAULT_KEY_USAGE, PkiRole},
    template::{CertificateTemplate, RequestedCertificateFields},
    time,
    x509::{self, VerifiedCsr},
};

/// How long a client has to complete the challenges of an order and finalize it.
const ORDER_TTL_SECS: i64 = 24 * 3600;
/// Maximum number of identifiers in an order.
const MAX_IDENTIFIERS: usize = 100;

/// The role that applies in a directory, with the restrictions of the ACME settings. Under the
/// policy `sign-verbatim`, a directory without a role allows any valid host name and any IP
/// address.
async fn effective_role(cx: Cx<'_>, directory: &AcmeDirectory) -> Result<PkiRole, AcmeError> {
    let policy = directory.config.default_directory_policy.as_str();
    let name = match (&directory.role, policy) {
        (Some(name), _) => Some(name.as_str()),
        (None, "forbid") => {
            let detail = "the default directory is not allowed by default_directory_policy: use \
                the directory of a role";
            return Err(AcmeProblem::new(AcmeProblemType::Unauthorized, detail).into());
        }
        (None, policy) => policy.strip_prefix("role:"),
    };

    let mut role = match name {
        Some(name) => {
            directory.check_role(name)?;
            let role = cx.store.get::<PkiRole>(name).await?;
            let role = role.ok_or_else(|| {
                AcmeProblem::new(AcmeProblemType::Malformed, "role does not exist")
            })?;
            role.expand_identity_templates(cx).await?
        }
        None => PkiRole {
            enforce_hostnames: true,
            key_usage: DEFAULT_KEY_USAGE.map(str::to_owned).to_vec(),
            server_flag: true,
            ..PkiRole::unrestricted()
        },
    };

    if !directory.config.allow_role_ext_key_usage {
        role.server_flag = true;
        role.client_flag = false;
        role.code_signing_flag = false;
        role.email_protection_flag = false;
        role.ext_key_usage.clear();
        role.ext_key_usage_oids.clear();
    }

    let role_max_ttl = role.max_ttl.or(cx.request.mount.max_lease_ttl);
    role.max_ttl = Seconds(role_max_ttl.min(directory.config.max_ttl.0));
    role.ttl = Seconds(
        role.ttl
            .or(cx.request.mount.default_lease_ttl)
            .min(role.max_ttl.0),
    );

    role.require_cn = false;
    role.use_csr_common_name = true;
    role.use_csr_sans = true;
    // A certificate that is not stored could be neither fetched nor revoked.
    role.no_store = false;

    if let Some(issuer) = &directory.issuer {
        role.issuer_ref.clone_from(issuer);
    } else if role.issuer_ref.is_empty() {
        DEFAULT_REF.clone_into(&mut role.issuer_ref);
    }
    directory.check_issuer(cx, &role.issuer_ref).await?;
    Ok(role)
}

/// The status of an order (RFC 8555 §7.1.6). It is not stored, but derived from the order and its
/// authorizations.
pub(super) async fn order_status(
    cx: Cx<'_>,
    account_id: &str,
    order: &AcmeOrder,
) -> Result<&'static str, Failure> {
    if order.serial.is_some() {
        return Ok("valid");
    }
    if order.expires < now_secs(cx) {
        return Ok("invalid");
    }
    let mut status = "ready";
    for id in &order.authorizations {
        let authorization = cx
            .store
            .get::<AcmeAuthorization>(&order_or_authorization_path(account_id, id))
            .await?;
        match authorization.as_ref().map(|record| record.status.as_str()) {
            Some("valid") => {}
            Some("pending") => status = "pending",
            _ => return Ok("invalid"),
        }
    }
    Ok(status)
}

async fn order_response(
    cx: Cx<'_>,
    directory: &AcmeDirectory,
    http_status: u16,
    (account_id, id): (&str, &str),
    order: &AcmeOrder,
) -> AcmeResult {
    let url = directory.url(&format!("order/{id}"));
    let authorizations = order.authorizations.iter();
    let authorizations = authorizations.map(|id| directory.url(&format!("authorization/{id}")));
    let mut body = json!({
        "status": order_status(cx, account_id, order).await?,
        "expires": time::secs_to_rfc3339(order.expires),
        "identifiers": order.identifiers,
        "authorizations": authorizations.collect::<Vec<_>>(),
        "finalize": format!("{url}/finalize"),
    });
    if order.serial.is_some()
        && let Value::Object(fields) = &mut body
    {
        fields.insert("certificate".to_owned(), format!("{url}/cert").into());
    }
    let mut response = json_response(http_status, &body)?;
    response.headers.push(("location", url));
    Ok(response)
}

/// Handles `acme/new-order`.
pub(crate) async fn new_order(cx: Cx<'_>, jws: AcmeJws) -> Result<Response, Failure> {
    to_acme_response(cx, try_new_order(cx, &jws).await).await
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct AcmeNewOrderPayload {
    identifiers: Vec<AcmeIdentifier>,
    not_before: Option<String>,
    not_after: Option<String>,
}

async fn try_new_order(cx: Cx<'_>, jws: &AcmeJws) -> AcmeResult {
    let (request, account_id, _) = authenticate_by_account(cx, jws).await?;
    let directory = &request.directory;
    let mut payload: AcmeNewOrderPayload = request.parse_payload()?;
    if payload.not_before.is_some() || payload.not_after.is_some() {
        let detail =
            "'notBefore' and 'notAfter' are not supported: the role determines the validity period";
        return Err(AcmeProblem::new(AcmeProblemType::Malformed, detail).into());
    }
    if payload.identifiers.is_empty() || payload.identifiers.len() > MAX_IDENTIFIERS {
        let detail = format!("an order must have 1 to {MAX_IDENTIFIERS} identifiers");
        return Err(AcmeProblem::new(AcmeProblemType::Malformed, detail).into());
    }

    let role = effective_role(cx, directory).await?;
    let origin = PkiMountOrigin::load(cx).await?;
    for identifier in &mut payload.identifiers {
        identifier.value = identifier.value.to_ascii_lowercase();
        identifier.validate(&role, origin)?;
    }

    let expires = now_secs(cx) + ORDER_TTL_SECS;
    let mut authorizations = Vec::new();
    for identifier in &payload.identifiers {
        let id = random::uuid().map_err(Failure::from)?;
        let authorization = identifier.new_authorization(expires)?;
        cx.store.put(
            &order_or_authorization_path(&account_id, &id),
            &authorization,
        )?;
        authorizations.push(id);
    }

    let order = AcmeOrder {
        identifiers: payload.identifiers,
        authorizations,
        expires,
        serial: None,
        issuer: String::new(),
        not_after: None,
    };
    let id = random::uuid().map_err(Failure::from)?;
    cx.store
        .put(&order_or_authorization_path(&account_id, &id), &order)?;
    tidy_index::add_order(cx, &account_id, &id, &order)?;
    order_response(cx, directory, 201, (&account_id, &id), &order).await
}

impl AcmeIdentifier {
    /// Checks the syntax of the identifier, and that the role allows it.
    fn validate(&self, role: &PkiRole, origin: PkiMountOrigin) -> Result<(), AcmeProblem> {
        // An ACME client has no token, and so no display name.
        let display_name = "";
        let rules = RoleNameRules {
            role,
            display_name,
            origin,
        };
        let mut names = asn1::SubjectAltNames::default();
        match self.kind.as_str() {
            "dns" if is_hostname(&self.value) && !self.value.ends_with('.') => {
                names.dns.push(self.value.clone());
            }
            "ip" => match self.value.parse() {
                Ok(ip) => names.ips.push(ip),
                Err(_) => {
                    return Err(AcmeProblem::new(
                        AcmeProblemType::Malformed,
                        "the identifier is not a valid IP address",
                    ));
                }
            },
            "dns" => {
                return Err(AcmeProblem::new(
                    AcmeProblemType::RejectedIdentifier,
                    "the identifier is not a valid DNS name",
                ));
            }
            _ => {
                let detail = "the identifier type must be dns or ip";
                return Err(AcmeProblem::new(
                    AcmeProblemType::UnsupportedIdentifier,
                    detail,
                ));
            }
        }

        rules.check_alt_names(&names, "the API").map_err(|detail| {
            AcmeProblem::new(AcmeProblemType::RejectedIdentifier, detail.to_string())
        })
    }

    fn new_authorization(&self, expires: i64) -> Result<AcmeAuthorization, Failure> {
        let (name, wildcard) = match self.value.strip_prefix("*.") {
            Some(name) => (name, true),
            None => (self.value.as_str(), false),
        };
        let challenge_types: &[&str] = match (self.kind.as_str(), wildcard) {
            ("ip", _) => &["http-01", "tls-alpn-01"],
            (_, true) => &["dns-01"],
            (_, false) => &["http-01", "dns-01", "tls-alpn-01"],
        };

        let mut challenges = Vec::new();
        for challenge_type in challenge_types {
            challenges.push(AcmeChallenge {
                kind: (*challenge_type).to_owned(),
                token: encode_base64url(&*random::bytes(32)?),
                status: "pending".to_owned(),
                validated_ms: 0,
                error: None,
            });
        }

        Ok(AcmeAuthorization {
            identifier: Self {
                kind: self.kind.clone(),
                value: name.to_owned(),
            },
            wildcard,
            status: "pending".to_owned(),
            expires,
            challenges,
        })
    }
}

async fn load_order_in_path(
    cx: Cx<'_>,
    account_id: &str,
) -> Result<(String, AcmeOrder), AcmeError> {
    let id = id_in_path(cx).to_owned();
    let order = cx
        .store
        .get::<AcmeOrder>(&order_or_authorization_path(account_id, &id))
        .await?;
    let order = order.ok_or_else(|| {
        AcmeProblem::new(AcmeProblemType::Malformed, "the account has no such order")
    })?;
    Ok((id, order))
}

/// Handles `acme/order/{order_id}`.
pub(crate) async fn read_order(cx: Cx<'_>, jws: AcmeJws) -> Result<Response, Failure> {
    to_acme_response(cx, try_read_order(cx, &jws).await).await
}

async fn try_read_order(cx: Cx<'_>, jws: &AcmeJws) -> AcmeResult {
    let (request, account_id, account) = authenticate_by_account(cx, jws).await?;
    let (id, order) = load_order_in_path(cx, &account_id).await?;
    let directory = &request.directory;
    let is_processing =
        challenges::validate_order(cx, directory, (&account_id, &account), &order).await?;
    let response = order_response(cx, directory, 200, (&account_id, &id), &order).await?;
    Ok(challenges::with_retry_after(response, is_processing))
}

/// Handles `acme/orders`.
pub(crate) async fn list_orders(cx: Cx<'_>, jws: AcmeJws) -> Result<Response, Failure> {
    to_acme_response(cx, try_list_orders(cx, &jws).await).await
}

async fn try_list_orders(cx: Cx<'_>, jws: &AcmeJws) -> AcmeResult {
    let (request, account_id, _) = authenticate_by_account(cx, jws).await?;
    let ids = cx.store.names::<AcmeOrder>(&account_id).await?;
    let orders = ids
        .iter()
        .map(|id| request.directory.url(&format!("order/{id}")));
    json_response(200, &json!({ "orders": orders.collect::<Vec<_>>() }))
}

/// Handles `acme/authorization/{auth_id}`.
pub(crate) async fn update_authorization(cx: Cx<'_>, jws: AcmeJws) -> Result<Response, Failure> {
    to_acme_response(cx, try_update_authorization(cx, &jws).await).await
}

#[derive(Deserialize)]
struct AcmeAuthorizationPayload {
    #[serde(default)]
    status: String,
}

async fn try_update_authorization(cx: Cx<'_>, jws: &AcmeJws) -> AcmeResult {
    let (request, account_id, account) = authenticate_by_account(cx, jws).await?;
    let id = id_in_path(cx);
    let (authorization_path, mut authorization) = load_authorization(cx, &account_id, id).await?;
    let payload: AcmeAuthorizationPayload = request.parse_payload()?;
    if payload.status == "deactivated" {
        authorization.status = payload.status;
        cx.store.put(&authorization_path, &authorization)?;
    }

    let directory = &request.directory;
    challenges::validate_challenges(
        cx,
        directory,
        &account,
        &authorization_path,
        &mut authorization,
    )
    .await?;

    let challenges = authorization.challenges.iter();
    let challenges = challenges.map(|challenge| challenge.to_json(directory, id));
    let mut body = json!({
        "identifier": authorization.identifier,
        "status": authorization.status,
        "expires": time::secs_to_rfc3339(authorization.expires),
        "challenges": challenges.collect::<Vec<_>>(),
    });
    if authorization.wildcard
        && let Value::Object(fields) = &mut body
    {
        fields.insert("wildcard".to_owned(), true.into());
    }
    let is_processing = authorization.is_processing(cx);
    Ok(challenges::with_retry_after(
        json_response(200, &body)?,
        is_processing,
    ))
}

/// Handles `acme/order/{order_id}/finalize`.
pub(crate) async fn finalize_order(cx: Cx<'_>, jws: AcmeJws) -> Result<Response, Failure> {
    to_acme_response(cx, try_finalize_order(cx, &jws).await).await
}

#[derive(Deserialize)]
struct AcmeFinalizePayload {
    csr: String,
}

async fn try_finalize_order(cx: Cx<'_>, jws: &AcmeJws) -> AcmeResult {
    let (request, account_id, account_record) = authenticate_by_account(cx, jws).await?;
    let directory = &request.directory;
    let (id, mut order) = load_order_in_path(cx, &account_id).await?;
    let status = order_status(cx, &account_id, &order).await?;
    if status != "ready" {
        let detail = format!("the order is {status}, not ready");
        return Err(AcmeProblem::new(AcmeProblemType::OrderNotReady, detail).into());
    }

    let payload: AcmeFinalizePayload = request.parse_payload()?;
    let der = decode_base64url(&payload.csr)?;
    let bad_csr = |detail: &Failure| {
        AcmeError::from(AcmeProblem::new(
            AcmeProblemType::BadCsr,
            detail.to_string(),
        ))
    };
    let to_acme_error = |failure: Failure| {
        if matches!(failure, Failure::BadRequest(_)) {
            bad_csr(&failure)
        } else {
            AcmeError::Failure(failure)
        }
    };
    let csr = VerifiedCsr::parse_and_verify(&der).map_err(to_acme_error)?;
    order
        .check_csr_names(&csr)
        .map_err(|detail| bad_csr(&detail))?;
    // RFC 8555 §11.1 forbids a certificate for the account key.
    if account_record.key.matches_spki(csr.public_key()) {
        let detail = "the certificate's public key must not be the account key";
        return Err(AcmeProblem::new(AcmeProblemType::BadCsr, detail).into());
    }

    let role = effective_role(cx, directory).await?;
    check_csr_key(&role, &csr).map_err(to_acme_error)?;
    let signer = SigningIssuer::load(cx, &role.issuer_ref, "issuing-certificates").await?;
    let issuer = x509::parse_certificate(&signer.certificate_der)?;
    // Truncate instead of failing: an issuer that expires too soon is a problem for the operator,
    // not for the ACME client. `sign_and_store` still fails if the issuer has `always_enforce_err`.
    let behavior = LeafNotAfterBehavior::Truncate;
    let no_fields = RequestedCertificateFields::default();
    let mut template =
        CertificateTemplate::build(cx, &role, &no_fields, Some(&csr), Some(&issuer), behavior)
            .await
            .map_err(to_acme_error)?;
    // A role's `not_after` overrides its TTLs, so the ACME `max_ttl` is applied again.
    let max_not_after = now_secs(cx).saturating_add_unsigned(directory.config.max_ttl.0);
    template.not_after = template.not_after.min(max_not_after);
    order.not_after = some_from_feature_level_2(cx, template.not_after);
    let not_after = template.not_after;

    let draft = CertificateDraft {
        role: &role,
        signer: &signer,
        template,
        public_key_der: csr.public_key().raw,
        extra_extensions: Vec::new(),
        subject_override: None,
    };
    let (serial, _) = draft.sign_and_store(cx).await?;

    let owner = AcmeCertificateOwner {
        account: account_id.clone(),
    };
    cx.store.put(&serial, &owner)?;
    tidy_index::mark_issued(cx, &account_id, &id, &order, not_after);
    order.serial = Some(serial);
    order.issuer.clone_from(&signer.id);
    cx.store
        .put(&order_or_authorization_path(&account_id, &id), &order)?;
    order_response(cx, directory, 200, (&account_id, &id), &order).await
}

impl AcmeOrder {
    /// Checks that the CSR's common name and SANs are exactly the identifiers of the order.
    fn check_csr_names(&self, csr: &VerifiedCsr<'_>) -> Result<(), Failure> {
        let names = csr.sans()?;
        if !names.emails.is_empty() || !names.uris.is_empty() || !names.other_names.is_empty() {
            return Err(Failure::bad_request(
                "the CSR may only contain DNS and IP SANs",
            ));
        }

        let to_identifier = |kind: &str, value: String| (kind.to_owned(), value);
        let common_name =
            x509::first_attribute(csr.subject(), asn1::COMMON_NAME).filter(|name| !name.is_empty());
        let common_name = common_name.map(|name| match name.parse::<std::net::IpAddr>() {
            Ok(ip) => to_identifier("ip", ip.to_string()),
            Err(_) => to_identifier("dns", name.to_ascii_lowercase()),
        });
        let dns = names
            .dns
            .iter()
            .map(|name| to_identifier("dns", name.to_ascii_lowercase()));
        let ips = names
            .ips
            .iter()
            .map(|ip| to_identifier("ip", ip.to_string()));
        let mut csr_identifiers: Vec<_> = dns.chain(ips).chain(common_name).collect();

        let mut order_identifiers: Vec<_> = self
            .identifiers
            .iter()
            .map(
                |identifier| match identifier.value.parse::<std::net::IpAddr>() {
                    Ok(ip) => to_identifier(&identifier.kind, ip.to_string()),
                    Err(_) => to_identifier(&identifier.kind, identifier.value.clone()),
                },
            )
            .collect();

        for names in [&mut csr_identifiers, &mut order_identifiers] {
            names.sort_unstable();
            names.dedup();
        }
        if csr_identifiers == order_identifiers {
            return Ok(());
        }
        Err(Failure::bad_request(
            "the names in the CSR do not match the identifiers of the order",
        ))
    }
}

/// Handles `acme/order/{order_id}/cert`.
pub(crate) async fn download_certificate(cx: Cx<'_>, jws: AcmeJws) -> Result<Response, Failure> {
    to_acme_response(cx, try_download_certificate(cx, &jws).await).await
}

async fn try_download_certificate(cx: Cx<'_>, jws: &AcmeJws) -> AcmeResult {
    let (_, account_id, _) = authenticate_by_account(cx, jws).await?;
    let (_, order) = load_order_in_path(cx, &account_id).await?;
    let Some(serial) = &order.serial else {
        let detail = "the order has no certificate yet";
        return Err(AcmeProblem::new(AcmeProblemType::OrderNotReady, detail).into());
    };
    let der = cert_store::get(cx, serial).await?;
    let der = der.ok_or_else(|| {
        AcmeProblem::new(
            AcmeProblemType::Malformed,
            "the certificate has expired and is no longer stored",
        )
    })?;

    let mut pem_chain = x509::encode_pem("CERTIFICATE", &der);
    if let Some(issuer) = cx.store.get::<PkiIssuer>(&order.issuer).await? {
        pem_chain.push_str(&chain_pem(cx, &issuer).await?.concat());
    }
    Ok(Response {
        status: Some(200),
        envelope: Envelope::Raw("application/pem-certificate-chain"),
        data: Some(Zeroizing::new(pem_chain.into_bytes())),
        ..Response::default()
    })
}

/// Handles `acme/revoke-cert`.
pub(crate) async fn revoke_certificate(cx: Cx<'_>, jws: AcmeJws) -> Result<Response, Failure> {
    to_acme_response(cx, try_revoke_certificate(cx, &jws).await).await
}

#[derive(Deserialize)]
struct AcmeRevokePayload {
    certificate: String,
}

async fn try_revoke_certificate(cx: Cx<'_>, jws: &AcmeJws) -> AcmeResult {
    let is_by_account = jws.unverified_header()?.kid.is_some();
    let unauthorized = || {
        AcmeProblem::new(
            AcmeProblemType::Unauthorized,
            "the request is not signed by the account that ordered the certificate, or by the \
             certificate's key",
        )
    };
    let der = if is_by_account {
        let (request, account_id, _) = authenticate_by_account(cx, jws).await?;
        let der = decode_base64url(&request.parse_payload::<AcmeRevokePayload>()?.certificate)?;
        let serial = serial_from_der(&der)?;
        let owner = cx.store.get::<AcmeCertificateOwner>(&serial).await?;
        if owner.is_none_or(|owner| owner.account != account_id) {
            return Err(unauthorized().into());
        }
        der
    } else {
        let (request, key) = authenticate_by_jwk(cx, jws).await?;
        let der = decode_base64url(&request.parse_payload::<AcmeRevokePayload>()?.certificate)?;
        if !key.matches_spki(x509::parse_certificate(&der)?.public_key()) {
            return Err(unauthorized().into());
        }
        der
    };

    let serial = serial_from_der(&der)?;
    // A certificate that has a stored serial number but different content was not issued by this
    // mount.
    if cert_store::get(cx, &serial).await?.as_ref() != Some(&der) {
        return Err(AcmeProblem::new(AcmeProblemType::Malformed, "no such certificate").into());
    }
    if cx
        .store
        .get::<CertificateRevocation>(&serial)
        .await?
        .is_some()
    {
        return Err(AcmeProblem::new(
            AcmeProblemType::AlreadyRevoked,
            "the certificate is already revoked",
        )
        .into());
    }

    revocation::revoke_and_commit(cx, &serial, &der).await?;
    Ok(Response {
        status: Some(200),
        ..Response::default()
    })
}

fn serial_from_der(der: &[u8]) -> Result<String, Failure> {
    let certificate: X509Certificate<'_> = x509::parse_certificate(der)?;
    Ok(x509::serial_number(&certificate))
}
