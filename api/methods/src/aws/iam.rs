//! Looks up users, roles and instance profiles in IAM.
//!
//! `COMMERCIAL` is AWS's standard partition, `aws`. A partition's `home_region` is the one for
//! which IAM requests are signed.

use std::{sync::LazyLock, time::Duration};

use strongroom_cloud::aws::{
    arn::IamArn,
    partition::{COMMERCIAL, Partition},
    query::AwsQueryApi,
    xml,
};
use strongroom_kit::{
    Cx, Secret,
    crypto::Sha256,
    fetch_cache::{CacheMaxAges, FetchCache},
};

use super::account::{AwsAccount, AwsLookupError};

/// An IAM role's path, which is part of its ARN, never changes while it has the same unique ID, so
/// a cached ARN of any age is used if a lookup fails.
const FULL_ARN_CACHE_AGES: CacheMaxAges = CacheMaxAges {
    fresh: Duration::from_secs(24 * 3600),
    usable: Duration::MAX,
};
static FULL_ARN_CACHE: LazyLock<FetchCache<String, AwsLookupError>> =
    LazyLock::new(|| FetchCache::new(10_000));

fn iam_api(account: &AwsAccount, partition: &str) -> Result<AwsQueryApi, AwsLookupError> {
    let partition = Partition::from_name(partition);
    let url = match (account.config.iam_endpoint.as_str(), partition) {
        ("", Some(partition)) => partition.iam_url(),
        ("", None) => {
            let reason = "the ARN's partition is unknown; set iam_endpoint";
            return Err(AwsLookupError::Misconfigured(reason.to_owned()));
        }
        (configured, _) => configured.to_owned(),
    };
    let region = partition.unwrap_or(COMMERCIAL).home_region;
    Ok(AwsQueryApi::iam(region, url))
}

/// Returns the principal's full ARN, which includes its path, and its unique ID.
pub(super) async fn look_up_principal(
    cx: Cx<'_>,
    account: &AwsAccount,
    arn: &IamArn<'_>,
) -> Result<(String, String), AwsLookupError> {
    let kind = if arn.is_role { "Role" } else { "User" };
    let action = format!("Get{kind}");
    let parameter = format!("{kind}Name");
    let api = iam_api(account, arn.partition)?;
    let parameters = [(parameter.as_str(), arn.name)];
    let response = account.call(cx, &api, &action, &parameters).await?;

    let root = format!("{action}Response");
    let result = format!("{action}Result");
    let field = |name: &str| {
        xml::text(&response, &[&root, &result, kind, name])
            .ok_or_else(|| malformed_response(&action))
    };
    let full_arn = field("Arn")?;
    // IAM looks the name up in the account of the server's credentials, which may not be the ARN's
    // account.
    if IamArn::parse(&full_arn).as_ref() != Some(arn) {
        return Err(AwsLookupError::other_account());
    }
    Ok((full_arn, field(&format!("{kind}Id"))?))
}

fn malformed_response(action: &str) -> AwsLookupError {
    AwsLookupError::Unavailable(format!(
        "iam:{action} failed: the response cannot be parsed"
    ))
}

/// Returns the ARN of the IAM role in an instance profile.
pub(super) async fn instance_profile_role_arn(
    cx: Cx<'_>,
    account: &AwsAccount,
    profile_arn: &str,
) -> Result<String, AwsLookupError> {
    const ACTION: &str = "GetInstanceProfile";
    const PROFILE_XML_PATH: [&str; 3] = [
        "GetInstanceProfileResponse",
        "GetInstanceProfileResult",
        "InstanceProfile",
    ];
    let api = iam_api(account, profile_arn.split(':').nth(1).unwrap_or_default())?;
    let name = profile_arn.rsplit('/').next().unwrap_or_default();
    let parameters = [("InstanceProfileName", name)];
    let response = account.call(cx, &api, ACTION, &parameters).await?;
    let field = |path: &[&str]| xml::text(&response, &[&PROFILE_XML_PATH[..], path].concat());
    if field(&["Arn"]).ok_or_else(|| malformed_response(ACTION))? != profile_arn {
        return Err(AwsLookupError::other_account());
    }
    field(&["Roles", "member", "Arn"])
        .ok_or_else(|| AwsLookupError::NotFound("the instance profile has no IAM role".to_owned()))
}

/// Returns the full ARN, with its path, of the role that STS identified as `arn` and `unique_id`.
/// Cached per mount and client configuration.
pub(super) async fn cached_full_arn(
    cx: Cx<'_>,
    account: &AwsAccount,
    arn: &IamArn<'_>,
    unique_id: &str,
) -> Result<String, AwsLookupError> {
    let config = &account.config;
    let secret = config.secret_key.as_ref().map_or("", Secret::reveal);
    let secret_hash = hex::encode(Sha256::digest(secret));
    let mount = cx.request.mount.accessor;
    let key = [
        mount,
        &config.iam_endpoint,
        &config.access_key,
        &secret_hash,
        account.sts_role(),
        &arn.canonical(),
        unique_id,
    ]
    .join("\n");

    let fetch = Box::pin(async {
        let result = look_up_principal(cx, account, arn).await;
        let (full_arn, current_id) = result.inspect_err(|error| {
            tracing::warn!(%error, "failed to look up the path of an IAM role");
        })?;
        if current_id != unique_id {
            return Err(AwsLookupError::NotFound(
                "the IAM role has been replaced".to_owned(),
            ));
        }
        Ok(full_arn)
    });
    Ok(FULL_ARN_CACHE
        .get_or_fetch(&key, FULL_ARN_CACHE_AGES, fetch)
        .await?
        .to_string())
}
