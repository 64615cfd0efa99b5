//! Fuzz targets for username templates, and for identity templates in policies and roles.

use std::sync::Arc;

use serde_json::json;
use strongroom_kit::{Capabilities, Operation, template::UsernameTemplate};

use super::{FuzzTarget, seeds};
use crate::state::policy::{Acl, AclPolicy, PolicySubject};

const MAX_OUTPUT_BYTES: usize = 64 << 10;

pub(super) const TARGETS: &[FuzzTarget] = &[
    (username_seeds, check_username_template),
    (identity_seeds, check_identity_template),
];

fn username_seeds() -> Vec<Vec<u8>> {
    seeds(&[
        r#"{{ printf "v-%s-%v-%d%%" (.RoleName | truncate 8) (random 20) (unix_time) | lowercase }}"#,
        r#"a {{- .DisplayName | replace "ä" `b` | uppercase | truncate_sha256 9 -}} c{{ uuid }}"#,
        r#"{{ timestamp "2006-01-02T15:04:05Z07:00 06 MST -0700" | base64 }}{{ unix_time_millis | sha256 }}"#,
    ])
}

/// Asserts that the output is bounded.
fn check_username_template(input: &[u8]) -> bool {
    let fields = [("DisplayName", "tökän-İß-name"), ("RoleName", "web-app")];
    let Ok(text) = str::from_utf8(input) else {
        return false;
    };
    let Ok(template) = UsernameTemplate::parse(text, &fields.map(|(name, _)| name)) else {
        return false;
    };
    let output = template.render(&fields, 1_800_000_000_123);
    output.is_ok_and(|output| {
        assert!(output.len() <= MAX_OUTPUT_BYTES);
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
pub(super) fn subject_named(value: &str) -> PolicySubject {
    let metadata = json!({ "k": value });
    let alias =
        json!({ "id": "i", "name": value, "metadata": metadata, "custom_metadata": metadata });
    serde_json::from_value(json!({
        "entity": { "id": "e", "name": value, "metadata": metadata, "disabled": false, "aliases": { "a": alias } },
        "groups": [{ "id": "g", "name": "dev", "metadata": metadata }],
    }))
    .unwrap()
}

/// Asserts that an entity named like a wildcard cannot read the path of another one.
fn check_identity_template(input: &[u8]) -> bool {
    let Ok(template) = str::from_utf8(input) else {
        return false;
    };
    let victim = subject_named("\u{10ffff}");
    let path = victim.expand(template);
    let text = json!({ "path": { template: { "capabilities": ["read"] } } }).to_string();
    let (Some(path), Ok(policy)) = (path, AclPolicy::parse("fuzz", &text)) else {
        return false;
    };

    let policies = [Arc::new(policy)];
    let can_read = |subject: &PolicySubject| {
        let acl = Acl::new(&policies, subject);
        acl.capabilities_for(path.as_str(), Operation::Read)
            .contains(Capabilities::READ)
    };
    // A template that has wildcards of its own, or the victim's name as text, may match the
    // victim's path legitimately.
    let is_exact = !template.contains(['+', '*', '\u{10ffff}']);
    if is_exact && path.contains('\u{10ffff}') {
        for name in ["*", "+", "+/*", "{{identity.entity.name}}"] {
            assert!(!can_read(&subject_named(name)), "{name}");
        }
    }
    can_read(&victim)
}
