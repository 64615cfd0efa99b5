//! The Kubernetes auth method: its cluster, and which service accounts can log in.

use serde_json::Value;

use super::{
    configuration::EngineConfigurationPage,
    field::{FieldError, InputKind, SelectOptions, TaskField},
    form,
    resource::{self, ResourceUpdateMethod, TaskResource},
    task::TaskRequest,
    token_settings,
};
use crate::{client::api::json_str, request::page_result::PageResult};

const REVIEWER_TOKEN: TaskField = TaskField::new(
    "token_reviewer_jwt",
    "Reviewer token",
    InputKind::Password,
)
.hint("A service account token that may create TokenReviews. Enter it again with every change.")
.when_empty("the token of Strongroom’s pod, or else of the client");
/// The API only returns this field.
const HAS_REVIEWER_TOKEN: TaskField = TaskField::new(
    "token_reviewer_jwt_set",
    "Has a reviewer token",
    InputKind::Checkbox,
)
.hint("Clear this to remove the stored token.");

const CONFIGURATION_FIELDS: &[TaskField] = &[
    TaskField::new("kubernetes_host", "API server URL", InputKind::Text)
        .hint("Such as `https://k8s.example.com:6443`.")
        .required(),
    TaskField::new("kubernetes_ca_cert", "CA certificate", InputKind::Multiline)
        .hint("The CA of the API server’s TLS certificate, in PEM format."),
    TaskField::new(
        "disable_local_ca_jwt",
        "Never use the pod’s token and CA",
        InputKind::Checkbox,
    )
    .hint("Select this if Strongroom runs outside that cluster."),
    TaskField::new("pem_keys", "Signing keys", InputKind::PemList)
        .hint("Public keys in PEM format, one of which must have signed the client’s token.")
        .advanced(),
    TaskField::new(
        "use_annotations_as_alias_metadata",
        "Copy annotations to the alias metadata",
        InputKind::Checkbox,
    )
    .advanced(),
    REVIEWER_TOKEN,
    HAS_REVIEWER_TOKEN,
];

const ROLES: TaskResource = TaskResource {
    folder: "role",
    title: "Roles",
    noun: "role",
    description: "A role determines which service accounts can log in, and their policies.",
    deletion_warning: "Pods can no longer log in with this role. Their tokens are not revoked.",
    fields: |_| [ROLE_FIELDS, &token_settings::FIELDS].concat(),
    columns: &[
        "bound_service_account_names",
        "bound_service_account_namespaces",
        "token_policies",
    ],
    type_selector: None,
    update_method: ResourceUpdateMethod::PartialPost,
};

const ALIAS_SOURCES: SelectOptions = &[
    ("serviceaccount_uid", "The service account’s UID"),
    ("serviceaccount_name", "Its namespace and name"),
];
const ROLE_FIELDS: &[TaskField] = &[
    TaskField::new(
        "bound_service_account_names",
        "Service accounts",
        InputKind::List,
    )
    .hint("One name per line. `*` is a wildcard.")
    .required(),
    TaskField::new(
        "bound_service_account_namespaces",
        "Kubernetes namespaces",
        InputKind::List,
    )
    .hint("One per line. `*` is a wildcard. Required unless a namespace selector is set."),
    TaskField::new("audience", "Audience", InputKind::Text)
        .hint("The `aud` claim that the service account’s token must have.")
        .when_empty("any audience"),
    TaskField::new(
        "bound_service_account_namespace_selector",
        "Namespace selector",
        InputKind::Multiline,
    )
    .hint("Also allows namespaces by label, such as `matchLabels: {team: shop}`.")
    .advanced(),
    TaskField::new(
        "alias_name_source",
        "Alias name",
        InputKind::Select(ALIAS_SOURCES),
    )
    .hint("Changing it gives each service account a new entity.")
    .initial("serviceaccount_uid")
    .advanced(),
];

pub(super) async fn serve(task: &TaskRequest) -> PageResult {
    let configuration = EngineConfigurationPage {
        path: "config",
        description: "The Kubernetes cluster that verifies the tokens of its service accounts.",
        fields: match CONFIGURATION_FIELDS {
            [writable @ .., _] if task.action() == "create" => writable,
            all => all,
        },
        rotate_root_path: None,
    };
    match task.section.as_str() {
        "config" => configuration.serve_with(task, complete_edit).await,
        "roles" => ROLES.serve(task).await,
        _ => Err(task.not_found()),
    }
}

/// A write replaces the whole configuration, including the token that no read returns.
fn complete_edit(stored: &Value, changes: Value) -> Result<Value, FieldError> {
    let mut body = resource::merged(stored, changes);
    let needs_token = form::take_field(&mut body, HAS_REVIEWER_TOKEN.name) == Value::Bool(true);
    if needs_token && json_str(&body, REVIEWER_TOKEN.name).is_empty() {
        return Err(REVIEWER_TOKEN.error("enter it again, because saving replaces the stored one"));
    }
    Ok(body)
}
