//! Token roles: which tokens `auth/token/create/NAME` can create.

use super::{
    field::{InputKind, SelectOptions, TaskField},
    resource::{ResourceUpdateMethod, TaskResource},
    task::TaskRequest,
    token_settings,
};
use crate::request::page_result::PageResult;

const ROLES: TaskResource = TaskResource {
    folder: "roles",
    title: "Token roles",
    noun: "token role",
    description: "Whoever may write to `auth/token/create/NAME` can create the tokens that this \
                  role allows, even with policies that they lack themselves.",
    deletion_warning: "The role creates no more tokens. Existing ones are not revoked, but can no \
                       longer be renewed. To revoke them, open `auth/token/create/` under Leases.",
    fields: |_| {
        let [_, _, _, limits @ ..] = token_settings::FIELDS;
        [ROLE_FIELDS, &limits].concat()
    },
    columns: &["allowed_policies", "orphan", "token_period"],
    type_selector: None,
    update_method: ResourceUpdateMethod::PartialPost,
};

const TOKEN_TYPES: SelectOptions = &[
    ("default-service", "Service, unless requested otherwise"),
    ("default-batch", "Batch, unless requested otherwise"),
    ("service", "Service"),
    ("batch", "Batch"),
];
const ROLE_FIELDS: &[TaskField] = &[
    TaskField::new("allowed_policies", "Allowed policies", InputKind::Policies)
        .hint("If the role neither allows nor disallows any, the creator’s policies are the limit.")
        .when_empty("not set"),
    TaskField::new("orphan", "Orphan tokens", InputKind::Checkbox)
        .hint("They stay valid when their creator’s token expires or is revoked."),
    TaskField::new("renewable", "Renewable", InputKind::Checkbox).initial("true"),
    TaskField::new(
        "token_explicit_max_ttl",
        "Explicit maximum TTL",
        InputKind::Duration,
    )
    .hint("A limit for renewals that also applies to periodic tokens."),
    TaskField::new(
        "allowed_policies_glob",
        "Allowed policy patterns",
        InputKind::List,
    )
    .hint("One per line, such as `team-*`.")
    .advanced(),
    TaskField::new(
        "disallowed_policies",
        "Disallowed policies",
        InputKind::Policies,
    )
    .hint("Without allowed policies or patterns, this allows every other policy.")
    .advanced(),
    TaskField::new(
        "disallowed_policies_glob",
        "Disallowed policy patterns",
        InputKind::List,
    )
    .hint("One per line. Without allowed policies or patterns, this allows every other policy.")
    .advanced(),
    TaskField::new(
        "allowed_entity_aliases",
        "Allowed entity aliases",
        InputKind::List,
    )
    .hint("One per line. A token for an alias also gets the policies of its entity.")
    .advanced(),
    TaskField::new("token_type", "Token type", InputKind::Select(TOKEN_TYPES))
        .initial("default-service")
        .advanced(),
    TaskField::new("path_suffix", "Path suffix", InputKind::Text)
        .hint("Such as `2027-q1`. Tokens with the same suffix can be revoked together.")
        .advanced(),
];

pub(super) async fn serve(task: &TaskRequest) -> PageResult {
    match task.section.as_str() {
        "roles" => ROLES.serve(task).await,
        _ => Err(task.not_found()),
    }
}
