//! Google Cloud login: verifies a JWT signed by Google or by a service account. The signer
//! determines what the JWT proves.
//!
//! A *workload* is the service account or instance that logs in, and *bounds* are a role's
//! `bound_*` constraints.

use serde_json::Value;
use strongroom_kit::{
    Cx, Failure, LoginAlias, LoginGrant,
    case::Case as _,
    fields::StringMap,
    remote::{OutboundRequest, Retry, ServerTrust},
    table::is_generic_name,
    with_external_timeout,
};

use super::{GcpConfig, GcpRole, lookup::GcpApiClient, workload::GcpWorkload};
use crate::{
    check::require,
    cloud::{self, CloudJwtLoginRequest, CloudRole as _, string_claim},
    jose::{
        JwsVerificationKey, UnverifiedJwt,
        keys::JwtKeySource,
        parse_jwks,
        validity::{self, ExpectedClaims, JwtLeeways},
    },
    metadata::string_map,
};

const GOOGLE_ISSUERS: [&str; 2] = ["https://accounts.google.com", "accounts.google.com"];
/// How far a client's clock may be ahead.
const CLOCK_SKEW_SECONDS: u64 = 60;

impl GcpWorkload {
    fn metadata(&self, name: &str, role: &GcpRole) -> StringMap {
        string_map([
            ("instance_creation_timestamp", &self.instance_created),
            ("instance_id", &self.instance_id),
            ("instance_name", &self.instance_name),
            ("project_id", role.project_of(self)),
            ("project_number", &self.project_number),
            ("role", &name.fold_case()),
            ("service_account_email", &self.email),
            ("service_account_id", &self.account_id),
            ("zone", &self.zone),
        ])
    }
}

pub(super) async fn login(
    cx: Cx<'_>,
    CloudJwtLoginRequest { role: name, jwt }: CloudJwtLoginRequest,
) -> Result<LoginGrant, Failure> {
    let role: GcpRole = cloud::require_role(cx, &name).await?;
    let config: GcpConfig = cx.store.get("").await?.unwrap_or_default();
    let token = UnverifiedJwt::parse(jwt.reveal())
        .map_err(|error| Failure::BadRequest(error.to_string()))?;
    // Times and audience are checked first. The signature, which covers these claims, is verified
    // below, by the keys that `iss` selects.
    let unverified_claims = token.unverified_claims().unwrap_or_default();

    // Vault's CLI sends neither `nbf` nor `iat`. Such a token is valid until `exp`, which
    // `max_jwt_exp` limits.
    let expected = ExpectedClaims {
        leeways: JwtLeeways {
            not_before: i64::MAX,
            ..JwtLeeways::default()
        },
        ..ExpectedClaims::default()
    };
    validity::validate_claims(&unverified_claims, expected, cx.now())
        .map_err(Failure::bad_request)?;

    let audience_suffix = format!("/vault/{name}");
    let is_for_role = |audience: &&str| format!("/{audience}").ends_with(&audience_suffix);
    require(
        validity::audiences(&unverified_claims)
            .iter()
            .any(is_for_role),
        "the audience (aud) must end in vault/ and the name of the role",
    )?;

    let mut workload = if GOOGLE_ISSUERS.contains(&string_claim(&unverified_claims, "/iss")) {
        verify_google_signed(&config, &token).await?
    } else {
        let max_expiry = role
            .max_jwt_exp
            .0
            .saturating_add(cx.now() + CLOCK_SKEW_SECONDS);
        let expires = unverified_claims.get("exp").and_then(Value::as_u64);
        require(
            expires.is_some_and(|expires| expires <= max_expiry),
            "the token must expire (exp) within the role's max_jwt_exp",
        )?;
        verify_account_signed(
            &config,
            &role,
            &token,
            string_claim(&unverified_claims, "/sub"),
        )
        .await?
    };
    let group_aliases = with_external_timeout(Box::pin(look_up_workload(
        cx,
        &config,
        &role,
        &mut workload,
    )))
    .await?;

    let grant = cloud::authorize_login(cx, &name, &role, &workload)?;
    let (alias, metadata_fields, display_name) = if role.is_gce() {
        (
            &config.gce_alias,
            &config.gce_metadata,
            &workload.instance_name,
        )
    } else {
        (&config.iam_alias, &config.iam_metadata, &workload.email)
    };
    let alias = match alias.as_str() {
        "instance_id" => format!("gce-{}", workload.instance_id),
        "unique_id" => workload.account_id.clone(),
        _ => role.role_id.clone(),
    };
    require(
        !alias.is_empty(),
        "iam_alias=unique_id requires an identity token signed by Google",
    )?;

    let metadata = cloud::select_metadata(workload.metadata(&name, &role), metadata_fields);
    Ok(LoginGrant {
        display_name: display_name.clone(),
        alias: Some(LoginAlias {
            name: alias,
            metadata: metadata.clone(),
        }),
        group_aliases,
        metadata,
        ..grant
    })
}

