//! The `plugin` commands. Their output is that of Vault 2.0.1.

use super::{Exchange, against, commands::check, execute};

const ENTRY: &str = r#"{"data":{"args":["-a"],"builtin":false,"command":"c-1","name":"c","sha256":"ab","version":"v1.0.0"}}"#;
const READ: &str = "GET /v1/sys/plugins/catalog/secret/c?version=1%2E0";

#[test]
fn register_and_deregister() {
    let builtin = r#"{"data":{"builtin":true}}"#;
    let delete = (
        "DELETE /v1/sys/plugins/catalog/secret/c?version=1%2E0",
        "",
        "",
    );
    let deregistered = "Success! Deregistered secret plugin: c\n";
    #[rustfmt::skip]
    check(vec![
        ("plugin register -sha256=ab auth c", vec![("PUT /v1/sys/plugins/catalog/auth/c", r#"{"command":"c","sha256":"ab"}"#, "")], 0, "Success! Registered plugin: c\n"),
        (
            "plugin register -sha256=ab -command=c-1 -args=--a,b -args -c -env=A=b,c -version=1.0 secret c",
            vec![("PUT /v1/sys/plugins/catalog/secret/c", r#"{"args":["--a,b","-c"],"command":"c-1","env":["A=b,c"],"sha256":"ab","version":"1.0"}"#, "")],
            0, "Success! Registered plugin: c\n",
        ),
        ("plugin register secret c", vec![], 1, ""),
        ("plugin register -sha256=ab x c", vec![], 2, ""),
        ("plugin register -sha256=ab -oci_image=x secret c", vec![], 1, ""),
        ("plugin deregister -version=1.0 secret c", vec![(READ, "", ENTRY), delete], 0, deregistered),
        ("plugin deregister -version=1.0 secret c", vec![(READ, "", r#"{"errors":["permission denied"]}"#), delete], 0, deregistered),
        ("plugin deregister secret kv", vec![("GET /v1/sys/plugins/catalog/secret/kv", "", builtin)], 2, ""),
    ]);

    let missing = Exchange {
        request: READ,
        body: "",
        status: 404,
        answer: r#"{"errors":[]}"#,
    };
    let outcome = against("plugin deregister -version=1.0 secret c", vec![missing]);
    assert_eq!((outcome.code, outcome.out.as_str()), (0, ""));
    assert!(outcome.err.contains("does not exist"), "{}", outcome.err);
}

#[test]
fn list_and_info() {
    let catalog = r#"{"data":{"auth":["jwt"],"database":[],"secret":["c"],"detailed":[
        {"builtin":true,"deprecation_status":"supported","name":"jwt","type":"auth","version":"v1+builtin"},
        {"builtin":false,"name":"c","sha256":"ab","type":"secret","version":""}]}}"#;
    let list = || vec![("GET /v1/sys/plugins/catalog", "", catalog)];
    let read = || vec![(READ, "", ENTRY)];
    #[rustfmt::skip]
    check(vec![
        ("plugin list", list(), 0,
         "Name    Type      Version\n\
          ----    ----      -------\n\
          jwt     auth      v1+builtin\n\
          c       secret    n/a\n"),
        ("plugin list secret", list(), 0, "Name    Version\n----    -------\nc       n/a\n"),
        ("plugin list -detailed auth", list(), 0,
         "Name    Type    Version       Container    Deprecation Status\n\
          ----    ----    -------       ---------    ------------------\n\
          jwt     auth    v1+builtin    false        supported\n"),
        ("plugin list x", vec![], 2, ""),
        ("plugin info -version=1.0 -field=args secret c", read(), 0, "[-a]"),
        ("plugin info -version=1.0 secret c", read(), 0,
         "Key                   Value\n\
          ---                   -----\n\
          args                  [-a]\n\
          builtin               false\n\
          command               c-1\n\
          deprecation_status    n/a\n\
          name                  c\n\
          oci_image             n/a\n\
          runtime               n/a\n\
          sha256                ab\n\
          version               v1.0.0\n"),
    ]);

    let listed = super::get("GET /v1/sys/plugins/catalog", catalog);
    let out = against("plugin list -format=json secret", vec![listed]).out;
    assert_eq!(
        out.split_whitespace().collect::<String>(),
        r#"{"details":[{"type":"secret","name":"c","builtin":false,"sha256":"ab"}],"secret":["c"]}"#
    );
}

#[test]
fn reload_and_mount() {
    let id = r#"{"data":{"reload_id":"r"}}"#;
    #[rustfmt::skip]
    check(vec![
        ("plugin reload -plugin=c", vec![("PUT /v1/sys/plugins/reload/unknown/c", "{}", id)], 0, "Success! Reloaded plugin: c\n"),
        ("plugin reload -type=auth -plugin=c -scope=global", vec![("PUT /v1/sys/plugins/reload/auth/c", r#"{"scope":"global"}"#, id)], 0, "Success! Reloading plugin: c, reload_id: r\n"),
        ("plugin reload -mounts=a,b -mounts=auth/c", vec![("PUT /v1/sys/plugins/reload/backend", r#"{"mounts":["a","b","auth/c"]}"#, id)], 0, "Success! Reloaded mounts: [a b auth/c]\n"),
        ("secrets enable -path=c -plugin-name=c -plugin-version=1.0 plugin", vec![("POST /v1/sys/mounts/c", "", "")], 0, "Success! Enabled the c secrets engine version 1.0 at: c/\n"),
        ("auth tune -plugin-version=1.1 c", vec![("POST /v1/sys/mounts/auth/c/tune", r#"{"plugin_version":"1.1"}"#, "")], 0, "Success! Tuned the auth method at: c/\n"),
    ]);
    for flags in [
        "",
        "-plugin=c -mounts=a",
        "-type=auth -mounts=a",
        "-plugin=c -scope=x",
        "-plugin=c -type=x",
    ] {
        assert_eq!(
            execute(&format!("plugin reload {flags}"), &[], "").code,
            1,
            "{flags}"
        );
    }
}
