//! Userpass: users and their passwords.

use serde_json::Value;

use super::{
    field::{FieldScope, InputKind, TaskField},
    form::TaskForm,
    resource::{ActionButton, ResourceUpdateMethod, TaskResource},
    task::TaskRequest,
    token_settings,
};
use crate::request::page_result::PageResult;

const USERS: TaskResource = TaskResource {
    folder: "users",
    title: "Users",
    noun: "user",
    description: "Users log in with a username and password.",
    deletion_warning: "The user can no longer log in. Tokens that were already issued stay valid \
                       until they expire or are revoked.",
    fields: user_fields,
    columns: &["token_policies", "token_ttl"],
    type_selector: None,
    update_method: ResourceUpdateMethod::PartialPost,
};

const PASSWORD: TaskField = TaskField::new("password", "Password", InputKind::Password).required();

fn user_fields(_: &Value) -> Vec<TaskField> {
    [
        &[PASSWORD.only_in(FieldScope::Create)][..],
        &token_settings::FIELDS,
    ]
    .concat()
}

pub(super) async fn serve(task: &TaskRequest) -> PageResult {
    let path = format!("{}/password", USERS.item_path(task));
    match (
        task.section.as_str(),
        task.item_name.is_empty(),
        task.action(),
    ) {
        ("users", false, "") => {
            let change = ActionButton::link("Change password", task.action_url("password"), path);
            USERS.show(task, vec![change]).await
        }
        ("users", false, "password") => {
            let title = format!("Change the password of {}", task.item_name);
            let form = TaskForm::new(task, &title, "Change password", &[PASSWORD]);
            let response = form.post(&path, &form.submitted_body().await?).await?;
            task.redirect_with_notice(&response, &task.current_url(), "saved")
        }
        ("users", ..) => USERS.serve(task).await,
        _ => Err(task.not_found()),
    }
}
