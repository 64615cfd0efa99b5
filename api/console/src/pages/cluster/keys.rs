//! The page of seal keys and barrier keys: their state, what old keys still protect, and rotation.

use axum::response::{IntoResponse as _, Redirect};
use maud::{Html, html};
use serde_json::json;
use strongroom_responses::{
    keys::{PhysicalKeyState, PhysicalKeyStatus, RewrapStatusResponse},
    seal::SealBackendStatusResponse,
};

use super::key_holders;
use crate::{
    client::api::ApiResponse,
    layout::{
        page::{self, NavigationArea, Severity, live_region},
        text,
    },
    pages::rotation::{ROTATE_SEAL_PATH, rotation_warning},
    request::{
        form::FormBody,
        page_result::{EarlyResponse, PageResult},
        user::ConsoleUser,
    },
};

const TITLE: &str = "HSM and keys";
const REWRAP_PATH: &str = "sys/sealwrap/rewrap";
const MANUAL_ROTATION_HINT: &str = "To rotate the seal key, create a key with the HSM’s tools, set \
    `key_label` to it on every node, and restart them one at a time. The leader cannot generate one, \
    because its configuration lacks `generate_key`.";
/// The API path, button label and description of each action. The path is also its value of the
/// form field `do`.
const KEY_ACTIONS: [(&str, &str, &str); 4] = [
    (
        "sys/rotate",
        "Rotate the barrier key",
        "Generates a new barrier key. New values use it at once, and existing values are \
         re-encrypted in the background. Clients are not affected.",
    ),
    (
        ROTATE_SEAL_PATH,
        "Rotate the seal key",
        "Generates a new seal key, which becomes active when every node can use it. The root key, \
         the barrier key and the cluster CA are rotated with it.",
    ),
    (
        "sys/rotate/cluster-ca",
        "Rotate the cluster CA",
        "Replaces the CA that nodes use to authenticate each other. Existing connections stay \
         open.",
    ),
    (
        REWRAP_PATH,
        "Rewrap now",
        "Scans all stored values, counts them by key, and re-encrypts those that an old key \
         protects.",
    ),
];

/// `/ui/cluster/keys`
pub(crate) async fn show_keys(user: ConsoleUser) -> PageResult {
    let is_started = user.uri.query() == Some("done");
    render_page(
        &user,
        &html! {
            @if is_started {
                (page::alert(Severity::Success, &html! {
                    "Started. The operation continues in the background."
                }))
            }
        },
    )
    .await
}

/// Starts one of [`KEY_ACTIONS`], cancels a seal key rotation, or verifies a key share. A rotation
/// needs confirmation.
pub(crate) async fn change_keys(user: ConsoleUser, FormBody(form): FormBody) -> PageResult {
    if form.get("do") == "cancel" {
        return cancel_seal_rotation(&user).await;
    }
    if form.get("do") == key_holders::VERIFY_ACTION {
        return render_page(&user, &key_holders::verify(&user, &form).await?).await;
    }

    let Some((path, label, description)) = KEY_ACTIONS
        .iter()
        .find(|(path, ..)| *path == form.get("do"))
    else {
        return Ok(page::not_found().await.into_response());
    };
    if let Some(warning) = rotation_warning(path)
        && !form.has("sure")
    {
        let content = html! {
            div.card.narrow {
                h1 { (label) "?" }
                p { (description) }
                (page::alert(Severity::Warning, &html! { (warning) }))
                form method="post" action="/ui/cluster/keys" {
                    input type="hidden" name="sure" value="1";
                    div.actions.gap-above {
                        button.button.danger name="do" value=(path) { "Rotate" }
                        a.button href="/ui/cluster/keys" { "Cancel" }
                    }
                }
            }
        };
        return user.render_page(TITLE, NavigationArea::Cluster, &content);
    }

    let response = user.post(path, &json!({})).await;
    if response.is_ok() {
        return Ok(Redirect::to("/ui/cluster/keys?done").into_response());
    }
    render_page(&user, &render_error(&response)).await
}

/// Renders the result directly, because a redirect would lose the warnings.
async fn cancel_seal_rotation(user: &ConsoleUser) -> PageResult {
    let response = user.delete(ROTATE_SEAL_PATH).await;
    if !response.is_ok() {
        return render_page(user, &render_error(&response)).await;
    }
    let notice = html! {
        (page::alert(Severity::Success, &html! { "Any pending seal key rotation was canceled." }))
        (page::warnings(&response.body))
    };
    render_page(user, &notice).await
}

fn render_error(response: &ApiResponse) -> Html {
    page::alert(
        Severity::Error,
        &html! { b { "Request failed. " } (page::inline_code(&response.error_message())) },
    )
}

