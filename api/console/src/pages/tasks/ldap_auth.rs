//! The LDAP auth method: its directory, and the policies of groups and users.

use super::{
    configuration::EngineConfigurationPage,
    credentials,
    field::{InputKind, SelectOptions, TaskField},
    ldap,
    resource::{self, ResourceUpdateMethod, TaskResource},
    task::TaskRequest,
    token_settings,
};
use crate::request::page_result::PageResult;

const CONFIGURATION: EngineConfigurationPage = EngineConfigurationPage {
    path: "config",
    description: "The directory that checks passwords, and where it keeps users and groups. A new \
                  auth method shows the defaults until you edit them.",
    fields: CONFIGURATION_FIELDS,
    rotate_root_path: Some("config/rotate-root"),
};

const SCHEMAS: SelectOptions = &[("openldap", "OpenLDAP"), ("ad", "Active Directory")];
const CONFIGURATION_FIELDS: &[TaskField] = {
    let [
        policies,
        ttl,
        max_ttl,
        period,
        use_limit,
        cidrs,
        no_default_policy,
    ] = token_settings::FIELDS;
    &[
        ldap::URL_FIELD,
        TaskField::new("userdn", "Base DN of users", InputKind::Text)
            .hint("Such as `ou=people,dc=example,dc=com`."),
        TaskField::new("userattr", "Username attribute", InputKind::Text)
            .hint("Such as `uid`, or `sAMAccountName` in Active Directory."),
        TaskField::new("groupdn", "Base DN of groups", InputKind::Text)
            .when_empty("groups are not searched"),
        TaskField::new("binddn", "Bind DN", InputKind::Text)
            .hint("The account that searches for users and groups.")
            .when_empty("the user who logs in"),
        ldap::BIND_PASSWORD_FIELD,
        ldap::CERTIFICATE_FIELD,
        ldap::STARTTLS_FIELD,
        TaskField::new(
            "insecure_tls",
            "Do not verify the certificate",
            InputKind::Checkbox,
        )
        .hint("Anyone who can intercept the connection can then read passwords.")
        .advanced(),
        TaskField::new("upndomain", "UPN domain", InputKind::Text)
            .hint("In Active Directory, identifies users as `NAME@DOMAIN`.")
            .advanced(),
        TaskField::new("userfilter", "User filter", InputKind::Text)
            .hint("Can use `{{.UserAttr}}` and `{{.Username}}`.")
            .advanced(),
        TaskField::new("groupfilter", "Group filter", InputKind::Text)
            .hint("Can use `{{.UserDN}}` and `{{.Username}}`.")
            .advanced(),
        TaskField::new("groupattr", "Group name attribute", InputKind::Text).advanced(),
        TaskField::new(
            "use_token_groups",
            "Read groups from tokenGroups",
            InputKind::Checkbox,
        )
        .hint("In Active Directory, this includes nested groups.")
        .advanced(),
        TaskField::new("schema", "Directory type", InputKind::Select(SCHEMAS))
            .hint("Determines how the bind password is rotated.")
            .initial("openldap")
            .advanced(),
        credentials::ROOT_ROTATION_PERIOD_FIELD,
        credentials::ROTATION_SCHEDULE_FIELD,
        credentials::PAUSE_ROOT_ROTATION_FIELD,
        policies
            .hint("Everyone who can log in gets these.")
            .advanced(),
        ttl,
        max_ttl,
        period,
        use_limit,
        cidrs,
        no_default_policy,
    ]
};

const POLICIES: TaskField = TaskField::new("policies", "Policies", InputKind::Policies);
const ADDITIONAL_GROUPS: TaskField =
    TaskField::new("groups", "Additional groups", InputKind::CommaSeparated).hint(
        "One per line. The user gets their policies without being a member in the directory.",
    );

const GROUPS: TaskResource = TaskResource {
    folder: "groups",
    title: "Groups",
    noun: "group",
    description: "Gives policies to the members of the directory’s group of the same name.",
    deletion_warning: "Members no longer get these policies at login. Their tokens are not \
                       revoked, and the group stays in the directory.",
    fields: |_| vec![POLICIES],
    columns: &["policies"],
    type_selector: None,
    update_method: ResourceUpdateMethod::Rewrite(resource::merged),
};

const USERS: TaskResource = TaskResource {
    folder: "users",
    title: "Users",
    noun: "user",
    description: "Gives one user of the directory further policies or groups. Users can log in \
                  without being listed here.",
    deletion_warning: "The user can still log in, without these policies and groups. Existing \
                       tokens are not revoked.",
    fields: |_| vec![POLICIES, ADDITIONAL_GROUPS],
    columns: &["policies", "groups"],
    type_selector: None,
    update_method: ResourceUpdateMethod::Rewrite(resource::merged),
};

pub(super) async fn serve(task: &TaskRequest) -> PageResult {
    match task.section.as_str() {
        "config" => CONFIGURATION.serve(task).await,
        "groups" => GROUPS.serve(task).await,
        "users" => USERS.serve(task).await,
        _ => Err(task.not_found()),
    }
}
