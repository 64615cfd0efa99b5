//! The differences that depend on the settings of a role, key or connection of a secrets engine.

use strongroom_external::ldap::settings::DEFAULT_USER_FILTER;

use super::{dialect::SourceDialect, record_check::RecordCheck};

pub(super) const CHECKS: &[RecordCheck] = &[
    RecordCheck {
        records: &[("pki", "role/")],
        applies: |role| role.has("not_before"),
        reason: "its fixed not_before also applies when a CSR is signed, where OpenBao may have \
                 used the current time",
    },
    RecordCheck {
        records: &[("pki", "role/")],
        applies: |role| !role.has("enforce_hostnames"),
        reason: "with enforce_hostnames=false, a name with an underscore becomes a DNS SAN, and \
                 any other invalid SAN fails the request; the source omitted or refused both",
    },
    RecordCheck {
        records: &[("pki", "role/")],
        applies: |role| {
            role.dialect != SourceDialect::Vault2
                && role.field("allow_globs_in_identity_templates").is_null()
                && (role.has("allowed_domains_template") || role.has("allowed_uri_sans_template"))
        },
        reason: "an identity template whose value contains * allows no name; set \
                 allow_globs_in_identity_templates if it must",
    },
    RecordCheck {
        records: &[("pki", "role/")],
        applies: |role| role.has("generate_lease"),
        reason: "with generate_lease, a not_after beyond the mount's max_lease_ttl is refused",
    },
    RecordCheck {
        records: &[("pki", "config/crl")],
        applies: |config| config.number("max_crl_entries") > 0,
        reason: "above max_crl_entries, fetching the CRL fails, where the source served its last \
                 one; -1 removes the limit",
    },
    RecordCheck {
        records: &[("pki", "config/acme")],
        applies: |config| config.has("enabled"),
        reason: "ACME orders in progress are lost; challenges reach loopback and link-local \
                 addresses only if challenge_permitted_ip_ranges lists them; ACME works even if \
                 the mount is not tuned to allow its headers",
    },
    RecordCheck {
        records: &[("pki", "config/auto-tidy")],
        applies: |config| config.has("enabled") && config.has("tidy_acme"),
        reason: "tidy_acme deletes orders and unused accounts after acme_account_safety_buffer, \
                 without revoking the accounts first",
    },
    RecordCheck {
        records: &[("transit", "policy/")],
        applies: |key| key.has("convergent_encryption"),
        reason: "with associated_data, this convergent key encrypts to other ciphertexts than in \
                 the source; the old ones decrypt, so rewrap those that are compared",
    },
    RecordCheck {
        records: &[("transit", "policy/")],
        applies: |key| key.has("auto_rotate_period"),
        reason: "the key is rotated at its first use after auto_rotate_period, and not while it \
                 is unused",
    },
    RecordCheck {
        records: &[("transit", "policy/")],
        applies: |key| key.number("type") == ED25519_KEY_TYPE && key.has("derived"),
        reason: "the public key of a derived Ed25519 key cannot be exported; read the key with a \
                 context",
    },
    RecordCheck {
        records: &[("ssh", "roles/")],
        applies: |role| role.text("key_type") == "otp",
        reason: "its OTPs have no lease, so they cannot be revoked; they expire after the \
                 mount's default_lease_ttl",
    },
    RecordCheck {
        records: &[("ssh", "roles/")],
        applies: |role| {
            role.dialect == SourceDialect::OpenBao
                && role.has("default_user_template")
                && !role.has("allow_commas_in_identity_templates")
        },
        reason: "a value with commas in the default_user template becomes several principals, \
                 which OpenBao refuses; allowed_users must still allow each",
    },
    RecordCheck {
        records: &[("ssh", "roles/")],
        applies: |role| {
            let lacks_default = !role.has("default_user") || role.has("allow_host_certificates");
            let allows_any =
                role.text("allowed_users") == "*" || role.text("allowed_domains") == "*";
            let was_allowed = role.field("allow_empty_principals").is_null()
                || role.dialect == SourceDialect::OpenBao && allows_any;
            role.dialect != SourceDialect::Vault2
                && role.text("key_type") == "ca"
                && !role.has("allow_empty_principals")
                && lacks_default
                && was_allowed
        },
        reason: "a request without principals is refused, because the certificate would be valid \
                 for everyone; send valid_principals, or set allow_empty_principals",
    },
    RecordCheck {
        records: &[("ldap", "config"), ("openldap", "config")],
        applies: |config| !matches!(config.text("LDAP.userfilter"), "" | DEFAULT_USER_FILTER),
        reason: "userfilter, which the source ignored, must find the account of every static role \
                 and library set, or its rotation fails; check it, or clear it",
    },
    RecordCheck {
        records: &[("kubernetes", "config")],
        applies: |config| {
            !config.has("kubernetes_host")
                || !config.has("disable_local_ca_jwt")
                    && (!config.has("service_account_jwt") || !config.has("kubernetes_ca_cert"))
        },
        reason: "it takes the address, token or CA from the server's own pod, which only a mount \
                 in the root namespace can; set them, or run Strongroom in the same Kubernetes \
                 cluster with the source's permissions",
    },
    RecordCheck {
        records: &[("database", "config/")],
        applies: |config| {
            config.has("connection_details.tls_ca")
                && !config
                    .text("connection_details.connection_url")
                    .contains("sslmode=verify")
        },
        reason: "tls_ca does not force TLS or verification, as it could in the source; check \
                 that connection_url requests both",
    },
    RecordCheck {
        records: &[("database", "config/")],
        applies: |config| {
            config.text("plugin_name").starts_with("mysql")
                && (config.has("connection_details.tls_ca")
                    || config
                        .text("connection_details.connection_url")
                        .contains("tls="))
        },
        reason: "the MySQL server's certificate must be X.509 version 3, and is not verified \
                 successfully if it has CA:TRUE",
    },
    RecordCheck {
        records: &[("database", "config/")],
        applies: |config| {
            let url = config.text("connection_details.connection_url");
            !url.contains("{{password}}") && (url.contains("password=") || url.contains('@'))
        },
        reason: "reading the connection may show a password that is written in connection_url; \
                 replace it with {{password}}",
    },
    RecordCheck {
        records: &[("database", "role/")],
        applies: |role| {
            role.has("statements.rollback") || role.has("statements.rollback_statements")
        },
        reason: "rollback_statements never run; a user whose creation failed is revoked instead",
    },
    RecordCheck {
        records: &[("database", "static-role/")],
        applies: |role| {
            role.text("static_account.rotation_schedule")
                .contains("TZ=")
        },
        reason: "the time zone in rotation_schedule also applies to ttl, where the source \
                 ignored it",
    },
];

/// The type number of an Ed25519 transit key in both products.
const ED25519_KEY_TYPE: u64 = 2;
