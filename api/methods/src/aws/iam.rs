//! Looks up users, roles and instance profiles in IAM.

use std::{sync::LazyLock, time::Duration};

use strongroom_cloud::aws::{
    arn::Arn,
    partition::{COMMERCIAL, Partition},
    xml,
};
use strongroom_kit::{
    Cx, Secret,
    crypto::Sha256,
    memory::{Ages, Memory},
};

use super::account::{Account, Api, LookupError};

/// The path of a role never changes while it has the same unique ID.
const PATH_AGES: Ages = Ages {
    fresh: Duration::from_secs(24 * 3600),
    usable: Duration::MAX,
};
static PATHS: LazyLock<Memory<String, LookupError>> = LazyLock::new(|| Memory::new(10_000));

fn api(account: &Account, partition: &str) -> Result<Api<'static>, LookupError> {
    let partition = Partition::named(partition);
    let url = match (account.client.iam_endpoint.as_str(), partition) {
        ("", Some(partition)) => partition.iam_url(),
        ("", None) => {
            let why = "the ARN's partition is unknown; set iam_endpoint";
            return Err(LookupError::Misconfigured(why.to_owned()));
        }
        (configured, _) => configured.to_owned(),
    };
    Ok(Api {
        service: "iam",
        version: "2010-05-08",
        region: partition.unwrap_or(COMMERCIAL).home_region,
        url,
        max_size: xml::MAX_ANSWER,
    })
}

/// The ARN with its path, and the unique id.
pub(super) async fn look_up(
    cx: Cx<'_>,
    account: &Account,
    arn: &Arn<'_>,
) -> Result<(String, String), LookupError> {
    let kind = if arn.is_role { "Role" } else { "User" };
    let (action, parameter) = (format!("Get{kind}"), format!("{kind}Name"));
    let api = api(account, arn.partition)?;
    let parameters = [(parameter.as_str(), arn.name)];
    let response = account.call(cx, &api, &action, &parameters).await?;
    let (root, result) = (format!("{action}Response"), format!("{action}Result"));
    let field = |name: &str| {
        xml::text(&response, &[&root, &result, kind, name]).ok_or_else(|| unreadable(&action))
    };
    let full = field("Arn")?;
    // IAM is asked by name, and answers for the account of our key.
    if Arn::parse(&full).as_ref() != Some(arn) {
        return Err(LookupError::other_account());
    }
    Ok((full, field(&format!("{kind}Id"))?))
}

fn unreadable(action: &str) -> LookupError {
    LookupError::Unavailable(format!(
        "iam:{action} failed: the response cannot be parsed"
    ))
}

/// The ARN of the role in the instance profile with this ARN.
pub(super) async fn role_of_profile(
    cx: Cx<'_>,
    account: &Account,
    profile: &str,
) -> Result<String, LookupError> {
    const ACTION: &str = "GetInstanceProfile";
    const PROFILE: [&str; 3] = [
        "GetInstanceProfileResponse",
        "GetInstanceProfileResult",
        "InstanceProfile",
    ];
    let api = api(account, profile.split(':').nth(1).unwrap_or_default())?;
    let name = profile.rsplit('/').next().unwrap_or_default();
    let parameters = [("InstanceProfileName", name)];
    let response = account.call(cx, &api, ACTION, &parameters).await?;
    let field = |path: &[&str]| xml::text(&response, &[&PROFILE[..], path].concat());
    if field(&["Arn"]).ok_or_else(|| unreadable(ACTION))? != profile {
        return Err(LookupError::other_account());
    }
    field(&["Roles", "member", "Arn"])
        .ok_or_else(|| LookupError::Unknown("the instance profile has no IAM role".to_owned()))
}

/// The ARN with its path, of the role that STS has identified as `arn` and `id`. Cached for the mount and its settings.
pub(super) async fn full_arn(
    cx: Cx<'_>,
    account: &Account,
    arn: &Arn<'_>,
    id: &str,
) -> Result<String, LookupError> {
    let client = &account.client;
    let secret = client.secret_key.as_ref().map_or("", Secret::reveal);
    let secret_hash = hex::encode(Sha256::digest(secret));
    let mount = cx.request.mount.accessor;
    let key = [
        mount,
        &client.iam_endpoint,
        &client.access_key,
        &secret_hash,
        account.sts_role(),
        &arn.canonical(),
        id,
    ]
    .join("\n");
    let fetch = Box::pin(async {
        let found = look_up(cx, account, arn).await;
        let (full, found_id) = found.inspect_err(|error| {
            tracing::warn!(%error, "failed to look up the path of an IAM role");
        })?;
        if found_id != id {
            return Err(LookupError::Unknown(
                "the IAM role has been replaced".to_owned(),
            ));
        }
        Ok(full)
    });
    Ok(PATHS.get(&key, PATH_AGES, fetch).await?.to_string())
}
