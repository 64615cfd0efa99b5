//! Servers without an HSM: `server -dev`, which is what a newcomer types first, and
//! `seal "static"`.

use std::{fs, path::Path, process::Command, time::Duration};

use serde_json::json;
use strongroom_jepsen_tests::{
    Cluster, Options, Output, cli,
    cluster::{read, write},
    machine,
    process::Process,
};

use crate::BINARY;

const READY: Duration = Duration::from_secs(20);
const STOPPED: Duration = Duration::from_secs(20);
/// Any text will do.
const TOKEN: &str = "my root: token!";

/// A development server with a home directory of its own.
struct Dev {
    home: tempfile::TempDir,
    address: String,
    process: Process,
}

impl Dev {
    fn start(scheme: &str, args: &[&str]) -> Self {
        let home = tempfile::tempdir().unwrap();
        let listen = format!("127.0.0.1:{}", machine::free_port());
        let mut command = strongroom(home.path());
        command
            .args(["server", "-dev-listen-address", &listen])
            .args(args)
            .env("VAULT_DEV_ROOT_TOKEN_ID", TOKEN);
        let process = Process::start("dev", &mut command, &home.path().join("log"));
        let dev = Self {
            home,
            address: format!("{scheme}://{listen}"),
            process,
        };
        machine::wait_for("the development server", READY, || {
            dev.log()
                .contains("Development mode should NOT")
                .then_some(())
        });
        dev
    }

    fn log(&self) -> String {
        fs::read_to_string(self.home.path().join("log")).unwrap()
    }

    /// What stands between two texts in its output.
    fn said(&self, before: &str, after: &str) -> String {
        let log = self.log();
        let (_, rest) = log.split_once(before).unwrap();
        rest.split_once(after).unwrap().0.to_owned()
    }

    /// The command line, which finds the token by itself.
    fn run(&self, environment: &[(&str, &str)], args: &[&str]) -> Output {
        let mut command = strongroom(self.home.path());
        command
            .args(args)
            .env("VAULT_ADDR", &self.address)
            .envs(environment.iter().copied());
        cli::run(&command, "")
    }
}

fn strongroom(home: &Path) -> Command {
    let mut command = cli::clean(&machine::server(Path::new(BINARY)));
    command.env("HOME", home);
    command
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_development_server_can_be_used_at_once_and_leaves_nothing() {
    let dev = Dev::start("http", &["-dev", "-dev-kv-v1"]);
    let status = dev.run(&[], &["status", "-format=json"]).ok().json();
    assert_eq!(status["type"], "static");
    assert_eq!(status["sealed"], false);
    let kept = fs::read_to_string(dev.home.path().join(".vault-token")).unwrap();
    assert_eq!(kept, TOKEN);
    let _ = dev.run(&[], &["kv", "put", "secret/app", "pw=x"]).ok();
    let stored = dev.run(&[], &["kv", "get", "-field=pw", "secret/app"]);
    assert_eq!(stored.ok().stdout.trim(), "x");

    let data = dev.said("inmem (", ")");
    assert!(Path::new(&data).exists(), "{data}");
    assert!(dev.process.terminate(STOPPED).success());
    assert!(!Path::new(&data).parent().unwrap().exists(), "{data}");
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_development_server_with_tls_is_verified() {
    let dev = Dev::start("https", &["-dev-tls", "-dev-no-store-token"]);
    assert!(!dev.home.path().join(".vault-token").exists());
    let ca = dev.said("VAULT_CACERT='", "'");
    let lookup = ["token", "lookup", "-format=json"];
    let known = dev.run(&[("VAULT_CACERT", &ca), ("VAULT_TOKEN", TOKEN)], &lookup);
    assert_eq!(known.ok().json()["data"]["policies"], json!(["root"]));
    let unverified = dev.run(&[("VAULT_TOKEN", TOKEN)], &lookup);
    assert_eq!(unverified.code, 2, "{}", unverified.all());
    assert!(dev.process.terminate(STOPPED).success());
    assert!(!Path::new(&ca).exists(), "{ca}");
}

/// `/dev/full` refuses every write, as a pipe does whose reader has gone.
#[test]
#[ignore = "needs SoftHSM"]
fn a_log_that_takes_nothing_stops_no_node() {
    let home = tempfile::tempdir().unwrap();
    let listen = format!("127.0.0.1:{}", machine::free_port());
    let mut command = strongroom(home.path());
    command.args(["server", "-dev", "-dev-listen-address", &listen]);
    let process = Process::start("dev", &mut command, &"/dev/full".into());
    let mut status = strongroom(home.path());
    status
        .arg("status")
        .env("VAULT_ADDR", format!("http://{listen}"));
    machine::wait_for("the development server", READY, || {
        (cli::run(&status, "").code == 0).then_some(())
    });
    assert!(process.terminate(STOPPED).success());
}

pub(crate) fn static_seal(byte: &str) -> String {
    let key = byte.repeat(32);
    format!("seal \"static\" {{\n  current_key_id = \"test\"\n  current_key = \"{key}\"\n}}")
}

/// Init, joining, seal wrap, restarts and snapshots with the key in the configuration.
#[test]
#[ignore = "needs SoftHSM"]
fn static_keys_do_what_an_hsm_does() {
    let mut cluster = Cluster::prepare(&Options {
        binary: BINARY.into(),
        nodes: 2,
        key_made_before: false,
    });
    for node in 1..=2 {
        cluster.configure(node, |config| config.seal = Some(static_seal("6b")));
    }
    cluster.bring_up();
    let status = cluster.seal_status(1);
    assert_eq!(
        (&status["type"], &status["n"]),
        (&json!("static"), &json!(3))
    );
    cluster.wait_warning(2, "no HSM protects the keys");
    cluster.mount_kv("wrapped", true);
    write(&cluster.client(1), "wrapped/a", "first");

    let file = cluster.dir().join("snapshot").display().to_string();
    let _ = cluster
        .strongroom(1, &["operator", "raft", "snapshot", "save", &file])
        .ok();
    write(&cluster.client(2), "wrapped/a", "second");
    let _ = cluster
        .strongroom(1, &["operator", "raft", "snapshot", "restore", &file])
        .ok();
    cluster.terminate_all();
    cluster.start_all();
    cluster.wait_all();
    let restored = read(&cluster.client(2), "wrapped/a");
    assert_eq!(restored.as_deref(), Some("first"));

    // The same name and another key.
    assert!(cluster.terminate(2).success());
    cluster.configure(2, |config| config.seal = Some(static_seal("6c")));
    cluster.start_node(2);
    cluster.wait_warning(2, "is not the cluster's key of that name");
    assert_eq!(cluster.health(2), 503);
}
