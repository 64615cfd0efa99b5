//! The cloud seals, against loopback mocks. `node/tests/peers/test_awskms.py` uses moto.

use std::time::Duration;

use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD},
};
use serde_json::json;
use strongroom_jepsen_tests::{
    Cluster, Output,
    cloud_kms::{CloudKms, Fault, Service},
    cluster::{read, write},
    machine::wait_for,
};

use crate::{multiseal::prepared, seal_keys::wait_key, seals::wait_fully_wrapped};

const TIMEOUT: Duration = Duration::from_secs(60);
const KEY: &str = "seal";

/// A mock with one key, from which the nodes get their credentials.
fn attach(cluster: &mut Cluster, service: Service) -> CloudKms {
    let kms = CloudKms::start(service);
    kms.state().rotate(KEY);
    for node in 1..=cluster.len() {
        cluster.configure(node, |config| config.environment.push(kms.variable()));
    }
    kms
}

fn configure(cluster: &mut Cluster, seal: &str) {
    for node in 1..=cluster.len() {
        cluster.configure(node, |config| config.seal = Some(seal.to_owned()));
    }
}

fn reload(cluster: &mut Cluster, seal: &str) {
    configure(cluster, seal);
    for node in 1..=cluster.len() {
        let logged = cluster.reload(node);
        assert!(logged.contains("done"), "{logged}");
    }
}

fn restart(cluster: &mut Cluster) {
    (1..=cluster.len()).for_each(|node| cluster.kill9(node));
    cluster.start_all();
}

fn write_secret(cluster: &Cluster) {
    cluster.mount_kv("kv", true);
    write(&cluster.client(1), "kv/a", "secret");
}

fn assert_readable(cluster: &mut Cluster) {
    cluster.wait_all();
    for node in 1..=cluster.len() {
        assert_eq!(
            read(&cluster.client(node), "kv/a").as_deref(),
            Some("secret")
        );
    }
}

fn with_cloud_seal(service: Service, nodes: usize) -> (Cluster, CloudKms) {
    let mut cluster = prepared(nodes);
    let kms = attach(&mut cluster, service);
    configure(&mut cluster, &kms.stanza(KEY, ""));
    cluster.bring_up();
    write_secret(&cluster);
    (cluster, kms)
}

fn snapshot(cluster: &Cluster, action: &str) -> Output {
    let file = cluster.dir().join("saved.snap").display().to_string();
    cluster.strongroom(
        cluster.leader(),
        &["operator", "raft", "snapshot", action, &file],
    )
}

fn migrate(cluster: &Cluster) {
    for key in cluster.recovery_keys().iter().take(2) {
        let share = json!({ "key": key, "migrate": true });
        let _ = cluster.anonymous(1).put("sys/unseal", &share).expect(200);
    }
}

fn wait_waiting(cluster: &Cluster, text: &str) {
    wait_for(text, TIMEOUT, || {
        let rewrap = cluster.client(1).get("sys/sealwrap/rewrap").text();
        rewrap.contains(text).then_some(())
    });
}

fn faults_pass(service: Service) {
    let mut cluster = prepared(1);
    let kms = attach(&mut cluster, service);
    configure(&mut cluster, &kms.stanza(KEY, ""));
    cluster.start_node(1);
    let init = json!({ "recovery_shares": 1, "recovery_threshold": 1 });
    // The mock's errors quote the request, and so the key.
    kms.state().fault = Some(Fault::Throttled);
    let failed = cluster.anonymous(1).put("sys/init", &init);
    assert!(
        failed.status >= 500 && failed.text().contains("throttled"),
        "{}",
        failed.text()
    );
    assert!(!failed.text().to_ascii_lowercase().contains("plaintext"));
    assert_eq!(kms.state().requests, 4, "one attempt and three retries");

    // Initialization does not try again by itself, so the request must outlast these.
    kms.state().fault = None;
    kms.state().next_faults = vec![
        Fault::Corrupted,
        Fault::Unavailable,
        Fault::Expired,
        Fault::Throttled,
    ];
    cluster.init();
    cluster.wait_all();
    assert_eq!(kms.state().next_faults, []);
    assert_eq!(cluster.seal_status(1)["type"], service.seal_type());
    write_secret(&cluster);

    kms.state().fault = Some(Fault::Unavailable);
    write(&cluster.client(1), "kv/b", "written during the outage");
    restart(&mut cluster);
    let warning = cluster.wait_warning(1, "the service is unavailable");
    assert!(warning.contains(&service.label(KEY, 1)), "{warning}");
    kms.state().fault = Some(Fault::Denied);
    cluster.wait_warning(1, "access is denied");
    if service == Service::Google {
        kms.state().fault = Some(Fault::Corrupted);
        cluster.wait_warning(1, "CRC32C");
    }
    kms.state().set_enabled(KEY, 1, false);
    kms.state().fault = None;
    cluster.wait_warning(1, "is disabled");
    assert_eq!(cluster.seal_status(1)["sealed"], true);
    kms.state().set_enabled(KEY, 1, true);
    assert_readable(&mut cluster);

    let log = cluster.log_text(1);
    let plaintexts = kms.state().plaintexts();
    for key in plaintexts {
        assert!(
            !log.contains(&STANDARD_NO_PAD.encode(&key))
                && !log.contains(&URL_SAFE_NO_PAD.encode(&key))
        );
    }
    assert!(!log.contains("hunter2"));
    cluster.assert_no_panics();
}

