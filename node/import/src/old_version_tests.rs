use serde_json::json;

use crate::{
    ConversionOptions, FindingEffect, ImportItem, SourceProduct, testing::source_snapshot,
};

#[test]
fn roles_that_an_older_vault_checks_less_are_reported_once() {
    let table = |kind: &str| {
        let path = format!("{kind}/");
        json!({ "entries": [{ "path": path, "type": kind, "uuid": kind, "accessor": kind }] })
    };
    let records = [
        ("core/mounts", table("ssh")),
        ("core/local-mounts", table("pki")),
        ("core/auth", table("jwt")),
        (
            "logical/ssh/roles/a",
            json!({ "key_type": "ca", "allow_user_certificates": true }),
        ),
        (
            "auth/jwt/role/a",
            json!({ "user_claim": "sub", "bound_subject": "a" }),
        ),
    ];
    for (version, field, expected) in [
        ("1.16.3", "bound_audiences", 1),
        ("1.17.0", "bound_audiences", 0),
        ("1.17.5", "allow_empty_principals", 1),
        ("1.19.0", "sign-verbatim", 1),
        ("1.21.2", "sign-verbatim", 0),
        ("2.0.1", "allow_empty_principals", 0),
    ] {
        let records = records.iter().map(|(path, json)| (*path, json.to_string()));
        let mut source = source_snapshot(SourceProduct::Vault, records);
        source.version = version.to_owned();
        let mut items = Vec::<ImportItem>::new();
        let report = crate::convert(&source, ConversionOptions::default(), &mut items).unwrap();
        let findings = report.findings.iter();
        let named =
            findings.filter(|it| it.effect == FindingEffect::Changed && it.reason.contains(field));
        assert_eq!(named.count(), expected, "{version} {:?}", report.findings);
    }
}
