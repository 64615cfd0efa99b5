//! Raises each condition of a node, and finds the same verdict in its status, in the check, in the
//! metrics and in the console.

use std::{fs, os::unix::fs::symlink, time::Duration};

use serde_json::{Value, json};
use strongroom_core::ports::ConditionKind::{self, *};
use strongroom_jepsen_tests::{Cluster, Options, cli, config::NodeConfig, machine::wait_for};

use crate::{BINARY, integrity, top_level_settings::declare};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Enables the console, and the metrics without a token.
pub(crate) fn observe(config: &mut NodeConfig) {
    config.listener_extra = "telemetry { unauthenticated_metrics_access = true }".to_owned();
    let variable = ("VAULT_UI".to_owned(), "true".to_owned());
    config.environment.push(variable);
}

pub(crate) fn prepare(nodes: usize) -> Cluster {
    let mut cluster = Cluster::prepare(&Options {
        binary: BINARY.into(),
        nodes,
        key_made_before: true,
    });
    (1..=nodes).for_each(|node| cluster.configure(node, observe));
    cluster
}

fn restart(cluster: &mut Cluster, node: usize, change: impl FnOnce(&mut NodeConfig)) {
    cluster.kill9(node);
    cluster.configure(node, change);
    cluster.start_node(node);
}

/// An operator with a console session, whose token needs no HSM.
pub(crate) struct Operator {
    token: String,
    cookie: String,
    /// The node that runs the check and the console.
    via: usize,
}

impl Operator {
    pub(crate) fn log_in(cluster: &Cluster, via: usize) -> Self {
        Self::log_in_with(cluster, via, cluster.root_token().unwrap())
    }

    fn log_in_with(cluster: &Cluster, via: usize, root_token: &str) -> Self {
        let root = cluster.anonymous(via).with_token(root_token);
        let rules = r#"path "*" { capabilities = ["create", "read", "update", "list", "sudo"] }"#;
        let policy = json!({ "policy": rules });
        let _ = root.put("sys/policies/acl/all", &policy).expect(204);
        let created = root.put("auth/token/create-orphan", &json!({ "policies": ["all"] }));
        let token = created.expect(200).json()["auth"]["client_token"].take();
        let token = token.as_str().unwrap().to_owned();

        let browser = cluster.anonymous(via);
        let browser = browser.with_header("Sec-Fetch-Site", "same-origin");
        let form = format!("way=token&token={token}");
        let response = browser.request_bytes("POST", b"/ui/login", form.as_bytes());
        let response = response.unwrap();
        let cookies = response.headers.iter().filter(|it| it.0 == "set-cookie");
        let cookies: Vec<_> = cookies.filter_map(|it| it.1.split(';').next()).collect();
        assert!(!cookies.is_empty(), "{}", response.text());
        let cookie = cookies.join("; ");
        Self { token, cookie, via }
    }

    /// The findings of the check, or `None` if it fails.
    pub(crate) fn findings(&self, cluster: &Cluster) -> Option<Vec<Value>> {
        let client = cluster.anonymous(self.via).with_token(&self.token);
        let report = client.request("GET", "/v1/sys/check", None).ok()?.json();
        report["data"]["findings"].as_array().cloned()
    }

    fn health_page(&self, cluster: &Cluster) -> String {
        let browser = cluster.anonymous(self.via);
        let browser = browser.with_header("Cookie", &self.cookie);
        let page = browser.request_bytes("GET", b"/ui/cluster", b"");
        page.map_or_else(|error| error.to_string(), |page| page.text())
            .replace("&quot;", "\"")
    }

