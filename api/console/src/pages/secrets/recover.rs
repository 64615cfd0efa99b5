//! The form that recovers a secret of a folder from the backups, or from a loaded snapshot.

use maud::{Html, html};
use serde_json::{Value, json};
use strongroom_responses::recovery::LoadedSnapshotResponse;

use super::{edit, location::SecretLocation};
use crate::{
    client::{
        api::{ApiCall, ApiMethod, ApiResponse},
        calls,
    },
    layout::{
        page::{self, NavigationArea, Severity},
        text,
    },
    request::{page_result::PageResult, params::FormParams, user::ConsoleUser},
};

const LOAD_PATH: &str = "sys/storage/raft/snapshot-load";

/// The ID of the loaded snapshot and the time of its data, as far as the user may see them.
async fn find_loaded_snapshot(user: &ConsoleUser) -> Option<(String, String)> {
    let id = user.list(LOAD_PATH).await.keys().pop()?;
    let status = user.get(&format!("{LOAD_PATH}/{id}")).await;
    let snapshot: LoadedSnapshotResponse = status.parse_data().unwrap_or_default();
    Some((id, snapshot.snapshot_time))
}

/// Shows the form, at `?recover` of a folder, with the values of `form`.
pub(super) async fn show_form(
    user: &ConsoleUser,
    folder: &SecretLocation<'_>,
    form: &FormParams,
    error: Option<&str>,
) -> PageResult {
    let loaded = find_loaded_snapshot(user).await;
    let loaded_id = loaded.as_ref().map(|(id, _)| id.as_str());
    let snapshot_id = if error.is_some() {
        form.get_non_empty("snapshot_id")
    } else {
        loaded_id
    };

    let content = html! {
        div.page-header {
            div {
                (folder.breadcrumb())
                p { "Recover one secret from a backup. Nothing else is changed." }
                @if let Some((id, time)) = &loaded {
                    p { "Snapshot " code { (id) } " has the data of " (text::render_time(time)) "." }
                }
            }
        }
        (edit::render_save_error(error))
        form method="post" action=(folder.url()) {
            div.field {
                label for="name" { "Name of the secret" }
                input.mono #name name="name" value=(form.get("name")) required
                    autocapitalize="none" spellcheck="false";
            }
            div.field {
                label for="snapshot_id" { "ID of a loaded snapshot (optional)" }
                input.mono #snapshot_id name="snapshot_id" value=[snapshot_id]
                    autocapitalize="none" spellcheck="false";
                p.hint { "Leave it empty to search the backups for the last state that had the secret." }
            }
            (render_options(folder, form))
            p.gap-above { button.button.primary name="do" value="recover" { "Recover secret" } }
        }
    };

    user.render_page("Recover a secret", NavigationArea::Secrets, &content)
}

fn render_options(folder: &SecretLocation<'_>, form: &FormParams) -> Html {
    html! {
        @if folder.mount.is_versioned {
            div.field {
                label for="cas" { "Current version, if check-and-set is required" }
                input #cas name="cas" type="number" min="0" value=(form.get("cas"));
                p.hint { "0 if the secret does not exist. The recovered data becomes a new version." }
            }
        }
        div.field {
            label.checkbox {
                input type="checkbox" name="overwrite" value="1" checked[form.has("overwrite")];
                @if folder.mount.is_versioned {
                    span { "After a search, add a version even if the secret exists" }
                } @else {
                    span { "Overwrite an existing secret, which loses its current value" }
                }
            }
        }
    }
}

fn request_body(folder: &SecretLocation<'_>, form: &FormParams, is_search: bool) -> Value {
    match (folder.mount.is_versioned, form.get_non_empty("cas")) {
        (true, Some(cas)) => json!({ "options": { "cas": cas }, "overwrite": true }),
        (true, None) if !is_search => json!({}),
        _ => json!({ "overwrite": form.has("overwrite") }),
    }
}

/// Starts a search for the secret at the API path `path`, or resumes the one that `form` names.
async fn search_backups(user: &ConsoleUser, path: &str, form: &FormParams) -> ApiResponse {
    let full_path = format!("{}/{path}", user.api.namespace().trim_matches('/'));
    let mut query = vec![("search", full_path.trim_start_matches('/'))];
    query.extend(form.get_non_empty("resume").map(|id| ("resume", id)));
    let token = Some(user.session.token.as_str());
    let request = ApiCall {
        query: &query,
        ..calls::new_request(token, ApiMethod::Post, LOAD_PATH, None)
    };
    user.api.ask_root_namespace(request).await
}

fn show_running_search(
    user: &ConsoleUser,
    folder: &SecretLocation<'_>,
    form: &FormParams,
    search_id: &str,
) -> PageResult {
    let content = html! {
        div.page-header { (folder.breadcrumb()) }
        p { "The leader is still searching the backups. Continue within a minute, or it stops." }
        form method="post" action=(folder.url()) {
            input type="hidden" name="resume" value=(search_id);
            @for field in ["name", "cas", "overwrite"] {
                @if let Some(value) = form.get_non_empty(field) {
                    input type="hidden" name=(field) value=(value);
                }
            }
            p.gap-above { button.button.primary name="do" value="recover" { "Continue" } }
        }
    };
    user.render_page("Recover a secret", NavigationArea::Secrets, &content)
}

pub(super) async fn recover_secret(
    user: &ConsoleUser,
    folder: &SecretLocation<'_>,
    form: &FormParams,
) -> PageResult {
    let name = form.get("name").trim().trim_matches('/');
    if name.is_empty() {
        return show_form(user, folder, form, Some("Enter the name of the secret.")).await;
    }
    let secret = folder.child(name);
    let path = secret.api_path("data");

    let mut snapshot_id = form.get("snapshot_id").trim().to_owned();
    let is_search = snapshot_id.is_empty();
    let mut search_report = html! {};
    if is_search {
        let response = search_backups(user, &path, form).await;
        if !response.is_ok() {
            return show_form(user, folder, form, Some(&response.error_message())).await;
        }
        let state: LoadedSnapshotResponse = response.parse_data()?;
        if state.status == "loading" {
            return show_running_search(user, folder, form, &state.snapshot_id);
        }
        search_report = html! {
            p { "Its value is from the backup’s data of " code { (state.snapshot_time) } "." }
            (page::warnings(&response.body))
        };
        snapshot_id = state.snapshot_id;
    }

    let body = request_body(folder, form, is_search);
    let token = Some(user.session.token.as_str());
    let request = ApiCall {
        query: &[("recover_snapshot_id", snapshot_id.as_str())],
        ..calls::new_request(token, ApiMethod::Post, &path, Some(&body))
    };
    let response = user.api.ask(request).await;
    if is_search {
        // If this fails, the leader soon unloads the state by itself.
        let path = format!("{LOAD_PATH}/{snapshot_id}");
        let unload = calls::new_request(token, ApiMethod::Delete, &path, None);
        user.api.ask_root_namespace(unload).await;
    }
    if !response.is_ok() {
        return show_form(user, folder, form, Some(&response.error_message())).await;
    }

    // Not a redirect: there may be warnings, and the user may lack `read` on the secret.
    let content = html! {
        div.page-header { (secret.breadcrumb()) }
        (page::alert(Severity::Success, &html! { "The secret was recovered." }))
        (search_report)
        (page::warnings(&response.body))
        p.gap-above { a.button href=(secret.url()) { "Open the secret" } }
    };
    user.render_page("Recover a secret", NavigationArea::Secrets, &content)
}
