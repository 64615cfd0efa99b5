//! Paths, bodies and answers are recorded from `bao` 2.7.2. Left out is what differs on purpose:
//! mistakes that are a 500 there.

use serde_json::{Value, json};
use strongroom_kit::{
    AuthRequirement, Failure, LockoutConfig, LoginGrant,
    Operation::{self, Delete, List, Read, Write},
    Seconds, Transaction, lockout,
    testing::TestMount,
};

use crate::table;

/// Of `U*U`, from bcrypt's test vectors.
const BCRYPT: &str = "$2a$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW";

fn mount() -> TestMount<'static> {
    TestMount::new(table("userpass").unwrap())
}

/// `data` as text, or the error's.
async fn say(mount: &TestMount<'_>, operation: Operation, path: &str, body: &str) -> String {
    match mount.run(operation, path, body).await {
        Ok(answer) => String::from_utf8(answer.data.unwrap_or_default().to_vec()).unwrap(),
        Err(failure) => failure.to_string(),
    }
}

async fn log_in(mount: &TestMount<'_>, name: &str, password: &str) -> Result<LoginGrant, Failure> {
    let path = format!("login/{name}");
    let answer = mount
        .run(Write, &path, json!({"password": password}))
        .await?;
    Ok(*answer.grant.unwrap())
}

/// Bob, whose password is `right`.
async fn bob() -> TestMount<'static> {
    let mount = mount();
    let body = json!({"password": "right", "policies": "B,a", "token_ttl": 60});
    mount.run(Write, "users/Bob", body).await.unwrap();
    mount
}

fn wrong() -> Result<LoginGrant, Failure> {
    Err(Failure::bad_request("invalid username or password"))
}

