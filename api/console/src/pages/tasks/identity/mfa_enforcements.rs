//! Login enforcements, which select the logins that need MFA.

use maud::html;

use super::details;
use crate::{
    pages::tasks::{
        field::{
            InputKind::{List, References},
            TaskField,
        },
        names::ReferenceKind,
        resource::{self, ActionButton, ResourceUpdateMethod, TaskResource},
        task::TaskRequest,
    },
    request::page_result::PageResult,
};

pub(super) const FOLDER: &str = "mfa/login-enforcement";
pub(super) const DESCRIPTION: &str = "An enforcement requires MFA for logins that match any of its \
                                      auth methods, groups or entities.";

const ENFORCEMENTS: TaskResource = TaskResource {
    folder: FOLDER,
    title: "Login enforcements",
    noun: "login enforcement",
    description: DESCRIPTION,
    deletion_warning: "Its logins no longer need MFA, unless another enforcement matches them.",
    fields: |_| FIELDS.to_vec(),
    columns: &[],
    type_selector: None,
    update_method: ResourceUpdateMethod::PartialPost,
};

const FIELDS: [TaskField; 5] = [
    TaskField::new(
        "mfa_method_ids",
        "MFA methods",
        References(ReferenceKind::MfaMethod),
    )
    .hint("Enroll users first: whoever has none of these methods can no longer log in.")
    .required(),
    TaskField::new(
        "auth_method_accessors",
        "Auth methods",
        References(ReferenceKind::AuthMount),
    )
    .hint("Leave out those that applications use. Using a token never asks for MFA."),
    TaskField::new(
        "identity_group_ids",
        "Groups",
        References(ReferenceKind::Group),
    )
    .hint("Their members need MFA with every auth method."),
    TaskField::new(
        "identity_entity_ids",
        "Entities",
        References(ReferenceKind::Entity),
    )
    .advanced(),
    TaskField::new("auth_method_types", "Auth method types", List)
        .hint("Such as `userpass` or `ldap`.")
        .advanced(),
];

pub(super) async fn serve(task: &TaskRequest) -> PageResult {
    if task.item_action() != Some("") {
        return ENFORCEMENTS.serve(task).await;
    }
    let path = ENFORCEMENTS.item_path(task);
    let response = task.user.require_success(task.get(&path).await)?;
    let actions = [
        ActionButton::link("Edit", task.action_url("edit"), path.clone()),
        ActionButton::delete(task.action_url("delete"), path),
    ];
    let buttons = resource::render_buttons(task, &actions).await;
    let properties = details::render_properties(task, &FIELDS, response.raw_data()).await;
    let content = html! { p.intro { (DESCRIPTION) } dl.properties { (properties) } };
    task.render_page(&task.item_name, &buttons, &content)
}
