//! The AWS engine: its own access key, roles that generate credentials, and static roles.

use serde_json::Value;

use super::{
    configuration::EngineConfigurationPage,
    credentials,
    field::{self, FieldScope, InputKind, SelectOptions, TaskField},
    form::TaskForm,
    resource::{ActionButton, ResourceUpdateMethod, TaskResource},
    task::TaskRequest,
};
use crate::{client::api::json_str, request::page_result::PageResult};

const CONFIGURATION: EngineConfigurationPage = EngineConfigurationPage {
    path: "config/root",
    description: "The access key with which Strongroom calls IAM and STS.",
    fields: CONFIGURATION_FIELDS,
    rotate_root_path: Some("config/rotate-root"),
};

const ACCESS_KEY_FIELD: TaskField = TaskField::new("access_key", "Access key ID", InputKind::Text);
const SECRET_KEY_FIELD: TaskField =
    TaskField::new("secret_key", "Secret access key", InputKind::Password);
const CREDENTIAL_FIELDS: &[TaskField] = &[
    ACCESS_KEY_FIELD,
    SECRET_KEY_FIELD,
    TaskField::new("session_token", "Session token", InputKind::Password),
    TaskField::new("arn", "ARN", InputKind::Text),
];

const CONFIGURATION_FIELDS: &[TaskField] = &[
    ACCESS_KEY_FIELD
        .hint("The key of an IAM user that only Strongroom uses.")
        .when_empty("the server’s own AWS credentials"),
    SECRET_KEY_FIELD
        .hint("It is never shown again. When editing, leave it empty to keep the stored key."),
    TaskField::new("region", "Region", InputKind::Text).hint("Such as `eu-central-1`."),
    credentials::ROOT_ROTATION_PERIOD_FIELD,
    credentials::ROTATION_SCHEDULE_FIELD,
    credentials::PAUSE_ROOT_ROTATION_FIELD,
    TaskField::new("iam_endpoint", "IAM endpoint", InputKind::Text).advanced(),
    TaskField::new("sts_endpoint", "STS endpoint", InputKind::Text).advanced(),
];

const CREDENTIAL_TYPES: SelectOptions = &[
    ("assumed_role", "Assumed role"),
    ("federation_token", "Federation token"),
    ("session_token", "Session token"),
    ("iam_user", "IAM user"),
];
const STS_TYPES: &[&str] = &["assumed_role", "federation_token", "session_token"];
const TYPES_WITH_POLICIES: &[&str] = &["assumed_role", "federation_token", "iam_user"];

