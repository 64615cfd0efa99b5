//! The page of audit devices.

use axum::response::{IntoResponse as _, Redirect};
use maud::html;
use serde_json::{Value, json};

use crate::{
    client::api::at,
    layout::page::{self, Area, Mood},
    pages::endpoints,
    request::{form::Form, outcome::Outcome, pairs::Pairs, user::User},
};

/// `/ui/cluster/audit`
pub(crate) async fn audit(user: User) -> Outcome {
    shown(&user, &Pairs::default(), None).await
}

async fn shown(user: &User, given: &Pairs, refused: Option<&str>) -> Outcome {
    let said = user.expect(user.get("sys/audit").await)?;
    let devices: Vec<_> = said.data().into_iter().flatten().collect();
    let text = |device: &Value, name| at(device, name).as_str().unwrap_or_default().to_owned();
    let place = |device: &Value| {
        let options = at(device, "options");
        let place = ["file_path", "address", "facility"].map(|name| text(options, name));
        place.into_iter().find(|place| !place.is_empty())
    };
    let content = html! {
        (super::tabs(user, "Audit"))
        @if devices.is_empty() {
            (page::alert(Mood::Look, &html! { b { "No audit device is enabled. " } "Requests are not recorded, so you cannot trace who accessed a secret." }))
        }
        @if let Some(why) = refused { (page::alert(Mood::Act, &html! { b { "Not enabled. " } (why) })) }
        div.split {
            div {
                h1 { "Audit devices" }
                p { "While audit devices are enabled, at least one must record a request before it is executed, and its response before that is sent." }
                @if !devices.is_empty() {
                    table.after {
                        caption.unseen { "Audit devices" }
                        thead { tr { th scope="col" { "Device" } th scope="col" { "Type" } th scope="col" { "Destination" } th scope="col" { span.unseen { "Action" } } } }
                        tbody {
                            @for (path, device) in &devices {
                                tr {
                                    td.path { (path) }
                                    td { (text(device, "type")) }
                                    td.path { (place(device).unwrap_or_default()) }
                                    td.num {
                                        @if user.rights.may("delete", "sys/audit/") { form method="post" action="/ui/cluster/audit" {
                                            button.button.danger name="disable" value=(path) { "Disable" span.unseen { " " (path) } }
                                        } }
                                    }
                                }
                            }
                        }
                    }
                }
            }
            @if user.rights.may_write("sys/audit/") { section {
                h2 { "Enable a file device" }
                form method="post" action="/ui/cluster/audit" {
                    div.field {
                        label for="file" { "File path" }
                        input.path #file name="file" required value=(given.given("file").unwrap_or("/var/log/strongroom/audit.log")) autocapitalize="none" spellcheck="false" aria-describedby="file-hint";
                        p.hint #file-hint { "Every node writes to this path on its own disk and needs permission to do so." }
                    }
                    div.actions { button.button.main { "Enable" } a.button href=(endpoints::form::address("sys/", "audit/{path}", "post")) { "Another type" } }
                }
            } }
        }
    };
    user.page("Audit", Area::Cluster, &content)
}

/// Enables a file, or disables a device.
pub(crate) async fn change(user: User, Form(form): Form) -> Outcome {
    if let Some(path) = form.given("disable") {
        if !form.has("sure") {
            return sure(&user, path);
        }
        let path = format!("sys/audit/{}", path.trim_end_matches('/'));
        user.expect(user.delete(&path).await)?;
        return Ok(Redirect::to("/ui/cluster/audit").into_response());
    }
    let file = form.get("file").trim();
    // One for each file, named after it.
    let name = file.rsplit('/').next().unwrap_or_default();
    let name = name.split('.').next().filter(|name| !name.is_empty());
    let path = format!("sys/audit/{}", name.unwrap_or("file"));
    let body = json!({ "type": "file", "options": { "file_path": file } });
    let said = user.post(&path, &body).await;
    if !said.is_ok() {
        return shown(&user, &form, Some(&said.why())).await;
    }
    Ok(Redirect::to("/ui/cluster/audit").into_response())
}

fn sure(user: &User, path: &str) -> Outcome {
    let content = html! {
        div.card.narrow {
            h1 { "Disable " span.path { (path) } "?" }
            p { "The device stops recording requests. Its HMACs cannot be compared with those of a device that is enabled later, so compute any hashes that you need with sys/audit-hash first." }
            form method="post" action="/ui/cluster/audit" {
                input type="hidden" name="sure" value="1";
                div.actions.after {
                    button.button.danger name="disable" value=(path) { "Disable device" }
                    a.button href="/ui/cluster/audit" { "Cancel" }
                }
            }
        }
    };
    user.page("Audit", Area::Cluster, &content)
}
