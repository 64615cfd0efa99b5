//! `operator seal report` on real HSMs: key attributes, several seals, and exit codes.

use std::time::Duration;

use serde_json::{Value, json};
use strongroom_jepsen_tests::{
    Cluster, Options,
    cluster::{NodeConfig, write},
    hsm::{KEY_LABEL, Token},
    machine::wait_for,
};

use crate::{BINARY, multiseal::second_hsm, seals::wait_fully_wrapped};

const TIMEOUT: Duration = Duration::from_secs(60);
const COMMAND: [&str; 3] = ["operator", "seal", "report"];

fn report(cluster: &Cluster, code: i32) -> Value {
    let command = [&COMMAND[..], &["-format=json", "-page-size=3"]].concat();
    cluster.strongroom(1, &command).expect(code).json()
}

fn report_with(cluster: &Cluster, flag: &str, code: i32) -> Value {
    let command = [&COMMAND[..], &["-format=json", "-page-size=3", flag]].concat();
    cluster.strongroom(1, &command).expect(code).json()
}

fn find<'v>(report: &'v Value, list: &str, field: &str, value: &str) -> &'v Value {
    let mut all = report[list].as_array().unwrap().iter();
    all.find(|one| one[field] == value)
        .unwrap_or_else(|| panic!("no {value} in {report}"))
}

fn restart(cluster: &mut Cluster, seal: impl Fn(&NodeConfig) -> String) {
    assert!(cluster.terminate(1).success());
    cluster.configure(1, |config| config.seal = Some(seal(config)));
    cluster.start_node(1);
    cluster.wait_all();
}

#[test]
#[ignore = "needs SoftHSM"]
fn the_report_shows_each_seal_and_a_value_that_one_has_not_wrapped() {
    let mut cluster = Cluster::initialized(1, BINARY);
    cluster.mount_kv("kv", true);
    for at in 0..5 {
        write(&cluster.client(1), &format!("kv/hidden-name-{at}"), "v");
    }
    let healthy = report(&cluster, 0);
    assert_eq!(healthy["complete"], true);
    let key = json!([{ "seal": "pkcs11", "label": KEY_LABEL, "version": 1 }]);
    for class in ["root_key", "recovery_key", "cluster_ca", "root_tokens"] {
        let parameter = find(&healthy, "parameters", "class", class);
        assert_eq!(parameter["layer"], "direct");
        assert_eq!(parameter["keys"], key);
    }
    let secrets = &find(&healthy, "mounts", "path", "kv/")["groups"][0];
    assert_eq!((&secrets["values"], &secrets["keys"]), (&json!(5), &key));
    let protected = json!({ "sensitive": true, "always_sensitive": true, "extractable": false, "never_extractable": true, "local": true });
    assert_eq!(healthy["keys"][0]["attributes"], protected);
    let table = cluster.strongroom(1, &COMMAND).ok().all();
    assert!(table.contains("No findings") && !table.contains("hidden-name"));

    let direct = json!({ "type": "kv", "seal_wrap": true, "seal_wrap_mode": "direct" });
    let _ = cluster.client(1).put("sys/mounts/d", &direct).expect(204);
    write(&cluster.client(1), "d/large", &"v".repeat(20_000));
    let with_direct = report(&cluster, 0);
    let secrets = &find(&with_direct, "mounts", "path", "d/")["groups"][0];
    assert!(secrets["layer"] == "direct" && secrets["mechanism"] == "CKM_AES_GCM");

    // With several seals, each library is in a helper process.
    let (second, stanza) = second_hsm(&mut cluster);
    restart(&mut cluster, |config| {
        let first = config.hsm_seal("priority = 1");
        format!("enable_multiseal = true\n{first}\n{stanza}")
    });
    wait_for("the second seal", TIMEOUT, || {
        let keys = wait_fully_wrapped(&cluster, 2)["seal_keys"].take();
        keys.to_string().contains("second").then_some(())
    });
    let both = report(&cluster, 0);
    assert_eq!(
        find(&both, "keys", "seal", "second")["attributes"],
        protected
    );

    let verified = report_with(&cluster, "-verify", 0);
    assert!(verified["verification"]["verified"].as_u64().unwrap() >= 10);

    second.iter().for_each(Token::take_away);
    wait_for("a value that one seal has not wrapped", TIMEOUT, || {
        write(&cluster.client(1), "kv/partial", "v");
        (cluster.strongroom(1, &COMMAND).code == 3).then_some(())
    });
    let partial = report(&cluster, 3);
    let message = "secrets: not wrapped by the seal `second`";
    let finding =
        json!({ "code": "missing_seal", "subject": "kv/", "values": 1, "message": message });
    assert_eq!(partial["findings"], json!([finding]));
    assert!(find(&partial, "keys", "seal", "second")["attributes"]["local"].is_null());
    let verify = [&COMMAND[..], &["-verify"]].concat();
    let _ = cluster.strongroom(1, &verify).expect(2);
    second.iter().for_each(Token::give_back);
    wait_fully_wrapped(&cluster, 2);
    report(&cluster, 0);
}

