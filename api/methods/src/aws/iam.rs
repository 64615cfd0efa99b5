//! Looks up a user or role in IAM, with the mount's access key or the machine's credentials.
//!
//! Invariant: the machine's credentials are used in the root namespace only. The administrator of another namespace chooses
//! `iam_endpoint`, and would receive a session token and signed requests there.

use std::{sync::LazyLock, time::Duration};

use sha2::{Digest as _, Sha256};
use strongroom_kit::{
    Cx, Secret,
    memory::{Ages, Memory},
};
use url::form_urlencoded;

use super::{
    Arn, Client,
    credentials::{Credentials, CredentialsError},
    partition::{COMMERCIAL, Partition},
    sigv4::is_transient,
    xml,
};

/// The path of a role never changes while it has the same unique ID.
const PATH_AGES: Ages = Ages {
    fresh: Duration::from_secs(24 * 3600),
    usable: Duration::MAX,
};
static PATHS: LazyLock<Memory<String, LookupError>> = LazyLock::new(|| Memory::new(10_000));

/// Why a lookup failed. The texts are for operators.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum LookupError {
    /// IAM has no such principal, or not in the account of our credentials.
    #[error("{0}")]
    Unknown(String),
    /// There are no credentials, or IAM rejects them.
    #[error("{0}")]
    Misconfigured(String),
    /// An outage, or throttling.
    #[error("{0}")]
    Unavailable(String),
}

fn environment(name: &str) -> Option<String> {
    #[cfg(test)]
    return super::tests::environment(name);
    #[cfg(not(test))]
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

async fn credentials(cx: Cx<'_>, client: &Client) -> Result<Credentials, LookupError> {
    let misconfigured = |why: &str| Err(LookupError::Misconfigured(why.to_owned()));
    let secret = client
        .secret_key
        .as_ref()
        .filter(|secret| !secret.reveal().is_empty());
    match (client.access_key.as_str(), secret) {
        ("", _) if cx.request.mounts.may_use_host() => Credentials::of_host(&environment)
            .await
            .map_err(|error| match error {
                CredentialsError::Misconfigured(why) => LookupError::Misconfigured(why),
                CredentialsError::Unavailable(why) => LookupError::Unavailable(why),
            }),
        ("", _) => misconfigured(
            "config/client has no access_key and secret_key, and only the root namespace may use the server's AWS credentials",
        ),
        (_, None) => misconfigured("config/client has an access_key but no secret_key"),
        (id, Some(secret)) => Ok(Credentials {
            access_key_id: id.to_owned(),
            secret_access_key: secret.clone(),
            token: None,
        }),
    }
}

/// The ARN with its path, and the unique id.
pub(super) async fn look_up(
    cx: Cx<'_>,
    client: &Client,
    arn: &Arn<'_>,
) -> Result<(String, String), LookupError> {
    let partition = Partition::named(arn.partition);
    let url = match (client.iam_endpoint.as_str(), partition) {
        ("", Some(partition)) => partition.iam_url(),
        ("", None) => {
            let why = "the ARN's partition is unknown; set iam_endpoint";
            return Err(LookupError::Misconfigured(why.to_owned()));
        }
        (configured, _) => configured.to_owned(),
    };
    let kind = if arn.is_role { "Role" } else { "User" };
    let name: String = form_urlencoded::byte_serialize(arn.name.as_bytes()).collect();
    let body = format!("Action=Get{kind}&{kind}Name={name}&Version=2010-05-08");
    let credentials = credentials(cx, client).await?;
    let signer = credentials.signer(partition.unwrap_or(COMMERCIAL).home_region, "iam");
    let response = signer
        .post_retrying(&url, body, cx.now(), xml::MAX_ANSWER, client.retry())
        .await;
    let failed = |why: &str| format!("iam:Get{kind} failed: {why}");
    let response = response.map_err(|why| LookupError::Unavailable(failed(&why)))?;
    if response.status != 200 {
        let why = failed(&xml::describe_error(&response));
        return Err(match response.status {
            _ if is_transient(&response) => LookupError::Unavailable(why),
            404 => LookupError::Unknown(why),
            _ => LookupError::Misconfigured(why),
        });
    }
    let (root, result) = (format!("Get{kind}Response"), format!("Get{kind}Result"));
    let field = |name: &str| {
        xml::text(&response.body, &[&root, &result, kind, name])
            .ok_or_else(|| LookupError::Unavailable(failed("the response cannot be parsed")))
    };
    let full = field("Arn")?;
    // IAM is asked by name, and answers for the account of our key.
    if Arn::parse(&full).as_ref() != Some(arn) {
        let why = "the server's credentials belong to another AWS account";
        return Err(LookupError::Unknown(why.to_owned()));
    }
    Ok((full, field(&format!("{kind}Id"))?))
}

/// The ARN with its path, of the role that STS has identified as `arn` and `id`. Cached for the mount and its settings.
pub(super) async fn full_arn(
    cx: Cx<'_>,
    client: &Client,
    arn: &Arn<'_>,
    id: &str,
) -> Result<String, LookupError> {
    let secret = client.secret_key.as_ref().map_or("", Secret::reveal);
    let secret_hash = hex::encode(Sha256::digest(secret));
    let mount = cx.request.mount.accessor;
    let key = [
        mount,
        &client.iam_endpoint,
        &client.access_key,
        &secret_hash,
        &arn.canonical(),
        id,
    ]
    .join("\n");
    let fetch = Box::pin(async {
        let found = look_up(cx, client, arn).await;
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
