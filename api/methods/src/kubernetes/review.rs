//! Calls the Kubernetes API: TokenReview (`authentication.k8s.io/v1`) identifies a token's owner,
//! and other requests read the labels and annotations of objects.

use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use serde_json::json;
use strongroom_external::kubernetes::{KubernetesApi, KubernetesApiError, KubernetesObjectMeta};
use strongroom_kit::{
    crypto::Sha256,
    fetch_cache::{CacheMaxAges, FetchCache},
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

static REVIEW_CACHE: LazyLock<FetchCache<Option<KubernetesServiceAccount>, KubernetesApiError>> =
    LazyLock::new(|| FetchCache::new(CACHE_CAPACITY));
static METADATA_CACHE: LazyLock<FetchCache<KubernetesObjectMeta, KubernetesApiError>> =
    LazyLock::new(|| FetchCache::new(CACHE_CAPACITY));

/// A service account.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct KubernetesServiceAccount {
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) uid: String,
}

/// The Kubernetes API, with cached responses.
pub(super) struct KubernetesAuthApi(pub(super) KubernetesApi);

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

impl KubernetesAuthApi {
    /// The cache key of a request. It is a hash, so that the tokens in it cannot be recovered.
    fn cache_key(&self, request: &impl Serialize) -> String {
        let Self(api) = self;
        let key_material = json!([api.host, api.trust.ca_pem, *api.bearer_token, request]);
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
    ) -> Result<Arc<Option<KubernetesServiceAccount>>, KubernetesApiError> {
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
            let path = "/apis/authentication.k8s.io/v1/tokenreviews";
            let review: TokenReview = self.0.create(path, &body).await?;
            Ok(review.status.into_service_account(audiences))
        };

        let cache_key = self.cache_key(&(token, audiences));
        REVIEW_CACHE
            .get_or_fetch(&cache_key, CACHE_AGES, fetch)
            .await
    }

    /// See [`KubernetesApi::metadata`].
    pub(super) async fn fetch_metadata(
        &self,
        path: &str,
    ) -> Result<Arc<KubernetesObjectMeta>, KubernetesApiError> {
        let fetch = self.0.metadata(path);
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
