//! The endpoints that are compared, by the type of their mount. Reading them has no effect, unlike
//! `creds/`, `wrapping_key` or a CRL.

/// Objects at a path below their mount.
#[derive(Clone, Copy)]
pub(super) enum ComparedEndpoint {
    /// An object that need not exist.
    One(&'static str),
    /// The objects in a folder.
    Each(&'static str),
    /// Objects that are listed in the first folder, and read in the second.
    Indexed(&'static str, &'static str),
}

/// The endpoints of a type of mount. `None` if the type is unknown.
#[rustfmt::skip]
pub(super) fn endpoints(kind: &str) -> Option<&'static [ComparedEndpoint]> {
    use ComparedEndpoint::{Each, Indexed, One};
    let endpoints: &[ComparedEndpoint] = match kind {
        "system" => &[
            Each("policies/acl/"), Each("policies/password/"), One("quotas/config"),
            Each("quotas/rate-limit/"), Each("quotas/lease-count/"), One("config/cors"),
            Each("config/ui/headers/"), One("config/auditing/request-headers"), One("audit"),
        ],
        "identity" => &[
            Each("entity/id/"), Each("entity-alias/id/"), Each("group/id/"),
            Each("group-alias/id/"), Each("mfa/method/"), Each("mfa/login-enforcement/"),
            One("oidc/config"), Each("oidc/key/"), Each("oidc/role/"), Each("oidc/provider/"),
            Each("oidc/client/"), Each("oidc/scope/"), Each("oidc/assignment/"),
        ],
        "cubbyhole" | "kv" => &[],
        "transit" => &[One("config/keys"), Each("keys/")],
        "totp" => &[Each("keys/")],
        "ssh" => &[One("config/ca"), One("config/zeroaddress"), Each("roles/")],
        "rabbitmq" => &[One("config/lease"), Each("roles/")],
        "database" => &[
            Each("config/"), Each("roles/"), Each("static-roles/"),
            Indexed("static-roles/", "static-creds/"),
        ],
        "aws" => &[
            One("config/root"), One("config/lease"), Each("roles/"), Each("static-roles/"),
            Indexed("static-roles/", "static-creds/"),
        ],
        "kubernetes" => &[One("config"), Each("roles/")],
        "ldap" | "openldap" => &[
            One("config"), Each("role/"), Each("library/"), Each("static-role/"),
            Indexed("static-role/", "static-cred/"),
        ],
        "pki" => &[
            Each("roles/"), Indexed("issuers/", "issuer/"), Indexed("keys/", "key/"),
            Indexed("certs/", "cert/"), One("config/issuers"), One("config/keys"),
            One("config/urls"), One("config/cluster"), One("config/crl"), One("config/auto-tidy"),
            One("config/acme"),
        ],
        "auth/token" => &[Each("roles/")],
        "auth/approle" => &[Each("role/")],
        "auth/userpass" => &[Each("users/")],
        "auth/ldap" => &[One("config"), Each("users/"), Each("groups/")],
        "auth/cert" => &[One("config"), Each("certs/"), Each("crls/")],
        "auth/github" => &[One("config"), Each("map/teams/"), Each("map/users/")],
        "auth/jwt" | "auth/oidc" | "auth/kubernetes" | "auth/azure" | "auth/gcp" => {
            &[One("config"), Each("role/")]
        }
        "auth/aws" => &[
            One("config/client"), One("config/identity"), Each("config/sts/"),
            Indexed("config/certificates/", "config/certificate/"), Indexed("roles/", "role/"),
            Each("identity-accesslist/"), One("config/tidy/identity-accesslist"),
            One("config/tidy/roletag-denylist"),
        ],
        _ => return None,
    };
    Some(endpoints)
}

/// Whether a type of mount issues leases that are imported.
pub(super) fn has_leases(kind: &str) -> bool {
    matches!(
        kind,
        "aws" | "database" | "kubernetes" | "ldap" | "openldap" | "pki" | "rabbitmq"
    )
}

/// The fields at `path` that count down, repeat other fields, or describe the server or a backup.
pub(super) fn ignored_fields(kind: &str, path: &str) -> &'static [&'static str] {
    match (kind, path) {
        ("system", "policies/acl/") => &["modified", "version"],
        ("identity", "entity/id/") => &["aliases"],
        ("identity", "group/id/") => &["alias", "modify_index"],
        ("identity", "entity-alias/id/") => &["local", "mount_type"],
        ("identity", "group-alias/id/") => &["mount_type"],
        ("identity", "mfa/method/") => &["namespace_id", "namespace_path"],
        ("transit", "keys/") => &["backup_info", "kdf_mode", "restore_info"],
        ("database", "static-creds/") | ("ldap" | "openldap", "static-cred/") => &["ttl"],
        // Due times are stored in whole seconds.
        ("aws", "static-creds/") => &["expiration"],
        ("pki", "cert/") => &["issuer_id", "revocation_time_rfc3339"],
        ("auth/token", "roles/") => &["bound_cidrs", "explicit_max_ttl", "period"],
        ("auth/jwt" | "auth/oidc", "config") => &["status"],
        // An import starts the rotation period of a mount's own credential again.
        (_, "config" | "config/" | "config/client" | "config/root") => {
            &["last_vault_rotation", "next_vault_rotation"]
        }
        _ => &[],
    }
}

/// Whether `path` is a product's own object, which is not imported.
pub(super) fn is_built_in(kind: &str, path: &str) -> bool {
    match (kind, path.strip_prefix("policies/acl/")) {
        ("system", Some(name)) => matches!(name, "root" | "default-ceiling" | "control-group"),
        _ => kind == "transit" && path.starts_with("keys/import/"),
    }
}

/// What a type of mount holds that is not compared.
pub(super) fn blind_spot(kind: &str) -> Option<&'static str> {
    Some(match kind {
        "system" => "locked-out users, and the servers' own settings",
        "cubbyhole" => "cubbyholes and wrapped responses",
        "identity" => "MFA enrollments and OIDC signing keys",
        "transit" | "totp" | "ssh" => "private and symmetric keys",
        "pki" => "private keys, CRLs and ACME accounts",
        "ldap" | "openldap" => "the bind password, and the passwords and borrowers of the library",
        "auth/aws" => "the secret key and denied role tags",
        "kv" | "auth/token" | "auth/cert" | "auth/github" => return None,
        _ => "passwords and other credentials that the API does not return",
    })
}
