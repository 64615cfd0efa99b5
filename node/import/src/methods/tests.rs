//! The records are shortened ones of Vault 2.0.1.

use serde_json::{Value, json};
use strongroom_api::mounts::Mount;
use strongroom_kit::{
    Cx,
    Operation::{List, Read, Write},
    RequestFields,
};

use crate::{
    FindingEffect, SourceProduct,
    testing::{ConvertedTestMount, NOW_MS, convert_mount, source_snapshot},
};

fn converted(kind: &str, records: &[(&str, Value)]) -> ConvertedTestMount {
    let records = records.iter().map(|(path, value)| {
        let text = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        (*path, text)
    });
    let mount = Mount::new(&format!("auth/{kind}/"), kind, "");
    let done = convert_mount(
        &source_snapshot(SourceProduct::Vault, records),
        mount,
        Vec::new(),
        super::convert,
    );
    assert!(done.pending_paths.is_empty(), "{:?}", done.pending_paths);
    done
}

fn subjects(done: &ConvertedTestMount, effect: FindingEffect) -> Vec<&str> {
    let findings = done.findings.iter().filter(|it| it.effect == effect);
    findings.map(|it| it.subject.as_str()).collect()
}

const ACCESSOR: &str = "86df2b80-281b-fe03-2e06-da75d8520e46";

/// A role with the secret ID `custom`, which expires an hour after the import, and with one whose
/// accessor is not in the index.
fn approle() -> ConvertedTestMount {
    let folder = "secret_id/789121734bb8c302131fac913f66e0e08f16dd08f867c1dd6eda6cb9c421a254";
    let live = format!("{folder}/73cd0b667c8c80fc4e572fc80b4d52004feb9947ca8544171e2ce3f79db2d737");
    let destroyed =
        format!("{folder}/360dc28732228fc04d8eb7474dbac8032cc5cc67957039867cb192a547ea6c69");
    let role = json!({
        "role_id": "id", "hmac_key": "72e94d9e-425a-1bf3-b9fd-df97ffca230f", "bind_secret_id": true,
        "policies": ["old"], "bound_cidr_list": "127.0.0.0/8, 10.0.0.0/8",
    });
    let secret_id = json!({"secret_id_accessor": ACCESSOR, "secret_id_num_uses": 2, "expiration_time": "2023-11-14T23:13:20Z"});
    let done = converted(
        "approle",
        &[
            (
                "accessor/4818895d53786522eec4e7505f9c76ecceec4995e45abf16e93bf8100302c00e",
                json!({}),
            ),
            ("role/app", role),
            ("salt", json!("2a1eb757-d7ef-fd46-1081-f56265fc22ea")),
            (live.as_str(), secret_id),
            (destroyed.as_str(), json!({"secret_id_accessor": "other"})),
        ],
    );
    assert!(done.findings.is_empty(), "{:?}", done.findings);
    done
}

#[test]
fn a_secret_id_keeps_its_accessor_and_uses() {
    let mount = approle().mount;
    let role = mount.data(Read, "role/app", "{}").unwrap();
    assert_eq!(role["token_policies"], json!(["old"]));
    assert_eq!(
        role["secret_id_bound_cidrs"],
        json!(["127.0.0.0/8", "10.0.0.0/8"])
    );
    let listed = mount.data(List, "role/app/secret-id", "{}").unwrap();
    assert_eq!(listed["keys"], json!([ACCESSOR]));
    let log_in = || {
        mount.run_blocking(
            Write,
            "login",
            json!({"role_id": "id", "secret_id": "custom"}),
        )
    };
    log_in().unwrap();
    let accessor = json!({"secret_id_accessor": ACCESSOR});
    let shown = mount.data(Write, "role/app/secret-id-accessor/lookup", accessor);
    assert_eq!(shown.unwrap()["secret_id_num_uses"], 1);
    log_in().unwrap();
    // The role, its name, and the mark for strict logins.
    assert_eq!(mount.data.paths().len(), 3);
    assert!(log_in().is_err());
}

#[test]
fn an_expired_secret_id_leaves_nothing() {
    let mut mount = approle().mount;
    assert_eq!(mount.data.paths().len(), 7);
    mount.now_ms = NOW_MS + 2 * 3_600_000;
    let table = strongroom_methods::table("approle").unwrap();
    let fields = RequestFields::default();
    let work = mount.with_transaction(&fields, async |cx: Cx<'_>| {
        table.run_periodic_task(cx).await
    });
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime.unwrap().block_on(work).unwrap();
    assert_eq!(mount.data.paths().len(), 3);
}

