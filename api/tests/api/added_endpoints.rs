//! A wildcard policy with exceptions, written for Vault, gains nothing through the endpoints that
//! Vault lacks.

use serde_json::{Value, json};
use strongroom_api::ports::LocalNode as _;
use strongroom_kit::feature::MAX_LEVEL;

use crate::support::lab::Lab;

const ALL: &str = "create read update patch delete list sudo";

/// A policy from rules of the form `PATH CAPABILITY…`, separated by semicolons. `all` stands for
/// every capability.
fn policy(rules: &str) -> String {
    let rules = rules.split(';').map(|rule| {
        let (path, capabilities) = rule.trim().split_once(' ').unwrap();
        let capabilities = capabilities.replace("all", ALL);
        let capabilities: Vec<_> = capabilities.split(' ').collect();
        format!("path {path:?} {{ capabilities = {} }}", json!(capabilities))
    });
    rules.collect::<Vec<_>>().join("\n")
}

async fn strict_lab() -> Lab {
    let lab = Lab::new(1).await;
    let core = lab.nodes[0].core().unwrap();
    core.storage().raise_feature_level(MAX_LEVEL);
    lab
}

async fn lab() -> Lab {
    let lab = strict_lab().await;
    for (path, kind) in [
        ("ssh", "ssh"),
        ("secret", "kv-v2"),
        ("transit", "transit"),
        ("pki", "pki"),
    ] {
        lab.set(&format!("sys/mounts/{path}"), json!({ "type": kind }))
            .await;
    }
    lab
}