#[tokio::test]
async fn users_are_as_in_vault() {
    let mount = mount();
    let needs = "must provide either password or password_hash";
    let both = json!({"password": "x", "password_hash": BCRYPT}).to_string();
    let gone = "username does not exist";
    for (operation, path, body, want) in [
        (List, "users", "{}", "not found"),
        (Read, "users/bob", "{}", "not found"),
        (Write, "users/bob", "{}", needs),
        (Write, "users/bob", r#"{"password":""}"#, needs),
        (
            Write,
            "users/bob",
            r#"{"password_hash":"$2a$10$abc"}"#,
            "password_hash is not a valid bcrypt hash",
        ),
        (
            Write,
            "users/bob",
            &both,
            "only one of password or password_hash may be provided",
        ),
        (
            Write,
            "users/Bob",
            r#"{"password":"pw","policies":"a,b","ttl":"5m","max_ttl":"10m","bound_cidrs":"127.0.0.1/8"}"#,
            "",
        ),
        (List, "users", "{}", r#"{"keys":["bob"]}"#),
        (
            Read,
            "users/BOB",
            "{}",
            r#"{"bound_cidrs":["127.0.0.1/8"],"max_ttl":600,"policies":["a","b"],"ttl":300,"token_bound_cidrs":["127.0.0.1/8"],"token_explicit_max_ttl":0,"token_max_ttl":600,"token_no_default_policy":false,"token_num_uses":0,"token_period":0,"token_policies":["a","b"],"token_ttl":300,"token_type":"default"}"#,
        ),
        (
            Write,
            "users/bob",
            r#"{"token_ttl":"20m"}"#,
            "'token_ttl' cannot be greater than 'token_max_ttl'",
        ),
        (
            Write,
            "users/bob",
            r#"{"bound_cidrs":"","ttl":0,"token_max_ttl":0}"#,
            "",
        ),
        (Write, "users/bob/policies", r#"{"policies":"x,y"}"#, ""),
        (
            Read,
            "users/bob",
            "{}",
            r#"{"bound_cidrs":[],"policies":["x","y"],"ttl":0,"token_bound_cidrs":[],"token_explicit_max_ttl":0,"token_max_ttl":0,"token_no_default_policy":false,"token_num_uses":0,"token_period":0,"token_policies":["x","y"],"token_ttl":0,"token_type":"default"}"#,
        ),
        (Write, "users/bob/policies", r#"{"token_policies":"z"}"#, ""),
        (Write, "users/bob/policies", "{}", ""),
        (
            Read,
            "users/bob",
            "{}",
            r#"{"bound_cidrs":[],"ttl":0,"token_bound_cidrs":[],"token_explicit_max_ttl":0,"token_max_ttl":0,"token_no_default_policy":false,"token_num_uses":0,"token_period":0,"token_policies":["z"],"token_ttl":0,"token_type":"default"}"#,
        ),
        (Write, "users/bob/password", "{}", needs),
        (Write, "users/eve/password", r#"{"password":"x"}"#, gone),
        (Write, "users/eve/policies", r#"{"policies":"x"}"#, gone),
        (Write, "users/BOB/password", r#"{"password":"pw2"}"#, ""),
        (Write, "login/bob", "{}", "missing password"),
        (
            Write,
            "login/bob",
            r#"{"password":"pw"}"#,
            "invalid username or password",
        ),
        (Write, "login/bob", r#"{"password":"pw2"}"#, ""),
        (Delete, "users/BOB", "{}", ""),
        (Delete, "users/bob", "{}", ""),
    ] {
        assert_eq!(
            say(&mount, operation, path, body).await,
            want,
            "{operation:?} {path} {body}"
        );
    }
    assert!(mount.data.paths().is_empty());
}

#[tokio::test]
async fn a_login_grants_the_token_settings_of_the_user() {
    let mut mount = bob().await;
    let grant = log_in(&mount, "BOB", "right").await.unwrap();
    assert_eq!(grant.display_name, "bob");
    assert_eq!(json!(grant.alias), json!({"name": "bob", "metadata": {}}));
    assert_eq!(json!(grant.metadata), json!({"username": "bob"}));
    assert_eq!(
        (grant.token.ttl, grant.token.policies.len()),
        (Seconds(60), 2)
    );
    mount
        .run(Write, "users/bob", r#"{"token_bound_cidrs":"127.0.0.1"}"#)
        .await
        .unwrap();
    assert!(log_in(&mount, "bob", "right").await.is_ok());
    mount.client = "10.0.0.1".parse().unwrap();
    assert_eq!(log_in(&mount, "bob", "right").await, Err(Failure::Denied));
    assert_eq!(log_in(&mount, "bob", "wrong").await, wrong());
}

/// The same happens to who exists and who does not.
#[tokio::test]
async fn wrong_passwords_cause_a_lockout() {
    for (name, is_user) in [("bob", true), ("eve", false)] {
        let mut mount = bob().await;
        for _ in 0..5 {
            assert_eq!(log_in(&mount, name, "wrong").await, wrong(), "{name}");
        }
        mount.now_ms += 899_999;
        let locked = log_in(&mount, name, "right").await;
        assert_eq!(locked, Err(Failure::Denied), "{name}");
        mount.now_ms += 1;
        let free = log_in(&mount, name, "right").await;
        assert_eq!(free.is_ok(), is_user, "{name}");
        assert_ne!(free, Err(Failure::Denied), "{name}");
    }
}

#[tokio::test]
async fn failed_logins_are_forgotten_in_time() {
    let mut mount = bob().await;
    mount.lockout = Some(LockoutConfig {
        threshold: 2,
        duration: 100,
        counter_reset: 10,
    });
    for wait in [0, 10_000, 10_000] {
        mount.now_ms += wait;
        assert_eq!(log_in(&mount, "bob", "wrong").await, wrong());
    }
    assert!(log_in(&mount, "bob", "right").await.is_ok());
    assert_eq!(mount.data.paths().len(), 1, "a success forgets them too");
    for _ in 0..2 {
        assert_eq!(log_in(&mount, "bob", "wrong").await, wrong());
    }
    assert_eq!(log_in(&mount, "bob", "right").await, Err(Failure::Denied));
    mount.lockout = None;
    assert!(log_in(&mount, "bob", "right").await.is_ok());
}

#[tokio::test]
async fn locked_users_are_listed_and_can_be_let_in() {
    let mount = bob().await;
    for name in ["bob", "eve"] {
        for _ in 0..5 {
            assert_eq!(log_in(&mount, name, "wrong").await, wrong());
        }
    }
    let store = Transaction::new(&mount.data);
    let locked = lockout::locked_users(&store, mount.lockout, mount.now_ms).await;
    assert_eq!(locked.unwrap(), ["bob"]);
    lockout::unlock(&store, "Bob");
    assert!(mount.data.commit(store.finish()));
    assert!(log_in(&mount, "bob", "right").await.is_ok());
}

#[tokio::test]
async fn failed_logins_that_meet_are_all_counted() {
    let mount = bob().await;
    for name in ["bob", "eve"] {
        let path = format!("login/{name}");
        let (_, first) = mount
            .run_uncommitted(Write, &path, r#"{"password":"a"}"#)
            .await
            .unwrap();
        let (_, second) = mount
            .run_uncommitted(Write, &path, r#"{"password":"b"}"#)
            .await
            .unwrap();
        assert!(mount.data.commit(first));
        assert!(
            !mount.data.commit(second),
            "{name}: it has to be decided again"
        );
    }
}

#[tokio::test]
async fn a_bcrypt_hash_is_replaced_at_the_first_login() {
    let mount = mount();
    mount
        .run(Write, "users/bob", json!({"password_hash": BCRYPT}))
        .await
        .unwrap();
    assert_eq!(log_in(&mount, "bob", "U*V").await, wrong());
    let (_, gathered) = mount
        .run_uncommitted(Write, "login/bob", r#"{"password":"U*U"}"#)
        .await
        .unwrap();
    let user = gathered
        .writes
        .iter()
        .find(|write| write.path == "user/bob")
        .unwrap();
    let user: Value = serde_json::from_slice(user.value.as_ref().unwrap()).unwrap();
    assert!(user["hash"].as_str().unwrap().starts_with("$argon2id$"));
    assert!(mount.data.commit(gathered));
    assert!(log_in(&mount, "bob", "U*U").await.is_ok());
}

#[tokio::test]
async fn a_renewal_uses_the_current_user_settings() {
    let mount = bob().await;
    let grant = log_in(&mount, "bob", "right").await.unwrap();
    mount
        .run(
            Write,
            "users/bob",
            r#"{"token_ttl":90,"token_policies":"a,b,default"}"#,
        )
        .await
        .unwrap();
    let renewed = mount.renew(&grant.internal).await.unwrap().unwrap();
    assert_eq!(renewed.ttl, Seconds(90));
    mount
        .run(Write, "users/bob", r#"{"token_policies":"a"}"#)
        .await
        .unwrap();
    assert_eq!(
        mount.renew(&grant.internal).await,
        Err(Failure::bad_request("policies have changed, not renewing"))
    );
    mount.run(Delete, "users/bob", "{}").await.unwrap();
    assert!(mount.renew(&grant.internal).await.is_err());
}

#[test]
fn only_logins_are_open() {
    let rows = table("userpass").unwrap().rows();
    let open: Vec<_> = rows
        .filter(|row| row.auth != AuthRequirement::Capability)
        .map(|row| row.pattern)
        .collect();
    assert_eq!(open, ["login/{name}"]);
}

#[tokio::test]
async fn a_text_that_only_bcrypt_confuses_with_the_password_does_not_replace_it() {
    let long = "p".repeat(72);
    for (password, typed) in [
        (long.as_str(), format!("{long}\n")),
        ("p", "p\0p".to_owned()),
    ] {
        let mount = mount();
        let hash = bcrypt::hash_with_salt(password, 4, [0; 16])
            .unwrap()
            .to_string();
        mount
            .run(Write, "users/bob", json!({"password_hash": hash}))
            .await
            .unwrap();
        assert!(log_in(&mount, "bob", &typed).await.is_ok());
        assert!(log_in(&mount, "bob", password).await.is_ok());
    }
}
