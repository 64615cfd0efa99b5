//! The child namespaces of the selected one.

use maud::{Html, html};
use serde_json::{Value, json};
use strongroom_kit::case::Case as _;
use strongroom_responses::access::NamespaceResponse;

use super::{
    field::{InputKind, TaskField},
    form::TaskForm,
    listing, output,
    resource::{self, ActionButton, ResourceUpdateMethod, TaskResource},
    task::TaskRequest,
};
use crate::{
    client::api::{json_field, json_str, parse_value},
    layout::page::{self, Severity},
    request::page_result::{EarlyResponse, PageResult},
};

const METADATA: TaskField = TaskField::new("custom_metadata", "Metadata", InputKind::KeyValues)
    .hint("One `key=value` per line, such as `owner=payments`.");

const NAMESPACES: TaskResource = TaskResource {
    folder: "namespaces",
    title: "Namespaces",
    noun: "namespace",
    description: "Each namespace has its own secrets engines, policies and auth methods. Enter one \
                  to manage it and its children.",
    deletion_warning: "This deletes all its secrets, policies, auth methods and identities, and \
                       revokes its tokens and leases. It cannot be undone.",
    fields: |_| vec![METADATA],
    columns: &[],
    type_selector: None,
    update_method: ResourceUpdateMethod::PartialPost,
};

pub(super) async fn serve(task: &TaskRequest) -> PageResult {
    if task.section != "namespaces" {
        return Err(task.not_found());
    }
    match task.item_action() {
        None if task.action().is_empty() && !task.query.has("open") => list(task).await,
        Some("") => show(task).await,
        Some("lock") => lock(task).await,
        Some("unlock") => unlock(task).await,
        Some("delete") => delete(task).await,
        Some(_) | None => NAMESPACES.serve(task).await,
    }
}

async fn list(task: &TaskRequest) -> PageResult {
    let table = match task.none_if_denied(task.list(NAMESPACES.folder, &[]).await)? {
        Some(listing) => render_table(task, listing.keys(), listing.data_field("key_info"))?,
        None => listing::render_list_denied(task, NAMESPACES.folder, "Name"),
    };
    let create = ActionButton::link(
        "Create namespace",
        task.action_url("create"),
        "namespaces/".to_owned(),
    );
    let buttons = resource::render_buttons(task, &[create]).await;
    let content = html! { p.intro { (NAMESPACES.description) } (table) };
    task.render_page(NAMESPACES.title, &buttons, &content)
}

fn render_table(
    task: &TaskRequest,
    mut keys: Vec<String>,
    details: &Value,
) -> Result<Html, EarlyResponse> {
    let search = listing::render_search_box(task, keys.len());
    let search_term = task.query.get("find").trim().case_insensitive_key();
    keys.retain(|key| key.case_insensitive_key().contains(&search_term));
    let (keys, pagination) = listing::paginate(task, &keys);
    Ok(html! {
        (search)
        @if keys.is_empty() {
            p { "No namespaces " @if search_term.is_empty() { "yet." } @else { "match." } }
        } @else {
            table {
                (page::table_head(NAMESPACES.title, &["Name", "Status", "Action"]))
                tbody {
                    @for key in keys {
                        @let name = key.trim_end_matches('/');
                        @let namespace = parse_value::<NamespaceResponse>(json_field(details, key))?;
                        tr {
                            td.mono { a href=(listing::entry_url(task, name)) { (name) } }
                            td { (render_status(&namespace)) }
                            td { (render_enter_button(task, name, &namespace)) }
                        }
                    }
                }
            }
            (pagination)
        }
    })
}

fn render_status(namespace: &NamespaceResponse) -> Html {
    html! {
        @if namespace.tainted {
            span.badge.error { "Being deleted" }
        } @else if namespace.locked {
            span.badge.warning { "Locked" }
        } @else {
            "Active"
        }
    }
}

/// The path is not the namespace's own, which would include a listener's `chroot_namespace`.
fn render_enter_button(task: &TaskRequest, name: &str, namespace: &NamespaceResponse) -> Html {
    html! {
        @if !namespace.locked && !namespace.tainted {
            form method="post" action="/ui/namespace" {
                button.button name="namespace" value={ (task.user.api.namespace()) "/" (name) } {
                    "Enter" span.sr-only { " " (name) }
                }
            }
        }
    }
}