async fn render_page(user: &ConsoleUser, notice: &Html) -> PageResult {
    let holders = key_holders::render(user).await?;
    let allows_any = |paths: &[&str]| user.preloaded_capabilities.allows_any(paths);
    if !allows_any(&[REWRAP_PATH])
        && allows_any(&[key_holders::LIST_PATH, key_holders::VERIFY_PATH])
    {
        let content = html! {
            (super::render_cluster_tabs(user, TITLE))
            div.page-header { h1 { (TITLE) } }
            (notice)
            (holders)
        };
        return user.render_page(TITLE, NavigationArea::Cluster, &content);
    }

    let (key_status, may_generate_key) = load_key_status(user).await?;
    let capabilities = user
        .capabilities_at(&KEY_ACTIONS.map(|(path, ..)| path))
        .await;
    let actions: Vec<_> = KEY_ACTIONS
        .iter()
        .filter(|(path, ..)| capabilities.allows_write(path) && capabilities.allows("sudo", path))
        .collect();
    let may_cancel = capabilities.allows("delete", ROTATE_SEAL_PATH)
        && capabilities.allows("sudo", ROTATE_SEAL_PATH);

    let content = html! {
        (super::render_cluster_tabs(user, TITLE))
        (notice)
        (live_region("keys", &key_status))
        (holders)
        @if !actions.is_empty() || may_cancel {
            section {
                h2 { "Key rotation" }
                @for (path, label, description) in actions {
                    form.action-row method="post" action="/ui/cluster/keys" {
                        @if *path == ROTATE_SEAL_PATH && !may_generate_key {
                            p { (page::inline_code(MANUAL_ROTATION_HINT)) }
                        } @else {
                            p { (description) }
                            button.button name="do" value=(path) { (label) }
                        }
                    }
                }
                @if may_cancel {
                    form.action-row method="post" action="/ui/cluster/keys" {
                        p {
                            "Abandons a new seal key that is not active yet. The active key stays \
                             in use."
                        }
                        button.button name="do" value="cancel" { "Cancel pending rotation" }
                    }
                }
            }
        }
    };
    user.render_page(TITLE, NavigationArea::Cluster, &content)
}

/// Renders the part of the page that server-sent events update.
pub(super) async fn render_key_status(user: &ConsoleUser) -> Result<Html, EarlyResponse> {
    Ok(load_key_status(user).await?.0)
}

/// Also returns whether the leader may generate a seal key.
async fn load_key_status(user: &ConsoleUser) -> Result<(Html, bool), EarlyResponse> {
    let (rewrap_status, seals) =
        tokio::join!(user.get(REWRAP_PATH), user.get("sys/seal-backend-status"));
    let key_warnings = page::warnings(&rewrap_status.body);
    let rewrap_status: RewrapStatusResponse = user.require_success(rewrap_status)?.parse_data()?;
    let is_prepared = rewrap_status
        .seal_keys
        .iter()
        .any(|key| key.state == PhysicalKeyState::Prepared);

    let content = html! {
        div.page-header {
            div {
                h1 { (status_heading(&rewrap_status)) }
                @if !rewrap_status.fully_wrapped {
                    p { "Do not remove a seal yet." }
                }
            }
        }
        (page::warnings(&seals.body))
        (page::read_failure("The health of the seals", &seals))
        (key_warnings)
        @if let Some(reason) = &rewrap_status.waits_for {
            (page::alert(Severity::Warning, &html! {
                b {
                    (if is_prepared { "The new key is not active yet. " } else { "Not finished. " })
                }
                (page::inline_code(reason))
            }))
        }
        @if !rewrap_status.nodes_behind.is_empty() {
            (page::alert(Severity::Warning, &html! {
                b { "Nodes that still unseal with an old key: " }
                (rewrap_status.nodes_behind.join(", "))
            }))
        }
        @if let Some(time) = &rewrap_status.break_glass_used {
            (page::alert(Severity::Warning, &html! {
                "The break-glass key was used on " (text::render_time(time)) "."
            }))
        }
        (render_seal_keys(&rewrap_status, &seals.parse_body()?))
        div.columns.equal {
            (render_rewrap_status(&rewrap_status)) (render_barrier_keys(&rewrap_status))
        }
    };
    Ok((content, rewrap_status.hsm_generate_key != Some(false)))
}

fn status_heading(status: &RewrapStatusResponse) -> &'static str {
    if status.fully_wrapped {
        return "All data is encrypted with the current keys.";
    }
    match (status.is_running, &status.waits_for) {
        (true, None) => "Values are being re-encrypted.",
        (false, Some(_)) => "Not every node has confirmed the current keys.",
        (true, Some(_)) | (false, None) => "A key rotation is in progress.",
    }
}

