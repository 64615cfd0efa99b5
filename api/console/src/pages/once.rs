//! One-time links: what was wrapped is shown to the first who asks, and to nobody else.
//!
//! Invariants
//! - The link's secret part stands behind a `#`, which browsers send to no server: it is in no log on the way. The script puts it into the
//!   form; without JavaScript the reader pastes it.
//! - Looking at the link opens nothing: programs that fetch links for a preview leave it as it is.

use axum::response::IntoResponse as _;
use http::{HeaderMap, StatusCode, header, request::Parts};
use maud::{Markup, html};
use serde_json::{Map, Value, json};

use crate::{
    client::{
        api::{Asked, Method, Said, at, text_at},
        ask,
    },
    layout::{
        page::{self, Area, Mood},
        text,
    },
    request::{form::Form, namespace::root_api_of, outcome::Outcome, pairs::Pairs, user::User},
};

/// For how long a link can be valid, seconds.
const VALID: [u64; 4] = [900, 3_600, 86_400, 604_800];

/// Asks for how long a link is to be valid.
pub(crate) fn ttl_field() -> Markup {
    html! {
        div.field {
            label for="ttl" { "Valid for" }
            select #ttl name="ttl" { @for ttl in VALID { option value=(ttl) { (text::seconds(ttl)) } } }
        }
    }
}

/// What was chosen there.
pub(crate) fn ttl(form: &Pairs) -> u64 {
    let ttl = form.get("ttl").parse().ok();
    ttl.filter(|ttl| VALID.contains(ttl)).unwrap_or(VALID[0])
}

/// The link to what `said` has wrapped.
pub(crate) fn link(said: &Said, headers: &HeaderMap, ttl: u64) -> Markup {
    let token = text_at(at(&said.body, "wrap_info"), "token");
    let origin = headers
        .get(header::ORIGIN)
        .and_then(|origin| origin.to_str().ok());
    html! {
        div.card {
            h2 { "A link that works once" }
            p { "Valid for " (text::seconds(ttl)) ". Send it to one person. A reader who finds it used up knows that somebody else was first." }
            div.cover.after { code data-copy { (origin.unwrap_or_default()) "/ui/once#" (token) } }
            p.hint.after { "The link is shown this once. Behind the “#” stands the wrapping token, for " code { "strongroom unwrap" } "." }
        }
    }
}

/// `/ui/wrap`: for what is in no store.
pub(crate) async fn draft(user: User) -> Outcome {
    let content = html! {
        div.head { div { h1 { "Share a text once" } p { "It is wrapped, and kept only until somebody opens it or its time is over." } } }
        form.narrow-form method="post" action="/ui/wrap" {
            div.field {
                label for="text" { "Text, or a JSON object" }
                textarea #text name="text" rows="6" required autocomplete="off" spellcheck="false" {}
            }
            (ttl_field())
            div.actions { button.button.main { "Make the link" } }
        }
    };
    user.page("Share a text once", Area::Secrets, &content)
}

/// Wraps what was typed.
pub(crate) async fn wrap(user: User, headers: HeaderMap, Form(form): Form) -> Outcome {
    let (text, ttl) = (form.get("text"), ttl(&form));
    let body = serde_json::from_str(text).map_or_else(|_| json!({ "text": text }), Value::Object);
    let asked = Asked {
        wrap_ttl: Some(ttl),
        ..ask::plainly(
            Some(&user.session.token),
            Method::Post,
            "sys/wrapping/wrap",
            Some(&body),
        )
    };
    let said = user.expect(user.api.ask(asked).await)?;
    let content = html! { div.head { h1 { "Share a text once" } } (link(&said, &headers, ttl)) };
    user.page("Share a text once", Area::Secrets, &content)
}

/// The page that a link leads to.
pub(crate) async fn form() -> Markup {
    asked(None)
}

fn asked(refused: Option<&str>) -> Markup {
    let content = html! {
        div.narrow {
            div.head { div {
                h1 { "Something was shared with you" }
                p { "It can be opened once. Open it when you can keep it: afterwards it is gone here." }
            } }
            @if let Some(why) = refused { (page::alert(Mood::Act, &html! { b { "Not opened. " } (why) })) }
            form.after method="post" action="/ui/once" {
                div.field {
                    label for="token" { "Code" }
                    input.path #token name="token" required autocomplete="off" autocapitalize="none" spellcheck="false" data-from-link aria-describedby="token-hint";
                    p.hint #token-hint { "The link that you were sent, or a wrapping token." }
                }
                div.actions { button.button.main { "Open it now" } }
            }
        }
    };
    page::open("Open once", "", &content)
}

/// Takes out what is wrapped.
pub(crate) async fn open(parts: Parts, Form(given): Form) -> Outcome {
    let api = root_api_of(&parts)?;
    let token = given.get("token").trim();
    let token = token.rsplit('#').next().unwrap_or(token);
    let said = ask::ask(&*api, Some(token), Method::Post, "sys/wrapping/unwrap").await;
    if !said.is_ok() {
        let why = match said.status {
            400 | 403 => {
                "The code is wrong, its time is over, or somebody has opened it before you. If you were to be the only one, tell the sender: it may have been read."
            }
            _ => &said.why(),
        };
        return Ok((StatusCode::BAD_REQUEST, asked(Some(why))).into_response());
    }
    let content = html! {
        div.narrow {
            div.head { div {
                h1 { "Keep this now" }
                p { "It was shown this once, and is gone when you leave this page." }
            } }
            (fields(&said.body))
        }
    };
    Ok(page::open("Opened", "", &content).into_response())
}

/// Whatever was wrapped: a secret of either version, a login, anything else.
fn fields(body: &Value) -> Markup {
    let nothing = Map::new();
    let data = at(body, "data").as_object();
    let auth = at(body, "auth").as_object();
    let inner = data.filter(|data| data.len() == 2 && data.contains_key("metadata"));
    let inner = inner.and_then(|data| data.get("data")?.as_object());
    let fields = inner.or(data).or(auth).unwrap_or(&nothing);
    html! {
        dl.values {
            @for (name, value) in fields {
                dt.path { (name) }
                dd { (uncovered(name, value)) }
            }
        }
    }
}

/// A value that was asked for.
pub(crate) fn uncovered(name: &str, value: &Value) -> Markup {
    html! {
        details.cover open {
            summary { span.if-shut { "Show" } span.if-open { "Cover" } span.unseen { " " (name) } }
            code data-copy { (text::value(value)) }
        }
    }
}
