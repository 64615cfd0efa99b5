//! Declared devices beside stored and imported ones.

use super::*;

fn declare(audit: &AuditBroker, path: &str, device: AuditDeviceRecord) {
    let mut config = NodeAuditConfig::default();
    config.declare(path, device).unwrap();
    audit.apply_config(config.with_salts(|_| [1; 32]));
}

fn chain_numbers(path: &Path) -> Vec<Value> {
    let number =
        |line: &str| serde_json::from_str::<Value>(line).unwrap()["chain"]["number"].take();
    fs::read_to_string(path)
        .unwrap()
        .lines()
        .map(number)
        .collect()
}

#[tokio::test]
async fn a_declared_device_takes_over_the_file_and_salt_of_a_stored_one() {
    let folder = tempfile::tempdir().unwrap();
    let log = folder.path().join("log");
    let audit = audit([file(&log)]);
    write(&audit, "stored").await.unwrap();

    declare(&audit, "main", file(&log));
    assert_eq!(audit.devices.load().all.len(), 1);
    assert_eq!(audit.declared_devices()["main"].salt.reveal(), "salt");
    write(&audit, "declared").await.unwrap();

    audit.apply_table(2, &AuditTable::default());
    write(&audit, "alone").await.unwrap();
    assert_eq!(chain_numbers(&log), [1, 2, 3]);
}

#[tokio::test]
async fn a_stored_device_with_another_destination_keeps_running() {
    let folder = tempfile::tempdir().unwrap();
    let audit = audit([file(&folder.path().join("log"))]);
    declare(&audit, "0", file(Path::new("discard")));
    assert_eq!(audit.devices.load().all.len(), 2);
}

#[tokio::test]
async fn a_declared_device_has_an_imported_salt_until_the_import_is_discarded() {
    let audit = AuditBroker::default();
    declare(&audit, "main", file(Path::new("discard")));
    let salt = || audit.devices.load().all[0].stored.salt.clone();
    let derived = salt();
    let imported = BTreeMap::from([("main".to_owned(), Secret::from("old".to_owned()))]);
    let (config, none) = (audit.config(), AuditTable::default());
    let changed = |salts| config.devices_with_new_salts(&none, &none, salts);
    assert_eq!(changed(&imported), ["main"]);
    let other = BTreeMap::from([("other".to_owned(), Secret::from("old".to_owned()))]);
    assert_eq!(changed(&other), [""; 0]);
    audit.apply_imported_salts(5, &imported);
    assert_eq!(salt().reveal(), "old");
    audit.apply_imported_salts(6, &BTreeMap::new());
    audit.apply_imported_salts(5, &imported);
    assert_eq!(salt(), derived);
}
