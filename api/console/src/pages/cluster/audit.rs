//! The page of audit devices.

use std::collections::BTreeMap;

use axum::response::{IntoResponse as _, Redirect};
use maud::html;
use serde_json::json;
use strongroom_kit::fields::parse_bool;
use strongroom_responses::audit::{AuditDeviceResponse, SYSTEM_RECORDS_OPTION};

use crate::{
    layout::page::{self, NavigationArea, Severity},
    pages::endpoints,
    request::{form::FormBody, page_result::PageResult, params::FormParams, user::ConsoleUser},
};

/// `/ui/cluster/audit`
pub(crate) async fn show_audit(user: ConsoleUser) -> PageResult {
    render_page(&user, &FormParams::default(), None).await
}

async fn render_page(user: &ConsoleUser, params: &FormParams, error: Option<&str>) -> PageResult {
    let response = user.require_success(user.get("sys/audit").await)?;
    let devices: BTreeMap<String, AuditDeviceResponse> = response.parse_data()?;

    let logs = super::audit_heads::render(user).await;

    let content = html! {
        (super::render_cluster_tabs(user, "Audit"))
        @if devices.is_empty() {
            (page::alert(Severity::Warning, &html! {
                b { "No audit device is enabled. " }
                "Requests are not recorded, so you cannot trace who accessed a secret."
            }))
        }
        (page::error_alert("Not enabled.", error))
        div.columns {
            div {
                h1 { "Audit devices" }
                p {
                    "While audit devices are enabled, at least one must record a request before it \
                     is executed, and its response before that is sent."
                }
                @if !devices.is_empty() {
                    div.scroll tabindex="0" role="region" aria-label="Audit device list" {
                        table.gap-above {
                            caption.sr-only { "Audit devices" }
                            thead {
                                tr {
                                    th scope="col" { "Device" }
                                    th scope="col" { "Type" }
                                    th scope="col" { "Destination" }
                                    th scope="col" { "System records" }
                                    th scope="col" { span.sr-only { "Action" } }
                                }
                            }
                            tbody {
                                @for (path, device) in &devices {
                                    tr {
                                        td.mono { (path) }
                                        td { (device.r#type) }
                                        td.mono { (destination(device).unwrap_or_default()) }
                                        td { @if has_system_records(device) { "Yes" } @else { "No" } }
                                        td.numeric {
                                            @if user.preloaded_capabilities.allows("delete", "sys/audit/") {
                                                form method="post" action="/ui/cluster/audit" {
                                                    button.button.danger name="disable" value=(path) {
                                                        "Disable" span.sr-only { " " (path) }
                                                    }
                                                }
                                            }
                                        }
                                    }
                                }
                            }
                        }
                    }
                }
            }
            @if user.preloaded_capabilities.allows_write("sys/audit/") {
                section {
                    h2 { "Enable a file device" }
                    form method="post" action="/ui/cluster/audit" {
                        div.field {
                            label for="file" { "File path" }
                            input.mono #file name="file" required
                                value=(params.get_non_empty("file")
                                    .unwrap_or("/var/log/strongroom/audit.log"))
                                autocapitalize="none" spellcheck="false"
                                aria-describedby="file-hint";
                            p.hint #file-hint {
                                "Every node writes to this path on its own disk and needs \
                                 permission to do so."
                            }
                        }
                        div.field {
                            label.checkbox {
                                input type="checkbox" name=(SYSTEM_RECORDS_OPTION)
                                    checked[params.has(SYSTEM_RECORDS_OPTION)];
                                span { "Also record what the server does by itself" }
                            }
                        }
                        div.actions {
                            button.button.primary { "Enable" }
                            a.button
                                href=(endpoints::form::form_url("sys/", "audit/{path}", "post"))
                            {
                                "Another type"
                            }
                        }
                    }
                }
            }
        }
        (logs)
    };
    user.render_page("Audit", NavigationArea::Cluster, &content)
}

fn has_system_records(device: &AuditDeviceResponse) -> bool {
    let option = device.options.get(SYSTEM_RECORDS_OPTION);
    option.and_then(|text| parse_bool(text)) == Some(true)
}

fn destination(device: &AuditDeviceResponse) -> Option<&str> {
    let options = ["file_path", "address", "facility"].into_iter();
    let mut values = options.filter_map(|name| device.options.get(name).map(String::as_str));
    values.find(|value| !value.is_empty())
}

/// Enables a file device, or disables a device after confirmation.
pub(crate) async fn change_audit(user: ConsoleUser, FormBody(form): FormBody) -> PageResult {
    if let Some(path) = form.get_non_empty("disable") {
        if !form.has("sure") {
            return render_disable_confirmation(&user, path);
        }
        let path = format!("sys/audit/{}", path.trim_end_matches('/'));
        user.require_success(user.delete(&path).await)?;
        return Ok(Redirect::to("/ui/cluster/audit").into_response());
    }

    let file = form.get("file").trim();
    // The device is named after its file, so that devices for different files get different paths.
    let name = file.rsplit('/').next().unwrap_or_default();
    let name = name.split('.').next().filter(|name| !name.is_empty());
    let path = format!("sys/audit/{}", name.unwrap_or("file"));
    let mut options = BTreeMap::from([("file_path", file)]);
    if form.has(SYSTEM_RECORDS_OPTION) {
        options.insert(SYSTEM_RECORDS_OPTION, "true");
    }
    let body = json!({ "type": "file", "options": options });
    let response = user.post(&path, &body).await;
    if !response.is_ok() {
        return render_page(&user, &form, Some(&response.error_message())).await;
    }
    Ok(Redirect::to("/ui/cluster/audit").into_response())
}

fn render_disable_confirmation(user: &ConsoleUser, path: &str) -> PageResult {
    let content = html! {
        div.card.narrow {
            h1 { "Disable " span.mono { (path) } "?" }
            p {
                "The device stops recording requests. Its HMACs cannot be compared with those of a \
                 device that is enabled later, so compute any hashes that you need with \
                 sys/audit-hash first."
            }
            form method="post" action="/ui/cluster/audit" {
                input type="hidden" name="sure" value="1";
                div.actions.gap-above {
                    button.button.danger name="disable" value=(path) { "Disable device" }
                    a.button href="/ui/cluster/audit" { "Cancel" }
                }
            }
        }
    };
    user.render_page("Audit", NavigationArea::Cluster, &content)
}