fn keys_change(service: Service) {
    let (mut cluster, kms) = with_cloud_seal(service, 1);
    let (first, second) = (service.label(KEY, 1), service.label(KEY, 2));
    let _ = snapshot(&cluster, "save").ok();
    let inspected = snapshot(&cluster, "inspect").ok().all();
    assert!(
        inspected.contains(&first) && inspected.contains(service.seal_type()),
        "{inspected}"
    );

    // A new version, or a repointed alias, changes nothing by itself.
    kms.state().rotate(KEY);
    restart(&mut cluster);
    assert_readable(&mut cluster);
    wait_key(&cluster, 1, &first, "active", &["active"]);

    let _ = cluster.strongroom(1, &["operator", "seal", "rotate"]).ok();
    wait_fully_wrapped(&cluster, 2);
    wait_key(&cluster, 1, &second, "active", &["active"]);
    let retired = wait_key(&cluster, 1, &first, "decrypt-only", &[]);
    assert_eq!(retired["type"], service.seal_type());
    kms.state().set_enabled(KEY, 1, false);
    restart(&mut cluster);
    assert_readable(&mut cluster);

    // Another key in the same stanza, which does not exist at first.
    configure(&mut cluster, &kms.stanza("other", ""));
    restart(&mut cluster);
    assert_readable(&mut cluster);
    wait_waiting(&cluster, "the key was not found");
    wait_key(&cluster, 1, &second, "active", &["active"]);
    kms.state().rotate("other");
    wait_key(
        &cluster,
        1,
        &service.label("other", 1),
        "active",
        &["active"],
    );
    wait_key(&cluster, 1, &second, "decrypt-only", &[]);
    kms.state().set_enabled(KEY, 2, false);
    restart(&mut cluster);
    assert_readable(&mut cluster);

    // The snapshot needs the version of its time.
    let refused = snapshot(&cluster, "restore").expect(2).all();
    assert!(
        refused.contains(&first) && refused.contains("disabled"),
        "{refused}"
    );
    kms.state().set_enabled(KEY, 1, true);
    let _ = snapshot(&cluster, "restore").ok();
    assert_readable(&mut cluster);
    cluster.assert_no_panics();
}

#[test]
#[ignore = "needs SoftHSM"]
fn aws_faults_pass() {
    faults_pass(Service::Aws);
}

#[test]
#[ignore = "needs SoftHSM"]
fn google_faults_pass() {
    faults_pass(Service::Google);
}

#[test]
#[ignore = "needs SoftHSM"]
fn azure_faults_pass() {
    faults_pass(Service::Azure);
}

#[test]
#[ignore = "needs SoftHSM"]
fn aws_keys_change() {
    keys_change(Service::Aws);
}

#[test]
#[ignore = "needs SoftHSM"]
fn google_keys_change() {
    keys_change(Service::Google);
}

#[test]
#[ignore = "needs SoftHSM"]
fn azure_keys_change() {
    keys_change(Service::Azure);
}

#[test]
#[ignore = "needs SoftHSM"]
fn an_aws_key_is_the_same_by_alias_id_and_arn() {
    let (mut cluster, kms) = with_cloud_seal(Service::Aws, 2);
    let arn = Service::Aws.label(KEY, 1);
    let by = |name: &str| kms.stanza(KEY, "").replace("alias/seal", name);
    let alias_arn = arn.replace("key/seal-1", "alias/seal");
    cluster.configure(2, |config| config.seal = Some(by(&alias_arn)));
    assert!(cluster.reload(2).contains("done"));
    wait_key(&cluster, 1, &arn, "active", &["active"]);
    for name in ["seal-1", &arn, "alias/seal"] {
        reload(&mut cluster, &by(name));
        wait_for("the arn to be the only key", TIMEOUT, || {
            let keys = cluster.client(1).get("sys/sealwrap/keys").json()["data"]["keys"].take();
            (keys.as_array()?.len() == 1).then_some(())
        });
        wait_fully_wrapped(&cluster, 1);
        wait_key(&cluster, 1, &arn, "active", &["active"]);
    }

    // An alias that one node names may point at a retired key.
    kms.state().rotate(KEY);
    reload(&mut cluster, &by("seal-2"));
    wait_key(&cluster, 1, &arn, "decrypt-only", &[]);
    cluster.configure(2, |config| config.seal = Some(by("alias/unknown")));
    assert!(cluster.reload(2).contains("done"));
    wait_key(&cluster, 1, &arn, "decrypt-only", &["node_configuration"]);
    cluster.assert_no_panics();
}

