use serde_json::{Value, json};
use strongroom_kit::{Failure, Operation, Transaction, testing::TestMount};

use super::{
    MfaConstraints, MfaOutcome, MfaPasscodes, find_pending_login, required_mfa,
    store_pending_login, validate_mfa,
};
use crate::{ResolvedIdentity, effective_policies, totp};

const ACCESSOR: &str = "auth_userpass_1";

/// A mount with a method, an entity that has an app, and an enforcement; the codes of the app, by
/// how many periods from now.
struct MfaFixture {
    mount: TestMount<'static>,
    method: String,
    entity: String,
    key: String,
}

impl MfaFixture {
    fn new() -> Self {
        let mut mount = TestMount::new(&crate::TABLE);
        let path = ("auth/userpass/".to_owned(), "userpass".to_owned());
        mount.mounts.insert(ACCESSOR.to_owned(), path);
        let write = |path: &str, body: Value| mount.data(Operation::Write, path, body).unwrap();
        let entity = write("entity", json!({"name": "ann"}))["id"]
            .as_str()
            .unwrap()
            .to_owned();
        let made = write(
            "mfa/method/totp",
            json!({"issuer": "bank", "method_name": "app"}),
        );
        let method = made["method_id"].as_str().unwrap().to_owned();
        let body = json!({"method_id": method, "entity_id": entity});
        let url = write("mfa/method/totp/admin-generate", body)["url"].clone();
        let key = url
            .as_str()
            .unwrap()
            .split("secret=")
            .nth(1)
            .unwrap()
            .to_owned();
        let body = json!({"mfa_method_ids": method, "auth_method_accessors": ACCESSOR});
        write("mfa/login-enforcement/all", body);
        Self {
            mount,
            method,
            entity,
            key,
        }
    }

    fn code(&self, later: u64) -> String {
        let parameters = totp::TotpParameters {
            algorithm: totp::TotpAlgorithm::Sha1,
            digits: 6,
            period: 30,
            skew: 1,
        };
        let key = totp::decode(&self.key).unwrap();
        parameters
            .code(&key, parameters.time_step(self.mount.now_ms / 1000) + later)
            .to_string()
    }

    /// Looks at a code, as a login does.
    async fn check(&self, method: &str, code: &str) -> MfaOutcome {
        let store = Transaction::new(&self.mount.data);
        let constraints = self.constraints(&store, ACCESSOR).await;
        let shown = MfaPasscodes::from([(method.to_owned(), vec![code.to_owned().into()])]);
        let now = self.mount.now_ms / 1000;
        let outcome = validate_mfa(&store, &constraints, &self.entity, &shown, now)
            .await
            .unwrap();
        assert!(self.mount.data.commit(store.finish()));
        outcome
    }

    async fn who(&self, store: &Transaction<'_>) -> ResolvedIdentity {
        effective_policies(store, &self.entity)
            .await
            .unwrap()
            .unwrap()
    }

    async fn constraints(&self, store: &Transaction<'_>, accessor: &str) -> MfaConstraints {
        required_mfa(store, &self.who(store).await, accessor, "userpass")
            .await
            .unwrap()
    }
}

#[tokio::test]
async fn a_code_is_accepted_once() {
    let mut lab = MfaFixture::new();
    let is_wrong = |outcome: MfaOutcome| matches!(outcome, MfaOutcome::Wrong(why) if why.contains("MFA credentials not supplied or incorrect"));
    let code = lab.code(0);
    assert!(is_wrong(lab.check(&lab.method, "12345").await));
    assert_eq!(lab.check(&lab.method, &code).await, MfaOutcome::Right);
    assert!(is_wrong(lab.check(&lab.method, &code).await));
    // By the method's name, and as older clients write it.
    let next = format!("passcode={}", lab.code(1));
    assert_eq!(lab.check("app", &next).await, MfaOutcome::Right);
    assert!(
        matches!(lab.check("other", &code).await, MfaOutcome::Wrong(why) if why.contains("has no passcode"))
    );

    for _ in 0..5 {
        assert!(is_wrong(lab.check(&lab.method, "x").await));
    }
    lab.mount.now_ms += 60_000;
    let late = lab.code(0);
    assert!(
        matches!(lab.check(&lab.method, &late).await, MfaOutcome::Wrong(why) if why.contains("too many TOTP validation attempts (5,"))
    );
    lab.mount.now_ms += 30_000;
    assert_eq!(
        lab.check(&lab.method, &lab.code(0)).await,
        MfaOutcome::Right
    );
    for (path, wrapped) in lab.mount.data.paths() {
        assert_eq!(wrapped, path.starts_with("mfa-key/"), "{path}");
    }
}

#[tokio::test]
async fn a_lockout_ends_when_a_clock_that_was_ahead_is_corrected() {
    for (step_ms, is_accepted) in [(120_000, false), (86_400_000, true)] {
        let mut lab = MfaFixture::new();
        lab.mount.now_ms += step_ms;
        for _ in 0..5 {
            assert_ne!(lab.check(&lab.method, "x").await, MfaOutcome::Right);
        }
        lab.mount.now_ms -= step_ms;
        let outcome = lab.check(&lab.method, &lab.code(0)).await;
        assert_eq!(outcome == MfaOutcome::Right, is_accepted, "{step_ms}");
    }
}

