//! The pages that engines with credentials for another system share: the credentials themselves,
//! roles that generate them, and roles that rotate a password.

use maud::{Html, html};
use serde_json::json;
use strongroom_responses::envelope::ResponseEnvelope;

use super::{
    confirm::ConfirmationPage,
    duration,
    field::{ChoiceSource, FieldScope, InputKind, TaskField},
    form::TaskForm,
    output,
    resource::{self, ActionButton, TaskResource},
    task::TaskRequest,
};
use crate::{
    client::api::ApiResponse,
    layout::{
        page::{self, Severity},
        text,
    },
    request::page_result::PageResult,
};

pub(super) const PASSWORD_FIELD: TaskField =
    TaskField::new("password", "Password", InputKind::Password);
const LOGIN_FIELDS: [TaskField; 4] = [
    TaskField::new("username", "Username", InputKind::Text),
    PASSWORD_FIELD,
    TaskField::new("dn", "DN", InputKind::Text),
    TaskField::new("distinguished_names", "Entries", InputKind::List),
];

pub(super) const PASSWORD_POLICY_FIELD: TaskField = TaskField::new(
    "password_policy",
    "Password policy",
    InputKind::ServerChoice(ChoiceSource::PasswordPolicies),
)
.hint("The rules for generated passwords.")
.when_empty("the built-in rules")
.advanced();
pub(super) const DEFAULT_TTL_FIELD: TaskField =
    TaskField::new("default_ttl", "Default TTL", InputKind::Duration)
        .hint("How long credentials are valid unless their lease is renewed.")
        .initial("3600")
        .when_empty("the mount’s default");
pub(super) const MAX_TTL_FIELD: TaskField =
    TaskField::new("max_ttl", "Maximum TTL", InputKind::Duration)
        .hint("The limit for renewals.")
        .initial("86400")
        .when_empty("the mount’s maximum");
pub(super) const ROTATION_PERIOD_FIELD: TaskField =
    TaskField::new("rotation_period", "Rotation period", InputKind::Duration)
        .initial("86400")
        .when_empty("the rotation schedule applies");
pub(super) const ROTATION_SCHEDULE_FIELD: TaskField =
    TaskField::new("rotation_schedule", "Rotation schedule", InputKind::Text)
        .hint("Instead of a period: five cron fields in UTC, such as `0 3 * * SAT`.")
        .advanced();
pub(super) const ROOT_ROTATION_PERIOD_FIELD: TaskField =
    TaskField::new("rotation_period", "Rotation period", InputKind::Duration)
        .hint("Rotates the root credentials automatically. The new ones cannot be read.")
        .advanced();
pub(super) const PAUSE_ROOT_ROTATION_FIELD: TaskField = TaskField::new(
    "disable_automated_rotation",
    "Pause automatic rotation",
    InputKind::Checkbox,
)
.advanced()
.only_in(FieldScope::Edit);

/// Serves roles that generate a username and a password at `creds/NAME`.
pub(super) async fn serve_dynamic_roles(
    task: &TaskRequest,
    roles: &TaskResource<'_>,
) -> PageResult {
    let path = format!("creds/{}", task.item_name);
    match task.item_action() {
        Some("") => {
            let url = task.action_url("credentials");
            let generate = ActionButton::read_secret("Generate credentials", url, path);
            roles.show(task, vec![generate]).await
        }
        Some("credentials") => read_and_show(task, &path, &LOGIN_FIELDS).await,
        _ => roles.serve(task).await,
    }
}

/// Serves roles whose password is read in `credentials_folder` and rotated at `rotate-role/NAME`.
pub(super) async fn serve_static_roles(
    task: &TaskRequest,
    roles: &TaskResource<'_>,
    credentials_folder: &str,
) -> PageResult {
    let read_path = format!("{credentials_folder}/{}", task.item_name);
    let rotate_path = format!("rotate-role/{}", task.item_name);
    match task.item_action() {
        Some("") => {
            let read = ActionButton::read_secret(
                "Get credentials",
                task.action_url("credentials"),
                read_path,
            );
            let rotate =
                ActionButton::link("Rotate password", task.action_url("rotate"), rotate_path);
            roles.show(task, vec![read, rotate.secondary()]).await
        }
        Some("credentials") => read_and_show(task, &read_path, &LOGIN_FIELDS).await,
        Some("rotate") => {
            let subject = format!("the password of {}", task.item_name);
            let consequence = "The current password stops working. Applications must read the \
                               credentials again.";
            confirm_rotation(task, &subject, rotate_path, consequence).await
        }
        _ => roles.serve(task).await,
    }
}

