//! Data of format 0 is recognized, and `operator convert` makes it usable without changing the
//! original.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{Read as _, Write as _},
    path::{Path, PathBuf},
    process::Command,
};

use flate2::{Compression, read::GzDecoder, write::GzEncoder};
use serde_json::{Value, json};
use strongroom_jepsen_tests::{
    Client, Cluster, Options, Output, cli,
    cluster::{read, write},
    hsm::PIN,
    machine::program,
};

use crate::BINARY;

/// An unpacked fixture. Node 1 has its directory `data` and is not started; every node has its HSM
/// token.
struct Fixture {
    cluster: Cluster,
    about: Value,
    /// The fixture's other files.
    dir: PathBuf,
}

impl Fixture {
    fn unpack(name: &str) -> Self {
        let mut cluster = Cluster::prepare(&Options {
            binary: BINARY.into(),
            nodes: 1,
            key_made_before: false,
        });
        cluster.configure(1, |config| config.generate_key = false);
        let dir = cluster.dir().join("fixture");
        fs::create_dir(&dir).unwrap();
        let archive = Path::new(&std::env::var_os("CARGO_MANIFEST_DIR").unwrap())
            .join(format!("../tests/fixtures/format-0/{name}.tar.gz"));
        let mut tar = Command::new(program("tar", "tar"));
        let tar = tar.arg("-xzf").arg(archive).arg("-C").arg(&dir);
        assert!(tar.status().unwrap().success());
        cluster.take_over(1, &dir.join("data"), &dir.join("hsm"));
        let about = serde_json::from_slice(&fs::read(dir.join("fixture.json")).unwrap()).unwrap();
        let _ = cluster.keep_init(&about);
        Self {
            cluster,
            about,
            dir,
        }
    }

    fn data(&self) -> PathBuf {
        self.cluster.data_dir(1)
    }

    /// Where the tests convert to.
    fn target(&self) -> PathBuf {
        self.cluster.dir().join("converted")
    }

    fn workspace(&self) -> PathBuf {
        self.cluster.dir().join("converted.partial")
    }

    /// Runs `operator convert` with node 1's configuration and HSM, and checks that the sources are
    /// unchanged.
    fn convert_to(&self, from: &[&Path], to: &Path, flags: &[&str]) -> Output {
        let sources = || from.iter().map(|path| contents(path)).collect::<Vec<_>>();
        let mut command = cli::clean(self.cluster.binary());
        command.args(["operator", "convert"]).args(flags);
        command.env("SOFTHSM2_CONF", self.cluster.token(1).conf());
        command.arg(format!("-config={}", self.cluster.config_file(1).display()));
        command.args(from.iter().map(|path| format!("-from={}", path.display())));
        command.arg(format!("-to={}", to.display()));
        let before = sources();
        let output = cli::run(&command, "");
        assert!(before == sources(), "a source changed: {}", output.all());
        output
    }

    fn convert(&self, from: &[&Path]) -> Output {
        self.convert_to(from, &self.target(), &[])
    }

    #[track_caller]
    fn assert_refused(&self, from: &[&Path], cause: &str) {
        let output = self.convert(from).expect(1);
        assert!(output.stderr.contains(cause), "{}", output.all());
        assert!(!self.target().exists());
    }

    /// Starts node 1 on the converted directory.
    fn start_converted(&mut self) {
        assert!(!self.workspace().exists());
        fs::rename(self.data(), self.dir.join("original")).unwrap();
        fs::rename(self.target(), self.data()).unwrap();
        self.cluster.start_node(1);
        self.cluster.wait_all();
    }

    fn assert_values(&self, client: &Client, which: &str) {
        let values = self.about[which].as_object().unwrap();
        assert!(!values.is_empty());
        for (path, value) in values {
            assert_eq!(read(client, path).as_deref(), value.as_str(), "{path}");
        }
    }

    /// Everything that was acknowledged is there, as the old root token sees it.
    fn assert_complete(&self, node: usize) {
        let client = self.cluster.client(node);
        self.assert_values(&client, "values");
        for path in self.about["deleted"].as_array().unwrap() {
            assert_eq!(read(&client, path.as_str().unwrap()), None, "{path}");
        }
    }

