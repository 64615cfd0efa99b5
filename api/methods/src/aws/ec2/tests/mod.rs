//! Logins of EC2 instances, with real signatures.

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use strongroom_kit::{
    Failure,
    Operation::{Delete, List, Read, Write},
    RequestFields, StorageView as _, pem,
    testing::mutations,
};

use self::fixture::{DSA, Fixture, IAM_ROLE, Key, PROFILE, RSA, assert_rejected, document, merged};
use super::{certificates, fuzz};
use crate::{
    cloud::tests::{mount, read, write},
    metadata::string_map,
};

mod fixture;

const DAY_MS: u64 = 24 * 3600 * 1000;

fn nonce(text: &str) -> Value {
    json!({"nonce": text})
}

fn pkcs7(message: &[u8]) -> Value {
    json!({"nonce": "n", "pkcs7": BASE64_STANDARD.encode(message)})
}

fn identity(document: &Value, signature: &[u8]) -> Value {
    let document = BASE64_STANDARD.encode(document.to_string());
    json!({"nonce": "n", "pkcs7": "", "identity": document, "signature": BASE64_STANDARD.encode(signature)})
}

fn started_on(day: u8, nonce: &str) -> Value {
    let time = json!({"pendingTime": format!("2023-01-0{day}T00:00:00Z")});
    merged(
        pkcs7(&DSA.pkcs7(&merged(document(), time))),
        json!({"nonce": nonce}),
    )
}

fn inferring() -> Value {
    json!({"auth_type": "iam", "inferred_entity_type": "ec2_instance", "inferred_aws_region": "eu-west-1"})
}

fn create_tag(aws: &Fixture, role: &str, fields: &Value) -> String {
    let response = aws
        .mount
        .data(Write, &format!("role/{role}/tag"), fields)
        .unwrap();
    assert_eq!(response["tag_key"], "Role");
    let tag = response["tag_value"].as_str().unwrap();
    aws.change(|cloud| tag.clone_into(&mut cloud.tag));
    tag.to_owned()
}

#[test]
fn built_in_certificates_are_self_signed() {
    let all = pem::certificates(certificates::BUILT_IN_PEM).unwrap();
    assert_eq!(
        (all.len(), certificates::BUILT_IN_VERIFIERS.len()),
        (41, 41)
    );
    for (der, key) in all.iter().zip(&*certificates::BUILT_IN_VERIFIERS) {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).unwrap();
        assert!(certificate.subject().to_string().contains("O=Amazon"));
        let (signed, signature) = (
            certificate.tbs_certificate.as_ref(),
            &certificate.signature_value.data,
        );
        let is_valid = match certificate
            .signature_algorithm
            .algorithm
            .to_id_string()
            .as_str()
        {
            "1.2.840.10040.4.3" => key.verifies(&SHA1_FOR_LEGACY_USE_ONLY, signed, signature),
            "1.2.840.113549.1.1.11" => key.verifies(&SHA256, signed, signature),
            _ => certificate.verify_signature(None).is_ok(),
        };
        assert!(is_valid, "{}", certificate.raw_serial_as_string());
    }
}

#[test]
fn mutated_input_does_not_panic() {
    for (seeds, check) in fuzz::PARSERS {
        let mutated = seeds()
            .into_iter()
            .flat_map(|seed| mutations(&seed).collect::<Vec<_>>());
        assert!(mutated.filter(|input| !check(input)).count() > 0);
    }
    assert!(super::pkcs7::parse(&b"\x30\x80".repeat(6000)).is_none());
}

