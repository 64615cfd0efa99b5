//! The settings of the tokens that an auth method issues, which userpass and AppRole share.

use super::field::{Field, Input};

#[rustfmt::skip]
pub(super) const FIELDS: [Field; 7] = [
    Field::new("token_policies", "Policies", Input::Policies).hint("The policies of the tokens that a login returns. Tokens also get `default`, unless that is turned off."),
    Field::new("token_ttl", "Token TTL", Input::Duration).hint("How long a token is valid unless it is renewed.").empty("the mount’s default"),
    Field::new("token_max_ttl", "Token maximum TTL", Input::Duration).hint("The limit for renewals.").empty("the mount’s maximum"),
    Field::new("token_period", "Token period", Input::Duration).hint("Makes tokens periodic: they can be renewed indefinitely, for this long each time.").empty("not periodic").advanced(),
    Field::new("token_num_uses", "Token use limit", Input::Number).empty("unlimited").advanced(),
    Field::new("token_bound_cidrs", "Token CIDR blocks", Input::List).hint("The addresses that can use a token, one block per line.").empty("any address").advanced(),
    Field::new("token_no_default_policy", "Do not add the default policy", Input::Checkbox).advanced(),
];
