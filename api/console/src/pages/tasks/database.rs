//! Databases: connections, dynamic and static roles, and their credentials.

use serde_json::Value;

use super::{
    credentials,
    field::{self, ChoiceSource, FieldScope, InputKind, SelectOptions, TaskField},
    resource::{ResourceUpdateMethod, TaskResource},
    task::TaskRequest,
};
use crate::{client::api::json_str, request::page_result::PageResult};

const PLUGINS: SelectOptions = &[
    ("postgresql-database-plugin", "PostgreSQL"),
    ("mysql-database-plugin", "MySQL or MariaDB"),
    ("redis-database-plugin", "Redis"),
    ("valkey-database-plugin", "Valkey"),
];

const CONNECTIONS: TaskResource = TaskResource {
    folder: "config",
    title: "Connections",
    noun: "connection",
    description: "A connection holds the address of a database and the account that manages its \
                  users. Create a connection first, then a role that uses it.",
    deletion_warning: "Its roles stop working, and credentials that were issued through it cannot \
                       be revoked. The stored password is lost.",
    fields: connection_fields,
    columns: &["plugin_name", "allowed_roles"],
    type_selector: Some(("plugin_name", PLUGINS)),
    update_method: ResourceUpdateMethod::PartialPost,
};

const ROLES: TaskResource = TaskResource {
    folder: "roles",
    title: "Roles",
    noun: "role",
    description: "A role generates dynamic credentials: each request creates a database user, \
                  which is dropped when its lease expires.",
    deletion_warning: "The role generates no more credentials. Existing ones stay valid until \
                       their leases expire or are revoked.",
    fields: |_| ROLE_FIELDS.to_vec(),
    columns: &["db_name", "default_ttl", "max_ttl"],
    type_selector: None,
    update_method: ResourceUpdateMethod::PartialPost,
};

const STATIC_ROLES: TaskResource = TaskResource {
    folder: "static-roles",
    title: "Static roles",
    noun: "static role",
    description: "A static role rotates the password of an existing database user.",
    deletion_warning: "The password is no longer rotated and can no longer be read here. The \
                       database user keeps its current password.",
    fields: |_| STATIC_ROLE_FIELDS.to_vec(),
    columns: &["db_name", "username"],
    type_selector: None,
    update_method: ResourceUpdateMethod::PartialPost,
};

const CONNECTION_URL_FIELD: TaskField =
    TaskField::new("connection_url", "Connection URL", InputKind::ConnectionUrl).required();
const CA_FIELD: TaskField = TaskField::new("tls_ca", "CA certificate", InputKind::Multiline)
    .hint("The CA of the database’s TLS certificate, in PEM format.")
    .advanced();
const CONNECTION_FIELD: TaskField = TaskField::new(
    "db_name",
    "Connection",
    InputKind::ServerChoice(ChoiceSource::FolderInMount("config")),
)
.hint("The connection’s allowed roles must include the name of this role.")
.required();

const POSTGRESQL_FIELDS: [TaskField; 2] = [
    CONNECTION_URL_FIELD.hint(
        "Keep the placeholders, as in \
         `postgresql://{{username}}:{{password}}@db.example.com:5432/app?sslmode=verify-full`.",
    ),
    CA_FIELD,
];

const MYSQL_FIELDS: [TaskField; 2] = [
    CONNECTION_URL_FIELD.hint(
        "Keep the placeholders, as in \
         `{{username}}:{{password}}@tcp(db.example.com:3306)/?tls=true`.",
    ),
    CA_FIELD,
];

const REDIS_FIELDS: [TaskField; 4] = [
    TaskField::new("host", "Host", InputKind::Text).required(),
    TaskField::new("port", "Port", InputKind::Number)
        .initial("6379")
        .required(),
    TaskField::new("tls", "Use TLS", InputKind::Checkbox),
    TaskField {
        name: "ca_cert",
        ..CA_FIELD
    },
];

