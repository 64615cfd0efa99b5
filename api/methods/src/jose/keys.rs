//! Fetches identity providers' public keys and discovery documents, and caches them on this node.
//!
//! Keys are fetched anew after [`USUAL`]'s time, and when a token shows that there are new ones; unauthenticated clients can cause
//! that once in [`RENEWED`]'s time for each set. A provider that is away keeps its keys for a day.

use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};

use serde::Deserialize;
use serde_json::Value;
use strongroom_kit::{
    memory::{Ages, Memory},
    remote::{Call, CallError, Trust},
};

use crate::jose::{Key, Token, key_of_pem, keys_of_set};

const USUAL: Ages = Ages {
    fresh: Duration::from_secs(10 * 60),
    usable: Duration::from_secs(24 * 60 * 60),
};
const RENEWED: Ages = Ages {
    fresh: Duration::from_secs(10),
    usable: Duration::from_secs(10),
};
const NEW: Ages = Ages {
    fresh: Duration::ZERO,
    usable: Duration::ZERO,
};
/// Sets and providers that are remembered: operators configure them.
const MOST: usize = 1_000;

static SETS: LazyLock<Memory<Vec<Key>, CallError>> = LazyLock::new(|| Memory::new(MOST));
static PROVIDERS: LazyLock<Memory<Provider, CallError>> = LazyLock::new(|| Memory::new(MOST));

/// Where keys come from.
pub(crate) enum Source<'s> {
    /// In PEM.
    Fixed(&'s [String]),
    /// At these URLs.
    Sets(Vec<(&'s str, Trust)>),
    /// Where the identity provider at this URL says.
    Provider(&'s str, Trust),
}

/// What an identity provider says of itself: OpenID Connect Discovery 1.0, section 3.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Provider {
    pub(crate) issuer: String,
    pub(crate) authorization_endpoint: String,
    pub(crate) token_endpoint: String,
    pub(crate) userinfo_endpoint: String,
    pub(crate) device_authorization_endpoint: String,
    pub(crate) token_endpoint_auth_methods_supported: Vec<String>,
    jwks_uri: String,
}

/// Names what was fetched: whoever trusts others gets another answer.
fn name(url: &str, trust: &Trust) -> String {
    let extensions = trust.ignored_extensions.join(" ");
    [
        url,
        &trust.server_names.join(" "),
        &extensions,
        &trust.ca_pem,
    ]
    .join("\n")
}

/// What is at `url` now; nothing is remembered.
pub(crate) async fn fetch(url: &str, trust: &Trust) -> Result<strongroom_kit::Text, CallError> {
    // Kubernetes serves its keys as `application/jwk-set+json`, and responds 406 to a request for `application/json`.
    let answer = Call::get(url, trust).with("accept", "*/*").send().await;
    let answer = answer.and_then(|answer| match answer.status {
        200 => Ok(answer.body),
        status => Err(CallError::Broken(format!(
            "the server responded with status {status}"
        ))),
    });
    if let Err(error) = &answer {
        tracing::warn!(%error, "failed to fetch the keys or discovery document of an identity provider");
    }
    answer
}

async fn set(url: &str, trust: &Trust, ages: Ages) -> Result<Arc<Vec<Key>>, CallError> {
    let fetch = async {
        let json = fetch(url, trust).await?;
        let none = || CallError::Broken("the response is not a JWK set".to_owned());
        keys_of_set(&json).ok_or_else(none)
    };
    SETS.get(&name(url, trust), ages, fetch).await
}

/// What the identity provider at `url` says of itself.
pub(crate) async fn provider(url: &str, trust: &Trust) -> Result<Arc<Provider>, CallError> {
    let fetch = async {
        let address = [
            url.trim_end_matches('/'),
            "/.well-known/openid-configuration",
        ]
        .concat();
        let json = fetch(&address, trust).await?;
        let wrong = |why: &str| CallError::Broken(why.to_owned());
        let provider: Provider = serde_json::from_slice(&json)
            .map_err(|_| wrong("the response is not an OIDC discovery document"))?;
        if provider.issuer.trim_end_matches('/') != url.trim_end_matches('/') {
            return Err(wrong(
                "the issuer in the discovery document does not match the URL",
            ));
        }
        Ok(provider)
    };
    PROVIDERS.get(&name(url, trust), USUAL, fetch).await
}

/// Why keys cannot be had now, if so. `anew`: an operator asks, who may have changed something there a moment ago.
pub(crate) async fn problem(source: &Source<'_>, anew: bool) -> Option<CallError> {
    let ages = if anew { NEW } else { RENEWED };
    let sets = match source {
        Source::Fixed(_) => return None,
        Source::Sets(sets) => sets.clone(),
        Source::Provider(url, trust) => {
            PROVIDERS.try_again(&name(url, trust));
            let provider = match provider(url, trust).await {
                Ok(provider) => provider,
                Err(error) => return Some(error),
            };
            return checked(&provider.jwks_uri, trust, ages).await.err();
        }
    };
    for (url, trust) in sets {
        if let Err(error) = checked(url, &trust, ages).await {
            return Some(error);
        }
    }
    None
}

/// Fetches the keys at `url`, also if that has just failed.
async fn checked(url: &str, trust: &Trust, ages: Ages) -> Result<(), CallError> {
    SETS.try_again(&name(url, trust));
    set(url, trust, ages).await.map(drop)
}

/// Why a signature was not verified. The messages are Vault's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum VerifyError {
    /// The client's fault.
    #[error("no known key successfully validated the token signature")]
    UnknownKey,
    /// An outage, which has been logged.
    #[error("the signing keys cannot be fetched")]
    Unavailable,
}

/// The claims of `token`, if a key of `source` has signed it.
pub(crate) async fn verify(source: &Source<'_>, token: &Token<'_>) -> Result<Value, VerifyError> {
    let claims = match source {
        Source::Fixed(keys) => {
            let keys: Vec<_> = keys.iter().filter_map(|pem| key_of_pem(pem)).collect();
            Ok(token.verified_by(&keys))
        }
        Source::Sets(sets) => in_sets(sets, token).await,
        Source::Provider(url, trust) => match provider(url, trust).await {
            Ok(provider) => in_sets(&[(&provider.jwks_uri, trust.clone())], token).await,
            Err(error) => Err(error),
        },
    };
    let claims = claims.map_err(|_| VerifyError::Unavailable)?;
    claims.ok_or(VerifyError::UnknownKey)
}

async fn in_sets(sets: &[(&str, Trust)], token: &Token<'_>) -> Result<Option<Value>, CallError> {
    let mut problem = None;
    for ages in [USUAL, RENEWED] {
        for (url, trust) in sets {
            match set(url, trust, ages).await {
                Ok(keys) => {
                    if let Some(claims) = token.verified_by(&keys) {
                        return Ok(Some(claims));
                    }
                }
                Err(error) => problem = Some(error),
            }
        }
    }
    problem.map_or(Ok(None), Err)
}
