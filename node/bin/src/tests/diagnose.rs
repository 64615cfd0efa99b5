//! `operator diagnose` without an HSM; `tests/blackbox/diagnose.rs` has one.

use std::{fs, path::Path};

use super::*;

/// Diagnoses a node whose two ports are closed. `listener` and `storage` are added to those
/// stanzas.
fn diagnose(dir: &Path, listener: &str, storage: &str, flags: &str) -> Outcome {
    let ports = [closed_port(), closed_port()];
    let [address, cluster] = [0, 1].map(|at| ports[at].1.replace("http://", ""));
    let config = format!(
        "disable_mlock = true\nlistener \"tcp\" {{\n address = \"{address}\"\n cluster_address = \"{cluster}\"\n{listener}\n}}\n\
         storage \"raft\" {{\n path = \"{}/data\"\n node_id = \"n\"\n{storage}\n}}\n",
        dir.display()
    );
    fs::write(dir.join("c.hcl"), config).unwrap();
    execute(
        &format!("operator diagnose -config={}/c.hcl {flags}", dir.display()),
        &[],
        "",
    )
}

#[track_caller]
fn expect(outcome: &Outcome, code: u8, texts: &[&str]) {
    let has_all = texts.iter().all(|text| outcome.out.contains(text));
    assert!(
        outcome.code == code && has_all,
        "{}: {}{}",
        outcome.code,
        outcome.out,
        outcome.err
    );
}

#[test]
fn configuration_and_storage_are_checked_and_not_changed() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, plain) = (dir.path(), "tls_disable = true");
    expect(
        &diagnose(dir, plain, "", "-skip=storage"),
        0,
        &["the port is free", "[ skipped ] Storage"],
    );
    expect(
        &diagnose(dir, plain, "pth = 1", "-format=json"),
        1,
        &["\"status\": \"fail\"", "pth"],
    );
    assert!(
        diagnose(dir, plain, "", "")
            .out
            .contains("the server will create")
    );
    assert!(!dir.join("data").exists());
    fs::create_dir(dir.join("data")).unwrap();
    fs::write(dir.join("data/node.json"), "{").unwrap();
    expect(&diagnose(dir, plain, "", ""), 1, &["[ failure ] Storage"]);

    let lock = fs::File::create(dir.join("data/raft.lock")).unwrap();
    lock.lock().unwrap();
    expect(
        &diagnose(dir, plain, "", "-skip=storage"),
        2,
        &["a server may be running"],
    );
}

#[test]
fn an_expired_certificate_for_another_name_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(["other.test".to_owned()]).unwrap();
    params.not_after = rcgen::date_time_ymd(2001, 1, 1);
    let file = dir.path().join("tls.pem");
    fs::write(
        &file,
        params.self_signed(&key).unwrap().pem() + &key.serialize_pem(),
    )
    .unwrap();
    let listener = format!("tls_cert_file = {file:?}\ntls_key_file = {file:?}");
    let outcome = diagnose(dir.path(), &listener, "", "-skip=storage");
    expect(
        &outcome,
        1,
        &["expired on Jan  1", "not valid for 127.0.0.1"],
    );
}

#[test]
fn an_unreadable_pin_does_not_stop_the_other_checks() {
    let dir = tempfile::tempdir().unwrap();
    // Ends the storage stanza, and leaves its closing brace to the seal.
    let seal = "}\nseal \"pkcs11\" {\n lib = \"/dev/null/none.so\"\n slot = 1\n key_label = \"k\"\n pin = \"file:///dev/null/pin\"";
    expect(
        &diagnose(dir.path(), "tls_disable = true", seal, ""),
        1,
        &[
            "pin: /dev/null/pin cannot be read",
            "the server will create",
            "the port is free",
            "[ warning ] Seal: not checked",
        ],
    );
}

#[test]
fn an_unreachable_peer_is_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let (_socket, peer) = closed_port();
    let storage = format!("retry_join {{\n leader_api_addr = \"{peer}\"\n}}");
    let outcome = diagnose(dir.path(), "tls_disable = true", &storage, "-skip=storage");
    expect(
        &outcome,
        2,
        &[&format!("[ warning ] Peer {peer}: connecting to")],
    );
}
