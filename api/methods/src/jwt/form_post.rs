//! The OAuth response mode `form_post`: the provider's response arrives at `POST oidc/callback`, and `GET oidc/callback` completes the login.
//!
//! Invariants
//! - The POST is unauthenticated, so it stores nothing. The leader, which executes both requests, keeps a bounded number of responses in
//!   memory.
//! - Only the browser that posted a response for the console can use it: the redirect gives it a random `code`, under which the response is
//!   kept. Whoever started the login and sent its URL to somebody else does not have that code.

use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{
    Answer, Cx, Failure, Raw, Reply as _, Secret, made,
    memory::{Ages, Memory},
};
use url::Url;

use super::{
    settings,
    state::{self, Begun},
};

/// Time between the two requests.
const MAX_AGE: Duration = Duration::from_secs(2 * 60);
const AGES: Ages = Ages {
    fresh: MAX_AGE,
    usable: MAX_AGE,
};
/// Bytes of a response's code, ID token and error together.
const MAX_RESPONSE: usize = 32 << 10;
static POSTED: LazyLock<Memory<Response, ()>> = LazyLock::new(|| Memory::new(1_000));

/// Begins the path of the console's redirect URIs.
const CONSOLE: &str = "/ui/vault/auth/";
/// The `code` with which Vault's clients refer to the posted response.
const NO_CODE: &str = "no_code";

/// The response that the OIDC provider posts.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Form {
    /// The `state` parameter of the provider's response.
    state: String,
    /// The authorization code from the provider's response.
    code: Secret,
    /// The ID token from the provider's response. Used only if `oidc_response_types` contains `id_token`.
    id_token: Secret,
    /// The `client_nonce` that was sent to `oidc/auth_url`. Optional here; the request that completes the login must have it.
    client_nonce: Secret,
    /// The provider's error code, if it rejected the login.
    error: String,
}

/// A provider's response to an authorization request. Nothing in it is verified.
#[derive(Default)]
pub(super) struct Response {
    pub(super) code: Secret,
    pub(super) id_token: Secret,
    pub(super) error: String,
}

/// The redirect URI for a provider that posts. The console accepts no form of another site, so, as in Vault, the API receives it.
pub(super) fn redirect_uri(cx: Cx<'_>, requested: &str) -> String {
    match requested.split_once(CONSOLE) {
        Some((server, _)) => format!("{server}/v1/{}oidc/callback", cx.request.mount.path),
        None => requested.to_owned(),
    }
}

/// `POST oidc/callback`.
pub(super) async fn receive(cx: Cx<'_>, form: Form) -> Result<Answer, Failure> {
    if !settings::need(cx).await?.is_form_post() {
        return Err(Failure::UnsupportedOperation);
    }
    let (key, begun) = state::pending(cx, &form.state).await?;
    if !form.client_nonce.reveal().is_empty() {
        key.check_client(&begun, form.client_nonce.reveal())?;
    }
    if form.code.reveal().len() + form.id_token.reveal().len() + form.error.len() > MAX_RESPONSE {
        return Err(Failure::BadRequest(format!(
            "the provider's response is larger than {MAX_RESPONSE} bytes"
        )));
    }
    let response = Arc::new(Response {
        code: form.code,
        id_token: form.id_token,
        error: form.error,
    });
    let code = made::base62(22)?;
    POSTED.keep(&name(&begun, &code), &response);
    if !begun.redirect_uri.contains(CONSOLE) {
        return Ok(Answer::default());
    }
    let invalid = |_| Failure::bad("redirect_uri is not a valid URL");
    let mut location = Url::parse(&begun.redirect_uri).map_err(invalid)?;
    location
        .query_pairs_mut()
        .append_pair("state", &form.state)
        .append_pair("code", &code);
    Ok(Answer {
        status: Some(303),
        headers: vec![("location", location.into())],
        ..Raw("text/plain", b"Redirecting to the console.\n".to_vec()).answer()?
    })
}

/// The posted response that a `GET oidc/callback` with `code` refers to.
pub(super) fn posted(begun: &Begun, code: &str) -> Option<Arc<Response>> {
    let refers = begun.redirect_uri.contains(CONSOLE) || matches!(code, "" | NO_CODE);
    let posted = refers.then(|| POSTED.known(&name(begun, code), AGES));
    posted
        .flatten()
        .or_else(|| (code == NO_CODE).then(Arc::default))
}

fn name(begun: &Begun, code: &str) -> String {
    if begun.redirect_uri.contains(CONSOLE) {
        format!("{} {code:.32}", begun.id)
    } else {
        begun.id.clone()
    }
}
