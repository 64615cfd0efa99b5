//! Logins: who has signed a token, and what it therefore proves.

use serde_json::Value;
use strongroom_kit::{
    Alias, Cx, Failure, Grant,
    case::Case as _,
    elsewhere,
    fields::Texts,
    remote::{Call, Retry, Trust},
    table::is_name,
};

use super::{Role, Settings, lookup::Google, workload::Workload};
use crate::{
    check::require,
    cloud::{self, Bounds as _, Login, claim},
    jose::{
        Key, Token,
        keys::Source,
        keys_of_set,
        validity::{self, Expected, Leeways},
    },
    metadata::texts,
};

const GOOGLE: [&str; 2] = ["https://accounts.google.com", "accounts.google.com"];
/// Seconds that a client's clock may be ahead.
const SKEW: u64 = 60;

impl Workload {
    fn metadata(&self, name: &str, role: &Role) -> Texts {
        texts([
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

pub(super) async fn login(cx: Cx<'_>, Login { role: name, jwt }: Login) -> Result<Grant, Failure> {
    let role: Role = cloud::role(cx, &name).await?;
    let settings: Settings = cx.store.get("").await?.unwrap_or_default();
    let token = Token::parse(jwt.reveal()).map_err(|why| Failure::BadRequest(why.to_string()))?;
    let says = token.unverified().unwrap_or_default();
    // Vault's CLI sends neither `nbf` nor `iat`. Such a token is valid until `exp`, which `max_jwt_exp` limits.
    let expected = Expected {
        leeways: Leeways {
            not_before: i64::MAX,
            ..Leeways::default()
        },
        ..Expected::default()
    };
    validity::check(&says, expected, cx.now()).map_err(Failure::bad)?;
    let end = format!("/vault/{name}");
    let is_for_role = |audience: &&str| format!("/{audience}").ends_with(&end);
    require(
        validity::audiences(&says).iter().any(is_for_role),
        "the audience (aud) must end in vault/ and the name of the role",
    )?;
    let mut who = if GOOGLE.contains(&claim(&says, "/iss")) {
        signed_by_google(&settings, &token).await?
    } else {
        let latest = role.max_jwt_exp.0.saturating_add(cx.now() + SKEW);
        let expires = says.get("exp").and_then(Value::as_u64);
        require(
            expires.is_some_and(|expires| expires <= latest),
            "the token must expire (exp) within the role's max_jwt_exp",
        )?;
        signed_by_account(&settings, &role, &token, claim(&says, "/sub")).await?
    };
    let group_aliases = elsewhere(Box::pin(look_up(cx, &settings, &role, &mut who))).await?;
    let grant = cloud::grant(cx, &name, &role, &who)?;
    let (alias, wanted, display_name) = if role.is_for_instances() {
        (
            &settings.gce_alias,
            &settings.gce_metadata,
            &who.instance_name,
        )
    } else {
        (&settings.iam_alias, &settings.iam_metadata, &who.email)
    };
    let alias = match alias.as_str() {
        "instance_id" => format!("gce-{}", who.instance_id),
        "unique_id" => who.account_id.clone(),
        _ => role.role_id.clone(),
    };
    require(
        !alias.is_empty(),
        "iam_alias=unique_id requires an identity token signed by Google",
    )?;
    let metadata = cloud::chosen(who.metadata(&name, &role), wanted);
    Ok(Grant {
        display_name: display_name.clone(),
        alias: Some(Alias {
            name: alias,
            metadata: metadata.clone(),
        }),
        group_aliases,
        metadata,
        ..grant
    })
}

/// Adds to `who` what the role needs from Google's APIs, and returns the group aliases.
async fn look_up(
    cx: Cx<'_>,
    settings: &Settings,
    role: &Role,
    who: &mut Workload,
) -> Result<Vec<String>, Failure> {
    if !role.needs_instance() && !role.add_group_aliases {
        return Ok(Vec::new());
    }
    role.admit_token(who)?;
    role.check_level(cx).map_err(Failure::bad)?;
    let google = Google::of(cx, settings).await?;
    if role.needs_instance() {
        google.describe_instance(role, who).await?;
        role.admit(who)?;
    }
    if !role.add_group_aliases {
        return Ok(Vec::new());
    }
    google.group_aliases(role, who).await
}

/// The address of a service account; it can stand in a URL's path.
fn is_account(email: &str) -> bool {
    let (name, domain) = email.split_once('@').unwrap_or_default();
    email.len() <= 254
        && is_name(name)
        && is_name(domain)
        && domain.ends_with(".gserviceaccount.com")
}

async fn signed_by_google(settings: &Settings, token: &Token<'_>) -> Result<Workload, Failure> {
    let url = format!("{}/oauth2/v3/certs", settings.api());
    let claims = cloud::verified(&Source::Sets(vec![(&url, Trust::default())]), token).await?;
    let (email, id) = (claim(&claims, "/email"), claim(&claims, "/sub"));
    let is_verified = claims.get("email_verified") == Some(&Value::Bool(true));
    require(
        is_verified && is_account(email) && !id.is_empty(),
        "the token has no verified service account; request it with format=full",
    )?;
    let instance = |name: &str| match claims.pointer(&format!("/google/compute_engine/{name}")) {
        Some(Value::String(text)) => text.clone(),
        Some(Value::Number(number)) => number.to_string(),
        _ => String::new(),
    };
    Ok(Workload {
        email: email.to_owned(),
        account_id: id.to_owned(),
        instance_id: instance("instance_id"),
        zone: instance("zone"),
        instance_name: instance("instance_name"),
        instance_created: instance("instance_creation_timestamp"),
        instance_project: instance("project_id"),
        project_number: instance("project_number"),
        ..Workload::default()
    })
}

async fn signed_by_account(
    settings: &Settings,
    role: &Role,
    token: &Token<'_>,
    email: &str,
) -> Result<Workload, Failure> {
    require(
        is_account(email),
        "the subject (sub) must be the email address of a service account",
    )?;
    let who = Workload {
        email: email.fold_case(),
        ..Workload::default()
    };
    // Before Google is asked on behalf of an unauthenticated client.
    role.admit_token(&who)?;
    let set = account_keys(settings, &who.email).await?;
    require(
        token.verified_by(&set).is_some(),
        "no known key successfully validated the token signature",
    )?;
    Ok(who)
}

/// Not cached: a deleted key stops working at once, and names that clients invent evict nothing.
async fn account_keys(settings: &Settings, email: &str) -> Result<Vec<Key>, Failure> {
    let url = format!("{}/service_accounts/v1/jwk/{email}", settings.api());
    let trust = Trust::default();
    let error = match Call::get(&url, &trust)
        .retrying(Retry::DEFAULT)
        .send()
        .await
    {
        Ok(response) => match response.status {
            200 => match keys_of_set(&response.body) {
                Some(keys) => return Ok(keys),
                None => "the response is not a JWK set".to_owned(),
            },
            400 | 404 => return Err(Failure::bad("the service account does not exist")),
            status => format!("status {status}"),
        },
        Err(error) => error.to_string(),
    };
    tracing::warn!(%error, "fetching the keys of a service account failed");
    Err(Failure::Away(
        crate::jose::keys::VerifyError::Unavailable.to_string(),
    ))
}
