//! A snapshot of real Vault is imported, and what its clients hold keeps working.

use std::{fs, path::Path};

use serde_json::Value;
use strongroom_jepsen_tests::{
    Cluster, cli,
    cluster::read,
    machine::{in_repository, program},
};

use crate::{
    BINARY,
    at_rest::{assert_nowhere, forms},
};

/// Runs the checks of `node/tests/estate` that `state` names.
fn check_estate(cluster: &Cluster, state: &Path, token: &str) {
    let mut command = cli::clean(&program("python3", "python3"));
    command
        .arg("-B")
        .arg(in_repository("node/tests/estate"))
        .arg("check")
        .arg(state)
        .env("VAULT_ADDR", cluster.url(1))
        .env("VAULT_CACERT", &cluster.tls().ca_file)
        .env("VAULT_TOKEN", token);
    let status = command.status().unwrap();
    assert!(status.success(), "the estate check has failed");
}

/// Secrets and names of the source, in every form.
fn plaintext(held: &Value) -> Vec<(&'static str, Vec<u8>)> {
    let mut needles = Vec::new();
    for pointer in [
        "/markers/name",
        "/markers/value",
        "/root_token",
        "/tokens/chosen_id",
        "/role_id",
        "/unseal_keys/0",
    ] {
        let text = held.pointer(pointer).unwrap().as_str().unwrap();
        needles.extend(forms(text).into_iter().map(|form| (pointer, form)));
    }
    needles
}

#[test]
#[ignore = "needs SoftHSM"]
fn what_clients_of_vault_hold_works_after_an_import_and_a_cold_restart() {
    let fixture = in_repository("node/tests/fixtures/vault-2.0.1");
    let state = fixture.join("estate.json");
    let held: Value = serde_json::from_slice(&fs::read(&state).unwrap()).unwrap();
    let keys = held["unseal_keys"].as_array().unwrap();
    let keys: Vec<_> = keys.iter().map(|key| key.as_str().unwrap()).collect();
    let snapshot = fixture.join("vault.snap").display().to_string();

    let mut cluster = Cluster::initialized(3, BINARY);
    let follower = cluster.follower();
    let words = [
        "operator",
        "import",
        "-seal-wrap",
        "-format=json",
        &snapshot,
    ];
    let imported = cluster.strongroom_stdin(follower, &words, &keys.join("\n"));
    let report = imported.ok().json();
    assert_eq!(report["product_version"], "2.0.1");
    assert_eq!(report["state"], "loaded");
    let words = ["operator", "import", "-activate", "-format=json"];
    assert_eq!(cluster.strongroom(1, &words).ok().json()["state"], "active");

    for node in 1..=3 {
        cluster.kill9(node);
    }
    assert_nowhere(&cluster, "imported", &plaintext(&held));
    for node in 1..=3 {
        cluster.start_node(node);
    }
    cluster.wait_all();

    let marked = format!("kv1/{}", held["markers"]["name"].as_str().unwrap());
    for node in 1..=3 {
        let value = read(&cluster.client(node), &marked);
        assert_eq!(value.as_deref(), held["markers"]["value"].as_str());
    }
    let mounts = cluster.client(1).get("sys/mounts").expect(200).json();
    assert_eq!(mounts["data"]["kv1/"]["seal_wrap"], true);
    check_estate(&cluster, &state, held["root_token"].as_str().unwrap());
    let discard = cluster.strongroom(1, &["operator", "import", "-discard"]);
    assert!(discard.expect(2).all().contains("permanently"));
    cluster.assert_no_panics();
}
