//! The roles of a scope.

use serde_json::Value;

use super::{KEY_BITS_HINT, KEY_TYPES, certificates};
use crate::{
    client::api::{json_field, json_str},
    pages::tasks::{
        field::{InputKind, SelectOptions, TaskField},
        resource::{ActionButton, ResourceUpdateMethod, TaskResource},
        task::TaskRequest,
    },
    request::page_result::PageResult,
};

/// Not a field of the API, which refuses `operation_all` together with any other flag.
const ACCESS_SELECTOR: &str = "access";
const ACCESS_TYPES: SelectOptions = &[
    ("selected", "Selected operations"),
    ("all", "All operations"),
];

const ALL_OPERATIONS: TaskField =
    TaskField::new("operation_all", "All operations", InputKind::Checkbox).initial("true");
const OPERATIONS: [(&str, &str); 18] = [
    ("operation_discover_versions", "Discover Versions"),
    ("operation_query", "Query"),
    ("operation_create", "Create"),
    ("operation_create_key_pair", "Create Key Pair"),
    ("operation_register", "Register"),
    ("operation_rekey", "Re-key"),
    ("operation_locate", "Locate"),
    ("operation_get", "Get"),
    ("operation_get_attributes", "Get Attributes"),
    ("operation_get_attribute_list", "Get Attribute List"),
    ("operation_add_attribute", "Add Attribute"),
    ("operation_modify_attribute", "Modify Attribute"),
    ("operation_delete_attribute", "Delete Attribute"),
    ("operation_activate", "Activate"),
    ("operation_revoke", "Revoke"),
    ("operation_destroy", "Destroy"),
    ("operation_encrypt", "Encrypt"),
    ("operation_decrypt", "Decrypt"),
];

#[rustfmt::skip]
const CERTIFICATE_FIELDS: [TaskField; 3] = [
    TaskField::new("tls_client_ttl", "Validity of certificates", InputKind::Duration)
        .when_empty("the engine’s default"),
    TaskField::new("tls_client_key_type", "Key type", InputKind::Select(KEY_TYPES))
        .when_empty("the engine’s default")
        .advanced(),
    TaskField::new("tls_client_key_bits", "Key size", InputKind::Number)
        .hint(KEY_BITS_HINT)
        .when_empty("the engine’s default")
        .advanced(),
];

fn role_fields(data: &Value) -> Vec<TaskField> {
    let access = json_str(data, ACCESS_SELECTOR);
    let mut fields = Vec::new();
    if access != "selected" {
        fields.push(ALL_OPERATIONS);
    }
    if access != "all" && *json_field(data, ALL_OPERATIONS.name) != true {
        let flag = |(name, label)| TaskField::new(name, label, InputKind::Checkbox);
        fields.extend(OPERATIONS.map(flag));
    }
    fields.extend(CERTIFICATE_FIELDS);
    fields
}

pub(super) async fn serve(task: &TaskRequest, scope: &str) -> PageResult {
    let description = format!(
        "A role of the scope `{scope}` issues client certificates, and determines which \
         operations they allow."
    );
    let roles = TaskResource {
        folder: &task.section,
        title: "Roles",
        noun: "role",
        description: &description,
        deletion_warning: "All its certificates are revoked, so its clients cannot get their keys. \
                           The objects stay in the scope.",
        fields: role_fields,
        columns: &["operation_all", "tls_client_ttl"],
        type_selector: Some((ACCESS_SELECTOR, ACCESS_TYPES)),
        update_method: ResourceUpdateMethod::PartialPost,
    };
    if task.item_action() != Some("") {
        return roles.serve(task).await;
    }

    let data = roles.load(task).await?;
    let can_generate = task.may_write(&certificates::path(task, "/generate")).await;
    let issue_path = certificates::path(task, if can_generate { "/generate" } else { "/sign" });
    let issue = ActionButton::link("Issue certificate", task.action_url("issue"), issue_path);
    let issued = certificates::render_list(task).await?;
    roles
        .render_item_page(task, data.as_ref(), vec![issue], &issued)
        .await
}
