//! The LDAP engine: its directory, static and dynamic roles, and the library of service accounts.

mod library;

use super::{
    configuration::EngineConfigurationPage,
    credentials,
    field::{FieldScope, InputKind, SelectOptions, TaskField},
    resource::{ResourceUpdateMethod, TaskResource},
    task::TaskRequest,
};
use crate::request::page_result::PageResult;

const SCHEMAS: SelectOptions = &[
    ("openldap", "OpenLDAP"),
    ("ad", "Active Directory"),
    ("racf", "IBM RACF"),
];

const CONFIGURATION: EngineConfigurationPage = EngineConfigurationPage {
    path: "config",
    description: "The directory, and the account with which Strongroom changes passwords in it.",
    fields: CONFIGURATION_FIELDS,
    rotate_root_path: Some("rotate-root"),
};

pub(super) const URL_FIELD: TaskField = TaskField::new("url", "URL", InputKind::Text)
    .hint("Such as `ldaps://ldap.example.com`. Separate several servers with commas.")
    .required();
pub(super) const BIND_PASSWORD_FIELD: TaskField =
    TaskField::new("bindpass", "Bind password", InputKind::Password)
        .hint("It is never shown again. When editing, leave it empty to keep the stored password.");
pub(super) const CERTIFICATE_FIELD: TaskField =
    TaskField::new("certificate", "CA certificate", InputKind::Multiline)
        .hint("The CA of the directory’s TLS certificate, in PEM format.")
        .when_empty("the system’s CAs");
pub(super) const STARTTLS_FIELD: TaskField =
    TaskField::new("starttls", "Use StartTLS", InputKind::Checkbox).advanced();

const CONFIGURATION_FIELDS: &[TaskField] = &[
    TaskField::new("schema", "Directory type", InputKind::Select(SCHEMAS)).required(),
    URL_FIELD,
    TaskField::new("binddn", "Bind DN", InputKind::Text)
        .hint("An account that only Strongroom uses, and that can reset passwords.")
        .required(),
    BIND_PASSWORD_FIELD,
    TaskField::new("userdn", "Base DN of users", InputKind::Text)
        .hint("Where accounts are searched by name, such as `ou=services,dc=example,dc=com`."),
    TaskField::new("userattr", "Username attribute", InputKind::Text)
        .when_empty("cn, or userPrincipalName in Active Directory"),
    CERTIFICATE_FIELD,
    STARTTLS_FIELD,
    credentials::ROOT_ROTATION_PERIOD_FIELD,
    credentials::ROTATION_SCHEDULE_FIELD,
    credentials::PAUSE_ROOT_ROTATION_FIELD,
    credentials::PASSWORD_POLICY_FIELD,
];

const STATIC_ROLES: TaskResource = TaskResource {
    folder: "static-role",
    title: "Static roles",
    noun: "static role",
    description: "A static role rotates the password of an existing account.",
    deletion_warning: "The password is no longer rotated and can no longer be read here. The \
                       account keeps its current password.",
    fields: |_| STATIC_ROLE_FIELDS.to_vec(),
    columns: &["username", "rotation_period"],
    type_selector: None,
    update_method: ResourceUpdateMethod::PartialPost,
};

const STATIC_ROLE_FIELDS: &[TaskField] = &[
    TaskField::new("username", "Username", InputKind::Text)
        .hint("The account must exist. By default, creating the role changes its password.")
        .required()
        .only_in(FieldScope::Create),
    credentials::ROTATION_PERIOD_FIELD,
    credentials::ROTATION_SCHEDULE_FIELD,
    TaskField::new("dn", "DN", InputKind::Text)
        .when_empty("the account is searched by its username")
        .advanced()
        .only_in(FieldScope::Create),
];

const DYNAMIC_ROLES: TaskResource = TaskResource {
    folder: "role",
    title: "Dynamic roles",
    noun: "dynamic role",
    description: "A dynamic role creates an account for each request, and deletes it when its \
                  lease expires.",
    deletion_warning: "The role creates no more accounts. Existing ones stay until their leases \
                       expire or are revoked.",
    fields: |_| DYNAMIC_ROLE_FIELDS.to_vec(),
    columns: &["default_ttl", "max_ttl"],
    type_selector: None,
    update_method: ResourceUpdateMethod::PartialPost,
};

const EXAMPLE_CREATION_LDIF: &str = "dn: cn={{.Username}},ou=services,dc=example,dc=com
objectClass: person
cn: {{.Username}}
sn: {{.Username}}
userPassword: {{.Password}}";

const DYNAMIC_ROLE_FIELDS: &[TaskField] = &[
    TaskField::new("creation_ldif", "Creation LDIF", InputKind::Multiline)
        .hint("With the placeholders `{{.Username}}` and `{{.Password}}`.")
        .example(EXAMPLE_CREATION_LDIF)
        .required(),
    TaskField::new("deletion_ldif", "Deletion LDIF", InputKind::Multiline)
        .example("dn: cn={{.Username}},ou=services,dc=example,dc=com\nchangetype: delete")
        .required(),
    credentials::DEFAULT_TTL_FIELD,
    credentials::MAX_TTL_FIELD,
    TaskField::new("rollback_ldif", "Rollback LDIF", InputKind::Multiline)
        .hint("Runs after a failed creation.")
        .when_empty("the deletion LDIF")
        .advanced(),
    TaskField::new("username_template", "Username template", InputKind::Text)
        .hint("Active Directory limits `sAMAccountName` to 20 characters.")
        .when_empty("the engine’s default")
        .advanced(),
];

pub(super) async fn serve(task: &TaskRequest) -> PageResult {
    match task.section.as_str() {
        "config" => CONFIGURATION.serve(task).await,
        "static-roles" => credentials::serve_static_roles(task, &STATIC_ROLES, "static-cred").await,
        "library" => library::serve(task).await,
        "roles" => credentials::serve_dynamic_roles(task, &DYNAMIC_ROLES).await,
        _ => Err(task.not_found()),
    }
}
