//! AppRole: roles, their role IDs, and secret IDs.

use maud::{Html, html};
use serde_json::{Value, json};
use strongroom_responses::access::{CreateSecretIdResponse, RoleIdBody, SecretIdResponse};

use super::{
    confirm::ConfirmationPage,
    duration,
    field::{InputKind, TaskField},
    form::TaskForm,
    listing, output,
    resource::{self, ActionButton, ResourceUpdateMethod, TaskResource},
    task::{TaskRequest, run_concurrently},
    token_settings,
};
use crate::{
    client::api::ApiResponse,
    layout::{
        page::{self, Severity},
        text::{self, with_query},
    },
    request::page_result::{EarlyResponse, PageResult},
};

const ROLES: TaskResource = TaskResource {
    folder: "role",
    title: "Roles",
    noun: "role",
    description: "An application logs in with the role ID of its role and a secret ID.",
    deletion_warning: "The role ID and all secret IDs of the role stop working. Tokens that were \
                       already issued stay valid until they expire or are revoked.",
    fields: role_fields,
    columns: &["token_policies", "token_ttl", "secret_id_ttl"],
    type_selector: None,
    update_method: ResourceUpdateMethod::PartialPost,
};

const SECRET_ID_SETTINGS: [TaskField; 4] = [
    TaskField::new("secret_id_ttl", "Secret ID TTL", InputKind::Duration)
        .hint("How long a secret ID is valid.")
        .when_empty("no expiry"),
    TaskField::new(
        "secret_id_num_uses",
        "Secret ID use limit",
        InputKind::Number,
    )
    .hint("The number of logins with one secret ID.")
    .when_empty("unlimited"),
    TaskField::new(
        "secret_id_bound_cidrs",
        "Login CIDR blocks",
        InputKind::List,
    )
    .hint("The addresses that can log in, one block per line.")
    .when_empty("any address")
    .advanced(),
    TaskField::new("bind_secret_id", "Require a secret ID", InputKind::Checkbox)
        .hint("If turned off, the role needs CIDR blocks.")
        .initial("true")
        .advanced(),
];

const SECRET_ID_FIELDS: [TaskField; 3] = [
    TaskField::new("ttl", "TTL", InputKind::Duration)
        .hint("At most the role’s secret ID TTL.")
        .when_empty("the role’s setting"),
    TaskField::new("num_uses", "Use limit", InputKind::Number)
        .hint("At most the role’s limit.")
        .when_empty("the role’s setting"),
    TaskField::new("cidr_list", "Login CIDR blocks", InputKind::List)
        .hint("The addresses that can log in with it, one block per line.")
        .when_empty("the role’s setting")
        .advanced(),
];

fn role_fields(_: &Value) -> Vec<TaskField> {
    [&token_settings::FIELDS[..], &SECRET_ID_SETTINGS].concat()
}

pub(super) async fn serve(task: &TaskRequest) -> PageResult {
    match (
        task.section.as_str(),
        task.item_name.is_empty(),
        task.action(),
    ) {
        ("roles", false, "") => show_role(task).await,
        ("roles", false, "role-id") => show_role_id(task).await,
        ("roles", false, "secret-id") => generate_secret_id(task).await,
        ("roles", false, "destroy") => destroy_secret_id(task).await,
        ("roles", ..) => ROLES.serve(task).await,
        _ => Err(task.not_found()),
    }
}

/// An API path below the addressed role.
fn role_subpath(task: &TaskRequest, suffix: &str) -> String {
    format!("{}/{suffix}", ROLES.item_path(task))
}

async fn show_role(task: &TaskRequest) -> PageResult {
    let data = ROLES.load(task).await?;
    let actions = vec![
        ActionButton::link(
            "Generate secret ID",
            task.action_url("secret-id"),
            role_subpath(task, "secret-id"),
        ),
        ActionButton::read_secret(
            "Get role ID",
            task.action_url("role-id"),
            role_subpath(task, "role-id"),
        ),
    ];
    let secret_ids = render_secret_ids(task).await?;
    ROLES
        .render_item_page(task, data.as_ref(), actions, &secret_ids)
        .await
}

