//! Logins of pods.

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;
use strongroom_kit::{
    Alias, Cx, Failure, Grant, Secret, TokenSettings, addresses, fields::Texts, glob,
};

use super::{
    config::Settings,
    review::{Account, Api},
    role,
    selector::Selector,
};
use crate::jose::{
    Algorithm, Token, compact, key_of_pem,
    validity::{self, Expected},
};

/// Credentials for a Kubernetes login.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Login {
    /// Name of the role to log in with.
    role: String,
    /// The Kubernetes service account token.
    jwt: Secret,
}

fn refused(why: &str) -> Failure {
    Failure::DeniedBecause(why.to_owned())
}

/// Anybody can log in, so the cause goes to the log.
fn unavailable() -> Failure {
    Failure::Away("the Kubernetes API is unavailable".to_owned())
}

pub(super) async fn login(cx: Cx<'_>, Login { role, jwt }: Login) -> Result<Grant, Failure> {
    if role.is_empty() {
        return Err(Failure::bad("missing role"));
    }
    let jwt = compact(jwt.reveal());
    if jwt.is_empty() {
        return Err(Failure::bad("missing jwt"));
    }
    let unknown = || Failure::BadRequest(format!("invalid role name {role:?}"));
    let settings = role::find(cx, &role).await?.ok_or_else(unknown)?;
    if !addresses::admit(&settings.token_bound_cidrs, cx.request.client) {
        return Err(Failure::Denied);
    }
    let config: Option<Settings> = cx.store.get("").await?;
    let config = config.ok_or_else(|| Failure::bad("could not load backend configuration"))?;
    let claims = claims(cx, &config, &settings, &jwt)?;
    let says = account(&claims).ok_or_else(|| Failure::bad("could not parse UID from claims"))?;
    if !glob::any_matches(&settings.bound_service_account_names, &says.name) {
        return Err(refused("service account name not authorized"));
    }
    let api = Api {
        host: &config.kubernetes_host,
        trust: config.trust().await.map_err(Failure::Unavailable)?,
        bearer: config.bearer(&jwt).await,
    };
    check_namespace(&api, &settings, &says.namespace).await?;
    let wanted = match settings.audience.as_str() {
        "" => validity::audiences(&claims),
        audience => vec![audience],
    };
    let is = match api.review(&jwt, &wanted).await {
        Ok(account) => account,
        Err(error) => {
            tracing::warn!(%error, "the TokenReview request for a service account failed");
            return Err(if error.is_denied() {
                Failure::Denied
            } else {
                unavailable()
            });
        }
    };
    if is.as_ref().as_ref() != Some(&says) {
        return Err(Failure::Denied);
    }
    let annotations = match config.use_annotations_as_alias_metadata {
        true => annotations(&api, &says).await?,
        false => Texts::new(),
    };
    grant(role, &settings, says, &claims, annotations)
}

/// The alias metadata that the annotations of a reviewed service account ask for.
async fn annotations(api: &Api<'_>, account: &Account) -> Result<Texts, Failure> {
    let path = [&account.namespace, "/serviceaccounts/", &account.name].concat();
    let found = api.metadata(&path).await.map_err(|error| {
        tracing::warn!(%error, "the annotations of a service account cannot be read");
        Failure::Away("failed to get service account".to_owned())
    })?;
    let annotations = found.annotations.iter().filter_map(|(name, value)| {
        let key = name.strip_prefix("vault.hashicorp.com/alias-metadata-")?;
        Some((key.to_owned(), value.clone()))
    });
    Ok(annotations.collect())
}

/// What the token says; signed by one of the cluster's keys, if they are known.
fn claims(
    cx: Cx<'_>,
    config: &Settings,
    role: &role::Settings,
    jwt: &str,
) -> Result<Value, Failure> {
    let token = Token::parse(jwt).map_err(|_| Failure::Denied)?;
    if matches!(
        token.algorithm,
        Algorithm::Ps256 | Algorithm::Ps384 | Algorithm::Ps512 | Algorithm::EdDsa
    ) {
        return Err(refused(
            "invalid algorithm (alg) header parameter: token signed with unexpected algorithm",
        ));
    }
    let claims = if config.pem_keys.is_empty() {
        token.unverified()
    } else {
        let keys: Vec<_> = config
            .pem_keys
            .iter()
            .filter_map(|pem| key_of_pem(pem))
            .collect();
        token.verified_by(&keys)
    };
    let claims = claims.ok_or(Failure::Denied)?;
    let audience = [role.audience.clone()];
    let expected = Expected {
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
        may_be_undated: true,
        ..Expected::default()
    };
    validity::check(&claims, expected, cx.now()).map_err(refused)?;
    Ok(claims)
}

