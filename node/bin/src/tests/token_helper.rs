//! `token_helper` in the command line's configuration file.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use super::*;

/// Writes a helper with `script`, and returns the setting that names it.
fn helper(home: &Path, script: &str) -> String {
    let program = home.join("my helper");
    fs::write(&program, script).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o700)).unwrap();
    format!(
        "\u{feff}# comment\r\ntoken_helper = \"{}\"\r\n",
        program.display()
    )
}

fn login(home: &Path) -> Outcome {
    let (address, server) = serve(vec![get("GET /v1/auth/token/lookup-self", "{}")]);
    let variables = [
        ("STRONGROOM_ADDR", address.as_str()),
        ("HOME", home.to_str().unwrap()),
    ];
    let outcome = execute("login hvs.new", &variables, "");
    server.join().unwrap();
    outcome
}

#[test]
fn the_helper_keeps_the_token() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let script = r#"case $1 in get) [ ! -f "$0.kept" ] || cat "$0.kept";; store) { cat; echo "@${VAULT_ADDR%%:*}"; } >"$0.kept";; esac"#;
    fs::write(home.join(".vault"), helper(home, script)).unwrap();
    assert_eq!(login(home).code, 0);
    assert!(!home.join(".vault-token").exists());
    let at_home = ("HOME", home.to_str().unwrap());
    assert_eq!(execute("print token", &[at_home], "").out, "hvs.new@http\n");
    assert_eq!(
        execute("print token", &[at_home, ("VAULT_TOKEN", "t\n")], "").out,
        "t\n"
    );
    fs::rename(home.join(".vault"), home.join("other")).unwrap();
    let elsewhere = [at_home, ("VAULT_CONFIG_PATH", "~/other")];
    assert_eq!(execute("print token", &elsewhere, "").out, "hvs.new@http\n");
}

#[test]
fn a_broken_helper_never_falls_back_to_the_file() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    fs::write(home.join(".vault"), helper(home, "[ $1 = get ]")).unwrap();
    let outcome = login(home);
    assert!(
        outcome.code == 1 && outcome.err.contains("my helper store\" failed"),
        "{}",
        outcome.err
    );
    assert!(!home.join(".vault-token").exists());

    fs::write(home.join(".vault-token"), "hvs.file").unwrap();
    let missing = format!("token_helper = \"{}/missing\"", home.display());
    for (config, out, err) in [
        (missing.as_str(), "", "does not exist"),
        ("token_helper = \"x", "", "invalid HCL on line 1"),
        ("\ntoken-helper = \"x\"", "", "invalid setting on line 2"),
        ("token_helper = \"\"", "hvs.file\n", ""),
        ("an Ansible password", "hvs.file\n", ""),
    ] {
        fs::write(home.join(".vault"), config).unwrap();
        let outcome = execute("print token", &[("HOME", home.to_str().unwrap())], "");
        assert!(
            outcome.out == out && outcome.err.contains(err),
            "{config}: {}",
            outcome.err
        );
    }
}
