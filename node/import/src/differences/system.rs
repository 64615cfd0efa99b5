//! The differences that depend on the settings of a token role, a quota or an OIDC client.

use super::record_check::RecordCheck;

pub(super) const CHECKS: &[RecordCheck] = &[
    RecordCheck {
        records: &[("auth/token", "roles/")],
        applies: |role| role.has("token_no_default_policy"),
        reason: "its tokens have the default policy only if the request or allowed_policies \
                 names it; the source could add it despite token_no_default_policy, so unset \
                 that if they need it",
    },
    RecordCheck {
        records: &[("auth/token", "roles/")],
        applies: |role| role.issues_batch_tokens() && role.has("token_num_uses"),
        reason: "it issues no batch token until you remove token_num_uses, which the source \
                 ignored for them",
    },
    RecordCheck {
        records: &[("auth/token", "roles/")],
        applies: |role| role.issues_batch_tokens() && role.token_setting("period") > 0,
        reason: "token_period caps the TTL of its batch tokens, where the source ignored it",
    },
    RecordCheck {
        records: &[("auth/token", "roles/")],
        applies: |role| role.token_setting("explicit_max_ttl") > 0,
        reason: "token_explicit_max_ttl also caps batch tokens, and raising it does not extend \
                 the tokens that exist",
    },
    RecordCheck {
        records: &[("auth/token", "roles/")],
        applies: |role| {
            role.text("path_suffix")
                .contains(|c: char| !c.is_ascii_alphanumeric() && !"_-.".contains(c))
        },
        reason: "the role works, but writing it again needs a path_suffix of only letters, \
                 digits, _, - and .",
    },
    RecordCheck {
        records: &[("auth/token", "roles/")],
        applies: |role| {
            let allowed = role.field("allowed_policies").as_array();
            (role.has("token_bound_cidrs") || role.has("bound_cidrs"))
                && allowed
                    .is_none_or(|names| names.is_empty() || names.iter().any(|name| name == "root"))
        },
        reason: "token_bound_cidrs also binds its root tokens without a TTL, which the source \
                 left unbound",
    },
    RecordCheck {
        records: &[("system", "quotas/rate-limit/")],
        applies: |_| true,
        reason: "every node serves requests and counts them separately, and an IPv6 /64 is one \
                 client; check the rate",
    },
    RecordCheck {
        records: &[
            ("system", "quotas/rate-limit/"),
            ("system", "quotas/lease-count/"),
        ],
        applies: |quota| quota.has("mount_path"),
        reason: "the quota has the path that it was written with, because the source does not \
                 store that a quota has moved with its mount; compare it with the path that the \
                 running source shows",
    },
    RecordCheck {
        records: &[("identity", "oidc_provider/client/")],
        applies: |_| true,
        reason: "its access tokens are not batch tokens, and are valid only for userinfo; those \
                 that the source issued are invalid",
    },
];
