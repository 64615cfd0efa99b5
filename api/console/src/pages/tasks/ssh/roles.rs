//! Roles for user certificates, host certificates and one-time passwords.

use serde_json::Value;

use crate::{
    client::api::{json_field, json_str},
    pages::tasks::{
        credentials,
        field::{self, InputKind, SelectOptions, TaskField},
        form::TaskForm,
        resource::{self, ActionButton, ResourceUpdateMethod, TaskResource},
        task::TaskRequest,
    },
    request::page_result::PageResult,
};

const ROLE_TYPES: SelectOptions = &[("ca", "Certificates"), ("otp", "One-time passwords")];
const ROLES: TaskResource = TaskResource {
    folder: "roles",
    title: "Roles",
    noun: "role",
    description: "A role signs keys or generates one-time passwords, for the users and hosts that \
                  it allows.",
    deletion_warning: "The role can no longer be used. Its certificates stay valid until they \
                       expire.",
    fields: role_fields,
    columns: &["key_type", "allowed_users", "default_user"],
    type_selector: Some(("key_type", ROLE_TYPES)),
    update_method: ResourceUpdateMethod::Rewrite(resource::merged),
};

const ALLOWED_USERS: TaskField =
    TaskField::new("allowed_users", "Allowed users", InputKind::CommaSeparated)
        .hint("The accounts on the SSH servers, one per line, or `*` for all.");
const DEFAULT_USER: TaskField = TaskField::new("default_user", "Default user", InputKind::Text)
    .hint("For requests that name no user.");

const CERTIFICATE_FIELDS: &[TaskField] = &[
    TaskField::new(
        "allow_user_certificates",
        "Sign user keys",
        InputKind::Checkbox,
    )
    .initial("true"),
    ALLOWED_USERS,
    DEFAULT_USER,
    TaskField::new("ttl", "Default validity", InputKind::Duration)
        .initial("1800")
        .when_empty("the mount’s default"),
    TaskField::new("max_ttl", "Maximum validity", InputKind::Duration)
        .hint("Strongroom cannot revoke a certificate.")
        .initial("86400")
        .when_empty("the mount’s maximum"),
    TaskField::new(
        "default_extensions",
        "Default extensions",
        InputKind::KeyValues,
    )
    .hint("One `name=value` per line. An interactive shell needs `permit-pty=`.")
    .initial("permit-pty="),
    TaskField::new(
        "allowed_extensions",
        "Extensions that requests can set",
        InputKind::CommaSeparated,
    )
    .hint("One per line, or `*` for all.")
    .advanced(),
    TaskField::new(
        "default_critical_options",
        "Default critical options",
        InputKind::KeyValues,
    )
    .hint("Such as `source-address=10.0.0.0/8`. A request’s own options replace them.")
    .advanced(),
    TaskField::new(
        "allowed_critical_options",
        "Critical options that requests can set",
        InputKind::CommaSeparated,
    )
    .when_empty("all")
    .advanced(),
    TaskField::new(
        "allowed_users_template",
        "Expand templates in allowed users",
        InputKind::Checkbox,
    )
    .hint("Such as `{{identity.entity.name}}`.")
    .advanced(),
    TaskField::new(
        "default_user_template",
        "Expand templates in the default user",
        InputKind::Checkbox,
    )
    .advanced(),
    TaskField::new(
        "allow_empty_principals",
        "Allow certificates without principals",
        InputKind::Checkbox,
    )
    .hint("They can be valid for any user or host.")
    .advanced(),
];
const HOST_FIELDS: [TaskField; 4] = [
    TaskField::new(
        "allow_host_certificates",
        "Sign host keys",
        InputKind::Checkbox,
    ),
    TaskField::new(
        "allowed_domains",
        "Domains of hosts",
        InputKind::CommaSeparated,
    )
    .hint("One per line. Also select at least one of the next two options."),
    TaskField::new(
        "allow_subdomains",
        "Allow their subdomains",
        InputKind::Checkbox,
    ),
    TaskField::new(
        "allow_bare_domains",
        "Allow the domains themselves",
        InputKind::Checkbox,
    ),
];
const OTP_FIELDS: &[TaskField] = &[
    DEFAULT_USER.required(),
    TaskField::new("cidr_list", "Hosts", InputKind::CommaSeparated)
        .hint("One CIDR block per line."),
    ALLOWED_USERS,
    TaskField::new(
        "exclude_cidr_list",
        "Excluded hosts",
        InputKind::CommaSeparated,
    )
    .hint("One CIDR block per line.")
    .advanced(),
    TaskField::new("port", "SSH port", InputKind::Number)
        .initial("22")
        .advanced(),
];

const HOST_ADDRESS: TaskField =
    TaskField::new("ip", "IP address of the host", InputKind::Text).required();
const USERNAME: TaskField =
    TaskField::new("username", "Username", InputKind::Text).when_empty("the role’s default user");
const PASSWORD: TaskField = TaskField::new("key", "Password", InputKind::Password);

fn role_fields(data: &Value) -> Vec<TaskField> {
    let mut fields = vec![field::chosen_type("key_type", ROLE_TYPES, data).required()];
    if json_str(data, "key_type") == "otp" {
        fields.extend_from_slice(OTP_FIELDS);
    } else {
        let advanced = json_field(data, "allow_host_certificates").as_bool() != Some(true);
        fields.extend(HOST_FIELDS.map(|field| TaskField { advanced, ..field }));
        fields.extend_from_slice(CERTIFICATE_FIELDS);
    }
    fields
}

pub(super) async fn serve(task: &TaskRequest) -> PageResult {
    match task.item_action() {
        Some("") => show(task).await,
        Some("creds") => {
            let title = format!("Generate a one-time password of {}", task.item_name);
            let form = TaskForm::new(task, &title, "Generate", &[HOST_ADDRESS, USERNAME]);
            let path = format!("creds/{}", task.item_name);
            credentials::post_and_show(
                &form,
                &path,
                &[HOST_ADDRESS, USERNAME, PASSWORD],
                ROLES.noun,
            )
            .await
        }
        _ => ROLES.serve(task).await,
    }
}

async fn show(task: &TaskRequest) -> PageResult {
    let data = ROLES.load(task).await?;
    let mut actions = Vec::new();
    for (key_type, label, endpoint) in [
        ("ca", "Sign a key", "sign"),
        ("otp", "Generate password", "creds"),
    ] {
        if data
            .as_ref()
            .is_none_or(|data| json_str(data, "key_type") == key_type)
        {
            let path = format!("{endpoint}/{}", task.item_name);
            actions.push(ActionButton::link(label, task.action_url(endpoint), path));
        }
    }
    ROLES
        .render_item_page(task, data.as_ref(), actions, &maud::html! {})
        .await
}
