//! The list of auth methods, and the form that enables an auth method or a secrets engine.

use std::collections::{BTreeMap, BTreeSet};

use axum::{
    extract::Path,
    response::{IntoResponse as _, Redirect},
};
use maud::{Html, html};
use serde_json::json;
use strongroom_responses::access::{MountResponse, PluginCatalogResponse};

use crate::{
    layout::page::{self, NavigationArea},
    pages::{endpoints, tasks},
    request::{
        form::FormBody,
        page_frame,
        page_result::PageResult,
        params::FormParams,
        user::{ConsoleUser, page_type},
    },
};

/// Lists the enabled auth methods.
pub(crate) async fn list_auth_methods(user: ConsoleUser) -> PageResult {
    let response = user.require_success(user.get("sys/auth").await)?;
    let methods: BTreeMap<String, MountResponse> = response.parse_data()?;

    let content = html! {
        (super::render_access_tabs(&user, "Auth methods"))
        div.page-header {
            h1 { "Auth methods" }
            @if user.preloaded_capabilities.allows_write("sys/auth/") {
                a.button.primary href="/ui/enable/auth" { "Enable auth method" }
            }
        }
        table {
            caption.sr-only { "Auth methods" }
            thead {
                tr {
                    th scope="col" { "Path" }
                    th scope="col" { "Type" }
                    th.desktop-only scope="col" { "Description" }
                    th scope="col" { span.sr-only { "Action" } }
                }
            }
            tbody {
                @for (path, method) in &methods {
                    tr {
                        td.mono {
                            a href=(tasks::mount_landing_url(
                                &format!("auth/{path}"),
                                page_type(method),
                            )) {
                                (path)
                            }
                        }
                        td { (method.r#type) }
                        td.desktop-only.message { (method.description) }
                        td.numeric {
                            a href=(endpoints::explorer_url(
                                &format!("sys/auth/{}/tune", path.trim_end_matches('/')),
                            )) {
                                "Settings" span.sr-only { " of " (path) }
                            }
                        }
                    }
                }
            }
        }
    };

    user.render_page("Auth methods", NavigationArea::Access, &content)
}

/// The form that enables an engine (`secret`) or auth method (`auth`).
pub(crate) async fn show_enable_form(
    user: ConsoleUser,
    Path(mount_class): Path<String>,
) -> PageResult {
    render_enable_form(&user, &mount_class, &FormParams::default(), None).await
}

async fn render_enable_form(
    user: &ConsoleUser,
    mount_class: &str,
    params: &FormParams,
    error: Option<&str>,
) -> PageResult {
    let is_auth = mount_class == "auth";
    let catalog = user.get("sys/plugins/catalog").await;
    let PluginCatalogResponse { detailed, .. } = catalog.parse_data()?;
    let plugin_type = if is_auth { "auth" } else { "secret" };
    let mount_types: BTreeSet<&str> = detailed
        .iter()
        .filter(|plugin| plugin.r#type == plugin_type && plugin.name != "token")
        .map(|plugin| &*plugin.name)
        .collect();
    let title = if is_auth {
        "Enable an auth method"
    } else {
        "Enable a secrets engine"
    };

    let content = html! {
        div.page-header { h1 { (title) } }
        (page::error_alert("Not enabled.", error))
        form.narrow-form method="post"
            action={ "/ui/enable/" (if is_auth { "auth" } else { "secret" }) }
        {
            div.field {
                label for="type" { "Type" }
                @if catalog.is_ok() {
                    select #type name="type" {
                        @for mount_type in mount_types {
                            option value=(mount_type)
                                selected[mount_type == params.get_non_empty("type").unwrap_or("kv")]
                            {
                                (mount_type)
                            }
                        }
                    }
                } @else {
                    input.mono #type name="type" required value=(params.get("type"));
                }
            }
            div.field {
                label for="path" { "Path" }
                input.mono #path name="path" value=(params.get("path")) autocapitalize="none"
                    spellcheck="false" aria-describedby="path-hint";
                p.hint #path-hint { "The mount path. Defaults to the name of the type." }
            }
            div.field {
                label for="description" { "Description" }
                input #description name="description" value=(params.get("description"));
            }
            @if !is_auth { (render_engine_settings(user, params)) }
            div.actions {
                button.button.primary { "Enable" }
                a.button href=(if is_auth { "/ui/access/methods" } else { "/ui/secrets/" }) {
                    "Cancel"
                }
            }
        }
    };
    user.render_page(
        title,
        if is_auth {
            NavigationArea::Access
        } else {
            NavigationArea::Secrets
        },
        &content,
    )
}

/// The inputs that only a secrets engine has.
fn render_engine_settings(user: &ConsoleUser, params: &FormParams) -> Html {
    html! {
        div.field {
            label for="max_lease_ttl" { "Maximum lease TTL" }
            input.mono.duration #max_lease_ttl name="max_lease_ttl"
                value=(params.get("max_lease_ttl")) autocapitalize="none" spellcheck="false"
                aria-describedby="ttl-hint";
            p.hint #ttl-hint {
                "Limits the lifetime of the engine’s leases and certificates, including a PKI \
                 root. For example, 87600h is ten years. Leave empty for the server’s default."
            }
        }
        div.field {
            label.checkbox {
                input type="checkbox" name="seal_wrap" value="1" checked[params.has("seal_wrap")];
                span {
                    "Seal wrap: also encrypt every value with the seal "
                    (page_frame::render_seal_wrap_badge(user))
                }
            }
            p.hint {
                "You can change this later in the engine’s settings. With an HSM, reading a value \
                 that is not cached requires an HSM call."
            }
        }
    }
}

/// Enables the secrets engine or auth method that the form describes.
pub(crate) async fn enable_mount(
    user: ConsoleUser,
    Path(mount_class): Path<String>,
    FormBody(form): FormBody,
) -> PageResult {
    let mount_type = form.get("type");
    let path = form.get("path").trim().trim_matches('/');
    let path = if path.is_empty() { mount_type } else { path };
    let description = form.get("description").trim();

    let (api_prefix, body) = if mount_class == "auth" {
        let body = json!({ "type": mount_type, "description": description });
        ("sys/auth", body)
    } else {
        let options = (mount_type == "kv").then(|| json!({ "version": "2" }));
        let seal_wrap = form.has("seal_wrap");
        let config = form
            .get_non_empty("max_lease_ttl")
            .map_or_else(|| json!({}), |ttl| json!({ "max_lease_ttl": ttl }));
        let body = json!({
            "type": mount_type,
            "description": description,
            "seal_wrap": seal_wrap,
            "options": options,
            "config": config,
        });
        ("sys/mounts", body)
    };

    let response = user.post(&format!("{api_prefix}/{path}"), &body).await;
    if !response.is_ok() {
        return render_enable_form(&user, &mount_class, &form, Some(&response.error_message()))
            .await;
    }
    if mount_class != "auth" {
        return Ok(Redirect::to("/ui/secrets/").into_response());
    }

    // The name may have selected a plugin that overrides a built-in auth method.
    let mount_path = format!("auth/{path}/");
    let response = user
        .get(&format!("sys/internal/ui/mounts/{mount_path}"))
        .await;
    let mount: MountResponse = response.parse_data()?;
    let page_type = if response.is_ok() {
        page_type(&mount)
    } else {
        mount_type
    };
    Ok(Redirect::to(&tasks::mount_landing_url(&mount_path, page_type)).into_response())
}
