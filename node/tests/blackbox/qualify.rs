//! `operator hsm qualify` with a file that has only a seal stanza. `seal/tests/hsm/qualify.rs` tests
//! its findings.

use std::{fs, path::Path};

use strongroom_jepsen_tests::{
    cli,
    hsm::{PIN, TOKEN_LABEL, Token},
    machine::softhsm_module,
};

use crate::BINARY;

#[test]
fn the_recommended_stanza_loads_and_a_wrong_pin_is_remembered() {
    let dir = tempfile::tempdir().unwrap();
    let token = Token::make(&dir.path().join("hsm"));
    token.make_key("existing", "01");
    let qualify = |stanza: &str, pin: &str, flags: &[&str]| {
        let file = dir.path().join("seal.hcl");
        fs::write(&file, stanza).unwrap();
        let mut command = cli::clean(Path::new(BINARY));
        command.args(["operator", "hsm", "qualify", "-config"]);
        command.arg(file).args(flags);
        command.env("SOFTHSM2_CONF", token.conf());
        command.env("XDG_STATE_HOME", dir.path());
        command.env("VAULT_HSM_PIN", pin);
        let output = cli::run(&command, "");
        assert!(!output.all().contains(pin));
        output
    };

    let stanza = format!(
        "seal \"pkcs11\" {{\nlib = \"{}\"\n\
         token_label = \"{TOKEN_LABEL}\"\nkey_label = \"existing\"\n}}",
        softhsm_module().display()
    );
    let report = qualify(&stanza, PIN, &["-duration=10ms"]).expect(0).stdout;
    let (_, recommended) = report.split_once("Recommended stanza").unwrap();
    let flags = ["-duration=10ms", "-format=json"];
    let profile = qualify(recommended, PIN, &flags).expect(0).json();
    assert_eq!(profile["verdicts"][0]["supported"], true);

    // The first message has the token's code, and the second comes from the guard alone.
    for was_tried in [true, false] {
        let message = qualify(&stanza, "not-the-pin", &[]).expect(1).all();
        assert!(message.contains("-reset-pin-guard"), "{message}");
        assert_eq!(message.contains("PinIncorrect"), was_tried, "{message}");
    }
}
