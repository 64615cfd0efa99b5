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
        ask, replication,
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
            label for="ttl" { "Expires after" }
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
            h2 { "One-time link" }
            p { "Expires in " (text::seconds(ttl)) ". Send it to one recipient. If it has already been used when they open it, someone else has read the secret." }
            div.after { (page::masked("link", &format!("{}/ui/once#{token}", origin.unwrap_or_default()))) }
            p.hint.after { "The link is shown only once. The part after “#” is the wrapping token, which also works with " code { "strongroom unwrap" } "." }
        }
    }
}

/// `/ui/wrap`: for what is in no store.
pub(crate) async fn draft(user: User) -> Outcome {
    let content = html! {
        div.head { div { h1 { "Wrap a secret" } p { "Creates a one-time link with response wrapping. The text is stored until the link is opened or expires." } } }
        form.narrow-form method="post" action="/ui/wrap" {
            div.field {
                label for="text" { "Text or JSON object" }
                textarea.covered #text name="text" rows="6" placeholder=" " required autocomplete="off" spellcheck="false" {}
            }
            (ttl_field())
            div.actions { button.button.main { "Create link" } }
        }
    };
    user.page("Wrap a secret", Area::Secrets, &content)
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
    let content = html! { div.head { h1 { "Wrap a secret" } } (link(&said, &headers, ttl)) };
    user.page("Wrap a secret", Area::Secrets, &content)
}

/// The page that a link leads to.
pub(crate) async fn form() -> Markup {
    asked(None)
}

fn asked(refused: Option<&str>) -> Markup {
    let content = html! {
        div.narrow {
            div.head { div {
                h1 { "Unwrap a secret" }
                p { "A wrapped secret can be unwrapped only once. Be ready to store it." }
            } }
            @if let Some(why) = refused { (page::alert(Mood::Act, &html! { b { "Unwrapping failed. " } (why) })) }
            form.after method="post" action="/ui/once" {
                div.field {
                    label for="token" { "Link or wrapping token" }
                    input.path #token name="token" type="password" required autocomplete="off" autocapitalize="none" spellcheck="false" data-from-link aria-describedby="token-hint";
                    p.hint #token-hint { "Paste the one-time link that you received, or a wrapping token." }
                }
                div.actions { button.button.main { "Unwrap" } }
            }
        }
    };
    page::open("Unwrap a secret", "", &content)
}

/// Takes out what is wrapped.
pub(crate) async fn open(parts: Parts, Form(given): Form) -> Outcome {
    let api = root_api_of(&parts)?;
    let token = given.get("token").trim();
    let token = token.rsplit('#').next().unwrap_or(token);
    let said = ask::ask(&*api, Some(token), Method::Post, "sys/wrapping/unwrap").await;
    if !said.is_ok() {
        let why = match said.status {
            400 | 403 if !replication::is_disabled_on_secondary(&said) => {
                "The wrapping token is invalid, has expired or has already been used. If you are the only intended recipient, tell the sender: someone else may have read the secret."
            }
            _ => &said.why(),
        };
        return Ok((StatusCode::BAD_REQUEST, asked(Some(why))).into_response());
    }
    let content = html! {
        div.narrow {
            div.head { div {
                h1 { "Unwrapped secret" }
                p { "Store these values now. They cannot be retrieved after you leave this page." }
            } }
            (fields(&said.body))
        }
    };
    Ok(page::open("Unwrapped secret", "", &content).into_response())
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
                dd { (page::masked(name, &text::value(value))) }
            }
        }
    }
}

/// A value that was asked for.
pub(crate) fn uncovered(name: &str, value: &Value) -> Markup {
    html! {
        details.cover open {
            summary { span.if-shut { "Show" } span.if-open { "Hide" } span.unseen { " " (name) } }
            code data-copy { (text::value(value)) }
        }
    }
}
