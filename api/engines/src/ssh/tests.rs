//! Certificates are looked at by `ssh-keygen`, which also checks their signature: what it says is
//! what a server would see.

use std::process::Command;

use serde_json::{Value, json};
use strongroom_kit::{Failure, Operation, testing::TestMount};

/// Made by `ssh-keygen`, each with its public half.
const KEYS: &str = include_str!("../../recorded/ssh_keys.json");

async fn write(mount: &TestMount<'_>, path: &str, body: Value) -> Value {
    let answer = mount.run(Operation::Write, path, &body).await;
    let answer = answer.unwrap_or_else(|error| panic!("{path} {body}: {error}"));
    let data = answer
        .data
        .map(|data| serde_json::from_slice(&data).unwrap());
    data.unwrap_or_default()
}

fn error(mount: &TestMount<'_>, path: &str, body: Value) -> String {
    match mount.run_blocking(Operation::Write, path, &body) {
        Err(Failure::BadRequest(why)) => why,
        other => panic!("{path} {body}: {other:?}"),
    }
}

/// What `ssh-keygen` says of it.
fn look(certificate: &Value) -> String {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), certificate.as_str().unwrap()).unwrap();
    let said = Command::new("ssh-keygen")
        .arg("-Lf")
        .arg(file.path())
        .output();
    let said = said.expect("ssh-keygen is part of OpenSSH, which git needs");
    assert!(
        said.status.success(),
        "{}",
        String::from_utf8_lossy(&said.stderr)
    );
    String::from_utf8(said.stdout).unwrap()
}

#[tokio::test]
#[ignore = "needs ssh-keygen"]
async fn all_kinds_of_keys_sign() {
    let mount = TestMount::new(&crate::tables::SSH);
    let keys: Vec<Value> = serde_json::from_str(KEYS).unwrap();
    let role = json!({
        "key_type": "ca", "allow_user_certificates": true, "allowed_users": "*", "ttl": "1h",
        "default_extensions": {"permit-pty": ""}, "default_critical_options": {"source-address": "10.0.0.0/8"},
    });
    write(&mount, "roles/ann@ops", role).await;
    let user = &keys[0]["public"];
    for key in &keys {
        let body = json!({"private_key": key["private"], "public_key": key["public"], "set_default": true});
        let issuer = write(&mount, "issuers/import", body).await;
        let body = json!({"public_key": user, "valid_principals": "ann,bob"});
        let signed = write(&mount, "sign/ann@ops", body).await;
        assert_eq!(signed["issuer_id"], issuer["issuer_id"]);
        let message = look(&signed["signed_key"]);
        let serial = u64::from_str_radix(signed["serial_number"].as_str().unwrap(), 16).unwrap();
        for part in [
            "Type: ssh-ed25519-cert-v01@openssh.com user certificate",
            &format!("Serial: {serial}"),
            "                ann\n                bob\n",
            "source-address 10.0.0.0/8",
            "permit-pty",
            "Key ID: \"vault-somebody-",
            key["signs"].as_str().unwrap(),
        ] {
            assert!(message.contains(part), "{part}:\n{message}");
        }
    }
    for (kind, bits) in [
        ("ed25519", 0),
        ("ec", 256),
        ("ec", 384),
        ("ec", 521),
        ("rsa", 2048),
    ] {
        let body = json!({"key_type": kind, "key_bits": bits});
        let mut issuer = body.clone();
        issuer["set_default"] = true.into();
        write(&mount, "issuers/import", issuer).await;
        let mut body = body;
        body["valid_principals"] = "ann".into();
        let issued = write(&mount, "issue/ann@ops", body).await;
        look(&issued["signed_key"]);
        // What is given out as a private key belongs to what was signed.
        let private = super::keys::SshPrivateKey::parse(issued["private_key"].as_str().unwrap());
        let public = private.unwrap().public_key().unwrap().to_openssh().unwrap();
        let body = json!({"public_key": public, "valid_principals": "ann"});
        let again = write(&mount, "sign/ann@ops", body).await;
        let key_id = |certificate: &Value| {
            let message = look(certificate);
            message
                .lines()
                .find(|line| line.contains("Key ID"))
                .unwrap()
                .to_owned()
        };
        assert_eq!(key_id(&again["signed_key"]), key_id(&issued["signed_key"]));
    }
    for (path, wrapped) in mount.data.paths() {
        assert_eq!(wrapped, path.starts_with("issuer-key/"), "{path}");
    }
}

