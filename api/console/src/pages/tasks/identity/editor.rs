//! Creates, edits and deletes an entity or a group.

use serde_json::{Value, json};
use strongroom_kit::case::Case as _;

use super::{
    directory,
    record::{IdentityKind, StoredIdentity},
};
use crate::{
    client::api::{ApiResponse, json_str},
    pages::tasks::{
        confirm::ConfirmationPage,
        field::{InputKind, TaskField},
        form::TaskForm,
        task::TaskRequest,
    },
    request::page_result::{EarlyResponse, PageResult},
};

pub(super) const NAME: TaskField = TaskField::new("name", "Name", InputKind::Text).required();
pub(super) const POLICIES: TaskField = TaskField::new("policies", "Policies", InputKind::Policies)
    .hint("They apply in addition to a token’s own policies, also to existing tokens.");
pub(super) const METADATA: TaskField =
    TaskField::new("metadata", "Metadata", InputKind::KeyValues).advanced();

pub(super) async fn create(form: &TaskForm<'_>, kind: IdentityKind) -> PageResult {
    let task = form.task;
    let noun = kind.noun();
    let body = form.submitted_body().await?;
    let name = json_str(&body, "name");
    let by_name = format!("{noun}/name/{name}");
    let is_taken = match task.get(&by_name).await.status {
        200 => Some(true),
        // A path does not keep every slash of a name.
        404 if !name.split('/').any(str::is_empty) => Some(false),
        _ => directory::load(task, kind).await?.map(|entries| {
            let key = name.case_insensitive_key();
            entries
                .iter()
                .any(|entry| entry.name.case_insensitive_key() == key)
        }),
    };
    require_free_name(form, is_taken, &format!("{noun}/name")).await?;

    let (response, key) = if task.may_write(noun).await {
        (form.post(noun, &body).await?, "id")
    } else {
        (form.post(&by_name, &body).await?, "name")
    };
    let url = task.section_url(&task.section, json_str(response.raw_data(), key));
    task.redirect_with_notice(&response, &url, "created")
}

/// The API would overwrite an item of the same name. `is_taken` is `None` if the user may not list
/// `folder`.
pub(super) async fn require_free_name(
    form: &TaskForm<'_>,
    is_taken: Option<bool>,
    folder: &str,
) -> Result<(), EarlyResponse> {
    let reason = match is_taken {
        Some(false) => return Ok(()),
        Some(true) => "This name already exists. Choose another name.".to_owned(),
        None => format!(
            "The console cannot check that this name is free. Your policies must allow listing {}.",
            form.task.api_path(folder)
        ),
    };
    Err(form.to_early_response(Some(&reason)).await)
}

pub(super) fn edit_form<'a>(
    task: &'a TaskRequest,
    title: &str,
    fields: &'a [TaskField],
    stored: &Value,
) -> TaskForm<'a> {
    TaskForm {
        values: stored.clone(),
        is_edit: true,
        ..TaskForm::new(task, title, "Save", fields)
    }
}

/// The submitted changes. If there are none, the error leads back to the item's page.
pub(super) async fn require_changes(form: &TaskForm<'_>) -> Result<Value, EarlyResponse> {
    let changes = form.submitted_body().await?;
    if changes != json!({}) {
        return Ok(changes);
    }
    let redirect =
        form.task
            .redirect_with_notice(&ApiResponse::default(), &form.cancel_url, "unchanged")?;
    Err(EarlyResponse::new(redirect))
}

pub(super) async fn edit(
    task: &TaskRequest,
    record: &StoredIdentity,
    subject: &str,
    fields: &[TaskField],
) -> PageResult {
    let path = record.path_for(task, "update").await;
    let mut fields = fields.to_vec();
    // Only the path by ID can rename.
    fields.retain(|field| field.name != NAME.name || path == record.id_path());
    let title = format!("Edit {subject} {}", record.summary.name);
    let form = edit_form(task, &title, &fields, &record.data);
    let changes = require_changes(&form).await?;
    let response = form.post(&path, &changes).await?;
    let url = match changes.get(NAME.name) {
        Some(_) => task.section_url(&task.section, &record.summary.id),
        None => task.current_url(),
    };
    task.redirect_with_notice(&response, &url, "saved")
}

pub(super) async fn delete(
    task: &TaskRequest,
    record: &StoredIdentity,
    consequence: &str,
) -> PageResult {
    let confirmation = ConfirmationPage {
        question: format!("Delete {} {}?", record.kind.noun(), record.summary.name),
        consequence,
        button_label: "Delete",
        path: record.path_for(task, "delete").await,
        body: None,
        next_url: task.section_url(&task.section, ""),
        notice: "deleted",
    };
    let owner = (record.kind == IdentityKind::Entity).then_some(("entity", &*record.summary.id));
    confirmation.serve_for(task, owner).await
}
