//! Tests of LDIF templates, and of dynamic users when the directory or the leader fails.

use serde_json::{Value, json};
use strongroom_external::ldap::LdapChange;
use strongroom_kit::{
    Failure, Lease,
    Operation::{Delete, List, Read, Write},
    testing::TestMount,
};

use super::template::render_changes;
use crate::{
    ldap::testing::{self, DirectoryFault, FakeDirectory},
    testing::{Crash, crash, data, renew, revoke},
};

const GROUP: &str = "cn=staff,ou=people,dc=example";
const CREATION: &str = "\
dn: cn={{.Username}},ou=people,dc=example
cn: {{.Username}}
userPassword: {{.Password}}

dn: cn=staff,ou=people,dc=example
changetype: modify
add: member
member: cn={{.Username}},ou=people,dc=example
-
";
const DELETION: &str = "\
dn: cn=staff,ou=people,dc=example
changetype: modify
delete: member
member: cn={{.Username}},ou=people,dc=example
-

dn: cn={{.Username}},ou=people,dc=example
changetype: delete
";
const FAULTS: [DirectoryFault; 3] = [
    DirectoryFault::Code(50),
    DirectoryFault::DropRequest,
    DirectoryFault::DropResponse,
];

fn render(template: &str, username: &str) -> Result<Vec<LdapChange>, Failure> {
    let fields = [("Username".to_owned(), username.to_owned())].into();
    render_changes(template, &fields, Some("pé"), 0)
}

/// The DN and the values of the only entry that `template` adds.
fn added_entry(template: &str, username: &str) -> Vec<String> {
    let changes = render(template, username).unwrap();
    let [LdapChange::Add { dn, attributes }] = &changes[..] else {
        panic!("{changes:?}");
    };
    let values = attributes.iter().flat_map(|attribute| &attribute.values);
    let values = values.map(|value| String::from_utf8(value.to_vec()).unwrap());
    [dn.clone()].into_iter().chain(values).collect()
}

async fn write_role(mount: &TestMount<'static>, fields: Value) -> Result<Value, Failure> {
    data(mount, Write, "role/app", fields).await
}

async fn mount_with_role() -> (TestMount<'static>, FakeDirectory) {
    let (mount, directory) = testing::mount().await;
    directory.add_user("staff", "first");
    let role = json!({"creation_ldif": CREATION, "deletion_ldif": DELETION, "default_ttl": "1h"});
    write_role(&mount, role).await.unwrap();
    (mount, directory)
}

async fn issue(mount: &TestMount<'static>) -> Result<(Value, Lease), Failure> {
    let response = mount.run(Read, "creds/app", "{}").await?;
    Ok((
        serde_json::from_slice(&response.data.unwrap()).unwrap(),
        *response.lease.unwrap(),
    ))
}

async fn expire_provisional_leases(mount: &mut TestMount<'static>) {
    mount.now_ms += 60_000;
    for lease in mount.data.take_provisional_leases() {
        revoke(mount, &lease).await.unwrap();
    }
}

#[track_caller]
fn assert_no_user(directory: &FakeDirectory) {
    assert_eq!(directory.dns(), [GROUP]);
    assert!(directory.values(GROUP, "member").is_empty());
}

#[test]
fn folded_lines_comments_base64_and_any_line_end_are_read() {
    let text = "\u{feff}version: 1\n# a\n b\ndn: cn=a,\n dc=x\ncn: a\nsn:: w6k=\nCN:b\n  \n";
    for line_end in ["\n", "\r\n", "\r"] {
        assert_eq!(
            added_entry(&text.replace('\n', line_end), "a"),
            ["cn=a,dc=x", "a", "b", "é"]
        );
    }
}

#[test]
fn a_password_is_encoded_for_active_directory() {
    let template = "dn: cn=a\nunicodePwd::{{ printf \"%q\" .Password | utf16le | base64 }}";
    assert_eq!(
        render(template, "a,b").unwrap(),
        render("dn: cn=a\nunicodePwd:: IgBwAOkAIgA=", "a").unwrap()
    );
}

