//! `secrets recover` in production: under load, behind HAProxy, with a DR secondary, and with a
//! leader that is killed during a copy.

use std::{
    collections::BTreeSet,
    fs,
    process::Stdio,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    thread,
};

use serde_json::{Value, json};
use strongroom_jepsen_tests::{
    Client, Cluster,
    cluster::{assert_stored, write_all},
    dr::{self, Sites},
    haproxy::Haproxy,
    machine::wait_for,
};

use super::{assert_no_panics, ok, replaced, text};
use crate::{
    BINARY,
    secret_search::{start_backup, succeed},
};

const MOUNTS: [&str; 3] = ["transit", "pki", "secret"];

/// Enough data for a copy to take many commands.
fn bulk_secrets() -> impl Iterator<Item = (String, String)> {
    (0..300).map(|number| (format!("secret/bulk/{number}"), "x".repeat(50_000)))
}

/// What the three mounts have acknowledged.
#[derive(Default)]
struct Acknowledged {
    /// The key's name and the request that decrypts.
    ciphertexts: Vec<(String, Value)>,
    revoked: Vec<String>,
    secrets: Vec<String>,
}

/// Uses the three mounts until all of them are disabled.
fn use_mounts(client: &Client, rounds: &AtomicUsize) -> Acknowledged {
    let mut acknowledged = Acknowledged::default();
    loop {
        let round = rounds.fetch_add(1, Ordering::SeqCst);
        let mut is_any_enabled = false;
        let mut put = |path: &str, body: Value| {
            let response = client.put(path, &body);
            is_any_enabled |= response.status != 404;
            (response.status != 404).then(|| ok(response)["data"].take())
        };
        let key = format!("key-{round}");
        let plaintext = json!({ "plaintext": "YQ==" });
        if let Some(data) = put(&format!("transit/encrypt/{key}"), plaintext) {
            let request = json!({ "ciphertext": data["ciphertext"] });
            acknowledged.ciphertexts.push((key, request));
        }
        if let Some(issued) = put("pki/issue/web", json!({ "common_name": "a.example.com" })) {
            let serial = text(&issued["serial_number"]);
            if put("pki/revoke", json!({ "serial_number": serial })).is_some() {
                acknowledged.revoked.push(serial);
            }
        }
        let path = format!("secret/load/{round}");
        if put(&path, json!({ "value": "v" })).is_some() {
            acknowledged.secrets.push(path);
        }
        if !is_any_enabled {
            return acknowledged;
        }
    }
}

fn assert_recovered(client: &Client, acknowledged: &[Acknowledged]) {
    let crl = client.get("pki/crl").expect(200).body;
    for acknowledged in acknowledged {
        for (key, request) in &acknowledged.ciphertexts {
            let decrypted = ok(client.put(&format!("transit/decrypt/{key}"), request));
            assert_eq!(decrypted["data"]["plaintext"], "YQ==");
        }
        for serial in &acknowledged.revoked {
            let bytes = serial.split(':').map(|it| u8::from_str_radix(it, 16));
            let bytes: Vec<u8> = bytes.map(Result::unwrap).collect();
            assert!(crl.windows(bytes.len()).any(|it| it == bytes), "{serial}");
        }
        let secrets = acknowledged.secrets.iter();
        assert_stored(client, secrets.map(|it| (it.clone(), "v".to_owned())));
    }
    assert_stored(client, bulk_secrets());
}

/// Only the seal report shows a mount that is not complete.
fn has_staged_mount(client: &Client) -> bool {
    let report = client.get("sys/sealwrap/report").expect(200);
    report.text().contains("recovering-")
}

fn enable_mounts(primary: &Cluster) {
    primary.mount_kv("secret", true);
    primary.mount_kv("other", false);
    succeed(
        primary,
        "secrets enable transit; secrets enable pki; kv put other/a v=1; \
         write pki/root/generate/internal common_name=ca key_type=ec ttl=24h; \
         write pki/roles/web allow_any_name=true key_type=ec ttl=1h",
    );
    write_all(&primary.client(1), bulk_secrets());
}

#[test]
#[ignore = "needs SoftHSM"]
fn disabled_mounts_return_on_both_sites_although_the_leader_is_killed() {
    let mut sites = Sites::start(3, BINARY);
    enable_mounts(&sites.primary);
    let operator = dr::batch_token(&sites.primary);
    sites.replicate();
    let backups = sites.primary.dir().join("backups");
    fs::create_dir(&backups).unwrap();
    start_backup(&sites.primary, &backups);
    succeed(&sites.primary, "secrets tune -dr-synchronous transit");
    let copies = replaced(&sites.secondary);
    let haproxy = Haproxy::start(&sites.primary);
    let client = haproxy.client(&sites.primary);

    let rounds = AtomicUsize::new(0);
    let acknowledged = thread::scope(|scope| {
        let users = [(); 4].map(|()| scope.spawn(|| use_mounts(&client, &rounds)));
        wait_for("the load", dr::TIMEOUT, || {
            (rounds.load(Ordering::SeqCst) > 20).then_some(())
        });
        for mount in MOUNTS {
            ok(client.delete(&format!("sys/mounts/{mount}")));
        }
        users.map(|user| user.join().unwrap())
    });

    let address = format!("-address={}", haproxy.url());
    let is_done = AtomicBool::new(false);
    // The requests that a node has accepted end with it, so these go to one that survives.
    let leader = sites.primary.leader();
    let survivor = sites.primary.client(leader % 3 + 1);
    let statuses = thread::scope(|scope| {
        let bystander = scope.spawn(|| {
            let mut statuses = BTreeSet::new();
            while !is_done.load(Ordering::SeqCst) {
                statuses.insert(survivor.put("other/b", &json!({ "v": 2 })).status);
                statuses.insert(survivor.get("other/a").status);
            }
            statuses
        });
        let recoveries = MOUNTS.map(|mount| {
            let args = ["secrets", "recover", &address, mount];
            let mut command = sites.primary.strongroom_command(1, &args);
            let command = command.stdout(Stdio::piped()).stderr(Stdio::piped());
            command.spawn().unwrap()
        });
        wait_for("the copy of the KV mount", dr::TIMEOUT, || {
            let log = sites.primary.log_text(leader);
            let is_start = |line: &str| line.contains("copying a mount") && line.contains("kv");
            log.lines().any(is_start).then_some(())
        });
        sites.primary.kill9(leader);
        let outputs = recoveries.map(|recovery| recovery.wait_with_output().unwrap());
        is_done.store(true, Ordering::SeqCst);
        for output in outputs {
            let warnings = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.success(), "{warnings}");
            assert!(!warnings.contains("do not show this mount"), "{warnings}");
            // A new leader does not know that the copy is complete.
            let is_unknown = warnings.contains("are no longer known");
            assert_eq!(warnings.contains("lacks every"), is_unknown, "{warnings}");
        }
        bystander.join().unwrap()
    });
    assert_eq!(statuses, BTreeSet::from([200, 204]));

    sites.primary.start_node(leader);
    assert_recovered(&client, &acknowledged);
    wait_for("the removal of the interrupted copy", dr::TIMEOUT, || {
        (!has_staged_mount(&client)).then_some(())
    });
    sites.wait_caught_up();
    assert_eq!(replaced(&sites.secondary), copies);
    sites.switch_over(&operator);
    assert_recovered(&sites.primary.client(1), &acknowledged);
    assert_no_panics(&sites);
}
