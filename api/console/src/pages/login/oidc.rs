//! OpenID Connect: login through an external identity provider, and this server as the provider for
//! other applications.
//!
//! - Login: the browser is sent to the identity provider, and returns to a URL that ends with the
//!   auth method's `oidc/callback`.
//! - Provider: applications send browsers to `…/oidc/provider/<name>/authorize`, which redirects
//!   them back with an authorization code.
//!
//! Invariants
//! - Only the browser that started a login can complete it. It has an encrypted cookie, whose salt
//!   is the login's `client_nonce`. Over HTTPS, no other site can set that cookie.
//! - The callback URL is that of Vault's UI, so roles written for Vault work:
//!   `<server>/ui/vault/auth/<path>/oidc/callback`.
//!
//! The form parameter `way` is the type of the auth method, and `to` the URL to return to.

use axum::{
    extract::{FromRequestParts as _, Path},
    response::{AppendHeaders, IntoResponse as _, Redirect, Response},
};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use http::{
    HeaderMap, HeaderValue, StatusCode,
    header::{ORIGIN, REFRESH, SET_COOKIE},
    request::Parts,
};
use maud::html;
use serde_json::json;
use strongroom_responses::access::{OAuthErrorBody, OidcAuthUrlResponse, OidcAuthorizeResponse};
use zeroize::Zeroizing;

use super::{
    complete::{LoginStep, complete_login, handle_login_response},
    form::render_login_page,
};
use crate::{
    client::{
        api::{ApiCall, ApiMethod, ApiResponse, ConsoleApi},
        calls,
        session::{
            self, HTTP_COOKIE_NAME, HTTPS_COOKIE_NAME, decrypt_value, encrypt_value, generate_salt,
        },
    },
    layout::{
        page::{self, NavigationArea},
        text::with_query,
    },
    request::{
        namespace::namespaced_api,
        oidc::{parse_authorize_url, return_url_after_login},
        page_frame,
        page_result::{EarlyResponse, PageResult},
        params::{FormParams, QueryParams},
        user::ConsoleUser,
    },
};

/// Binds the cookie to its purpose.
const LOGIN_COOKIE_AAD: &[u8] = b"strongroom-console-login/1";
/// Appended to the session cookie's name to form this cookie's.
const LOGIN_COOKIE_SUFFIX: &str = "-login";
/// The time allowed for logging in at the identity provider.
const LOGIN_TIMEOUT_SECONDS: u64 = 600;

/// Sends the browser to the identity provider.
pub(crate) async fn start_login(
    api: &dyn ConsoleApi,
    headers: &HeaderMap,
    params: &FormParams,
) -> Result<LoginStep, String> {
    let path = params.get("path").trim().trim_matches('/');
    let origin = headers.get(ORIGIN).and_then(|origin| origin.to_str().ok());
    let origin = origin.ok_or("The browser sent no Origin header.")?;
    let redirect_uri = format!("{origin}/ui/vault/auth/{path}/oidc/callback");
    let salt = generate_salt().ok_or("The server’s random number generator failed.")?;

    let role = params.get("role").trim();
    let body =
        json!({ "role": role, "redirect_uri": redirect_uri, "client_nonce": BASE64.encode(salt) });
    let auth_url_path = format!("auth/{path}/oidc/auth_url");
    let response = calls::send(api, None, ApiMethod::Post, &auth_url_path, Some(&body)).await;
    if !response.is_ok() {
        return Err(match response.status {
            403 | 404 => "No OIDC auth method is enabled at this path.".to_owned(),
            _ => response.error_message(),
        });
    }
    let auth_url_response: OidcAuthUrlResponse = response.parse_data()?;
    if auth_url_response.state.is_some() {
        return Err(
            "This role uses the device flow. Log in with `strongroom login -method=oidc`."
                .to_owned(),
        );
    }

    let url = auth_url_response.auth_url.as_str();
    let refresh = HeaderValue::from_str(&format!("0;url={url}"));
    let (true, Ok(refresh)) = (url.starts_with("http"), refresh) else {
        return Err(format!(
            "The role does not allow the redirect URI {redirect_uri}. Add it to the role’s \
             allowed_redirect_uris."
        ));
    };

    let plaintext = Zeroizing::new([origin, "\n", params.get("to")].concat().into_bytes());
    let ciphertext =
        encrypt_value(api, LOGIN_COOKIE_AAD, &salt, plaintext).ok_or("This node is sealed.")?;
    let (name, secure_attribute) = session::cookie_name_and_secure_attribute(headers);
    let cookie = format!(
        "{name}{LOGIN_COOKIE_SUFFIX}={ciphertext}; Path=/; Max-Age={LOGIN_TIMEOUT_SECONDS}; \
         HttpOnly; SameSite=Lax{secure_attribute}"
    );
    let page = render_redirect_page(url, refresh, "Redirecting to your identity provider");
    Ok(LoginStep::NeedsAnotherStep(
        (AppendHeaders([(SET_COOKIE, cookie)]), page).into_response(),
    ))
}

/// A page that navigates to `url` by itself. An HTTP redirect would not work: browsers apply the
/// page's content security policy to a form's redirects.
fn render_redirect_page(url: &str, refresh: HeaderValue, title: &str) -> Response {
    let content = html! {
        div.narrow {
            div.page-header {
                div { h1 { (title) } p { "If you are not redirected, select Continue." } }
            }
            a.button.primary href=(url) { "Continue" }
        }
    };
    (
        [(REFRESH, refresh)],
        page::unauthenticated_page(title, "", &content),
    )
        .into_response()
}