    /// Waits until all four places report that `node` has the condition.
    pub(crate) fn assert_verdict(&self, cluster: &Cluster, node: usize, kind: ConditionKind) {
        let what = |place: &str| format!("{} of node {node} in the {place}", kind.name());
        let condition = wait_for(&what("status"), TIMEOUT, || {
            let status = cluster.seal_status(node);
            let found = find(&status, kind)?;
            let is_warned = status["warnings"].as_array()?.contains(&found["message"]);
            (is_warned && gauge(cluster, node, kind) == "1").then(|| found.clone())
        });
        assert_eq!(condition["severity"], kind.severity().name());
        assert!(condition.get("detail").is_none(), "{condition}");
        // What follows can be a cause or a count that changes.
        let message = condition["message"].as_str().unwrap();
        let message = message
            .split(|c: char| ":;".contains(c) || c.is_ascii_digit())
            .next()
            .unwrap();

        let (rule, page_text) = expectation(kind);
        wait_for(&what("check"), TIMEOUT, || {
            let Some(findings) = self.findings(cluster) else {
                return matches!(kind, NoLeader | Fenced).then_some(());
            };
            let is_about_it = |finding: &Value| {
                let subject = finding["subject"].as_str().unwrap();
                finding["id"] == rule
                    && [cluster.name(node), "cluster"].contains(&subject)
                    && (rule != "node-warning"
                        || finding["risk"].as_str().unwrap().contains(message))
            };
            findings.iter().any(is_about_it).then_some(())
        });

        wait_for(&what("console"), TIMEOUT, || {
            let page = self.health_page(cluster);
            let heading = page.split_once("<h1")?.1.split_once("</h1>")?.0;
            let is_reassuring = heading.ends_with("serving requests.");
            let is_fault = condition["severity"] != "notice";
            (page.contains(page_text.unwrap_or(message)) && !(is_fault && is_reassuring))
                .then_some(())
        });
    }

    /// Waits until the status, the metrics and the check no longer report the condition.
    pub(crate) fn assert_cleared(&self, cluster: &Cluster, node: usize, kind: ConditionKind) {
        wait_for(&format!("the end of {}", kind.name()), TIMEOUT, || {
            let findings = self.findings(cluster)?;
            let is_reported = findings.iter().any(|it| it["id"] == expectation(kind).0)
                || find(&cluster.seal_status(node), kind).is_some()
                || gauge(cluster, node, kind) != "0";
            (!is_reported).then_some(())
        });
    }
}

/// The rule of the check that reports `kind`, and the console's text if that is not its message.
fn expectation(kind: ConditionKind) -> (&'static str, Option<&'static str>) {
    let special = [
        (
            NotServing,
            "node-unhealthy",
            Some("may be stopped, cut off or sealed"),
        ),
        (NoLeader, "node-warning", Some("no leader")),
        (DiskFull, "disk-full", None),
        (DiskLow, "disk-full", None),
        (
            StorageDamaged,
            "storage-damaged",
            Some("has damaged storage"),
        ),
        (BackupUnwritable, "backup-unwritable", None),
        (CannotUnseal, "cannot-unseal", Some("It would stay sealed")),
        (StaticSeal, "seal-static", None),
        (SoftwareToken, "seal-static", None),
        (NoRecoveryKeys, "recovery-keys-missing", None),
        (PluginUnavailable, "plugin-unavailable", None),
        (PluginsUnconfined, "plugins-unconfined", None),
        (PluginsPartlyConfined, "plugins-partly-confined", None),
    ];
    let found = special.into_iter().find(|row| row.0 == kind);
    found.map_or(("node-warning", None), |(_, rule, text)| (rule, text))
}

fn find(status: &Value, kind: ConditionKind) -> Option<&Value> {
    let conditions = status["conditions"].as_array()?;
    conditions.iter().find(|it| it["kind"] == kind.name())
}

fn gauge(cluster: &Cluster, node: usize, kind: ConditionKind) -> String {
    let page = cluster.anonymous(node).get("sys/metrics?format=prometheus");
    let prefix = format!("strongroom_condition{{kind=\"{}\",", kind.name());
    let page = page.text();
    let line = page.lines().find(|line| line.starts_with(&prefix));
    let line = line.unwrap_or_else(|| panic!("no {prefix} in {page}"));
    line.rsplit(' ').next().unwrap().to_owned()
}

