//! The OAuth response mode `form_post`: the provider's response arrives at `POST oidc/callback`,
//! and `GET oidc/callback` completes the login.
//!
//! Invariants
//! - The POST is unauthenticated, so it stores nothing. The leader, which executes both requests,
//!   keeps a bounded number of responses in memory.
//! - Only the browser that posted a response for the console can use it: the redirect gives it a
//!   random `code`, under which the response is cached. An attacker who starts a login and sends
//!   its URL to a victim does not have that code.

use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{
    Cx, Failure, IntoResponse as _, RawResponse, Response, Secret,
    fetch_cache::{CacheMaxAges, FetchCache},
    random,
};
use url::Url;

use super::{
    settings,
    state::{self, PendingOidcLogin},
};

/// Maximum time between the POST and the GET.
const POSTED_RESPONSE_TTL: Duration = Duration::from_secs(2 * 60);
const POSTED_RESPONSE_AGES: CacheMaxAges = CacheMaxAges {
    fresh: POSTED_RESPONSE_TTL,
    usable: POSTED_RESPONSE_TTL,
};
/// Limit for the combined size of a response's code, ID token and error.
const MAX_RESPONSE_BYTES: usize = 32 << 10;
static POSTED_RESPONSES: LazyLock<FetchCache<ProviderAuthorizationResponse, ()>> =
    LazyLock::new(|| FetchCache::new(1_000));

/// The path prefix of the console's redirect URIs.
const CONSOLE_PATH_PREFIX: &str = "/ui/vault/auth/";
/// The `code` with which Vault's clients refer to the posted response.
const NO_CODE: &str = "no_code";

/// The response that the OIDC provider posts.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct OidcFormPostRequest {
    /// The `state` parameter of the provider's response.
    state: String,
    /// The authorization code from the provider's response.
    code: Secret,
    /// The ID token from the provider's response. Used only if `oidc_response_types` contains
    /// `id_token`.
    id_token: Secret,
    /// The `client_nonce` that was sent to `oidc/auth_url`. Optional here; the request that
    /// completes the login must have it.
    client_nonce: Secret,
    /// The provider's error code, if it rejected the login.
    error: String,
}

/// A provider's response to an authorization request. Nothing in it is verified.
#[derive(Default)]
pub(super) struct ProviderAuthorizationResponse {
    pub(super) code: Secret,
    pub(super) id_token: Secret,
    pub(super) error: String,
}

/// The redirect URI for a provider that posts its response. The console rejects cross-site POSTs,
/// so, as in Vault, its URI is replaced by the API's `oidc/callback`.
pub(super) fn redirect_uri(cx: Cx<'_>, requested: &str) -> String {
    match requested.split_once(CONSOLE_PATH_PREFIX) {
        Some((server, _)) => format!("{server}/v1/{}oidc/callback", cx.request.mount.path),
        None => requested.to_owned(),
    }
}

/// Handles `POST oidc/callback`: caches the provider's response, and redirects a console login back
/// to the console.
pub(super) async fn receive_posted_response(
    cx: Cx<'_>,
    params: OidcFormPostRequest,
) -> Result<Response, Failure> {
    if !settings::require_config(cx).await?.is_form_post() {
        return Err(Failure::UnsupportedOperation);
    }
    let (state_key, pending_login) = state::load_pending_login(cx, &params.state).await?;
    if !params.client_nonce.reveal().is_empty() {
        state_key.check_client_nonce(&pending_login, params.client_nonce.reveal())?;
    }
    if params.code.reveal().len() + params.id_token.reveal().len() + params.error.len()
        > MAX_RESPONSE_BYTES
    {
        return Err(Failure::BadRequest(format!(
            "the provider's response is larger than {MAX_RESPONSE_BYTES} bytes"
        )));
    }

    let response = Arc::new(ProviderAuthorizationResponse {
        code: params.code,
        id_token: params.id_token,
        error: params.error,
    });
    let code = random::base62(22)?;
    POSTED_RESPONSES.insert(&cache_key(&pending_login, &code), &response);
    if !pending_login.redirect_uri.contains(CONSOLE_PATH_PREFIX) {
        return Ok(Response::default());
    }

    let invalid = |_| Failure::bad_request("redirect_uri is not a valid URL");
    let mut location = Url::parse(&pending_login.redirect_uri).map_err(invalid)?;
    location
        .query_pairs_mut()
        .append_pair("state", &params.state)
        .append_pair("code", &code);
    Ok(Response {
        status: Some(303),
        headers: vec![("location", location.into())],
        ..RawResponse("text/plain", b"Redirecting to the console.\n".to_vec()).answer()?
    })
}

/// The posted response that a `GET oidc/callback` with `code` refers to.
pub(super) fn find_posted_response(
    pending_login: &PendingOidcLogin,
    code: &str,
) -> Option<Arc<ProviderAuthorizationResponse>> {
    let refers_to_posted =
        pending_login.redirect_uri.contains(CONSOLE_PATH_PREFIX) || matches!(code, "" | NO_CODE);
    if refers_to_posted
        && let Some(posted) =
            POSTED_RESPONSES.get_fresh(&cache_key(pending_login, code), POSTED_RESPONSE_AGES)
    {
        return Some(posted);
    }
    // `no_code` is only a placeholder, so it must not be taken for an authorization code.
    if code == NO_CODE {
        return Some(Arc::default());
    }
    None
}

/// The login's ID and, for a console login, the random code of the redirect.
fn cache_key(pending_login: &PendingOidcLogin, code: &str) -> String {
    if pending_login.redirect_uri.contains(CONSOLE_PATH_PREFIX) {
        format!("{} {code:.32}", pending_login.id)
    } else {
        pending_login.id.clone()
    }
}