#[test]
fn a_name_is_escaped_in_dns_and_filters_only() {
    let template = r#"dn: cn={{.Username}},dc=x
cn: {{.Username}}
member:: {{printf "cn=%s,dc=x" .Username | base64}}
owner: cn={{.Username | truncate 2}},dc=x
seeAlso: cn={{.Username | replace ",ou=*" "_"}},dc=x
memberURL: ldap:///??sub?(cn={{.Username}})"#;
    let dn = r"cn=a\2cou\3d\2a,dc=x";
    assert_eq!(
        added_entry(template, "a,ou=*"),
        [
            dn,
            "a,ou=*",
            dn,
            r"cn=a\2c,dc=x",
            "cn=a_,dc=x",
            r"ldap:///??sub?(cn=a\2cou\3d\2a)"
        ]
    );
    for name in ["a\nsn: b", "a\r", " a", "a ", ":YQ=="] {
        assert!(render(template, name).is_err(), "{name:?}");
    }
}

proptest::proptest! {
    #[test]
    fn no_name_changes_the_structure_of_a_dn(name in "a[ -~é]{0,20}a") {
        let entry = added_entry("dn: cn={{.Username}},dc=x\ncn: {{.Username}}", &name);
        assert_eq!(entry[0].matches([',', '+', ';', '=']).collect::<String>(), "=,=");
        assert_eq!(entry[1..], [name]);
    }

    #[test]
    fn no_text_makes_the_parser_panic(text in "(dn|changetype|modify|add|é|[-:<# \r\n]){0,30}") {
        drop(render(&text, "a,b"));
    }
}

#[tokio::test]
async fn an_invalid_role_is_rejected_with_the_cause() {
    let (mount, _directory) = mount_with_role().await;
    for (field, text, cause) in [
        ("creation_ldif", "", "at least one record"),
        ("creation_ldif", "cn: a", "begin with a dn"),
        ("creation_ldif", "dn: cn=a", "no attributes"),
        ("creation_ldif", "dn: cn=a\ncn:< file:///missing", "URL"),
        ("creation_ldif", "dn: cn=a\ncn: a\ndn: cn=b", "line 3"),
        ("creation_ldif", "dn: cn=a\ncn:: !", "base64"),
        (
            "creation_ldif",
            "dn: cn=a\nchangetype: modify\nadd: cn\nsn: a",
            "line 4",
        ),
        (
            "deletion_ldif",
            "dn: cn=a\nchangetype: modrdn",
            "changetype",
        ),
        (
            "deletion_ldif",
            "dn: cn=a\ncontrol: 1.2\nchangetype: delete",
            "controls",
        ),
        ("rollback_ldif", CREATION, "Password"),
        ("username_template", "{{.Other}}", "Other"),
    ] {
        let error = write_role(&mount, json!({field: text}))
            .await
            .unwrap_err()
            .to_string();
        assert!(error.contains(field) && error.contains(cause), "{error}");
    }
}

#[tokio::test]
async fn a_role_is_updated_in_part_and_accepts_base64() {
    let (mount, _directory) = mount_with_role().await;
    write_role(&mount, json!({"rollback_ldif": "ZG46IGNuPWEKY246IGE="}))
        .await
        .unwrap();
    let expected = json!({
        "creation_ldif": CREATION, "deletion_ldif": DELETION, "rollback_ldif": "dn: cn=a\ncn: a",
        "username_template": "", "default_ttl": 3600, "max_ttl": 0,
    });
    assert_eq!(
        data(&mount, Read, "role/APP", json!({})).await,
        Ok(expected)
    );
    assert_eq!(
        data(&mount, List, "role", json!({})).await,
        Ok(json!({"keys": ["app"]}))
    );
}