#[tokio::test]
async fn each_kind_of_signature_needs_a_certificate_of_its_type() {
    let aws = Fixture::start(json!({})).await;
    let wrapped = pem::encode("PKCS7", &DSA.pkcs7(&document()));
    let lines = wrapped
        .lines()
        .filter(|line| !line.starts_with('-'))
        .collect::<Vec<_>>();
    for separator in ["\n", " "] {
        aws.login(json!({"nonce": "n", "pkcs7": lines.join(separator)}))
            .await
            .unwrap();
    }
    let rsa2048 = pkcs7(&RSA.pkcs7(&document()));
    let detached = identity(&document(), &RSA.sign(document().to_string().as_bytes()));
    assert_rejected(aws.login(rsa2048.clone()).await, "config/certificate");
    for (kind, accepted, rejected) in [
        ("pkcs7", &rsa2048, &detached),
        ("identity", &detached, &rsa2048),
    ] {
        let certificate =
            json!({"aws_public_cert": BASE64_STANDARD.encode(RSA.pem()), "type": kind});
        write(&aws.mount, "config/certificate/rsa", certificate).await;
        assert_eq!(
            read(&aws.mount, "config/certificate/rsa"),
            json!({"aws_public_cert": RSA.pem(), "type": kind})
        );
        aws.login(accepted.clone()).await.unwrap();
        assert_rejected(
            aws.login(rejected.clone()).await,
            "failed to verify the signature",
        );
    }
    for (certificate, reason) in [
        (json!({}), "missing"),
        (json!({"aws_public_cert": "x"}), "one PEM certificate"),
        (
            json!({"aws_public_cert": DSA.pem() + &RSA.pem()}),
            "one PEM certificate",
        ),
        (
            json!({"aws_public_cert": DSA.pem(), "type": "identity"}),
            "RSA key",
        ),
        (json!({"aws_public_cert": DSA.pem(), "type": "x"}), "type"),
    ] {
        assert_rejected(
            aws.mount
                .run_blocking(Write, "config/certificate/bad", certificate),
            reason,
        );
    }
}

#[tokio::test]
async fn a_forged_document_is_rejected_without_a_call_to_aws() {
    let aws = Fixture::start(json!({})).await;
    for kind in ["pkcs7", "identity"] {
        let certificate = json!({"aws_public_cert": RSA.pem(), "type": kind});
        write(
            &aws.mount,
            &format!("config/certificate/{kind}"),
            certificate,
        )
        .await;
    }
    // Each message has its signer's certificate, with the serial number of a trusted one.
    for key in [Key::dsa(), Key::rsa()] {
        assert_rejected(
            aws.login(pkcs7(&key.pkcs7(&document()))).await,
            "failed to verify the signature",
        );
    }
    let mut edited = DSA.pkcs7(&document());
    let at = edited.windows(5).position(|part| part == b"ami-1").unwrap();
    edited[at + 4] = b'2';
    assert_rejected(
        aws.login(pkcs7(&edited)).await,
        "does not match its content",
    );
    let signature = RSA.sign(document().to_string().as_bytes());
    let other = merged(document(), json!({"instanceId": "i-2"}));
    assert_rejected(
        aws.login(identity(&other, &signature)).await,
        "failed to verify the signature",
    );
    for (fields, reason) in [
        (json!({"pkcs7": ""}), "required authentication values"),
        (json!({"pkcs7": "", "identity": "e30="}), "together"),
        (json!({"identity": "e30=", "signature": "e30="}), "not both"),
        (json!({"iam_request_body": "e30="}), "both ec2 and iam"),
        (json!({"pkcs7": "A".repeat(20_000)}), "longer than"),
        (
            pkcs7(&DSA.pkcs7(&json!({}))),
            "not an instance identity document",
        ),
        (
            pkcs7(&DSA.pkcs7(&merged(document(), json!({"accountId": "2"})))),
            "bound_account_id",
        ),
        (
            pkcs7(&DSA.pkcs7(&merged(document(), json!({"region": "a.example/"})))),
            "region",
        ),
    ] {
        assert_rejected(aws.login(fields).await, reason);
    }
    assert!(aws.server.requests().is_empty());
}

#[tokio::test]
async fn each_bound_admits_and_rejects() {
    for (field, inside, outside) in [
        ("bound_account_id", "1", "2"),
        ("bound_ami_id", "ami-1", "ami-*"),
        ("bound_ec2_instance_id", "i-1", "i-11"),
        (
            "bound_iam_instance_profile_arn",
            PROFILE,
            "arn:aws:iam::1:instance-profile/team",
        ),
        (
            "bound_iam_instance_profile_arn",
            "arn:aws:iam::1:instance-profile/team/*",
            "arn:aws:iam::*:instance-profile/team/web",
        ),
        (
            "bound_iam_role_arn",
            IAM_ROLE,
            "arn:aws:iam::2:role/team/web",
        ),
        (
            "bound_iam_role_arn",
            "arn:aws:iam::1:role/*",
            "arn:aws:iam::1:role/other/*",
        ),
        ("bound_region", "eu-west-1", "eu-west-2"),
        ("bound_subnet_id", "subnet-1", "subnet-2"),
        ("bound_vpc_id", "vpc-1", "vpc-2"),
    ] {
        for is_ec2 in [true, field == "bound_region"] {
            let kind = if is_ec2 { json!({}) } else { inferring() };
            let aws = Fixture::start(merged(kind, json!({field: [outside, inside]}))).await;
            let login = async || {
                if is_ec2 {
                    aws.login(nonce("n")).await
                } else {
                    aws.iam_login().await
                }
            };
            let grant = login().await.unwrap();
            aws.mount.renew(&grant.internal).await.unwrap().unwrap();
            write(&aws.mount, "role/web", json!({field: outside})).await;
            assert_eq!(read(&aws.mount, "role/web")[field], json!([outside]));
            assert_rejected(login().await, field);
            assert_rejected(aws.mount.renew(&grant.internal).await, field);
        }
    }
}

