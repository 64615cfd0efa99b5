use prost::Message;
use serde_json::{Value, json};
use strongroom_api::mounts::Mount;
use strongroom_kit::Operation;

use super::messages::{
    AliasProto, AnyProto, EntityProto, GroupProto, IdentityBucketItemProto, IdentityBucketProto,
    MfaEnforcementProto, MfaMethodProto,
};
use crate::{
    FindingEffect, ImportError, SourceProduct,
    testing::{ConvertedTestMount, convert_mount, source_snapshot},
};

const ACCESSOR: &str = "auth_userpass_1";

fn bucket(kind: &str, messages: &[impl Message]) -> Vec<u8> {
    let items = messages.iter().map(|message| IdentityBucketItemProto {
        id: "id".to_owned(),
        message: Some(AnyProto {
            type_url: format!("type.googleapis.com/identity.{kind}"),
            value: message.encode_to_vec(),
        }),
    });
    let items = items.collect();
    IdentityBucketProto { items }.encode_to_vec()
}

fn alias(owner: &str, name: &str) -> AliasProto {
    AliasProto {
        id: format!("{owner}-{name}"),
        name: name.to_owned(),
        mount_accessor: ACCESSOR.to_owned(),
        ..AliasProto::default()
    }
}

fn entity(id: &str, name: &str, aliases: &[&str]) -> EntityProto {
    EntityProto {
        id: id.to_owned(),
        name: name.to_owned(),
        aliases: aliases.iter().map(|name| alias(id, name)).collect(),
        ..EntityProto::default()
    }
}

fn group(id: &str, parents: &[&str], members: &[&str]) -> GroupProto {
    GroupProto {
        id: id.to_owned(),
        name: id.to_owned(),
        parents: parents.iter().map(|id| (*id).to_owned()).collect(),
        members: members.iter().map(|id| (*id).to_owned()).collect(),
        ..GroupProto::default()
    }
}

fn attempt(records: Vec<(&str, Vec<u8>)>) -> (ConvertedTestMount, Result<(), ImportError>) {
    let mut userpass = Mount::new("auth/userpass/", "userpass", "");
    userpass.accessor = ACCESSOR.to_owned();
    let mut outcome = Ok(());
    let converted = convert_mount(
        &source_snapshot(SourceProduct::Vault, records),
        Mount::new("identity/", "identity", ""),
        vec![userpass],
        |job| {
            outcome = super::convert(job, std::slice::from_ref(job.namespace));
            Ok(())
        },
    );
    (converted, outcome)
}

fn converted(records: Vec<(&str, Vec<u8>)>) -> ConvertedTestMount {
    let (converted, outcome) = attempt(records);
    outcome.unwrap();
    converted
}

fn read(converted: &ConvertedTestMount, path: &str) -> Value {
    converted.mount.data(Operation::Read, path, "{}").unwrap()
}

fn subjects(converted: &ConvertedTestMount, effect: FindingEffect) -> Vec<&str> {
    let findings = converted.findings.iter().filter(|it| it.effect == effect);
    findings.map(|it| it.subject.as_str()).collect()
}

#[test]
fn entities_that_share_an_alias_are_all_disabled() {
    let entities = [
        entity("a", "a", &["bob"]),
        entity("b", "b", &["Bob"]),
        entity("c", "c", &["carol", "caroline"]),
    ];
    let done = converted(vec![("packer/buckets/1", bucket("Entity", &entities))]);
    assert_eq!(read(&done, "entity/id/a")["disabled"], true);
    assert_eq!(read(&done, "entity/id/b")["disabled"], true);
    let several = read(&done, "entity/id/c");
    assert_eq!(several["disabled"], false);
    assert_eq!(several["aliases"].as_array().unwrap().len(), 2);
    let disabled = subjects(&done, FindingEffect::Disabled);
    assert_eq!(disabled, ["entity/id/a", "entity/id/b"]);
}

