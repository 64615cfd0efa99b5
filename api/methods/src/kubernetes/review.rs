//! Calls the Kubernetes API: TokenReview (`authentication.k8s.io/v1`) identifies a token's owner,
//! and other requests read the labels and annotations of objects.

use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use serde_json::json;
use strongroom_kit::{
    crypto::Sha256,
    external_json,
    fetch_cache::{CacheMaxAges, FetchCache},
    fields::StringMap,
    remote::{OutboundError, OutboundRequest, OutboundResponse, ServerTrust},
};
use zeroize::Zeroizing;

/// How long a response is cached, because the server may execute one login request several times:
/// after a write conflict, or on a follower and then on the leader.
pub(super) const CACHE_TTL: Duration = Duration::from_secs(2);
const CACHE_AGES: CacheMaxAges = CacheMaxAges {
    fresh: CACHE_TTL,
    usable: CACHE_TTL,
};
const CACHE_CAPACITY: usize = 1_000;

static REVIEW_CACHE: LazyLock<
    FetchCache<Option<KubernetesServiceAccount>, KubernetesAuthApiError>,
> = LazyLock::new(|| FetchCache::new(CACHE_CAPACITY));
static METADATA_CACHE: LazyLock<FetchCache<KubernetesObjectMeta, KubernetesAuthApiError>> =
    LazyLock::new(|| FetchCache::new(CACHE_CAPACITY));

/// A service account.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct KubernetesServiceAccount {
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) uid: String,
}

/// Part of a Kubernetes object's `metadata`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct KubernetesObjectMeta {
    pub(super) labels: StringMap,
    pub(super) annotations: StringMap,
}

/// A Kubernetes cluster's API, and the bearer token for requests to it.
pub(super) struct KubernetesAuthApi<'a> {
    pub(super) host: &'a str,
    pub(super) trust: ServerTrust,
    pub(super) bearer_token: Zeroizing<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct TokenReview {
    status: TokenReviewStatus,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct TokenReviewStatus {
    authenticated: bool,
    audiences: Vec<String>,
    user: TokenReviewUser,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct TokenReviewUser {
    username: String,
    uid: String,
}

/// Why a request to the API failed.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum KubernetesAuthApiError {
    #[error("the Kubernetes API responds with status {0}")]
    Status(u16),
    #[error(transparent)]
    Call(#[from] OutboundError),
}

impl KubernetesAuthApiError {
    /// Whether the API rejected the bearer token, which may be the client's own.
    pub(super) fn is_denied(&self) -> bool {
        matches!(self, Self::Status(401 | 403))
    }

    pub(super) fn is_not_found(&self) -> bool {
        matches!(self, Self::Status(404))
    }
}

fn status_error(response: &OutboundResponse) -> KubernetesAuthApiError {
    KubernetesAuthApiError::Status(response.status)
}

impl KubernetesAuthApi<'_> {
    fn url(&self, path: &str) -> String {
        let host = self.host.trim_end_matches('/');
        let scheme = if host.contains("://") { "" } else { "https://" };
        [scheme, host, path].concat()
    }

    /// The cache key of a request. It is a hash, so that the tokens in it cannot be recovered.
    fn cache_key(&self, request: &impl Serialize) -> String {
        let key_material = json!([self.host, self.trust.ca_pem, *self.bearer_token, request]);
        hex::encode(Sha256::digest(
            Zeroizing::new(key_material.to_string()).as_bytes(),
        ))
    }

    /// Returns the service account of `token`, if the token is valid for one of `audiences`. Empty
    /// `audiences` means the API's own audience.
    pub(super) async fn review_token(
        &self,
        token: &str,
        audiences: &[&str],
    ) -> Result<Arc<Option<KubernetesServiceAccount>>, KubernetesAuthApiError> {
        let fetch = async {
            let spec = if audiences.is_empty() {
                json!({"token": token})
            } else {
                json!({"token": token, "audiences": audiences})
            };
            let body = json!({
                "apiVersion": "authentication.k8s.io/v1",
                "kind": "TokenReview",
                "spec": spec,
            });
            let url = self.url("/apis/authentication.k8s.io/v1/tokenreviews");
            let body = body.to_string().into_bytes().into();
            let call = OutboundRequest::post(&url, &self.trust, "application/json", body);
            let response = call.bearer(&self.bearer_token).send().await?;
            if !response.is_success() {
                return Err(status_error(&response));
            }
            let review: TokenReview =
                external_json::decode(&response.body).map_err(|_| status_error(&response))?;
            Ok(review.status.into_service_account(audiences))
        };

        let cache_key = self.cache_key(&(token, audiences));
        REVIEW_CACHE
            .get_or_fetch(&cache_key, CACHE_AGES, fetch)
            .await
    }

    /// The metadata of the object at `path` below `/api/v1/namespaces/`: a namespace, or a service
    /// account in one.
    pub(super) async fn fetch_metadata(
        &self,
        path: &str,
    ) -> Result<Arc<KubernetesObjectMeta>, KubernetesAuthApiError> {
        #[derive(Deserialize)]
        struct KubernetesApiObject {
            /// Required: an object without labels would satisfy a selector that excludes some.
            metadata: KubernetesObjectMeta,
        }
        let fetch = async {
            let url = self.url(&["/api/v1/namespaces/", path].concat());
            let call = OutboundRequest::get(&url, &self.trust).bearer(&self.bearer_token);
            let response = call.send().await?;
            if !response.is_success() {
                return Err(status_error(&response));
            }
            let object: KubernetesApiObject =
                external_json::decode(&response.body).map_err(|_| status_error(&response))?;
            Ok(object.metadata)
        };
        METADATA_CACHE
            .get_or_fetch(&self.cache_key(&path), CACHE_AGES, fetch)
            .await
    }
}

impl TokenReviewStatus {
    /// Parses the reviewed username, `system:serviceaccount:NAMESPACE:NAME`. One of the requested
    /// `audiences` must be confirmed: an API that does not support audiences returns none, and has
    /// not checked them.
    fn into_service_account(self, audiences: &[&str]) -> Option<KubernetesServiceAccount> {
        let is_confirmed = |requested: &&str| {
            self.audiences
                .iter()
                .any(|confirmed| confirmed == requested)
        };
        if !self.authenticated || !(audiences.is_empty() || audiences.iter().any(is_confirmed)) {
            return None;
        }
        let name = self.user.username.strip_prefix("system:serviceaccount:")?;
        let (namespace, name) = name.split_once(':')?;
        Some(KubernetesServiceAccount {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            uid: self.user.uid,
        })
    }
}
