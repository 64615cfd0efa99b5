//! Databases: connections, dynamic and static roles, and their credentials.

use maud::html;
use serde_json::{Value, json};
use strongroom_responses::{
    engines::{DatabaseCredentialsResponse, StaticCredentialsResponse},
    envelope::ResponseEnvelope,
};

use super::{
    confirm::ConfirmationPage,
    duration,
    field::{ChoiceSource, FieldScope, InputKind, SelectOptions, TaskField},
    output,
    resource::{self, ActionButton, ResourceUpdateMethod, TaskResource},
    task::TaskRequest,
};
use crate::{
    client::api::json_str,
    layout::{
        page::{self, Severity},
        text,
    },
    request::page_result::PageResult,
};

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

const ACCOUNT_FIELDS: [TaskField; 6] = [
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
    TaskField::new(
        "password_policy",
        "Password policy",
        InputKind::ServerChoice(ChoiceSource::PasswordPolicies),
    )
    .hint("The rules for generated passwords.")
    .when_empty("the built-in rules")
    .advanced(),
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
    TaskField::new("default_ttl", "Default TTL", InputKind::Duration)
        .hint("How long credentials are valid unless their lease is renewed.")
        .initial("3600")
        .when_empty("the mount’s default"),
    TaskField::new("max_ttl", "Maximum TTL", InputKind::Duration)
        .hint("The limit for renewals.")
        .initial("86400")
        .when_empty("the mount’s maximum"),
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
    TaskField::new("rotation_period", "Rotation period", InputKind::Duration)
        .initial("86400")
        .when_empty("the rotation schedule applies"),
    TaskField::new("rotation_schedule", "Rotation schedule", InputKind::Text)
        .hint("Instead of a period: five cron fields in UTC, such as `0 3 * * SAT`.")
        .advanced(),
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
    // The other fields depend on the type, so the select offers only the chosen one.
    let chosen = PLUGINS
        .chunks(1)
        .find(|option| option.iter().any(|(name, _)| *name == plugin));
    let type_field = TaskField::new(
        "plugin_name",
        "Type",
        InputKind::Select(chosen.unwrap_or(PLUGINS)),
    );
    [
        &[type_field.only_in(FieldScope::Create)][..],
        address_fields,
        &ACCOUNT_FIELDS,
    ]
    .concat()
}

pub(super) async fn serve(task: &TaskRequest) -> PageResult {
    let item_path = |folder: &str| format!("{folder}/{}", task.item_name);
    match (
        task.section.as_str(),
        task.item_name.is_empty(),
        task.action(),
    ) {
        ("connections", false, "") => {
            let rotate = ActionButton::link(
                "Rotate root credentials",
                task.action_url("rotate"),
                item_path("rotate-root"),
            );
            CONNECTIONS.show(task, vec![rotate.secondary()]).await
        }
        ("connections", false, "rotate") => {
            let consequence = "Strongroom changes the password of the connection’s account in the \
                               database. The new password cannot be read, and anything else that \
                               uses the old one loses access.";
            rotate_password(task, item_path("rotate-root"), consequence).await
        }
        ("connections", ..) => CONNECTIONS.serve(task).await,
        ("roles", false, "") => {
            let generate = ActionButton::read_secret(
                "Generate credentials",
                task.action_url("credentials"),
                item_path("creds"),
            );
            ROLES.show(task, vec![generate]).await
        }
        ("roles", false, "credentials") => show_credentials(task, &item_path("creds")).await,
        ("roles", ..) => ROLES.serve(task).await,
        ("static-roles", false, "") => {
            let actions = vec![
                ActionButton::read_secret(
                    "Get credentials",
                    task.action_url("credentials"),
                    item_path("static-creds"),
                ),
                ActionButton::link(
                    "Rotate password",
                    task.action_url("rotate"),
                    item_path("rotate-role"),
                )
                .secondary(),
            ];
            STATIC_ROLES.show(task, actions).await
        }
        ("static-roles", false, "credentials") => {
            show_credentials(task, &item_path("static-creds")).await
        }
        ("static-roles", false, "rotate") => {
            let consequence = "The current password stops working immediately. Applications must \
                               read the credentials again.";
            rotate_password(task, item_path("rotate-role"), consequence).await
        }
        ("static-roles", ..) => STATIC_ROLES.serve(task).await,
        _ => Err(task.not_found()),
    }
}

async fn rotate_password(task: &TaskRequest, path: String, consequence: &str) -> PageResult {
    let confirmation = ConfirmationPage {
        question: format!("Rotate the password of {}?", task.item_name),
        consequence,
        button_label: "Rotate",
        path,
        body: Some(json!({})),
        next_url: task.current_url(),
        notice: "rotated",
    };
    confirmation.serve(task).await
}

async fn show_credentials(task: &TaskRequest, path: &str) -> PageResult {
    resource::require_form_submission(task)?;
    let response = task.user.require_success(task.get(path).await)?;
    let ResponseEnvelope {
        lease_id,
        lease_duration,
        ..
    } = response.parse_envelope()?;
    let (username, password, rotation) = if lease_id.is_empty() {
        let current: StaticCredentialsResponse = response.parse_data()?;
        let rotation = (current.last_vault_rotation, current.ttl);
        (current.username, current.password, Some(rotation))
    } else {
        let generated: DatabaseCredentialsResponse = response.parse_data()?;
        (generated.username, generated.password, None)
    };

    let content = html! {
        @if !lease_id.is_empty() {
            (page::alert(Severity::Warning, &html! {
                "Copy the password before you leave this page. It cannot be shown again."
            }))
        }
        (page::warnings(&response.body))
        dl.properties {
            dt { "Username" } dd { (output::render_copyable(&username)) }
            dt { "Password" } dd { (page::masked_value("password", password.reveal())) }
            @if let Some((last_rotation, ttl)) = &rotation {
                dt { "Last rotation" }
                dd { (text::render_time(last_rotation)) }
                dt { "Next rotation in" }
                dd { (text::format_rounded_duration(*ttl)) }
            } @else {
                dt { "Valid for" }
                dd { (duration::format_exact(lease_duration)) }
                dt { "Lease ID" } dd { (output::render_copyable(lease_id)) }
            }
        }
        @if !lease_id.is_empty() {
            p.muted.gap-above {
                "The lease belongs to the token of this session. When that token expires or is \
                 revoked, the credentials are revoked."
            }
        }
    };

    let back = html! { a.button href=(task.current_url()) { "Back to the role" } };
    task.render_page(
        &format!("Credentials of {}", task.item_name),
        &back,
        &content,
    )
}