const ACCOUNT_FIELDS: [TaskField; 9] = [
    TaskField::new("username", "Username", InputKind::Text)
        .hint("An account that can create and drop users."),
    TaskField::new("password", "Password", InputKind::Password)
        .hint("It is never shown again. When editing, leave it empty to keep the stored password."),
    TaskField::new("allowed_roles", "Allowed roles", InputKind::List)
        .hint(
            "The roles that can use this connection, one name per line. `*` matches any \
             characters.",
        )
        .when_empty("no role"),
    TaskField::new(
        "verify_connection",
        "Verify the connection before saving",
        InputKind::Checkbox,
    )
    .initial("true"),
    credentials::ROOT_ROTATION_PERIOD_FIELD,
    credentials::ROTATION_SCHEDULE_FIELD,
    credentials::PAUSE_ROOT_ROTATION_FIELD,
    credentials::PASSWORD_POLICY_FIELD,
    TaskField::new("username_template", "Username template", InputKind::Text)
        .hint("The template for generated usernames.")
        .when_empty("the plugin’s default")
        .advanced(),
];

const EXAMPLE_STATEMENTS: &str = r#"PostgreSQL
  CREATE ROLE "{{name}}" LOGIN PASSWORD '{{password}}' VALID UNTIL '{{expiration}}';
  GRANT SELECT ON ALL TABLES IN SCHEMA public TO "{{name}}";

MySQL or MariaDB
  CREATE USER '{{name}}'@'%' IDENTIFIED BY '{{password}}';
  GRANT SELECT ON app.* TO '{{name}}'@'%';

Redis or Valkey
  ["~app:*", "+@read"]"#;

const ROLE_FIELDS: [TaskField; 6] = [
    CONNECTION_FIELD,
    TaskField::new(
        "creation_statements",
        "Creation statements",
        InputKind::Statements,
    )
    .hint(
        "SQL with the placeholders `{{name}}`, `{{password}}` and `{{expiration}}`. For Redis, a \
         JSON array of ACL rules.",
    )
    .example(EXAMPLE_STATEMENTS),
    credentials::DEFAULT_TTL_FIELD,
    credentials::MAX_TTL_FIELD,
    TaskField::new(
        "revocation_statements",
        "Revocation statements",
        InputKind::Statements,
    )
    .when_empty("the plugin’s default")
    .advanced(),
    TaskField::new(
        "renew_statements",
        "Renewal statements",
        InputKind::Statements,
    )
    .when_empty("the plugin’s default")
    .advanced(),
];

const STATIC_ROLE_FIELDS: [TaskField; 5] = [
    CONNECTION_FIELD,
    TaskField::new("username", "Database user", InputKind::Text)
        .hint("The user must exist. Creating the role changes its password immediately.")
        .required()
        .only_in(FieldScope::Create),
    credentials::ROTATION_PERIOD_FIELD,
    credentials::ROTATION_SCHEDULE_FIELD,
    TaskField::new(
        "rotation_statements",
        "Rotation statements",
        InputKind::Statements,
    )
    .when_empty("the plugin’s default")
    .advanced(),
];

fn connection_fields(data: &Value) -> Vec<TaskField> {
    let plugin = json_str(data, "plugin_name");
    let address_fields: &[TaskField] = match plugin.split('-').next() {
        Some("redis" | "valkey") => &REDIS_FIELDS,
        Some("mysql") => &MYSQL_FIELDS,
        _ => &POSTGRESQL_FIELDS,
    };
    [
        &[field::chosen_type("plugin_name", PLUGINS, data)][..],
        address_fields,
        &ACCOUNT_FIELDS,
    ]
    .concat()
}

pub(super) async fn serve(task: &TaskRequest) -> PageResult {
    let rotate_path = format!("rotate-root/{}", task.item_name);
    match (task.section.as_str(), task.item_action()) {
        ("connections", Some("")) => {
            let rotate = credentials::rotate_root_button(task, rotate_path);
            CONNECTIONS.show(task, vec![rotate]).await
        }
        ("connections", Some("rotate")) => {
            credentials::confirm_root_rotation(task, rotate_path).await
        }
        ("connections", _) => CONNECTIONS.serve(task).await,
        ("roles", _) => credentials::serve_dynamic_roles(task, &ROLES).await,
        ("static-roles", _) => {
            credentials::serve_static_roles(task, &STATIC_ROLES, "static-creds").await
        }
        _ => Err(task.not_found()),
    }
}
