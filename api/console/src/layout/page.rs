//! What all pages have: the frame, messages, and the parts that they are built of. The markup is that of `assets/style.css`.

use axum::response::{IntoResponse, Redirect, Response};
use http::{StatusCode, Uri, header};
use maud::{DOCTYPE, Markup, html};

use super::assets;
use crate::client::api::{Said, at, texts};

/// Where in the console a page is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Area {
    Secrets,
    Access,
    Cluster,
}

/// A page for anybody.
pub(crate) fn open(title: &str, standing: &str, content: &Markup) -> Markup {
    let bar = html! {
        a.brand href="/ui/" { (mark()) "Strongroom" }
        span.standing { (standing) }
    };
    whole(title, &bar, content)
}

/// A page that only says something.
pub(crate) fn plain(title: &str, text: &str) -> Markup {
    let content = html! {
        div.narrow { div.head { div { h1 { (title) } p { (text) } } } a.button href="/ui/" { "Go to the home page" } }
    };
    open(title, "", &content)
}

pub(crate) fn whole(title: &str, bar: &Markup, content: &Markup) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) " – Strongroom" }
                link rel="icon" href=(assets::address("icon.svg")) type="image/svg+xml";
                link rel="stylesheet" href=(assets::address("style.css"));
                script src=(assets::address("console.js")) defer {}
            }
            body {
                a.skip href="#main" { "Skip to content" }
                header.bar-top { (bar) }
                main #main { (content) }
            }
        }
    }
}

pub(crate) fn mark() -> Markup {
    html! { svg viewBox="0 0 24 24" aria-hidden="true" { path d="M2 2h20v20H2zM7 7h10v10H7z" {} } }
}

/// The page for an address that leads nowhere.
pub(crate) async fn missing() -> (StatusCode, Markup) {
    let text = "There is no such page. Check the URL.";
    (StatusCode::NOT_FOUND, plain("Page not found", text))
}

/// For a request that matches no route. A page's URL also works with a slash at its end.
pub(crate) async fn fallback(uri: Uri) -> Response {
    match uri.path().strip_suffix('/') {
        Some(path) if path.starts_with("/ui/") => Redirect::to(path).into_response(),
        Some(_) | None => missing().await.into_response(),
    }
}

/// What there is instead of the console where the configuration does not turn it on.
pub async fn turned_off() -> impl IntoResponse {
    let headers = [(
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; frame-ancestors 'none'",
    )];
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head { meta charset="utf-8"; meta name="viewport" content="width=device-width"; title { "Strongroom" } }
            body {
                h1 { "The console is disabled on this node" }
                p { "To enable it, set " code { "ui = true" } " in the node’s configuration and restart the node. The API is at " code { "/v1" } "." }
            }
        }
    };
    (StatusCode::NOT_FOUND, headers, page)
}

/// The same for whoever it is, while the node cannot say more.
pub(crate) fn trouble(said: &Said) -> Response {
    let text = format!("{} Reload the page in a moment.", said.why());
    (
        shown_status(said),
        plain("The cluster is unavailable", &text),
    )
        .into_response()
}

pub(crate) fn shown_status(said: &Said) -> StatusCode {
    let status = StatusCode::from_u16(said.status).ok();
    status
        .filter(|status| status.is_client_error() || status.is_server_error())
        .unwrap_or(StatusCode::BAD_GATEWAY)
}

/// What a message is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mood {
    /// It went well.
    Sound,
    /// Look at this.
    Look,
    /// Something is wrong, or was not done.
    Act,
}

impl Mood {
    /// The class that colours it.
    pub(crate) fn class(self) -> &'static str {
        match self {
            Self::Sound => "sound",
            Self::Look => "look",
            Self::Act => "act",
        }
    }
}

/// A message above what it is about.
pub(crate) fn alert(mood: Mood, text: &Markup) -> Markup {
    let (icon, role) = match mood {
        Mood::Sound => ("M3 10.5l4.5 4.5L17 5", "status"),
        Mood::Look => ("M10 2 1.5 17.5h17zM10 8v4.5M10 14.2v1.5", "status"),
        Mood::Act => ("M4 4l12 12M16 4 4 16", "alert"),
    };
    html! {
        div class={ "alert after " (mood.class()) } role=(role) {
            svg.icon viewBox="0 0 20 20" aria-hidden="true" { path d=(icon) {} }
            div { p { (text) } }
        }
    }
}

/// The warnings of an answer.
pub(crate) fn warnings(body: &serde_json::Value) -> Markup {
    html! { @for warning in texts(at(body, "warnings")) { (alert(Mood::Look, &words(warning))) } }
}

/// A secret value that is hidden until the user shows it. The script's button copies it without showing it.
pub(crate) fn masked(name: &str, value: &str) -> Markup {
    html! {
        div.masked {
            details.cover {
                summary { span.if-shut { "Show" } span.if-open { "Hide" } span.unseen { " " (name) } }
                code data-copy { (value) }
            }
        }
    }
}

/// The folders above something, each a link.
pub(crate) fn breadcrumb(above: &[(String, String)], name: &str) -> Markup {
    html! {
        div.where {
            @if !above.is_empty() {
                nav aria-label="Breadcrumb" {
                    ol { @for (name, address) in above { li { a href=(address) { (name) } } } }
                }
            }
            h1 { (name) }
        }
    }
}

/// Tabs: name, address, and whether it is the open one.
pub(crate) fn tabs(label: &str, tabs: &[(&str, &str, bool)]) -> Markup {
    html! {
        nav.tabs aria-label=(label) {
            @for (name, address, open) in tabs {
                a href=(address) aria-current=[open.then_some("page")] { (name) }
            }
        }
    }
}

/// A description, in which names stand in backticks.
pub(crate) fn words(text: &str) -> Markup {
    html! {
        @for (at, part) in text.split('`').enumerate() {
            @if at % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

/// A part of a page that the script keeps up to date.
pub(crate) fn live_part(name: &str, content: &Markup) -> Markup {
    html! {
        p.alert.look hidden data-lost role="status" { "Connection lost. The data shown may be out of date. Reconnecting automatically." }
        div data-live={ "/ui/cluster/live?of=" (name) } { (content) }
    }
}