#[tokio::test]
#[ignore = "needs ssh-keygen"]
async fn a_role_constrains_its_certificates() {
    let mut mount = TestMount::new(&crate::tables::SSH);
    mount.entity_id = "id";
    mount.names.insert("id".to_owned(), "ann".to_owned());
    let keys: Vec<Value> = serde_json::from_str(KEYS).unwrap();
    let user = &keys[0]["public"];
    write(&mount, "config/ca", json!({"key_type": "ed25519"})).await;
    let people = |more: Value| {
        let mut role = json!({"key_type": "ca", "allow_user_certificates": true});
        role.as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        role
    };
    let hosts = |more: Value| {
        let mut role =
            json!({"key_type": "ca", "allow_host_certificates": true, "allowed_domains": "a.org"});
        role.as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        role
    };
    let none = "a certificate with no principals would be valid for everyone; set valid_principals or default_user";
    let template = || {
        people(json!({"allowed_users": "{{identity.entity.name}}", "allowed_users_template": true}))
    };
    let names = |names: &str| json!({"valid_principals": names});
    let host = |name: &str| json!({"valid_principals": name, "cert_type": "host"});
    for (role, ask, want) in [
        (people(json!({})), json!({}), none),
        (
            people(json!({"allow_empty_principals": true})),
            json!({}),
            "*",
        ),
        (people(json!({"allowed_users": "*"})), json!({}), none),
        (
            hosts(json!({"allowed_domains": "*", "default_user": "a"})),
            host(""),
            none,
        ),
        (
            people(json!({"allowed_users": "*", "default_user": "a"})),
            names(""),
            "a",
        ),
        (
            people(
                json!({"allowed_users": "a", "default_user": "a", "allow_empty_principals": true}),
            ),
            names(" , "),
            "a",
        ),
        (
            people(json!({})),
            names("ann"),
            "role is not configured to allow any principals",
        ),
        (
            people(json!({"allowed_users": "ann"})),
            names("bob"),
            "bob is not a valid value for valid_principals",
        ),
        (
            people(json!({"allowed_users": "ann", "default_user": "ann"})),
            json!({}),
            "ann",
        ),
        (template(), names("ann"), "ann"),
        (
            template(),
            names("bob"),
            "bob is not a valid value for valid_principals",
        ),
        (
            people(json!({"allowed_users": "a"})),
            host("a"),
            "cert_type 'host' is not allowed by role",
        ),
        (
            people(json!({"allowed_users": "a"})),
            json!({"cert_type": "x"}),
            "cert_type must be either 'user' or 'host'",
        ),
        (
            people(json!({"allowed_users": "a"})),
            json!({"key_id": "x"}),
            "setting key_id is not allowed by role",
        ),
        (
            people(json!({"allowed_users": "*"})),
            json!({"valid_principals": "a", "extensions": {"permit-pty": ""}}),
            "extensions [permit-pty] are not on allowed list",
        ),
        (
            people(json!({"allowed_users": "*", "allowed_critical_options": "b"})),
            json!({"valid_principals": "a", "critical_options": {"a": ""}}),
            "critical options not on allowed list: [a]",
        ),
        (
            people(json!({"allowed_users": "*", "max_ttl": "1h"})),
            json!({"valid_principals": "a", "ttl": "2h"}),
            "ttl is larger than maximum allowed 3600",
        ),
        (
            people(json!({"allowed_users": "*", "allowed_user_key_lengths": {"rsa": 2048}})),
            json!({}),
            "public_key failed to meet the key requirements: key of type ed25519 is not allowed",
        ),
        (
            hosts(json!({"allow_subdomains": true})),
            host("x.a.org"),
            "x.a.org",
        ),
        (
            hosts(json!({"allow_subdomains": true})),
            host("a.org"),
            "a.org is not a valid value for valid_principals",
        ),
        (
            hosts(json!({"allow_subdomains": true})),
            host("xa.org"),
            "xa.org is not a valid value for valid_principals",
        ),
        (
            hosts(json!({"allow_bare_domains": true})),
            host("a.org"),
            "a.org",
        ),
        (hosts(json!({"allow_bare_domains": true})), host(""), none),
    ] {
        write(&mount, "roles/r", role.clone()).await;
        let mut ask = ask;
        ask["public_key"] = user.clone();
        let got = match mount.data(Operation::Write, "sign/r", &ask) {
            Err(Failure::BadRequest(reason)) => reason,
            Err(other) => panic!("{other:?}"),
            Ok(signed) => {
                let message = look(&signed["signed_key"]);
                let names = message.split("Principals: ").nth(1).unwrap();
                let names = names.split("Critical").next().unwrap().trim();
                if names == "(none)" {
                    "*".to_owned()
                } else {
                    names.to_owned()
                }
            }
        };
        assert_eq!(got, want, "{role} {ask}");
    }
    // What somebody is called makes neither a wildcard nor a list.
    write(&mount, "roles/r", template()).await;
    for name in ["*", "root,ann"] {
        mount.names.insert("id".to_owned(), name.to_owned());
        let ask = json!({"public_key": user, "valid_principals": "root"});
        let reason = "root is not a valid value for valid_principals";
        assert_eq!(error(&mount, "sign/r", ask), reason);
    }
}

