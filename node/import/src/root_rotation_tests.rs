//! Only Vault Enterprise stores a schedule, so these records are made up.

use serde_json::{Value, json};
use strongroom_api::mounts::Mount;
use strongroom_kit::Operation;

use crate::{
    SourceProduct, engines, methods,
    testing::{convert_mount, source_snapshot},
};

/// Imports each type of configuration with `schedule`. Returns what a read of it responds, and the
/// findings.
fn import_each(schedule: &Value) -> [(Value, String); 5] {
    let ldap = json!({"url": "ldap://a.invalid", "binddn": "cn=a", "bindpass": "p"});
    let aws = json!({"access_key": "a", "secret_key": "s"});
    let url = "postgresql://{{username}}:{{password}}@a.invalid/db";
    let database = json!({
        "plugin_name": "postgresql-database-plugin",
        "connection_details": {"connection_url": url, "username": "u", "password": "p"},
    });
    [
        ("a/", "ldap", "config", json!({"LDAP": ldap})),
        ("a/", "aws", "config/root", aws.clone()),
        ("a/", "database", "config/main", database),
        ("auth/a/", "ldap", "config", ldap),
        ("auth/a/", "aws", "config/client", aws),
    ]
    .map(|(mount_path, kind, path, mut config)| {
        config
            .as_object_mut()
            .unwrap()
            .extend(schedule.as_object().unwrap().clone());
        let source = source_snapshot(SourceProduct::Vault, [(path, config.to_string())]);
        let mount = Mount::new(mount_path, kind, "");
        let convert = if mount.is_auth() {
            methods::convert
        } else {
            engines::convert
        };
        let done = convert_mount(&source, mount, Vec::new(), convert);
        let config = done.mount.data(Operation::Read, path, "{}").unwrap();
        (config, format!("{:?}", done.findings))
    })
}

#[test]
fn a_period_starts_again() {
    for (config, findings) in import_each(&json!({"rotation_period": 3_600_000_000_000_u64})) {
        assert_eq!(config["rotation_period"], 3600, "{findings}");
        assert!(config["next_vault_rotation"].is_string());
        assert!(findings.contains("starts again"), "{findings}");
    }
}

#[test]
fn a_suspended_schedule_stays_suspended() {
    let schedule = json!({
        "rotation_schedule": "0 0 * * *", "rotation_window": 7200,
        "disable_automated_rotation": true,
    });
    for (config, findings) in import_each(&schedule) {
        assert_eq!(findings, "[]");
        for (name, value) in schedule.as_object().unwrap() {
            assert_eq!(&config[name], value);
        }
        assert!(config["next_vault_rotation"].is_null());
    }
}

#[test]
fn a_refused_schedule_changes_nothing_else() {
    let refused = import_each(&json!({"rotation_schedule": "often"}));
    for ((config, findings), (expected, _)) in refused.into_iter().zip(import_each(&json!({}))) {
        assert_eq!(config, expected);
        assert!(findings.contains("NOT ROTATED"), "{findings}");
    }
}
