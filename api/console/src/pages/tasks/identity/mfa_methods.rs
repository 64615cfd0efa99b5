//! TOTP methods of login MFA, which the API addresses only by ID.

use maud::html;
use serde_json::Value;
use strongroom_responses::access::{IdentityListResponse, MfaMethodResponse};

use super::{details, editor, mfa_enrollment};
use crate::{
    client::api::{json_field, json_str},
    layout::text::with_query,
    pages::tasks::{
        confirm::ConfirmationPage,
        field::{InputKind, TaskField},
        form::{TaskForm, set_field},
        output,
        resource::{self, ActionButton},
        task::TaskRequest,
    },
    request::page_result::{EarlyResponse, PageResult},
};

pub(super) const FOLDER: &str = "mfa/method/totp";
const NAME: TaskField = TaskField::new("method_name", "Name", InputKind::Text);
const ISSUER: TaskField = TaskField::new("issuer", "Issuer", InputKind::Text)
    .hint("Authenticator apps show it beside the code.")
    .initial("Strongroom")
    .required();
const ATTEMPTS: TaskField = TaskField::new(
    "max_validation_attempts",
    "Attempts before a lockout",
    InputKind::Number,
)
.initial("5")
.advanced();
/// Only the first three can be edited: the others would invalidate the codes of enrolled users.
const FIELDS: [TaskField; 6] = [
    NAME.required(),
    ISSUER,
    ATTEMPTS,
    TaskField::new(
        "algorithm",
        "Algorithm",
        InputKind::Select(&[
            ("SHA1", "SHA-1"),
            ("SHA256", "SHA-256"),
            ("SHA512", "SHA-512"),
        ]),
    )
    .hint("Some apps support only SHA-1, 6 digits and 30 seconds.")
    .initial("SHA1")
    .advanced(),
    TaskField::new(
        "digits",
        "Digits",
        InputKind::Select(&[("6", "6"), ("8", "8")]),
    )
    .initial("6")
    .advanced(),
    TaskField::new("period", "New code every", InputKind::Duration)
        .initial("30")
        .advanced(),
];

/// `None` if the user may not list them.
pub(super) async fn list(
    task: &TaskRequest,
) -> Result<Option<Vec<MfaMethodResponse>>, EarlyResponse> {
    for folder in ["mfa/method", FOLDER] {
        if let Some(response) = task.none_if_denied(task.list(folder, &[]).await)? {
            let list: IdentityListResponse<MfaMethodResponse> = response.parse_data()?;
            return Ok(Some(list.key_info.into_values().collect()));
        }
    }
    Ok(None)
}

pub(super) fn label(method: &MfaMethodResponse) -> &str {
    if method.name.is_empty() {
        &method.issuer
    } else {
        &method.name
    }
}

pub(super) async fn serve(task: &TaskRequest) -> PageResult {
    let action = match task.item_action() {
        Some(action) => action,
        None if task.action() == "create" => return create(task).await,
        None => return Err(task.not_found()),
    };
    let path = format!("{FOLDER}/{}", task.item_name);
    let response = task.user.require_success(task.get(&path).await)?;
    let method: MfaMethodResponse = response.parse_data()?;
    // A write resets the fields that it omits.
    let mut settings: Value = FIELDS
        .iter()
        .map(|field| field.name)
        .chain(["key_size", "qr_size", "skew"])
        .map(|name| (name, json_field(response.raw_data(), name).clone()))
        .collect();
    set_field(&mut settings, NAME.name, method.name.as_str());
    match action {
        "" => show(task, &method, &settings, path).await,
        "edit" => {
            let title = format!("Edit MFA method {}", label(&method));
            let form = editor::edit_form(task, &title, &[NAME, ISSUER, ATTEMPTS], &settings);
            let body = resource::merged(&settings, editor::require_changes(&form).await?);
            task.redirect_with_notice(
                &form.post(&path, &body).await?,
                &task.current_url(),
                "saved",
            )
        }
        "delete" => {
            let confirmation = ConfirmationPage {
                question: format!("Delete MFA method {}?", label(&method)),
                consequence: "Every user’s enrollment is deleted with it. Remove the method from \
                              all enforcements first.",
                button_label: "Delete",
                path,
                body: None,
                next_url: task.section_url("mfa", ""),
                notice: "deleted",
            };
            confirmation.serve(task).await
        }
        _ => Err(task.not_found()),
    }
}

async fn create(task: &TaskRequest) -> PageResult {
    let form = TaskForm {
        cancel_url: task.section_url("mfa", ""),
        ..TaskForm::new(task, "Create TOTP method", "Create", &FIELDS)
    };
    let body = form.submitted_body().await?;
    let name = json_str(&body, NAME.name);
    let is_taken = list(task)
        .await?
        .map(|methods| methods.iter().any(|method| method.name == name));
    editor::require_free_name(&form, is_taken, FOLDER).await?;
    let response = form.post(FOLDER, &body).await?;
    let url = task.section_url(&task.section, json_str(response.raw_data(), "method_id"));
    task.redirect_with_notice(&response, &url, "created")
}

async fn show(
    task: &TaskRequest,
    method: &MfaMethodResponse,
    settings: &Value,
    path: String,
) -> PageResult {
    let mut actions = vec![ActionButton::link(
        "Edit",
        task.action_url("edit"),
        path.clone(),
    )];
    actions.extend(mfa_enrollment::buttons(task, ("method", &method.id)));
    actions.push(ActionButton::delete(task.action_url("delete"), path));
    let buttons = resource::render_buttons(task, &actions).await;
    let properties = details::render_properties(task, &FIELDS, settings).await;
    let link = with_query(
        &task.section_url("account", ""),
        &[("do", "enroll"), ("method", &method.id)],
    );
    let content = html! {
        dl.properties { (properties) dt { "ID" } dd { (output::render_copyable(&method.id)) } }
        section {
            h2 { "Self-enrollment" }
            p.intro {
                "Grant your users " code { "update" } " on "
                code { (task.api_path(mfa_enrollment::SELF_PATH)) } ", and send them this "
                a href=(link) { "enrollment link" } ". With " code { "list" } " on "
                code { (task.api_path(FOLDER)) } ", they also find the method under “Your account”."
                @if !task.user.api.namespace().is_empty() {
                    " Tell them to log in to the namespace "
                    code { (task.user.api.namespace()) } " first."
                }
            }
        }
    };
    task.render_page(label(method), &buttons, &content)
}