/// `action` is `lock` or `unlock`.
fn lock_path(task: &TaskRequest, action: &str) -> String {
    format!("namespaces/api-lock/{action}/{}", task.item_name)
}

async fn show(task: &TaskRequest) -> PageResult {
    let data = NAMESPACES.load(task).await?;
    let namespace: NamespaceResponse = data
        .as_ref()
        .map(parse_value)
        .transpose()?
        .unwrap_or_default();
    let path = NAMESPACES.item_path(task);
    let link =
        |label, action, path| ActionButton::link(label, task.action_url(action), path).secondary();
    let mut actions = Vec::new();
    if !namespace.tainted {
        if data.is_some() {
            actions.push(link("Edit", "edit", path.clone()));
        }
        if !namespace.locked {
            actions.push(link("Lock", "lock", lock_path(task, "lock")));
        }
        if namespace.locked || data.is_none() {
            actions.push(link("Unlock", "unlock", lock_path(task, "unlock")));
        }
        actions.push(ActionButton::delete(task.action_url("delete"), path));
    }
    let buttons = resource::render_buttons(task, &actions).await;
    let buttons = html! { (render_enter_button(task, &task.item_name, &namespace)) (buttons) };
    let content = html! {
        @if let Some(data) = &data {
            dl.properties {
                dt { "Path" } dd { (output::render_copyable(&namespace.path)) }
                dt { "Status" } dd { (render_status(&namespace)) }
                dt { (METADATA.label) } dd { (output::render_setting(&METADATA, data)) }
            }
        } @else {
            p { "Your policies do not allow reading this namespace." }
        }
    };
    task.render_page(&task.item_name, &buttons, &content)
}

async fn lock(task: &TaskRequest) -> PageResult {
    let title = format!("Lock namespace {}?", task.item_name);
    let form = TaskForm::new(task, &title, "Lock", &[]).destructive().with_description(
        "Requests and logins in this namespace and its descendants fail until it is unlocked. That \
         needs the key on the next page, or `sudo` on the unlock path.",
    );
    form.submitted_body().await?;
    // With `sudo`, locking again would invalidate the key that someone else holds.
    if task
        .get(&NAMESPACES.item_path(task))
        .await
        .data_field("locked")
        == &json!(true)
    {
        return Err(form
            .to_early_response(Some("The namespace is already locked."))
            .await);
    }
    let response = form.post(&lock_path(task, "lock"), &json!({})).await?;
    let content = html! {
        (page::alert(Severity::Warning, &html! {
            "Copy the unlock key before you leave this page. It cannot be shown again."
        }))
        dl.properties {
            dt { "Unlock key" }
            dd { (page::masked_value("unlock key", json_str(response.raw_data(), "unlock_key"))) }
        }
    };
    let back = html! { a.button href=(task.current_url()) { "Back to the namespace" } };
    task.render_page(&format!("{} is locked", task.item_name), &back, &content)
}

async fn unlock(task: &TaskRequest) -> PageResult {
    const KEY: TaskField = TaskField::new("unlock_key", "Unlock key", InputKind::Password)
        .hint("With `sudo` on the unlock path, you can leave it empty.");
    let title = format!("Unlock namespace {}", task.item_name);
    let form = TaskForm::new(task, &title, "Unlock", &[KEY]);
    let response = form
        .post(&lock_path(task, "unlock"), &form.submitted_body().await?)
        .await?;
    task.redirect_with_notice(&response, &task.current_url(), "unlocked")
}

async fn delete(task: &TaskRequest) -> PageResult {
    const NAME: TaskField = TaskField::new("name", "Name", InputKind::Text)
        .hint("Enter the name of the namespace to confirm.")
        .required();
    let title = format!("Delete namespace {}?", task.item_name);
    let form = TaskForm::new(task, &title, "Delete", &[NAME])
        .destructive()
        .with_description(NAMESPACES.deletion_warning);
    if json_str(&form.submitted_body().await?, NAME.name) != task.item_name {
        return Err(form
            .to_early_response(Some("The name does not match. Nothing was deleted."))
            .await);
    }
    let response = task
        .user
        .delete(&task.api_path(&NAMESPACES.item_path(task)))
        .await;
    let response = form.require_success(response).await?;
    task.redirect_with_notice(&response, &task.section_url(&task.section, ""), "deleting")
}
