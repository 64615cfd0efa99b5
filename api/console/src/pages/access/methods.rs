//! Auth methods, and enabling one or a secrets engine.

use std::collections::BTreeMap;

use axum::{
    extract::Path,
    response::{IntoResponse as _, Redirect},
};
use maud::html;
use serde_json::{Value, json};

use crate::{
    client::api::at,
    layout::page::{self, Area, Mood},
    pages::{endpoints, tasks},
    request::{form::Form, frame, outcome::Outcome, pairs::Pairs, user::User},
};

/// All auth methods.
pub(crate) async fn methods(user: User) -> Outcome {
    let said = user.expect(user.get("sys/auth").await)?;
    let methods: BTreeMap<_, _> = said.data().into_iter().flatten().collect();
    let content = html! {
        (super::tabs(&user, "Auth methods"))
        div.head {
            h1 { "Auth methods" }
            @if user.rights.may_write("sys/auth/") { a.button.main href="/ui/enable/auth" { "Enable auth method" } }
        }
        table {
            caption.unseen { "Auth methods" }
            thead { tr { th scope="col" { "Path" } th scope="col" { "Type" } th.wide scope="col" { "Description" } th scope="col" { span.unseen { "Action" } } } }
            tbody {
                @for (path, method) in &methods {
                    tr {
                        td.path { a href=(tasks::landing(&format!("auth/{path}"), text(method, "type"))) { (path) } }
                        td { (text(method, "type")) }
                        td.wide { (text(method, "description")) }
                        td.num { a href=(endpoints::address(&format!("sys/auth/{}/tune", path.trim_end_matches('/')))) { "Settings" span.unseen { " of " (path) } } }
                    }
                }
            }
        }
    };
    user.page("Auth methods", Area::Access, &content)
}

fn text<'v>(method: &'v Value, name: &str) -> &'v str {
    at(method, name).as_str().unwrap_or_default()
}

/// The form that enables an engine (`secret`) or auth method (`auth`).
pub(crate) async fn form(user: User, Path(what): Path<String>) -> Outcome {
    shown(&user, &what, &Pairs::default(), None).await
}

async fn shown(user: &User, what: &str, given: &Pairs, refused: Option<&str>) -> Outcome {
    let is_auth = what == "auth";
    let catalog = user.get("sys/plugins/catalog").await;
    let kinds = catalog
        .field(if is_auth { "auth" } else { "secret" })
        .as_array()
        .cloned()
        .unwrap_or_default();
    let kinds = kinds
        .iter()
        .filter_map(Value::as_str)
        .filter(|kind| !matches!(*kind, "token"));
    let title = if is_auth {
        "Enable an auth method"
    } else {
        "Enable a secrets engine"
    };
    let content = html! {
        div.head { h1 { (title) } }
        @if let Some(why) = refused { (page::alert(Mood::Act, &html! { b { "Not enabled. " } (why) })) }
        form.narrow-form method="post" action={ "/ui/enable/" (if is_auth { "auth" } else { "secret" }) } {
            div.field {
                label for="type" { "Type" }
                @if catalog.is_ok() {
                    select #type name="type" { @for kind in kinds { option value=(kind) selected[kind == given.given("type").unwrap_or("kv")] { (kind) } } }
                } @else { input.path #type name="type" required value=(given.get("type")); }
            }
            div.field {
                label for="path" { "Path" }
                input.path #path name="path" value=(given.get("path")) autocapitalize="none" spellcheck="false" aria-describedby="path-hint";
                p.hint #path-hint { "The mount path. Defaults to the name of the type." }
            }
            div.field {
                label for="description" { "Description" }
                input #description name="description" value=(given.get("description"));
            }
            @if !is_auth {
                div.field {
                    label for="max_lease_ttl" { "Maximum lease TTL" }
                    input.path.duration #max_lease_ttl name="max_lease_ttl" value=(given.get("max_lease_ttl")) autocapitalize="none" spellcheck="false" aria-describedby="ttl-hint";
                    p.hint #ttl-hint { "Limits the lifetime of the engine’s leases and certificates, including a PKI root. For example, 87600h is ten years. Leave empty for the server’s default." }
                }
                div.field {
                    label.tick {
                        input type="checkbox" name="seal_wrap" value="1" checked[given.has("seal_wrap")];
                        span { "Seal wrap: also encrypt every value with the seal " (frame::layers(user, true)) }
                    }
                    p.hint { "You can change this later in the engine’s settings. With an HSM, reading a value that is not cached requires an HSM call." }
                }
            }
            div.actions {
                button.button.main { "Enable" }
                a.button href=(if is_auth { "/ui/access/methods" } else { "/ui/secrets/" }) { "Cancel" }
            }
        }
    };
    user.page(
        title,
        if is_auth { Area::Access } else { Area::Secrets },
        &content,
    )
}

/// Enables it.
pub(crate) async fn enable(user: User, Path(what): Path<String>, Form(form): Form) -> Outcome {
    let kind = form.get("type");
    let path = form.get("path").trim().trim_matches('/');
    let path = if path.is_empty() { kind } else { path };
    let description = form.get("description").trim();
    let (folder, to, body) = if what == "auth" {
        let to = tasks::landing(&format!("auth/{path}/"), kind);
        let body = json!({ "type": kind, "description": description });
        ("sys/auth", to, body)
    } else {
        let options = (kind == "kv").then(|| json!({ "version": "2" }));
        let wrapped = form.has("seal_wrap");
        let config = form
            .given("max_lease_ttl")
            .map_or_else(|| json!({}), |ttl| json!({ "max_lease_ttl": ttl }));
        let body = json!({ "type": kind, "description": description, "seal_wrap": wrapped, "options": options, "config": config });
        ("sys/mounts", "/ui/secrets/".to_owned(), body)
    };
    let said = user.post(&format!("{folder}/{path}"), &body).await;
    if !said.is_ok() {
        return shown(&user, &what, &form, Some(&said.why())).await;
    }
    Ok(Redirect::to(&to).into_response())
}