#[tokio::test]
async fn a_user_exists_until_revocation_even_without_its_role() {
    let (mount, directory) = mount_with_role().await;
    let (user, lease) = issue(&mount).await.unwrap();
    let dn = user["distinguished_names"][0].as_str().unwrap();
    let password = user["password"].as_str().unwrap();
    assert!(directory.accepts(dn, password));
    assert_eq!(directory.values(GROUP, "member"), [dn]);
    assert!(!String::from_utf8_lossy(&lease.internal).contains(password));
    assert_eq!(renew(&mount, &lease).await.unwrap().ttl, 3600);

    mount.run(Delete, "role/app", "{}").await.unwrap();
    assert!(renew(&mount, &lease).await.is_err());
    let paths = mount.data.paths();
    revoke(&mount, &lease).await.unwrap();
    assert_no_user(&directory);
    assert_eq!(mount.data.paths(), paths);
}

#[tokio::test]
async fn an_existing_entry_is_left_alone() {
    let (mount, directory) = mount_with_role().await;
    write_role(&mount, json!({"username_template": "staff"}))
        .await
        .unwrap();
    assert!(
        issue(&mount)
            .await
            .unwrap_err()
            .to_string()
            .contains("already exists")
    );
    assert!(mount.data.take_provisional_leases().is_empty());
    assert!(directory.accepts(GROUP, "first"));
}

#[tokio::test]
async fn a_failure_at_any_change_leaves_no_user() {
    let (mut mount, directory) = mount_with_role().await;
    for step in 0..2 {
        for fault in FAULTS {
            directory.fail_change(step, fault);
            issue(&mount).await.unwrap_err();
            expire_provisional_leases(&mut mount).await;
            assert_no_user(&directory);
        }
        for fault in FAULTS {
            let (_, lease) = issue(&mount).await.unwrap();
            directory.fail_change(step, fault);
            revoke(&mount, &lease).await.unwrap_err();
            revoke(&mount, &lease).await.unwrap();
            assert_no_user(&directory);
        }
    }
}

#[tokio::test]
async fn a_leader_that_dies_at_any_commit_leaves_no_user() {
    let (mut mount, directory) = mount_with_role().await;
    // This rollback alone would leave the user.
    let (rollback, _) = DELETION.split_once("\n\n").unwrap();
    write_role(&mount, json!({"rollback_ldif": rollback}))
        .await
        .unwrap();
    for (commit, is_applied) in [(0, false), (0, true), (1, false)] {
        assert!(
            crash(
                &mount,
                Crash { commit, is_applied },
                Read,
                "creds/app",
                json!({})
            )
            .await
        );
        expire_provisional_leases(&mut mount).await;
        assert_no_user(&directory);
    }
}

#[tokio::test]
async fn a_creation_that_arrives_late_is_still_undone() {
    let (mount, directory) = mount_with_role().await;
    write_role(&mount, json!({"username_template": "late"}))
        .await
        .unwrap();
    directory.fail_change(0, DirectoryFault::DropRequest);
    issue(&mount).await.unwrap_err();
    let lease = mount.data.take_provisional_leases().remove(0);
    revoke(&mount, &lease).await.unwrap_err();

    directory.add_user("late", "password");
    revoke(&mount, &lease).await.unwrap();
    assert_no_user(&directory);
}

#[tokio::test]
async fn a_value_that_is_already_gone_does_not_shield_the_others() {
    let (mount, directory) = mount_with_role().await;
    let deletion = DELETION.replace(
        "delete: member\n",
        "delete: member\nmember: cn=gone\n-\ndelete: member\n",
    );
    write_role(&mount, json!({"deletion_ldif": deletion}))
        .await
        .unwrap();
    let (_, lease) = issue(&mount).await.unwrap();
    revoke(&mount, &lease).await.unwrap_err();
    assert_no_user(&directory);
}