/// Whose the token says to be. Tokens of Kubernetes before 1.21 say it elsewhere.
fn account(claims: &Value) -> Option<Account> {
    let text = |value: Option<&Value>| value?.as_str().map(str::to_owned);
    let old = |name: &str| text(claims.get(["kubernetes.io/serviceaccount/", name].concat()));
    let account = match claims.get("kubernetes.io") {
        Some(new) => Account {
            namespace: text(new.get("namespace"))?,
            name: text(new.pointer("/serviceaccount/name"))?,
            uid: text(new.pointer("/serviceaccount/uid"))?,
        },
        None => Account {
            namespace: old("namespace")?,
            name: old("service-account.name")?,
            uid: old("service-account.uid")?,
        },
    };
    Some(account).filter(|account| !account.uid.is_empty())
}

async fn check_namespace(
    api: &Api<'_>,
    role: &role::Settings,
    namespace: &str,
) -> Result<(), Failure> {
    if glob::any_matches(&role.bound_service_account_namespaces, namespace) {
        return Ok(());
    }
    let not = || refused("namespace not authorized");
    let selector = &role.bound_service_account_namespace_selector;
    let selector = Selector::parse(selector).ok_or_else(not)?;
    // It stands in a path, and the token may be anybody's.
    let is_name = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if namespace.is_empty() || !namespace.bytes().all(is_name) {
        return Err(not());
    }
    match api.metadata(namespace).await {
        Ok(found) if selector.selects(&found.labels) => Ok(()),
        Ok(_) => Err(not()),
        Err(error) => {
            tracing::warn!(%error, "the labels of a namespace cannot be read");
            Err(if error.is_denied() || error.is_not_found() {
                not()
            } else {
                unavailable()
            })
        }
    }
}

fn grant(
    role: String,
    settings: &role::Settings,
    account: Account,
    claims: &Value,
    mut annotations: Texts,
) -> Result<Grant, Failure> {
    let Account {
        namespace,
        name,
        uid,
    } = account;
    let alias = match settings.alias_name_source.as_str() {
        "serviceaccount_name" => [&namespace, "/", &name].concat(),
        _ => uid.clone(),
    };
    let secret = claims.get("kubernetes.io/serviceaccount/secret.name");
    let secret = secret.and_then(Value::as_str).unwrap_or_default();
    let display_name = [&namespace, "-", &name].concat();
    let mut metadata = Texts::from([
        ("service_account_name".to_owned(), name),
        ("service_account_namespace".to_owned(), namespace),
        ("service_account_secret_name".to_owned(), secret.to_owned()),
        ("service_account_uid".to_owned(), uid),
    ]);
    if let Some(key) = metadata.keys().find(|key| annotations.contains_key(*key)) {
        return Err(Failure::BadRequest(format!(
            "an annotation of the service account sets the reserved alias metadata key {key:?}"
        )));
    }
    annotations.extend(metadata.clone());
    let alias = Alias {
        name: alias,
        metadata: annotations,
    };
    metadata.insert("role".to_owned(), role.clone());
    Ok(Grant {
        display_name,
        alias: Some(alias),
        metadata,
        token: settings.token_settings(),
        internal: Texts::from([("role".to_owned(), role)]),
        ..Grant::default()
    })
}

/// Whose login it would be.
pub(super) async fn role_name(cx: Cx<'_>, Login { role, .. }: Login) -> Result<String, Failure> {
    let found = role::find(cx, &role).await?;
    Ok(found.map_or_else(String::new, |_| role))
}

/// What a login has kept.
#[derive(Deserialize, JsonSchema)]
pub(super) struct Renewal {
    role: String,
}

/// A token lives on as its role says now.
pub(super) async fn renew(cx: Cx<'_>, Renewal { role }: Renewal) -> Result<TokenSettings, Failure> {
    let gone = || Failure::BadRequest(format!("role {role} does not exist during renewal"));
    let settings = role::find(cx, &role).await?.ok_or_else(gone)?;
    Ok(settings.token_settings())
}
