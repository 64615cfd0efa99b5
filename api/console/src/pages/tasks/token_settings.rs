//! The settings of the tokens that an auth method issues, which userpass and AppRole share.

use super::field::{InputKind, TaskField};

pub(super) const FIELDS: [TaskField; 7] = [
    TaskField::new("token_policies", "Policies", InputKind::Policies).hint(
        "The policies of the tokens that a login returns. Tokens also get `default`, unless that \
         is turned off.",
    ),
    TaskField::new("token_ttl", "Token TTL", InputKind::Duration)
        .hint("How long a token is valid unless it is renewed.")
        .when_empty("the mount’s default"),
    TaskField::new("token_max_ttl", "Token maximum TTL", InputKind::Duration)
        .hint("The limit for renewals.")
        .when_empty("the mount’s maximum"),
    TaskField::new("token_period", "Token period", InputKind::Duration)
        .hint("Makes tokens periodic: they can be renewed indefinitely, for this long each time.")
        .when_empty("not periodic")
        .advanced(),
    TaskField::new("token_num_uses", "Token use limit", InputKind::Number)
        .when_empty("unlimited")
        .advanced(),
    TaskField::new("token_bound_cidrs", "Token CIDR blocks", InputKind::List)
        .hint("The addresses that can use a token, one block per line.")
        .when_empty("any address")
        .advanced(),
    TaskField::new(
        "token_no_default_policy",
        "Do not add the default policy",
        InputKind::Checkbox,
    )
    .advanced(),
];