/// The role's secret IDs by their accessors.
async fn render_secret_ids(task: &TaskRequest) -> Result<Html, EarlyResponse> {
    let folder = role_subpath(task, "secret-id");
    let Some(list_response) = task.none_if_denied(task.list(&folder, &[]).await)? else {
        return Ok(listing::render_section_denied(task, "Secret IDs", &folder));
    };

    let accessors = list_response.keys();
    let (accessors, pagination) = listing::paginate(task, &accessors);
    let lookups = accessors.iter().map(|it| look_up_secret_id(task, it));
    let details = run_concurrently(lookups.collect()).await;

    let may_destroy = task
        .may_write(&role_subpath(task, "secret-id-accessor/destroy"))
        .await;
    let rows = html! {
        @for (accessor, response) in accessors.iter().zip(&details) {
            @let secret_id = response.parse_data::<SecretIdResponse>()?;
            tr {
                td.mono { (accessor) }
                @if response.is_ok() {
                    td { (text::render_time(&secret_id.creation_time)) }
                    td {
                        @if secret_id.secret_id_ttl.0 == 0 {
                            "Never"
                        } @else {
                            (text::render_time(&secret_id.expiration_time))
                        }
                    }
                    td { (format_remaining_uses(secret_id.secret_id_num_uses)) }
                } @else {
                    td colspan="3" { (page::read_failure("Its details", response)) }
                }
                td {
                    @if may_destroy {
                        a href=(with_query(
                            &task.current_url(),
                            &[("do", "destroy"), ("accessor", accessor.as_str())],
                        )) {
                            "Destroy" span.sr-only { " " (accessor) }
                        }
                    }
                }
            }
        }
    };
    Ok(html! {
        section {
            h2 { "Secret IDs" }
            @if accessors.is_empty() {
                p { "This role has no secret IDs." }
            } @else {
                (listing::render_table(
                    "Secret IDs",
                    &["Accessor", "Created", "Expires", "Uses left", "Action"],
                    &rows,
                ))
                (pagination)
            }
        }
    })
}

async fn look_up_secret_id(task: &TaskRequest, accessor: &str) -> ApiResponse {
    let body = json!({ "secret_id_accessor": accessor });
    task.post(&role_subpath(task, "secret-id-accessor/lookup"), &body)
        .await
}

fn format_remaining_uses(num_uses: u64) -> String {
    match num_uses {
        0 => "Unlimited".to_owned(),
        uses => text::format_number(uses),
    }
}

async fn show_role_id(task: &TaskRequest) -> PageResult {
    resource::require_form_submission(task)?;
    let response = task
        .user
        .require_success(task.get(&role_subpath(task, "role-id")).await)?;
    let RoleIdBody { role_id, .. } = response.parse_data()?;
    let content = html! {
        dl.properties {
            dt { "Role ID" } dd { (page::masked_value("role ID", &role_id)) }
        }
    };
    task.render_page(
        &format!("Role ID of {}", task.item_name),
        &render_back_link(task),
        &content,
    )
}

async fn generate_secret_id(task: &TaskRequest) -> PageResult {
    let title = format!("Generate a secret ID for {}", task.item_name);
    let form = TaskForm::new(task, &title, "Generate", &SECRET_ID_FIELDS);
    let response = form
        .post(
            &role_subpath(task, "secret-id"),
            &form.submitted_body().await?,
        )
        .await?;
    let role_id_response = task.get(&role_subpath(task, "role-id")).await;
    let RoleIdBody { role_id, .. } = role_id_response.parse_data().unwrap_or_default();
    let generated: CreateSecretIdResponse = response.parse_data()?;
    let ttl = Some(generated.secret_id_ttl.0).filter(|ttl| *ttl > 0);

    let content = html! {
        (page::alert(Severity::Warning, &html! {
            "Copy the secret ID before you leave this page. It cannot be shown again."
        }))
        (page::warnings(&response.body))
        dl.properties {
            @if !role_id.is_empty() {
                dt { "Role ID" } dd { (page::masked_value("role ID", &role_id)) }
            }
            dt { "Secret ID" } dd { (page::masked_value("secret ID", generated.secret_id.reveal())) }
            dt { "Accessor" } dd { (output::render_copyable(&generated.secret_id_accessor)) }
            dt { "Valid for" }
            dd { (ttl.map_or_else(|| "No expiry".to_owned(), duration::format_exact)) }
            dt { "Uses" } dd { (format_remaining_uses(generated.secret_id_num_uses)) }
            dt { "Login path" } dd { (output::render_copyable(&task.api_path("login"))) }
        }
    };
    task.render_page(
        &format!("Secret ID for {}", task.item_name),
        &render_back_link(task),
        &content,
    )
}

async fn destroy_secret_id(task: &TaskRequest) -> PageResult {
    let accessor = task
        .query
        .get_non_empty("accessor")
        .ok_or_else(|| task.not_found())?;
    let confirmation = ConfirmationPage {
        question: format!("Destroy the secret ID with accessor {accessor}?"),
        consequence: "Applications can no longer log in with it. Tokens that were already issued \
                      stay valid.",
        button_label: "Destroy",
        path: role_subpath(task, "secret-id-accessor/destroy"),
        body: Some(json!({ "secret_id_accessor": accessor })),
        next_url: task.current_url(),
        notice: "destroyed",
    };
    confirmation.serve(task).await
}

fn render_back_link(task: &TaskRequest) -> Html {
    html! { a.button href=(task.current_url()) { "Back to the role" } }
}
