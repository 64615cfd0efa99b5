//! `sys/policies/who-can`.

mod property;

use serde_json::{Value, json};
use strongroom_api::ports::replication::DrMode;
use strongroom_kit::feature::MAX_LEVEL;

use crate::support::{
    TestResponse,
    lab::{Lab, issued_token},
};

const READ: &str = r#"capabilities = ["read"]"#;
const DENY: &str = r#"capabilities = ["deny"]"#;

/// Has KV version 2 at `secret/`, and userpass at `auth/userpass/`, in the root namespace and in
/// `team/`. In both, the policy `shop` reads `secret/shop/*`, and `blocked` denies that.
struct Bank(Lab);

impl Bank {
    async fn new() -> Self {
        let bank = Self(Lab::new(2).await);
        bank.0.raise_level(MAX_LEVEL);
        for name in ["all", "kv"] {
            let line = format!("DELETE sys/policies/acl/{name}");
            assert_eq!(bank.0.as_root(0, &line).await.code(), 204);
        }
        bank.set("sys/namespaces/team", json!({})).await;
        for namespace in ["", "team/"] {
            let kv = json!({ "type": "kv-v2" });
            bank.set(&format!("{namespace}sys/mounts/secret"), kv).await;
            bank.enable(namespace, "userpass").await;
            bank.policy(namespace, "shop", &[("secret/data/shop/*", READ)])
                .await;
            bank.policy(namespace, "blocked", &[("secret/data/shop/*", DENY)])
                .await;
        }
        bank
    }

    async fn set(&self, path: &str, body: Value) -> Value {
        self.0.set(path, body).await["data"].clone()
    }

    async fn enable(&self, namespace: &str, kind: &str) {
        let path = format!("{namespace}sys/auth/{kind}");
        self.set(&path, json!({ "type": kind })).await;
    }

    /// Each rule is a path and its settings.
    async fn policy(&self, namespace: &str, name: &str, rules: &[(&str, &str)]) {
        let rules = rules
            .iter()
            .map(|(path, settings)| format!("path {path:?} {{ {settings} }}"));
        let body = json!({ "policy": rules.collect::<Vec<_>>().join("\n") });
        self.set(&format!("{namespace}sys/policies/acl/{name}"), body)
            .await;
    }

    async fn user(&self, namespace: &str, name: &str, policies: &[&str]) {
        let body = json!({ "password": "p", "token_policies": policies });
        self.set(&format!("{namespace}auth/userpass/users/{name}"), body)
            .await;
    }

    /// Creates an entity or a group, and returns its ID.
    async fn identity(&self, path: &str, body: Value) -> Value {
        self.set(path, body).await["id"].clone()
    }

    async fn accessor(&self, namespace: &str, mount: &str) -> Value {
        let mounts = self.0.as_root(0, &format!("GET {namespace}sys/auth")).await;
        mounts.json()["data"][format!("{mount}/")]["accessor"].clone()
    }

    /// Creates an entity with an alias of the same name.
    async fn entity(&self, namespace: &str, name: &str, mount: &str, settings: Value) -> Value {
        let id = self
            .identity(&format!("{namespace}identity/entity/name/{name}"), settings)
            .await;
        let accessor = self.accessor(namespace, mount).await;
        let alias = json!({ "name": name, "canonical_id": id, "mount_accessor": accessor });
        self.set(&format!("{namespace}identity/entity-alias"), alias)
            .await;
        id
    }

    /// Sends the request to the follower.
    async fn ask(&self, namespace: &str, token: &str, query: &str) -> TestResponse {
        let line = format!("GET {namespace}sys/policies/who-can?path={query}");
        self.0.call(1, &line, token, Value::Null).await
    }

    async fn report_for(&self, namespace: &str, token: &str, query: &str) -> Value {
        let response = self.ask(namespace, token, query).await;
        assert_eq!(response.code(), 200, "{query}: {response:?}");
        response.json()["data"].take()
    }

    /// A complete report.
    async fn report(&self, query: &str) -> Value {
        let report = self.report_for("", &self.0.root, query).await;
        assert_eq!(report["complete"], true, "{report:#}");
        report
    }
}

/// Each entry as `KIND NAMESPACE+NAME CONDITION…`.
fn outline(entries: &Value) -> Vec<String> {
    let line = |entry: &Value| {
        let text = |field: &str| entry[field].as_str().unwrap().to_owned();
        let mut words = vec![text("kind"), text("namespace") + &text("name")];
        let conditions = entry["conditions"].as_array().unwrap().iter();
        words.extend(conditions.map(|it| it.as_str().unwrap().to_owned()));
        words.join(" ")
    };
    entries.as_array().unwrap().iter().map(line).collect()
}

