//! OpenID Connect: login through an external identity provider, and this server as the provider for other applications.
//!
//! - To an identity provider by a link, and back to an address that ends with the method's `oidc/callback`.
//! - Other programs send browsers to `…/oidc/provider/<name>/authorize`, and get them back with a code.
//!
//! Invariants
//! - Who comes back is logged in only by the browser that began: it has a cookie that no other site can set, and whose salt is the login's nonce.
//! - The address to come back to is that of Vault's own interface, so roles made for it work: `<server>/ui/vault/auth/<path>/oidc/callback`.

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
use zeroize::Zeroizing;

use super::{
    enter::{Next, enter, logged_in},
    form::shown,
};
use crate::{
    client::{
        api::{Api, Asked, Method, Said, at},
        ask,
        session::{self, PLAIN, SECURE, open, salt, seal},
    },
    layout::{
        page::{self, Area},
        text::with_query,
    },
    request::{
        frame,
        namespace::api_of,
        oidc::{afterwards, provider},
        outcome::{Outcome, Stop},
        pairs::{Pairs, Query},
        user::User,
    },
};

/// Binds the cookie to what it is for.
const PURPOSE: &[u8] = b"strongroom-console-login/1";
/// Makes the cookie's name of the session's.
const SUFFIX: &str = "-login";
/// Seconds for logging in over there.
const LONGEST: u64 = 600;

/// Sends the browser to the identity provider.
pub(crate) async fn begin(
    api: &dyn Api,
    headers: &HeaderMap,
    given: &Pairs,
) -> Result<Next, String> {
    let path = given.get("path").trim().trim_matches('/');
    let origin = headers.get(ORIGIN).and_then(|origin| origin.to_str().ok());
    let origin = origin.ok_or("The browser sent no Origin header.")?;
    let back = format!("{origin}/ui/vault/auth/{path}/oidc/callback");
    let salt = salt().ok_or("The server’s random number generator failed.")?;
    let role = given.get("role").trim();
    let wanted = json!({ "role": role, "redirect_uri": back, "client_nonce": BASE64.encode(salt) });
    let begins = format!("auth/{path}/oidc/auth_url");
    let said = ask::send(api, None, Method::Post, &begins, Some(&wanted)).await;
    if !said.is_ok() {
        return Err(match said.status {
            403 | 404 => "No OIDC auth method is enabled at this path.".to_owned(),
            _ => said.why(),
        });
    }
    if !said.field("state").is_null() {
        return Err(
            "This role uses the device flow. Log in with `strongroom login -method=oidc`."
                .to_owned(),
        );
    }
    let address = said.field("auth_url").as_str().unwrap_or_default();
    let refresh = HeaderValue::from_str(&format!("0;url={address}"));
    let (true, Ok(refresh)) = (address.starts_with("http"), refresh) else {
        return Err(format!(
            "The role does not allow the redirect URI {back}. Add it to the role’s allowed_redirect_uris."
        ));
    };
    let text = Zeroizing::new([origin, "\n", given.get("to")].concat().into_bytes());
    let sealed = seal(api, PURPOSE, &salt, text).ok_or("This node is sealed.")?;
    let (name, secure) = session::name(headers);
    let cookie = format!(
        "{name}{SUFFIX}={sealed}; Path=/; Max-Age={LONGEST}; HttpOnly; SameSite=Lax{secure}"
    );
    let page = onward(address, refresh, "Redirecting to your identity provider");
    Ok(Next::First(
        (AppendHeaders([(SET_COOKIE, cookie)]), page).into_response(),
    ))
}

/// A page that leads on by itself. No redirect: browsers let a form lead only to where the policy of its page says.
fn onward(address: &str, refresh: HeaderValue, title: &str) -> Response {
    let content = html! {
        div.narrow {
            div.head { div { h1 { (title) } p { "If you are not redirected, select Continue." } } }
            a.button.main href=(address) { "Continue" }
        }
    };
    ([(REFRESH, refresh)], page::open(title, "", &content)).into_response()
}

/// Addresses of Vault's interface: a provider's, or a bookmark.
pub(crate) async fn of_vault(Query(query): Query, mut parts: Parts) -> Outcome {
    let Some((_, name)) = provider(parts.uri.path()) else {
        return Ok(Redirect::temporary("/ui/").into_response());
    };
    let name = name.to_owned();
    authorize(
        User::from_request_parts(&mut parts, &()).await?,
        &name,
        &query,
    )
    .await
}

