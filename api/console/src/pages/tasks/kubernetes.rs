//! The Kubernetes engine: its cluster, roles, and service account tokens.

use serde_json::Value;

use super::{
    configuration::EngineConfigurationPage,
    credentials,
    field::{InputKind, SelectOptions, TaskField},
    form::TaskForm,
    resource::{ActionButton, ResourceUpdateMethod, TaskResource},
    task::TaskRequest,
};
use crate::{client::api::json_str, request::page_result::PageResult};

const CONFIGURATION: EngineConfigurationPage = EngineConfigurationPage {
    path: "config",
    description: "The Kubernetes cluster, and the token with which Strongroom calls its API.",
    fields: CONFIGURATION_FIELDS,
    rotate_root_path: None,
};

const CONFIGURATION_FIELDS: &[TaskField] = &[
    TaskField::new("kubernetes_host", "API server URL", InputKind::Text)
        .hint("Such as `https://k8s.example.com:6443`.")
        .when_empty("the cluster of Strongroom’s pod"),
    TaskField::new(
        "service_account_jwt",
        "Service account token",
        InputKind::Password,
    )
    .hint("It is never shown again. Leave it empty to keep the stored token, or to use the pod’s."),
    TaskField::new("kubernetes_ca_cert", "CA certificate", InputKind::Multiline)
        .hint("The CA of the API server’s TLS certificate, in PEM format. Required outside a pod."),
    TaskField::new(
        "disable_local_ca_jwt",
        "Never use the pod’s token and CA",
        InputKind::Checkbox,
    )
    .advanced(),
];

/// Not a field of the API, where a role's mode follows from which of [`MODE_FIELDS`] is set.
const MODE_SELECTOR: &str = "mode";
const MODES: SelectOptions = &[
    ("kubernetes_role_name", "Existing Kubernetes role"),
    ("generated_role_rules", "Generated Kubernetes role"),
    ("service_account_name", "Existing service account"),
];
const EXAMPLE_RULES: &str =
    "rules:\n- apiGroups: [\"\"]\n  resources: [pods]\n  verbs: [get, list]";
const MODE_FIELDS: &[TaskField] = &[
    TaskField::new("kubernetes_role_name", "Kubernetes role", InputKind::Text)
        .hint("Each request creates a service account that is bound to it.")
        .required(),
    TaskField::new("generated_role_rules", "Rules", InputKind::Multiline)
        .hint("YAML or JSON. Each request creates a role with these rules, and a service account.")
        .example(EXAMPLE_RULES)
        .required(),
    TaskField::new("service_account_name", "Service account", InputKind::Text)
        .hint("Its tokens cannot be revoked before they expire.")
        .required(),
];
const ROLE_TYPE_FIELD: TaskField = TaskField::new(
    "kubernetes_role_type",
    "Kind of role",
    InputKind::Select(&[("Role", "Role"), ("ClusterRole", "ClusterRole")]),
)
.initial("Role");
const COMMON_ROLE_FIELDS: &[TaskField] = &[
    TaskField::new(
        "allowed_kubernetes_namespaces",
        "Allowed namespaces",
        InputKind::List,
    )
    .hint("One per line, or `*` for all. Required unless a namespace selector is set."),
    TaskField::new("token_default_ttl", "Default TTL", InputKind::Duration)
        .hint("At least 10 minutes. Tokens cannot be renewed.")
        .initial("3600")
        .when_empty("the mount’s default"),
    TaskField::new("token_max_ttl", "Maximum TTL", InputKind::Duration)
        .initial("86400")
        .when_empty("the mount’s maximum"),
    TaskField::new(
        "allowed_kubernetes_namespace_selector",
        "Namespace selector",
        InputKind::Multiline,
    )
    .hint("Also allows namespaces by label, such as `matchLabels: {team: shop}`.")
    .advanced(),
    TaskField::new(
        "token_default_audiences",
        "Default audiences",
        InputKind::List,
    )
    .when_empty("the API server’s")
    .advanced(),
];

const ROLES: TaskResource = TaskResource {
    folder: "roles",
    title: "Roles",
    noun: "role",
    description: "A role generates service account tokens, and determines what they allow.",
    deletion_warning: "The role generates no more tokens. Existing ones are not revoked.",
    fields: role_fields,
    columns: &["allowed_kubernetes_namespaces", "token_default_ttl"],
    type_selector: Some((MODE_SELECTOR, MODES)),
    update_method: ResourceUpdateMethod::PartialPost,
};

const REQUEST_FIELDS: &[TaskField] = &[
    TaskField::new(
        "kubernetes_namespace",
        "Kubernetes namespace",
        InputKind::Text,
    )
    .hint("Required unless the role allows exactly one."),
    TaskField::new("ttl", "TTL", InputKind::Duration).when_empty("the role’s default"),
    TaskField::new("audiences", "Audiences", InputKind::List)
        .when_empty("the role’s default")
        .advanced(),
    // A checkbox would always be sent, and policies often deny this parameter.
    TaskField::new(
        "cluster_role_binding",
        "Scope of a ClusterRole",
        InputKind::Select(&[("true", "All namespaces")]),
    )
    .when_empty("only this namespace")
    .advanced(),
];
const CREDENTIAL_FIELDS: &[TaskField] = &[
    TaskField::new("service_account_name", "Service account", InputKind::Text),
    TaskField::new(
        "service_account_namespace",
        "Kubernetes namespace",
        InputKind::Text,
    ),
    TaskField::new("service_account_token", "Token", InputKind::Password),
];

fn role_fields(data: &Value) -> Vec<TaskField> {
    let mut fields = MODE_FIELDS.to_vec();
    fields.retain(|field| {
        json_str(data, MODE_SELECTOR) == field.name || !json_str(data, field.name).is_empty()
    });
    if fields
        .iter()
        .all(|field| field.name != "service_account_name")
    {
        fields.push(ROLE_TYPE_FIELD);
    }
    fields.extend_from_slice(COMMON_ROLE_FIELDS);
    fields
}

pub(super) async fn serve(task: &TaskRequest) -> PageResult {
    let path = format!("creds/{}", task.item_name);
    match (task.section.as_str(), task.item_action()) {
        ("config", _) => CONFIGURATION.serve(task).await,
        ("roles", Some("")) => {
            let generate =
                ActionButton::link("Generate token", task.action_url("credentials"), path);
            ROLES.show(task, vec![generate]).await
        }
        ("roles", Some("credentials")) => {
            let title = format!("Generate a token of {}", task.item_name);
            let form = TaskForm::new(task, &title, "Generate", REQUEST_FIELDS);
            credentials::post_and_show(&form, &path, CREDENTIAL_FIELDS, ROLES.noun).await
        }
        ("roles", _) => ROLES.serve(task).await,
        _ => Err(task.not_found()),
    }
}
