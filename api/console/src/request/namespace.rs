//! The namespace that a browser works in. It is selected on a page, stored in a cookie, and added
//! to every API request.
//!
//! Invariants
//! - The selection grants no capability, and a link cannot change it, so a link cannot make a user
//!   type a password into another namespace.
//! - A form that depends on the namespace is accepted only in the one that its page showed, because
//!   another tab may have selected a different one since.

use std::sync::Arc;

use async_trait::async_trait;
use axum::response::Response;
use http::{HeaderMap, StatusCode, request::Parts};
use maud::{Html, html};
use zeroize::Zeroizing;

use super::{oidc, page_result::EarlyResponse};
use crate::{
    client::{
        api::{ApiCall, ApiResponse, ConsoleApi, SharedApi},
        session,
    },
    layout::page::{self, Severity},
};

/// The hidden input in which a form names the namespace of its page.
pub(crate) const NAMESPACE_INPUT: &str = "shown-in-namespace";
/// Lists the child namespaces that the user can enter.
pub(crate) const CHILD_NAMESPACES_PATH: &str = "sys/internal/ui/namespaces";
/// Appended to the session cookie's name to form this cookie's.
pub(crate) const NAMESPACE_COOKIE_SUFFIX: &str = "-namespace";
/// The API's limit, in bytes.
const MAX_NAMESPACE_PATH_LEN: usize = 256;

/// Whether `path` is safe in a cookie and in a header.
pub(crate) fn is_valid_path(path: &str) -> bool {
    path.len() < MAX_NAMESPACE_PATH_LEN
        && path
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte))
}

/// The namespace in a request's cookies, without a trailing slash; empty for the root namespace.
pub(crate) fn selected_namespace(headers: &HeaderMap) -> &str {
    session::console_cookie_values(headers, NAMESPACE_COOKIE_SUFFIX)
        .find(|path| is_valid_path(path))
        .unwrap_or_default()
}

/// Binds `api` to the selected namespace or, at the authorization URL of one of this server's
/// OpenID Connect providers, to the namespace in that URL.
pub(crate) fn scope_to_namespace(api: SharedApi, parts: &Parts) -> SharedApi {
    let provider = oidc::parse_authorize_url(parts.uri.path());
    let namespace = provider
        .map_or_else(
            || selected_namespace(&parts.headers),
            |(namespace, _)| namespace,
        )
        .to_owned();
    Arc::new(NamespacedConsoleApi { api, namespace })
}

struct NamespacedConsoleApi {
    api: SharedApi,
    namespace: String,
}

#[async_trait]
impl ConsoleApi for NamespacedConsoleApi {
    async fn ask(&self, request: ApiCall<'_>) -> ApiResponse {
        let namespace = &self.namespace;
        self.api
            .ask(ApiCall {
                namespace,
                ..request
            })
            .await
    }

    async fn request_approval(&self, request: ApiCall<'_>) -> ApiResponse {
        let namespace = &self.namespace;
        self.api
            .request_approval(ApiCall {
                namespace,
                ..request
            })
            .await
    }

    async fn ask_root_namespace(&self, request: ApiCall<'_>) -> ApiResponse {
        self.api.ask_root_namespace(request).await
    }

    async fn download(&self, request: ApiCall<'_>) -> Result<Response, ApiResponse> {
        let namespace = &self.namespace;
        self.api
            .download(ApiCall {
                namespace,
                ..request
            })
            .await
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

    fn is_in_root_namespace(&self) -> bool {
        self.namespace.is_empty() && self.api.is_in_root_namespace()
    }
}

/// The label that shows the current namespace.
pub(crate) fn label(api: &dyn ConsoleApi) -> String {
    match api.namespace() {
        "" => "Namespace: root".to_owned(),
        path => format!("Namespace: {path}"),
    }
}

/// Adds [`NAMESPACE_INPUT`] to all forms of a page, so that none can omit it. Text is escaped, so
/// `</form>` occurs only at the end of a form.
pub(crate) fn add_namespace_to_forms(api: &dyn ConsoleApi, page: Html) -> Html {
    if api.namespace().is_empty() {
        return page;
    }
    let field = html! { input type="hidden" name=(NAMESPACE_INPUT) value=(api.namespace()); };
    let form_end = format!("{}</form>", field.into_string());
    Html::from_already_escaped(page.into_string().replace("</form>", &form_end))
}

/// The response to a form from a namespace other than the selected one.
pub(crate) fn namespace_changed_page() -> EarlyResponse {
    let text = "Another namespace was selected after this form was loaded. Nothing was changed.";
    EarlyResponse::new((
        StatusCode::CONFLICT,
        page::message_page("The namespace has changed", text),
    ))
}

/// Shows the selector again, with the reason why a namespace cannot be entered.
pub(crate) fn namespace_error_page(api: &dyn ConsoleApi, reason: &str) -> EarlyResponse {
    EarlyResponse::new((
        StatusCode::BAD_REQUEST,
        render_selector(api, api.namespace(), &[], "", Some(reason)),
    ))
}

pub(crate) fn render_selector(
    api: &dyn ConsoleApi,
    proposed_path: &str,
    children: &[String],
    return_url: &str,
    error: Option<&str>,
) -> Html {
    let current_namespace = api.namespace();
    let content = html! {
        div.narrow {
            div.page-header {
                div {
                    h1 { "Select a namespace" }
                    p { "Each namespace has its own secrets engines, policies and auth methods." }
                }
            }
            @if let Some(reason) = error {
                (page::alert(Severity::Error, &html! {
                    b { "Cannot open the namespace. " }
                    (reason)
                }))
            }
            form.gap-above method="post" action="/ui/namespace" {
                input type="hidden" name="to" value=(return_url);
                div.field {
                    label for="namespace" { "Namespace path" }
                    input.mono #namespace name="namespace" value=(proposed_path)
                        autocapitalize="none" spellcheck="false" aria-describedby="namespace-hint";
                    p.hint #namespace-hint {
                        "For example, retail/shop. Leave empty for the root namespace."
                    }
                }
                div.actions { button.button.primary { "Switch namespace" } }
            }
            @if !children.is_empty() {
                h2.gap-above { "Child namespaces" }
                form.actions method="post" action="/ui/namespace" {
                    @for name in children {
                        button.button name="namespace" value={ (current_namespace) "/" (name) } {
                            (name)
                        }
                    }
                }
            }
        }
    };
    page::unauthenticated_page("Select a namespace", &label(api), &content)
}

/// The request's API handle, bound to the request's namespace.
pub(crate) fn namespaced_api(parts: &Parts) -> Result<SharedApi, EarlyResponse> {
    Ok(scope_to_namespace(root_namespace_api(parts)?, parts))
}

/// The request's API handle in the root namespace, which also accepts the tokens of other
/// namespaces.
pub(crate) fn root_namespace_api(parts: &Parts) -> Result<SharedApi, EarlyResponse> {
    parts.extensions.get::<SharedApi>().cloned().ok_or_else(|| {
        let error_page =
            page::message_page("Internal error", "The console is not connected to the API.");
        EarlyResponse::new((StatusCode::INTERNAL_SERVER_ERROR, error_page))
    })
}