/// The policy's rules, a request, and whether it is authorized.
#[rustfmt::skip]
const CASES: &[(&str, &str, bool)] = &[
    ("ssh/* all; ssh/config/* read",                       "DELETE ssh/issuer/default",          false),
    ("ssh/* all; ssh/config/* read",                       "POST ssh/issuers/import",            false),
    ("ssh/* all; ssh/config/* read",                       "POST ssh/issuers/import/new",        false),
    ("ssh/* all; ssh/config/* read",                       "POST ssh/issuer/default",            false),
    ("ssh/* all; ssh/config/* read",                       "GET ssh/issuer/default",             true),
    ("ssh/* all; ssh/config/ca read update",               "POST ssh/issuers/import",            false),
    ("ssh/* all; ssh/config/ca read",                      "POST ssh/config/issuers",            false),
    ("ssh/* all; ssh/config/ca deny",                      "LIST ssh/issuers",                   false),
    ("ssh/issue* all",                                     "DELETE ssh/issuer/default",          false),
    ("+/+/default all",                                    "DELETE ssh/issuer/default",          false),
    ("ssh/* all",                                          "DELETE ssh/issuer/default",          true),
    ("ssh/issuer/* delete",                                "DELETE ssh/issuer/default",          true),
    ("+/issuer* list",                                     "LIST ssh/issuers",                   true),
    ("ssh/* all; ssh/config/* read; ssh/issuer/+ delete",  "DELETE ssh/issuer/default",          true),
    ("ssh/* all; ssh/config/* read; +/issuer/+ read",      "DELETE ssh/issuer/default",          false),
    ("secret/* read list; secret/metadata/hr/* deny",      "LIST secret/detailed-metadata/hr/",  false),
    ("secret/* read list; secret/metadata/hr/* deny",      "LIST secret/detailed-metadata/hr/a", false),
    ("secret/* read list; secret/metadata/hr/* deny",      "LIST secret/detailed-metadata/it/",  true),
    ("secret/* read list; secret/metadata/hr/* deny",      "LIST secret/detailed-metadata/",     true),
    ("secret/* read list; secret/metadata/hr/ deny",       "LIST secret/detailed-metadata/hr",   false),
    ("secret/* read list; secret/metadata/hr/pay deny",    "LIST secret/detailed-metadata/hr/",  false),
    ("secret/* read list; secret/metadata/+/pay* list",    "LIST secret/detailed-metadata/hr/",  false),
    ("secret/* list",                                      "LIST secret/detailed-metadata/hr/",  false),
    ("secret/+/hr/* read list",                            "LIST secret/detailed-metadata/hr/",  true),
    ("secret/detailed-metadata/* list",                    "LIST secret/detailed-metadata/hr/",  true),
    ("secret/* list; secret/detailed-metadata/* list",     "LIST secret/detailed-metadata/",     true),
    ("transit/* all; transit/keys/a read",                 "DELETE transit/keys/a/soft-delete",  false),
    ("transit/* all; transit/keys/a read",                 "DELETE transit/keys/b/soft-delete",  true),
    ("transit/keys/+/soft-delete delete",                  "DELETE transit/keys/a/soft-delete",  true),
    ("transit/* all; transit/keys/+/config deny",          "POST transit/keys/a/soft-delete-restore", false),
    ("transit/* all; transit/keys/* read",                 "POST transit/derive-key/a",          false),
    ("pki/* all; pki/certs deny",                          "LIST pki/certs/detailed",            false),
    ("pki/* update",                                       "POST pki/crl/rotate",                false),
    ("pki/crl/rotate update",                              "POST pki/crl/rotate",                true),
    ("sys/* all; sys/rotate deny",                         "POST sys/rotate/keyring",            false),
    ("sys/* all; sys/rotate update",                       "POST sys/rotate/seal",               false),
    ("sys/* all; sys/rotate/config read",                  "POST sys/rotate/keyring/config",     false),
    ("sys/* all; sys/rekey/* deny",                        "POST sys/rotate/root",               false),
    ("sys/* all; sys/rekey/* deny",                        "POST sys/rotate/root/init",          false),
    ("sys/* all; sys/rekey/* deny",                        "GET sys/rotate/recovery/backup",     false),
    ("sys/* all; sys/rekey-recovery-key/* deny",           "DELETE sys/rotate/recovery/init",    false),
    ("sys/rotate/recovery/* read",                         "GET sys/rotate/recovery/init",       true),
    ("sys/* all; sys/generate-root/* deny",                "POST sys/generate-root-token/attempt", false),
    ("sys/generate-root* read",                            "GET sys/generate-root-token/attempt", true),
    ("sys/* all; sys/capabilities-accessor deny",          "POST sys/capabilities/explain",      false),
    ("sys/* all; sys/policies/acl/admin deny",             "POST sys/capabilities/explain",      false),
    ("sys/capabilities/* update",                          "POST sys/capabilities/explain",      true),
    ("sys/* all; sys/policies/acl deny",                   "LIST sys/policies/acl/team/",        false),
    ("sys/policies/acl/team/* list",                       "LIST sys/policies/acl/team/a/",      true),
    ("sys/policies/acl list",                              "LIST sys/policies/acl",              true),
    ("sys/* all; sys/storage/* deny",                      "GET sys/nodes",                      false),
    ("sys/* all; sys/storage/raft/remove-peer deny",       "POST sys/storage/raft/demote",       false),
    ("sys/* all; sys/storage/raft/snapshot deny",          "POST sys/storage/raft/backup/config", false),
    ("sys/* all; sys/storage/raft/snapshot-auto/* deny",   "GET sys/storage/raft/backup/config", false),
    ("sys/* all; sys/mounts deny",                         "GET sys/sealwrap/report",            false),
    ("sys/* all; sys/storage/* deny",                       "POST sys/replication/dr/primary/enable", false),
    ("sys/* all; sys/storage/* deny",                       "POST sys/replication/dr/primary/secondary-token", false),
    ("sys/* all; sys/storage/* deny",                       "POST sys/replication/dr/primary/disable", false),
    ("sys/* all; sys/storage/* deny",                       "POST sys/replication/dr/primary/revoke-secondary", false),
    ("sys/* all; sys/storage/* deny",                       "POST sys/replication/dr/secondary/generate-public-key", false),
    ("sys/* all; sys/storage/* deny",                       "POST sys/replication/dr/secondary/enable", false),
    ("sys/* all; sys/storage/* deny",                       "POST sys/replication/dr/secondary/update-primary", false),
    ("sys/* all; sys/storage/* deny",                       "POST sys/replication/dr/secondary/promote", false),
    ("sys/* all; sys/storage/* deny",                       "POST sys/replication/dr/secondary/disable", false),
    ("sys/* all; sys/storage/raft/snapshot-force deny",     "POST sys/replication/dr/secondary/enable", false),
    ("sys/* all; sys/seal deny",                            "POST sys/replication/dr/primary/demote", false),
    ("sys/re* all",                                         "POST sys/replication/dr/primary/secondary-token", false),
    ("sys/* all",                                           "POST sys/replication/dr/primary/secondary-token", true),
    ("sys/replication/* all; sys/storage/* deny",           "POST sys/replication/dr/primary/secondary-token", true),
    ("sys/replication/dr/secondary/* update",               "POST sys/replication/dr/secondary/promote", true),
    ("sys/* all; sys/storage/raft/snapshot deny",           "POST sys/storage/raft/snapshot-auto/config/a", false),
    ("sys/storage/raft/snapshot-auto/* all",                "POST sys/storage/raft/snapshot-auto/config/a", true),
];

