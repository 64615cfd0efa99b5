//! The conclusion of `operator seal report`.

use serde_json::{Value, json};

use super::{against, get};

fn mount(path: &str, contents: &str, layer: &str) -> Value {
    let group =
        json!({ "contents": contents, "layer": layer, "required_layer": layer, "values": 1 });
    json!({ "path": path, "required_layer": layer, "groups": [group] })
}

/// The output for a report without findings.
fn report(flags: &str, mounts: &[Value]) -> String {
    let response = json!({ "data": { "findings": [], "mounts": mounts } });
    let exchange = get("GET /v1/sys/sealwrap/report", response.to_string().leak());
    let outcome = against(&format!("operator seal report {flags}"), vec![exchange]);
    assert_eq!(outcome.code, 0, "{}", outcome.err);
    outcome.out
}

#[test]
fn the_last_line_names_the_mounts_whose_secrets_have_no_seal_wrap() {
    const NO_FINDINGS: &str = "No findings: every value has the layers that it should have.\n";
    let mounts = [
        mount("team/kv/", "secrets", "barrier"),
        mount("auth/ldap/", "bind credentials", "barrier"),
        mount("auth/cert/", "other data", "barrier"),
        mount("transit/", "transit keys", "envelope"),
    ];
    let text = report("", &mounts);
    let last_line = text.lines().last().unwrap();
    assert!(
        last_line.contains("encrypts: auth/ldap/, team/kv/. "),
        "{text}"
    );
    assert!(text.contains(NO_FINDINGS));
    assert!(report("", &mounts[2..]).ends_with(NO_FINDINGS));

    let json: Value = serde_json::from_str(&report("-format=json", &mounts)).unwrap();
    assert_eq!(
        json["mounts_without_seal_wrap"],
        json!(["auth/ldap/", "team/kv/"])
    );
}