#[tokio::test]
async fn the_instance_must_be_what_ec2_and_iam_say() {
    let aws = Fixture::start(json!({"bound_iam_role_arn": "*"})).await;
    let grant = aws.login(nonce("n")).await.unwrap();
    let other = merged(document(), json!({"instanceId": "i-2"}));
    assert_rejected(aws.login(pkcs7(&DSA.pkcs7(&other))).await, "does not list");
    // Each change is found before the one above it.
    let changes: [(fn(&mut fixture::Cloud), _); 5] = [
        (
            |cloud| cloud.profile = "arn:aws:iam::2:instance-profile/team/web",
            "another AWS account",
        ),
        (|cloud| cloud.profile = "", "bound_iam_role_arn"),
        (|cloud| cloud.state = "stopped", "'running'"),
        (|cloud| cloud.owner = "2", "another AWS account"),
        (
            |cloud| cloud.error = Some(("DescribeInstances", 400, "InvalidInstanceID.NotFound")),
            "NotFound",
        ),
    ];
    for (change, reason) in changes {
        aws.change(change);
        assert_rejected(aws.login(nonce("n")).await, reason);
        assert_rejected(aws.mount.renew(&grant.internal).await, reason);
    }
}

#[tokio::test]
async fn an_outage_is_a_server_error_and_does_not_use_up_the_first_login() {
    let aws = Fixture::start(json!({"bound_iam_role_arn": IAM_ROLE})).await;
    write(&aws.mount, "config/sts/1", json!({"sts_role": IAM_ROLE})).await;
    for action in ["AssumeRole", "DescribeInstances", "GetInstanceProfile"] {
        for (status, code) in [
            (503, "Unavailable"),
            (400, "RequestLimitExceeded"),
            (403, "AccessDenied"),
            (200, ""),
        ] {
            aws.change(|cloud| cloud.error = Some((action, status, code)));
            let error = aws.login(nonce("lost")).await.unwrap_err();
            assert!(
                matches!(error, Failure::Away(_)),
                "{action} {status}: {error:?}"
            );
        }
    }
    aws.change(|cloud| cloud.error = None);
    aws.login(nonce("n")).await.unwrap();
}

#[tokio::test]
async fn calls_about_another_account_assume_its_role() {
    let aws = Fixture::start(json!({})).await;
    assert_rejected(
        aws.mount.run_blocking(Write, "config/sts/1", "{}"),
        "missing sts role",
    );
    let sts = json!({"sts_role": IAM_ROLE, "external_id": "a&b"});
    write(&aws.mount, "config/sts/1", sts.clone()).await;
    assert_eq!(read(&aws.mount, "config/sts/1"), sts);
    aws.login(nonce("n")).await.unwrap();
    write(
        &aws.mount,
        "role/iam",
        json!({"bound_iam_principal_arn": IAM_ROLE}),
    )
    .await;
    let requests = aws.server.requests();
    assert_eq!(requests.len(), 4);
    for (pair, scope) in requests
        .chunks(2)
        .zip(["/eu-west-1/ec2/", "/us-east-1/iam/"])
    {
        assert!(pair[0].body.contains("ExternalId=a%26b"));
        assert!(pair[0].header("authorization").contains("Credential=own/"));
        assert!(
            pair[1]
                .header("authorization")
                .contains("Credential=assumed/")
        );
        assert!(pair[1].header("authorization").contains(scope));
        assert_eq!(pair[1].header("x-amz-security-token"), "session");
    }
}

