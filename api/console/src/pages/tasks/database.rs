//! Databases: connections, dynamic and static roles, and their credentials.

use maud::html;
use serde_json::{Value, json};

use super::{
    confirm::Confirmation,
    duration,
    field::{Field, Input, Options, Scope, Source},
    output,
    resource::{self, Action, Resource, Update},
    task::Task,
};
use crate::{
    client::api::{at, text_at},
    layout::{
        page::{self, Mood},
        text,
    },
    request::outcome::Outcome,
};

const PLUGINS: Options = &[
    ("postgresql-database-plugin", "PostgreSQL"),
    ("mysql-database-plugin", "MySQL or MariaDB"),
    ("redis-database-plugin", "Redis"),
    ("valkey-database-plugin", "Valkey"),
];

const CONNECTIONS: Resource = Resource {
    folder: "config",
    title: "Connections",
    noun: "connection",
    about: "A connection holds the address of a database and the account that manages its users. Create a connection first, then a role that uses it.",
    deletion: "Its roles stop working, and credentials that were issued through it cannot be revoked. The stored password is lost.",
    fields: connection_fields,
    columns: &["plugin_name", "allowed_roles"],
    variants: Some(("plugin_name", PLUGINS)),
    update: Update::Merge,
};

const ROLES: Resource = Resource {
    folder: "roles",
    title: "Roles",
    noun: "role",
    about: "A role generates dynamic credentials: each request creates a database user, which is dropped when its lease expires.",
    deletion: "The role generates no more credentials. Existing ones stay valid until their leases expire or are revoked.",
    fields: |_| ROLE.to_vec(),
    columns: &["db_name", "default_ttl", "max_ttl"],
    variants: None,
    update: Update::Merge,
};

const STATIC_ROLES: Resource = Resource {
    folder: "static-roles",
    title: "Static roles",
    noun: "static role",
    about: "A static role rotates the password of an existing database user.",
    deletion: "The password is no longer rotated and can no longer be read here. The database user keeps its current password.",
    fields: |_| STATIC_ROLE.to_vec(),
    columns: &["db_name", "username"],
    variants: None,
    update: Update::Merge,
};

const URL: Field = Field::new("connection_url", "Connection URL", Input::ConnectionUrl).required();
const CA: Field = Field::new("tls_ca", "CA certificate", Input::Multiline)
    .hint("The CA of the database’s TLS certificate, in PEM format.")
    .advanced();
const CONNECTION: Field = Field::new(
    "db_name",
    "Connection",
    Input::Pick(Source::Mount("config")),
)
.hint("The connection’s allowed roles must include the name of this role.")
.required();

#[rustfmt::skip]
const POSTGRESQL: [Field; 2] = [
    URL.hint("Keep the placeholders, as in `postgresql://{{username}}:{{password}}@db.example.com:5432/app?sslmode=verify-full`."),
    CA,
];

#[rustfmt::skip]
const MYSQL: [Field; 2] = [
    URL.hint("Keep the placeholders, as in `{{username}}:{{password}}@tcp(db.example.com:3306)/?tls=true`."),
    CA,
];

#[rustfmt::skip]
const REDIS: [Field; 4] = [
    Field::new("host", "Host", Input::Text).required(),
    Field::new("port", "Port", Input::Number).initial("6379").required(),
    Field::new("tls", "Use TLS", Input::Checkbox),
    Field { name: "ca_cert", ..CA },
];

#[rustfmt::skip]
const ACCOUNT: [Field; 6] = [
    Field::new("username", "Username", Input::Text).hint("An account that can create and drop users."),
    Field::new("password", "Password", Input::Password).hint("It is never shown again. When editing, leave it empty to keep the stored password."),
    Field::new("allowed_roles", "Allowed roles", Input::List).hint("The roles that can use this connection, one name per line. `*` matches any characters.").empty("no role"),
    Field::new("verify_connection", "Verify the connection before saving", Input::Checkbox).initial("true"),
    Field::new("password_policy", "Password policy", Input::Pick(Source::PasswordPolicies)).hint("The rules for generated passwords.").empty("the built-in rules").advanced(),
    Field::new("username_template", "Username template", Input::Text).hint("The template for generated usernames.").empty("the plugin’s default").advanced(),
];

const STATEMENTS: &str = r#"PostgreSQL
  CREATE ROLE "{{name}}" LOGIN PASSWORD '{{password}}' VALID UNTIL '{{expiration}}';
  GRANT SELECT ON ALL TABLES IN SCHEMA public TO "{{name}}";

MySQL or MariaDB
  CREATE USER '{{name}}'@'%' IDENTIFIED BY '{{password}}';
  GRANT SELECT ON app.* TO '{{name}}'@'%';

Redis or Valkey
  ["~app:*", "+@read"]"#;

#[rustfmt::skip]
const ROLE: [Field; 6] = [
    CONNECTION,
    Field::new("creation_statements", "Creation statements", Input::Statements)
        .hint("SQL with the placeholders `{{name}}`, `{{password}}` and `{{expiration}}`. For Redis, a JSON array of ACL rules.").example(STATEMENTS),
    Field::new("default_ttl", "Default TTL", Input::Duration).hint("How long credentials are valid unless their lease is renewed.").initial("3600").empty("the mount’s default"),
    Field::new("max_ttl", "Maximum TTL", Input::Duration).hint("The limit for renewals.").initial("86400").empty("the mount’s maximum"),
    Field::new("revocation_statements", "Revocation statements", Input::Statements).empty("the plugin’s default").advanced(),
    Field::new("renew_statements", "Renewal statements", Input::Statements).empty("the plugin’s default").advanced(),
];