fn entry<'r>(entries: &'r Value, name: &str) -> &'r Value {
    let found = entries
        .as_array()
        .unwrap()
        .iter()
        .find(|it| it["name"] == name);
    found.unwrap_or_else(|| panic!("no {name} in {entries:#}"))
}

#[tokio::test]
async fn access_through_nested_groups_shows_their_chain() {
    let bank = Bank::new().await;
    let carol = bank.identity("identity/entity/name/carol", json!({})).await;
    let body = json!({ "member_entity_ids": [carol] });
    let interns = bank.identity("identity/group/name/interns", body).await;
    let body = json!({ "member_group_ids": [interns] });
    let payments = bank.identity("identity/group/name/payments", body).await;
    let body = json!({ "member_group_ids": [payments], "policies": ["Shop"] });
    bank.identity("identity/group/name/staff", body).await;
    bank.identity("identity/entity/name/other", json!({})).await;

    let report = bank.report("secret/shop/db").await;
    assert_eq!(
        outline(&report["granted"]),
        [
            "policy shop",
            "group interns",
            "group payments",
            "group staff",
            "entity carol"
        ]
    );
    let found = entry(&report["granted"], "carol");
    assert_eq!(found["id"], carol);
    assert_eq!(
        found["rules"],
        json!([{ "policy": "shop", "line": 1, "path": "secret/data/shop/*", "groups": ["interns", "payments", "staff"] }])
    );
    assert!(report["notes"].to_string().contains("Root tokens"));
}

