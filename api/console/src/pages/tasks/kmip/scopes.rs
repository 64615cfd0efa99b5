//! Scopes. A scope has no settings, so it opens on its roles.

use axum::response::{IntoResponse as _, Redirect};
use maud::{Html, html};
use serde_json::json;

use crate::{
    client::api::json_str,
    layout::text::with_query,
    pages::tasks::{
        confirm::ConfirmationPage,
        field::{InputKind, TaskField},
        form::TaskForm,
        listing,
        task::TaskRequest,
    },
    request::page_result::PageResult,
};

pub(super) async fn serve(task: &TaskRequest) -> PageResult {
    let redirect = |scope| Ok(Redirect::to(&roles_url(task, scope)).into_response());
    match (task.item_name.as_str(), task.action()) {
        ("", "") => match task.query.get_non_empty("open") {
            Some(scope) => redirect(scope),
            None => list(task).await,
        },
        ("", "create") => create(task).await,
        ("", _) => Err(task.not_found()),
        (scope, "") => redirect(scope),
        (_, "delete") => delete(task).await,
        (_, _) => Err(task.not_found()),
    }
}

fn roles_url(task: &TaskRequest, scope: &str) -> String {
    task.section_url("scope", &format!("{scope}/role"))
}

async fn list(task: &TaskRequest) -> PageResult {
    let table = match task.none_if_denied(task.list("scope", &[]).await)? {
        Some(listing) => render_table(task, &listing.keys()).await,
        None => listing::render_list_denied(task, "scope", "Name"),
    };
    let may_create = task.may_write("scope/").await;
    let actions = html! {
        @if may_create { a.button.primary href=(task.action_url("create")) { "Create scope" } }
    };
    let content = html! {
        p.intro { "The clients of a scope share its objects, and never see those of another scope." }
        (table)
    };
    task.render_page("Scopes", &actions, &content)
}

async fn render_table(task: &TaskRequest, names: &[String]) -> Html {
    if names.is_empty() {
        return html! { p { "No scopes yet." } };
    }
    let (names, pagination) = listing::paginate(task, names);
    let path = |name: &String| task.api_path(&format!("scope/{name}"));
    let paths: Vec<_> = names.iter().map(path).collect();
    let paths: Vec<_> = paths.iter().map(String::as_str).collect();
    let capabilities = task.user.capabilities_at(&paths).await;
    let rows = html! {
        @for (name, path) in names.iter().zip(&paths) {
            tr {
                td.mono { a href=(roles_url(task, name)) { (name) } }
                td {
                    @if capabilities.allows("delete", path) {
                        a href=(with_query(&task.section_url("scope", name), &[("do", "delete")])) {
                            "Delete" span.sr-only { " " (name) }
                        }
                    }
                }
            }
        }
    };
    html! { (listing::render_table("Scopes", &["Name", "Action"], &rows)) (pagination) }
}

/// Writing a scope that exists changes nothing, so the name need not be free.
async fn create(task: &TaskRequest) -> PageResult {
    const FIELDS: &[TaskField] = &[TaskField::new("name", "Name", InputKind::Name).required()];
    let form = TaskForm::new(task, "Create scope", "Create", FIELDS);
    let body = form.submitted_body().await?;
    let name = json_str(&body, "name");
    let response = form.post(&format!("scope/{name}"), &json!({})).await?;
    task.redirect_with_notice(&response, &roles_url(task, name), "created")
}

async fn delete(task: &TaskRequest) -> PageResult {
    let confirmation = ConfirmationPage {
        question: format!("Delete scope {}?", task.item_name),
        consequence: "Its roles are deleted, and their certificates are revoked. A scope that has \
                      objects is not deleted: that needs `force`, through the API or the CLI.",
        button_label: "Delete",
        path: format!("scope/{}", task.item_name),
        body: None,
        next_url: task.section_url("scope", ""),
        notice: "deleted",
    };
    confirmation.serve(task).await
}
