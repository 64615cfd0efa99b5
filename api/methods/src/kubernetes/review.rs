//! What the Kubernetes API says: whose a token is (`authentication.k8s.io/v1`, TokenReview), and the labels and annotations of objects.

use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use serde_json::json;
use strongroom_kit::{
    crypto::Sha256,
    fields::Texts,
    memory::{Ages, Memory},
    remote::{Call, CallError, Response, Trust},
};
use zeroize::Zeroizing;

/// Time for which an answer counts: a login may have to be decided several times.
pub(super) const REMEMBERED: Duration = Duration::from_secs(2);
const AGES: Ages = Ages {
    fresh: REMEMBERED,
    usable: REMEMBERED,
};
const MOST: usize = 1_000;

static REVIEWS: LazyLock<Memory<Option<Account>, ApiError>> = LazyLock::new(|| Memory::new(MOST));
static OBJECTS: LazyLock<Memory<Metadata, ApiError>> = LazyLock::new(|| Memory::new(MOST));

/// A service account.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Account {
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) uid: String,
}

/// Part of a Kubernetes object's `metadata`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Metadata {
    pub(super) labels: Texts,
    pub(super) annotations: Texts,
}

/// A cluster's API, and the token it is asked with.
pub(super) struct Api<'a> {
    pub(super) host: &'a str,
    pub(super) trust: Trust,
    pub(super) bearer: Zeroizing<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct TokenReview {
    status: Status,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Status {
    authenticated: bool,
    audiences: Vec<String>,
    user: User,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct User {
    username: String,
    uid: String,
}

/// Why a request to the API has no result.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum ApiError {
    #[error("the Kubernetes API responds with status {0}")]
    Status(u16),
    #[error(transparent)]
    Call(#[from] CallError),
}

impl ApiError {
    /// Whether the API refuses the bearer token, which may be the client's own.
    pub(super) fn is_denied(&self) -> bool {
        matches!(self, Self::Status(401 | 403))
    }

    pub(super) fn is_not_found(&self) -> bool {
        matches!(self, Self::Status(404))
    }
}

fn wrong(answer: &Response) -> ApiError {
    ApiError::Status(answer.status)
}

impl Api<'_> {
    fn url(&self, path: &str) -> String {
        let host = self.host.trim_end_matches('/');
        let scheme = if host.contains("://") { "" } else { "https://" };
        [scheme, host, path].concat()
    }

    /// Names a question. What is secret in it cannot be got back.
    fn question(&self, about: &impl Serialize) -> String {
        let whole = json!([self.host, self.trust.ca_pem, *self.bearer, about]);
        hex(&Sha256::digest(
            Zeroizing::new(whole.to_string()).as_bytes(),
        ))
    }

    /// Whose `token` is, if it is valid for one of `audiences` (none: for the API itself).
    pub(super) async fn review(
        &self,
        token: &str,
        audiences: &[&str],
    ) -> Result<Arc<Option<Account>>, ApiError> {
        let fetch = async {
            let spec = if audiences.is_empty() {
                json!({"token": token})
            } else {
                json!({"token": token, "audiences": audiences})
            };
            let body = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": spec});
            let url = self.url("/apis/authentication.k8s.io/v1/tokenreviews");
            let body = body.to_string().into_bytes().into();
            let call = Call::post(&url, &self.trust, "application/json", body);
            let answer = call.bearer(&self.bearer).send().await?;
            if !answer.is_success() {
                return Err(wrong(&answer));
            }
            let review: TokenReview =
                serde_json::from_slice(&answer.body).map_err(|_| wrong(&answer))?;
            Ok(review.status.account(audiences))
        };
        let question = self.question(&(token, audiences));
        REVIEWS.get(&question, AGES, fetch).await
    }

    /// The metadata of the object at `path` below `/api/v1/namespaces/`: a namespace, or a service account in one.
    pub(super) async fn metadata(&self, path: &str) -> Result<Arc<Metadata>, ApiError> {
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct Object {
            metadata: Metadata,
        }
        let fetch = async {
            let url = self.url(&["/api/v1/namespaces/", path].concat());
            let call = Call::get(&url, &self.trust).bearer(&self.bearer);
            let answer = call.send().await?;
            if !answer.is_success() {
                return Err(wrong(&answer));
            }
            let found: Object = serde_json::from_slice(&answer.body).map_err(|_| wrong(&answer))?;
            Ok(found.metadata)
        };
        OBJECTS.get(&self.question(&path), AGES, fetch).await
    }
}

impl Status {
    /// The service account, as `system:serviceaccount:NAMESPACE:NAME`. An API that does not know audiences says none: then it has not looked.
    fn account(self, audiences: &[&str]) -> Option<Account> {
        let is_for = |wanted: &&str| self.audiences.iter().any(|is| is == wanted);
        if !self.authenticated || !(audiences.is_empty() || audiences.iter().any(is_for)) {
            return None;
        }
        let name = self.user.username.strip_prefix("system:serviceaccount:")?;
        let (namespace, name) = name.split_once(':')?;
        Some(Account {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            uid: self.user.uid,
        })
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
