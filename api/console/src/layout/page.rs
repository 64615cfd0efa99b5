//! The frame (HTML document and top bar), messages and components that all pages share.
//!
//! The class names in all pages are those of `assets/style.css`.

use axum::response::{IntoResponse, Redirect, Response};
use http::{StatusCode, Uri, header};
use maud::{DOCTYPE, Html, html};

use super::assets;
use crate::client::api::{ApiResponse, MalformedResponse, warnings_in};

/// The entry of the main navigation that a page belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NavigationArea {
    Secrets,
    Access,
    Cluster,
    Approvals,
}

/// A page that needs no session. `status_text` is shown in its top bar.
pub(crate) fn unauthenticated_page(title: &str, status_text: &str, content: &Html) -> Html {
    let top_bar = html! {
        a.brand href="/ui/" { (logo()) "Strongroom" }
        span.node-status { (status_text) }
    };
    html_document(title, &top_bar, content)
}

/// A page with only a title and a message.
pub(crate) fn message_page(title: &str, text: &str) -> Html {
    let content = html! {
        div.narrow {
            div.page-header { div { h1 { (title) } p { (text) } } }
            a.button href="/ui/" { "Go to the home page" }
        }
    };
    unauthenticated_page(title, "", &content)
}

pub(crate) fn html_document(title: &str, top_bar: &Html, content: &Html) -> Html {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) " – Strongroom" }
                link rel="icon" href=(assets::asset_url("icon.svg")) type="image/svg+xml";
                link rel="stylesheet" href=(assets::asset_url("style.css"));
                script src=(assets::asset_url("console.js")) defer {}
            }
            body {
                a.skip-link href="#main" { "Skip to content" }
                header.top-bar { (top_bar) }
                main #main { (content) }
            }
        }
    }
}

pub(crate) fn logo() -> Html {
    html! { svg viewBox="0 0 24 24" aria-hidden="true" { path d="M2 2h20v20H2zM7 7h10v10H7z" {} } }
}

/// The page for an unknown URL.
pub(crate) async fn not_found() -> (StatusCode, Html) {
    let text = "There is no such page. Check the URL.";
    (StatusCode::NOT_FOUND, message_page("Page not found", text))
}

/// For a request that matches no route. A page's URL also works with a slash at its end.
pub(crate) async fn fallback(uri: Uri) -> Response {
    match uri.path().strip_suffix('/') {
        Some(path) if path.starts_with("/ui/") => Redirect::to(path).into_response(),
        Some(_) | None => not_found().await.into_response(),
    }
}

/// The page that replaces the console if the configuration does not enable it.
pub async fn disabled_page() -> impl IntoResponse {
    let headers = [(
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; frame-ancestors 'none'",
    )];
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width";
                title { "Strongroom" }
            }
            body {
                h1 { "The console is disabled on this node" }
                p {
                    "To enable it, set " code { "ui = true" }
                    " in the node’s configuration and restart the node. The API is at "
                    code { "/v1" } "."
                }
            }
        }
    };
    (StatusCode::NOT_FOUND, headers, page)
}

/// The page for an unavailable cluster. It is the same for every user.
pub(crate) fn unavailable_page(response: &ApiResponse) -> Response {
    let text = format!("{} Reload the page in a moment.", response.error_message());
    (
        error_status(response),
        message_page("The cluster is unavailable", &text),
    )
        .into_response()
}

/// The page for a [`MalformedResponse`].
pub(crate) fn malformed_response_page() -> Html {
    message_page("Request failed", MalformedResponse::MESSAGE)
}

/// The status of the page for a failed API request: the API's, or 502 if that is no error status.
pub(crate) fn error_status(response: &ApiResponse) -> StatusCode {
    let status = StatusCode::from_u16(response.status).ok();
    status
        .filter(|status| status.is_client_error() || status.is_server_error())
        .unwrap_or(StatusCode::BAD_GATEWAY)
}

/// The severity of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Severity {
    /// The operation succeeded.
    Success,
    /// Something needs attention.
    Warning,
    /// Something is wrong, or the operation failed.
    Error,
}

