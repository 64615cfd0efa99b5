//! Builds the clients for IAM and STS from a mount's configuration.

use strongroom_cloud::aws::{
    credentials::{AwsCredentials, CachedAwsCredentials},
    iam::IamClient,
    partition::{self, COMMERCIAL, Partition},
    query::{AwsQueryApi, AwsQueryClient},
    sigv4::RETRY,
};
use strongroom_kit::{Cx, Failure};

use super::config::{AwsEngineConfig, endpoint_url};

pub(super) async fn iam(cx: Cx<'_>, config: &AwsEngineConfig) -> Result<IamClient, Failure> {
    client(cx, config, iam_api(config)?).await.map(IamClient)
}

pub(super) fn iam_api(config: &AwsEngineConfig) -> Result<AwsQueryApi, Failure> {
    let region = default_region(config);
    let partition = Partition::from_region(&region);
    Ok(match config.iam_endpoint.as_str() {
        "" => AwsQueryApi::iam(partition.home_region, partition.iam_url()),
        configured => AwsQueryApi::iam(&region, endpoint_url(configured)?),
    })
}

/// Returns a client for each STS endpoint, in the order in which to try them.
pub(super) async fn sts(
    cx: Cx<'_>,
    config: &AwsEngineConfig,
) -> Result<Vec<AwsQueryClient>, Failure> {
    let mut endpoints = vec![(&config.sts_endpoint, &config.sts_region)];
    endpoints.extend(
        config
            .sts_fallback_endpoints
            .iter()
            .zip(&config.sts_fallback_regions),
    );

    let mut clients: Vec<AwsQueryClient> = Vec::new();
    for (endpoint, region) in endpoints {
        let region = match region.as_str() {
            "" => default_region(config),
            configured => configured.to_owned(),
        };
        let url = match endpoint.as_str() {
            "" => partition::endpoint("sts", &region).map_err(Failure::BadRequest)?,
            configured => endpoint_url(configured)?,
        };
        // Retries would use up the time that the next endpoint needs.
        if let Some(previous) = clients.last_mut() {
            previous.max_retries = 0;
        }
        clients.push(client(cx, config, AwsQueryApi::sts(&region, url)).await?);
    }
    Ok(clients)
}

fn env_var(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn default_region(config: &AwsEngineConfig) -> String {
    if !config.region.is_empty() {
        return config.region.clone();
    }
    env_var("AWS_REGION")
        .or_else(|| env_var("AWS_DEFAULT_REGION"))
        .unwrap_or_else(|| COMMERCIAL.home_region.to_owned())
}

async fn client(
    cx: Cx<'_>,
    config: &AwsEngineConfig,
    api: AwsQueryApi,
) -> Result<AwsQueryClient, Failure> {
    let max_retries = config
        .max_retries
        .and_then(|retries| retries.try_into().ok());
    Ok(AwsQueryClient {
        api,
        credentials: credentials(cx, config).await?,
        max_retries: max_retries.unwrap_or(RETRY.max_retries),
        now: cx.now(),
    })
}

async fn credentials(cx: Cx<'_>, config: &AwsEngineConfig) -> Result<AwsCredentials, Failure> {
    if let Some(key) = configured_key(config, cx.request.mounts.may_use_host())? {
        return Ok(key);
    }
    let cached = Box::pin(CachedAwsCredentials::from_host(&env_var, cx.now())).await;
    let cached = cached.map_err(|error| {
        Failure::Away(format!(
            "config/root has no access_key, and the server has none: {error}"
        ))
    })?;
    Ok(cached.credentials.clone())
}

/// Returns `None` if the server's own credentials are to be used.
fn configured_key(
    config: &AwsEngineConfig,
    may_use_host: bool,
) -> Result<Option<AwsCredentials>, Failure> {
    match (config.access_key.as_str(), config.secret_key.reveal()) {
        ("", "") if may_use_host => Ok(None),
        ("", "") => Err(Failure::bad_request(
            "config/root has no access_key, and only the root namespace may use the server's AWS \
             credentials",
        )),
        ("", _) | (_, "") => Err(Failure::bad_request(
            "config/root must have both access_key and secret_key, or neither",
        )),
        (access_key, _) => Ok(Some(AwsCredentials {
            access_key_id: access_key.to_owned(),
            secret_access_key: config.secret_key.clone(),
            token: None,
        })),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_servers_credentials_need_the_root_namespace_and_no_part_of_a_key() {
        let mut config = AwsEngineConfig::default();
        assert!(matches!(configured_key(&config, true), Ok(None)));
        assert!(configured_key(&config, false).is_err());
        config.access_key.push_str("AKIA");
        assert!(configured_key(&config, true).is_err());
    }
}