#[tokio::test]
async fn an_enforcement_selects_the_logins_that_need_mfa() {
    let lab = MfaFixture::new();
    let store = Transaction::new(&lab.mount.data);
    assert_eq!(lab.constraints(&store, ACCESSOR).await.len(), 1);
    assert!(lab.constraints(&store, "auth_userpass_2").await.is_empty());
    let group = json!({"name": "ops", "member_entity_ids": [lab.entity]});
    let group = lab.mount.data(Operation::Write, "group", group).unwrap();
    for (field, value, count) in [
        ("auth_method_types", json!("userpass"), 1),
        ("auth_method_types", json!("approle"), 0),
        ("identity_entity_ids", json!(lab.entity), 1),
        ("identity_group_ids", group["id"].clone(), 1),
    ] {
        let body = json!({"mfa_method_ids": lab.method, "auth_method_accessors": [], "auth_method_types": [], "identity_group_ids": [], "identity_entity_ids": []});
        let mut body = body;
        body[field] = value;
        lab.mount
            .run_blocking(Operation::Write, "mfa/login-enforcement/all", &body)
            .unwrap();
        let store = Transaction::new(&lab.mount.data);
        assert_eq!(
            lab.constraints(&store, "auth_userpass_2").await.len(),
            count,
            "{body}"
        );
    }
}

#[tokio::test]
async fn a_login_waits_for_five_minutes() {
    let lab = MfaFixture::new();
    let now = lab.mount.now_ms / 1000;
    let login = || super::PendingMfaLogin {
        grant: strongroom_kit::LoginGrant::default(),
        accessor: ACCESSOR.to_owned(),
        path: "auth/userpass/login/ann".to_owned(),
        entity_id: lab.entity.clone(),
        until: 0,
    };
    let store = Transaction::new(&lab.mount.data);
    let id = store_pending_login(&store, login(), now).await.unwrap();
    assert!(lab.mount.data.commit(store.finish()));
    for (later, is_there) in [(0, true), (299, true), (300, false), (1000, false)] {
        let store = Transaction::new(&lab.mount.data);
        assert_eq!(
            find_pending_login(&store, &id, now + later)
                .await
                .unwrap()
                .is_some(),
            is_there,
            "{later}"
        );
    }
    // What nobody has gone on with is cleared away by the next one.
    let store = Transaction::new(&lab.mount.data);
    store_pending_login(&store, login(), now + 1000)
        .await
        .unwrap();
    assert!(lab.mount.data.commit(store.finish()));
    let waiting = lab
        .mount
        .data
        .paths()
        .into_iter()
        .filter(|(path, _)| path.starts_with("mfa-login/"));
    assert_eq!(waiting.count(), 1);
}

#[test]
fn methods_and_enforcements_answer_as_the_real_server() {
    let lab = MfaFixture::new();
    let (method, entity) = (&lab.method, &lab.entity);
    for (path, body, reason) in [
        ("mfa/method/totp", json!({}), "issuer must be set"),
        (
            "mfa/method/totp",
            json!({"issuer": "x", "digits": 7}),
            "digits can only be 6 or 8",
        ),
        (
            "mfa/method/totp",
            json!({"issuer": "x", "algorithm": "MD5"}),
            "unrecognized algorithm",
        ),
        (
            "mfa/method/totp",
            json!({"issuer": "x", "period": 0}),
            "period must be greater than zero",
        ),
        (
            "mfa/method/totp",
            json!({"issuer": "x", "skew": 3}),
            "skew must be 0 or 1",
        ),
        (
            "mfa/method/totp",
            json!({"issuer": "x", "max_validation_attempts": -1}),
            "max_validation_attempts must be greater than zero",
        ),
        (
            "mfa/method/totp/generate",
            json!({"method_id": method}),
            "missing entityID",
        ),
        (
            "mfa/method/totp/admin-generate",
            json!({"entity_id": entity}),
            "missing method ID",
        ),
        (
            "mfa/method/totp/admin-generate",
            json!({"method_id": "x", "entity_id": entity}),
            "configuration for method ID \"x\" does not exist",
        ),
        (
            "mfa/method/totp/admin-generate",
            json!({"method_id": method, "entity_id": "x"}),
            "invalid entity ID",
        ),
        ("mfa/login-enforcement/x", json!({}), "missing method ids"),
        (
            "mfa/login-enforcement/x",
            json!({"mfa_method_ids": "x"}),
            "one of the provided method ids doesn't exist",
        ),
        (
            "mfa/login-enforcement/x",
            json!({"mfa_method_ids": method}),
            "an enforcement needs auth_method_accessors, auth_method_types, identity_group_ids or identity_entity_ids",
        ),
        (
            "mfa/login-enforcement/x",
            json!({"mfa_method_ids": method, "auth_method_accessors": "x"}),
            "one of the auth method accessors provided is invalid",
        ),
        (
            "mfa/login-enforcement/x",
            json!({"mfa_method_ids": method, "identity_entity_ids": "x"}),
            "one of the provided entity ids doesn't exist",
        ),
        (
            "mfa/login-enforcement/x",
            json!({"mfa_method_ids": method, "identity_group_ids": "x"}),
            "one of the provided group ids doesn't exist",
        ),
    ] {
        let refused = lab
            .mount
            .run_blocking(Operation::Write, path, &body)
            .unwrap_err();
        assert_eq!(refused, Failure::bad_request(reason), "{path} {body}");
    }
    for service in ["duo", "okta", "pingid"] {
        let refused =
            lab.mount
                .run_blocking(Operation::Write, &format!("mfa/method/{service}"), "{}");
        assert!(refused.unwrap_err().to_string().contains("not supported"));
    }
    let shown = lab
        .mount
        .data(Operation::Read, &format!("mfa/method/{method}"), "{}")
        .unwrap();
    let want = json!({
        "algorithm": "SHA1", "digits": 6, "id": method, "issuer": "bank", "key_size": 20, "max_validation_attempts": 5, "name": "app",
        "namespace_id": "root", "namespace_path": "", "period": 30, "qr_size": 200, "skew": 1, "type": "totp",
    });
    assert_eq!(shown, want);
    let path = format!("mfa/method/totp/{method}");
    let used = lab
        .mount
        .run_blocking(Operation::Delete, &path, "{}")
        .unwrap_err();
    assert!(
        used.to_string().starts_with("the MFA method is still used"),
        "{used}"
    );
    lab.mount
        .run_blocking(Operation::Delete, "mfa/login-enforcement/all", "{}")
        .unwrap();
    lab.mount
        .run_blocking(Operation::Delete, &path, "{}")
        .unwrap();
    assert!(
        !lab.mount
            .data
            .paths()
            .iter()
            .any(|(path, _)| path.starts_with("mfa-"))
    );
}

