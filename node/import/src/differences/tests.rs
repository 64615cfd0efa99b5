//! `node/tests/peers/test_import_meaning.py` checks the differences against the real products.

use serde_json::{Value, json};

use crate::{
    ConversionOptions, FindingEffect, ImportItem,
    SourceProduct::{self, OpenBao, Vault},
    testing::source_snapshot,
};

/// Whether the report names `subject`. Every record must be imported.
fn is_named(product: SourceProduct, records: &[(&str, Value)], subject: &str) -> bool {
    let records = records.iter().map(|(path, json)| (*path, json.to_string()));
    let source = source_snapshot(product, records);
    let mut items = Vec::<ImportItem>::new();
    let report = crate::convert(&source, ConversionOptions::default(), &mut items).unwrap();
    assert!(report.is_complete(), "{:?}", report.findings);
    let mut findings = report.findings.iter();
    findings.any(|it| it.effect == FindingEffect::Changed && it.subject == subject)
}

/// A stored policy with rules of the form `PATH=CAPABILITY`.
fn policy(rules: &str) -> Value {
    let rules = rules.split_whitespace().map(|rule| {
        let (path, capability) = rule.split_once('=').unwrap();
        format!("path {path:?} {{ capabilities = [{capability:?}] }}\n")
    });
    json!({ "Raw": rules.collect::<String>() })
}

#[test]
fn a_policy_is_named_only_for_the_product_that_reads_it_differently() {
    for (rules, other_rules, expected) in [
        ("kv/d/*=read", "", [false, false]),
        ("kv/d/*=list", "kv/*=list", [false, false]),
        ("kv/d/*=read", "kv/*=list", [false, true]),
        ("kv/d/*=deny", "+/*=list", [true, true]),
        ("kv/d/*=deny", "kv/e*=list", [false, false]),
        ("kv/d/*=deny kv/d/=deny", "kv/*=list", [false, false]),
        ("kv/*=deny", "*=list", [true, true]),
        ("kv/*=read", "*=list", [false, true]),
        ("kv/+=list", "kv/*=deny", [false, true]),
        (
            "kv/a/b/*=deny",
            "kv/{{identity.entity.id}}/*=list",
            [true, true],
        ),
        ("kv/{{identity.entity.id}}=read", "", [false, false]),
        ("kv/{{identity.entity.name}}=read", "", [false, true]),
        ("kv/{{identity.entity.metadata.id}}=read", "", [true, true]),
        ("identity/*=update", "", [true, true]),
        ("identity/*=update identity/*=sudo", "", [false, false]),
        ("sys/policy/*=update sys/policy/own=read", "", [true, true]),
    ] {
        let records = [
            ("sys/policy/p", policy(rules)),
            ("sys/policy/other", policy(other_rules)),
        ];
        let named = [Vault, OpenBao].map(|product| is_named(product, &records, "policy/p"));
        assert_eq!(named, expected, "{rules} with {other_rules}");
    }
}

#[test]
fn a_token_role_is_named_only_for_a_setting_that_differs() {
    for (role, expected) in [
        (json!({ "token_num_uses": 2 }), false),
        (json!({ "token_num_uses": 2, "token_type": 2 }), true),
        (
            json!({ "period": 60_000_000_000_u64, "token_type": 4 }),
            true,
        ),
        (json!({ "token_no_default_policy": true }), true),
    ] {
        let records = [("sys/token/roles/r", role)];
        assert_eq!(
            is_named(Vault, &records, "roles/r"),
            expected,
            "{records:?}"
        );
    }
}
