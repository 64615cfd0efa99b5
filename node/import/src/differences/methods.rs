//! The differences that depend on the settings of an auth method or of one of its roles.

use serde_json::Value;

use super::record_check::RecordCheck;

pub(super) const CHECKS: &[RecordCheck] = &[
    RecordCheck {
        records: &[
            ("auth/approle", "role/"),
            ("auth/aws", "role/"),
            ("auth/azure", "role/"),
            ("auth/cert", "cert/"),
            ("auth/gcp", "role/"),
            ("auth/github", "config"),
            ("auth/jwt", "role/"),
            ("auth/kubernetes", "role/"),
            ("auth/ldap", "config"),
            ("auth/oidc", "role/"),
            ("auth/userpass", "user/"),
        ],
        applies: |role| {
            role.issues_batch_tokens()
                && (1..role.token_setting("period")).contains(&role.token_setting("ttl"))
        },
        reason: "its batch tokens last token_ttl, where the source gave them the longer \
                 token_period",
    },
    RecordCheck {
        records: &[("auth/jwt", "role/"), ("auth/oidc", "role/")],
        applies: |role| may_match_number(role.field("bound_claims")),
        reason: "bound_claims compares numbers exactly, and also finds them in a list; the \
                 source cut off the fraction of a claim, and matched no number in a list",
    },
    RecordCheck {
        records: &[("auth/jwt", "role/"), ("auth/oidc", "role/")],
        applies: |role| role.has("verbose_oidc_logging"),
        reason: "verbose_oidc_logging has no effect: claims are never logged",
    },
    RecordCheck {
        records: &[("auth/jwt", "config"), ("auth/oidc", "config")],
        applies: |config| {
            config.has("unsupported_critical_cert_extensions") && !config.has("oidc_client_id")
        },
        reason: "unsupported_critical_cert_extensions applies, where the source ignored it \
                 without oidc_client_id",
    },
    RecordCheck {
        records: &[("auth/jwt", "config"), ("auth/oidc", "config")],
        applies: |config| config.text("oidc_response_mode") == "form_post",
        reason: "with form_post, the callback leads to Strongroom's console instead of the \
                 source's UI, and accepts an ID token only in the implicit flow",
    },
    RecordCheck {
        records: &[("auth/cert", "cert/")],
        applies: |role| {
            role.text("Certificate")
                .matches("BEGIN CERTIFICATE")
                .count()
                > 1
        },
        reason: "every certificate of the role is trusted; if the first is a client's own, the \
                 source admitted only that client, so remove those that must not log in",
    },
    RecordCheck {
        records: &[("auth/cert", "cert/")],
        applies: |role| role.has("OcspEnabled"),
        reason: "an OCSP response that is signed with ECDSA and SHA-1 fails the login, even with \
                 ocsp_fail_open",
    },
    RecordCheck {
        records: &[("auth/cert", "crls/")],
        applies: |crl| crl.has("cdp.url"),
        reason: "once it is fetched again, the CRL revokes only its own issuer's certificates; \
                 the source compared only serial numbers",
    },
    RecordCheck {
        records: &[("auth/cert", "config")],
        applies: |config| config.has("enable_metadata_on_failures"),
        reason: "enable_metadata_on_failures adds the metadata to the error message, which the \
                 audit log has only as a hash",
    },
    RecordCheck {
        records: &[("auth/ldap", "config")],
        applies: |config| {
            !(config.has("discoverdn") || config.has("binddn") && config.has("bindpass"))
        },
        reason: "without binddn or discoverdn, tokens cannot be renewed, and users log in only \
                 if they can read their own entry and it matches userfilter",
    },
    RecordCheck {
        records: &[("auth/ldap", "config")],
        applies: |config| !config.has("CaseSensitiveNames"),
        reason: "a login puts the name in lower case into the token's and the alias's metadata, \
                 without rawUsername or effectiveUsername; check templates that use them",
    },
    RecordCheck {
        records: &[("auth/ldap", "config")],
        applies: |config| config.has("username_as_alias"),
        reason: "with username_as_alias, an alias has the typed name or the one in the user's DN, \
                 depending on the source's version; check that a login gets the same entity_id as \
                 on the source, because a new entity lacks the old one's MFA and policies",
    },
    RecordCheck {
        records: &[("auth/aws", "role/")],
        applies: |role| role.text("auth_type") == "ec2" || role.has("inferred_entity_type"),
        reason: "a renewal checks the role's constraints on the instance again, and not only \
                 that it is running",
    },
    RecordCheck {
        records: &[("auth/aws", "role/")],
        applies: |role| role.has("role_tag"),
        reason: "a role tag with an empty list of policies gives only default, where the source \
                 gave all of the role's",
    },
    RecordCheck {
        records: &[("auth/aws", "role/")],
        applies: |role| role.has("allow_instance_migration"),
        reason: "after an instance migration, the new nonce is stored, where the source kept the \
                 first",
    },
];

fn may_match_number(bound: &Value) -> bool {
    match bound {
        Value::Number(_) => true,
        Value::Array(items) => items.iter().any(may_match_number),
        Value::Object(claims) => claims.values().any(may_match_number),
        Value::Null | Value::Bool(_) | Value::String(_) => false,
    }
}
