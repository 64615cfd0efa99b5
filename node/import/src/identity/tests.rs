use prost::Message;
use serde_json::{Value, json};
use strongroom_api::mounts::Mount;
use strongroom_kit::Operation;

use super::messages::{Alias, Any, Bucket, BucketItem, Enforcement, Entity, Group, Method};
use crate::{
    Effect, Error, Product,
    testing::{Converted, convert_mount, source},
};

const ACCESSOR: &str = "auth_userpass_1";

fn bucket(kind: &str, messages: &[impl Message]) -> Vec<u8> {
    let items = messages.iter().map(|message| BucketItem {
        id: "id".to_owned(),
        message: Some(Any {
            type_url: format!("type.googleapis.com/identity.{kind}"),
            value: message.encode_to_vec(),
        }),
    });
    let items = items.collect();
    Bucket { items }.encode_to_vec()
}

fn alias(owner: &str, name: &str) -> Alias {
    Alias {
        id: format!("{owner}-{name}"),
        name: name.to_owned(),
        mount_accessor: ACCESSOR.to_owned(),
        ..Alias::default()
    }
}

fn entity(id: &str, name: &str, aliases: &[&str]) -> Entity {
    Entity {
        id: id.to_owned(),
        name: name.to_owned(),
        aliases: aliases.iter().map(|name| alias(id, name)).collect(),
        ..Entity::default()
    }
}

fn group(id: &str, parents: &[&str], members: &[&str]) -> Group {
    Group {
        id: id.to_owned(),
        name: id.to_owned(),
        parents: parents.iter().map(|id| (*id).to_owned()).collect(),
        members: members.iter().map(|id| (*id).to_owned()).collect(),
        ..Group::default()
    }
}

fn attempt(records: Vec<(&str, Vec<u8>)>) -> (Converted, Result<(), Error>) {
    let mut userpass = Mount::new("auth/userpass/", "userpass", "");
    userpass.accessor = ACCESSOR.to_owned();
    let mut outcome = Ok(());
    let converted = convert_mount(
        &source(Product::Vault, records),
        Mount::new("identity/", "identity", ""),
        vec![userpass],
        |job| {
            outcome = super::convert(job, std::slice::from_ref(job.namespace));
            Ok(())
        },
    );
    (converted, outcome)
}

fn converted(records: Vec<(&str, Vec<u8>)>) -> Converted {
    let (converted, outcome) = attempt(records);
    outcome.unwrap();
    converted
}

fn read(converted: &Converted, path: &str) -> Value {
    converted.mount.data(Operation::Read, path, "{}").unwrap()
}

fn subjects(converted: &Converted, effect: Effect) -> Vec<&str> {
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
    let disabled = subjects(&done, Effect::Disabled);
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
    assert!(done.findings.is_empty() && done.open.is_empty());
}

#[test]
fn what_may_hide_a_restriction_stops_the_import() {
    let twins = [("a", "ops"), ("b", "Ops")].map(|(id, name)| Group {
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
        assert!(matches!(outcome, Err(Error::Unsupported(_))), "{outcome:?}");
    }
}

#[test]
fn an_enforcement_outlives_its_unsupported_method() {
    let method = Method {
        kind: "duo".to_owned(),
        id: "duo".to_owned(),
        ..Method::default()
    };
    let enforcement = Enforcement {
        name: "all".to_owned(),
        method_ids: vec!["duo".to_owned()],
        types: vec!["userpass".to_owned()],
        ..Enforcement::default()
    };
    let done = converted(vec![
        ("sys/login-mfa/method/duo", method.encode_to_vec()),
        ("sys/login-mfa/enforcement/1", enforcement.encode_to_vec()),
    ]);
    let path = "mfa/login-enforcement/all";
    assert_eq!(read(&done, path)["auth_method_types"], json!(["userpass"]));
    assert_eq!(subjects(&done, Effect::Disabled), [path]);
    assert_eq!(subjects(&done, Effect::NotImported), ["mfa/method/duo"]);
    assert!(done.open.is_empty());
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
    assert_eq!(subjects(&done, Effect::Disabled), paths);
}