/// Handles a URL of Vault's UI: a provider's authorization endpoint, or a bookmark, which leads to
/// the home page.
pub(crate) async fn handle_vault_ui_url(
    QueryParams(query): QueryParams,
    mut parts: Parts,
) -> PageResult {
    let Some((_, name)) = parse_authorize_url(parts.uri.path()) else {
        return Ok(Redirect::temporary("/ui/").into_response());
    };
    let name = name.to_owned();
    authorize(
        ConsoleUser::from_request_parts(&mut parts, &()).await?,
        &name,
        &query,
    )
    .await
}

/// Sends a logged-in user back to the application with an authorization code.
async fn authorize(user: ConsoleUser, name: &str, query: &FormParams) -> PageResult {
    let params: Vec<_> = query.iter().collect();
    let path = format!("identity/oidc/provider/{name}/authorize");
    let response = user.get_with_query(&path, &params).await;
    let authorization: OAuthErrorBody<'_> = response.parse_body()?;

    if authorization.error == "max_age_violation" {
        return Err(EarlyResponse::RedirectToLogin(return_url_after_login(
            &user.uri,
        )));
    }
    if !authorization.error_description.is_empty() {
        let reason = authorization.error_description;
        let client_id = query.get("client_id");
        let content = html! {
            div.narrow {
                div.page-header {
                    div {
                        h1 { "Authorization failed" }
                        p { "The application’s request was rejected: " (reason) "." }
                    }
                }
                p {
                    "Contact the application’s administrator. Its client ID is "
                    code { (client_id) } "."
                }
            }
        };
        let page = page_frame::render(
            &user,
            "Authorization failed",
            NavigationArea::Access,
            &content,
        );
        return Ok((StatusCode::BAD_REQUEST, page).into_response());
    }

    let response = user.require_success(response)?;
    let OidcAuthorizeResponse { code, .. } = response.parse_body()?;
    let code = code.reveal();
    // Only a code proves that the redirect URI was checked: a request with `help=1` succeeds
    // without one.
    if code.is_empty() {
        return Err(user.error_page(&ApiResponse::error(
            400,
            "This is not a valid authorization request.",
        )));
    }

    let redirect_uri = query.get("redirect_uri");
    let mut callback_params = vec![("code", code)];
    callback_params.extend(query.get_non_empty("state").map(|state| ("state", state)));
    let url = match redirect_uri.split_once('?') {
        Some((url, existing_query)) => {
            format!("{}&{existing_query}", with_query(url, &callback_params))
        }
        None => with_query(redirect_uri, &callback_params),
    };
    let refresh = HeaderValue::from_str(&format!("0;url={url}"));
    let refresh = refresh.map_err(|_| {
        user.error_page(&ApiResponse::error(400, "redirect_uri is not a valid URL."))
    })?;
    Ok(render_redirect_page(
        &url,
        refresh,
        "Redirecting to the application",
    ))
}

/// Completes the login when the browser returns from the identity provider.
pub(crate) async fn handle_callback(
    Path(path): Path<String>,
    QueryParams(query): QueryParams,
    parts: Parts,
) -> PageResult {
    let api = namespaced_api(&parts)?;
    if !path.ends_with("/oidc/callback") {
        return Ok(Redirect::temporary("/ui/").into_response());
    }

    // A plain HTTP cookie, which another host of the same domain can set, never leads to an HTTPS
    // session.
    let pending_login = [
        (HTTPS_COOKIE_NAME, "https://"),
        (HTTP_COOKIE_NAME, "http://"),
    ]
    .into_iter()
    .find_map(|(name, scheme)| {
        session::cookie_values(&parts.headers, format!("{name}{LOGIN_COOKIE_SUFFIX}"))
            .filter_map(|value| decrypt_value(&*api, LOGIN_COOKIE_AAD, value))
            .find(|(_, plaintext)| plaintext.starts_with(scheme.as_bytes()))
    });
    let Some((salt, plaintext)) = pending_login else {
        let reason = "The login was not started in this browser, or it has expired.";
        return Ok(
            render_login_page(&*api, &FormParams::default(), Some(reason))
                .await
                .into_response(),
        );
    };

    let plaintext = String::from_utf8_lossy(&plaintext).into_owned();
    let (origin, return_url) = plaintext.split_once('\n').unwrap_or_default();
    let params = FormParams::from_pairs(&[("way", "oidc"), ("to", return_url)]);
    let nonce = BASE64.encode(salt);
    let mut callback_params = vec![("client_nonce", nonce.as_str())];
    let forwarded_names = ["state", "code", "error", "error_description"];
    callback_params.extend(
        forwarded_names
            .into_iter()
            .filter(|name| query.has(name))
            .map(|name| (name, query.get(name))),
    );

    let outcome = if let Some(reason) = query
        .get_non_empty("error_description")
        .or_else(|| query.get_non_empty("error"))
    {
        Err(format!("The identity provider returned an error: {reason}"))
    } else {
        let path = format!("auth/{path}");
        let request = ApiCall {
            query: &callback_params,
            ..calls::new_request(None, ApiMethod::Get, &path, None)
        };
        let response = api.ask(request).await;
        if response.is_ok() {
            handle_login_response(&*api, &params, &response).await
        } else {
            Err(response.error_message())
        }
    };

    // The origin at the start of the login determines whether the session gets the HTTP or the
    // HTTPS cookie.
    let mut headers = parts.headers;
    headers.remove(ORIGIN);
    if let Ok(origin) = HeaderValue::from_str(origin) {
        headers.insert(ORIGIN, origin);
    }
    complete_login(&*api, &headers, &params, outcome).await
}