#[rustfmt::skip]
const STATIC_ROLE: [Field; 5] = [
    CONNECTION,
    Field::new("username", "Database user", Input::Text).hint("The user must exist. Creating the role changes its password immediately.").required().only(Scope::Create),
    Field::new("rotation_period", "Rotation period", Input::Duration).initial("86400").empty("the rotation schedule applies"),
    Field::new("rotation_schedule", "Rotation schedule", Input::Text).hint("Instead of a period: five cron fields in UTC, such as `0 3 * * SAT`.").advanced(),
    Field::new("rotation_statements", "Rotation statements", Input::Statements).empty("the plugin’s default").advanced(),
];

fn connection_fields(data: &Value) -> Vec<Field> {
    let plugin = text_at(data, "plugin_name");
    let address: &[Field] = match plugin.split('-').next() {
        Some("redis" | "valkey") => &REDIS,
        Some("mysql") => &MYSQL,
        _ => &POSTGRESQL,
    };
    // The other fields depend on the type, so the select offers only the chosen one.
    let chosen = PLUGINS
        .chunks(1)
        .find(|one| one.iter().any(|(name, _)| *name == plugin));
    let kind = Field::new(
        "plugin_name",
        "Type",
        Input::Select(chosen.unwrap_or(PLUGINS)),
    );
    [&[kind.only(Scope::Create)][..], address, &ACCOUNT].concat()
}

pub(super) async fn serve(task: &Task) -> Outcome {
    let of = |folder: &str| format!("{folder}/{}", task.name);
    match (task.section.as_str(), task.name.is_empty(), task.action()) {
        ("connections", false, "") => {
            let rotate = Action::link(
                "Rotate root credentials",
                task.link_to("rotate"),
                of("rotate-root"),
            );
            CONNECTIONS.show(task, vec![rotate.secondary()]).await
        }
        ("connections", false, "rotate") => {
            let consequence = "Strongroom changes the password of the connection’s account in the database. The new password cannot be read, and anything else that uses the old one loses access.";
            rotate(task, of("rotate-root"), consequence).await
        }
        ("connections", ..) => CONNECTIONS.serve(task).await,
        ("roles", false, "") => {
            let generate = Action::read(
                "Generate credentials",
                task.link_to("credentials"),
                of("creds"),
            );
            ROLES.show(task, vec![generate]).await
        }
        ("roles", false, "credentials") => credentials(task, &of("creds")).await,
        ("roles", ..) => ROLES.serve(task).await,
        ("static-roles", false, "") => {
            let actions = vec![
                Action::read(
                    "Get credentials",
                    task.link_to("credentials"),
                    of("static-creds"),
                ),
                Action::link("Rotate password", task.link_to("rotate"), of("rotate-role"))
                    .secondary(),
            ];
            STATIC_ROLES.show(task, actions).await
        }
        ("static-roles", false, "credentials") => credentials(task, &of("static-creds")).await,
        ("static-roles", false, "rotate") => {
            let consequence = "The current password stops working immediately. Applications must read the credentials again.";
            rotate(task, of("rotate-role"), consequence).await
        }
        ("static-roles", ..) => STATIC_ROLES.serve(task).await,
        _ => Err(task.not_found()),
    }
}

async fn rotate(task: &Task, path: String, consequence: &str) -> Outcome {
    let confirmation = Confirmation {
        question: format!("Rotate the password of {}?", task.name),
        consequence,
        verb: "Rotate",
        path,
        body: Some(json!({})),
        next: task.here(),
        notice: "rotated",
    };
    confirmation.serve(task).await
}

async fn credentials(task: &Task, path: &str) -> Outcome {
    resource::require_form(task)?;
    let said = task.user.expect(task.get(path).await)?;
    let data = at(&said.body, "data");
    let lease = text_at(&said.body, "lease_id");
    let content = html! {
        @if !lease.is_empty() { (page::alert(Mood::Look, &html! { "Copy the password before you leave this page. It cannot be shown again." })) }
        (page::warnings(&said.body))
        dl.facts {
            dt { "Username" } dd { (output::copyable(text_at(data, "username"))) }
            dt { "Password" } dd { (page::masked("password", text_at(data, "password"))) }
            @if lease.is_empty() {
                dt { "Last rotation" } dd { (text::time(text_at(data, "last_vault_rotation"))) }
                dt { "Next rotation in" } dd { (text::seconds(at(data, "ttl").as_u64().unwrap_or_default())) }
            } @else {
                dt { "Valid for" } dd { (duration::exact(at(&said.body, "lease_duration").as_u64().unwrap_or_default())) }
                dt { "Lease ID" } dd { (output::copyable(lease)) }
            }
        }
        @if !lease.is_empty() { p.soft.after { "The lease belongs to the token of this session. When that token expires or is revoked, the credentials are revoked." } }
    };
    let back = html! { a.button href=(task.here()) { "Back to the role" } };
    task.page(&format!("Credentials of {}", task.name), &back, &content)
}