impl Severity {
    /// The CSS class that sets the color.
    pub(crate) fn css_class(self) -> &'static str {
        match self {
            Self::Success => "success",
            Self::Warning => "warning",
            Self::Error => "error",
        }
    }
}

/// A message box with an icon.
pub(crate) fn alert(severity: Severity, text: &Html) -> Html {
    let (icon, role) = match severity {
        Severity::Success => ("M3 10.5l4.5 4.5L17 5", "status"),
        Severity::Warning => ("M10 2 1.5 17.5h17zM10 8v4.5M10 14.2v1.5", "status"),
        Severity::Error => ("M4 4l12 12M16 4 4 16", "alert"),
    };
    html! {
        div class={ "alert gap-above " (severity.css_class()) } role=(role) {
            svg.icon viewBox="0 0 20 20" aria-hidden="true" { path d=(icon) {} }
            div { p { (text) } }
        }
    }
}

/// An alert with a bold `summary` and the `error`; nothing if there is no error.
pub(crate) fn error_alert(summary: &str, error: Option<impl maud::ToHtml>) -> Html {
    html! {
        @if let Some(reason) = error {
            (alert(Severity::Error, &html! { b { (summary) " " } (reason) }))
        }
    }
}

/// Says that `subject` could not be read, and why; nothing if `response` is a success.
pub(crate) fn read_failure(subject: &str, response: &ApiResponse) -> Html {
    html! {
        @if !response.is_ok() {
            p.message { b.warning { (subject) " could not be read. " } (response.error_message()) }
        }
    }
}

/// The warnings in a response body.
pub(crate) fn warnings(body: &serde_json::Value) -> Html {
    html! {
        @for warning in warnings_in(body) {
            (alert(Severity::Warning, &inline_code(warning)))
        }
    }
}

/// A secret value that is in the page, but hidden until the user shows it. A button that
/// `console.js` adds copies it without showing it.
pub(crate) fn masked_value(name: &str, value: &str) -> Html {
    html! {
        div.masked {
            details.secret-mask {
                summary {
                    span.if-closed { "Show" }
                    span.if-open { "Hide" }
                    span.sr-only { " " (name) }
                }
                code data-copy { (value) }
            }
        }
    }
}

/// A table's caption, which is only for screen readers, and its column headings.
pub(crate) fn table_head(caption: &str, headings: &[&str]) -> Html {
    html! {
        caption.sr-only { (caption) }
        thead { tr { @for heading in headings { th scope="col" { (heading) } } } }
    }
}

/// The heading `name`, below links to its ancestors. Each ancestor is a name and a URL.
pub(crate) fn breadcrumb(ancestors: &[(String, String)], name: &str) -> Html {
    html! {
        div.breadcrumb {
            @if !ancestors.is_empty() {
                nav aria-label="Breadcrumb" {
                    ol { @for (name, url) in ancestors { li { a href=(url) { (name) } } } }
                }
            }
            h1 { (name) }
        }
    }
}

/// A tab bar. Each tab is a name and a URL; the one with the name `current` is selected.
pub(crate) fn tabs(label: &str, tabs: &[(&str, &str)], current: &str) -> Html {
    html! {
        nav.tabs aria-label=(label) {
            @for (name, url) in tabs {
                a href=(url) aria-current=[(*name == current).then_some("page")] { (name) }
            }
        }
    }
}

/// Renders `text`, with the parts in backticks as code.
pub(crate) fn inline_code(text: &str) -> Html {
    html! {
        @for (index, part) in text.split('`').enumerate() {
            @if index % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

/// A part of a page that `console.js` keeps up to date with server-sent events from
/// `/ui/cluster/live`. `name` selects the content that this URL streams.
pub(crate) fn live_region(name: &str, content: &Html) -> Html {
    html! {
        p.alert.warning hidden data-lost role="status" {
            "Connection lost. The data shown may be out of date. Reconnecting automatically."
        }
        div data-live={ "/ui/cluster/live?of=" (name) } { (content) }
    }
}