#[test]
#[ignore = "needs SoftHSM"]
fn an_hsm_and_a_cloud_seal_each_suffice() {
    let mut cluster = prepared(2);
    let kms = attach(&mut cluster, Service::Azure);
    cluster.bring_up();
    write_secret(&cluster);
    let mut hsm = String::new();
    cluster.configure(1, |config| hsm = config.hsm_seal("priority = 1"));
    let cloud = kms.stanza(KEY, "priority = 2");
    reload(
        &mut cluster,
        &format!("enable_multiseal = true\n{hsm}\n{cloud}"),
    );
    wait_fully_wrapped(&cluster, 2);

    kms.state().fault = Some(Fault::Unavailable);
    restart(&mut cluster);
    assert_readable(&mut cluster);
    cluster.wait_warning(1, "the seal `azurekeyvault` is unavailable");
    write(&cluster.client(1), "kv/partial", "partial");
    kms.state().fault = None;
    wait_fully_wrapped(&cluster, 2);

    cluster.terminate_all();
    for node in 1..=2 {
        cluster.token(node).take_away();
    }
    (1..=2).for_each(|node| cluster.start_node(node));
    assert_readable(&mut cluster);
    assert_eq!(
        read(&cluster.client(2), "kv/partial").as_deref(),
        Some("partial")
    );
    cluster.assert_no_panics();
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_cluster_migrates_to_a_cloud_seal_only_at_level_two_and_back() {
    let mut cluster = prepared(1);
    let kms = attach(&mut cluster, Service::Google);
    let (mut hsm, mut old_hsm) = (String::new(), String::new());
    cluster.configure(1, |config| {
        (hsm, old_hsm) = (
            config.hsm_seal("priority = 1"),
            config.hsm_seal("disabled = true"),
        );
    });
    let cloud = kms.stanza(KEY, "priority = 2");
    let init = json!({ "recovery_shares": 3, "recovery_threshold": 2, "feature_level": 1 });
    configure(&mut cluster, &cloud);
    cluster.start_node(1);
    let refused = cluster.anonymous(1).put("sys/init", &init).expect(400);
    assert!(refused.text().contains("needs feature level 2"));
    configure(&mut cluster, &hsm);
    restart(&mut cluster);
    let initialized = cluster.anonymous(1).put("sys/init", &init).expect(200);
    cluster.keep_init(&initialized.json());
    cluster.wait_all();
    write_secret(&cluster);

    reload(
        &mut cluster,
        &format!("enable_multiseal = true\n{hsm}\n{cloud}"),
    );
    wait_waiting(&cluster, "needs feature level 2");
    reload(&mut cluster, &format!("{old_hsm}\n{cloud}"));
    let share = json!({ "key": cluster.recovery_keys()[0], "migrate": true });
    let refused = cluster.anonymous(1).put("sys/unseal", &share).expect(400);
    assert!(refused.text().contains("needs feature level 2"));
    assert_eq!(kms.state().requests, 0);

    let _ = cluster
        .strongroom(1, &["operator", "upgrade", "finalize"])
        .ok();
    migrate(&cluster);
    wait_fully_wrapped(&cluster, 2);
    configure(&mut cluster, &cloud);
    restart(&mut cluster);
    assert_readable(&mut cluster);

    reload(
        &mut cluster,
        &format!("{hsm}\n{}", kms.stanza(KEY, "disabled = true")),
    );
    migrate(&cluster);
    wait_fully_wrapped(&cluster, 3);
    let label = Service::Google.label(KEY, 1);
    wait_key(&cluster, 1, &label, "decrypt-only", &["still_configured"]);
    kms.state().set_enabled(KEY, 1, false);
    configure(&mut cluster, &hsm);
    restart(&mut cluster);
    assert_readable(&mut cluster);
    wait_key(&cluster, 1, &label, "decrypt-only", &[]);
    cluster.assert_no_panics();
}
