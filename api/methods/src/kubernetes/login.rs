//! Login with a Kubernetes service account token, and token renewal.

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;
use strongroom_external::kubernetes::{KubernetesApi, LabelSelector};
use strongroom_kit::{
    Cx, Failure, LoginAlias, LoginGrant, Secret, TokenSettings, addresses, fields::StringMap, glob,
};

use super::{
    config::KubernetesAuthConfig,
    review::{KubernetesAuthApi, KubernetesServiceAccount},
    role,
};
use crate::jose::{
    JwsAlgorithm, UnverifiedJwt, parse_pem_key, strip_whitespace,
    validity::{self, ExpectedClaims},
};

/// Credentials for a Kubernetes login.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct KubernetesLoginRequest {
    /// Name of the role to log in with.
    role: String,
    /// The Kubernetes service account token.
    jwt: Secret,
}

fn denied(reason: &str) -> Failure {
    Failure::DeniedBecause(reason.to_owned())
}

/// The error for an outage. Logins are unauthenticated, so it omits the cause, which the caller
/// logs.
fn api_unavailable() -> Failure {
    Failure::Away("the Kubernetes API is unavailable".to_owned())
}

pub(super) async fn login(
    cx: Cx<'_>,
    KubernetesLoginRequest { role, jwt }: KubernetesLoginRequest,
) -> Result<LoginGrant, Failure> {
    if role.is_empty() {
        return Err(Failure::bad_request("missing role"));
    }
    let jwt = strip_whitespace(jwt.reveal());
    if jwt.is_empty() {
        return Err(Failure::bad_request("missing jwt"));
    }

    let unknown_role = || Failure::BadRequest(format!("invalid role name {role:?}"));
    let stored_role = role::find_role(cx, &role).await?.ok_or_else(unknown_role)?;
    if !addresses::allows(&stored_role.token_bound_cidrs, cx.request.client) {
        return Err(Failure::Denied);
    }
    let config: Option<KubernetesAuthConfig> = cx.store.get("").await?;
    let config =
        config.ok_or_else(|| Failure::bad_request("could not load backend configuration"))?;

    let claims = validated_claims(cx, &config, &stored_role, &jwt)?;
    let claimed = claimed_service_account(&claims)
        .ok_or_else(|| Failure::bad_request("could not parse UID from claims"))?;
    if !glob::any_matches(&stored_role.bound_service_account_names, &claimed.name) {
        return Err(denied("service account name not authorized"));
    }

    let api = KubernetesAuthApi(KubernetesApi {
        host: config.kubernetes_host.clone(),
        trust: config
            .trust()
            .await
            .map_err(|error| Failure::Unavailable(error.to_string()))?,
        bearer_token: config.reviewer_token(&jwt).await,
    });
    check_namespace(&api, &stored_role, &claimed.namespace).await?;

    let audiences = match stored_role.audience.as_str() {
        "" => validity::audiences(&claims),
        audience => vec![audience],
    };
    let reviewed = match api.review_token(&jwt, &audiences).await {
        Ok(account) => account,
        Err(error) => {
            tracing::warn!(%error, "the TokenReview request for a service account failed");
            return Err(if error.is_denied() {
                Failure::Denied
            } else {
                api_unavailable()
            });
        }
    };
    if reviewed.as_ref().as_ref() != Some(&claimed) {
        return Err(Failure::Denied);
    }

    let annotations = if config.use_annotations_as_alias_metadata {
        fetch_annotation_metadata(&api, &claimed).await?
    } else {
        StringMap::new()
    };
    build_grant(role, &stored_role, claimed, &claims, annotations)
}

/// Fetches the alias metadata from the annotations of a reviewed service account.
async fn fetch_annotation_metadata(
    api: &KubernetesAuthApi,
    account: &KubernetesServiceAccount,
) -> Result<StringMap, Failure> {
    let path = [&account.namespace, "/serviceaccounts/", &account.name].concat();
    let metadata = api.fetch_metadata(&path).await.map_err(|error| {
        tracing::warn!(%error, "the annotations of a service account cannot be read");
        Failure::Away("failed to get service account".to_owned())
    })?;
    let annotations = metadata.annotations.iter().filter_map(|(name, value)| {
        let key = name.strip_prefix("vault.hashicorp.com/alias-metadata-")?;
        Some((key.to_owned(), value.clone()))
    });
    Ok(annotations.collect())
}

/// Validates the token's claims and returns them. The signature is verified here only if `pem_keys`
/// is set; TokenReview checks it in any case.
fn validated_claims(
    cx: Cx<'_>,
    config: &KubernetesAuthConfig,
    role: &role::KubernetesAuthRole,
    jwt: &str,
) -> Result<Value, Failure> {
    let token = UnverifiedJwt::parse(jwt).map_err(|_| Failure::Denied)?;
    if matches!(
        token.algorithm,
        JwsAlgorithm::Ps256 | JwsAlgorithm::Ps384 | JwsAlgorithm::Ps512 | JwsAlgorithm::EdDsa
    ) {
        return Err(denied(
            "invalid algorithm (alg) header parameter: token signed with unexpected algorithm",
        ));
    }

    let claims = if config.pem_keys.is_empty() {
        token.unverified_claims()
    } else {
        let keys: Vec<_> = config
            .pem_keys
            .iter()
            .filter_map(|pem| parse_pem_key(pem))
            .collect();
        token.verify(&keys)
    };
    let claims = claims.ok_or(Failure::Denied)?;

    let audience = [role.audience.clone()];
    let expected = ExpectedClaims {
        issuer: if config.disable_iss_validation {
            ""
        } else {
            &config.issuer
        },
        audiences: if role.audience.is_empty() {
            &[]
        } else {
            &audience
        },
        allows_missing_time_claims: true,
        ..ExpectedClaims::default()
    };
    validity::validate_claims(&claims, expected, cx.now()).map_err(denied)?;
    Ok(claims)
}

