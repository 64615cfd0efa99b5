//! Username templates, and identity templates in policies and roles.

use std::sync::Arc;

use serde_json::json;
use strongroom_kit::{Operation, Rights, template::Template};

use super::{Parser, seeds};
use crate::state::policy::{Acl, Policy, Subject};

/// Bytes.
const MAX_OUTPUT: usize = 64 << 10;

pub(super) const PARSERS: &[Parser] = &[(username_seeds, username), (identity_seeds, identity)];

fn username_seeds() -> Vec<Vec<u8>> {
    seeds(&[
        r#"{{ printf "v-%s-%v-%d%%" (.RoleName | truncate 8) (random 20) (unix_time) | lowercase }}"#,
        r#"a {{- .DisplayName | replace "ä" `b` | uppercase | truncate_sha256 9 -}} c{{ uuid }}"#,
        r#"{{ timestamp "2006-01-02T15:04:05Z07:00 06 MST -0700" | base64 }}{{ unix_time_millis | sha256 }}"#,
    ])
}

/// The output is bounded.
fn username(input: &[u8]) -> bool {
    let fields = [("DisplayName", "tökän-İß-name"), ("RoleName", "web-app")];
    let Ok(text) = str::from_utf8(input) else {
        return false;
    };
    let Ok(template) = Template::parse(text, &fields.map(|(name, _)| name)) else {
        return false;
    };
    let output = template.make(&fields, 1_800_000_000_123);
    output.is_ok_and(|output| {
        assert!(output.len() <= MAX_OUTPUT);
        true
    })
}

fn identity_seeds() -> Vec<Vec<u8>> {
    seeds(&[
        "kv/{{identity.entity.name}}/{{ identity.entity.metadata.k }}/*",
        "kv/+/{{identity.entity.aliases.a.name}}-{{identity.entity.aliases.a.custom_metadata.k}}",
        "{{identity.entity.id}}/{{identity.entity.aliases.a.id}}/{{identity.entity.aliases.a.metadata.k}}",
        "kv/{{identity.groups.ids.g.name}}/{{identity.groups.ids.g.metadata.k}}{{identity.groups.names.dev.id}}",
    ])
}

/// An entity whose name, alias and metadata are all `value`.
pub(super) fn subject(value: &str) -> Subject {
    let metadata = json!({ "k": value });
    let alias =
        json!({ "id": "i", "name": value, "metadata": metadata, "custom_metadata": metadata });
    serde_json::from_value(json!({
        "entity": { "id": "e", "name": value, "metadata": metadata, "disabled": false, "aliases": { "a": alias } },
        "groups": [{ "id": "g", "name": "dev", "metadata": metadata }],
    }))
    .unwrap()
}

/// An entity that is named like a wildcard does not reach the path of another one.
fn identity(input: &[u8]) -> bool {
    let Ok(template) = str::from_utf8(input) else {
        return false;
    };
    let victim = subject("\u{10ffff}");
    let path = victim.fill(template);
    let text = json!({ "path": { template: { "capabilities": ["read"] } } }).to_string();
    let (Some(path), Ok(policy)) = (path, Policy::parse("fuzz", &text)) else {
        return false;
    };
    let policies = [Arc::new(policy)];
    let reads = |subject: &Subject| {
        let acl = Acl::new(&policies, subject);
        acl.rights(path.as_str(), Operation::Read).has(Rights::READ)
    };
    // The template's own wildcards and text may reach it.
    let is_exact = !template.contains(['+', '*', '\u{10ffff}']);
    if is_exact && path.contains('\u{10ffff}') {
        for name in ["*", "+", "+/*", "{{identity.entity.name}}"] {
            assert!(!reads(&subject(name)), "{name}");
        }
    }
    reads(&victim)
}