#[tokio::test]
async fn an_otp_is_valid_once() {
    let mut mount = TestMount::new(&crate::tables::SSH);
    let role = json!({"key_type": "otp", "default_user": "ubuntu", "allowed_users": "a,b", "cidr_list": "10.0.0.0/8", "exclude_cidr_list": "10.1.0.0/16"});
    write(&mount, "roles/o", role).await;
    let outside = "Error validating IP: IP does not belong to role";
    for (body, reason) in [
        (json!({}), "Missing ip"),
        (json!({"ip": "x"}), "Invalid IP \"x\""),
        (json!({"ip": "9.9.9.9"}), outside),
        (json!({"ip": "10.1.0.1"}), outside),
        (
            json!({"ip": "10.0.0.1", "username": "c"}),
            "Username is not present is allowed users list",
        ),
    ] {
        assert_eq!(error(&mount, "creds/o", body), reason);
    }
    let ask = json!({"ip": "10.0.0.1", "username": "a"});
    let created = write(&mount, "creds/o", ask.clone()).await;
    let used = json!({"otp": created["key"]});
    let want = json!({"ip": "10.0.0.1", "role_name": "o", "username": "a"});
    assert_eq!(write(&mount, "verify", used.clone()).await, want);
    assert_eq!(error(&mount, "verify", used), "OTP not found");

    // One that nobody has used ends by itself, and is cleared away when others are made.
    let created = write(&mount, "creds/o", ask.clone()).await;
    mount.now_ms += 2_764_800_000;
    let used = json!({"otp": created["key"]});
    assert_eq!(error(&mount, "verify", used), "OTP not found");
    mount.now_ms += 2_764_800_000;
    write(&mount, "creds/o", ask).await;
    let stored = mount.data.paths().into_iter();
    assert_eq!(
        stored.filter(|(path, _)| path.starts_with("otp/")).count(),
        1
    );

    assert_eq!(
        write(&mount, "lookup", json!({"ip": "9.9.9.9"})).await,
        json!({"roles": null})
    );
    write(&mount, "config/zeroaddress", json!({"roles": "o"})).await;
    assert_eq!(
        write(&mount, "lookup", json!({"ip": "9.9.9.9"})).await,
        json!({"roles": ["o"]})
    );
    write(&mount, "creds/o", json!({"ip": "9.9.9.9"})).await;
    mount
        .run_blocking(Operation::Delete, "roles/o", "{}")
        .unwrap();
    assert!(
        mount
            .run_blocking(Operation::Read, "config/zeroaddress", "{}")
            .is_err()
    );
}

