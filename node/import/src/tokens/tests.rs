use serde_json::{Value, json};
use strongroom_api::{
    import::{ImportedCredential, ImportedLease, ImportedToken, MAX_TOKEN_ANCESTORS},
    mounts::Mount,
    namespaces::Namespace,
};

use crate::{
    FindingEffect, ImportFinding, ImportItem, SourceProduct,
    job::{ConversionContext, SourceMount, SourceNamespace},
    source::ConversionStatus,
    testing::{NOW_MS, source_snapshot},
};

const FUTURE: &str = "2030-01-01T00:00:00Z";
const PAST: &str = "2020-01-01T00:00:00Z";

type Records = Vec<(String, String)>;

#[derive(Default)]
struct Converted {
    tokens: Vec<ImportedToken>,
    leases: Vec<ImportedLease>,
    not_imported: Vec<ImportFinding>,
}

fn convert(records: Records) -> Converted {
    let source = source_snapshot(SourceProduct::Vault, records);
    let mounts = [
        ("auth/token/", "token", "sys/token/"),
        ("auth/ldap/", "ldap", "auth/ldap/"),
        ("auth/azure/", "azure", "auth/azure/"),
        ("auth/gcp/", "gcp", "auth/gcp/"),
        ("mq/", "rabbitmq", "logical/mq/"),
    ];
    let mounts = mounts.map(|(path, kind, folder)| SourceMount {
        source_type: kind.to_owned(),
        target: Mount::new(path, kind, ""),
        folder: folder.to_owned(),
        backend_aware_uuid: String::new(),
    });
    let namespace = SourceNamespace {
        id: "root".to_owned(),
        path: String::new(),
        folder: String::new(),
        target: Namespace::default(),
        mounts: mounts.into(),
        skipped_mount_paths: Vec::new(),
    };
    let mut items = Vec::<ImportItem>::new();
    let context = ConversionContext::new(&source, &mut items, NOW_MS).unwrap();
    super::convert(&context, &[namespace]).unwrap();
    let mut converted = Converted {
        not_imported: context.into_findings(),
        ..Converted::default()
    };
    converted
        .not_imported
        .retain(|it| it.effect != FindingEffect::Changed);
    assert!(
        source
            .records("")
            .iter()
            .all(|it| it.status() != ConversionStatus::Pending)
    );
    for item in items {
        let ImportItem::Credential(credential) = item else {
            continue;
        };
        match *credential {
            ImportedCredential::Token(token) => converted.tokens.push(*token),
            ImportedCredential::Lease(lease) => converted.leases.push(*lease),
            ImportedCredential::Cubbyhole(_) => {}
        }
    }
    converted
}

/// The token `hvs.NAME` with `fields`, and its lease.
fn token(name: &str, expires: &str, fields: &Value) -> Records {
    let mut entry = json!({
        "id": format!("hvs.{name}"), "accessor": name, "policies": ["app", "default"], "path": "auth/token/create", "ttl": 1_000_000_000,
    });
    for (field, value) in fields.as_object().unwrap() {
        entry[field] = value.clone();
    }
    let auth = json!({
        "renewable": true, "internal_data": {"password": "hunter2"}, "alias": {"name": "oid"}, "group_aliases": [{"name": "team"}],
    });
    let lease = json!({"client_token": entry["id"], "expire_time": expires, "auth": auth});
    let path = entry["path"].as_str().unwrap();
    vec![
        (format!("sys/token/id/h{name}"), entry.to_string()),
        (format!("sys/expire/id/{path}/h{name}"), lease.to_string()),
    ]
}

/// The lease whose name repeats `letter`.
fn lease(letter: &str, token: &str, expires: &str) -> Records {
    let secret = json!({"renewable": true, "internal_data": {"username": "u"}});
    let lease = json!({"client_token": token, "expire_time": expires, "secret": secret});
    let path = format!("sys/expire/id/mq/creds/r/{}", letter.repeat(24));
    vec![(path, lease.to_string())]
}

#[test]
fn a_token_that_is_not_imported_takes_its_descendants_with_it() {
    let records = [
        token("a", FUTURE, &json!({"inline_policy": "path"})),
        token("b", FUTURE, &json!({"parent": "hvs.a"})),
        token("c", FUTURE, &json!({"path": "auth/okta/login/me"})),
        token("d", PAST, &json!({})),
        token("e", FUTURE, &json!({"parent": "hvs.d"})),
        token("f", FUTURE, &json!({"num_uses": -1})),
        token("g", FUTURE, &json!({"parent": "hvs.g"})),
        token("h", FUTURE, &json!({}))[..1].to_vec(),
    ];
    let converted = convert(records.concat());
    assert!(converted.tokens.is_empty());
    let subjects = converted.not_imported.iter().map(|it| it.subject.as_str());
    let expected = ["a", "b", "c"].map(|it| format!("token with accessor {it}"));
    assert_eq!(subjects.collect::<Vec<_>>(), expected);
    assert!(!format!("{:?}", converted.not_imported).contains("hvs."));
}