#[test]
#[ignore = "needs SoftHSM"]
fn every_node_is_asked_and_one_that_is_down_meets_no_requirement() {
    let mut cluster = Cluster::initialized(3, BINARY);
    let proved = report_with(&cluster, "-require=aes-256,non-extractable", 0);
    assert_eq!(proved["cluster_id"], cluster.seal_status(1)["cluster_id"]);
    for number in 1..=3 {
        let node = find(&proved, "nodes", "node_id", cluster.name(number));
        assert_eq!(node["version"], proved["version"]);
        let seal = &node["seals"][0];
        assert_eq!(seal["token"]["model"], "SoftHSM v2");
        assert_eq!(seal["keys"][0]["location"], "software-token");
        for prefix in ["", "recorded_"] {
            assert_eq!(seal["keys"][0][format!("{prefix}iv_source")], "server");
            assert_eq!(seal["keys"][0][format!("{prefix}max_input_bytes")], 8192);
        }
    }
    let software = report_with(&cluster, "-require=hsm", 3);
    assert_eq!(software["findings"], json!([]));
    let mistyped = [&COMMAND[..], &["-require=aes-257"]].concat();
    let _ = cluster.strongroom(1, &mistyped).expect(1);

    let stopped = if cluster.leader() == 3 { 2 } else { 3 };
    cluster.kill9(stopped);
    let unproved = report_with(&cluster, "-require=aes-256", 3);
    assert_eq!(unproved["requirements"][0]["met"], false);
    let node = find(&unproved, "nodes", "node_id", cluster.name(stopped));
    assert!(node["error"].is_string() && node["version"].is_null());
}

pub(crate) fn stored_responses_have_the_layer_of_their_mount_and_are_counted(
    cluster: &mut Cluster,
) {
    let client = cluster.client(1);
    let mount = json!({ "type": "totp", "seal_wrap_mode": "direct-uncached" });
    let _ = client.put("sys/mounts/totp", &mount).expect(204);
    let key = json!({ "generate": true, "issuer": "a", "account_name": "b" });
    for name in 0..4 {
        let _ = client.put(&format!("totp/keys/{name}"), &key).expect(200);
    }
    let read = ["read", "-wrap-ttl=1h", "-format=json", "totp/code/0"];
    let wrapped = cluster.strongroom(1, &read).ok().json();

    let report = report(cluster, 0);
    let mode = &find(&report, "mounts", "path", "totp/")["seal_wrap_mode"];
    assert_eq!(mode, "direct-uncached");
    let group = &find(&report, "mounts", "path", "cubbyhole/")["groups"][0];
    let counted = json!([group["contents"], group["layer"], group["values"]]);
    assert_eq!(counted, json!(["wrapped responses", "direct", 1]));
    let mut parameters = report["parameters"].as_array().unwrap().iter();
    let replays =
        parameters.find(|it| it["class"] == "request_responses" && it["layer"] == "direct");
    assert_eq!(replays.unwrap()["values"], 5);

    let token = json!({ "token": wrapped["wrap_info"]["token"] });
    let _ = client.put("sys/wrapping/unwrap", &token).expect(200);
}

/// One node, initialized with this seal. An HSM generates its own keys.
fn with_seal(seal: impl Fn(&NodeConfig) -> String) -> Cluster {
    let mut cluster = Cluster::prepare(&Options {
        binary: BINARY.into(),
        nodes: 1,
        key_made_before: false,
    });
    cluster.configure(1, |config| config.seal = Some(seal(config)));
    cluster.start_node(1);
    cluster.init();
    cluster
}

#[test]
#[ignore = "needs SoftHSM"]
fn an_rsa_key_wraps_data_keys_and_is_listed_with_its_hmac_key() {
    let oaep = "mechanism = \"0x0009\"\n  rsa_oaep_hash = \"sha1\"";
    let mut cluster = with_seal(|config| config.hsm_seal(oaep));
    cluster.wait_all();
    let report = report(&cluster, 0);
    for class in ["root_key", "root_tokens"] {
        let parameter = find(&report, "parameters", "class", class);
        assert_eq!(parameter["layer"], "envelope");
    }
    for usage in ["encryption", "hmac"] {
        let key = find(&report, "keys", "usage", usage);
        assert_eq!(key["attributes"]["never_extractable"], true);
    }
    assert!(report["notes"].to_string().contains("RSA key"));
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_seal_without_an_hsm_is_said_to_be_in_memory() {
    let mut cluster = with_seal(|_| String::new());
    // Sealed: an error, which is not the exit code of a finding.
    let _ = cluster.strongroom(1, &COMMAND).expect(2);
    cluster.unseal(1);
    cluster.wait_all();
    let report = report(&cluster, 0);
    let key = find(&report, "keys", "type", "shamir");
    assert!(key["in_hsm"] == false && key["attributes"].is_null());
    let root_key = find(&report, "parameters", "class", "root_key");
    assert_eq!(root_key["mechanism"], "AES-256-GCM in memory");
    let table = cluster.strongroom(1, &COMMAND).ok().all();
    assert!(table.contains("node memory") && table.contains("has no HSM"));
}
