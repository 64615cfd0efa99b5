//! A restore says what it undoes, keeps CRL numbers increasing, and can leave a cluster paused.

use std::{fs, path::Path, time::Duration};

use serde_json::{Value, json};
use strongroom_jepsen_tests::{
    Cluster, Output,
    cluster::{Options, read, write},
    machine::wait_for,
};

use crate::{BINARY, feature_level::at_level_one, seals::wait_fully_wrapped};

const TIMEOUT: Duration = Duration::from_secs(90);
const BACKUP: &str = "sys/storage/raft/backup";

pub(crate) fn snapshot(cluster: &Cluster, arguments: &[&str]) -> Output {
    let command = [&["operator", "raft", "snapshot"], arguments].concat();
    cluster.strongroom(1, &command)
}

/// The command's output without line breaks, which warnings are wrapped with.
fn one_line(output: &Output) -> String {
    let text = output.all();
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[track_caller]
pub(crate) fn assert_prints(output: &Output, texts: &[&str]) {
    let printed = one_line(output);
    for text in texts {
        assert!(printed.contains(text), "{text}: {printed}");
    }
}

#[track_caller]
pub(crate) fn put(cluster: &Cluster, path: &str, body: &Value) -> Vec<u8> {
    let response = cluster.client(1).put(path, body);
    assert!(response.status < 300, "{path}: {}", response.text());
    response.body
}

pub(crate) fn crl_number(cluster: &Cluster) -> u64 {
    // The OID 2.5.29.20 and the tag of the extension's value, which holds an INTEGER.
    const EXTENSION: [u8; 6] = [0x06, 0x03, 0x55, 0x1d, 0x14, 0x04];
    let der = cluster.client(1).get("pki/crl").expect(200).body;
    let at = der.windows(6).position(|bytes| bytes == EXTENSION).unwrap();
    let digits = &der[at + 9..][..usize::from(der[at + 8])];
    digits
        .iter()
        .fold(0, |number, byte| (number << 8) | u64::from(*byte))
}

/// Rebuilds the CRL a few times, and returns its number.
fn advance_crl(cluster: &Cluster) -> u64 {
    for _ in 0..3 {
        let _ = cluster.client(1).get("pki/crl/rotate").expect(200);
    }
    crl_number(cluster)
}

fn configure_backups(cluster: &Cluster, dir: &Path) {
    let config = json!({"storage_type": "local", "interval": "1s", "path_prefix": dir});
    put(cluster, &format!("{BACKUP}/config"), &config);
    put(cluster, "sys/storage/raft/snapshot-auto/config/s", &config);
}

pub(crate) fn wait_for_chain(cluster: &Cluster) {
    wait_for("a chain", TIMEOUT, || {
        let status = cluster.client(1).get(&format!("{BACKUP}/status")).json();
        let chain = status["data"]["chain"].as_str()?;
        (!chain.is_empty()).then_some(())
    });
}

fn lose_the_node(cluster: &mut Cluster) {
    // Not `kill9`, which discards the keys that the node has generated in its HSM.
    assert!(cluster.terminate(1).success());
    cluster.wipe(1);
    cluster.start_node(1);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_restore_reports_what_it_undoes_and_crl_numbers_increase() {
    let mut cluster = Cluster::prepare(&Options {
        binary: BINARY.into(),
        nodes: 1,
        key_made_before: false,
    });
    cluster.bring_up();
    cluster.mount_kv("kv", true);
    write(&cluster.client(1), "kv/private-name", "old");
    for kind in ["transit", "pki"] {
        let path = format!("sys/mounts/{kind}");
        put(&cluster, &path, &json!({"type": kind}));
    }
    put(&cluster, "transit/keys/payments", &json!({}));
    let root = json!({"common_name": "ca", "key_type": "ec"});
    put(&cluster, "pki/root/generate/internal", &root);
    let file = cluster.dir().join("a.snap").display().to_string();
    let _ = snapshot(&cluster, &["save", &file]).ok();

    write(&cluster.client(1), "kv/private-name", "new");
    put(&cluster, "transit/keys/payments/rotate", &json!({}));
    // This rotates the barrier key too.
    put(&cluster, "sys/rotate/seal", &json!({}));
    wait_fully_wrapped(&cluster, 2);
    let rotated = cluster.dir().join("rotated.snap").display().to_string();
    let _ = snapshot(&cluster, &["save", &rotated]).ok();
    let audit_log = cluster.dir().join("audit.log");
    let device = json!({"type": "file", "options": {"file_path": audit_log}});
    put(&cluster, "sys/audit/file", &device);
    let dir = cluster.dir().join("backups");
    fs::create_dir(&dir).unwrap();
    configure_backups(&cluster, &dir);
    wait_for_chain(&cluster);
    let published = advance_crl(&cluster);

    let findings = [
        "1 transit key version(s) are lost",
        "transit/payments/2",
        "1 KV secret(s) are lost",
        "an earlier barrier key",
        "forgets these seal keys",
        "continuous backup is turned off",
        "1 snapshot schedule(s) are removed",
        "1 audit device(s) are disabled",
    ];
    let verified = snapshot(&cluster, &["restore", "-verify-only", &file]).ok();
    assert_prints(&verified, &findings);
    assert!(!verified.all().contains("private-name"));
    let audited = fs::read_to_string(&audit_log).unwrap();
    assert!(!audited.contains("transit/payments/2"));

    // Without sudo, a caller gets counts and no names.
    let policy = r#"path "sys/storage/raft/snapshot-verify" { capabilities = ["update"] }"#;
    put(&cluster, "sys/policy/verify", &json!({"policy": policy}));
    let created = put(
        &cluster,
        "auth/token/create",
        &json!({"policies": ["verify"]}),
    );
    let created: Value = serde_json::from_slice(&created).unwrap();
    let token = created["auth"]["client_token"].as_str().unwrap();
    let path = b"/v1/sys/storage/raft/snapshot-verify";
    let verifier = cluster.anonymous(1).with_token(token);
    let response = verifier.request_bytes("POST", path, &fs::read(&file).unwrap());
    let report = response.unwrap().expect(200).text();
    assert!(report.contains(findings[0]) && !report.contains("payments"));

    // A file in the directory's place makes the backup fail.
    fs::rename(&dir, cluster.dir().join("moved")).unwrap();
    fs::write(&dir, "").unwrap();
    write(&cluster.client(1), "kv/private-name", "in no backup");
    let refused = snapshot(&cluster, &["restore", &file]).expect(2);
    assert_prints(&refused, &["lacks the latest changes", "-force"]);
    assert!(!cluster.log_text(1).contains("staging the rows"));
    let value = read(&cluster.client(1), "kv/private-name");
    assert_eq!(value.unwrap(), "in no backup");

    let restored = snapshot(&cluster, &["restore", "-force", &file]).ok();
    assert_prints(&restored, &findings);
    assert_prints(&restored, &["lacks the latest changes"]);
    cluster.wait_unsealed(1);
    assert!(!cluster.log_text(1).contains("payments"));
    assert!(crl_number(&cluster) > published);
    let published = advance_crl(&cluster);

    lose_the_node(&mut cluster);
    let restored = snapshot(&cluster, &["restore", &file]).ok();
    assert_prints(&restored, &["the new cluster is not paused"]);
    assert_prints(&restored, &["the new cluster is not audited"]);
    cluster.wait_unsealed(1);
    assert!(crl_number(&cluster) > published);

    // A paused copy cannot know whether the original needs a retired seal key.
    let _ = snapshot(&cluster, &["restore", "-paused", "-force", &rotated]).ok();
    cluster.wait_unsealed(1);
    let keys = cluster.client(1).get("sys/sealwrap/keys").expect(200);
    assert!(keys.text().contains("the original may still need this key"));
    cluster.assert_no_panics();
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_paused_restore_writes_no_backup_until_it_is_activated() {
    let mut cluster = at_level_one(1);
    write(&cluster.client(1), "kv/a", "a value");
    let file = cluster.dir().join("a.snap").display().to_string();
    let _ = snapshot(&cluster, &["save", &file]).ok();
    let paused = ["restore", "-paused", file.as_str()];
    // It must not finalize the upgrade of a running cluster.
    let refused = snapshot(&cluster, &paused).expect(2);
    assert_prints(&refused, &["needs feature level 3"]);

    lose_the_node(&mut cluster);
    let restored = snapshot(&cluster, &paused).ok();
    assert_prints(&restored, &["is paused", "feature level from 1 to 3"]);
    cluster.wait_unsealed(1);
    // The drill's next restore forgets -paused.
    let restored = snapshot(&cluster, &["restore", "-force", &file]).ok();
    assert_prints(&restored, &["is paused", "operator import -activate"]);
    cluster.wait_unsealed(1);
    let dir = cluster.dir().join("backups");
    fs::create_dir(&dir).unwrap();
    configure_backups(&cluster, &dir);
    let _ = snapshot(&cluster, &["save", &file]).ok();

    // The pause outlasts a restart and another paused restore.
    cluster.kill9(1);
    cluster.start_node(1);
    cluster.wait_all();
    let _ = snapshot(&cluster, &paused).ok();
    cluster.wait_unsealed(1);
    let import = |flag| cluster.strongroom(1, &["operator", "import", flag]);
    assert_prints(&import("-status").ok(), &["into the paused state"]);
    assert_prints(&import("-discard").expect(2), &["cannot be discarded"]);
    assert_eq!(read(&cluster.client(1), "kv/a").unwrap(), "a value");
    for path in ["backup/status", "snapshot-auto/status/s"] {
        let path = format!("sys/storage/raft/{path}");
        let status = cluster.client(1).get(&path).expect(200).json();
        assert_eq!(status["data"]["paused"], true, "{status}");
    }
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);

    let _ = import("-activate").ok();
    assert_prints(&import("-status").ok(), &["is not paused"]);
    assert_prints(&import("-activate").expect(2), &["is not paused"]);
    wait_for_chain(&cluster);
    // The file was saved while the cluster was paused.
    let refused = snapshot(&cluster, &["restore", &file]).expect(2);
    assert_prints(&refused, &["saved by a paused cluster", "is in service"]);
    // A drill that is sent to the wrong address.
    let refused = snapshot(&cluster, &paused).expect(2);
    assert_prints(&refused, &["this cluster is in service"]);
    let from = format!("-from={}", dir.display());
    let future = ["restore", from.as_str(), "-until=2100-01-01T00:00:00Z"];
    assert_prints(&snapshot(&cluster, &future).expect(1), &["in the future"]);
    let _ = snapshot(&cluster, &["restore", "-paused", "-force", &file]).ok();
    cluster.wait_unsealed(1);
    assert_prints(&import("-status").ok(), &["into the paused state"]);
    cluster.assert_no_panics();
}
