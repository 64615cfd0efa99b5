//! Every endpoint is one of Vault's, declares its equivalents in Vault, or is listed here with the
//! reason why it needs none.

use strongroom_api::reference::equivalents;
use strongroom_kit::AuthRequirement;

use super::{
    assert_none,
    call::{Endpoint, endpoints, fill, method},
};

/// Patterns, in which a final `*` is any suffix, and why they give no power that a path of Vault
/// guards.
#[rustfmt::skip]
const HARMLESS: &[(&str, &str)] = &[
    ("auth/approle/role/{name}/{setting}",  "serves only the settings that have a path in Vault"),
    ("identity/entity/name/{name}",         "LIST is refused unless the name is empty, which is Vault's listing"),
    ("identity/group/name/{name}",          "LIST is refused unless the name is empty, which is Vault's listing"),
    ("kmip/scope/{scope}/duplicate-names",  "returns only the names and IDs of duplicates, which Vault does not have"),
    ("kmip/*",                              "Vault Enterprise has these paths"),
    ("kv-v1/{path}",                        "Vault's `kv`, which is not recorded"),
    ("kv-v2/{path}",                        "only returns an error"),
    ("sys/check",                           "returns only what follows from endpoints that the caller may read"),
    ("sys/control-group/complete",          "executes only the caller's own request, under the caller's policies"),
    ("sys/control-group/withdraw",          "deletes only the caller's own request"),
    ("sys/control-group/requests",          "returns only the caller's own requests, and those that it may approve"),
    ("sys/import*",                         "requires a root token"),
    ("sys/internal/counters/tokens",        "a count, at the path that Vault 1 has for it"),
    ("sys/internal/ui/session/*",           "concerns only the caller's own console session"),
    ("sys/managed-keys/pkcs11",             "Vault's path for the type `pkcs11`"),
    ("sys/managed-keys/pkcs11/{name}",      "Vault's path for the type `pkcs11`"),
    ("sys/managed-keys/pkcs11/{name}/test/sign", "Vault's path for the type `pkcs11`"),
    ("sys/migration-journal*",              "requires a root token, except to list page numbers"),
    ("sys/policies/who-can",                "returns only what follows from endpoints that the caller may read"),
    ("sys/pprof/{profile}",                 "only returns an error"),
    ("sys/replication/dr/secondary/generate-operation-token/*", "Vault Enterprise has these paths"),
    ("sys/replication/dr/secondary/merkle-check", "Vault Enterprise has this path"),
    ("sys/replication/dr/secondary/operation-token/accessors", "works only on a secondary, and returns no token"),
    ("sys/replication/dr/secondary/operation-token/revoke", "works only on a secondary, and only removes access"),
    ("sys/replication/merkle-check",        "Vault Enterprise has this path"),
    ("sys/replication/performance/{path}",  "only returns an error"),
    ("sys/sealwrap/config",                 "GET returns only the default seal wrap mode, which Vault does not have"),
    ("sys/storage/raft/feature-level",      "Vault has no feature levels; raising one requires sudo, and reads or deletes no data"),
    ("sys/storage/raft/snapshot-load*",     "Vault Enterprise has these paths"),
    ("sys/storage/raft/verify",             "requires sudo, changes nothing and returns no stored data"),
];

/// `path` has `{}` for each parameter.
fn vault_has(method: &str, path: &str) -> bool {
    include_str!("operations.txt").lines().skip(1).any(|line| {
        let mut words = line.split(' ');
        words.next() == Some(path) && words.any(|word| word == method)
    })
}

/// The pattern as `operations.txt` has it.
fn recorded_form(pattern: &str) -> String {
    fill(pattern, |_| "{}".to_owned()).replace("auth/oidc/", "auth/jwt/")
}

fn is_listed_as(endpoint: &Endpoint, pattern: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(start) => endpoint.pattern.starts_with(start),
        None => endpoint.pattern == pattern,
    }
}

#[test]
fn every_endpoint_that_vault_lacks_is_guarded_or_harmless() {
    // Policies do not apply to an endpoint that is open to anybody.
    let undeclared = endpoints().filter(|endpoint| {
        endpoint.row.auth != AuthRequirement::None
            && equivalents(endpoint.row).is_none()
            && !vault_has(endpoint.method(), &recorded_form(&endpoint.pattern))
    });
    let undeclared: Vec<_> = undeclared.collect();
    let mut failures = Vec::new();
    for endpoint in &undeclared {
        if !HARMLESS.iter().any(|(it, _)| is_listed_as(endpoint, it)) {
            failures.push(format!("{endpoint}: needs `guarded_like`, or a reason"));
        }
    }
    for (pattern, reason) in HARMLESS {
        if !undeclared.iter().any(|it| is_listed_as(it, pattern)) {
            failures.push(format!("{pattern} ({reason}): no longer needs a reason"));
        }
    }
    assert_none(&failures);
}

#[test]
fn declared_equivalents_are_operations_of_vault() {
    let mut failures = Vec::new();
    for endpoint in endpoints() {
        let Some(declared) = equivalents(endpoint.row) else {
            continue;
        };
        let mount = endpoint.route.strip_suffix(endpoint.row.pattern).unwrap();
        let own = endpoint.row.pattern.strip_prefix(declared.shared_prefix);
        if own.is_none_or(str::is_empty) || declared.operations.is_empty() {
            failures.push(format!("{endpoint}: {declared:?}"));
        }
        for &(operation, template) in &declared.operations {
            let path = template.split('?').next().unwrap();
            let path = recorded_form(&format!("{mount}{path}"))
                .replace('+', "{}")
                .replace("revoke-prefix/auth/", "revoke-prefix/")
                .replace("metadata/{}/{}", "metadata/{}")
                .replace("/pkcs11/", "/{}/");
            if !vault_has(method(operation), &path) {
                failures.push(format!("{endpoint}: Vault has no {operation:?} {path}"));
            }
        }
    }
    assert_none(&failures);
}