#[test]
fn issuers_answer_as_the_real_server() {
    let mount = TestMount::new(&crate::tables::SSH);
    let keys: Vec<Value> = serde_json::from_str(KEYS).unwrap();
    let (a, b) = (&keys[0], &keys[1]);
    for (path, body, reason) in [
        (
            "config/ca",
            json!({"private_key": "x", "public_key": "y"}),
            "could not parse public_key provided value",
        ),
        (
            "config/ca",
            json!({"private_key": "x"}),
            "importing a key needs both public_key and private_key; omit both to generate one",
        ),
        (
            "config/ca",
            json!({"generate_signing_key": false}),
            "missing public_key",
        ),
        (
            "config/ca",
            json!({"private_key": a["private"], "public_key": b["public"]}),
            "public_key does not match private_key",
        ),
        (
            "config/ca",
            json!({"key_type": "foo"}),
            "unknown ssh key pair algorithm: foo",
        ),
        (
            "config/ca",
            json!({"key_type": "rsa", "key_bits": 1024}),
            "refusing to generate weak rsa key: 1024 bits < 2048 bits",
        ),
        (
            "issuers/import/default",
            json!({"key_type": "ec"}),
            "the issuer name 'default' is reserved",
        ),
        (
            "config/issuers",
            json!({}),
            "default must be the name or ID of an issuer",
        ),
        (
            "config/issuers",
            json!({"default": "no"}),
            "error resolving issuer reference: unable to find issuer for reference: no",
        ),
        ("roles/r", json!({}), "missing key type"),
        (
            "roles/r",
            json!({"key_type": "ca"}),
            "a CA role needs allow_user_certificates=true or allow_host_certificates=true",
        ),
        (
            "roles/r",
            json!({"key_type": "otp"}),
            "missing default user",
        ),
        (
            "sign/none",
            json!({"public_key": a["public"]}),
            "Unknown role: none",
        ),
    ] {
        assert_eq!(error(&mount, path, body), reason, "{path}");
    }
    let write = |path: &str, body: Value| mount.run_blocking(Operation::Write, path, body).unwrap();
    let read = |path: &str| mount.data(Operation::Read, path, "{}");
    assert_eq!(
        read("config/ca").unwrap_err(),
        Failure::bad_request("keys haven't been configured yet")
    );
    let given = json!({"private_key": a["private"], "public_key": a["public"]});
    assert!(write("config/ca", given.clone()).warnings.is_empty());
    assert_eq!(write("config/ca", given).warnings.len(), 1);
    write("issuers/import/two", json!({"key_type": "ec"}));
    assert_eq!(
        error(&mount, "issuers/import/two", json!({"key_type": "ec"})),
        "issuer name already in use"
    );
    let first = read("issuer/default").unwrap();
    assert_eq!(first["public_key"], a["public"]);
    write("config/issuers", json!({"default": "two"}));
    assert_eq!(read("config/ca").unwrap()["issuer_name"], "two");
    let id = first["issuer_id"].as_str().unwrap();
    assert_eq!(read(&format!("issuer/{id}")).unwrap(), first);
    let removed = mount
        .run_blocking(Operation::Delete, "issuer/two", "{}")
        .unwrap();
    assert!(
        removed.warnings[0].starts_with("Deleted issuer"),
        "{removed:?}"
    );
    assert_eq!(
        read("config/issuers").unwrap_err(),
        Failure::bad_request("no default issuer currently configured")
    );
    let removed = mount
        .run_blocking(Operation::Delete, "config/ca", "{}")
        .unwrap();
    assert_eq!(
        removed.warnings,
        ["Deleted 1 issuers, including default issuer if configured."]
    );
    assert!(mount.data.paths().is_empty());
}

