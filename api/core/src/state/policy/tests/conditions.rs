//! What rules say besides paths.

use super::*;

#[test]
fn parameters_are_checked() {
    let ok = |body| (body, true);
    let no = |body| (body, false);
    for (rule, bodies) in [
        ("", vec![ok(json!({ "n": 1 })), ok(json!({}))]),
        ("allowed_parameters = {}", vec![ok(json!({ "n": 1 }))]),
        (
            "allowed_parameters = { N = [] }",
            vec![
                ok(json!({ "n": 1 })),
                ok(json!({ "N": "x" })),
                ok(json!({})),
                no(json!({ "m": 1 })),
                no(json!({ "n": 1, "m": 1 })),
            ],
        ),
        (
            r#"allowed_parameters = { n = ["a*", "*z", "*mm*", "x", true, 5, ["p", "q"]] }"#,
            vec![
                ok(json!({ "n": "abc" })),
                ok(json!({ "n": "xyz" })),
                ok(json!({ "n": "ummu" })),
                ok(json!({ "n": "x" })),
                ok(json!({ "n": true })),
                no(json!({ "n": 5 })),
                ok(json!({ "n": ["p", "q"] })),
                ok(json!({ "n": ["x"] })),
                no(json!({ "n": "y" })),
                no(json!({ "n": "5" })),
                no(json!({ "n": false })),
                no(json!({ "n": null })),
            ],
        ),
        (
            r#"allowed_parameters = { "*" = [] n = ["x"] }"#,
            vec![
                ok(json!({ "m": 1 })),
                ok(json!({ "n": "x" })),
                no(json!({ "n": "y" })),
            ],
        ),
        (
            r#"allowed_parameters = { "n" = ["*"] }"#,
            vec![ok(json!({ "n": "*" })), no(json!({ "n": "x" }))],
        ),
        (
            "denied_parameters = { n = [] }",
            vec![no(json!({ "N": 1 })), ok(json!({ "m": 1 })), ok(json!({}))],
        ),
        (
            r#"denied_parameters = { "*" = ["x"] }"#,
            vec![no(json!({ "m": 1 })), ok(json!({}))],
        ),
        (
            r#"denied_parameters = { n = ["root", 5, true] }"#,
            vec![
                no(json!({ "n": "root" })),
                no(json!({ "n": ["a", "root"] })),
                no(json!({ "n": "a, root" })),
                no(json!({ "n": 5 })),
                no(json!({ "n": "5" })),
                no(json!({ "n": "1" })),
                ok(json!({ "n": "roots" })),
                ok(json!({ "n": "" })),
                ok(json!({ "n": 6 })),
            ],
        ),
        (
            r#"allowed_parameters = { n = ["dev-*", "b", "x,*"] }"#,
            vec![
                ok(json!({ "n": ["b", "dev-a"] })),
                ok(json!({ "n": "b, dev-a" })),
                ok(json!({ "n": "dev-a," })),
                ok(json!({ "n": "x,y" })),
                ok(json!({ "n": [] })),
                no(json!({ "n": "dev-a,admin" })),
                no(json!({ "n": "x,y,admin" })),
                no(json!({ "n": ["dev-a", "admin"] })),
            ],
        ),
        (
            r#"denied_parameters = { n = [["a", "b"], { k = "v" }] }"#,
            vec![
                no(json!({ "n": ["b", "a"] })),
                no(json!({ "n": "c,b,a" })),
                no(json!({ "n": "k=v" })),
                no(json!({ "n": { "j": "w", "k": "v" } })),
                ok(json!({ "n": ["a", "c"] })),
            ],
        ),
        (
            r#"denied_parameters = { n = ["admin*", "1h", "false"] }"#,
            vec![
                no(json!({ "n": [" ADMIN"] })),
                no(json!({ "n": 3600 })),
                no(json!({ "n": "60m" })),
                no(json!({ "n": "F" })),
                no(json!({ "n": null })),
                no(json!({ "n": "" })),
                ok(json!({ "n": "2h" })),
                ok(json!({ "n": "a," })),
            ],
        ),
        (
            r#"required_parameters = ["n"] allowed_parameters = { n = ["a"] }"#,
            vec![
                ok(json!({ "n": "a" })),
                no(json!({ "n": "" })),
                no(json!({ "n": [] })),
            ],
        ),
        (
            r#"required_parameters = ["N"]"#,
            vec![
                ok(json!({ "n": "" })),
                no(json!({ "n": null })),
                ok(json!({ "n": 1, "m": 1 })),
                no(json!({ "m": 1 })),
                no(json!({})),
            ],
        ),
    ] {
        let acl = nobody(&[&format!(r#"path "a" {{ policy = "write" {rule} }}"#)]);
        for (body, want) in bodies {
            let fields = fields(body.clone());
            let may = |operation| acl.allows("a", operation, &fields, None).is_some();
            assert_eq!(may(Operation::Write), want, "{rule}: {body}");
            // In a query a list is a repeated parameter, which no list of values allows.
            let is_repeated = body["n"].is_array() && rule.contains("allowed_parameters");
            assert_eq!(may(Operation::Read), want && !is_repeated, "{rule}: {body}");
            assert!(
                may(Operation::Delete),
                "{rule}: parameters of a deletion do not matter"
            );
            assert!(
                !may(Operation::Patch),
                "{rule}: a capability is still needed"
            );
        }
    }
}

#[test]
fn responses_are_wrapped_for_as_long_as_rules_want() {
    let one = r#"path "a" { policy = "read" min_wrapping_ttl = 5 max_wrapping_ttl = "1m" }"#;
    let more = r#"path "a" { policy = "read" max_wrapping_ttl = "10s" }"#;
    let less = r#"path "a" { policy = "read" max_wrapping_ttl = "4s" }"#;
    for (texts, ttl, want) in [
        (vec![one], None, false),
        (vec![one], Some(4), false),
        (vec![one], Some(5), true),
        (vec![one], Some(60), true),
        (vec![one], Some(61), false),
        (vec![one, more], Some(10), true),
        (vec![one, more], Some(11), false),
        (vec![one, less], Some(4), false),
        (vec![one, less], Some(5), false),
        (vec![one, r#"path "a" { policy = "deny" }"#], Some(5), false),
    ] {
        let answer = nobody(&texts).allows("a", Operation::Read, &RequestFields::default(), ttl);
        assert_eq!(answer.is_some(), want, "{texts:?} {ttl:?}");
    }
}

#[test]
fn conditions_of_one_path_add_up() {
    let acl = nobody(&[
        r#"path "a" { policy = "write" allowed_parameters = { n = ["1"] m = ["1"] } }"#,
        r#"path "a" { policy = "read" allowed_parameters = { n = ["2"] m = [] o = [] } required_parameters = ["n"] }"#,
    ]);
    for (body, want) in [
        (json!({ "n": "1" }), true),
        (json!({ "n": "2", "m": "9", "o": "9" }), true),
        (json!({ "n": "3" }), false),
        (json!({ "m": "1" }), false),
    ] {
        let answer = acl.allows("a", Operation::Write, &fields(body.clone()), None);
        assert_eq!(answer.is_some(), want, "{body}");
    }
}

#[test]
fn a_nested_list_in_json_is_read_as_vault_reads_it() {
    let acl = nobody(&[
        r#"{"path": {"a": {"policy": "write", "denied_parameters": {"n": [["a", "b"]]}}}}"#,
    ]);
    for (value, want) in [
        (json!(["b", "a"]), false),
        (json!("a"), false),
        (json!("c"), true),
    ] {
        let rights = acl.allows("a", Operation::Write, &fields(json!({ "n": value })), None);
        assert_eq!(rights.is_some(), want, "{value}");
    }
}

#[test]
fn booleans_in_json_allow_no_more_than_in_vault() {
    for (setting, listed, value, want) in [
        ("allowed", json!([true]), json!(true), true),
        // Vault allows this one.
        ("allowed", json!([true]), json!(false), false),
        ("allowed", json!([true, "a"]), json!(true), false),
        ("allowed", json!([true, "a"]), json!("a"), true),
        ("denied", json!([true]), json!(false), false),
        ("denied", json!([true, "a"]), json!(false), true),
    ] {
        let mut rule = json!({ "policy": "write" });
        rule[format!("{setting}_parameters")] = json!({ "n": listed });
        let text = json!({ "path": { "a": rule } }).to_string();
        let sent = fields(json!({ "n": value }));
        let rights = nobody(&[&text]).allows("a", Operation::Write, &sent, None);
        assert_eq!(rights.is_some(), want, "{value} under {text}");
    }
}