#[tokio::test]
async fn only_the_first_client_can_log_in_again() {
    let aws = Fixture::start(json!({})).await;
    assert_rejected(aws.login(nonce(&"n".repeat(129))).await, "128");
    let first = aws.login(json!({})).await.unwrap();
    let generated = &first.metadata["nonce"];
    assert_rejected(aws.login(json!({})).await, "nonce mismatch");
    assert_rejected(aws.login(nonce("other")).await, "nonce mismatch");
    assert_rejected(aws.login(started_on(3, "other")).await, "nonce mismatch");
    assert_rejected(aws.login(nonce("")).await, "disabled");
    assert_rejected(aws.login(started_on(1, generated)).await, "older");
    let second = aws.login(nonce(generated)).await.unwrap();
    assert!(!second.metadata.contains_key("nonce"));
    let now = "2023-11-14T22:13:20Z";
    let entry = json!({
        "client_nonce": generated, "creation_time": now, "disallow_reauthentication": false, "expiration_time": "2023-12-16T22:13:20Z",
        "last_updated_time": now, "pending_time": "2023-01-02T00:00:00Z", "role": "web",
    });
    assert_eq!(read(&aws.mount, "identity-whitelist/i-1"), entry);
    aws.mount
        .run_blocking(Delete, "identity-accesslist/i-1", "{}")
        .unwrap();
    assert_rejected(aws.mount.renew(&first.internal).await, "access list");

    // Of two first logins at the same time, one commits.
    let login = |nonce| merged(started_on(2, nonce), json!({"role": "web"}));
    let (_, one) = aws
        .mount
        .run_uncommitted(Write, "login", login("a"))
        .await
        .unwrap();
    let (_, other) = aws
        .mount
        .run_uncommitted(Write, "login", login("b"))
        .await
        .unwrap();
    assert_eq!(
        [one, other].map(|writes| aws.mount.data.commit(writes)),
        [true, false]
    );
}

#[tokio::test]
async fn a_restarted_instance_can_change_its_nonce_if_migration_is_allowed() {
    let aws = Fixture::start(json!({"allow_instance_migration": true})).await;
    aws.login(started_on(2, "old")).await.unwrap();
    assert_rejected(aws.login(started_on(2, "new")).await, "nonce mismatch");
    for _ in 0..2 {
        aws.login(started_on(3, "new")).await.unwrap();
    }
    assert_rejected(aws.login(started_on(3, "old")).await, "nonce mismatch");
}

#[tokio::test]
async fn a_migration_gives_no_access_to_a_role_that_does_not_allow_one() {
    let aws = Fixture::start(json!({"allow_instance_migration": true})).await;
    let role = json!({"auth_type": "ec2", "bound_account_id": "1"});
    write(&aws.mount, "role/strict", role).await;
    let strict = |day, nonce| merged(started_on(day, nonce), json!({"role": "strict"}));
    aws.login(strict(2, "old")).await.unwrap();
    aws.login(started_on(3, "new")).await.unwrap();
    assert_rejected(aws.login(strict(3, "new")).await, "nonce mismatch");
    aws.login(strict(3, "old")).await.unwrap();
}

