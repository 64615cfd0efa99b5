//! The form that recovers a secret of a folder from a loaded snapshot.

use maud::{Markup, html};
use serde_json::{Value, json};
use strongroom_responses::recovery::LoadedSnapshotResponse;

use super::{edit, location::SecretLocation};
use crate::{
    client::{
        api::{ApiCall, ApiMethod},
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
    let snapshot_id = form.get_non_empty("snapshot_id").or(loaded_id);

    let content = html! {
        div.page-header {
            div {
                (folder.breadcrumb())
                p { "Recover one secret from a loaded snapshot. Nothing else is changed." }
                @if let Some((id, time)) = &loaded {
                    p { "Snapshot " code { (id) } " has the data of " (text::render_time(time)) "." }
                } @else {
                    p {
                        "An operator loads a snapshot or a point in the continuous backup with "
                        code { "strongroom operator raft snapshot load" } ", which prints its ID."
                    }
                }
            }
        }
        (edit::render_save_error(error))
        form method="post" action=(folder.url()) {
            div.field {
                label for="snapshot_id" { "Snapshot ID" }
                input.mono #snapshot_id name="snapshot_id" value=[snapshot_id] required
                    autocapitalize="none" spellcheck="false";
            }
            div.field {
                label for="name" { "Name of the secret" }
                input.mono #name name="name" value=(form.get("name")) required
                    autocapitalize="none" spellcheck="false";
            }
            (render_options(folder, form))
            p.gap-above { button.button.primary name="do" value="recover" { "Recover secret" } }
        }
    };

    user.render_page("Recover a secret", NavigationArea::Secrets, &content)
}

fn render_options(folder: &SecretLocation<'_>, form: &FormParams) -> Markup {
    html! {
        @if folder.mount.is_versioned {
            div.field {
                label for="cas" { "Current version, if check-and-set is required" }
                input #cas name="cas" type="number" min="0" value=(form.get("cas"));
                p.hint { "0 if the secret does not exist. The recovered data becomes a new version." }
            }
        } @else {
            div.field {
                label.checkbox {
                    input type="checkbox" name="overwrite" value="1" checked[form.has("overwrite")];
                    span { "Overwrite an existing secret, which loses its current value" }
                }
            }
        }
    }
}

fn request_body(folder: &SecretLocation<'_>, form: &FormParams) -> Value {
    match (folder.mount.is_versioned, form.get_non_empty("cas")) {
        (true, Some(cas)) => json!({ "options": { "cas": cas } }),
        (true, None) => json!({}),
        (false, _) => json!({ "overwrite": form.has("overwrite") }),
    }
}

pub(super) async fn recover_secret(
    user: &ConsoleUser,
    folder: &SecretLocation<'_>,
    form: &FormParams,
) -> PageResult {
    let snapshot_id = form.get("snapshot_id").trim();
    let name = form.get("name").trim().trim_matches('/');
    // Without an ID, the request would be an ordinary write.
    if snapshot_id.is_empty() || name.is_empty() {
        let error = "Enter the snapshot ID and the name of the secret.";
        return show_form(user, folder, form, Some(error)).await;
    }

    let secret = folder.child(name);
    let path = secret.api_path("data");
    let body = request_body(folder, form);
    let token = Some(user.session.token.as_str());
    let request = ApiCall {
        query: &[("recover_snapshot_id", snapshot_id)],
        ..calls::new_request(token, ApiMethod::Post, &path, Some(&body))
    };
    let response = user.api.ask(request).await;
    if !response.is_ok() {
        return show_form(user, folder, form, Some(&response.error_message())).await;
    }

    // Not a redirect: there may be warnings, and the user may lack `read` on the secret.
    let content = html! {
        div.page-header { (secret.breadcrumb()) }
        (page::alert(Severity::Success, &html! { "The secret was recovered." }))
        (page::warnings(&response.body))
        p.gap-above { a.button href=(secret.url()) { "Open the secret" } }
    };
    user.render_page("Recover a secret", NavigationArea::Secrets, &content)
}