#[tokio::test]
async fn active_directory_may_refuse_to_remove_a_deleted_member() {
    let (mount, directory) = mount_with_role().await;
    let (_, lease) = issue(&mount).await.unwrap();
    directory.fail_change(0, DirectoryFault::Code(53));
    revoke(&mount, &lease).await.unwrap();
}

#[tokio::test]
async fn a_user_that_another_directory_lacks_is_not_revoked() {
    let (mount, directory) = mount_with_role().await;
    let (_, lease) = issue(&mount).await.unwrap();
    let mut config = data(&mount, Read, "config", "{}").await.unwrap();
    let url = config["url"].as_str().unwrap().to_owned();
    let (other_mount, _) = mount_with_role().await;
    let other = data(&other_mount, Read, "config", "{}").await.unwrap();
    let response = mount.run(Write, "config", other).await.unwrap();
    assert!(response.warnings.concat().contains("url has changed"));
    let error = revoke(&mount, &lease).await.unwrap_err();
    assert!(error.to_string().contains("another url"), "{error}");

    // Any address of the right directory will do.
    config["url"] = format!("{url}/").into();
    mount.run(Write, "config", config).await.unwrap();
    revoke(&mount, &lease).await.unwrap();
    assert_no_user(&directory);
}

#[tokio::test]
async fn a_missing_entry_is_not_revoked_even_after_a_failed_attempt() {
    let (mount, directory) = mount_with_role().await;
    let (user, lease) = issue(&mount).await.unwrap();
    directory.fail_change(1, DirectoryFault::Code(50));
    revoke(&mount, &lease).await.unwrap_err();
    directory.remove_entry(user["distinguished_names"][0].as_str().unwrap());
    directory.fail_change(1, DirectoryFault::DropResponse);
    for _ in 0..3 {
        revoke(&mount, &lease).await.unwrap_err();
    }
}

#[tokio::test]
async fn a_deleted_group_does_not_keep_the_lease_of_a_deleted_user() {
    let (mount, directory) = mount_with_role().await;
    let (_, lease) = issue(&mount).await.unwrap();
    directory.remove_entry(GROUP);
    revoke(&mount, &lease).await.unwrap();
}

#[tokio::test]
async fn a_rollback_leaves_what_the_creation_did_not_change() {
    let (mut mount, directory) = mount_with_role().await;
    let change =
        format!("\ndn: {GROUP}\nchangetype: modify\nreplace: userPassword\nuserPassword: x\n");
    let role = json!({"creation_ldif": format!("{CREATION}{change}"), "deletion_ldif": format!("{DELETION}{change}")});
    write_role(&mount, role).await.unwrap();
    for step in 1..3 {
        directory.fail_change(step, DirectoryFault::Code(19));
        issue(&mount).await.unwrap_err();
        expire_provisional_leases(&mut mount).await;
        assert_no_user(&directory);
        assert!(directory.accepts(GROUP, "first"));
    }
}

#[tokio::test]
async fn an_interrupted_creation_removes_only_what_it_could_have_added() {
    let (mut mount, directory) = mount_with_role().await;
    let other = directory.add_user("other", "first");
    let creation = format!("dn: {GROUP}\nchangetype: modify\nadd: cn\ncn: added\n");
    let deletion = format!(
        "dn: {other}\nchangetype: delete\n\ndn: {GROUP}\nchangetype: modify\ndelete: cn\ncn: staff\ncn: added\n"
    );
    let role = json!({"creation_ldif": creation, "deletion_ldif": deletion});
    write_role(&mount, role).await.unwrap();
    directory.fail_change(0, DirectoryFault::DropResponse);
    issue(&mount).await.unwrap_err();
    assert_eq!(directory.values(GROUP, "cn"), ["staff", "added"]);
    expire_provisional_leases(&mut mount).await;
    assert_eq!(directory.values(GROUP, "cn"), ["staff"]);
    assert!(directory.accepts(&other, "first"));
}
