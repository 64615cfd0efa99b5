//! `operator diagnose` with an HSM: it leaves a running server alone, and shares the server's PIN
//! guard.

use std::fs;

use strongroom_jepsen_tests::{Cluster, cli, hsm::PIN};

use crate::BINARY;

fn diagnose(cluster: &Cluster) -> cli::Output {
    let mut command = cli::clean(cluster.binary());
    command.args(["operator", "diagnose", "-config"]);
    command.arg(cluster.config_file(1));
    command.env("SOFTHSM2_CONF", cluster.token(1).conf());
    let output = cli::run(&command, "");
    assert!(!output.all().contains(PIN));
    println!("{}", output.all());
    output
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_wrong_pin_is_tried_once_by_diagnose_and_server_together() {
    let mut cluster = Cluster::initialized(1, BINARY);
    let guard_file = cluster.data_dir(1).join("hsm-pin-guard");
    // A login replaces the file, so its time changes even if its content does not.
    let guard = || {
        let written = fs::metadata(&guard_file).unwrap().modified().unwrap();
        (written, fs::read_to_string(&guard_file).unwrap())
    };
    let set_pin = |cluster: &mut Cluster, pin: &str| {
        cluster.configure(1, |config| config.pin = pin.to_owned())
    };

    let before = guard();
    set_pin(&mut cluster, "not-the-pin");
    let running = diagnose(&cluster).stdout;
    assert!(running.contains("[ success ] Seal: the running server is unsealed"));
    assert!(!running.contains("[ failure ]"));
    assert_eq!(guard(), before, "no login beside a running server");

    cluster.terminate(1);
    set_pin(&mut cluster, PIN);
    assert!(
        diagnose(&cluster)
            .stdout
            .contains("the seal decrypts this node's keys")
    );

    set_pin(&mut cluster, "not-the-pin");
    assert!(
        diagnose(&cluster)
            .expect(1)
            .stdout
            .contains("the token rejected it")
    );
    let refused = guard();
    assert!(
        diagnose(&cluster)
            .expect(1)
            .stdout
            .contains("the token rejected it")
    );
    cluster.start_node(1);
    cluster.wait_warning(1, "the token rejected it");
    assert!(
        diagnose(&cluster)
            .expect(1)
            .stdout
            .contains("the running server is sealed")
    );
    assert_eq!(guard(), refused, "no second login");
}
