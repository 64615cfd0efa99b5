//! One-time links: a wrapped secret is shown to the first person who unwraps it, and to nobody
//! else.
//!
//! Invariants
//! - The wrapping token is in the link's fragment, which browsers send to no server, so it appears
//!   in no access log of a proxy or server. `console.js` copies it into the form; without
//!   JavaScript, the recipient pastes it.
//! - Fetching the link unwraps nothing, so programs that generate link previews do not use it up.

use axum::response::IntoResponse as _;
use http::{HeaderMap, StatusCode, header, request::Parts};
use maud::{Html, html};
use serde_json::{Value, json};
use strongroom_responses::{
    engines::KvReadMetadata,
    envelope::{ResponseEnvelope, field_names},
};

use crate::{
    client::{
        api::{ApiCall, ApiMethod, ApiResponse, MalformedResponse, json_field},
        calls,
        known_error::KnownApiError,
        replication,
    },
    layout::{
        page::{self, NavigationArea},
        text,
    },
    request::{
        form::FormBody, namespace::root_namespace_api, page_result::PageResult, params::FormParams,
        user::ConsoleUser,
    },
};

/// The lifetimes that a link can have.
const WRAP_TTL_CHOICES_SECONDS: [u64; 4] = [900, 3_600, 86_400, 604_800];

/// Renders the selector for a link's lifetime.
pub(crate) fn render_ttl_field() -> Html {
    html! {
        div.field {
            label for="ttl" { "Expires after" }
            select #ttl name="ttl" {
                @for ttl in WRAP_TTL_CHOICES_SECONDS {
                    option value=(ttl) { (text::format_rounded_duration(ttl)) }
                }
            }
        }
    }
}

/// The lifetime selected in [`render_ttl_field`], in seconds; the shortest if the value is not one
/// of the choices.
pub(crate) fn selected_ttl(form: &FormParams) -> u64 {
    let ttl = form.get("ttl").parse().ok();
    ttl.filter(|ttl| WRAP_TTL_CHOICES_SECONDS.contains(ttl))
        .unwrap_or(WRAP_TTL_CHOICES_SECONDS[0])
}

/// Renders the link for the wrapping token in `response`.
pub(crate) fn render_one_time_link(
    response: &ApiResponse,
    headers: &HeaderMap,
    ttl: u64,
) -> Result<Html, MalformedResponse> {
    let ResponseEnvelope { wrap_info, .. } = response.parse_envelope()?;
    let token = wrap_info.as_ref().map_or("", |info| info.token.reveal());
    let origin = headers
        .get(header::ORIGIN)
        .and_then(|origin| origin.to_str().ok());

    Ok(html! {
        div.card {
            h2 { "One-time link" }
            p {
                "Expires in " (text::format_rounded_duration(ttl))
                ". Send it to one recipient. If it has already been used when they open it, \
                 someone else has read the secret."
            }
            div.gap-above {
                (page::masked_value(
                    "link",
                    &format!("{}/ui/once#{token}", origin.unwrap_or_default()),
                ))
            }
            p.hint.gap-above {
                "The link is shown only once. The part after “#” is the wrapping token, which also \
                 works with "
                code { "strongroom unwrap" } "."
            }
        }
    })
}

/// `/ui/wrap`: the form for wrapping text that is not stored as a secret.
pub(crate) async fn show_wrap_form(user: ConsoleUser) -> PageResult {
    let content = html! {
        div.page-header {
            div {
                h1 { "Wrap a secret" }
                p {
                    "Creates a one-time link with response wrapping. The text is stored until the \
                     link is opened or expires."
                }
            }
        }
        form.narrow-form method="post" action="/ui/wrap" {
            div.field {
                label for="text" { "Text or JSON object" }
                textarea.masked-input #text name="text" rows="6" placeholder=" " required
                    autocomplete="off" spellcheck="false" {}
            }
            (render_ttl_field())
            div.actions { button.button.primary { "Create link" } }
        }
    };
    user.render_page("Wrap a secret", NavigationArea::Secrets, &content)
}

