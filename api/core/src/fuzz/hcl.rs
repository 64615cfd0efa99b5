//! Fuzz targets for the kit's HCL parser, ACL policies and password policies.

use std::sync::Arc;

use strongroom_kit::{
    Operation, RequestFields,
    hcl::{self, HclNode},
    password,
};

use super::{FuzzTarget, seeds, templates::subject_named};
use crate::state::policy::{Acl, AclPolicy, StoredPolicy};

pub(super) const TARGETS: &[FuzzTarget] = &[
    (policy_seeds, check_policy),
    (|| seeds(&[password::DEFAULT_POLICY]), check_password_policy),
];

fn policy_seeds() -> Vec<Vec<u8>> {
    seeds(&[
        &StoredPolicy::built_in("default").unwrap().policy,
        r#"/* a */ path "kv/+/a*" { capabilities = ["read", "list",] min_wrapping_ttl = "1m" max_wrapping_ttl = 90 } // b"#,
        r#"path "kv/a" { policy = "write", allowed_parameters = { "a" = ["x*", 1, true], "*" = [] } required_parameters = ["a"] }
           path "kv/a" { capabilities = ["sudo"] denied_parameters { b = [[-1.5e3], { c = null }] } }"#,
        r#"{"path": [{"kv/\u00e4/{{identity.entity.name}}": [{"capabilities": ["deny"]}, {"comment": "x"}]}]}"#,
    ])
}

/// Asserts that the tree survives a round trip through JSON, and that an allowed request gets the
/// capabilities that are reported for its path.
fn check_policy(input: &[u8]) -> bool {
    let Ok(text) = str::from_utf8(input) else {
        return false;
    };
    let items = match hcl::parse(text) {
        Ok(items) => items,
        Err(error) => {
            assert!((1..=text.split('\n').count()).contains(&(error.line as usize)));
            return false;
        }
    };

    let labels = hcl::labelled_blocks(&items, "path").unwrap_or_default();
    let paths = labels.iter().take(3).map(|(label, _)| label.name.clone());
    let paths: Vec<_> = paths.chain(["kv/a".to_owned()]).collect();
    let json = HclNode::Block(items).to_json();
    let reparsed = hcl::parse(&json.to_string()).unwrap();
    assert_eq!(HclNode::Block(reparsed).to_json(), json);

    let Ok(policy) = AclPolicy::parse("fuzz", text) else {
        return false;
    };
    let acl = Acl::new(&[Arc::new(policy)], &subject_named("bob"));
    assert!(!acl.is_root());
    let _ = acl.resultant();
    let fields = RequestFields::from(serde_json::Map::from_iter([("a".to_owned(), "xy".into())]));
    for path in paths.iter().map(String::as_str) {
        let _ = acl.can_see_mount(path);
        for operation in [Operation::List, Operation::Write] {
            let _ = acl.explain(path, operation);
            let allowed = acl.allows(path, operation, &fields, Some(60));
            assert!(
                allowed.is_none_or(
                    |capabilities| capabilities == acl.capabilities_for(path, operation)
                )
            );
        }
    }
    true
}

fn check_password_policy(input: &[u8]) -> bool {
    str::from_utf8(input).is_ok_and(|text| password::check(text).is_ok())
}
