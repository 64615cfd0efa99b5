//! Handles `iam` and `ec2` logins, and renews their tokens.

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_cloud::aws::arn::IamArn;
use strongroom_kit::{Cx, Failure, LoginAlias, LoginGrant, TokenSettings, record};

use super::{
    AwsClientConfig, AwsIdentityConfig,
    account::AwsAccount,
    ec2::{self, InstanceRef},
    iam,
    login_request::AwsLoginRequest,
    role::{AwsAuthRole, IamPrincipal},
    sts,
};
use crate::{
    check::require,
    cloud::{self, CloudRole as _},
    metadata::string_map,
    policies::are_same_policies,
};

pub(super) async fn login(cx: Cx<'_>, params: AwsLoginRequest) -> Result<LoginGrant, Failure> {
    let is_any_set = |values: [&str; 3]| values.iter().any(|value| !value.is_empty());
    let is_ec2 = is_any_set([
        &params.identity,
        params.pkcs7.reveal(),
        params.signature.reveal(),
    ]);
    let is_iam = is_any_set([
        &params.iam_http_request_method,
        &params.iam_request_body,
        &params.iam_request_url,
    ]);

    match (is_ec2, is_iam) {
        (false, false) => Err(Failure::bad_request(
            "didn't supply required authentication values",
        )),
        (false, true) => Box::pin(iam_login(cx, &params)).await,
        // Some clients send `iam_http_request_method` even for an `ec2` login.
        (true, _) if params.iam_request_body.is_empty() && params.iam_request_url.is_empty() => {
            Box::pin(ec2::login(cx, &params)).await
        }
        (true, _) => Err(Failure::bad_request(
            "supplied auth values for both ec2 and iam auth types",
        )),
    }
}

async fn iam_login(cx: Cx<'_>, params: &AwsLoginRequest) -> Result<LoginGrant, Failure> {
    let config: AwsClientConfig = cx.store.get("").await?.unwrap_or_default();
    let (caller_arn, user_id) = sts::get_caller_identity(&config, params).await?;
    let arn = IamArn::parse(&caller_arn)
        .ok_or_else(|| Failure::bad_request("only IAM users and roles can log in"))?;
    // The part after the colon is the session name, which the client chooses.
    let (unique_id, session_name) = user_id.split_once(':').unwrap_or((&user_id, ""));

    let role_name = if params.role.is_empty() {
        arn.name
    } else {
        &params.role
    };
    let role: AwsAuthRole = cloud::require_role(cx, role_name).await?;
    let mut principal = IamPrincipal {
        id: unique_id.to_owned(),
        canonical_arn: arn.canonical(),
        full_arn: if arn.is_role {
            None
        } else {
            Some(caller_arn.clone())
        },
    };
    if role.needs_full_arn(&principal) {
        principal.full_arn = Some(resolve_full_arn(cx, &arn, unique_id).await?);
    }
    let mut grant = cloud::authorize_login(cx, role_name, &role, &principal)?;

    let mut available_metadata = string_map([
        ("account_id", arn.account),
        ("auth_type", "iam"),
        ("canonical_arn", &principal.canonical_arn),
        ("client_arn", &caller_arn),
        ("client_user_id", unique_id),
    ]);
    // With `inferred_entity_type`, the session name is taken as the ID of an EC2 instance.
    if role.infers_instance() {
        let instance = InstanceRef {
            account_id: arn.account,
            region: &role.inferred_aws_region,
            id: session_name,
        };
        ec2::verify_instance(cx, &role, &instance).await?;
        grant.internal.extend(instance.renewal_fields());
        available_metadata.extend(string_map([
            ("inferred_aws_region", instance.region),
            ("inferred_entity_id", instance.id),
            ("inferred_entity_type", &role.inferred_entity_type),
        ]));
    }

    let identity_config: AwsIdentityConfig = cx.store.get("").await?.unwrap_or_default();
    let alias = match identity_config.iam_alias.as_str() {
        "unique_id" => &principal.id,
        "canonical_arn" => &principal.canonical_arn,
        "full_arn" => &caller_arn,
        _ => &role.role_id,
    };
    let mut metadata = cloud::select_metadata(available_metadata, &identity_config.iam_metadata);
    let alias = LoginAlias {
        name: alias.clone(),
        metadata: metadata.clone(),
    };
    metadata.insert("role_id".to_owned(), role.role_id);
    Ok(LoginGrant {
        display_name: arn.name.to_owned(),
        alias: Some(alias),
        metadata,
        ..grant
    })
}

/// Returns the full ARN, with its path, of the IAM role with this unique ID.
async fn resolve_full_arn(
    cx: Cx<'_>,
    arn: &IamArn<'_>,
    unique_id: &str,
) -> Result<String, Failure> {
    let account = AwsAccount::load(cx, arn.account).await?;
    let result = iam::cached_full_arn(cx, &account, arn, unique_id).await;
    result.map_err(|error| error.into_login_failure("the path of the IAM role cannot be looked up"))
}

/// The data that a login stores with its token for renewals.
#[derive(Deserialize, JsonSchema)]
pub(super) struct AwsRenewalData {
    role: String,
    policies: String,
    /// The `IamPrincipal` as JSON. Empty after an `ec2` login.
    #[serde(default)]
    client: String,
    /// Empty, like `account_id` and `region`, unless the login has verified an EC2 instance.
    #[serde(default)]
    instance_id: String,
    #[serde(default)]
    account_id: String,
    #[serde(default)]
    region: String,
}

pub(super) async fn renew(cx: Cx<'_>, renewal: AwsRenewalData) -> Result<TokenSettings, Failure> {
    let role: AwsAuthRole = cloud::require_role(cx, &renewal.role).await?;
    let instance = InstanceRef {
        account_id: &renewal.account_id,
        region: &renewal.region,
        id: &renewal.instance_id,
    };
    let token = if renewal.client.is_empty() {
        Box::pin(ec2::renew(cx, &role, &instance)).await?
    } else {
        let unreadable =
            |_| Failure::Internal("the login data stored with the token cannot be read".to_owned());
        let mut principal: IamPrincipal =
            record::decode(renewal.client.as_bytes()).map_err(unreadable)?;

        // The full ARN can be missing if the token was imported or the role's
        // `bound_iam_principal_arn` has changed.
        let canonical = principal.canonical_arn.clone();
        if let Some(arn) = IamArn::parse(&canonical)
            && role.needs_full_arn(&principal)
        {
            let full_arn = Box::pin(resolve_full_arn(cx, &arn, &principal.id)).await?;
            principal.full_arn = Some(full_arn);
        }

        role.check_bounds(&principal)?;
        if role.infers_instance() {
            require(
                instance.region == role.inferred_aws_region,
                "the token was not issued to an instance in the role's inferred_aws_region, not \
                 renewing",
            )?;
            Box::pin(ec2::verify_instance(cx, &role, &instance)).await?;
        }
        role.grant_token_settings()
    };

    require(
        are_same_policies(&token.policies, &renewal.policies),
        "policies have changed, not renewing",
    )?;
    Ok(token)
}