    /// A root token generated from the old recovery shares.
    fn generate_root(&self) -> String {
        let client = self.cluster.anonymous(1);
        let attempt = client.put("sys/generate-root/attempt", &json!({}));
        let attempt = attempt.expect(200).json();
        let mut progress = Value::Null;
        for share in &self.cluster.recovery_keys()[1..] {
            let body = json!({"key": share, "nonce": attempt["nonce"]});
            let response = client.put("sys/generate-root/update", &body);
            progress = response.expect(200).json();
        }
        let decode = format!("-decode={}", progress["encoded_token"].as_str().unwrap());
        let otp = format!("-otp={}", attempt["otp"].as_str().unwrap());
        let args = ["operator", "generate-root", &decode, &otp];
        let token = self.cluster.strongroom(1, &args).ok().stdout;
        token.trim().to_owned()
    }
}

/// Every file and directory at and below `path`.
fn contents(path: &Path) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
    let mut found = BTreeMap::from([(path.to_owned(), fs::read(path).ok())]);
    for entry in fs::read_dir(path).into_iter().flatten() {
        found.append(&mut contents(&entry.unwrap().path()));
    }
    found
}

/// The largest file in `dir` with this extension.
fn largest(dir: &Path, extension: &str) -> PathBuf {
    let files = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
    let files = files.filter(|file| file.extension().is_some_and(|own| own == extension));
    files
        .max_by_key(|file| file.metadata().unwrap().len())
        .unwrap()
}

/// Every field of `old` has the same value in `new`, except the version of the software.
#[track_caller]
fn assert_kept(old: &Value, new: &Value, at: &str) {
    let Some(fields) = old.as_object() else {
        return assert_eq!(old, new, "{at}");
    };
    for (name, value) in fields {
        if name != "running_plugin_version" {
            assert_kept(value, &new[name], &format!("{at}: {name}"));
        }
    }
}

