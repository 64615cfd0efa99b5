//! Discovers a tenant's issuer and keys. Unlike in OpenID Connect, the issuer is not the URL that
//! the document came from.

use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};

use serde::Deserialize;
use strongroom_kit::{
    Failure, external_json,
    fetch_cache::{CacheMaxAges, FetchCache},
    remote::{OutboundError, OutboundRequest, Retry, ServerTrust},
};

use crate::jose::keys::JwtSignatureError;

/// A document is fetched again after an hour. If that fails, the stale one is used until it is a
/// day old.
const TENANT_CACHE_AGES: CacheMaxAges = CacheMaxAges {
    fresh: Duration::from_secs(3600),
    usable: Duration::from_secs(24 * 3600),
};
static TENANT_CACHE: LazyLock<FetchCache<AzureTenant, Failure>> =
    LazyLock::new(|| FetchCache::new(1_000));

/// The fields of a tenant's discovery document that a login uses.
#[derive(Deserialize)]
pub(super) struct AzureTenant {
    /// `https://HOST/TENANT_ID/`.
    pub(super) issuer: String,
    pub(super) jwks_uri: String,
}

/// The tenant ID in an issuer's URL.
pub(super) fn id_from_issuer(issuer: &str) -> &str {
    issuer.split('/').nth(3).unwrap_or_default()
}

/// Returns the cached discovery document, or fetches it from the first of `urls` that responds.
pub(super) async fn discover(urls: &[String], retry: Retry) -> Result<Arc<AzureTenant>, Failure> {
    let fetch = Box::pin(async {
        for url in urls {
            match fetch_discovery_document(url, retry).await {
                Ok(tenant) => return Ok(tenant),
                Err(error) => {
                    tracing::warn!(
                        %error,
                        "failed to fetch the discovery document of an Azure tenant"
                    )
                }
            }
        }
        // Reported as an outage of Azure, not as a rejected login.
        Err(Failure::Away(JwtSignatureError::Unavailable.to_string()))
    });
    TENANT_CACHE
        .get_or_fetch(&urls.join(" "), TENANT_CACHE_AGES, fetch)
        .await
}

async fn fetch_discovery_document(url: &str, retry: Retry) -> Result<AzureTenant, OutboundError> {
    let url = format!("{url}/.well-known/openid-configuration");
    let trust = ServerTrust::default();
    let response = OutboundRequest::get(&url, &trust)
        .with_retry(retry)
        .send()
        .await?;
    if response.status != 200 {
        return Err(OutboundError::Broken(format!("status {}", response.status)));
    }
    let tenant = external_json::decode::<AzureTenant>(&response.body).ok();
    // An empty issuer would match every token.
    let tenant = tenant.filter(|tenant| !id_from_issuer(&tenant.issuer).is_empty());
    tenant.ok_or_else(|| {
        OutboundError::Broken("the response is not a tenant's discovery document".to_owned())
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use strongroom_kit::testing::{MockHttpServer, MockResponse};

    use super::*;
    use crate::azure::AzureConfig;

    #[tokio::test]
    async fn a_domain_name_resolves_to_the_tenant_id_if_either_discovery_url_responds() {
        let server = MockHttpServer::start(|request| match request.line.as_str() {
            "GET /bank.test/.well-known/openid-configuration" => MockResponse::new(
                200,
                json!({"issuer": "https://issuer.test/1-2/", "jwks_uri": "k"}),
            ),
            _ => MockResponse::new(403, ""),
        });
        let server = server.await.unwrap();
        let [reachable, blocked] =
            ["bank.test", "blocked"].map(|path| format!("{}/{path}", server.url));
        for urls in [
            [reachable.clone(), blocked.clone()],
            [blocked.clone(), reachable],
        ] {
            assert_eq!(
                id_from_issuer(&discover(&urls, Retry::NEVER).await.unwrap().issuer),
                "1-2"
            );
        }
        assert!(matches!(
            discover(&[blocked], Retry::NEVER).await,
            Err(Failure::Away(_))
        ));
    }

    #[test]
    fn the_discovery_url_uses_the_login_host_of_the_configured_cloud() {
        let settings = json!({"environment": "AzureUSGovernmentCloud", "tenant_id": "T"});
        let settings: AzureConfig = serde_json::from_value(settings).unwrap();
        assert_eq!(
            settings.discovery_urls().unwrap()[0],
            "https://login.microsoftonline.us/t"
        );
    }
}