#[tokio::test]
async fn exceptions_hold_for_added_endpoints_unless_a_rule_names_them() {
    let (lab, mut failures) = (lab().await, Vec::new());
    for (rules, request, is_allowed) in CASES {
        let token = lab.token_with("", &policy(rules)).await;
        let status = lab.call(0, request, &token, Value::Null).await.code();
        let (method, path) = request.split_once(' ').unwrap();
        let (path, capability) = match method {
            "GET" => (path.to_owned(), "read"),
            "POST" => (path.to_owned(), "update"),
            "DELETE" => (path.to_owned(), "delete"),
            _ => (format!("{}/", path.trim_end_matches('/')), "list"),
        };
        let question = json!({ "token": token, "paths": [path], "operation": capability });
        let explained = lab.set("sys/capabilities/explain", question.clone()).await;
        let explained = &explained["data"]["paths"][&path];
        let reported = lab.set("sys/capabilities", question).await;
        let has = |names: &Value| names.as_array().unwrap().contains(&json!(capability));
        let verdicts = [
            status != 403,
            explained["allowed"] == true,
            has(&explained["capabilities"]),
            has(&reported["data"]["capabilities"]),
        ];
        if verdicts != [*is_allowed; 4] {
            failures.push(format!("{rules}: {request}: {status}, {verdicts:?}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[tokio::test]
async fn constraints_of_the_equivalent_path_apply() {
    let lab = lab().await;
    let constrained = r#"path "*" { capabilities = ["read", "list", "update", "delete"] }
        path "ssh/config/ca" {
            capabilities = ["update", "delete"]
            denied_parameters = { "private_key" = [] }
        }
        path "transit/keys/+/config" {
            capabilities = ["update"]
            denied_parameters = { "deletion_allowed" = [true] }
        }
        path "transit/sign/1" { capabilities = ["deny"] }
        path "secret/metadata/*" {
            capabilities = ["read", "list"]
            min_wrapping_ttl = "1s"
        }"#;
    let token = lab.token_with("", constrained).await;
    #[rustfmt::skip]
    let cases = [
        ("POST ssh/issuers/import",           json!({ "private_key": "x" }),    false),
        ("POST ssh/issuers/import",           json!({ "key_type": "ed25519" }), true),
        ("DELETE transit/keys/a/soft-delete", Value::Null,                      false),
        ("POST transit/derive-key/a",         json!({ "base_key_name": "1" }),  false),
        ("POST transit/derive-key/a",         json!({ "base_key_name": 1 }),    false),
        ("POST transit/derive-key/a",         json!({ "base_key_name": "2" }),  true),
        ("LIST secret/detailed-metadata/",    Value::Null,                      false),
    ];
    for (request, body, is_allowed) in cases {
        let response = lab.call(0, request, &token, body.clone()).await;
        assert_eq!(response.code() != 403, is_allowed, "{request} {body}");
    }
    lab.set("secret/data/a", json!({ "data": { "v": 1 } }))
        .await;
    let wrapped = lab.wrapped(0, "LIST secret/detailed-metadata/", &token);
    wrapped.await.unwrap();
}

#[tokio::test]
async fn exceptions_hold_in_namespaces_and_in_a_mount_with_the_name_of_an_endpoint() {
    let lab = strict_lab().await;
    lab.set("sys/namespaces/shop", json!({})).await;
    lab.set("shop/sys/mounts/ssh/issuer", json!({ "type": "ssh" }))
        .await;
    for (own, mount) in [("shop/", "ssh/issuer"), ("", "shop/ssh/issuer")] {
        let rules = policy(&format!("{mount}/* all; {mount}/config/* read"));
        let token = lab.token_with(own, &rules).await;
        for (method, is_allowed) in [("DELETE", false), ("GET", true)] {
            let request = format!("{method} shop/ssh/issuer/issuer/default");
            let response = lab.call(0, &request, &token, Value::Null).await;
            assert_eq!(response.code() != 403, is_allowed, "{own}: {request}");
        }
    }
}

#[tokio::test]
async fn a_wildcard_keeps_its_meaning_until_the_upgrade_is_finalized() {
    let lab = Lab::new(1).await;
    lab.set("sys/mounts/ssh", json!({ "type": "ssh" })).await;
    let token = lab
        .token_with("", &policy("ssh/* all; ssh/config/* read"))
        .await;
    let core = lab.nodes[0].core().unwrap();
    for (level, status) in [(2, 204), (3, 403)] {
        core.storage().raise_feature_level(level);
        let codes = lab.codes("DELETE ssh/issuer/default", &token).await;
        assert_eq!(codes, [status], "level {level}");
    }
}