#[test]
fn deprecated_fields_apply_unless_their_twin_is_set() {
    let user = json!({
        "PasswordHash": "JDJhJDEwJHJad0xRYlVFSkFzb2RHak5EdU5FZ09Cd1cxTU5GTTJXdVlycndqdFE5N00zSm14UUVka2Ey",
        "Policies": ["old"], "token_policies": ["new"], "BoundCIDRs": ["10.0.0.0/8"],
        "TTL": 90_000_000_000_u64, "MaxTTL": 80_000_000_000_u64,
    });
    let done = converted("userpass", &[("user/bob", user)]);
    let user = done.mount.data(Read, "users/bob", "{}").unwrap();
    assert_eq!(user["token_policies"], json!(["new"]));
    assert_eq!(user["token_bound_cidrs"], json!(["10.0.0.0/8"]));
    assert_eq!(user["token_ttl"], 80);
}

#[test]
fn a_costly_password_hash_disables_its_user() {
    // `$2a$31$…`
    let hash = "JDJhJDMxJHJad0xRYlVFSkFzb2RHak5EdU5FZ09Cd1cxTU5GTTJXdVlycndqdFE5N00zSm14UUVka2Ey";
    let done = converted("userpass", &[("user/bob", json!({"PasswordHash": hash}))]);
    assert_eq!(subjects(&done, FindingEffect::Disabled), ["user/bob"]);
    done.mount.data(Read, "users/bob", "{}").unwrap();
}

#[test]
fn aws_takes_a_bare_host_and_an_unused_role_arn() {
    let client =
        json!({"iam_endpoint": "iam.test", "role_arn": "arn:aws:iam::123456789012:role/r"});
    let done = converted("aws", &[("config/client", client)]);
    let client = done.mount.data(Read, "config/client", "{}").unwrap();
    assert_eq!(client["iam_endpoint"], "https://iam.test");
}

#[test]
fn a_missing_restriction_disables_the_mount() {
    for (kind, broken, guarded) in [
        ("aws", "blacklist/roletag/djE=", "role/a"),
        ("aws", "config/client", "role/a"),
        ("cert", "config", "cert/a"),
        ("cert", "crls/a", "cert/a"),
        ("gcp", "config", "role/a"),
        ("github", "struct/map/teams/a", "config"),
        ("ldap", "group/a", "config"),
    ] {
        let done = converted(kind, &[(broken, json!("{")), (guarded, json!({}))]);
        assert_eq!(subjects(&done, FindingEffect::NotImported), [broken]);
        assert_eq!(subjects(&done, FindingEffect::Disabled), [guarded]);
    }
}

#[test]
fn ldap_does_not_fall_back_to_a_local_directory() {
    let done = converted("ldap", &[("config", json!({"unknown_restriction": true}))]);
    let config = done.mount.data(Read, "config", "{}").unwrap();
    assert_eq!(config["url"], "ldaps://not-imported.invalid");
}

/// The conversion has no I/O driver, so a call would panic.
#[test]
fn no_other_system_is_called() {
    let role = json!({
        "version": 3, "role_id": "id", "auth_type": "iam", "resolve_aws_unique_ids": true,
        "bound_iam_principal_arn_list": ["arn:aws:iam::123456789012:role/r"], "bound_iam_principal_id_list": ["AROA1"],
    });
    let aws = converted("aws", &[("role/r", role)]);
    let role = aws.mount.data(Read, "role/r", "{}").unwrap();
    assert_eq!(role["role_id"], "id");
    assert_eq!(role["resolve_aws_unique_ids"], true);
    assert_eq!(role["bound_iam_principal_id"], json!(["AROA1"]));
    let url = "https://127.0.0.1:1/";
    for (kind, path, record) in [
        (
            "cert",
            "crls/a",
            json!({"cdp": {"url": url}, "serials": {"7": {}}}),
        ),
        (
            "github",
            "config",
            json!({"organization": "org", "base_url": url}),
        ),
        ("kubernetes", "config", json!({"host": url})),
        ("oidc", "config", json!({"oidc_discovery_url": url})),
    ] {
        let done = converted(kind, &[(path, record)]);
        assert!(
            subjects(&done, FindingEffect::NotImported).is_empty(),
            "{kind}"
        );
        assert!(!done.mount.data.paths().is_empty(), "{kind}");
    }
}