/// Fields, each with the credential types that it applies to.
type FieldsByCredentialType = &'static [(TaskField, &'static [&'static str])];

const ROLE_FIELDS: FieldsByCredentialType = &[
    (
        TaskField::new("role_arns", "IAM role ARNs", InputKind::List)
            .hint("The roles that can be assumed, one per line.")
            .required(),
        &["assumed_role"],
    ),
    (
        TaskField::new("policy_arns", "Managed policy ARNs", InputKind::List)
            .hint("One per line. Policies grant an IAM user’s permissions, and limit a session’s."),
        TYPES_WITH_POLICIES,
    ),
    (
        TaskField::new("policy_document", "Policy document", InputKind::Multiline)
            .hint("An IAM policy in JSON."),
        TYPES_WITH_POLICIES,
    ),
    (
        TaskField::new("default_sts_ttl", "Default TTL", InputKind::Duration)
            .hint("At least 15 minutes. The credentials cannot be renewed or revoked.")
            .initial("3600"),
        STS_TYPES,
    ),
    (
        TaskField::new("max_sts_ttl", "Maximum TTL", InputKind::Duration)
            .when_empty("the mount’s maximum"),
        STS_TYPES,
    ),
    (
        TaskField::new("mfa_serial_number", "MFA device ARN", InputKind::Text),
        &["session_token"],
    ),
    (
        TaskField::new("iam_groups", "IAM groups", InputKind::List).advanced(),
        TYPES_WITH_POLICIES,
    ),
    (
        TaskField::new("external_id", "External ID", InputKind::Text).advanced(),
        &["assumed_role"],
    ),
    (
        TaskField::new(
            "permissions_boundary_arn",
            "Permissions boundary ARN",
            InputKind::Text,
        )
        .advanced(),
        &["iam_user"],
    ),
];

const REQUEST_FIELDS: FieldsByCredentialType = &[
    (
        TaskField::new("role_arn", "IAM role ARN", InputKind::Text)
            .hint("Required if the role has several."),
        &["assumed_role"],
    ),
    (
        TaskField::new("mfa_code", "MFA code", InputKind::Password)
            .hint("Required if the role has an MFA device."),
        &["session_token"],
    ),
    (
        TaskField::new("ttl", "TTL", InputKind::Duration).when_empty("the role’s default"),
        STS_TYPES,
    ),
];

const ROLES: TaskResource = TaskResource {
    folder: "roles",
    title: "Roles",
    noun: "role",
    description: "A role generates temporary STS credentials, or an IAM user that is deleted when \
                  its lease expires.",
    deletion_warning: "The role generates no more credentials. Existing ones are not revoked.",
    fields: role_fields,
    columns: &["credential_type"],
    type_selector: Some(("credential_type", CREDENTIAL_TYPES)),
    update_method: ResourceUpdateMethod::PartialPost,
};

const STATIC_ROLES: TaskResource = TaskResource {
    folder: "static-roles",
    title: "Static roles",
    noun: "static role",
    description: "A static role rotates an access key of an existing IAM user.",
    deletion_warning: "Its access key is deleted at AWS, and applications that use it lose access.",
    fields: |_| STATIC_ROLE_FIELDS.to_vec(),
    columns: &["username", "rotation_period"],
    type_selector: None,
    update_method: ResourceUpdateMethod::PartialPost,
};

const STATIC_ROLE_FIELDS: &[TaskField] = &[
    TaskField::new("username", "IAM user", InputKind::Text)
        .hint("It must exist, with at most one access key. A later rotation deletes that key.")
        .required()
        .only_in(FieldScope::Create),
    credentials::ROTATION_PERIOD_FIELD.when_empty("").required(),
];

/// The fields for the types of `role`, or all of them if the role could not be read.
fn applicable_fields(fields: FieldsByCredentialType, role: &Value) -> Vec<TaskField> {
    let role_types = json_str(role, "credential_type");
    let applies = |types: &[&str]| {
        role_types.is_empty() || role_types.split(',').any(|name| types.contains(&name))
    };
    fields
        .iter()
        .filter_map(|(field, types)| applies(types).then_some(*field))
        .collect()
}

fn role_fields(role: &Value) -> Vec<TaskField> {
    let mut fields = vec![field::chosen_type(
        "credential_type",
        CREDENTIAL_TYPES,
        role,
    )];
    fields.extend(applicable_fields(ROLE_FIELDS, role));
    fields
}

pub(super) async fn serve(task: &TaskRequest) -> PageResult {
    let url = task.action_url("credentials");
    let path = |folder: &str| format!("{folder}/{}", task.item_name);
    match (task.section.as_str(), task.item_action()) {
        ("config", _) => CONFIGURATION.serve(task).await,
        ("roles", Some("")) => {
            let generate = if task.may_write(&path("creds")).await {
                ActionButton::link(
                    "Generate credentials",
                    task.action_url("generate"),
                    path("creds"),
                )
            } else {
                ActionButton::read_secret("Generate credentials", url, path("creds"))
            };
            ROLES.show(task, vec![generate]).await
        }
        ("roles", Some("generate")) => {
            let role = ROLES.load(task).await?.unwrap_or_default();
            let fields = applicable_fields(REQUEST_FIELDS, &role);
            let title = format!("Generate credentials of {}", task.item_name);
            let form = TaskForm::new(task, &title, "Generate", &fields);
            credentials::post_and_show(&form, &path("creds"), CREDENTIAL_FIELDS, ROLES.noun).await
        }
        ("roles", Some("credentials")) => {
            credentials::read_and_show(task, &path("creds"), CREDENTIAL_FIELDS).await
        }
        ("roles", _) => ROLES.serve(task).await,
        ("static-roles", Some("")) => {
            let read = ActionButton::read_secret("Get credentials", url, path("static-creds"));
            STATIC_ROLES.show(task, vec![read]).await
        }
        ("static-roles", Some("credentials")) => {
            credentials::read_and_show(task, &path("static-creds"), CREDENTIAL_FIELDS).await
        }
        ("static-roles", _) => STATIC_ROLES.serve(task).await,
        _ => Err(task.not_found()),
    }
}
