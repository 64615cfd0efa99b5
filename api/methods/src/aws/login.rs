//! Logins of both types, and the renewal of their tokens.

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_cloud::aws::arn::Arn;
use strongroom_kit::{Alias, Cx, Failure, Grant, TokenSettings, record};

use super::{
    Client, Identity,
    account::Account,
    ec2::{self, InstanceRef},
    iam,
    login_request::Login,
    role::{Principal, Role},
    sts,
};
use crate::{
    check::require,
    cloud::{self, Bounds as _},
    metadata::texts,
    policies::are_same_policies,
};

pub(super) async fn login(cx: Cx<'_>, login: Login) -> Result<Grant, Failure> {
    let any = |values: [&str; 3]| values.iter().any(|value| !value.is_empty());
    let is_ec2 = any([
        &login.identity,
        login.pkcs7.reveal(),
        login.signature.reveal(),
    ]);
    let is_iam = any([
        &login.iam_http_request_method,
        &login.iam_request_body,
        &login.iam_request_url,
    ]);
    match (is_ec2, is_iam) {
        (false, false) => Err(Failure::bad("didn't supply required authentication values")),
        (false, true) => Box::pin(iam_login(cx, &login)).await,
        // Some clients always send the method.
        (true, _) if login.iam_request_body.is_empty() && login.iam_request_url.is_empty() => {
            Box::pin(ec2::login(cx, &login)).await
        }
        (true, _) => Err(Failure::bad(
            "supplied auth values for both ec2 and iam auth types",
        )),
    }
}

async fn iam_login(cx: Cx<'_>, login: &Login) -> Result<Grant, Failure> {
    let client: Client = cx.store.get("").await?.unwrap_or_default();
    let (said, user_id) = sts::caller(&client, login).await?;
    let arn =
        Arn::parse(&said).ok_or_else(|| Failure::bad("only IAM users and roles can log in"))?;
    // What follows the colon is the name of a session, which the client has chosen.
    let (id, session) = user_id.split_once(':').unwrap_or((&user_id, ""));
    let name = if login.role.is_empty() {
        arn.name
    } else {
        &login.role
    };
    let role: Role = cloud::role(cx, name).await?;
    let mut who = Principal {
        id: id.to_owned(),
        canonical: arn.canonical(),
        full: (!arn.is_role).then(|| said.clone()),
    };
    if role.needs_path(&who) {
        who.full = Some(full_arn(cx, &arn, id).await?);
    }
    let mut grant = cloud::grant(cx, name, &role, &who)?;
    let mut known = texts([
        ("account_id", arn.account),
        ("auth_type", "iam"),
        ("canonical_arn", &who.canonical),
        ("client_arn", &said),
        ("client_user_id", id),
    ]);
    if role.infers_instance() {
        let instance = InstanceRef {
            account_id: arn.account,
            region: &role.inferred_aws_region,
            id: session,
        };
        ec2::verify(cx, &role, &instance).await?;
        grant.internal.extend(instance.for_renewal());
        known.extend(texts([
            ("inferred_aws_region", instance.region),
            ("inferred_entity_id", instance.id),
            ("inferred_entity_type", &role.inferred_entity_type),
        ]));
    }
    let identity: Identity = cx.store.get("").await?.unwrap_or_default();
    let alias = match identity.iam_alias.as_str() {
        "unique_id" => &who.id,
        "canonical_arn" => &who.canonical,
        "full_arn" => &said,
        _ => &role.role_id,
    };
    let mut metadata = cloud::chosen(known, &identity.iam_metadata);
    let alias = Alias {
        name: alias.clone(),
        metadata: metadata.clone(),
    };
    metadata.insert("role_id".to_owned(), role.role_id);
    Ok(Grant {
        display_name: arn.name.to_owned(),
        alias: Some(alias),
        metadata,
        ..grant
    })
}

/// The ARN, with its path, of the IAM role whose unique ID is `id`.
async fn full_arn(cx: Cx<'_>, arn: &Arn<'_>, id: &str) -> Result<String, Failure> {
    let account = Account::load(cx, arn.account).await?;
    let full = iam::full_arn(cx, &account, arn, id).await;
    full.map_err(|error| error.for_login("the path of the IAM role cannot be looked up"))
}

/// What a login has stored with its token.
#[derive(Deserialize, JsonSchema)]
pub(super) struct AwsRenewal {
    role: String,
    policies: String,
    /// The `Principal` as JSON. Empty after an `ec2` login.
    #[serde(default)]
    client: String,
    /// Empty, as are the next two, unless the login has verified an instance.
    #[serde(default)]
    instance_id: String,
    #[serde(default)]
    account_id: String,
    #[serde(default)]
    region: String,
}

pub(super) async fn renew(cx: Cx<'_>, kept: AwsRenewal) -> Result<TokenSettings, Failure> {
    let role: Role = cloud::role(cx, &kept.role).await?;
    let instance = InstanceRef {
        account_id: &kept.account_id,
        region: &kept.region,
        id: &kept.instance_id,
    };
    let token = if kept.client.is_empty() {
        Box::pin(ec2::renew(cx, &role, &instance)).await?
    } else {
        let unreadable =
            |_| Failure::Internal("the login data stored with the token cannot be read".to_owned());
        let mut who: Principal = record::decode(kept.client.as_bytes()).map_err(unreadable)?;
        // The token was imported, or the role's bounds have changed.
        let canonical = who.canonical.clone();
        if let Some(arn) = Arn::parse(&canonical).filter(|_| role.needs_path(&who)) {
            let full = Box::pin(full_arn(cx, &arn, &who.id)).await?;
            who.full = Some(full);
        }
        role.admit(&who)?;
        if role.infers_instance() {
            require(
                instance.region == role.inferred_aws_region,
                "the token was not issued to an instance in the role's inferred_aws_region, not renewing",
            )?;
            Box::pin(ec2::verify(cx, &role, &instance)).await?;
        }
        role.token()
    };
    require(
        are_same_policies(&token.policies, &kept.policies),
        "policies have changed, not renewing",
    )?;
    Ok(token)
}