/// The service account that the token claims to belong to. Tokens from Kubernetes before 1.21 use
/// other claims.
fn claimed_service_account(claims: &Value) -> Option<KubernetesServiceAccount> {
    let as_string = |value: Option<&Value>| value?.as_str().map(str::to_owned);
    let legacy_claim =
        |name: &str| as_string(claims.get(["kubernetes.io/serviceaccount/", name].concat()));
    let account = match claims.get("kubernetes.io") {
        Some(kubernetes_claims) => KubernetesServiceAccount {
            namespace: as_string(kubernetes_claims.get("namespace"))?,
            name: as_string(kubernetes_claims.pointer("/serviceaccount/name"))?,
            uid: as_string(kubernetes_claims.pointer("/serviceaccount/uid"))?,
        },
        None => KubernetesServiceAccount {
            namespace: legacy_claim("namespace")?,
            name: legacy_claim("service-account.name")?,
            uid: legacy_claim("service-account.uid")?,
        },
    };
    Some(account).filter(|account| !account.uid.is_empty())
}

async fn check_namespace(
    api: &KubernetesAuthApi,
    role: &role::KubernetesAuthRole,
    namespace: &str,
) -> Result<(), Failure> {
    if glob::any_matches(&role.bound_service_account_namespaces, namespace) {
        return Ok(());
    }
    let not_authorized = || denied("namespace not authorized");
    let selector = &role.bound_service_account_namespace_selector;
    let selector = LabelSelector::parse(selector).ok_or_else(not_authorized)?;

    // The namespace becomes part of a URL path, and the token has not been reviewed yet.
    let is_name_byte =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if namespace.is_empty() || !namespace.bytes().all(is_name_byte) {
        return Err(not_authorized());
    }
    match api.fetch_metadata(namespace).await {
        Ok(metadata) if selector.matches(&metadata.labels) => Ok(()),
        Ok(_) => Err(not_authorized()),
        Err(error) => {
            tracing::warn!(%error, "the labels of a namespace cannot be read");
            Err(if error.is_denied() || error.is_not_found() {
                not_authorized()
            } else {
                api_unavailable()
            })
        }
    }
}

fn build_grant(
    role_name: String,
    stored_role: &role::KubernetesAuthRole,
    account: KubernetesServiceAccount,
    claims: &Value,
    mut annotations: StringMap,
) -> Result<LoginGrant, Failure> {
    let KubernetesServiceAccount {
        namespace,
        name,
        uid,
    } = account;
    let alias = match stored_role.alias_name_source.as_str() {
        "serviceaccount_name" => [&namespace, "/", &name].concat(),
        _ => uid.clone(),
    };
    let secret_name = claims.get("kubernetes.io/serviceaccount/secret.name");
    let secret_name = secret_name.and_then(Value::as_str).unwrap_or_default();
    let display_name = [&namespace, "-", &name].concat();

    let mut metadata = StringMap::from([
        ("service_account_name".to_owned(), name),
        ("service_account_namespace".to_owned(), namespace),
        (
            "service_account_secret_name".to_owned(),
            secret_name.to_owned(),
        ),
        ("service_account_uid".to_owned(), uid),
    ]);
    if let Some(key) = metadata.keys().find(|key| annotations.contains_key(*key)) {
        return Err(Failure::BadRequest(format!(
            "an annotation of the service account sets the reserved alias metadata key {key:?}"
        )));
    }

    annotations.extend(metadata.clone());
    let alias = LoginAlias {
        name: alias,
        metadata: annotations,
    };
    metadata.insert("role".to_owned(), role_name.clone());
    Ok(LoginGrant {
        display_name,
        alias: Some(alias),
        metadata,
        token: stored_role.token_settings(),
        internal: StringMap::from([("role".to_owned(), role_name)]),
        ..LoginGrant::default()
    })
}

/// Returns the name of the role that a login request is for, or an empty string if it does not
/// exist.
pub(super) async fn resolve_role_name(
    cx: Cx<'_>,
    KubernetesLoginRequest { role, .. }: KubernetesLoginRequest,
) -> Result<String, Failure> {
    let stored_role = role::find_role(cx, &role).await?;
    Ok(stored_role.map_or_else(String::new, |_| role))
}

/// The data that a login stores with its token for renewals.
#[derive(Deserialize, JsonSchema)]
pub(super) struct KubernetesRenewalData {
    role: String,
}

/// Renews a token with the role's current token settings.
pub(super) async fn renew(
    cx: Cx<'_>,
    KubernetesRenewalData { role }: KubernetesRenewalData,
) -> Result<TokenSettings, Failure> {
    let role_missing = || Failure::BadRequest(format!("role {role} does not exist during renewal"));
    let stored_role = role::find_role(cx, &role).await?.ok_or_else(role_missing)?;
    Ok(stored_role.token_settings())
}