fn diagnose(cluster: &Cluster, node: usize) -> String {
    let mut command = cli::clean(cluster.binary());
    command.args(["operator", "diagnose", "-skip=peers", "-config"]);
    command.arg(cluster.config_file(node));
    cli::run(&command, "").stdout
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_follower_reports_the_backup_directories_that_it_could_not_write() {
    let mut cluster = prepare(2);
    // Each process resolves this path in its own working directory, like a mount point.
    let path = "/proc/self/cwd/backups";
    for node in 1..=2 {
        crate::audit_health::run_in_own_directory(&mut cluster, node);
    }
    let directory = |node| cluster.config_file(node).with_file_name("backups");
    let (leaders, followers) = (directory(1), directory(2));
    fs::create_dir(leaders).unwrap();
    cluster.bring_up();
    let operator = Operator::log_in(&cluster, 1);
    operator.assert_verdict(&cluster, 2, SoftwareToken);
    assert!(!diagnose(&cluster, 2).contains("Running server"));

    let client = cluster.client(1);
    let settings = [
        (
            "backup/config",
            json!({ "storage_type": "local", "path_prefix": path, "base_interval": "6h", "retain": 2 }),
        ),
        (
            "snapshot-auto/config/a",
            json!({ "storage_type": "local", "path_prefix": path, "interval": "6h", "local_max_space": 1 << 30 }),
        ),
    ];
    for (endpoint, body) in settings {
        let endpoint = format!("sys/storage/raft/{endpoint}");
        let written = client.put(&endpoint, &body);
        assert!(written.status < 300, "{}", written.text());
        operator.assert_verdict(&cluster, 2, BackupUnwritable);
        assert!(find(&cluster.seal_status(1), BackupUnwritable).is_none());
        assert!(!cluster.seal_status(2).to_string().contains(path));
        assert!(operator.health_page(&cluster).contains(path));
        let diagnosis = diagnose(&cluster, 2);
        assert!(diagnosis.contains("[ warning ] Running server: this node cannot write"));
        assert_eq!(diagnosis.matches("this node cannot write").count(), 1);
        assert_eq!([cluster.health(1), cluster.health(2)], [200, 200]);

        fs::create_dir(&followers).unwrap();
        operator.assert_cleared(&cluster, 2, BackupUnwritable);
        assert!(client.delete(&endpoint).status < 300);
        fs::remove_dir(&followers).unwrap();
        operator.assert_cleared(&cluster, 2, BackupUnwritable);
    }
}

#[test]
#[ignore = "needs SoftHSM"]
fn the_conditions_that_follow_from_the_configuration() {
    let mut cluster = prepare(1);
    cluster.start_all();
    let init = cluster
        .anonymous(1)
        .put("sys/init", &json!({ "recovery_shares": 0 }));
    let init = init.expect(200).json();
    cluster.wait_unsealed(1);
    let operator = Operator::log_in_with(&cluster, 1, init["root_token"].as_str().unwrap());
    operator.assert_verdict(&cluster, 1, NoRecoveryKeys);

    restart(&mut cluster, 1, |config| {
        config.extra = "disable_sealwrap = true\nshutdown_delay = \"1h\"".to_owned();
        let variable = ("STRONGROOM_DISABLE_SAFEGUARD", "seal-key-allowance");
        config
            .environment
            .push((variable.0.to_owned(), variable.1.to_owned()));
    });
    operator.assert_verdict(&cluster, 1, SealWrapDisabled);
    operator.assert_verdict(&cluster, 1, KeyNeedsRotation);

    restart(&mut cluster, 1, |config| {
        let old = config.hsm_seal("disabled = \"true\"");
        config.seal = Some(crate::development::static_seal("6b") + "\n" + &old);
    });
    operator.assert_verdict(&cluster, 1, StaticSeal);
    operator.assert_verdict(&cluster, 1, SealMigration);

    cluster.wait_unsealed(1);
    cluster.request_stop(1);
    operator.assert_verdict(&cluster, 1, Stopping);
    assert_eq!(cluster.health(1), 503);
    cluster.kill9(1);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_large_disk_reserve_and_absent_nodes() {
    let mut cluster = prepare(3);
    cluster.bring_up();
    let operator = Operator::log_in(&cluster, 1);
    operator.assert_verdict(&cluster, 3, SoftwareToken);

    restart(&mut cluster, 3, |config| {
        config.storage_extra = format!("disk_reserve = {}", 1_u64 << 60);
        config.key_label = "mistyped".to_owned();
    });
    operator.assert_verdict(&cluster, 3, DiskFull);
    operator.assert_verdict(&cluster, 3, SealConfiguration);

    cluster.kill9(3);
    let _ = cluster
        .strongroom(1, &["write", "-f", "sys/rotate/cluster-ca"])
        .ok();
    operator.assert_verdict(&cluster, cluster.leader(), CaRotationStalled);
    cluster.kill9(2);
    operator.assert_verdict(&cluster, 1, NoLeader);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_follower_without_its_hsm() {
    let mut cluster = prepare(3);
    cluster.bring_up();
    let operator = Operator::log_in(&cluster, 1);
    cluster.token(3).take_away();
    operator.assert_verdict(&cluster, 3, SealUnavailable);
    operator.assert_verdict(&cluster, 3, CannotUnseal);
    let _ = cluster.strongroom(1, &["operator", "rotate"]).ok();
    operator.assert_verdict(&cluster, 3, KeysOutdated);
    assert!(cluster.terminate(3).success());
    cluster.start_node(3);
    operator.assert_verdict(&cluster, 3, NotServing);
}

#[test]
#[ignore = "needs SoftHSM"]
fn missing_and_failing_audit_devices() {
    let mut cluster = prepare(3);
    let _ = declare(&mut cluster, 1, "first.audit");
    cluster.bring_up();
    let operator = Operator::log_in(&cluster, 1);
    operator.assert_verdict(&cluster, 3, AuditRelayed);

    symlink("/dev/full", declare(&mut cluster, 3, "full.audit")).unwrap();
    let _ = cluster.reload(3);
    let _ = cluster.client(3).get("sys/loggers");
    operator.assert_verdict(&cluster, 3, AuditFailing);

    for node in [3, 1] {
        cluster.configure(node, |config| config.extra.clear());
        let _ = cluster.reload(node);
    }
    operator.assert_verdict(&cluster, 1, AuditMissing);
}

#[test]
#[ignore = "needs SoftHSM"]
fn damaged_storage() {
    let mut cluster = integrity::filled(1, "scrub_interval = \"1s\"");
    restart(&mut cluster, 1, observe);
    cluster.wait_all();
    let operator = Operator::log_in(&cluster, 1);
    integrity::flip_a_bit(&cluster, 1);
    operator.assert_verdict(&cluster, 1, StorageDamaged);
}

/// The conditions that take long to set up are raised by the tests of their features.
#[test]
#[ignore = "runs with the tests that need SoftHSM"]
fn every_condition_is_raised_and_documented() {
    let tests = [
        include_str!("conditions.rs"),
        include_str!("disk.rs"),
        include_str!("plugins.rs"),
        include_str!("replication/fence.rs"),
        include_str!("seal_proof.rs"),
        include_str!("seals.rs"),
    ];
    let manual = include_str!("../../../docs/operations/monitoring.md");
    for kind in ConditionKind::ALL {
        let mut lines = tests.iter().flat_map(|text| text.lines());
        let ending = format!("{kind:?});");
        let is_raised =
            lines.any(|line| line.contains(".assert_verdict(") && line.ends_with(&ending));
        assert!(is_raised, "no test raises {kind:?}");
        assert!(
            manual.contains(&format!("`{}`", kind.name())),
            "the manual lacks {kind:?}"
        );
    }
}
