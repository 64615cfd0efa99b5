//! The namespace that a browser works in: chosen on a page, kept in a cookie, and named in all that its pages ask the API.
//!
//! Invariants
//! - The choice gives no right, and is made by a form of ours only: no link can have somebody type a password into another namespace.
//! - A form counts only in the namespace that its page showed: another tab may have chosen another one since.

use std::sync::Arc;

use async_trait::async_trait;
use axum::response::Response;
use http::{HeaderMap, StatusCode, request::Parts};
use maud::{Markup, PreEscaped, html};
use zeroize::Zeroizing;

use super::{oidc, outcome::Stop};
use crate::{
    client::{
        api::{Api, Asked, Said, SharedApi},
        session,
    },
    layout::page::{self, Mood},
};

/// In which a form says its page's namespace.
pub(crate) const FIELD: &str = "shown-in-namespace";
/// Lists the namespaces that somebody can go to.
pub(crate) const BELOW: &str = "sys/internal/ui/namespaces";
/// Makes this cookie's name of the session's.
pub(crate) const SUFFIX: &str = "-namespace";
/// As the API has it, bytes.
const LONGEST: usize = 256;

/// Whether it can stand in a cookie and in a header.
pub(crate) fn is_plain(path: &str) -> bool {
    path.len() < LONGEST
        && path
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte))
}

/// What a request's cookies say, without a slash at its end; empty: the root.
pub(crate) fn chosen(headers: &HeaderMap) -> &str {
    session::ours(headers, SUFFIX)
        .find(|path| is_plain(path))
        .unwrap_or_default()
}

/// `api` in the chosen namespace; at the address of an OpenID Connect provider, in that provider's.
pub(crate) fn within(api: SharedApi, parts: &Parts) -> SharedApi {
    let provider = oidc::provider(parts.uri.path());
    let namespace = provider
        .map_or_else(|| chosen(&parts.headers), |(namespace, _)| namespace)
        .to_owned();
    Arc::new(Within { api, namespace })
}

struct Within {
    api: SharedApi,
    namespace: String,
}

#[async_trait]
impl Api for Within {
    async fn ask(&self, asked: Asked<'_>) -> Said {
        let namespace = &self.namespace;
        self.api.ask(Asked { namespace, ..asked }).await
    }

    async fn download(&self, asked: Asked<'_>) -> Result<Response, Said> {
        let namespace = &self.namespace;
        self.api.download(Asked { namespace, ..asked }).await
    }

    fn cookie_key(&self, salt: &[u8; 16]) -> Option<Zeroizing<[u8; 32]>> {
        self.api.cookie_key(salt)
    }

    fn now_ms(&self) -> u64 {
        self.api.now_ms()
    }

    fn stores_sessions(&self) -> bool {
        self.api.stores_sessions()
    }

    fn namespace(&self) -> &str {
        &self.namespace
    }
}

/// Says where somebody is.
pub(crate) fn label(api: &dyn Api) -> String {
    match api.namespace() {
        "" => "Namespace: root".to_owned(),
        path => format!("Namespace: {path}"),
    }
}

/// Gives all forms of a page [`FIELD`], so that none can forget it. Text is escaped: only the end of a form looks like one.
pub(crate) fn mark_forms(api: &dyn Api, page: Markup) -> Markup {
    if api.namespace().is_empty() {
        return page;
    }
    let field = html! { input type="hidden" name=(FIELD) value=(api.namespace()); };
    PreEscaped(page.0.replace("</form>", &format!("{}</form>", field.0)))
}

/// The answer to a form of another namespace than the chosen one.
pub(crate) fn changed() -> Stop {
    let text = "Another namespace was selected after this form was loaded. Nothing was changed.";
    Stop::with((
        StatusCode::CONFLICT,
        page::plain("The namespace has changed", text),
    ))
}

/// Lets somebody choose again, because a namespace cannot be entered.
pub(crate) fn closed(api: &dyn Api, why: &str) -> Stop {
    Stop::with((StatusCode::BAD_REQUEST, shown(api, &[], "", Some(why))))
}

pub(crate) fn shown(api: &dyn Api, below: &[String], to: &str, refused: Option<&str>) -> Markup {
    let here = api.namespace();
    let content = html! {
        div.narrow {
            div.head { div { h1 { "Select a namespace" } p { "Each namespace has its own secrets engines, policies and auth methods." } } }
            @if let Some(why) = refused { (page::alert(Mood::Act, &html! { b { "Cannot open the namespace. " } (why) })) }
            form.after method="post" action="/ui/namespace" {
                input type="hidden" name="to" value=(to);
                div.field {
                    label for="namespace" { "Namespace path" }
                    input.path #namespace name="namespace" value=(here) autocapitalize="none" spellcheck="false" aria-describedby="namespace-hint";
                    p.hint #namespace-hint { "For example, retail/shop. Leave empty for the root namespace." }
                }
                div.actions { button.button.main { "Switch namespace" } }
            }
            @if !below.is_empty() {
                h2.after { "Child namespaces" }
                form.actions method="post" action="/ui/namespace" {
                    @for name in below { button.button name="namespace" value={ (here) "/" (name) } { (name) } }
                }
            }
        }
    };
    page::open("Select a namespace", &label(api), &content)
}

/// The API that came with the request, in the namespace that it is for.
pub(crate) fn api_of(parts: &Parts) -> Result<SharedApi, Stop> {
    Ok(within(root_api_of(parts)?, parts))
}

/// The same in the root namespace, from where any token finds its own.
pub(crate) fn root_api_of(parts: &Parts) -> Result<SharedApi, Stop> {
    parts.extensions.get::<SharedApi>().cloned().ok_or_else(|| {
        let text = page::plain("Internal error", "The console is not connected to the API.");
        Stop::with((StatusCode::INTERNAL_SERVER_ERROR, text))
    })
}
