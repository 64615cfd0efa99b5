use serde_json::{Value, json};
use strongroom_api::mounts::Mount;

use super::library::{self, CheckOutLeases};
use crate::{
    FindingEffect::{self, Changed, Disabled, NotImported},
    SourceProduct,
    source::json_record::JsonRecord,
    testing::{convert_mount, source_snapshot},
};

fn assert_findings(records: &[(&str, Value)], expected: &[(FindingEffect, &str)]) {
    let records = records
        .iter()
        .map(|(path, value)| (*path, value.to_string()));
    let source = source_snapshot(SourceProduct::Vault, records);
    let done = convert_mount(
        &source,
        Mount::new("ldap/", "ldap", ""),
        Vec::new(),
        |job| {
            super::convert(job)?;
            library::convert(job, &CheckOutLeases::default())
        },
    );
    let findings = done
        .findings
        .iter()
        .map(|found| (found.effect, found.subject.as_str()));
    assert_eq!(
        findings.collect::<Vec<_>>(),
        expected,
        "{:?}",
        done.findings
    );
    assert!(done.pending_paths.is_empty());
    assert!(!format!("{:?}", done.findings).contains("hunter2"));
}

#[test]
fn passwords_are_kept_without_the_configuration() {
    let account =
        json!({"username": "a", "password": "hunter2", "rotation_period": 9_000_000_000_u64});
    let records = [
        (
            "config",
            json!({"LDAP": {"bindpass": "hunter2", "restriction": true}}),
        ),
        ("static-role/a", json!({"static_account": account})),
    ];
    assert_findings(
        &records,
        &[(NotImported, "config"), (Disabled, "directory")],
    );
}

#[test]
fn what_the_source_left_unfinished_is_reported() {
    let creation = json!({"role_name": "new", "new_password": "hunter2"});
    let records = [
        (
            "wal/1",
            json!({"type": "staticRotationKey", "data": creation}),
        ),
        ("library/set", json!({"service_account_names": ["lent"]})),
        ("checkout/lent", json!({"is_available": false})),
        ("password/lent", json!("hunter2")),
        ("checkout/stray", json!({"is_available": true})),
        ("password/stray", json!("hunter2")),
    ];
    let expected = [
        (NotImported, "static-role/new"),
        (Changed, "checkout/lent"),
        (NotImported, "password/stray"),
    ];
    assert_findings(&records, &expected);
}

#[test]
fn a_lease_does_not_keep_the_password() {
    let data = json!({
        "name": "r",
        "deletion_ldif": "dn: cn={{.Username}}\nchangetype: delete",
        "template_data": {"Username": "u", "Password": "hunter2", "IssueTimeSeconds": 7},
    });
    let data = JsonRecord::parse(data.to_string().as_bytes()).unwrap();
    let lease = Value::from(super::lease_data("id", data).unwrap());
    assert_eq!(lease["user"]["template_data"]["IssueTimeSeconds"], "7");
    assert!(!lease.to_string().contains("hunter2"));
}

#[test]
fn a_lease_that_could_never_be_revoked_is_left_out() {
    let data = json!({
        "name": "r",
        "deletion_ldif": "dn: cn={{.Password}}\nchangetype: delete",
        "template_data": {"Username": "u", "Password": "hunter2"},
    });
    let data = JsonRecord::parse(data.to_string().as_bytes()).unwrap();
    assert!(super::lease_data("id", data).is_err());
}
