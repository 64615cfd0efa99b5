//! PKI roles: the settings that issuing commonly needs. The API explorer has the others.

use super::{ROLE_KEY_TYPES, issue};
use crate::{
    pages::tasks::{
        field::{ChoiceSource, InputKind, TaskField},
        resource::{ActionButton, ResourceUpdateMethod, TaskResource},
        task::TaskRequest,
    },
    request::page_result::PageResult,
};

const ROLES: TaskResource = TaskResource {
    folder: "roles",
    title: "Roles",
    noun: "role",
    description: "A role defines the names, key type and validity that a certificate can have. \
                  Every certificate is issued through a role.",
    deletion_warning: "No more certificates can be issued through the role. Existing certificates \
                       stay valid.",
    fields: |_| FIELDS.to_vec(),
    columns: &["allowed_domains", "key_type", "max_ttl"],
    type_selector: None,
    update_method: ResourceUpdateMethod::Patch,
};

const FIELDS: [TaskField; 16] = [
    TaskField::new("allowed_domains", "Allowed domains", InputKind::List)
        .hint("One domain per line, such as `example.com`."),
    TaskField::new("allow_subdomains", "Allow subdomains", InputKind::Checkbox)
        .hint("Such as `www.example.com`.")
        .initial("true"),
    TaskField::new(
        "allow_bare_domains",
        "Allow the domains themselves",
        InputKind::Checkbox,
    ),
    TaskField::new(
        "key_type",
        "Key type",
        InputKind::KeyTypeAndBits(ROLE_KEY_TYPES),
    )
    .initial("ec:256"),
    TaskField::new("ttl", "Default validity", InputKind::Duration)
        .initial("604800")
        .when_empty("the mount’s default TTL"),
    TaskField::new("max_ttl", "Maximum validity", InputKind::Duration)
        .hint("The mount’s maximum TTL also applies.")
        .initial("2592000")
        .when_empty("the mount’s maximum TTL"),
    TaskField::new(
        "issuer_ref",
        "Issuer",
        InputKind::ServerChoice(ChoiceSource::Issuers),
    )
    .initial("default")
    .advanced(),
    TaskField::new(
        "allow_wildcard_certificates",
        "Allow wildcard certificates",
        InputKind::Checkbox,
    )
    .initial("true")
    .advanced(),
    TaskField::new(
        "allow_glob_domains",
        "Allow * in the allowed domains",
        InputKind::Checkbox,
    )
    .advanced(),
    TaskField::new("allow_localhost", "Allow localhost", InputKind::Checkbox)
        .initial("true")
        .advanced(),
    TaskField::new("allow_any_name", "Allow any name", InputKind::Checkbox)
        .hint("Ignores the allowed domains.")
        .advanced(),
    TaskField::new("allow_ip_sans", "Allow IP SANs", InputKind::Checkbox)
        .initial("true")
        .advanced(),
    TaskField::new("allowed_uri_sans", "Allowed URI SANs", InputKind::List)
        .hint("One URI per line. `*` matches any characters.")
        .advanced(),
    TaskField::new("server_flag", "For TLS servers", InputKind::Checkbox)
        .initial("true")
        .advanced(),
    TaskField::new("client_flag", "For TLS clients", InputKind::Checkbox)
        .initial("true")
        .advanced(),
    TaskField::new("no_store", "Do not store certificates", InputKind::Checkbox)
        .hint("They are then not listed, and cannot be revoked by serial number.")
        .advanced(),
];

pub(super) async fn serve(task: &TaskRequest) -> PageResult {
    if task.item_name.is_empty() || !task.action().is_empty() {
        return ROLES.serve(task).await;
    }
    let issue_url = issue::issue_url(task, &task.item_name);
    let issue = ActionButton::link(
        "Issue certificate",
        issue_url,
        format!("issue/{}", task.item_name),
    );
    ROLES.show(task, vec![issue]).await
}