/// Wraps the submitted text or JSON object.
pub(crate) async fn wrap(
    user: ConsoleUser,
    headers: HeaderMap,
    FormBody(form): FormBody,
) -> PageResult {
    let text = form.get("text");
    let ttl = selected_ttl(&form);
    let body = serde_json::from_str(text).map_or_else(|_| json!({ "text": text }), Value::Object);
    let request = ApiCall {
        wrap_ttl: Some(ttl),
        ..calls::new_request(
            Some(&user.session.token),
            ApiMethod::Post,
            "sys/wrapping/wrap",
            Some(&body),
        )
    };
    let response = user.require_success(user.api.ask(request).await)?;
    let content = html! {
        div.page-header { h1 { "Wrap a secret" } }
        (render_one_time_link(&response, &headers, ttl)?)
    };
    user.render_page("Wrap a secret", NavigationArea::Secrets, &content)
}

/// Shows the page that a one-time link leads to.
pub(crate) async fn show_unwrap_form() -> Html {
    render_unwrap_page(None)
}

fn render_unwrap_page(error: Option<&str>) -> Html {
    let content = html! {
        div.narrow {
            div.page-header {
                div {
                    h1 { "Unwrap a secret" }
                    p { "A wrapped secret can be unwrapped only once. Be ready to store it." }
                }
            }
            (page::error_alert("Unwrapping failed.", error))
            form.gap-above method="post" action="/ui/once" {
                div.field {
                    label for="token" { "Link or wrapping token" }
                    input.mono #token name="token" type="password" required autocomplete="off"
                        autocapitalize="none" spellcheck="false" data-from-link
                        aria-describedby="token-hint";
                    p.hint #token-hint {
                        "Paste the one-time link that you received, or a wrapping token."
                    }
                }
                div.actions { button.button.primary { "Unwrap" } }
            }
        }
    };
    page::unauthenticated_page("Unwrap a secret", "", &content)
}

/// Unwraps the submitted link or wrapping token, and shows the values.
pub(crate) async fn unwrap_secret(parts: Parts, FormBody(params): FormBody) -> PageResult {
    let api = root_namespace_api(&parts)?;
    let token = params.get("token").trim();
    let token = token.rsplit('#').next().unwrap_or(token);
    let response =
        calls::send_without_body(&*api, Some(token), ApiMethod::Post, "sys/wrapping/unwrap").await;
    if !response.is_ok() {
        let reason = match response.status {
            _ if response.known_error() == Some(KnownApiError::ApprovalPending) => {
                "The request still needs approval. The wrapping token stays valid until it expires."
            }
            400 | 403 if !replication::is_disabled_on_secondary(&response) => {
                "The wrapping token is invalid, has expired or has already been used. If you are \
                 the only intended recipient, tell the sender: someone else may have read the \
                 secret."
            }
            _ => &response.error_message(),
        };
        return Ok((StatusCode::BAD_REQUEST, render_unwrap_page(Some(reason))).into_response());
    }

    let content = html! {
        div.narrow {
            div.page-header {
                div {
                    h1 { "Unwrapped secret" }
                    p {
                        "Store these values now. They cannot be retrieved after you leave this \
                         page."
                    }
                }
            }
            (render_unwrapped_fields(&response.body))
        }
    };
    Ok(page::unauthenticated_page("Unwrapped secret", "", &content).into_response())
}

/// Renders the fields of any unwrapped response: a KV secret of either version, a login, or other
/// data.
pub(crate) fn render_unwrapped_fields(body: &Value) -> Html {
    let data = json_field(body, field_names::DATA).as_object();
    let auth = json_field(body, field_names::AUTH).as_object();
    let kv2_data = data.filter(|data| data.len() == 2 && data.contains_key("metadata"));
    let kv2_data = kv2_data.and_then(|data| data.get(KvReadMetadata::DATA_FIELD)?.as_object());
    // Some responses, such as a certificate in PEM format, have no envelope.
    let bare_body = body
        .as_object()
        .filter(|body| !body.contains_key(field_names::REQUEST_ID));
    let fields = kv2_data.or(data).or(auth).or(bare_body);
    html! {
        dl.values {
            @for (name, value) in fields.into_iter().flatten() {
                dt.mono { (name) }
                dd { (page::masked_value(name, &text::format_value(value))) }
            }
        }
    }
}

/// Renders a secret value that the user has requested, unmasked.
pub(crate) fn render_revealed_value(name: &str, value: &Value) -> Html {
    html! {
        details.secret-mask open {
            summary {
                span.if-closed { "Show" } span.if-open { "Hide" } span.sr-only { " " (name) }
            }
            code data-copy { (text::format_value(value)) }
        }
    }
}
