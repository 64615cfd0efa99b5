//! Paths, bodies and answers are recorded from `bao` 2.7.2. Left out is what differs on purpose:
//! mistakes that are a 500 there.

use serde_json::{Value, json};
use strongroom_kit::{
    AuthRequirement, Failure, LoginGrant,
    Operation::{self, Delete, List, Read, Write},
    Seconds,
    testing::TestMount,
};

use crate::table;

fn mount() -> TestMount<'static> {
    let mut mount = TestMount::new(table("approle").unwrap());
    mount.lockout = None;
    mount
}

/// `data` as text, or the error's.
fn say(mount: &TestMount<'_>, operation: Operation, path: &str, body: &str) -> String {
    match mount.data(operation, path, body) {
        Ok(Value::Null) => String::new(),
        Ok(data) => data.to_string(),
        Err(failure) => failure.to_string(),
    }
}

fn log_in(mount: &TestMount<'_>, role_id: &str, secret_id: &str) -> Result<LoginGrant, Failure> {
    let answer = mount.run_blocking(
        Write,
        "login",
        json!({"role_id": role_id, "secret_id": secret_id}),
    )?;
    Ok(*answer.grant.unwrap())
}

/// A secret id, and its accessor.
fn make(mount: &TestMount<'_>, path: &str, body: Value) -> Result<(String, String), Failure> {
    let made = mount.data(Write, path, body)?;
    let text = |name: &str| made[name].as_str().unwrap().to_owned();
    Ok((text("secret_id"), text("secret_id_accessor")))
}

#[test]
fn consecutive_wrong_secret_ids_lock_one_role_for_a_time() {
    let mut mount = mount();
    mount.lockout = Some(strongroom_kit::LockoutConfig::default());
    for (name, role_id) in [("upper", "~A//b"), ("lower", "~a//b")] {
        mount
            .data(Write, &format!("role/{name}"), json!({"role_id": role_id}))
            .unwrap();
        let path = format!("role/{name}/custom-secret-id");
        make(&mount, &path, json!({"secret_id": "right"})).unwrap();
    }
    for (failures, refusal) in [(4, None), (4, None), (5, Some(Failure::Denied))] {
        for _ in 0..failures {
            assert!(matches!(
                log_in(&mount, " ~A//b", "wrong"),
                Err(Failure::BadRequest(_))
            ));
        }
        assert_eq!(log_in(&mount, "~A//b", "right").err(), refusal);
    }
    log_in(&mount, "~a//b", "right").unwrap();
    mount.now_ms += 900_000;
    log_in(&mount, "~A//b", "right").unwrap();
}

