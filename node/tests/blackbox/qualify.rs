//! `operator hsm qualify` with a file that has only a seal stanza. `seal/tests/hsm/qualify.rs` tests
//! its findings.

use std::{fs, path::Path, process::Command, time::Duration};

use strongroom_jepsen_tests::{
    cli,
    cluster::{Cluster, Options},
    hsm::{PIN, TOKEN_LABEL, Token},
    machine::{self, softhsm_module, wait_for},
    process::Process,
};

use crate::BINARY;

const PATIENCE: Duration = Duration::from_secs(30);

fn seal_stanza(settings: &str) -> String {
    format!(
        "seal \"pkcs11\" {{\nlib = \"{}\"\ntoken_label = \"{TOKEN_LABEL}\"\n{settings}\n}}",
        softhsm_module().display()
    )
}

/// Writes `stanza` to a file in `dir`, and returns the command that qualifies `token` with it.
fn qualify_command(dir: &Path, token: &Token, stanza: &str, pin: &str) -> Command {
    let file = dir.join("seal.hcl");
    fs::write(&file, stanza).unwrap();
    let mut command = cli::clean(&machine::server(Path::new(BINARY)));
    command.args(["operator", "hsm", "qualify", "-config"]);
    command.arg(file);
    command.env("SOFTHSM2_CONF", token.conf());
    command.env("XDG_STATE_HOME", dir);
    command.env("VAULT_HSM_PIN", pin);
    command
}

#[test]
#[ignore = "needs SoftHSM"]
fn the_recommended_stanza_initializes_a_node_and_a_wrong_pin_is_remembered() {
    let mut cluster = Cluster::prepare(&Options {
        binary: BINARY.into(),
        nodes: 1,
        key_made_before: false,
    });
    cluster.token(1).make_key("existing", "01");
    let dir = tempfile::tempdir().unwrap();
    let token = cluster.token(1).copy_to(&dir.path().join("hsm"));
    let qualify = |stanza: &str, pin: &str, flags: &[&str]| {
        let mut command = qualify_command(dir.path(), &token, stanza, pin);
        command.args(flags);
        let output = cli::run(&command, "");
        assert!(!output.all().contains(pin));
        output
    };

    let stanza = seal_stanza("key_label = \"existing\"");
    let report = qualify(&stanza, PIN, &["-duration=10ms"]).expect(0).stdout;
    let (_, recommended) = report.split_once("Recommended stanza").unwrap();
    let flags = ["-duration=10ms", "-format=json"];
    let profile = qualify(recommended, PIN, &flags).expect(0).json();
    assert_eq!(profile["verdicts"][0]["supported"], true);

    // The stanza keeps a PIN's file, but the profile, which is for publication, does not name it.
    let pin_file = dir.path().join("pin");
    fs::write(&pin_file, PIN).unwrap();
    let reference = format!("file://{}", pin_file.display());
    let mut command = qualify_command(dir.path(), &token, &stanza, &reference);
    command.arg("-duration=10ms");
    let printed = cli::run(&command, "").expect(0).stdout;
    assert!(
        printed.contains(&format!("= \"{reference}\"\n")),
        "{printed}"
    );
    let _ = qualify(&stanza, &reference, &flags).expect(0);

    let printed = qualify(&stanza, PIN, &["-new-challenge"]).expect(0).all();
    assert!(printed.contains("Only the key labeled `existing`"));

    cluster.configure(1, |config| {
        config.seal = Some(recommended.to_owned());
        let pin = ("VAULT_HSM_PIN".to_owned(), PIN.to_owned());
        config.environment.push(pin);
    });
    cluster.bring_up();

    // The first message has the token's code, and the second comes from the guard alone.
    for was_tried in [true, false] {
        let message = qualify(&stanza, "not-the-pin", &[]).expect(1).all();
        assert!(message.contains("with -reset-pin-guard"), "{message}");
        assert!(!message.contains("restart the node"), "{message}");
        assert_eq!(message.contains("PinIncorrect"), was_tried, "{message}");
    }
}

#[test]
#[ignore = "needs SoftHSM"]
fn sigterm_leaves_no_keys() {
    let dir = tempfile::tempdir().unwrap();
    let token = Token::make(&dir.path().join("hsm"));
    let stanza = seal_stanza("key_label = \"seal\"\ngenerate_key = true");
    let mut command = qualify_command(dir.path(), &token, &stanza, PIN);
    // A watch lasts until the signal.
    command.arg("-watch");
    let log = dir.path().join("log");
    let mut process = Process::start("qualify", &mut command, &log);

    let printed = wait_for("the watch to begin", PATIENCE, || {
        let has_ended = process.ended().is_some();
        let printed = fs::read_to_string(&log).unwrap();
        assert!(!has_ended, "{printed}");
        printed.contains("Watching").then_some(printed)
    });
    let (_, pattern) = printed.split_once("temporary keys labeled ").unwrap();
    let (prefix, _) = pattern.split_once('*').unwrap();
    let label = format!("{prefix}0");
    // Two processes must not share a token directory.
    let copy = token.copy_to(&dir.path().join("copy"));
    assert_eq!(copy.count_keys(&label), 1);

    let status = process.terminate(PATIENCE);
    assert!(status.success(), "{}", fs::read_to_string(&log).unwrap());
    assert_eq!(token.count_keys(&label), 0);
}

#[test]
#[ignore = "needs SoftHSM"]
fn the_recommended_stanza_keeps_the_operators_settings() {
    let dir = tempfile::tempdir().unwrap();
    let token = Token::make(&dir.path().join("hsm"));
    token.make_key("existing", "01");
    let settings = [
        r#"name = "east""#,
        r#"priority = "2""#,
        r#"pin = "env://EAST_PIN""#,
        r#"key_label = "existing""#,
        r#"hmac_key_label = "spare""#,
        r#"rsa_oaep_hash = "sha1""#,
        r#"health_check_enabled = "false""#,
        r#"health_check_interval = "5m""#,
        r#"call_deadline = "10500ms""#,
        "generate_key = true",
        "max_parallel = 3",
    ];
    let qualify = |stanza: &str, format: &str| {
        let mut command = qualify_command(dir.path(), &token, stanza, PIN);
        command.env("EAST_PIN", PIN);
        command.args(["-duration=10ms", "-existing-key", format]);
        cli::run(&command, "").expect(0)
    };

    let report = qualify(&seal_stanza(&settings.join("\n")), "-format=table").stdout;
    let (_, recommended) = report.split_once("Recommended stanza").unwrap();
    let words = recommended.split_whitespace().collect::<Vec<_>>().join(" ");
    for setting in settings {
        assert!(words.contains(setting), "{setting}: {recommended}");
    }

    let with_entropy = format!("{recommended}entropy \"seal\" {{ mode = \"augmentation\" }}");
    let output = qualify(&with_entropy, "-format=json");
    assert!(output.all().contains("Testing: Entropy augmentation"));
    assert!(!output.stdout.contains("EAST_PIN"));
    let profile = output.json();
    let rates = profile["throughput"].as_array().unwrap();
    assert_eq!(rates.last().unwrap()["sessions"], 3);
}
