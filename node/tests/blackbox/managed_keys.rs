//! Keys that stay in the HSM, on the seal's token and on another; OpenSSL and OpenSSH judge what
//! they sign.

use std::{fs, path::Path, process::Command, time::Duration};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use strongroom_jepsen_tests::{
    Cluster,
    chaos::Chaos,
    client::Response,
    cluster::Options,
    hsm::{KEY_LABEL, PIN, TOKEN_LABEL},
    machine::{softhsm_module, wait_for},
};

use crate::BINARY;

const KEYS: [&str; 4] = ["rsa", "P256", "P384", "P521"];
const OTHER_PIN: &str = "pin-of-the-other-token";

#[test]
#[ignore = "needs SoftHSM"]
fn engines_sign_with_keys_that_stay_in_the_hsm() {
    let mut cluster = Cluster::prepare(&Options {
        binary: BINARY.into(),
        nodes: 1,
        key_made_before: true,
    });
    At(&cluster, 1).run(&format!(
        "softhsm2-util --init-token --free --label other --so-pin so-pin --pin {OTHER_PIN}"
    ));
    offer_library(&mut cluster, 1);
    cluster.bring_up();
    let first = At(&cluster, 1);
    for key in KEYS {
        first.put(&path(key), &settings(key, json!({})));
        first.put(
            &format!("{}/test/sign", path(key)),
            &json!({"use_pss": true}),
        );
        set_up_engines(first, key);
        check_signatures(first, key);
    }
    check_revocation_and_requests(first);
    check_transit_versions(first);
    check_who_may(first);
    check_wrong_pins(first);

    // The wrong PINs are remembered, and keep neither the seal nor registered keys from logging in.
    assert!(cluster.terminate(1).success());
    let second = cluster.add_node();
    cluster.adopt_token_of(1);
    offer_library(&mut cluster, second);
    cluster.start_node(1);
    cluster.wait_unsealed(1);
    At(&cluster, 1).refuses(&path("rsa"), &json!({"pin": PIN}), "not accepted");
    cluster.start_node(second);
    cluster.wait_all();
    for key in ["rsa", "P521"] {
        check_signatures(At(&cluster, second), key);
    }
    assert!(
        cluster.data_dir(second).join("kms-pin-guards").exists(),
        "the follower uses its own HSM"
    );
    for node in [1, second] {
        let log = cluster.log_text(node);
        assert!(!log.contains(PIN) && !log.contains(OTHER_PIN));
    }
    cluster.assert_no_panics();
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_change_of_the_seals_pin_keeps_no_node_sealed() {
    let mut cluster = crate::multiseal::prepared(1);
    offer_library(&mut cluster, 1);
    cluster.bring_up();
    let (at, key) = (At(&cluster, 1), path("P256"));
    let sign = format!("{key}/test/sign");
    at.put(
        &key,
        &settings("P256", json!({"token_label": TOKEN_LABEL, "pin": PIN})),
    );
    at.run(&format!(
        "pkcs11-tool --module {} --token-label {TOKEN_LABEL} --change-pin --pin {PIN} --new-pin {OTHER_PIN}",
        softhsm_module().display()
    ));
    at.refuses(&sign, &json!({}), "pin-guard");
    assert!(cluster.token(1).describe_slots().contains("count low"));

    cluster.configure(1, |config| config.pin = OTHER_PIN.to_owned());
    let said = cluster.reload(1);
    assert!(said.contains("done"), "{said}");
    let at = At(&cluster, 1);
    at.refuses(&sign, &json!({}), "not accepted");
    assert!(!cluster.token(1).describe_slots().contains("count low"));
    at.put(&key, &json!({"pin": OTHER_PIN}));
    at.put(&sign, &json!({}));
}

#[test]
#[ignore = "needs SoftHSM"]
fn an_aes_key_keeps_the_limit_that_was_measured_at_registration() {
    let mut cluster = Cluster::prepare(&Options {
        binary: BINARY.into(),
        nodes: 1,
        key_made_before: true,
    });
    let chaos = Chaos::make(cluster.dir());
    cluster.configure(1, |config| {
        chaos.configure(config);
        // Only managed keys go through the faulty module.
        let module = std::mem::replace(&mut config.lib, softhsm_module());
        config.extra = library_stanza(&module);
    });
    cluster.bring_up();
    let at = At(&cluster, 1);
    let key = path("aes");
    let test = format!("{key}/test/encrypt");
    let register = || {
        at.put(
            &key,
            &settings(
                "aes",
                json!({"mechanism": "0x1087", "key_bits": 256, "any_mount": true}),
            ),
        );
        let data = cluster.client(1).get(&key).json()["data"].take();
        json!([data["max_plaintext_bytes"], data["hsm_generates_iv"]])
    };
    let plaintext = |len| json!({"plaintext": BASE64_STANDARD.encode(vec![7; len])});

    // The tag and the leading zero take 17 bytes.
    chaos.order("longer 2017");
    assert_eq!(register(), json!([2000, false]));
    at.put(&test, &json!({}));
    at.put("sys/mounts/transit", &json!({"type": "transit"}));
    at.put(
        "transit/keys/k",
        &json!({"type": "managed_key", "managed_key_name": "aes"}),
    );
    let encrypted = at.put("transit/encrypt/k", &plaintext(2000));
    let decrypted = at.put("transit/decrypt/k", &encrypted);
    assert_eq!(decrypted["plaintext"], plaintext(2000)["plaintext"]);
    // This HSM would encrypt it, and never decrypt it.
    at.refuses("transit/encrypt/k", &plaintext(2001), "at most 2000 bytes");
    let forged = json!({"ciphertext": format!("vault:v1:{}", BASE64_STANDARD.encode([12; 5000]))});
    at.refuses("transit/decrypt/k", &forged, "at most 2000 bytes");

    chaos.order("longer 1017");
    at.refuses(&test, &json!({}), "1000 bytes at most");

    chaos.order("gcm written");
    assert_eq!(register(), json!([8192, true]));
    at.put("transit/encrypt/k", &plaintext(8192));
}

fn offer_library(cluster: &mut Cluster, node: usize) {
    let stanza = library_stanza(&softhsm_module());
    cluster.configure(node, |config| config.extra = stanza);
}

fn library_stanza(module: &Path) -> String {
    format!(
        "kms_library \"pkcs11\" {{\n name = \"hsm\"\n library = \"{}\"\n}}",
        module.display()
    )
}

fn path(key: &str) -> String {
    format!("sys/managed-keys/pkcs11/{key}")
}

/// Keys on curves are on the other token.
fn settings(key: &str, changes: Value) -> Value {
    let own = if key.starts_with('P') {
        json!({"mechanism": "0x1041", "curve": key, "token_label": "other", "pin": OTHER_PIN})
    } else {
        json!({"mechanism": "0x0001", "key_bits": "2048", "token_label": TOKEN_LABEL, "pin": PIN})
    };
    let parts = [
        json!({"library": "hsm", "key_label": key, "allow_generate_key": "true"}),
        own,
        changes,
    ];
    parts
        .iter()
        .flat_map(|part| part.as_object().unwrap().clone())
        .collect()
}

fn set_up_engines(at: At<'_>, key: &str) {
    for engine in ["pki", "ssh", "transit"] {
        let (path, allowed) = (
            format!("-path={key}-{engine}"),
            format!("-allowed-managed-keys={key}"),
        );
        let _ =
            at.0.strongroom(1, &["secrets", "enable", &path, &allowed, engine])
                .ok();
    }
    let root = at.put(
        &format!("{key}-pki/root/generate/kms"),
        &json!({"managed_key_name": key, "common_name": "root", "ttl": "9h"}),
    );
    at.file(&format!("{key}.crt"), text(&root["certificate"]));
    at.put(
        &format!("{key}-pki/roles/r"),
        &json!({"allow_any_name": true, "key_type": "ec", "ttl": "1h", "use_pss": true}),
    );
    let shown = at.0.client(1).get(&path(key)).json()["data"].take();
    assert_eq!(shown["pin"], "redacted");
    at.put(
        &format!("{key}-ssh/config/ca"),
        &json!({"managed_key_id": shown["UUID"]}),
    );
    at.put(&format!("{key}-ssh/roles/r"), &json!({"key_type": "ca", "allow_user_certificates": true, "default_user": "me", "allowed_users": "me"}));
    let made = at.put(
        &format!("{key}-transit/keys/k"),
        &json!({"type": "managed_key", "managed_key_name": key}),
    );
    assert_eq!(made["type"], "managed_key");
    at.run(&format!(
        "openssl x509 -in {key}.crt -noout -pubkey -out {key}.pem"
    ));
}

fn check_signatures(at: At<'_>, key: &str) {
    let leaf = at.put(
        &format!("{key}-pki/issue/r"),
        &json!({"common_name": "a.test"}),
    );
    at.file("leaf.crt", text(&leaf["certificate"]));
    at.run(&format!(
        "openssl verify -check_ss_sig -CAfile {key}.crt leaf.crt"
    ));

    let issued = at.put(
        &format!("{key}-ssh/issue/r"),
        &json!({"key_type": "ed25519"}),
    );
    at.file("user-cert.pub", text(&issued["signed_key"]));
    at.file(
        "ca.pub",
        at.run(&format!("ssh-keygen -i -m PKCS8 -f {key}.pem")),
    );
    let fingerprint = at.run("ssh-keygen -l -f ca.pub");
    // It reads no certificate whose signature is wrong.
    assert!(
        at.run("ssh-keygen -L -f user-cert.pub")
            .contains(fingerprint.split(' ').nth(1).unwrap())
    );

    at.file("message", "abc");
    for bits in [256, 384, 512] {
        let signed = at.put(
            &format!("{key}-transit/sign/k/sha2-{bits}"),
            &json!({"input": "YWJj", "signature_algorithm": "pkcs1v15", "key_version": 1}),
        );
        let signature = text(&signed["signature"])
            .strip_prefix("vault:v1:")
            .unwrap();
        at.file("signature", BASE64_STANDARD.decode(signature).unwrap());
        at.run(&format!(
            "openssl dgst -sha{bits} -verify {key}.pem -signature signature message"
        ));
    }
    let mut ask = json!({"input": "YWJj", "marshaling_algorithm": "jws"});
    ask["signature"] = at.put(&format!("{key}-transit/sign/k"), &ask)["signature"].take();
    assert_eq!(
        at.put(&format!("{key}-transit/verify/k"), &ask)["valid"],
        true
    );
}

fn check_revocation_and_requests(at: At<'_>) {
    let leaf = at.put("P256-pki/issue/r", &json!({"common_name": "a.test"}));
    at.file("leaf.crt", text(&leaf["certificate"]));
    let anybody = at.0.anonymous(1);
    at.file("crl.pem", anybody.get("P256-pki/crl/pem").expect(200).body);
    at.run("openssl verify -crl_check -CRLfile crl.pem -CAfile P256.crt leaf.crt");
    let url = at.0.url(1);
    let status = at.run(&format!(
        "openssl ocsp -CAfile P256.crt -issuer P256.crt -cert leaf.crt -url {url}/v1/P256-pki/ocsp"
    ));
    assert!(status.contains("leaf.crt: good"), "{status}");

    let ask = json!({"managed_key_name": "P256", "common_name": "next"});
    at.file(
        "next.csr",
        text(&at.put("P256-pki/intermediate/generate/kms", &ask)["csr"]),
    );
    at.run("openssl req -verify -noout -in next.csr");
    let key = at.put("P256-pki/keys/generate/kms", &ask);
    assert_eq!(key["key_type"], "ec");
    let read = format!("P256-pki/key/{}", text(&key["key_id"]));
    let key = at.0.client(at.1).get(&read).json()["data"].take();
    assert_eq!(key["managed_key_name"], "P256");
    at.refuses(
        "P256-pki/root/generate/exported",
        &ask,
        "require the type kms",
    );
}

fn check_transit_versions(at: At<'_>) {
    at.refuses(
        "rsa-transit/encrypt/k",
        &json!({"plaintext": "YWJj"}),
        "only signs",
    );
    at.refuses(
        "rsa-transit/hmac/k",
        &json!({"input": "YWJj"}),
        "only signs",
    );
    at.refuses(
        "rsa-transit/keys/k/config",
        &json!({"auto_rotate_period": "1h"}),
        "are not supported for the type managed_key",
    );
    at.refuses("rsa-transit/keys/k/rotate", &json!({}), "must be set");
    // A key that was there before.
    let module = softhsm_module();
    let tool = format!(
        "pkcs11-tool --module {} --token-label other --login --pin {OTHER_PIN}",
        module.display()
    );
    let make = format!("{tool} --keypairgen --key-type rsa:2048 --label next --id 07");
    at.run(&make);
    let existing = json!({"allow_generate_key": false, "key_id": "0x07", "token_label": "other", "pin": OTHER_PIN});
    at.put(&path("next"), &settings("next", existing.clone()));
    at.refuses(&path("rsa"), &settings("next", existing), "a different key");
    let next = json!({"managed_key_name": "next"});
    at.refuses("rsa-transit/keys/k/rotate", &next, "allowed_managed_keys");
    at.put(&path("next"), &json!({"any_mount": true}));
    assert_eq!(
        at.put("rsa-transit/keys/k/rotate", &next)["latest_version"],
        2
    );
    let batch = at.put(
        "rsa-transit/sign/k",
        &json!({"batch_input": [{"input": "!"}, {"input": "YWJj"}]}),
    );
    assert!(batch["batch_results"][0]["error"].is_string());
    assert_eq!(batch["batch_results"][1]["key_version"], 2);

    // Halves that do not belong together: as if a node's HSM had another key under the label.
    for (id, half) in [("08", "privkey"), ("09", "pubkey")] {
        at.run(&format!(
            "{tool} --keypairgen --key-type EC:prime256v1 --label mixed --id {id}"
        ));
        at.run(&format!("{tool} --delete-object --type {half} --id {id}"));
    }
    at.put(
        &path("mixed"),
        &settings("P256", json!({"key_label": "mixed"})),
    );
    at.refuses(&path("mixed/test/sign"), &json!({}), "does not verify");
}

fn check_who_may(at: At<'_>) {
    for label in [KEY_LABEL.to_owned(), format!("{KEY_LABEL}-2-hmac")] {
        at.refuses(
            &path("x"),
            &settings(&label, json!({})),
            "reserved for the seal",
        );
    }
    at.refuses(
        &path("x"),
        &settings("x", json!({"library": softhsm_module()})),
        "no kms_library",
    );
    at.refuses(&path("rsa"), &json!({"key_label": "x"}), "pin is required");

    let client = at.0.client(1);
    let allow = |keys: &str| {
        for engine in ["pki", "ssh", "transit"] {
            at.put(
                &format!("sys/mounts/P384-{engine}/tune"),
                &json!({"allowed_managed_keys": keys}),
            );
        }
    };
    assert_eq!(client.delete(&path("P384")).status, 400);
    allow("rsa");
    at.refuses(
        "P384-pki/issue/r",
        &json!({"common_name": "a.test"}),
        "allowed_managed_keys",
    );
    assert_eq!(client.delete(&path("P384")).status, 204);
    assert_eq!(
        client.list("sys/managed-keys/pkcs11"),
        ["P256", "P521", "mixed", "next", "rsa"]
    );
    at.put(&path("P384"), &settings("P384", json!({})));
    allow("P384");
    check_signatures(at, "P384");

    at.put("sys/namespaces/team", &json!({}));
    at.put(
        "team/sys/mounts/pki",
        &json!({"type": "pki", "config": {"allowed_managed_keys": ["next"]}}),
    );
    at.refuses(
        "team/pki/keys/generate/kms",
        &json!({"managed_key_name": "next"}),
        "root namespace only",
    );
    at.refuses(
        &format!("team/{}", path("x")),
        &settings("x", json!({})),
        "namespace",
    );
}

fn check_wrong_pins(at: At<'_>) {
    let was_counted = || at.0.token(1).describe_slots().contains("count low");
    let wrong = json!({"pin": "wrong-pin"});
    at.refuses(&path("rsa"), &wrong, "not accepted");
    assert!(!was_counted(), "the seal's token never sees a wrong PIN");
    at.refuses(&path("rsa"), &json!({"pin": PIN}), "not accepted");
    at.refuses(&path("P256"), &wrong, "not accepted");
    assert!(!was_counted(), "no further PIN is tried");
    let config = format!("-config={}", at.0.config_file(1).display());
    let _ =
        at.0.strongroom(
            1,
            &[
                "operator",
                "seal-reset-pin-guard",
                &config,
                "-kms-library=hsm",
            ],
        )
        .ok();
    at.refuses(&path("P256"), &wrong, "not accepted");
    assert!(was_counted());
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

/// One node of the cluster.
#[derive(Clone, Copy)]
struct At<'a>(&'a Cluster, usize);

impl At<'_> {
    /// SoftHSM loses sight of a token while another process logs in.
    fn ask(self, path: &str, body: &Value) -> Response {
        let client = self.0.client(self.1).with_timeout(Duration::from_secs(60));
        wait_for(path, Duration::from_secs(60), || {
            Some(client.put(path, body)).filter(|answer| answer.status != 503)
        })
    }

    fn put(self, path: &str, body: &Value) -> Value {
        let answer = self.ask(path, body);
        match answer.status {
            200 => answer.json()["data"].take(),
            204 => Value::Null,
            status => panic!("{path}: {status} {}", answer.text()),
        }
    }

    fn refuses(self, path: &str, body: &Value, why: &str) {
        let answer = self.ask(path, body);
        assert!(
            answer.status == 400 && answer.text().contains(why),
            "{path}: {} {}",
            answer.status,
            answer.text()
        );
    }

    fn file(self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.0.dir().join(name), content).unwrap();
    }

    fn run(self, line: &str) -> String {
        let mut words = line.split(' ');
        let output = Command::new(words.next().unwrap())
            .args(words)
            .current_dir(self.0.dir())
            .env("SOFTHSM2_CONF", self.0.token(self.1).conf())
            .output()
            .unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }
}