#[test]
fn roles_are_as_in_vault() {
    let mount = mount();
    let no_path = "1 error occurred:\n\t* unsupported path\n\n";
    let no_operation = "1 error occurred:\n\t* unsupported operation\n\n";
    for (operation, path, body, want) in [
        (List, "role", "{}", "not found"),
        (Read, "role/web", "{}", "not found"),
        (Write, "role/Web", "{}", ""),
        (List, "role", "{}", r#"{"keys":["web"]}"#),
        (
            Read,
            "role/WEB",
            "{}",
            r#"{"bind_secret_id":true,"local_secret_ids":false,"secret_id_bound_cidrs":[],"secret_id_num_uses":0,"secret_id_ttl":0,"token_bound_cidrs":[],"token_explicit_max_ttl":0,"token_max_ttl":0,"token_no_default_policy":false,"token_num_uses":0,"token_period":0,"token_policies":[],"token_ttl":0,"token_type":"default"}"#,
        ),
        (
            Write,
            "role/web",
            r#"{"token_type":"nope"}"#,
            "invalid 'token_type' value \"nope\"",
        ),
        (
            Write,
            "role/web",
            r#"{"token_type":"batch","token_num_uses":2}"#,
            "'token_type' cannot be a batch type for tokens with limited use count",
        ),
        (
            Write,
            "role/web",
            r#"{"token_ttl":100,"token_max_ttl":10}"#,
            "'token_ttl' cannot be greater than 'token_max_ttl'",
        ),
        (
            Write,
            "role/web",
            r#"{"bind_secret_id":false}"#,
            "the role needs at least one constraint: bind_secret_id or bound CIDR blocks",
        ),
        (
            Write,
            "role/web",
            r#"{"local_secret_ids":true}"#,
            "local_secret_ids can only be modified during role creation",
        ),
        (
            Write,
            "role/web/policies",
            r#"{"policies":"a,b","token_ttl":5}"#,
            "",
        ),
        (
            Read,
            "role/web/policies",
            "{}",
            r#"{"policies":["a","b"],"token_policies":["a","b"]}"#,
        ),
        (Read, "role/web/token-ttl", "{}", r#"{"token_ttl":0}"#),
        (
            Write,
            "role/web/policies",
            r#"{"token_policies":["c"]}"#,
            "",
        ),
        (
            Read,
            "role/web/policies",
            "{}",
            r#"{"token_policies":["c"]}"#,
        ),
        (Delete, "role/web/policies", "{}", ""),
        (Read, "role/web/policies", "{}", r#"{"token_policies":[]}"#),
        (Write, "role/web/policies", "{}", "missing token_policies"),
        (Write, "role/web/period", r#"{"period":"5m"}"#, ""),
        (
            Read,
            "role/web/period",
            "{}",
            r#"{"period":300,"token_period":300}"#,
        ),
        (
            Write,
            "role/web/token-max-ttl",
            r#"{"token_max_ttl":"6m"}"#,
            "",
        ),
        (
            Read,
            "role/web/token-max-ttl",
            "{}",
            r#"{"token_max_ttl":360}"#,
        ),
        (
            Write,
            "role/web/token-num-uses",
            r#"{"token_num_uses":3}"#,
            "",
        ),
        (Delete, "role/web/token-num-uses", "{}", ""),
        (
            Read,
            "role/web/token-num-uses",
            "{}",
            r#"{"token_num_uses":0}"#,
        ),
        (
            Write,
            "role/web/secret-id-ttl",
            r#"{"secret_id_ttl":"5m"}"#,
            "",
        ),
        (
            Read,
            "role/web/secret-id-ttl",
            "{}",
            r#"{"secret_id_ttl":300}"#,
        ),
        (
            Write,
            "role/web/secret-id-num-uses",
            r#"{"secret_id_num_uses":5}"#,
            "",
        ),
        (
            Read,
            "role/web/secret-id-num-uses",
            "{}",
            r#"{"secret_id_num_uses":5}"#,
        ),
        (
            Write,
            "role/web/bound-cidr-list",
            r#"{"bound_cidr_list":"11.0.0.0/8"}"#,
            "",
        ),
        (
            Read,
            "role/web/secret-id-bound-cidrs",
            "{}",
            r#"{"secret_id_bound_cidrs":["11.0.0.0/8"]}"#,
        ),
        (
            Write,
            "role/web/token-bound-cidrs",
            r#"{"token_bound_cidrs":"127.0.0.1,10.0.0.0/8"}"#,
            "",
        ),
        (
            Read,
            "role/web/token-bound-cidrs",
            "{}",
            r#"{"token_bound_cidrs":["127.0.0.1","10.0.0.0/8"]}"#,
        ),
        (
            Write,
            "role/web/bind-secret-id",
            r#"{"bind_secret_id":false}"#,
            "",
        ),
        (
            Write,
            "role/web/secret-id",
            "{}",
            "bind_secret_id is not set on the role",
        ),
        (Delete, "role/web/bind-secret-id", "{}", ""),
        (
            Read,
            "role/web/bind-secret-id",
            "{}",
            r#"{"bind_secret_id":true}"#,
        ),
        (
            Read,
            "role/web/local-secret-ids",
            "{}",
            r#"{"local_secret_ids":false}"#,
        ),
        (Write, "role/web/local-secret-ids", "{}", no_operation),
        (Read, "role/web/nonsense", "{}", no_path),
        (List, "role/web/policies", "{}", no_path),
        (Read, "role/nope/policies", "{}", "not found"),
        (Delete, "role/nope/policies", "{}", ""),
        (Delete, "role/web", "{}", ""),
        (Delete, "role/web", "{}", ""),
        (List, "role", "{}", "not found"),
    ] {
        assert_eq!(
            say(&mount, operation, path, body),
            want,
            "{operation:?} {path} {body}"
        );
    }
    assert!(mount.data.paths().is_empty());
}

#[test]
fn a_role_id_belongs_to_one_role() {
    let mount = mount();
    for (operation, path, body, want) in [
        (Write, "role/a", r#"{"role_id":"x/ü"}"#, ""),
        (Read, "role/a/role-id", "{}", r#"{"role_id":"x/ü"}"#),
        (
            Write,
            "role/b",
            r#"{"role_id":"x/ü"}"#,
            "role_id already in use",
        ),
        (Write, "role/b", "{}", ""),
        (
            Write,
            "role/b/role-id",
            r#"{"role_id":"x/ü"}"#,
            "role_id already in use",
        ),
        (Write, "role/a/role-id", r#"{"role_id":"y"}"#, ""),
        (Write, "role/b/role-id", r#"{"role_id":"x/ü"}"#, ""),
        (Write, "role/b/role-id", "{}", "missing role_id"),
        (Write, "role/a", r#"{"token_ttl":1}"#, ""),
        (Read, "role/a/role-id", "{}", r#"{"role_id":"y"}"#),
    ] {
        assert_eq!(
            say(&mount, operation, path, body),
            want,
            "{operation:?} {path} {body}"
        );
    }
}

#[test]
fn secret_ids_keep_to_the_limits_of_their_role() {
    let mount = mount();
    let role = json!({"secret_id_num_uses": 3, "secret_id_ttl": "10m", "secret_id_bound_cidrs": "127.0.0.0/8"});
    mount.run_blocking(Write, "role/web", role).unwrap();
    for (body, want) in [
        (json!({}), Ok((3, 600))),
        (json!({"num_uses": 2, "ttl": "5m"}), Ok((2, 300))),
        (
            json!({"num_uses": 4}),
            Err("num_uses cannot be higher than the role's secret_id_num_uses"),
        ),
        (
            json!({"num_uses": 0}),
            Err("num_uses cannot be higher than the role's secret_id_num_uses"),
        ),
        (
            json!({"ttl": "11m"}),
            Err("ttl cannot be longer than the role's secret_id_ttl"),
        ),
        (
            json!({"ttl": 0}),
            Err("ttl cannot be longer than the role's secret_id_ttl"),
        ),
        (json!({"cidr_list": "127.0.0.1"}), Ok((3, 600))),
        (
            json!({"cidr_list": "10.0.0.0/8"}),
            Err("cidr_list must be a subset of the role's CIDR blocks"),
        ),
        (
            json!({"metadata": r#"{"a":1}"#}),
            Err("failed to parse metadata: expected a JSON object of strings"),
        ),
        (json!({"metadata": r#"{"a":"1"}"#}), Ok((3, 600))),
        (json!({"metadata": "a=1,b=2"}), Ok((3, 600))),
    ] {
        let made = mount.data(Write, "role/web/secret-id", &body);
        let made = made.map(|made| {
            (
                made["secret_id_num_uses"].as_u64().unwrap(),
                made["secret_id_ttl"].as_u64().unwrap(),
            )
        });
        assert_eq!(made, want.map_err(Failure::bad_request), "{body}");
    }
}

#[test]
fn a_secret_id_is_found_by_itself_and_by_its_accessor() {
    let mount = mount();
    mount.run_blocking(Write, "role/web", "{}").unwrap();
    let wanted = json!({"metadata": r#"{"a":"1"}"#, "num_uses": 2, "ttl": "5m", "token_bound_cidrs": "127.0.0.1/32", "secret_id": "mine"});
    let (secret_id, accessor) = make(&mount, "role/web/custom-secret-id", wanted.clone()).unwrap();
    assert_eq!(secret_id, "mine");
    assert_eq!(
        make(&mount, "role/web/custom-secret-id", wanted),
        Err(Failure::bad_request("SecretID is already registered"))
    );
    let keys = mount.data(List, "role/web/secret-id", "{}").unwrap();
    assert_eq!(keys, json!({"keys": [accessor]}));
    let by_accessor = json!({"secret_id_accessor": accessor}).to_string();
    let shown = mount
        .data(
            Write,
            "role/web/secret-id/lookup",
            r#"{"secret_id":"mine"}"#,
        )
        .unwrap();
    assert_eq!(
        shown,
        json!({
            "cidr_list": [], "creation_time": "2023-11-14T22:13:20Z", "expiration_time": "2023-11-14T22:18:20Z",
            "last_updated_time": "2023-11-14T22:13:20Z", "metadata": {"a": "1"}, "secret_id_accessor": accessor,
            "secret_id_num_uses": 2, "secret_id_ttl": 300, "token_bound_cidrs": ["127.0.0.1/32"],
        })
    );
    let lookup = "role/web/secret-id-accessor/lookup";
    let gone = "failed to find accessor entry for secret_id_accessor";
    assert_eq!(mount.data(Write, lookup, &by_accessor).unwrap(), shown);
    for (path, body, want) in [
        ("role/web/secret-id/lookup", r#"{"secret_id":"other"}"#, ""),
        ("role/web/secret-id/destroy", r#"{"secret_id":"other"}"#, ""),
        (lookup, r#"{"secret_id_accessor":"../other"}"#, gone),
        (lookup, "{}", "missing secret_id_accessor"),
        ("role/nope/secret-id", "{}", "role \"nope\" does not exist"),
        ("role/web/secret-id-accessor/destroy", &by_accessor, ""),
        ("role/web/secret-id-accessor/destroy", &by_accessor, gone),
    ] {
        assert_eq!(say(&mount, Write, path, body), want, "{path} {body}");
    }
    assert_eq!(
        log_in(&mount, "web", "mine"),
        Err(Failure::bad_request("invalid role or secret ID"))
    );
}

#[test]
fn a_login_grants_the_settings_of_role_and_secret_id() {
    let mount = mount();
    let role = json!({"role_id": "id", "policies": "a", "token_ttl": 60, "token_bound_cidrs": "127.0.0.0/8"});
    mount.run_blocking(Write, "role/web", role).unwrap();
    let wanted =
        json!({"metadata": r#"{"a":"1","role_name":"x"}"#, "token_bound_cidrs": "127.0.0.1"});
    let (secret_id, _) = make(&mount, "role/web/secret-id", wanted).unwrap();
    let grant = log_in(&mount, " id ", &format!(" {secret_id} ")).unwrap();
    let metadata = json!({"a": "1", "role_name": "web"});
    assert_eq!(json!(grant.metadata), metadata);
    assert_eq!(
        json!(grant.alias),
        json!({"name": "id", "metadata": metadata})
    );
    assert_eq!(
        (grant.token.ttl, grant.token.policies),
        (Seconds(60), vec!["a".to_owned()])
    );
    assert_eq!(grant.token.bound_cidrs, ["127.0.0.1"]);
    for (role_id, secret_id, want) in [
        ("", "", "missing role_id"),
        ("id", "", "missing secret_id"),
        ("id", "bad", "invalid role or secret ID"),
        ("bad", &secret_id, "invalid role or secret ID"),
    ] {
        assert_eq!(
            log_in(&mount, role_id, secret_id),
            Err(Failure::bad_request(want)),
            "{role_id} {secret_id}"
        );
    }
}

#[test]
fn a_login_needs_what_the_role_asks_for() {
    let mut mount = mount();
    let role =
        json!({"role_id": "id", "bind_secret_id": false, "secret_id_bound_cidrs": "127.0.0.0/8"});
    mount.run_blocking(Write, "role/open", role).unwrap();
    mount
        .run_blocking(Write, "role/web", r#"{"role_id":"web"}"#)
        .unwrap();
    let (secret_id, _) = make(
        &mount,
        "role/web/secret-id",
        json!({"cidr_list": "127.0.0.1/32", "num_uses": 1}),
    )
    .unwrap();
    mount.client = "10.0.0.1".parse().unwrap();
    let refused = |what| {
        Err(Failure::BadRequest(format!(
            "source address \"10.0.0.1\" unauthorized by CIDR restrictions on the {what}"
        )))
    };
    assert_eq!(log_in(&mount, "id", ""), refused("role"));
    assert_eq!(log_in(&mount, "web", &secret_id), refused("secret ID"));
    mount.client = "127.0.0.1".parse().unwrap();
    assert!(log_in(&mount, "id", "").is_ok());
    assert!(
        log_in(&mount, "web", &secret_id).is_ok(),
        "a refusal uses nothing up"
    );
}

#[test]
fn secret_ids_expire() {
    let mut mount = mount();
    mount
        .run_blocking(Write, "role/web", r#"{"role_id":"id"}"#)
        .unwrap();
    let refused = Err(Failure::bad_request("invalid role or secret ID"));
    let (twice, _) = make(
        &mount,
        "role/web/secret-id",
        json!({"num_uses": 2, "ttl": "1h"}),
    )
    .unwrap();
    let (an_hour, _) = make(&mount, "role/web/secret-id", json!({"ttl": "1h"})).unwrap();
    let (for_ever, _) = make(&mount, "role/web/secret-id", json!({})).unwrap();
    assert!(log_in(&mount, "id", &twice).is_ok());
    assert!(log_in(&mount, "id", &twice).is_ok());
    assert_eq!(log_in(&mount, "id", &twice), refused);
    mount.now_ms += 3_599_999;
    assert!(log_in(&mount, "id", &an_hour).is_ok());
    mount.now_ms += 1;
    assert_eq!(log_in(&mount, "id", &an_hour), refused);

    let count = |mount: &TestMount<'_>, folder: &str| {
        mount
            .data
            .paths()
            .iter()
            .filter(|(path, _)| path.starts_with(folder))
            .count()
    };
    assert_eq!((count(&mount, "secret-id/"), count(&mount, "due/")), (2, 1));
    mount.now_ms += 60_000;
    mount.run_blocking(Write, "tidy/secret-id", "{}").unwrap();
    assert_eq!((count(&mount, "secret-id/"), count(&mount, "due/")), (1, 0));
    assert!(log_in(&mount, "id", &for_ever).is_ok());

    // Under the same name and id: another role.
    mount.run_blocking(Delete, "role/web", "{}").unwrap();
    mount
        .run_blocking(Write, "role/web", r#"{"role_id":"id"}"#)
        .unwrap();
    assert_eq!(log_in(&mount, "id", &for_ever), refused);
    assert_eq!(
        mount.data(List, "role/web/secret-id", "{}"),
        Err(Failure::NotFound)
    );
}

/// A role with more secret ids than one request removes.
#[test]
fn the_secret_ids_of_a_deleted_role_are_tidied() {
    let mut mount = mount();
    mount.run_blocking(Write, "role/web", "{}").unwrap();
    for _ in 0..1001 {
        make(&mount, "role/web/secret-id", json!({})).unwrap();
    }
    mount.run_blocking(Delete, "role/web", "{}").unwrap();
    assert_eq!(
        mount.data.paths().len(),
        2,
        "a secret id, and a note about it"
    );
    mount.now_ms += 60_000;
    mount.run_blocking(Write, "tidy/secret-id", "{}").unwrap();
    assert!(mount.data.paths().is_empty());
}

#[test]
fn a_tidy_request_removes_a_bounded_number_of_secret_ids() {
    let mut mount = mount();
    mount.run_blocking(Write, "role/web", "{}").unwrap();
    let others = mount.data.paths().len();
    for _ in 0..1100 {
        make(&mount, "role/web/secret-id", json!({"ttl": "1m"})).unwrap();
    }
    mount.now_ms += 120_000;
    for left in [100, 0] {
        mount.run_blocking(Write, "tidy/secret-id", "{}").unwrap();
        assert_eq!(mount.data.paths().len(), others + 2 * left);
    }
}

#[tokio::test]
async fn the_periodic_task_removes_all_expired_secret_ids_and_a_new_one_removes_none() {
    let mut mount = mount();
    mount.run_blocking(Write, "role/web", "{}").unwrap();
    let others = mount.data.paths().len();
    for _ in 0..1100 {
        make(&mount, "role/web/secret-id", json!({"ttl": "1m"})).unwrap();
    }
    mount.now_ms += 120_000;
    for _ in 0..100 {
        make(&mount, "role/web/secret-id", json!({})).unwrap();
    }
    assert_eq!(mount.data.paths().len(), others + 2 * 1100 + 100);
    let work =
        async |cx: strongroom_kit::Cx<'_>| table("approle").unwrap().run_periodic_task(cx).await;
    let fields = strongroom_kit::RequestFields::default();
    mount.with_transaction(&fields, work).await.unwrap();
    assert_eq!(mount.data.paths().len(), others + 100);
}

#[tokio::test]
async fn logins_that_meet_use_a_secret_id_once() {
    let mount = mount();
    mount
        .run_blocking(Write, "role/web", r#"{"role_id":"id"}"#)
        .unwrap();
    let (secret_id, _) = make(&mount, "role/web/secret-id", json!({"num_uses": 1})).unwrap();
    let body = json!({"role_id": "id", "secret_id": secret_id});
    let (_, first) = mount.run_uncommitted(Write, "login", &body).await.unwrap();
    let (_, second) = mount.run_uncommitted(Write, "login", &body).await.unwrap();
    assert!(mount.data.commit(first));
    assert!(!mount.data.commit(second));
}

#[tokio::test]
async fn a_login_reads_little_and_writes_nothing_that_it_need_not() {
    let mount = mount();
    mount
        .run_blocking(Write, "role/web", r#"{"role_id":"id"}"#)
        .unwrap();
    let (made, written) = mount
        .run_uncommitted(Write, "role/web/secret-id", "{}")
        .await
        .unwrap();
    let made: Value = serde_json::from_slice(&made.data.unwrap()).unwrap();
    let secret_id = made["secret_id"].as_str().unwrap();
    for write in &written.writes {
        let value = String::from_utf8(write.value.as_ref().unwrap().to_vec()).unwrap();
        assert!(
            !write.path.contains(secret_id) && !value.contains(secret_id),
            "it is stored"
        );
    }
    assert!(mount.data.commit(written));
    let body = json!({"role_id": "id", "secret_id": secret_id});
    let (_, gathered) = mount.run_uncommitted(Write, "login", &body).await.unwrap();
    assert_eq!((gathered.reads.len(), gathered.writes.len()), (2, 0));
}

#[tokio::test]
async fn a_renewal_uses_the_current_role_settings() {
    let mount = mount();
    let role = |ttl| json!({"role_id": "id", "bind_secret_id": false, "token_bound_cidrs": "::/0,0.0.0.0/0", "token_ttl": ttl});
    mount.run_blocking(Write, "role/web", role(60)).unwrap();
    let grant = log_in(&mount, "id", "").unwrap();
    mount.run_blocking(Write, "role/web", role(90)).unwrap();
    let renewed = mount.renew(&grant.internal).await.unwrap().unwrap();
    assert_eq!(renewed.ttl, Seconds(90));
    mount.run_blocking(Delete, "role/web", "{}").unwrap();
    let gone = "role \"web\" does not exist during renewal";
    assert_eq!(
        mount.renew(&grant.internal).await,
        Err(Failure::bad_request(gone))
    );
}

#[test]
fn only_logins_are_open() {
    let open: Vec<_> = table("approle")
        .unwrap()
        .rows()
        .filter(|row| row.auth != AuthRequirement::Capability)
        .map(|row| row.pattern)
        .collect();
    assert_eq!(open, ["login"]);
}