#[tokio::test]
async fn a_merge_moves_a_secret_and_replaces_one_only_with_force() {
    for (has_secret, force, is_moved) in [
        (false, false, true),
        (true, false, false),
        (true, true, true),
    ] {
        let mut lab = MfaFixture::new();
        assert_eq!(lab.check("app", &lab.code(0)).await, MfaOutcome::Right);
        let target = lab
            .mount
            .data(Operation::Write, "entity", json!({}))
            .unwrap()["id"]
            .clone();
        if has_secret {
            let body = json!({"method_id": lab.method, "entity_id": target});
            lab.mount
                .data(Operation::Write, "mfa/method/totp/admin-generate", body)
                .unwrap();
        }
        let body = json!({"to_entity_id": target, "from_entity_ids": lab.entity, "force": force});
        let response = lab
            .mount
            .run(Operation::Write, "entity/merge", body)
            .await
            .unwrap();
        assert_eq!(response.warnings.is_empty(), is_moved);
        let source = std::mem::replace(&mut lab.entity, target.as_str().unwrap().to_owned());
        let stored = lab.mount.data.paths();
        assert!(
            !stored
                .iter()
                .any(|(path, _)| path.starts_with("mfa-") && path.contains(&source))
        );
        assert_ne!(
            lab.check("app", &lab.code(0)).await,
            MfaOutcome::Right,
            "the code was used"
        );
        assert_eq!(
            lab.check("app", &lab.code(1)).await == MfaOutcome::Right,
            is_moved
        );
    }
}

#[tokio::test]
async fn an_enforcement_by_entity_id_follows_a_merge() {
    let mut lab = MfaFixture::new();
    let write = |path: &str, body: Value| lab.mount.data(Operation::Write, path, body).unwrap();
    let target = write("entity", json!({}))["id"].clone();
    let other = write("entity", json!({}))["id"].clone();
    let path = "mfa/login-enforcement/all";
    let body = json!({"auth_method_accessors": [], "identity_entity_ids": [lab.entity, other]});
    write(path, body);

    let body = json!({"to_entity_id": target, "from_entity_ids": lab.entity});
    let response = lab.mount.run(Operation::Write, "entity/merge", body).await;
    assert_eq!(response.unwrap().warnings.len(), 1);
    let enforcement = lab.mount.data(Operation::Read, path, "{}").unwrap();
    assert_eq!(enforcement["identity_entity_ids"], json!([other, target]));

    target.as_str().unwrap().clone_into(&mut lab.entity);
    assert_ne!(lab.check("app", "x").await, MfaOutcome::Right);
    assert_eq!(lab.check("app", &lab.code(0)).await, MfaOutcome::Right);
}

#[tokio::test]
async fn one_code_satisfies_every_enforcement_of_its_method() {
    let lab = MfaFixture::new();
    let body = json!({"mfa_method_ids": lab.method, "identity_entity_ids": lab.entity});
    let path = "mfa/login-enforcement/second";
    lab.mount.data(Operation::Write, path, body).unwrap();

    assert_eq!(lab.check("app", &lab.code(0)).await, MfaOutcome::Right);
    assert_ne!(lab.check("app", &lab.code(0)).await, MfaOutcome::Right);
}