/// The button that leads to [`confirm_root_rotation`].
pub(super) fn rotate_root_button(task: &TaskRequest, path: String) -> ActionButton {
    ActionButton::link("Rotate root credentials", task.action_url("rotate"), path).secondary()
}

/// Rotates the credentials with which the engine itself logs in.
pub(super) async fn confirm_root_rotation(task: &TaskRequest, path: String) -> PageResult {
    let owner = if task.item_name.is_empty() {
        &task.mount
    } else {
        &task.item_name
    };
    let subject = format!("the root credentials of {owner}");
    let consequence = "Strongroom replaces the credentials of its own account. The new ones cannot \
                       be read, and anything else that uses the old ones loses access.";
    confirm_rotation(task, &subject, path, consequence).await
}

async fn confirm_rotation(
    task: &TaskRequest,
    subject: &str,
    path: String,
    consequence: &str,
) -> PageResult {
    let confirmation = ConfirmationPage {
        question: format!("Rotate {subject}?"),
        consequence,
        button_label: "Rotate",
        path,
        body: Some(json!({})),
        next_url: task.current_url(),
        notice: "rotated",
    };
    confirmation.serve(task).await
}

/// Reads the credentials at `path`, if a form was submitted.
pub(super) async fn read_and_show(
    task: &TaskRequest,
    path: &str,
    fields: &[TaskField],
) -> PageResult {
    resource::require_form_submission(task)?;
    let response = task.user.require_success(task.get(path).await)?;
    show(task, &response, fields, "role")
}

/// Shows `form`, or posts its submission to `path` and shows the credentials in the response.
pub(super) async fn post_and_show(
    form: &TaskForm<'_>,
    path: &str,
    fields: &[TaskField],
    noun: &str,
) -> PageResult {
    let body = form.submitted_body().await?;
    show(form.task, &form.post(path, &body).await?, fields, noun)
}

/// Shows those `fields` that the response has, and its lease or next rotation. `noun` names the
/// type of item that the credentials belong to.
fn show(
    task: &TaskRequest,
    response: &ApiResponse,
    fields: &[TaskField],
    noun: &str,
) -> PageResult {
    let ResponseEnvelope {
        lease_id,
        lease_duration,
        ..
    } = response.parse_envelope()?;
    let content = html! {
        @if !lease_id.is_empty() {
            (page::alert(Severity::Warning, &html! {
                "Copy the credentials before you leave this page. They cannot be shown again."
            }))
        }
        (page::warnings(&response.body))
        dl.properties {
            @for field in fields { (render_field(response, field)) }
            @if let Some(time) = response.data_field("last_vault_rotation").as_str() {
                dt { "Last rotation" } dd { (text::render_time(time)) }
            }
            @if !lease_id.is_empty() {
                dt { "Valid for" } dd { (duration::format_exact(lease_duration)) }
                dt { "Lease ID" } dd { (output::render_copyable(lease_id)) }
            } @else if let Some(ttl) = response.data_field("ttl").as_u64() {
                dt { "Next rotation in" } dd { (text::format_rounded_duration(ttl)) }
            } @else if let Some(time) = response.data_field("expiration").as_str() {
                dt { "Next rotation" } dd { (text::render_time(time)) }
            }
        }
        @if !lease_id.is_empty() {
            p.muted.gap-above {
                "The lease is revoked when the token of this session expires or is revoked."
            }
        }
    };

    let back = html! { a.button href=(task.current_url()) { "Back to the " (noun) } };
    task.render_page(
        &format!("Credentials of {}", task.item_name),
        &back,
        &content,
    )
}

fn render_field(response: &ApiResponse, field: &TaskField) -> Html {
    let value = match response.data_field(field.name).as_str() {
        // A password may begin or end with a space, which `stored_text` would remove.
        Some(exact) => exact.to_owned(),
        None => field.stored_text(response.raw_data()),
    };
    html! {
        @if !value.is_empty() {
            dt { (field.label) }
            @if field.is_secret() {
                dd { (page::masked_value(&field.label.to_ascii_lowercase(), &value)) }
            } @else {
                dd { (output::render_copyable(&value)) }
            }
        }
    }
}