#[tokio::test]
async fn role_tag_and_client_can_each_disallow_reauthentication() {
    let once = json!({"disallow_reauthentication": true});
    for (role, fields) in [
        (once.clone(), json!({})),
        (json!({"role_tag": "Role"}), nonce("n")),
        (json!({}), nonce("")),
    ] {
        let aws = Fixture::start(role.clone()).await;
        if role.get("role_tag").is_some() {
            create_tag(&aws, "web", &once);
        }
        let grant = aws.login(fields.clone()).await.unwrap();
        assert!(!grant.metadata.contains_key("nonce"));
        write(
            &aws.mount,
            "role/web",
            json!({"disallow_reauthentication": false, "role_tag": ""}),
        )
        .await;
        assert_rejected(aws.login(fields).await, "reauthentication is disabled");
        aws.mount.renew(&grant.internal).await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn a_login_has_the_configured_alias_and_metadata() {
    let aws = Fixture::start(json!({"token_policies": "a"})).await;
    let grant = aws.login(nonce("n")).await.unwrap();
    let metadata = string_map([
        ("account_id", "1"),
        ("auth_type", "ec2"),
        ("role", "web"),
        ("role_tag_max_ttl", "0s"),
    ]);
    assert_eq!(grant.metadata, metadata);
    assert_eq!(
        read(&aws.mount, "role/web")["role_id"],
        grant.alias.unwrap().name
    );
    for (source, name) in [("instance_id", "i-1"), ("image_id", "ami-1")] {
        write(
            &aws.mount,
            "config/identity",
            json!({"ec2_alias": source, "ec2_metadata": "ami_id,region"}),
        )
        .await;
        let alias = aws.login(nonce("n")).await.unwrap().alias.unwrap();
        assert_eq!(alias.name, name);
        assert_eq!(
            alias.metadata,
            string_map([("ami_id", "ami-1"), ("region", "eu-west-1")])
        );
    }
    write(
        &aws.mount,
        "role/ami-1",
        json!({"auth_type": "ec2", "bound_ami_id": "ami-1"}),
    )
    .await;
    let unnamed = aws.login(json!({"role": "", "nonce": "n"})).await.unwrap();
    assert_eq!(unnamed.metadata["role"], "ami-1");
    write(
        &aws.mount,
        "role/web",
        json!({"token_policies": "b", "token_bound_cidrs": "10.0.0.0/8"}),
    )
    .await;
    assert_rejected(
        aws.mount.renew(&grant.internal).await,
        "policies have changed",
    );
    assert_eq!(aws.login(nonce("n")).await.unwrap_err(), Failure::Denied);
}

#[tokio::test]
async fn a_role_accepts_only_its_own_type_of_login() {
    let aws = Fixture::start(json!({})).await;
    assert_rejected(aws.iam_login().await, "iam not allowed");
    let aws = Fixture::start(inferring()).await;
    assert_rejected(aws.login(nonce("n")).await, "ec2 not allowed");
}

#[tokio::test]
async fn an_inferred_instance_is_required_besides_the_principal() {
    let aws = Fixture::start(
        json!({"auth_type": "iam", "bound_account_id": [], "bound_iam_principal_arn": IAM_ROLE}),
    )
    .await;
    let plain = aws.iam_login().await.unwrap();
    // What version 0.1.0 stores and reads.
    assert_eq!(
        Vec::from_iter(plain.internal.keys()),
        ["client", "policies", "role"]
    );
    aws.mount.renew(&plain.internal).await.unwrap().unwrap();
    write(&aws.mount, "role/web", inferring()).await;
    assert_rejected(
        aws.mount.renew(&plain.internal).await,
        "not issued to an instance",
    );
    write(
        &aws.mount,
        "config/identity",
        json!({"iam_metadata": "inferred_entity_id"}),
    )
    .await;
    assert_eq!(
        aws.iam_login().await.unwrap().metadata["inferred_entity_id"],
        "i-1"
    );
    aws.change(|cloud| cloud.session = "ada");
    assert_rejected(aws.iam_login().await, "not an EC2 instance");
    aws.change(|cloud| cloud.session = "i-1");
    write(
        &aws.mount,
        "role/web",
        json!({"bound_iam_principal_arn": "arn:aws:iam::2:*"}),
    )
    .await;
    assert_rejected(aws.iam_login().await, "does not belong");
}

#[tokio::test]
async fn a_role_tag_narrows_its_role() {
    let role = json!({"auth_type": "ec2", "bound_account_id": "1", "role_tag": "Role", "token_policies": "a,b", "token_ttl": 600});
    let aws = Fixture::start(role.clone()).await;
    assert_rejected(aws.login(nonce("n")).await, "missing tag");
    for (fields, policies, ttl) in [
        (json!({"policies": null}), vec!["a", "b"], (600, 0)),
        (json!({"policies": ""}), vec![], (600, 0)),
        (
            json!({"policies": "B", "max_ttl": 60, "instance_id": "i-1"}),
            vec!["b"],
            (60, 60),
        ),
    ] {
        create_tag(&aws, "web", &fields);
        let grant = aws.login(nonce("n")).await.unwrap();
        assert_eq!(grant.token.policies, policies);
        assert_eq!((grant.token.ttl.0, grant.token.max_ttl.0), ttl);
        assert_eq!(
            aws.mount.renew(&grant.internal).await.unwrap(),
            Some(grant.token)
        );
    }
    aws.change(|cloud| cloud.tag = cloud.tag.replace("p=b", "p=a"));
    assert_rejected(aws.login(nonce("n")).await, "verification failed");
    write(&aws.mount, "role/other", role.clone()).await;
    for (name, fields, reason) in [
        ("web", json!({"policies": "a,root"}), "the role lacks"),
        (
            "web",
            json!({"instance_id": "i-2"}),
            "unauthorized instance",
        ),
        ("other", json!({}), "verification failed"),
    ] {
        create_tag(&aws, name, &fields);
        assert_rejected(aws.login(nonce("n")).await, reason);
    }
    create_tag(&aws, "web", &json!({}));
    aws.mount.run_blocking(Delete, "role/web", "{}").unwrap();
    write(&aws.mount, "role/web", role).await;
    assert_rejected(aws.login(nonce("n")).await, "verification failed");
    assert_rejected(
        aws.mount
            .run_blocking(Write, "role/web/tag", json!({"policies": "a:d=false"})),
        "colon",
    );
    assert_rejected(
        aws.mount
            .run_blocking(Write, "role/web/tag", json!({"policies": "a".repeat(200)})),
        "255",
    );
}

#[tokio::test]
async fn a_denied_tag_neither_logs_in_nor_renews() {
    let aws = Fixture::start(json!({"role_tag": "Role"})).await;
    let tag = create_tag(&aws, "web", &json!({}));
    let grant = aws.login(nonce("n")).await.unwrap();
    assert_rejected(
        aws.mount
            .run_blocking(Write, &format!("roletag-denylist/{tag}x"), "{}"),
        "verification failed",
    );
    write(
        &aws.mount,
        &format!("roletag-blacklist/{}", BASE64_STANDARD.encode(&tag)),
        json!({}),
    )
    .await;
    assert_eq!(
        aws.mount.data(List, "roletag-denylist", "{}").unwrap()["keys"],
        json!([tag])
    );
    let path = format!("roletag-denylist/{tag}");
    assert_eq!(
        read(&aws.mount, &path)["expiration_time"],
        "2023-12-16T22:13:20Z"
    );
    assert_rejected(aws.login(nonce("n")).await, "deny listed");
    assert_rejected(aws.mount.renew(&grant.internal).await, "deny listed");
    aws.mount.run_blocking(Delete, &path, "{}").unwrap();
    aws.login(nonce("n")).await.unwrap();
}

#[tokio::test]
async fn tidying_removes_entries_after_their_safety_buffer() {
    let mut aws = Fixture::start(json!({"role_tag": "Role"})).await;
    let tag = create_tag(&aws, "web", &json!({}));
    let grant = aws.login(nonce("n")).await.unwrap();
    let start_ms = aws.mount.now_ms;
    aws.mount.now_ms += 10 * DAY_MS;
    let internal = RequestFields::from(json!(grant.internal).as_object().unwrap().clone());
    let renewal = aws.mount.with_transaction(&internal, async |cx| {
        aws.mount.table.renew_token(cx, &internal).await
    });
    renewal.await.unwrap();
    write(&aws.mount, &format!("roletag-denylist/{tag}"), json!({})).await;
    assert_eq!(
        aws.mount
            .run_blocking(Read, "config/tidy/roletag-denylist", "{}")
            .unwrap_err(),
        Failure::NotFound
    );
    write(
        &aws.mount,
        "config/tidy/roletag-blacklist",
        json!({"disable_periodic_tidy": true}),
    )
    .await;
    let settings = json!({"disable_periodic_tidy": true, "safety_buffer": 15_552_000});
    assert_eq!(read(&aws.mount, "config/tidy/roletag-denylist"), settings);
    let lists = ["identity-accesslist", "roletag-denylist"];
    // Both entries expire on day 42.
    for (day, left) in [
        (44, [true, true]),
        (46, [false, true]),
        (300, [false, true]),
    ] {
        aws.mount.now_ms = start_ms + day * DAY_MS;
        aws.mount
            .with_transaction(&internal, async |cx| {
                aws.mount.table.run_periodic_task(cx).await
            })
            .await
            .unwrap();
        assert_eq!(
            lists.map(|list| aws.mount.run_blocking(List, list, "{}").is_ok()),
            left,
            "day {day}"
        );
    }
    for (buffer, is_left) in [("7200h", true), ("1h", false)] {
        let response = write(
            &aws.mount,
            "tidy/roletag-denylist",
            json!({"safety_buffer": buffer}),
        )
        .await;
        assert_eq!(response.status, Some(202));
        assert_eq!(
            aws.mount.run_blocking(List, lists[1], "{}").is_ok(),
            is_left
        );
    }
}

#[test]
fn a_role_has_no_setting_that_its_logins_would_not_enforce() {
    let mount = mount("aws");
    let iam = json!({"bound_iam_principal_arn": "arn:aws:iam::1:*"});
    let ec2 = json!({"auth_type": "ec2", "bound_ami_id": "ami-1"});
    for (base, more, reason) in [
        (&iam, json!({"bound_vpc_id": "vpc-1"}), "bound_vpc_id"),
        (&iam, json!({"role_tag": "Role"}), "role_tag"),
        (
            &iam,
            json!({"disallow_reauthentication": true}),
            "disallow_reauthentication",
        ),
        (
            &iam,
            json!({"inferred_entity_type": "ec2_instance"}),
            "inferred_aws_region",
        ),
        (&iam, json!({"auth_type": "x"}), "auth_type"),
        (&inferring(), json!({}), "at least one bound"),
        (
            &inferring(),
            json!({"bound_region": "eu-west-1"}),
            "bound_region",
        ),
        (
            &inferring(),
            json!({"bound_ami_id": "ami-1", "inferred_entity_type": "x"}),
            "ec2_instance",
        ),
        (&ec2, iam.clone(), "bound_iam_principal_arn"),
        (&ec2, json!({"bound_ami_id": []}), "at least one bound"),
        (&ec2, json!({"bound_vpc": "vpc-1"}), "bound_vpc"),
        (
            &ec2,
            json!({"allow_instance_migration": true, "disallow_reauthentication": true}),
            "mutually exclusive",
        ),
    ] {
        assert_rejected(
            mount.run_blocking(Write, "role/r", merged(base.clone(), more)),
            reason,
        );
    }
    mount
        .run_blocking(
            Write,
            "role/r",
            merged(inferring(), json!({"bound_ami_id": "ami-1"})),
        )
        .unwrap();
    assert_rejected(
        mount.run_blocking(
            Write,
            "role/r",
            merged(iam, json!({"inferred_entity_type": ""})),
        ),
        "bound_ami_id",
    );
    assert_rejected(
        mount.run_blocking(Write, "role/r", ec2),
        "changing auth_type",
    );
}

#[tokio::test]
async fn feature_level_1_stores_nothing_new() {
    let mount = mount("aws");
    mount.data.set_feature_level(1);
    for (path, fields) in [
        (
            "role/r",
            json!({"auth_type": "ec2", "bound_ami_id": "ami-1"}),
        ),
        (
            "role/r",
            merged(inferring(), json!({"bound_ami_id": "ami-1"})),
        ),
        ("role/r/tag", json!({})),
        (
            "config/certificate/c",
            json!({"aws_public_cert": DSA.pem()}),
        ),
        ("config/sts/1", json!({"sts_role": IAM_ROLE})),
        ("config/tidy/identity-accesslist", json!({})),
        ("config/tidy/roletag-blacklist", json!({})),
        ("roletag-denylist/x", json!({})),
    ] {
        assert_rejected(mount.run_blocking(Write, path, fields), "feature level 2");
    }
    assert!(mount.data.paths().is_empty());
    // As Terraform sends them, and two that version 0.1.0 ignores.
    let unused = json!({
        "bound_iam_principal_arn": "arn:aws:iam::1:*", "bound_ami_id": [], "role_tag": "", "disallow_reauthentication": false,
        "allow_instance_migration": true, "inferred_aws_region": "eu-west-1",
    });
    assert_eq!(write(&mount, "role/r", unused).await.warnings.len(), 2);
    let stored = mount.data.get("role/r", false).await.unwrap().unwrap();
    let stored: serde_json::Map<_, _> = serde_json::from_slice(&stored.value).unwrap();
    let names = Vec::from_iter(stored.keys().filter(|name| !name.starts_with("token_")));
    assert_eq!(
        names,
        [
            "auth_type",
            "bound_iam_principal_arn",
            "bound_iam_principal_id",
            "resolve_aws_unique_ids",
            "role_id"
        ]
    );
}