/// Sends somebody who is logged in back to a program, which learns by the code who they are.
async fn authorize(user: User, name: &str, query: &Pairs) -> Outcome {
    let asked: Vec<_> = query.iter().collect();
    let path = format!("identity/oidc/provider/{name}/authorize");
    let said = user.get_with(&path, &asked).await;
    let text = |name| at(&said.body, name).as_str().unwrap_or_default();
    if text("error") == "max_age_violation" {
        return Err(Stop::LogIn(afterwards(&user.uri)));
    }
    if !text("error_description").is_empty() {
        let (why, program) = (text("error_description"), query.get("client_id"));
        let content = html! {
            div.narrow {
                div.head { div { h1 { "Authorization failed" } p { "The application’s request was rejected: " (why) "." } } }
                p { "Contact the application’s administrator. Its client ID is " code { (program) } "." }
            }
        };
        let page = frame::of(&user, "Authorization failed", Area::Access, &content);
        return Ok((StatusCode::BAD_REQUEST, page).into_response());
    }
    let said = user.expect(said)?;
    let text = |name| at(&said.body, name).as_str().unwrap_or_default();
    // Only a code says that the address was checked: `help=1` is answered without.
    if text("code").is_empty() {
        return Err(user.refused(&Said::refused(
            400,
            "This is not a valid authorization request.",
        )));
    }
    let back = query.get("redirect_uri");
    let mut answer = vec![("code", text("code"))];
    answer.extend(query.given("state").map(|state| ("state", state)));
    let address = match back.split_once('?') {
        Some((address, own)) => format!("{}&{own}", with_query(address, &answer)),
        None => with_query(back, &answer),
    };
    let refresh = HeaderValue::from_str(&format!("0;url={address}"));
    let refresh = refresh
        .map_err(|_| user.refused(&Said::refused(400, "redirect_uri is not a valid URL.")))?;
    Ok(onward(&address, refresh, "Redirecting to the application"))
}

/// The browser comes back.
pub(crate) async fn back(Path(path): Path<String>, Query(query): Query, parts: Parts) -> Outcome {
    let api = api_of(&parts)?;
    if !path.ends_with("/oidc/callback") {
        return Ok(Redirect::temporary("/ui/").into_response());
    }
    // A plain cookie, which a neighbouring host can set, never leads to a session of HTTPS.
    let begun = [(SECURE, "https://"), (PLAIN, "http://")]
        .into_iter()
        .find_map(|(name, scheme)| {
            session::cookies(&parts.headers, format!("{name}{SUFFIX}"))
                .filter_map(|value| open(&*api, PURPOSE, value))
                .find(|(_, text)| text.starts_with(scheme.as_bytes()))
        });
    let Some((salt, text)) = begun else {
        let why = "The login was not started in this browser, or it has expired.";
        return Ok(shown(&*api, &Pairs::default(), Some(why))
            .await
            .into_response());
    };
    let text = String::from_utf8_lossy(&text).into_owned();
    let (origin, to) = text.split_once('\n').unwrap_or_default();
    let given = Pairs::of(&[("way", "oidc"), ("to", to)]);
    let nonce = BASE64.encode(salt);
    let mut asks = vec![("client_nonce", nonce.as_str())];
    let known = ["state", "code", "error", "error_description"];
    asks.extend(
        known
            .into_iter()
            .filter(|name| query.has(name))
            .map(|name| (name, query.get(name))),
    );
    let next = if let Some(why) = query
        .given("error_description")
        .or_else(|| query.given("error"))
    {
        Err(format!("The identity provider returned an error: {why}"))
    } else {
        let path = format!("auth/{path}");
        let asked = Asked {
            query: &asks,
            ..ask::plainly(None, Method::Get, &path, None)
        };
        let said = api.ask(asked).await;
        if said.is_ok() {
            logged_in(&*api, &given, &said).await
        } else {
            Err(said.why())
        }
    };
    // Which cookie the session gets depends on how the browser reaches this server.
    let mut headers = parts.headers;
    headers.remove(ORIGIN);
    if let Ok(origin) = HeaderValue::from_str(origin) {
        headers.insert(ORIGIN, origin);
    }
    enter(&*api, &headers, &given, next).await
}
