use std::sync::Arc;

use serde_json::{Value, json};
use strongroom_api::policy::{Acl, AclPolicy, PolicySubject, StoredPolicy};
use strongroom_kit::{Capabilities, Operation};

use super::*;
use crate::{
    ImportFinding, SourceProduct,
    testing::{NOW_MS, source_snapshot},
};

struct Outcome {
    namespaces: Vec<SourceNamespace>,
    items: Vec<ImportItem>,
    findings: Vec<ImportFinding>,
}

/// Also checks that every record is dealt with.
fn run(product: SourceProduct, records: &[(&str, Value)]) -> Result<Outcome, ImportError> {
    let plain = |value: &Value| {
        value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned)
    };
    let source = source_snapshot(
        product,
        records.iter().map(|(path, value)| (*path, plain(value))),
    );
    let mut items = Vec::<ImportItem>::new();
    let context = ConversionContext::new(&source, &mut items, NOW_MS)?;
    let namespaces = convert_mounts(&context, false)?;
    for namespace in &namespaces {
        convert_settings(
            &MountJob::new(&context, namespace, &namespace.mounts[0]),
            &namespaces,
        )?;
    }
    let findings = context.into_findings();
    for record in source.records("") {
        assert_ne!(
            record.status(),
            ConversionStatus::Pending,
            "{}",
            record.path
        );
    }
    Ok(Outcome {
        namespaces,
        items,
        findings,
    })
}

impl Outcome {
    fn subjects(&self, effect: FindingEffect) -> Vec<&str> {
        let found = self.findings.iter().filter(|it| it.effect == effect);
        found.map(|it| it.subject.as_str()).collect()
    }

    fn policy(&self, name: &str) -> Option<Arc<AclPolicy>> {
        self.items.iter().find_map(|item| match item {
            ImportItem::Row(row) if row.path == format!("policy/{name}") => {
                let stored: StoredPolicy = serde_json::from_slice(row.value.as_ref()?).unwrap();
                Some(Arc::new(stored.parse(name).unwrap()))
            }
            _ => None,
        })
    }
}