fn render_seal_keys(
    rewrap_status: &RewrapStatusResponse,
    seals: &SealBackendStatusResponse,
) -> Html {
    let is_unavailable = |name: &str| {
        let mut backends = seals.backends.iter();
        backends.any(|seal| seal.name == name && !seal.healthy)
    };

    html! {
        section #seal-keys {
            h2 { "Seal keys" }
            table {
                caption.sr-only { "Seal keys, newest first" }
                thead {
                    tr {
                        th scope="col" { "Version" }
                        th scope="col" { "Seal and label" }
                        th scope="col" { "State" }
                        th.numeric scope="col" { "Values" }
                    }
                }
                tbody {
                    @for key in rewrap_status.seal_keys.iter().rev() {
                        tr {
                            td { (key.version.unwrap_or_default()) }
                            td.mono {
                                (key.seal) " " span.muted { (key.label) }
                                (render_may_destroy(key))
                            }
                            td {
                                @if is_unavailable(&key.seal) {
                                    b.warning { "Unavailable" }
                                } @else if key.state == PhysicalKeyState::Active {
                                    b.success { "Active" }
                                } @else if key.state == PhysicalKeyState::Prepared {
                                    b.warning { "Prepared" }
                                } @else if key.destroyed {
                                    "Destroyed"
                                } @else {
                                    "Decrypt only"
                                }
                            }
                            td.numeric {
                                @if let Some(values) = key.values {
                                    (text::format_number(values))
                                } @else {
                                    span.muted { "not counted" }
                                }
                            }
                        }
                    }
                }
            }
            p.muted {
                (page::inline_code(
                    "Snapshots that were saved manually are not checked: `snapshot inspect` lists \
                     the keys that one needs. `operator seal keys` also lists HMAC keys.",
                ))
            }
        }
    }
}

/// Renders whether a key may be destroyed and, if not, why.
fn render_may_destroy(key: &PhysicalKeyStatus) -> Html {
    html! {
        @if key.destroyed {
            div.muted { "No longer in any node’s HSM" }
        } @else if key.may_destroy {
            div { b.success { "May be destroyed" } }
            @if let Some(saved) = &key.manual_snapshots {
                div.message {
                    b.warning { (saved.count) " manually saved snapshot(s) would become unreadable." }
                    " The last is from " (saved.last_time) "."
                }
            }
        } @else if key.state != PhysicalKeyState::Active {
            div { b.warning { "Must be kept" } }
            @for reason in &key.reasons {
                div.muted.message { (page::inline_code(&reason.message)) }
            }
        }
    }
}

fn render_rewrap_status(rewrap_status: &RewrapStatusResponse) -> Html {
    let entries = &rewrap_status.entries;
    html! {
        section #rewrap {
            h2 { "Rewrap" }
            dl.properties {
                dt { "Status" }
                dd {
                    @match (rewrap_status.is_running, &rewrap_status.ended) {
                        (true, _) => b.warning { "Running" },
                        (false, Some(_)) => "Finished",
                        (false, None) => "Not running",
                    }
                }
                @if let Some(started) = &rewrap_status.started {
                    dt { "Started" } dd { (text::render_time(started)) }
                }
                @if let (false, Some(ended)) = (rewrap_status.is_running, &rewrap_status.ended) {
                    dt { "Finished" } dd { (text::render_time(ended)) }
                }
                dt { "Values scanned" } dd { (text::format_number(entries.processed)) }
                dt { "Re-encrypted" } dd { (text::format_number(entries.succeeded)) }
                @if entries.failed != 0 {
                    dt { "Failed" } dd { b.error { (text::format_number(entries.failed)) } }
                }
                @for value in &rewrap_status.unreadable {
                    dt { "Unreadable" }
                    dd {
                        span.mono { (value.mount.as_deref().unwrap_or_default()) (value.path) }
                        " " span.muted { (value.error) }
                    }
                }
            }
        }
    }
}

fn render_barrier_keys(rewrap_status: &RewrapStatusResponse) -> Html {
    html! {
        section #barrier-keys {
            h2 { "Barrier keys" }
            table {
                (page::table_head(
                    "Barrier keys, newest first",
                    &["Key term", "Installed", "State"],
                ))
                tbody {
                    @for key in rewrap_status.barrier_keys.iter().rev() {
                        @let installed = key.install_time.as_deref().unwrap_or_default();
                        tr {
                            td { (key.term) }
                            td { (text::render_time(installed)) }
                            td {
                                @if key.active {
                                    b.success { "Active" }
                                } @else {
                                    "Decrypt only"
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_is_down_is_not_reported_as_a_rotation() {
        let heading = |reason: &str, is_running| {
            status_heading(&RewrapStatusResponse {
                is_running,
                waits_for: Some(reason.to_owned()),
                ..RewrapStatusResponse::default()
            })
        };
        assert_eq!(
            heading(
                "the cluster uses key-1; node-3 is unreachable or sealed",
                false
            ),
            "Not every node has confirmed the current keys."
        );
        assert_eq!(
            heading("the new seal key is not active yet", true),
            "A key rotation is in progress."
        );
    }
}
