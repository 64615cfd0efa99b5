//! The `fips` build beside the default build, whose path is in `STRONGROOM_TEST_DEFAULT_BUILD`,
//! with SoftHSM.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test stops at the first surprise"
)]

use std::path::Path;

use serde_json::{Value, json};
use strongroom_jepsen_tests::{
    Client, Cluster, Options,
    cluster::{read, write},
};

const INPUT: &str = "c2VjcmV0";
const CIPHERS: [&str; 4] = ["aes128-gcm96", "aes256-gcm96", "rsa-2048", "mlkem-768"];
const SIGNERS: [&str; 5] = [
    "ecdsa-p256",
    "ecdsa-p521",
    "ed25519",
    "rsa-2048",
    "mldsa-65",
];

fn fips_build() -> String {
    std::env::var("STRONGROOM_TEST_FIPS_BIN")
        .unwrap_or_else(|_| env!("CARGO_BIN_EXE_strongroom").to_owned())
}

fn default_build() -> String {
    std::env::var("STRONGROOM_TEST_DEFAULT_BUILD").expect("run by deploy/test fips")
}

/// The `data` of a successful write.
#[track_caller]
fn put(client: &Client, path: &str, body: &Value) -> Value {
    let response = client.put(path, body);
    match response.status {
        204 => Value::Null,
        _ => response.expect(200).json()["data"].take(),
    }
}

#[track_caller]
fn assert_refused(client: &Client, path: &str, body: &Value) {
    let error = client.put(path, body).expect(400).text();
    assert!(error.contains("not approved under FIPS 140-3"), "{error}");
}

fn restart(cluster: &mut Cluster, number: usize, binary: &str) {
    assert!(cluster.terminate(number).success());
    cluster.set_binary(number, Some(Path::new(binary)));
    cluster.start_node(number);
    cluster.wait_all();
}

fn mount(cluster: &Cluster) {
    cluster.mount_kv("plain", false);
    cluster.mount_kv("wrapped", true);
    let client = cluster.client(1);
    put(&client, "sys/mounts/transit", &json!({"type": "transit"}));
}

/// What one node has stored and returned, for others to verify.
struct Written {
    name: String,
    token: String,
    /// A path, a request, and a field of the response with its value.
    checks: Vec<(String, Value, &'static str, Value)>,
}

impl Written {
    fn through(client: &Client, name: &str) -> Self {
        for mount in ["plain", "wrapped"] {
            write(client, &format!("{mount}/{name}"), name);
        }
        let token = client.put("auth/token/create", &json!({})).expect(200);
        let mut written = Self {
            name: name.to_owned(),
            token: token.json()["auth"]["client_token"]
                .as_str()
                .unwrap()
                .to_owned(),
            checks: Vec::new(),
        };
        for kind in CIPHERS {
            written.encrypt(client, kind, &json!({"type": kind}));
        }
        written.encrypt(client, "derived", &json!({"derived": true}));
        for kind in SIGNERS {
            let key = format!("{name}-{kind}");
            put(
                client,
                &format!("transit/keys/{key}"),
                &json!({"type": kind}),
            );
            for mut request in [
                json!({}),
                json!({"hash_algorithm": "sha2-512", "salt_length": "hash"}),
                json!({"signature_algorithm": "pkcs1v15"}),
            ] {
                request["input"] = INPUT.into();
                let signed = put(client, &format!("transit/sign/{key}"), &request);
                request["signature"] = signed["signature"].clone();
                let path = format!("transit/verify/{key}");
                written
                    .checks
                    .push((path.clone(), request.clone(), "valid", true.into()));
                request["input"] = "b3RoZXI=".into();
                written.checks.push((path, request, "valid", false.into()));
            }
        }
        for algorithm in ["sha2-224", "sha2-256", "sha2-384", "sha2-512", "sha3-256"] {
            let path = format!("transit/hmac/{name}-aes256-gcm96/{algorithm}");
            let request = json!({"input": INPUT});
            let hmac = put(client, &path, &request)["hmac"].take();
            written.checks.push((path, request, "hmac", hmac));
        }
        written
    }

    fn encrypt(&mut self, client: &Client, suffix: &str, settings: &Value) {
        let key = format!("{}-{suffix}", self.name);
        put(client, &format!("transit/keys/{key}"), settings);
        let mut request = json!({"plaintext": INPUT, "context": INPUT});
        let encrypted = put(client, &format!("transit/encrypt/{key}"), &request);
        request = json!({"ciphertext": encrypted["ciphertext"], "context": INPUT});
        let path = format!("transit/decrypt/{key}");
        self.checks.push((path, request, "plaintext", INPUT.into()));
    }