/// Fetches the instance's labels and instance group into `workload`, if the role binds them, and
/// returns the group aliases.
async fn look_up_workload(
    cx: Cx<'_>,
    config: &GcpConfig,
    role: &GcpRole,
    workload: &mut GcpWorkload,
) -> Result<Vec<String>, Failure> {
    if !role.needs_instance_lookup() && !role.add_group_aliases {
        return Ok(Vec::new());
    }
    role.check_bounds_without_lookup(workload)?;
    role.check_feature_level(cx).map_err(Failure::BadRequest)?;
    let google = GcpApiClient::load(cx, config).await?;
    if role.needs_instance_lookup() {
        google.add_labels_and_group(role, workload).await?;
        role.check_bounds(workload)?;
    }
    if !role.add_group_aliases {
        return Ok(Vec::new());
    }
    google.group_aliases(role, workload).await
}

/// Whether `email` is the address of a service account. Such an address is safe in a URL's path.
fn is_service_account_email(email: &str) -> bool {
    let (name, domain) = email.split_once('@').unwrap_or_default();
    email.len() <= 254
        && is_generic_name(name)
        && is_generic_name(domain)
        && domain.ends_with(".gserviceaccount.com")
}

/// Verifies an identity token that Google has signed, which may also describe an instance.
async fn verify_google_signed(
    config: &GcpConfig,
    token: &UnverifiedJwt<'_>,
) -> Result<GcpWorkload, Failure> {
    let url = format!("{}/oauth2/v3/certs", config.api_base_url());
    let claims = cloud::verify_signature(
        &JwtKeySource::JwksUrls(vec![(&url, ServerTrust::default())]),
        token,
    )
    .await?;

    let email = string_claim(&claims, "/email");
    let id = string_claim(&claims, "/sub");
    let is_verified = claims.get("email_verified") == Some(&Value::Bool(true));
    require(
        is_verified && is_service_account_email(email) && !id.is_empty(),
        "the token has no verified service account; request it with format=full",
    )?;

    let instance_claim =
        |name: &str| match claims.pointer(&format!("/google/compute_engine/{name}")) {
            Some(Value::String(text)) => text.clone(),
            Some(Value::Number(number)) => number.to_string(),
            _ => String::new(),
        };
    Ok(GcpWorkload {
        email: email.to_owned(),
        account_id: id.to_owned(),
        instance_id: instance_claim("instance_id"),
        zone: instance_claim("zone"),
        instance_name: instance_claim("instance_name"),
        instance_created: instance_claim("instance_creation_timestamp"),
        instance_project: instance_claim("project_id"),
        project_number: instance_claim("project_number"),
        ..GcpWorkload::default()
    })
}

/// Verifies a JWT that the service account `email` has signed with one of its own keys.
async fn verify_account_signed(
    config: &GcpConfig,
    role: &GcpRole,
    token: &UnverifiedJwt<'_>,
    email: &str,
) -> Result<GcpWorkload, Failure> {
    require(
        is_service_account_email(email),
        "the subject (sub) must be the email address of a service account",
    )?;
    let workload = GcpWorkload {
        email: email.fold_case(),
        ..GcpWorkload::default()
    };
    // Check the role's constraints before querying Google on behalf of an unauthenticated client.
    role.check_bounds_without_lookup(&workload)?;
    let keys = fetch_account_keys(config, &workload.email).await?;
    require(
        token.verify(&keys).is_some(),
        "no known key successfully validated the token signature",
    )?;
    Ok(workload)
}

/// Fetches a service account's public keys. They are not cached, so that a deleted key stops
/// working at once and a client cannot flood a cache with invented account names.
async fn fetch_account_keys(
    config: &GcpConfig,
    email: &str,
) -> Result<Vec<JwsVerificationKey>, Failure> {
    let url = format!("{}/service_accounts/v1/jwk/{email}", config.api_base_url());
    let trust = ServerTrust::default();
    let error = match OutboundRequest::get(&url, &trust)
        .with_retry(Retry::DEFAULT)
        .send()
        .await
    {
        Ok(response) => match response.status {
            200 => match parse_jwks(&response.body) {
                Some(keys) => return Ok(keys),
                None => "the response is not a JWK set".to_owned(),
            },
            400 | 404 => return Err(Failure::bad_request("the service account does not exist")),
            status => format!("status {status}"),
        },
        Err(error) => error.to_string(),
    };

    tracing::warn!(%error, "fetching the keys of a service account failed");
    Err(Failure::Away(
        crate::jose::keys::JwtSignatureError::Unavailable.to_string(),
    ))
}
