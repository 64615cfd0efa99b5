//! A server that is run as Vault's packages run it: by systemd, with a Unix socket, a log file, and
//! certificates from OpenSSL.

use std::{fs, os::unix::net::UnixDatagram, path::Path, process::Command, time::Duration};

use rustix::process::Signal;
use strongroom_jepsen_tests::{Output, cli, machine, process::Process};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A server in `dir` that has sent `READY=1`, and the socket that it notifies.
fn start(dir: &Path, listeners: &str, flags: &[&str]) -> (Process, UnixDatagram) {
    let key = "6b".repeat(32);
    let config = format!(
        r#"{listeners}
        storage "raft" {{ path = "data" }}
        seal "static" {{ current_key_id = "a", current_key = "{key}" }}
        disable_mlock = true"#
    );
    fs::write(dir.join("server.hcl"), config).unwrap();
    let systemd = UnixDatagram::bind(dir.join("notify")).unwrap();
    systemd.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut command = cli::clean(&machine::server(Path::new(BINARY)));
    command
        .current_dir(dir)
        .args(["server", "-config=server.hcl"])
        .args(flags)
        .env("NOTIFY_SOCKET", dir.join("notify"));
    let server = Process::start("server", &mut command, &dir.join("stderr"));
    assert_eq!(notification(&systemd), "READY=1");
    (server, systemd)
}

/// The first line of the next one.
fn notification(systemd: &UnixDatagram) -> String {
    let mut message = [0; 256];
    let len = systemd.recv(&mut message).unwrap();
    let message = str::from_utf8(&message[..len]).unwrap();
    message.lines().next().unwrap().to_owned()
}

/// `program` is also the name of its package.
fn run(dir: &Path, program: &str, arguments: &str) -> Output {
    let mut command = Command::new(machine::program(program, program));
    let output = command
        .current_dir(dir)
        .args(arguments.split(' '))
        .env("NO_PROXY", "*")
        .env("no_proxy", "*")
        .output()
        .unwrap();
    Output {
        command: format!("{program} {arguments}"),
        code: output.status.code().unwrap(),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

#[test]
#[ignore = "needs SoftHSM"]
fn systemd_a_unix_socket_and_a_log_file() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let listener =
        r#"listener "unix" { address = "api.sock" socket_mode = "600" } log_file = "unused.log""#;
    let flags = ["-log-file=server.log", "-log-rotate-max-files", "-1"];
    let (server, systemd) = start(dir, listener, &flags);
    let curl = |arguments: &str| {
        run(
            dir,
            "curl",
            &format!("-sSf --unix-socket api.sock {arguments}"),
        )
    };
    let shares = r#"{"recovery_shares":1,"recovery_threshold":1}"#;
    let init = curl(&format!("-X PUT -d {shares} http://localhost/v1/sys/init"));
    let token = init.ok().json()["root_token"].as_str().unwrap().to_owned();
    let lookup = format!("-H X-Vault-Token:{token} http://localhost/v1/auth/token/lookup-self");
    machine::wait_for("the node to serve", TIMEOUT, || {
        (curl(&lookup).code == 0).then_some(())
    });

    fs::rename(dir.join("server.log"), dir.join("rotated.log")).unwrap();
    server.signal(Signal::HUP);
    assert_eq!(notification(&systemd), "RELOADING=1");
    assert_eq!(notification(&systemd), "READY=1");
    assert!(server.terminate(TIMEOUT).success());
    assert_eq!(notification(&systemd), "STOPPING=1");
    for (file, want) in [
        ("rotated.log", "listening"),
        ("server.log", "stopping"),
        ("stderr", "stopping"),
    ] {
        let log = fs::read_to_string(dir.join(file)).unwrap();
        assert!(log.contains(want), "{file}: {log}");
    }
    assert!(!dir.join("api.sock").exists() && !dir.join("unused.log").exists());
}

#[test]
#[ignore = "needs SoftHSM"]
fn version_1_and_self_signed_certificates() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let openssl = |arguments: &str| drop(run(dir, "openssl", arguments).ok());
    let key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
    for name in ["ca", "other"] {
        openssl(&format!(
            "req -x509 {key} -subj /CN={name} -keyout {name}.key -out {name}.pem"
        ));
    }
    openssl(&format!(
        "req {key} -subj /CN=localhost -keyout v1.key -out v1.csr"
    ));
    // Without extensions, OpenSSL before 3.2 issues version 1.
    openssl("x509 -req -in v1.csr -CA ca.pem -CAkey ca.key -set_serial 1 -out v1.pem");
    let ca = r#"tls_client_ca_file = "ca.pem""#;
    let required = format!("{ca} tls_require_and_verify_client_cert = true");
    let if_given = format!("{ca} tls_verify_client_cert_if_given = true");
    // Whether it admits: no certificate, version 1, the CA's own, another self-signed one.
    let cases = [
        ("", [true, true, true, true]),
        (ca, [true, true, true, true]),
        (&if_given, [true, true, true, false]),
        (&required, [false, true, true, false]),
    ]
    .map(|(settings, admits)| (machine::free_port(), settings, admits));
    let listeners = cases.map(|(port, settings, _)| {
        format!(
            r#"listener "tcp" {{
                address = "127.0.0.1:{port}" cluster_address = "127.0.0.1:0"
                tls_cert_file = "v1.pem" tls_key_file = "v1.key" {settings}
            }}"#
        )
    });
    let (server, _systemd) = start(dir, &listeners.join("\n"), &[]);
    for (port, settings, admits) in cases {
        let admitted = [None, Some("v1"), Some("ca"), Some("other")].map(|name| {
            let pair = name.map(|name| format!(" --cert {name}.pem --key {name}.key"));
            let request = format!(
                "-sSfk https://127.0.0.1:{port}/v1/sys/seal-status{}",
                pair.unwrap_or_default()
            );
            run(dir, "curl", &request).code == 0
        });
        assert_eq!(admitted, admits, "{settings}");
    }
    let log = fs::read_to_string(dir.join("stderr")).unwrap();
    assert!(log.contains("tls_client_ca_file alone has no effect"));
    assert!(server.terminate(TIMEOUT).success());
}