#[test]
fn a_renamed_entity_is_disabled_only_if_a_denial_uses_names() {
    let entities = [entity("a", "bob", &[]), entity("b", "Bob", &[])];
    for (capability, disabled) in [("read", false), ("deny", true)] {
        let policy = format!("path kv/{{{{identity.entity.name}}}} {capability}");
        let done = converted(vec![
            ("packer/buckets/1", bucket("EntityStorageEntry", &entities)),
            ("sys/policy/own", policy.into_bytes()),
        ]);
        assert_eq!(read(&done, "entity/name/bob")["id"], "a");
        assert_eq!(read(&done, "entity/name/Bob-b")["disabled"], disabled);
    }
}

#[test]
fn memberships_move_to_the_entity_and_dangling_ids_are_dropped() {
    let groups = [
        group("inner", &["outer", "gone"], &["a", "gone"]),
        group("outer", &[], &[]),
    ];
    let done = converted(vec![
        (
            "packer/buckets/1",
            bucket("Entity", &[entity("a", "a", &[])]),
        ),
        ("packer/group/buckets/1", bucket("Group", &groups)),
    ]);
    let inner = read(&done, "group/id/inner");
    assert_eq!(inner["member_entity_ids"], json!(["a"]));
    assert_eq!(inner["parent_group_ids"], json!(["outer"]));
    let outer = read(&done, "group/id/outer");
    assert_eq!(outer["member_group_ids"], json!(["inner"]));
    let entity = read(&done, "entity/id/a");
    assert_eq!(entity["inherited_group_ids"], json!(["outer"]));
    assert!(done.findings.is_empty() && done.pending_paths.is_empty());
}

#[test]
fn what_may_hide_a_restriction_stops_the_import() {
    let twins = [("a", "ops"), ("b", "Ops")].map(|(id, name)| GroupProto {
        alias: Some(alias(id, name)),
        ..group(id, &[], &[])
    });
    for record in [
        ("packer/buckets/1", vec![0x12, 0x7f]),
        (
            "packer/buckets/1",
            bucket("Robot", &[entity("a", "a", &[])]),
        ),
        ("packer/group/buckets/1", bucket("Group", &twins)),
        ("sys/login-mfa/enforcement/1", vec![0x0a, 0x7f]),
    ] {
        let (_, outcome) = attempt(vec![record]);
        assert!(
            matches!(outcome, Err(ImportError::Unsupported(_))),
            "{outcome:?}"
        );
    }
}

#[test]
fn an_enforcement_outlives_its_unsupported_method() {
    let method = MfaMethodProto {
        kind: "duo".to_owned(),
        id: "duo".to_owned(),
        ..MfaMethodProto::default()
    };
    let enforcement = MfaEnforcementProto {
        name: "all".to_owned(),
        method_ids: vec!["duo".to_owned()],
        types: vec!["userpass".to_owned()],
        ..MfaEnforcementProto::default()
    };
    let done = converted(vec![
        ("sys/login-mfa/method/duo", method.encode_to_vec()),
        ("sys/login-mfa/enforcement/1", enforcement.encode_to_vec()),
    ]);
    let path = "mfa/login-enforcement/all";
    assert_eq!(read(&done, path)["auth_method_types"], json!(["userpass"]));
    assert_eq!(subjects(&done, FindingEffect::Disabled), [path]);
    assert_eq!(
        subjects(&done, FindingEffect::NotImported),
        ["mfa/method/duo"]
    );
    assert!(done.pending_paths.is_empty());
}

#[test]
fn defaults_that_cannot_be_converted_allow_no_client() {
    let unknown = br#"{"allowed_client_ids":["*"],"only_on_mondays":true}"#;
    let done = converted(vec![
        ("oidc_tokens/named_keys/default", unknown.to_vec()),
        ("oidc_provider/provider/default", unknown.to_vec()),
    ]);
    let paths = ["oidc/key/default", "oidc/provider/default"];
    for path in paths {
        assert_eq!(read(&done, path)["allowed_client_ids"], json!([]));
    }
    assert_eq!(subjects(&done, FindingEffect::Disabled), paths);
}