    fn verify(&self, client: &Client) {
        let client = client.clone().with_token(&self.token);
        for mount in ["plain", "wrapped"] {
            let value = read(&client, &format!("{mount}/{}", self.name));
            assert_eq!(value.as_ref(), Some(&self.name));
        }
        for (path, request, field, expected) in &self.checks {
            assert_eq!(
                &put(&client, path, request)[field],
                expected,
                "{path} {request}"
            );
        }
    }
}

#[test]
fn each_build_opens_the_data_of_the_other() {
    let default = default_build();
    let mut cluster = Cluster::initialized(1, &default);
    mount(&cluster);
    let client = cluster.client(1);
    let mut old = Written::through(&client, "old");
    let unapproved = [
        ("chacha", json!({"type": "chacha20-poly1305"})),
        ("xchacha", json!({"type": "xchacha20-poly1305"})),
        (
            "convergent",
            json!({"derived": true, "convergent_encryption": true}),
        ),
    ];
    for (suffix, settings) in &unapproved {
        old.encrypt(&client, suffix, settings);
    }
    let exportable = json!({"exportable": true, "allow_plaintext_backup": true});
    put(&client, "transit/keys/old-chacha/config", &exportable);
    let backup = client.get("transit/backup/old-chacha").expect(200).json()["data"].take();
    assert_eq!(cluster.seal_status(1).get("fips_mode"), None);

    restart(&mut cluster, 1, &fips_build());
    old.verify(&client);
    let request = json!({"plaintext": INPUT, "context": INPUT});
    for (suffix, settings) in &unapproved {
        old.encrypt(&client, suffix, settings);
        assert_refused(&client, "transit/keys/another", settings);
        let key = format!("transit/keys/old-{suffix}");
        assert_refused(&client, &format!("{key}/rotate"), &json!({}));
        let period = json!({"auto_rotate_period": "24h"});
        assert_refused(&client, &format!("{key}/config"), &period);
    }
    let mut upsert = request;
    upsert["type"] = "chacha20-poly1305".into();
    assert_refused(&client, "transit/encrypt/another", &upsert);
    assert_refused(&client, "transit/restore/another", &backup);
    put(&client, "sys/mounts/totp", &json!({"type": "totp"}));
    assert_refused(
        &client,
        "totp/keys/short",
        &json!({"key": "JBSWY3DPEHPK3PXP"}),
    );
    put(&client, "sys/rotate", &json!({}));
    let new = Written::through(&client, "new");

    restart(&mut cluster, 1, &default);
    old.verify(&client);
    new.verify(&client);
    cluster.assert_no_panics();
}

#[test]
fn the_builds_mix_in_one_cluster() {
    let default = default_build();
    let mut cluster = Cluster::prepare(&Options {
        binary: fips_build().into(),
        nodes: 3,
        key_made_before: true,
    });
    cluster.set_binary(2, Some(Path::new(&default)));
    cluster.bring_up();
    mount(&cluster);
    let written = [1, 2].map(|node| Written::through(&cluster.client(node), &format!("n{node}")));
    // Now the default build has the majority, and reads what is on the disk of a FIPS node.
    restart(&mut cluster, 1, &default);
    let later = Written::through(&cluster.client(3), "n3");
    for node in 1..=3 {
        let is_fips = cluster.seal_status(node)["fips_mode"] == true;
        assert_eq!(is_fips, node == 3);
        for written in written.iter().chain([&later]) {
            written.verify(&cluster.client(node));
        }
    }
    cluster.assert_no_panics();
}

#[test]
fn a_fips_server_shows_its_mode_and_issues_certificates() {
    let mut cluster = Cluster::start(1, &fips_build());
    let init = json!({"recovery_shares": 1, "recovery_threshold": 1, "break_glass_shares": 3, "break_glass_threshold": 2});
    assert_refused(&cluster.anonymous(1), "sys/init", &init);
    cluster.init();
    cluster.wait_all();
    let status = cluster.seal_status(1);
    let module = status["fips_module"].as_str().unwrap();
    assert!(module.starts_with("AWS-LC FIPS "), "{module}");
    for command in ["status", "version"] {
        let output = cluster.strongroom(1, &[command]);
        assert!(output.stdout.contains(module), "{output:?}");
    }
    let client = cluster.client(1);
    put(&client, "sys/mounts/pki", &json!({"type": "pki"}));
    put(
        &client,
        "pki/roles/any",
        &json!({"allow_any_name": true, "key_type": "ec"}),
    );
    for kind in ["rsa", "ec", "ed25519"] {
        let root =
            json!({"common_name": kind, "issuer_name": kind, "key_type": kind, "ttl": "24h"});
        put(&client, "pki/root/generate/internal", &root);
        let leaf = json!({"common_name": "app.example.com", "ttl": "1h"});
        let issued = put(&client, &format!("pki/issuer/{kind}/issue/any"), &leaf);
        assert!(issued["certificate"].is_string(), "{kind}");
        let path = format!("sys/mounts/ssh-{kind}");
        put(&client, &path, &json!({"type": "ssh"}));
        let bits = if kind == "rsa" { 2048 } else { 0 };
        let ca = json!({"key_type": kind, "key_bits": bits});
        let ca = put(&client, &format!("ssh-{kind}/config/ca"), &ca);
        assert!(ca["public_key"].is_string(), "{kind}");
    }
    cluster.assert_no_panics();
}