#[test]
fn a_policy_that_cannot_be_enforced_denies_everything() {
    const READ: &str = r#"path "kv/a" { capabilities = ["read"] }"#;
    let records = [
        ("sys/policy/reader", json!({ "Version": 2, "Raw": READ })),
        (
            "sys/policy/mfa",
            json!({ "Raw": r#"path "b" { mfa_methods = ["otp"] }"# }),
        ),
        (
            "sys/policy/expiring",
            json!({ "Raw": READ, "Expiration": "2040-01-01T00:00:00Z" }),
        ),
        (
            "sys/policy/expired",
            json!({ "Raw": READ, "Expiration": "2020-01-01T00:00:00Z" }),
        ),
        (
            "sys/policy/newer",
            json!({ "Raw": READ, "Restriction": true }),
        ),
        ("sys/policy/version1", json!(READ)),
        (
            "sys/policy-rgp/sentinel",
            json!({ "Raw": "main = rule { true }", "Type": 1 }),
        ),
    ];
    let outcome = run(SourceProduct::OpenBao, &records).unwrap();
    let can_read = |names: &[&str]| {
        let policies: Vec<_> = names
            .iter()
            .map(|name| outcome.policy(name).unwrap())
            .collect();
        let acl = Acl::new(&policies, &PolicySubject::default());
        acl.capabilities_for("kv/a", Operation::Read)
            .contains(Capabilities::READ)
    };
    assert!(can_read(&["reader"]));
    for name in ["mfa", "expiring", "newer", "version1", "sentinel"] {
        assert!(!can_read(&["reader", name]), "{name}");
    }
    assert_eq!(outcome.subjects(FindingEffect::Disabled).len(), 5);
    assert_eq!(outcome.policy("version1").unwrap().text(), READ);
    assert!(outcome.policy("expired").is_none());
}

#[test]
fn an_endpoint_governing_policy_stops_the_import() {
    let outcome = run(SourceProduct::Vault, &[("sys/policy-egp/hours", json!({}))]);
    assert!(matches!(outcome, Err(ImportError::Unsupported(_))));
}

#[test]
fn legacy_types_are_renamed_and_foreign_mounts_are_left_out() {
    let engines = json!({ "entries": [
        { "path": "old/", "type": "plugin", "uuid": "1", "config": { "plugin_name": "kv-v2" } },
        { "path": "nomad/", "type": "nomad", "uuid": "2" },
        { "path": "fork/", "type": "kv", "uuid": "3", "running_sha256": "ab" },
        { "path": "going/", "type": "kv", "uuid": "4", "tainted": true },
        { "path": "agent-registry/", "type": "agent_registry", "uuid": "5" },
        { "path": "kmip/", "type": "kmip", "uuid": "7" },
    ]});
    let methods = json!({ "entries": [{ "path": "ec2/", "type": "aws-ec2", "uuid": "6" }] });
    let records = [
        ("core/mounts", engines),
        ("core/auth", methods),
        ("logical/2/config", json!({})),
        ("logical/2/role/a", json!({})),
        ("logical/removed/a", json!({})),
    ];
    let outcome = run(SourceProduct::Vault, &records).unwrap();
    let mounts = &outcome.namespaces[0].mounts;
    let kinds: Vec<_> = mounts.iter().map(|it| it.target.kind.as_str()).collect();
    assert_eq!(
        kinds,
        ["system", "cubbyhole", "identity", "token", "kv", "aws"]
    );
    assert_eq!(mounts[4].target.options.as_ref().unwrap()["version"], "2");
    assert_eq!(mounts[5].folder, "auth/6/");
    assert_eq!(
        outcome.subjects(FindingEffect::NotImported),
        ["nomad/", "fork/", "going/", "kmip/"]
    );
}

#[test]
fn a_namespace_is_left_out_with_its_descendants() {
    let entry = |id: &str, path: &str| json!({ "id": id, "uuid": format!("u{id}"), "path": path });
    let records = [
        ("core/namespaces/ua", entry("a", "team/")),
        ("core/namespaces/ub", entry("b", "a@b/")),
        (
            "namespaces/ua/core/namespaces/uc",
            entry("c", "team/inner/"),
        ),
        ("namespaces/ub/core/namespaces/ud", entry("d", "a@b/inner/")),
        ("namespaces/ud/sys/policy/p", json!({ "Raw": "" })),
    ];
    let outcome = run(SourceProduct::OpenBao, &records).unwrap();
    let paths: Vec<_> = outcome
        .namespaces
        .iter()
        .map(|it| it.path.as_str())
        .collect();
    assert_eq!(paths, ["", "team/", "team/inner/"]);
    assert_eq!(
        outcome.namespaces[2].mounts[0].target.path,
        "team/inner/sys/"
    );
    assert_eq!(outcome.subjects(FindingEffect::NotImported), ["a@b/"]);
}

#[test]
fn a_quota_that_cannot_be_enforced_stops_the_import() {
    let quota = |grouping: &str| json!({ "rate": 1, "group_by": grouping });
    let of = |grouping: &str| {
        run(
            SourceProduct::Vault,
            &[("sys/quotas/rate-limit/q", quota(grouping))],
        )
    };
    assert!(
        of("ip")
            .unwrap()
            .subjects(FindingEffect::NotImported)
            .is_empty()
    );
    assert!(of("entity_then_none").is_ok());
    assert!(matches!(of("region"), Err(ImportError::Unsupported(_))));
}

#[test]
fn the_quota_of_a_moved_mount_is_reported() {
    let engines = json!({ "entries": [{ "path": "nomad/", "type": "nomad", "uuid": "1" }] });
    let quota = |mount: &str| json!({ "rate": 1, "namespace_path": "root", "mount_path": mount });
    let records = [
        ("core/mounts", engines),
        ("sys/quotas/rate-limit/foreign", quota("nomad/")),
        ("sys/quotas/rate-limit/moved", quota("old/")),
    ];
    let outcome = run(SourceProduct::Vault, &records).unwrap();
    assert_eq!(
        outcome.subjects(FindingEffect::NotImported),
        ["nomad/", "quotas/rate-limit/moved"]
    );
}

#[test]
fn too_many_audit_devices_and_headers_are_reported() {
    let device = |n: usize| {
        let options = json!({ "file_path": "discard" });
        json!({ "uuid": n.to_string(), "path": format!("{n}/"), "type": "file", "options": options })
    };
    for (devices, headers, expected) in [(16, 64, 0), (17, 65, 2)] {
        let devices: Vec<_> = (0..devices).map(device).collect();
        let headers = (0..headers).map(|n: usize| (format!("x-{n}"), json!({})));
        let headers = Value::Object(headers.collect());
        let records = [
            ("core/audit", json!({ "entries": devices })),
            ("sys/audited-headers-config/audited-headers", headers),
        ];
        let outcome = run(SourceProduct::Vault, &records).unwrap();
        assert_eq!(outcome.subjects(FindingEffect::NotImported).len(), expected);
    }
}

#[test]
fn an_unsupported_audit_device_is_reported_and_sent() {
    let table = json!({ "entries": [{ "uuid": "1", "path": "web/", "type": "http" }] });
    let outcome = run(SourceProduct::OpenBao, &[("core/audit", table)]).unwrap();
    assert_eq!(
        outcome.subjects(FindingEffect::NotImported),
        ["audit/web/", "audit"]
    );
    let is_device = |item: &ImportItem| matches!(item, ImportItem::AuditDevice(_));
    assert!(outcome.items.iter().any(is_device));
}