#[tokio::test]
async fn the_policies_of_a_user_and_its_entity_decide_together() {
    let bank = Bank::new().await;
    bank.policy(
        "",
        "narrow",
        &[("secret/data/shop/db", r#"capabilities = ["update"]"#)],
    )
    .await;
    for (name, of_user, entity) in [
        ("both", &["shop", "narrow"][..], Value::Null),
        ("by-entity", &[], json!({ "policies": ["shop"] })),
        ("by-user", &["shop"], json!({})),
        (
            "disabled",
            &["shop"],
            json!({ "disabled": true, "policies": ["shop"] }),
        ),
        (
            "entity-denies",
            &["shop"],
            json!({ "policies": ["blocked"] }),
        ),
        ("user-denies", &["blocked"], json!({ "policies": ["shop"] })),
    ] {
        bank.user("", name, of_user).await;
        if !entity.is_null() {
            bank.entity("", name, "userpass", entity).await;
        }
    }
    let report = bank.report("secret/shop/db").await;
    assert_eq!(
        outline(&report["granted"]),
        [
            "policy shop",
            "user auth/userpass/users/by-entity",
            "user auth/userpass/users/by-user",
            "entity by-entity",
            "entity by-user login",
        ]
    );
    assert_eq!(
        outline(&report["denied"]),
        [
            "user auth/userpass/users/both",
            "user auth/userpass/users/disabled",
            "user auth/userpass/users/entity-denies",
            "user auth/userpass/users/user-denies",
            "entity disabled",
            "entity user-denies",
        ]
    );
    let denied = |name| entry(&report["denied"], name);
    assert_eq!(denied("disabled")["reason"], "the entity is disabled");
    assert_eq!(
        denied("auth/userpass/users/both")["rules"][0]["policy"],
        "narrow"
    );
    assert_eq!(
        denied("user-denies")["not_with"],
        json!(["auth/userpass/users/user-denies"])
    );
}

/// Gives `shop` to a role, user or mapping of each auth method.
async fn add_all_auth_methods(bank: &Bank) {
    for kind in [
        "approle",
        "aws",
        "azure",
        "cert",
        "gcp",
        "github",
        "jwt",
        "kubernetes",
        "ldap",
        "oidc",
    ] {
        bank.enable("", kind).await;
    }
    bank.set("sys/mounts/pki", json!({ "type": "pki" })).await;
    let ca = json!({ "common_name": "ca", "key_type": "ec" });
    let ca = bank.set("pki/root/generate/internal", ca).await;
    let jwt = json!({ "role_type": "jwt", "user_claim": "sub", "bound_subject": "a" });
    #[rustfmt::skip]
    let roles = [
        ("approle/role/r", json!({})),
        ("aws/role/r", json!({ "bound_iam_principal_arn": "arn:aws:iam::123456789012:user/a", "resolve_aws_unique_ids": false })),
        ("azure/role/r", json!({ "bound_service_principal_ids": "a" })),
        ("cert/certs/r", json!({ "certificate": ca["certificate"] })),
        ("gcp/role/r", json!({ "type": "iam", "bound_service_accounts": "a@b.iam.gserviceaccount.com" })),
        ("jwt/role/r", jwt.clone()),
        ("kubernetes/role/r", json!({ "bound_service_account_names": "a", "bound_service_account_namespaces": "a" })),
        ("oidc/role/r", jwt),
        ("userpass/users/u", json!({ "password": "p" })),
        ("github/config", json!({ "organization": "o", "organization_id": 1 })),
    ];
    for (path, mut role) in roles {
        role["token_policies"] = json!(["SHOP"]);
        bank.set(&format!("auth/{path}"), role).await;
    }
    #[rustfmt::skip]
    let others = [
        ("github/map/teams/t", json!({ "value": "blocked" })),
        ("github/map/users/u", json!({ "value": "other, blocked" })),
        ("ldap/groups/a/b", json!({ "policies": "shop" })),
        ("ldap/groups/suspended", json!({ "policies": "blocked" })),
        ("ldap/users/member", json!({ "groups": "x,a/b" })),
        ("ldap/users/other", json!({ "groups": "x" })),
        ("token/roles/glob", json!({ "allowed_policies_glob": "sh*" })),
        ("token/roles/listed", json!({ "allowed_policies": "shop,blocked" })),
        ("token/roles/all-but", json!({ "disallowed_policies": "other" })),
        ("token/roles/excluded", json!({ "allowed_policies_glob": "*", "disallowed_policies": "shop" })),
        ("token/roles/inherits", json!({})),
    ];
    for (path, body) in others {
        bank.set(&format!("auth/{path}"), body).await;
    }
}

#[tokio::test]
async fn every_auth_method_is_examined() {
    let bank = Bank::new().await;
    add_all_auth_methods(&bank).await;
    let report = bank.report("secret/shop/db").await;
    assert_eq!(
        outline(&report["granted"]),
        [
            "policy shop",
            "auth_method auth/github/",
            "role auth/approle/role/r",
            "role auth/aws/role/r",
            "role auth/azure/role/r",
            "role auth/cert/certs/r",
            "role auth/gcp/role/r",
            "role auth/jwt/role/r",
            "role auth/kubernetes/role/r",
            "role auth/oidc/role/r",
            "user auth/ldap/users/member external_group",
            "user auth/userpass/users/u",
            "group_mapping auth/ldap/groups/a/b external_group",
            "token_role auth/token/roles/all-but",
            "token_role auth/token/roles/glob",
            "token_role auth/token/roles/listed",
        ]
    );
    assert_eq!(
        outline(&report["denied"]),
        [
            "user auth/github/map/users/u",
            "group_mapping auth/github/map/teams/t external_group"
        ]
    );
}

#[tokio::test]
async fn the_manuals_policy_yields_a_complete_report_and_reads_no_credential() {
    let bank = Bank::new().await;
    add_all_auth_methods(&bank).await;
    let id = bank.entity("", "u", "userpass", json!({})).await;
    let group = json!({ "policies": ["shop"], "member_entity_ids": [id] });
    bank.identity("identity/group/name/g", group).await;
    bank.user("team/", "t", &["shop"]).await;

    let page = include_str!("../../../docs/concepts/policies.md");
    let (_, policy) = page.split_once("policy write who-can - <<'EOF'\n").unwrap();
    let (policy, _) = policy.split_once("EOF").unwrap();
    let token = bank.0.token_with("", policy).await;
    let path = "secret/shop/db";
    assert_eq!(
        bank.report_for("", &token, path).await,
        bank.report(path).await
    );
    for line in [
        "GET secret/data/shop/db",
        "GET auth/approle/role/r/role-id",
        "LIST auth/approle/role/r/secret-id",
        "LIST auth/token/accessors",
    ] {
        assert_eq!(bank.0.codes(line, &token).await, [403; 2], "{line}");
    }

    let for_team = policy.replace("path \"", "path \"team/");
    let token = bank.0.token_with("", &format!("{policy}{for_team}")).await;
    let path = "team/secret/shop/db";
    assert_eq!(
        bank.report_for("", &token, path).await,
        bank.report(path).await
    );
}

#[tokio::test]
async fn templates_are_resolved_for_entities_and_conditional_for_others() {
    let bank = Bank::new().await;
    bank.policy(
        "",
        "home",
        &[("secret/data/home/{{identity.entity.name}}/*", READ)],
    )
    .await;
    bank.policy(
        "",
        "elsewhere",
        &[("secret/data/{{identity.entity.name}}", READ)],
    )
    .await;
    bank.enable("", "jwt").await;
    let role = json!({ "role_type": "jwt", "user_claim": "sub", "bound_subject": "a", "token_policies": "home" });
    bank.set("auth/jwt/role/r", role).await;
    for name in ["alice", "bob"] {
        bank.entity("", name, "jwt", json!({})).await;
    }
    let report = bank.report("secret/home/alice/key").await;
    assert_eq!(
        outline(&report["granted"]),
        [
            "policy home template",
            "role auth/jwt/role/r template",
            "entity alice template login"
        ]
    );
    assert_eq!(
        entry(&report["granted"], "alice")["only_with"],
        json!(["auth/jwt/role/r"])
    );
}

#[tokio::test]
async fn a_role_that_denies_makes_an_entity_conditional() {
    let bank = Bank::new().await;
    bank.enable("", "jwt").await;
    for name in ["blocked", "plain"] {
        let role = json!({ "role_type": "jwt", "user_claim": "sub", "bound_subject": "a", "token_policies": name });
        bank.set(&format!("auth/jwt/role/{name}"), role).await;
    }
    bank.entity("", "alice", "jwt", json!({ "policies": ["shop"] }))
        .await;
    let report = bank.report("secret/shop/db").await;
    assert_eq!(
        outline(&report["granted"]),
        ["policy shop", "entity alice login"]
    );
    assert_eq!(
        entry(&report["granted"], "alice")["not_with"],
        json!(["auth/jwt/role/blocked"])
    );
}

#[tokio::test]
async fn approvals_constraints_mfa_and_external_groups_are_conditions() {
    let bank = Bank::new().await;
    let factor =
        r#"control_group = { factor "f" { identity { group_names = ["g"], approvals = 1 } } }"#;
    for (name, setting) in [
        ("approved", factor),
        ("versioned", r#"required_parameters = ["version"]"#),
        ("wrapped", r#"max_wrapping_ttl = "1m""#),
    ] {
        bank.policy(
            "",
            name,
            &[("secret/data/*", &format!("{READ}\n{setting}"))],
        )
        .await;
    }
    bank.user("", "alice", &["shop"]).await;
    let method = bank
        .set("identity/mfa/method/totp", json!({ "issuer": "i" }))
        .await;
    let enforcement =
        json!({ "mfa_method_ids": [method["method_id"]], "auth_method_types": ["userpass"] });
    bank.set("identity/mfa/login-enforcement/e", enforcement)
        .await;
    let external = json!({ "type": "external", "policies": ["shop"] });
    bank.identity("identity/group/name/directory", external)
        .await;
    assert_eq!(
        outline(&bank.report("secret/shop/db").await["granted"]),
        [
            "policy approved control_group",
            "policy shop",
            "policy versioned parameters",
            "policy wrapped wrapping",
            "user auth/userpass/users/alice mfa",
            "group directory external_group",
        ]
    );
}

#[tokio::test]
async fn the_endpoint_decides_what_a_request_requires() {
    let bank = Bank::new().await;
    bank.policy("", "plain", &[("sys/audit", READ)]).await;
    bank.policy("", "sudo", &[("sys/audit", r#"capabilities = ["sudo"]"#)])
        .await;
    bank.user("", "both", &["plain", "sudo"]).await;
    let all = r#"capabilities = ["read", "update"]"#;
    bank.policy("", "wide", &[("sys/*", all)]).await;
    bank.policy(
        "",
        "wide-but",
        &[("sys/*", all), ("sys/capabilities-accessor", DENY)],
    )
    .await;
    let users = [
        ("auth/userpass/users/*", READ),
        ("auth/userpass/users/both", DENY),
    ];
    bank.policy("", "users", &users).await;

    #[rustfmt::skip]
    let cases: [(&str, &[&str]); 6] = [
        ("sys/audit", &["user auth/userpass/users/both"]),
        ("sys/capabilities/explain&capability=update", &["policy wide"]),
        ("sys/health", &["everyone without a token"]),
        ("cubbyhole/a", &["policy default", "user auth/userpass/users/both"]),
        ("auth/userpass/users/other", &["policy users"]),
        ("auth/userpass/users/Both", &[]),
    ];
    for (query, expected) in cases {
        assert_eq!(
            outline(&bank.report(query).await["granted"]),
            expected,
            "{query}"
        );
    }
}

#[tokio::test]
async fn a_path_is_resolved_as_the_kv_commands_do_or_rejected() {
    let bank = Bank::new().await;
    for (query, path) in [
        ("/secret/shop/db", "secret/data/shop/db"),
        ("/v1/secret/data/shop/db", "secret/data/shop/db"),
        ("secret/metadata/shop/db", "secret/metadata/shop/db"),
        ("secret/shop&capability=list", "secret/metadata/shop/"),
        ("secret&capability=list", "secret/metadata/"),
        ("team/secret/a&capability=create", "team/secret/data/a"),
        ("kv/shop/&capability=list", "kv/shop/"),
    ] {
        assert_eq!(bank.report(query).await["path"], path, "{query}");
    }
    for (query, cause) in [
        ("", "must be supplied"),
        ("secrets/shop/db", "no mount"),
        ("secret", "no endpoint"),
        ("secret/shop/", "ends with a slash"),
        ("secret//db", "empty segment"),
        ("secret/../db", "segment"),
        ("secret/a%1b", "unprintable"),
        (
            "secret/data/shop&capability=list",
            "no endpoint that takes list",
        ),
        ("sys/tools/hash&capability=create", "requires update"),
        ("secret/a&capability=write", "capability must be one of"),
    ] {
        let response = bank.ask("", &bank.0.root, query).await;
        assert_eq!(response.code(), 400, "{query}");
        assert!(response.error().contains(cause), "{query}: {response:?}");
    }
}

#[tokio::test]
async fn a_namespace_learns_nothing_about_its_parent() {
    let bank = Bank::new().await;
    bank.policy("", "from-above", &[("+/secret/*", READ)]).await;
    bank.user("", "above", &["from-above"]).await;
    bank.user("team/", "inside", &["shop"]).await;
    assert_eq!(
        outline(&bank.report("team/secret/shop/db").await["granted"]),
        [
            "policy from-above",
            "policy team/shop",
            "user auth/userpass/users/above",
            "user team/auth/userpass/users/inside",
        ]
    );

    let token = bank
        .0
        .token_with("team/", r#"path "*" { policy = "sudo" }"#)
        .await;
    for token in [&token, &bank.0.root] {
        let report = bank.report_for("team/", token, "secret/shop/db").await;
        assert_eq!(report["complete"], false);
        assert!(
            report["not_checked"]
                .to_string()
                .contains("parent namespaces")
        );
        assert!(!report.to_string().contains("above"), "{report:#}");
        entry(&report["granted"], "auth/userpass/users/inside");
    }
    assert_eq!(
        bank.ask("", &token, "team/secret/shop/db").await.code(),
        403
    );
}

#[tokio::test]
async fn what_the_caller_may_not_read_is_withheld_and_makes_the_report_incomplete() {
    let bank = Bank::new().await;
    bank.policy("", "hidden", &[("secret/data/shop/db", READ)])
        .await;
    bank.user("", "alice", &["shop", "hidden"]).await;
    let bob = bank
        .identity("identity/entity/name/bob", json!({ "policies": ["shop"] }))
        .await;
    let group = json!({ "policies": ["shop"], "member_entity_ids": [bob] });
    bank.identity("identity/group/name/staff", group).await;

    for (denied, withheld, uncertain) in [
        ("sys/policies/acl/", "alice", ""),
        (
            "sys/policies/acl/hidden",
            "hidden",
            "auth/userpass/users/alice",
        ),
        ("sys/auth", "alice", ""),
        ("auth/userpass/users/*", "alice", ""),
        ("identity/entity/id/*", "bob", "auth/userpass/users/alice"),
        ("identity/group/id/+", "staff", "bob"),
        ("identity/mfa/*", "mfa\"", ""),
    ] {
        let policy = format!(r#"path "*" {{ policy = "read" }} path {denied:?} {{ {DENY} }}"#);
        let token = bank.0.token_with("", &policy).await;
        let report = bank.report_for("", &token, "secret/shop/db").await;
        assert_eq!(report["complete"], false, "{denied}");
        let cause = report["not_checked"].to_string();
        assert!(
            cause.contains(denied.trim_end_matches(['*', '+'])),
            "{cause}"
        );
        let granted = &report["granted"];
        assert!(
            !granted.to_string().contains(withheld),
            "{denied}: {report:#}"
        );
        if !uncertain.is_empty() {
            assert_eq!(
                entry(granted, uncertain)["conditions"],
                json!(["incomplete"]),
                "{denied}"
            );
        }
    }

    // Nor does the caller learn whether a mount or a namespace exists.
    let token = bank
        .0
        .token_with("", r#"path "sys/policies/*" { policy = "read" }"#)
        .await;
    for path in ["secret/a", "none/a", "team/secret/a"] {
        let response = bank.ask("", &token, path).await;
        assert!(
            response
                .error()
                .starts_with("no mount that this token may see"),
            "{response:?}"
        );
    }
}

#[tokio::test]
async fn an_auth_method_that_cannot_be_examined_makes_the_report_incomplete() {
    let bank = Bank::new().await;
    let (stored, mut mount) = crate::unknown_mounts::entry(&bank.0, "auth/userpass/").await;
    mount["type"] = json!("plugin");
    mount["plugin"] = json!({ "name": "custom", "version": "" });
    crate::unknown_mounts::store(&bank.0, &stored, &mount).await;
    let report = bank.report_for("", &bank.0.root, "secret/shop/db").await;
    assert_eq!(report["complete"], false);
    assert!(
        report["not_checked"]
            .to_string()
            .contains("auth/userpass/ is a plugin"),
        "{report:#}"
    );
}

#[tokio::test]
async fn it_needs_level_5_and_a_primary() {
    let lab = Lab::new(1).await;
    let line = "GET sys/policies/who-can?path=kv/a";
    lab.raise_level(4);
    assert!(
        lab.as_root(0, line)
            .await
            .error()
            .contains("feature level 5")
    );
    lab.raise_level(5);
    let applied = lab.cluster.applied();
    assert_eq!(lab.as_root(0, line).await.code(), 200);
    assert_eq!(lab.cluster.applied(), applied);

    let batch = json!({ "type": "batch", "policies": ["all"], "no_parent": true });
    let token = issued_token(&lab.set("auth/token/create", batch).await);
    lab.cluster.dr.set_mode(DrMode::Secondary);
    let response = lab.call(0, line, &token, Value::Null).await;
    assert!(response.error().contains("secondary"), "{response:?}");
}

#[tokio::test]
async fn a_token_role_is_listed_for_a_choice_of_its_policies_and_for_its_entity_aliases() {
    let bank = Bank::new().await;
    for (name, capability) in [("reads", "read"), ("sudo", "sudo"), ("denies", "deny")] {
        let settings = format!("capabilities = [{capability:?}]");
        bank.policy("", name, &[("sys/audit", &settings)]).await;
    }
    let role = json!({ "allowed_policies": "reads,sudo,denies" });
    bank.set("auth/token/roles/split", role).await;
    let report = bank.report("sys/audit").await;
    assert_eq!(
        outline(&report["granted"]),
        ["token_role auth/token/roles/split"]
    );
    assert!(
        report["notes"].to_string().contains("reads, sudo"),
        "{report:#}"
    );

    bank.entity("", "batch", "token", json!({ "policies": "shop" }))
        .await;
    for (name, alias) in [("matching", "bat*"), ("other", "web")] {
        let role = json!({ "allowed_policies": "default", "allowed_entity_aliases": alias });
        bank.set(&format!("auth/token/roles/{name}"), role).await;
    }
    let report = bank.report("secret/shop/db").await;
    let mut granted = outline(&report["granted"]);
    granted.retain(|entry| entry.starts_with("token_role"));
    assert_eq!(
        granted,
        ["token_role auth/token/roles/matching entity_alias"]
    );
}

#[tokio::test]
async fn an_approle_role_that_has_access_through_its_entity_is_listed() {
    let bank = Bank::new().await;
    bank.0.role(json!({})).await;
    let login = bank.0.log_in(0).await.json();
    let entity = login["auth"]["entity_id"].as_str().unwrap();
    let policies = json!({ "policies": "shop" });
    bank.set(&format!("identity/entity/id/{entity}"), policies)
        .await;
    let granted = outline(&bank.report("secret/shop/db").await["granted"]);
    assert!(
        granted.contains(&"role auth/approle/role/r entity".to_owned()),
        "{granted:?}"
    );
}
