mod conditions;
mod control_groups;
mod paths;

use std::{collections::BTreeMap, sync::Arc};

use proptest::prelude::*;
use serde_json::{Value, json};
use strongroom_identity::{AliasAttributes, EntityAttributes, GroupAttributes};
use strongroom_kit::{Capabilities, Operation, RequestFields};

use super::*;

fn acl(texts: &[&str], subject: &PolicySubject) -> Acl {
    let policies = texts.iter().zip('a'..);
    let policies: Vec<_> = policies
        .map(|(text, name)| Arc::new(AclPolicy::parse(&name.to_string(), text).unwrap()))
        .collect();
    Acl::new(&policies, subject)
}

fn nobody(texts: &[&str]) -> Acl {
    acl(texts, &PolicySubject::default())
}

fn fields(json: Value) -> RequestFields {
    let Value::Object(fields) = json else {
        panic!("no object: {json}")
    };
    RequestFields::from(fields)
}

#[test]
fn errors_have_line_numbers() {
    for (text, want) in [
        (r#"nonsense = 1"#, r#"invalid key "nonsense" on line 1"#),
        (
            "path \"a\" {}\npath \"b\" {\n nonsense = 1 }",
            r#"path "b": invalid key "nonsense" on line 3"#,
        ),
        (
            r#"path "a" { capabilities = ["READ"] }"#,
            r#"path "a": invalid capability "READ" on line 1"#,
        ),
        (
            r#"path "a" { capabilities = "read" }"#,
            r#"path "a": "capabilities" must be a list on line 1"#,
        ),
        (
            r#"path "a" { policy = "all" }"#,
            r#"path "a": invalid policy "all" on line 1"#,
        ),
        (
            "\npath \"a/+*\" {}",
            r#"path "a/+*": invalid use of wildcards ('+*' is forbidden) on line 2"#,
        ),
        (
            r#"path "a/{{x" {}"#,
            r#"path "a/{{x": failed to validate policy templating: unbalanced templating characters on line 1"#,
        ),
        (
            r#"path "{{time.now}}" {}"#,
            r#"path "{{time.now}}": time templates are not supported in paths on line 1"#,
        ),
        (
            r#"path "a" { min_wrapping_ttl = "1h" max_wrapping_ttl = "1m" }"#,
            r#"path "a": max_wrapping_ttl cannot be less than min_wrapping_ttl on line 1"#,
        ),
        (
            r#"path "a" { max_wrapping_ttl = "9ms" }"#,
            r#"path "a": max_wrapping_ttl must be at least 1s on line 1"#,
        ),
        (
            r#"path "a" { mfa_methods = ["x"] }"#,
            r#"path "a": mfa_methods is not supported, and would not be enforced on line 1"#,
        ),
        (
            r#"path "a" { allowed_parameters = { x = "1" } }"#,
            r#"path "a": "x" must be a list on line 1"#,
        ),
        (r#"path = "a""#, r#""path" must be a block on line 1"#),
        ("path \"a", "literal not terminated on line 1"),
    ] {
        let error = AclPolicy::parse("test", text).unwrap_err();
        assert_eq!(error.to_string(), want, "{text}");
    }
}

#[test]
fn every_way_of_writing_means_the_same() {
    for text in [
        r#"path "a" { capabilities = ["read", "list"] }"#,
        r#"path "/a" { capabilities = ["read"] } path "a" { capabilities = ["list", "scan"] comment = "x" }"#,
        r#"path "a" { "policy" = "read" }"#,
        r#"{"path": {"a": {"capabilities": ["read", "list"]}}}"#,
        r#"{"path": [{"a": {"policy": "read"}}]}"#,
    ] {
        assert_eq!(
            nobody(&[text]).capability_names("a"),
            ["list", "read"],
            "{text}"
        );
    }
    for (policy, want) in [
        ("deny", "deny"),
        ("write", "create delete list read update"),
        ("sudo", "create delete list read sudo update"),
    ] {
        let acl = nobody(&[&format!(r#"path "a" {{ policy = "{policy}" }}"#)]);
        assert_eq!(acl.capability_names("a").join(" "), want);
    }
}

/// Somebody whose every name is this.
fn somebody(name: &str) -> PolicySubject {
    let texts = BTreeMap::from([("team".to_owned(), name.to_owned())]);
    let (id, name) = ("id".to_owned(), name.to_owned());
    let alias = AliasAttributes {
        id: id.clone(),
        name: name.clone(),
        metadata: texts.clone(),
        custom_metadata: texts.clone(),
    };
    PolicySubject {
        entity: Some(EntityAttributes {
            id: id.clone(),
            name,
            metadata: texts.clone(),
            disabled: false,
            aliases: BTreeMap::from([("auth_1".to_owned(), alias)]),
        }),
        groups: vec![GroupAttributes {
            id,
            name: "ops".to_owned(),
            metadata: texts,
        }],
    }
}

#[test]
fn templated_paths_use_the_callers_identity() {
    for (selector, want) in [
        ("identity.entity.id", "id"),
        (" identity.entity.name ", "bob"),
        ("identity.entity.metadata.team", "bob"),
        ("identity.entity.aliases.auth_1.id", "id"),
        ("identity.entity.aliases.auth_1.name", "bob"),
        ("identity.entity.aliases.auth_1.metadata.team", "bob"),
        ("identity.entity.aliases.auth_1.custom_metadata.team", "bob"),
        ("identity.groups.ids.id.name", "ops"),
        ("identity.groups.names.ops.id", "id"),
        ("identity.groups.names.ops.metadata.team", "bob"),
        ("identity.entity.aliases.auth_2.name", ""),
        ("identity.groups.ids.ops.name", ""),
        ("identity.entity.nonsense", ""),
        ("", ""),
    ] {
        let text = format!(r#"path "a/{{{{{selector}}}}}/*" {{ policy = "read" }}"#);
        let can_read = |subject: &PolicySubject, name: &str| {
            let acl = acl(&[&text], subject);
            acl.capabilities_for(&format!("a/{name}/x"), Operation::Read)
                .contains(Capabilities::READ)
        };
        assert_eq!(
            can_read(&somebody("bob"), want),
            !want.is_empty(),
            "{selector}"
        );
        assert!(!can_read(&PolicySubject::default(), want), "{selector}");
        assert!(!can_read(&somebody("bob"), "other"), "{selector}");
    }
}

#[test]
fn names_are_no_wildcards() {
    let text = r#"
        path "a/{{identity.entity.name}}" { policy = "read" }
        path "b/*" { policy = "read" }
        path "b/{{identity.entity.name}}" { policy = "deny" }
        path "c/{{identity.entity.name}}/x" { policy = "read" }"#;
    for (name, path, want) in [
        ("*", "a/*", "deny"),
        ("*", "a/other", "deny"),
        ("x*", "a/xy", "deny"),
        ("+", "c/+/x", "deny"),
        ("+", "c/other/x", "deny"),
        ("*", "b/*", "deny"),
        ("*", "b/other", "list read"),
        ("a/b", "a/a/b", "deny"),
        ("a/b", "b/a/b", "deny"),
        ("", "a/", "deny"),
    ] {
        let answer = acl(&[text], &somebody(name))
            .capability_names(path)
            .join(" ");
        assert_eq!(answer, want, "{name:?} at {path}");
    }
    let policy = AclPolicy::parse("slashes", text)
        .unwrap()
        .with_slashes(true);
    let acl = Acl::new(&[Arc::new(policy)], &somebody("a/b"));
    assert_eq!(acl.capability_names("a/a/b"), ["list", "read"]);
}

#[test]
fn a_rule_with_an_unsafe_template_value_still_restricts() {
    let text =
        r#"path "a/*" { policy = "write" } path "a/{{identity.entity.name}}" { policy = "read" }"#;
    for name in ["x/y", "x+y", "*"] {
        let (acl, path) = (acl(&[text], &somebody(name)), format!("a/{name}"));
        assert_eq!(acl.capability_names(&path), ["list", "read"], "{name}");
        assert!(
            acl.capability_names("a/other").contains(&"update"),
            "{name}"
        );
        assert_eq!(acl.explain(&path, Operation::Write).left_out.len(), 1);
    }
}

#[test]
fn the_root_policy_allows_everything() {
    let root = StoredPolicy::built_in("root")
        .unwrap()
        .parse("root")
        .unwrap();
    let deny = AclPolicy::parse("deny", r#"path "*" { policy = "deny" }"#).unwrap();
    let acl = Acl::new(&[Arc::new(deny), Arc::new(root)], &PolicySubject::default());
    assert!(acl.is_root() && acl.can_see_mount("a/") && acl.explain("a", Operation::Patch).allowed);
    assert_eq!(acl.capability_names("a"), ["root"]);
    assert_eq!(
        acl.capabilities_for("a", Operation::Write),
        Capabilities::ROOT
    );
    assert_eq!(Value::Object(acl.resultant()), json!({ "root": true }));
}

#[test]
fn the_resultant_acl_is_vaults() {
    let acl = nobody(&[
        r#"path "a" { capabilities = ["read", "create"] allowed_parameters = { x = ["1"] y = [] } denied_parameters = { z = [5] }
            required_parameters = ["r"] min_wrapping_ttl = "4.1s" max_wrapping_ttl = "1h0.9s" }
        path "b*" { policy = "deny" } path "c/+/d" { policy = "read" } path "*" { capabilities = ["list"] } path "d" {}"#,
    ]);
    let want = json!({
        "root": false,
        "exact_paths": {
            "a": {
                "capabilities": ["create", "read"], "allowed_parameters": { "x": ["1"], "y": [] }, "denied_parameters": { "z": [5] },
                "required_parameters": ["r"], "min_wrapping_ttl": 5, "max_wrapping_ttl": 3600,
            },
            "d": { "capabilities": ["deny"] },
        },
        "glob_paths": { "": { "capabilities": ["list"] }, "b": { "capabilities": ["deny"] } },
    });
    assert_eq!(Value::Object(acl.resultant()), want);
}

#[test]
fn a_decision_is_explained() {
    let acl = nobody(&[
        "path \"a/*\" { policy = \"read\" }\npath \"a/+/c\" {\n capabilities = [\"update\"] }",
        "path \"a/b/*\" { capabilities = [\"list\"] }\n\npath \"a/b/*\" { capabilities = [\"sudo\"] required_parameters = [\"x\"] }",
        "path \"{{identity.entity.name}}\" {}",
    ]);
    let ruling =
        |policy: &str, line, path: &str, capabilities: &[&'static str], note: &str| ExplainedRule {
            policy: policy.to_owned(),
            line,
            path: path.to_owned(),
            capabilities: capabilities.to_vec(),
            note: note.to_owned(),
        };
    let want = Explanation {
        allowed: false,
        reason: "the most specific matching path does not grant read".to_owned(),
        capabilities: vec!["list", "sudo"],
        decided_by: vec![
            ruling("b", 1, "a/b/*", &["list"], ""),
            ruling(
                "b",
                3,
                "a/b/*",
                &["sudo"],
                "has parameter or wrapping constraints",
            ),
        ],
        passed_over: vec![
            ruling("a", 2, "a/+/c", &["update"], ""),
            ruling("a", 1, "a/*", &["list", "read"], ""),
        ],
        left_out: vec![ruling(
            "c",
            1,
            "{{identity.entity.name}}",
            &["deny"],
            "{{identity.entity.name}} has no value for this token",
        )],
    };
    assert_eq!(acl.explain("a/b/c", Operation::Read), want);
    for (path, operation, allowed, reason) in [
        ("x", Operation::Read, false, "no rule matches this path"),
        (
            "a/x",
            Operation::Read,
            true,
            "allowed by the most specific matching path",
        ),
        (
            "a/b/c/",
            Operation::List,
            true,
            "allowed if the request meets the parameter and wrapping constraints",
        ),
        (
            "a/x",
            Operation::Write,
            false,
            "the most specific matching path does not grant update or create",
        ),
    ] {
        let answer = acl.explain(path, operation);
        assert_eq!(
            (answer.allowed, answer.reason.as_str()),
            (allowed, reason),
            "{path}"
        );
    }
}