#[test]
fn a_token_becomes_an_orphan_only_if_nothing_is_left_of_its_parent() {
    let child = token("child", FUTURE, &json!({"parent": "hvs.parent"}));
    let converted = convert(child.clone());
    assert!(converted.tokens[0].parent.is_none());
    let only_lease = token("parent", PAST, &json!({}))[1..].to_vec();
    let unreadable = token("parent", FUTURE, &json!({"policies": 1}))[..1].to_vec();
    for parent in [only_lease, unreadable] {
        let converted = convert([child.clone(), parent].concat());
        assert!(converted.tokens.is_empty());
        let mut subjects = converted.not_imported.iter().map(|it| it.subject.as_str());
        assert!(subjects.any(|it| it == "token with accessor child"));
    }
}

#[test]
fn azure_and_gcp_tokens_keep_what_bounds_are_checked_against() {
    let client = |kind: &str, meta: Value| -> Option<Value> {
        let fields = json!({"path": format!("auth/{kind}/login"), "meta": meta});
        let entry = convert(token("a", FUTURE, &fields)).tokens.remove(0).entry;
        let client = || serde_json::from_str(&entry.internal["client"]).unwrap();
        entry.renewable.then(client)
    };
    let meta = json!({"role": "web", "subscription_id": "s", "resource_group_name": "g", "vmss_name": "v"});
    let expected = json!({"id": "oid", "groups": ["team"], "subscription": "s", "resource_group": "g", "machine": "", "scale_set": "v"});
    assert_eq!(client("azure", meta), Some(expected));
    let mut meta = json!({"role": "web", "service_account_id": "7", "project_id": "p"});
    assert_eq!(client("gcp", meta.clone()).unwrap()["account_id"], "");
    meta["instance_id"] = json!("1");
    let instance = client("gcp", meta).unwrap();
    assert_eq!(instance["account_id"], "7");
    assert_eq!(instance["instance_project"], "p");
    assert_eq!(client("gcp", json!({"role": "web"})), None);
}

#[test]
fn a_chain_is_imported_as_deep_as_it_can_be_used() {
    let links = (1..=MAX_TOKEN_ANCESTORS + 2).flat_map(|at| {
        let fields = json!({"parent": format!("hvs.{}", at - 1)});
        token(&at.to_string(), FUTURE, &fields)
    });
    let converted = convert(links.chain(token("0", FUTURE, &json!({}))).collect());
    assert_eq!(converted.tokens.len(), MAX_TOKEN_ANCESTORS + 1);
    assert_eq!(converted.not_imported.len(), 2);
    let parents = converted.tokens.iter().filter(|it| it.has_children);
    assert_eq!(parents.count(), MAX_TOKEN_ANCESTORS);
}

#[test]
fn legacy_fields_count_and_passwords_are_dropped() {
    let fields = json!({
        "path": "auth/ldap/login/me", "meta": {"username": "me"}, "DisplayName": "old", "NumUses": 2, "num_uses": 5, "CreationTime": 7,
        "ExplicitMaxTTL": 9_000_000_000_u64,
    });
    let converted = convert(token("a", FUTURE, &fields));
    let entry = &converted.tokens[0].entry;
    assert_eq!(entry.display_name, "old");
    let numbers = (entry.num_uses, entry.issued_ms, entry.explicit_max_ttl);
    assert_eq!(numbers, (2, 7000, 9));
    let internal = json!({"name": "me", "standing": "policies:app"});
    assert_eq!(json!(entry.internal), internal);
}

#[test]
fn leases_end_with_their_tokens() {
    let index = format!("mq/creds/r/{}", "d".repeat(24));
    let records = [
        token("t", FUTURE, &json!({})),
        lease("a", "hvs.t", FUTURE),
        lease("b", "hvs.t", PAST),
        lease("c", "hvs.gone", FUTURE),
        lease("d", "hvb.child", FUTURE),
        lease("e", "hvb.orphan", FUTURE),
        vec![("sys/expire/token/ht/x".to_owned(), index)],
    ];
    let converted = convert(records.concat());
    let found = converted.leases.iter().map(|lease| {
        let token = lease.token.as_ref().map_or("", |token| token.reveal());
        (token, lease.ended_ms.is_some())
    });
    let expected = [
        ("hvs.t", false),
        ("", true),
        ("", true),
        ("hvs.t", false),
        ("", false),
    ];
    assert_eq!(found.collect::<Vec<_>>(), expected);
}
