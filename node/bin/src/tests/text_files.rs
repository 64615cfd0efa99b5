//! Input with a byte order mark and bare CR line ends.

use std::fs;

use super::*;

const POLICY: &str = "\u{feff}# a\rpath \"a\" {\rpolicy = \"read\"\r}\r";

#[test]
fn parsed_input_is_normalized_and_values_are_not() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let json = "\u{feff}{\r\"k\": 1\r}\r";
    let secret = "\u{feff}abcd\r";
    for (line, content, want) in [
        ("write a @FILE", json, r#"{"k":1}"#),
        ("write a -", json, r#"{"k":1}"#),
        ("write a k=@FILE", secret, "\"\u{feff}abcd\\r\""),
        ("write a k=-", secret, "\"\u{feff}abcd\\r\""),
        ("policy write p FILE", POLICY, "\"# a\\npath"),
        ("policy write p -", POLICY, "\"# a\\npath"),
        ("operator unseal -", secret, r#""abcd""#),
        ("operator unseal \u{feff}abcd", "", r#""abcd""#),
        ("operator generate-root -nonce=n -", secret, r#""abcd""#),
        ("login -method=userpass username=u", secret, r#""abcd""#),
        ("operator raft join -leader-ca-cert=@FILE", secret, "\"abcd"),
    ] {
        fs::write(&file, content).unwrap();
        let line = line.replace("FILE", file.path().to_str().unwrap());
        let Outcome { out, err, .. } =
            execute(&format!("{line} -output-curl-string"), &[], content);
        assert!(out.contains(want), "{line}: {out}{err}");
    }
}

#[test]
fn a_policy_is_formatted() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, POLICY).unwrap();
    let line = format!("policy fmt -ns=unused {}", file.path().display());
    assert_eq!(execute(&line, &[], "").err, "");
    assert_eq!(
        fs::read_to_string(&file).unwrap(),
        "# a\npath \"a\" {\n  policy = \"read\"\n}\n"
    );
}

#[test]
fn the_token_is_found_or_the_cause_is_named() {
    let utf16 =
        |text: &str| -> Vec<u8> { text.encode_utf16().flat_map(u16::to_le_bytes).collect() };
    let setting = "\u{feff}# a\rtoken_helper = \"/bin/echo\"\r";
    for (name, content, want_out, want_err) in [
        (".vault-token", utf16("\u{feff}t"), "", "UTF-16"),
        (".vault-token", "\u{feff}t\r".into(), "t\n", ""),
        (".vault", setting.into(), "get\n", ""),
        (".vault", utf16(setting), "", "invalid HCL"),
    ] {
        let home = tempfile::tempdir().unwrap();
        fs::write(home.path().join(name), content).unwrap();
        let variables = [("HOME", home.path().to_str().unwrap())];
        let Outcome { out, err, .. } = execute("print token", &variables, "");
        assert!(
            out == want_out && err.contains(want_err),
            "{name}: {out}{err}"
        );
    }
}