/// The whole procedure for a single node. Returns the running cluster.
fn convert_single_node(name: &str) -> Fixture {
    let mut fixture = Fixture::unpack(name);
    let original = contents(&fixture.data());
    fixture.cluster.spawn(1);
    assert_eq!(fixture.cluster.wait_ended(1).code(), Some(1));
    let log = fixture.cluster.log_text(1);
    assert!(log.contains("has format 0"), "{log}");
    assert!(log.contains("`strongroom operator convert "), "{log}");
    assert!(original == contents(&fixture.data()));

    let _ = fixture.convert(&[&fixture.data()]).ok();
    for (file, bytes) in contents(&fixture.target()) {
        let text = String::from_utf8_lossy(bytes.as_deref().unwrap_or_default()).into_owned();
        let root_token = fixture.cluster.root_token().unwrap();
        for plaintext in ["value-", "folder/", "auth/token", root_token, PIN] {
            assert!(!text.contains(plaintext), "{plaintext} in {file:?}");
        }
    }
    fixture.start_converted();
    fixture.assert_complete(1);
    let client = fixture.cluster.client(1);
    let mounts = client.get("sys/mounts").expect(200).json();
    assert_eq!(mounts["data"]["wrapped/"]["seal_wrap"], true);
    assert_eq!(mounts["data"]["plain/"]["seal_wrap"], false);
    let level = client.get("sys/storage/raft/feature-level").expect(200);
    assert_eq!(level.json()["data"]["active"], 1);

    let generated = fixture.generate_root();
    let generated = fixture.cluster.anonymous(1).with_token(&generated);
    write(&generated, "wrapped/new", "written later");
    let policy = json!({"policy": r#"path "wrapped/*" { capabilities = ["read"] }"#});
    let _ = client.put("sys/policies/acl/reader", &policy).expect(204);
    let child = client.put("auth/token/create", &json!({"policies": ["reader"]}));
    let child = child.expect(200).json()["auth"]["client_token"].take();

    assert!(fixture.cluster.terminate(1).success());
    fixture.cluster.start_node(1);
    let second = fixture.cluster.add_node();
    fixture.cluster.start_node(second);
    fixture.cluster.wait_all();
    for node in [1, second] {
        fixture.assert_complete(node);
        let reader = fixture.cluster.anonymous(node);
        let reader = reader.with_token(child.as_str().unwrap());
        assert_eq!(read(&reader, "wrapped/new").unwrap(), "written later");
    }
    fixture.cluster.assert_no_panics();
    fixture
}

#[test]
#[ignore = "needs SoftHSM"]
fn data_of_43801c4_is_converted() {
    convert_single_node("43801c4");
}

#[test]
#[ignore = "needs SoftHSM"]
fn data_of_520d299_is_converted() {
    convert_single_node("520d299");
}

#[test]
#[ignore = "needs SoftHSM"]
fn data_of_e93d372_is_converted() {
    convert_single_node("e93d372");
}

#[test]
#[ignore = "needs SoftHSM"]
fn data_of_effacab_is_converted_with_all_settings() {
    let fixture = convert_single_node("effacab");
    let client = fixture.cluster.client(1);
    for (path, old) in fixture.about["responses"].as_object().unwrap() {
        assert_kept(old, &client.get(path).expect(200).json()["data"], path);
    }
    let health = fixture.cluster.seal_status(1);
    assert_eq!(health["cluster_id"], fixture.about["cluster_id"]);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_restore_that_is_only_in_the_log_is_kept() {
    let mut fixture = Fixture::unpack("effacab");
    let _ = fixture.convert(&[&fixture.dir.join("data-restored")]).ok();
    fixture.start_converted();
    let client = fixture.cluster.client(1);
    fixture.assert_values(&client, "snapshot_values");
    assert_eq!(read(&client, "plain/undone"), None);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_snapshot_is_refused_until_it_is_converted() {
    let mut fixture = Fixture::unpack("effacab");
    let (old, new) = (fixture.dir.join("old.snap"), fixture.target());
    fixture.cluster.wipe(1);
    fixture.cluster.start_node(1);
    let snapshot = |args: &[&str], file: &Path| {
        let file = file.to_str().unwrap();
        let args = [&["operator", "raft", "snapshot"], args, &[file]].concat();
        fixture.cluster.strongroom(1, &args)
    };
    let assert_restore_is_refused = || {
        for args in [&["restore"][..], &["restore", "-force"]] {
            let refused = snapshot(args, &old).expect(2);
            let names_command = refused.stderr.contains("`strongroom operator convert ");
            assert!(names_command, "{}", refused.all());
        }
    };
    let _ = snapshot(&["inspect"], &old).ok();
    let _ = fixture.convert(&[&old]).ok();
    let again = fixture.convert_to(&[&new], &fixture.dir.join("again"), &[]);
    assert!(
        again
            .expect(1)
            .stderr
            .contains("not a snapshot of format 0")
    );

    // On a node without a cluster, then in a running cluster.
    for _ in 0..2 {
        assert_restore_is_refused();
        let _ = snapshot(&["restore"], &new).ok();
        fixture.cluster.wait_unsealed(1);
        fixture.assert_values(&fixture.cluster.client(1), "snapshot_values");
    }
    let generated = fixture.generate_root();
    let generated = fixture.cluster.anonymous(1).with_token(&generated);
    write(&generated, "wrapped/new", "written later");
    fixture.cluster.assert_no_panics();
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_cluster_is_converted_from_the_newest_log_of_a_majority() {
    let mut fixture = Fixture::unpack("effacab-cluster");
    let stale = fixture.data();
    let (second, third) = (fixture.dir.join("data-2"), fixture.dir.join("data-3"));
    fixture.assert_refused(&[&stale], "not given: node-2, node-3");
    fixture.assert_refused(&[&third, &third], "not given: node-1, node-2");

    let other = fixture.dir.join("other");
    let secrets = |output: Output| {
        fs::remove_dir_all(&other).unwrap();
        let stdout = output.ok().stdout;
        stdout.split(['(', ')']).nth(1).unwrap().to_owned()
    };
    let all = secrets(fixture.convert_to(&[&second, &third, &stale], &other, &[]));
    let count = fixture.about["values"].as_object().unwrap().len();
    assert_eq!(all, format!("key/value mounts: 2, secrets: {count}"));
    // Node 1 crashed while it installed a snapshot from the leader.
    let some = secrets(fixture.convert_to(&[&stale], &other, &["-allow-data-loss"]));
    let count = &fixture.about["secrets_in_snapshot_of_node_1"];
    assert_eq!(some, format!("key/value mounts: 2, secrets: {count}"));

    let output = fixture.convert(&[&stale, &third]).ok();
    assert!(output.stdout.contains("data-3 to "), "{}", output.all());
    fixture.start_converted();
    for _ in 0..2 {
        let node = fixture.cluster.add_node();
        fixture.cluster.start_node(node);
    }
    fixture.cluster.wait_all();
    assert!(fixture.cluster.terminate(1).success());
    fixture.cluster.wait_all();
    for node in [2, 3] {
        fixture.assert_complete(node);
    }
    fixture.cluster.assert_no_panics();
}

#[test]
#[ignore = "needs SoftHSM"]
fn damage_is_an_error_that_names_the_cause() {
    let fixture = Fixture::unpack("effacab");
    let data = fixture.data();
    let wal = largest(&data.join("raft"), "log");
    let table = largest(&fixture.data().join("state/gen-1"), "sst");
    let snapshot = fixture.dir.join("old.snap");
    let cut: fn(&mut Vec<u8>) = |bytes| bytes.truncate(bytes.len() / 2);
    let flip: fn(&mut Vec<u8>) = |bytes| bytes[100] ^= 1;
    let recycle: fn(&mut Vec<u8>) = |bytes| bytes[6] = 5;
    let renumber: fn(&mut Vec<u8>) = |bytes| {
        let text = String::from_utf8_lossy(bytes).replace("\"raft_id\": 1", "\"raft_id\": 2");
        *bytes = text.into_bytes();
    };
    // All other checksums stay valid.
    let unseal: fn(&mut Vec<u8>) = |bytes| {
        let mut tar = Vec::new();
        GzDecoder::new(&bytes[..]).read_to_end(&mut tar).unwrap();
        let last = tar.iter().rposition(|byte| *byte != 0).unwrap();
        tar[last] ^= 1;
        let mut gzip = GzEncoder::new(Vec::new(), Compression::none());
        gzip.write_all(&tar).unwrap();
        *bytes = gzip.finish().unwrap();
    };
    for (source, file, damage, cause) in [
        (&data, &wal, cut, "synced log writes are missing"),
        (&data, &wal, flip, "checksum mismatch"),
        (&data, &wal, recycle, "a record of an invalid type"),
        (&data, &table, cut, "Corruption"),
        (&data, &data.join("node.json"), renumber, "a different node"),
        (&snapshot, &snapshot, cut, "truncated"),
        (
            &snapshot,
            &snapshot,
            unseal,
            "checksums that the HSM sealed",
        ),
    ] {
        let intact = fs::read(file).unwrap();
        let mut damaged = intact.clone();
        damage(&mut damaged);
        fs::write(file, damaged).unwrap();
        fixture.assert_refused(&[source], cause);
        fs::write(file, intact).unwrap();
    }
    let _ = fixture.convert(&[&data]).ok();
}

#[test]
#[ignore = "needs SoftHSM"]
fn wrong_sources_and_targets_are_refused() {
    let fixture = Fixture::unpack("effacab");
    let (data, target, workspace) = (fixture.data(), fixture.target(), fixture.workspace());
    fixture.assert_refused(&[&fixture.dir.join("absent")], "No such file");
    fixture.assert_refused(&[&fixture.dir.join("fixture.json")], "gzip");
    fixture.assert_refused(&[&fixture.dir], "not a data directory of format 0");

    // The lock that a running server of format 0 holds.
    let lock = File::open(data.join("raft.lock")).unwrap();
    lock.lock().unwrap();
    fixture.assert_refused(&[&data], "in use by a running node");
    lock.unlock().unwrap();

    let inside = fixture.convert_to(&[&data], &data.join("new"), &[]);
    assert!(inside.expect(1).stderr.contains("choose a -to outside"));

    fs::create_dir_all(workspace.join("data")).unwrap();
    fs::write(workspace.join("data/node.json"), "half written").unwrap();
    fixture.assert_refused(&[&data], "was not left by a conversion");
    let lock = File::create(workspace.join("convert.lock")).unwrap();
    lock.lock().unwrap();
    fixture.assert_refused(&[&data], "another conversion");
    assert!(workspace.join("data/node.json").exists());
    // Now it is what a killed conversion leaves.
    lock.unlock().unwrap();
    let _ = fixture.convert(&[&data]).ok();

    let converted = contents(&target);
    let exists = fixture.convert(&[&data]).expect(1);
    assert!(exists.stderr.contains("already exists"), "{}", exists.all());
    assert!(converted == contents(&target));
    let again = fixture.convert_to(&[&target], &fixture.dir.join("again"), &[]);
    assert!(again.expect(1).stderr.contains("not a data directory of"));
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_refused_pin_is_not_tried_again() {
    let mut fixture = Fixture::unpack("effacab");
    let data = fixture.data();
    let wrong = "not-the-pin".to_owned();
    fixture.cluster.configure(1, |config| config.pin = wrong);
    // The HSM's error code is in the message only if the HSM was asked.
    fixture.assert_refused(&[&data], "the token rejected it (");
    fixture.assert_refused(&[&data], "the token rejected it;");
    let right = PIN.to_owned();
    fixture.cluster.configure(1, |config| config.pin = right);
    let _ = fixture.convert(&[&data]).ok();
}

#[test]
#[ignore = "needs SoftHSM"]
fn another_hsm_key_converts_nothing() {
    let fixture = Fixture::unpack("effacab");
    let (token, label) = (fixture.cluster.token(1), "strongroom-seal");
    token.remove_key(label);
    token.make_key(label, "5352");
    fixture.assert_refused(&[&fixture.data()], "decrypting the keyring failed");
}
