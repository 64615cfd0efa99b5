use serde_json::{Value, json};
use strongroom_api::mounts::Mount;
use strongroom_kit::{Operation, RequestFields};

use crate::{
    FindingEffect, SourceProduct,
    testing::{ConvertedTestMount, convert_mount, source_snapshot},
};

const ROTATED: &str = "2023-11-14T22:00:00Z";

fn converted(records: &[(&str, Value)]) -> ConvertedTestMount {
    let records = records.iter().map(|(path, json)| (*path, json.to_string()));
    let source = source_snapshot(SourceProduct::Vault, records);
    let mount = Mount::new("db/", "database", "");
    let converted = convert_mount(&source, mount, Vec::new(), super::convert);
    assert!(
        converted.pending_paths.is_empty(),
        "{:?}",
        converted.pending_paths
    );
    converted
}

fn row(converted: &ConvertedTestMount, path: &str) -> Value {
    let fields = RequestFields::default();
    let read = converted
        .mount
        .with_transaction(&fields, async |cx| cx.store.read(path, true).await);
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    serde_json::from_slice(&runtime.unwrap().block_on(read).unwrap().unwrap()).unwrap()
}

fn connection(plugin: &str) -> Value {
    let url = "postgresql://{{username}}:{{password}}@127.0.0.1/app?sslmode=disable";
    let details = json!({"connection_url": url, "username": "admin", "password": "old"});
    json!({"plugin_name": plugin, "connection_details": details, "allowed_roles": ["*"]})
}

fn static_role() -> Value {
    let account = json!({"username": "u", "password": "current", "last_vault_rotation": ROTATED, "rotation_period": 3_600_000_000_000_u64});
    json!({"db_name": "main", "statements": {}, "static_account": account})
}

#[test]
fn rotations_in_flight_keep_both_passwords() {
    let wal = |role: &str, previous: &str| {
        let data =
            json!({"role_name": role, "new_password": "next", "last_vault_rotation": previous});
        json!({"type": "staticRotationKey", "data": data, "created_at": 1})
    };
    let root = json!({"ConnectionName": "main", "NewPassword": "new", "OldPassword": "old"});
    let converted = converted(&[
        ("config/main", connection("postgresql-database-plugin")),
        ("static-role/busy", static_role()),
        ("static-role/idle", static_role()),
        ("wal/1", wal("busy", ROTATED)),
        ("wal/2", wal("idle", "2023-11-14T21:00:00Z")),
        ("wal/3", json!({"type": "rotateRootWALKey", "data": root})),
    ]);
    assert_eq!(converted.findings, []);
    let main = row(&converted, "config/main");
    assert_eq!(main["password"], "old");
    assert_eq!(main["next_password"], "new");
    assert_eq!(
        row(&converted, "static-role/busy")["account"]["next"],
        "next"
    );
    assert!(row(&converted, "static-role/idle")["account"]["next"].is_null());
    let mount = &converted.mount;
    let idle = mount.data(Operation::Read, "static-creds/idle", "{}");
    let idle = idle.unwrap();
    assert_eq!(idle["password"], "current");
    assert_eq!(idle["ttl"], 2800);
}

#[test]
fn another_plugin_is_reported_with_its_roles() {
    let legacy = json!({"db_name": "deleted", "statements": {"creation_statments": "A, B"}});
    let converted = converted(&[
        ("config/main", connection("mssql-database-plugin")),
        ("role/app", json!({"db_name": "main"})),
        ("role/legacy", legacy),
        ("static-role/report", static_role()),
    ]);
    let found = converted.findings.iter();
    let found: Vec<_> = found.map(|it| (it.effect, it.subject.as_str())).collect();
    let expected = ["config/main", "role/app", "static-role/report"];
    assert_eq!(
        found,
        expected.map(|path| (FindingEffect::NotImported, path))
    );
    let legacy = converted.mount.data(Operation::Read, "roles/legacy", "{}");
    assert_eq!(legacy.unwrap()["creation_statements"], json!(["A, B"]));
}