#[test]
fn a_second_write_to_config_ca_keeps_the_ca() {
    let mount = TestMount::new(&crate::tables::SSH);
    let keys: Vec<Value> = serde_json::from_str(KEYS).unwrap();
    let configure = |body: Value| mount.run_blocking(Operation::Write, "config/ca", body);
    configure(json!({"key_type": "ed25519"})).unwrap();
    let stored = mount.data.paths();
    let first = mount.data(Operation::Read, "config/ca", "{}").unwrap();
    for body in [
        json!({}),
        json!({"generate_signing_key": "true"}),
        json!({"key_type": "ed25519", "issuer_name": "next", "set_default": true}),
        json!({"private_key": keys[0]["private"], "public_key": keys[0]["public"]}),
    ] {
        let refused = error(&mount, "config/ca", body);
        assert!(refused.contains("delete them before reconfiguring"));
    }
    assert_eq!(mount.data.paths(), stored);
    assert_eq!(mount.data(Operation::Read, "config/ca", "{}"), Ok(first));
    mount
        .run_blocking(Operation::Delete, "config/ca", "{}")
        .unwrap();
    configure(json!({"key_type": "ed25519"})).unwrap();
}

#[tokio::test]
#[ignore = "needs ssh-keygen"]
async fn keys_and_roles_are_read_as_users_write_them() {
    let mount = TestMount::new(&crate::tables::SSH);
    let role = json!({
        "key_type": "ca", "allow_user_certificates": true, "allowed_users": "a", "default_user": "a",
        "default_extensions": [{"permit-pty": ""}],
    });
    write(&mount, "roles/r", role).await;
    for key in serde_json::from_str::<Vec<Value>>(KEYS).unwrap() {
        let indented = format!(
            "  {}",
            key["private"].as_str().unwrap().replace('\n', "\r\n  ")
        );
        let public = key["public"].as_str().unwrap();
        let words: Vec<_> = public.split_whitespace().collect();
        let issuer = write(
            &mount,
            "issuers/import",
            json!({"private_key": indented, "public_key": words[1], "set_default": true}),
        )
        .await;
        assert_eq!(issuer["public_key"], format!("{} {}\n", words[0], words[1]));
        for text in [format!("{}\n", words[1]), words.join("\t")] {
            let signed = write(&mount, "sign/r", json!({"public_key": text})).await;
            assert!(look(&signed["signed_key"]).contains("permit-pty"));
        }
    }
    for name in ["ed25519", "ssh-ed25519", "ecdsa-sha2-nistp256"] {
        let issued = write(&mount, "issue/r", json!({"key_type": name})).await;
        assert_eq!(issued["private_key_type"], name);
    }
    let tidied = mount
        .data(Operation::Delete, "tidy/dynamic-keys", "{}")
        .unwrap();
    assert_eq!(tidied["message"], "Removed 0 of 0 host keys.");
}

#[tokio::test]
async fn only_metadata_that_operators_write_is_a_list_by_default() {
    const METADATA: &str = "{{identity.entity.metadata.users}}";
    let mount = TestMount::new(&crate::tables::SSH);
    for (template, setting, level, want) in [
        (METADATA, None, 2, true),
        (METADATA, None, 1, false),
        (METADATA, Some(false), 2, false),
        (
            "{{identity.groups.names.ops.metadata.users}}",
            None,
            2,
            true,
        ),
        (
            "{{identity.entity.aliases.a.custom_metadata.users}}",
            None,
            2,
            true,
        ),
        (
            "{{identity.entity.aliases.a.metadata.users}}",
            None,
            2,
            false,
        ),
        ("{{identity.entity.name}}", None, 2, false),
        ("{{identity.entity.name}}", Some(true), 2, true),
        ("a-{{identity.entity.metadata.users}}", None, 2, false),
        (
            "{{identity.entity.metadata.users}}{{identity.entity.name}}",
            None,
            2,
            false,
        ),
    ] {
        mount.data.set_feature_level(level);
        let mut role = json!({
            "key_type": "ca", "allow_user_certificates": true, "allowed_users_template": true,
            "allowed_users": format!("{template},{METADATA}"),
        });
        if let Some(setting) = setting {
            role["allow_commas_in_identity_templates"] = setting.into();
        }
        write(&mount, "roles/r", role).await;
        // Writing back what was read changes nothing.
        let shown = mount.data(Operation::Read, "roles/r", "{}").unwrap();
        write(&mount, "roles/r", shown).await;
        let store = strongroom_kit::Transaction::new(&mount.data);
        let role: super::roles::SshRole = store.get_or_not_found("r").await.unwrap();
        assert_eq!(
            role.allows_commas_in(template),
            want,
            "{template} {setting:?} {level}"
        );
    }
}
