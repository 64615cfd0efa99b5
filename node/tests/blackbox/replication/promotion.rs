//! What a promoted secondary has, and what it does not do before its promotion.

use serde_json::json;
use strongroom_database::testing::{Database, PASSWORD};
use strongroom_jepsen_tests::{
    Client,
    cluster::{read, write},
    dr::{self, Sites, TIMEOUT},
    machine::wait_for,
};

use super::{assert_no_panics, call, create_token, ok, status, text};
use crate::BINARY;

/// What one client has on the primary. `name` is in all of its paths.
struct Tenant {
    name: &'static str,
    service: String,
    batch: String,
    root: String,
    revoked: String,
    wrapping: String,
    unwrapped: String,
    ciphertext: String,
}

impl Tenant {
    fn create(root: &Client, name: &'static str) -> Self {
        for (suffix, mount) in [
            ("kv", json!({ "type": "kv", "seal_wrap": true })),
            ("local", json!({ "type": "kv", "local": true })),
            ("transit", json!({ "type": "transit" })),
        ] {
            ok(root.put(&format!("sys/mounts/{name}-{suffix}"), &mount));
        }
        ok(root.put(&format!("sys/namespaces/{name}"), &json!({})));
        let mount = json!({ "type": "kv" });
        ok(root.put(&format!("{name}/sys/mounts/kv"), &mount));
        for path in Self::secrets(name) {
            write(root, &path, name);
        }
        ok(root.put(&format!("{name}-transit/keys/k"), &json!({})));
        let body = json!({ "plaintext": "c2VjcmV0" });
        let encrypted = ok(root.put(&format!("{name}-transit/encrypt/k"), &body));

        let policy = format!(r#"path "{name}-kv/*" {{ capabilities = ["read"] }}"#);
        let body = json!({ "policy": policy });
        ok(root.put(&format!("sys/policies/acl/{name}"), &body));
        let body = json!({ "type": "userpass" });
        ok(root.put(&format!("sys/auth/{name}"), &body));
        let body = json!({ "password": "x", "policies": [name] });
        ok(root.put(&format!("auth/{name}/users/ann"), &body));
        let token = |kind: &str| {
            let body = json!({ "type": kind, "policies": [name], "ttl": "1h" });
            create_token(root, &body)
        };
        let wrap = || {
            let client = root.clone().with_header("X-Vault-Wrap-TTL", "1h");
            text(&ok(client.get(&format!("{name}-kv/a")))["wrap_info"]["token"])
        };
        let tenant = Self {
            name,
            service: token("service"),
            batch: token("batch"),
            root: create_token(root, &json!({ "policies": ["root"] })),
            revoked: token("service"),
            wrapping: wrap(),
            unwrapped: wrap(),
            ciphertext: text(&encrypted["data"]["ciphertext"]),
        };
        let service = root.clone().with_token(&tenant.service);
        write(&service, "cubbyhole/a", name);
        ok(root.put("auth/token/revoke", &json!({ "token": tenant.revoked })));
        let body = json!({ "token": tenant.unwrapped });
        ok(root.put("sys/wrapping/unwrap", &body));
        tenant
    }

    fn secrets(name: &str) -> [String; 3] {
        ["-kv/a", "-local/a", "/kv/a"].map(|rest| format!("{name}{rest}"))
    }

    fn check(&self, anonymous: &Client) {
        let name = self.name;
        let with = |token: &str| anonymous.clone().with_token(token);
        let (root, service) = (with(&self.root), with(&self.service));
        for path in Self::secrets(name) {
            assert_eq!(read(&root, &path).as_deref(), Some(name), "{path}");
        }
        let body = json!({ "ciphertext": self.ciphertext });
        let decrypted = ok(root.put(&format!("{name}-transit/decrypt/k"), &body));
        assert_eq!(decrypted["data"]["plaintext"], "c2VjcmV0");

        let body = json!({ "password": "x" });
        let login = ok(anonymous.put(&format!("auth/{name}/login/ann"), &body));
        let login = text(&login["auth"]["client_token"]);
        let secret = format!("{name}-kv/a");
        for token in [&self.service, &self.batch, &login] {
            assert_eq!(read(&with(token), &secret).as_deref(), Some(name));
            assert_eq!(with(token).get(&format!("{name}-local/a")).status, 403);
        }
        assert_eq!(with(&self.revoked).get(&secret).status, 403);
        assert_eq!(read(&service, "cubbyhole/a").as_deref(), Some(name));
        ok(service.put("auth/token/renew-self", &json!({})));

        let unwrap = |token: &str| root.put("sys/wrapping/unwrap", &json!({ "token": token }));
        assert_eq!(ok(unwrap(&self.wrapping))["data"]["value"], name);
        assert_eq!(unwrap(&self.wrapping).status, 400);
        assert_eq!(unwrap(&self.unwrapped).status, 400);
    }
}

#[test]
#[ignore = "needs SoftHSM"]
fn tokens_and_mounts_survive_the_loss_of_the_primary() {
    let mut sites = Sites::start(1, BINARY);
    let root = sites.primary.client(1);
    let own_root = sites.secondary.client(1);
    sites.secondary.mount_kv("own", false);
    sites.primary.mount_kv("removed", false);
    let copied = Tenant::create(&root, "copied");
    sites.replicate();
    let streamed = Tenant::create(&root, "streamed");
    ok(root.delete("sys/mounts/removed"));
    let operator = dr::batch_token(&sites.primary);
    let term = |root: &Client| ok(root.get("sys/key-status"))["data"]["term"].as_u64();
    let old_term = term(&root);
    sites.wait_caught_up();

    sites.primary.kill9(1);
    let anonymous = sites.secondary.anonymous(1);
    let body = json!({ "dr_operation_token": operator });
    let promoted = ok(call(&anonymous, "secondary/promote", &body));
    assert!(promoted["warnings"][0].is_string(), "{promoted}");
    copied.check(&anonymous);
    streamed.check(&anonymous);

    let root = sites.secondary.client(1);
    let mounts = ok(root.get("sys/mounts"))["data"].take();
    assert_eq!(mounts["copied-local/"]["local"], true, "{mounts}");
    assert!(mounts["own/"].is_null() && mounts["removed/"].is_null());
    assert_eq!(own_root.get("sys/mounts").status, 403);
    assert!(term(&root) > old_term);
    let status = status(&sites.secondary);
    assert_eq!(status["former_primary_unconfirmed"], true, "{status}");
    assert_eq!(status["known_secondaries"], json!([]));
    assert_no_panics(&sites);
}

#[test]
#[ignore = "needs SoftHSM"]
fn only_a_primary_revokes_leases_and_rotates_passwords() {
    let database = Database::postgresql();
    database.sql("CREATE ROLE reports LOGIN");
    let mut sites = Sites::start(1, BINARY);
    let root = sites.primary.client(1);
    let operator = dr::batch_token(&sites.primary);
    let url = format!(
        "postgresql://{{{{username}}}}:{{{{password}}}}@127.0.0.1:{}/postgres",
        database.port
    );
    let connection = json!({
        "plugin_name": "postgresql-database-plugin", "allowed_roles": "*",
        "connection_url": url, "username": "postgres", "password": PASSWORD,
    });
    ok(root.put("sys/mounts/database", &json!({ "type": "database" })));
    ok(root.put("database/config/db", &connection));
    for (role, ttl) in [("long", "1h"), ("short", "8s")] {
        let statement = r#"CREATE ROLE "{{name}}" LOGIN PASSWORD '{{password}}'"#;
        let body = json!({ "db_name": "db", "creation_statements": statement, "default_ttl": ttl });
        ok(root.put(&format!("database/roles/{role}"), &body));
    }
    let long = ok(root.get("database/creds/long"));
    sites.replicate();

    // Both must become due after the demotion, when neither cluster is a primary. A late demotion
    // is undone and repeated.
    let role = json!({ "db_name": "db", "username": "reports", "rotation_period": "8s" });
    let kept = [text(&long["data"]["username"])];
    wait_for("a demotion before anything is due", TIMEOUT, || {
        let due = database.sql("SELECT now() + interval '7 seconds'");
        ok(root.put("database/static-roles/reports", &role));
        ok(root.get("database/creds/short"));
        sites.demote_and_drain();
        if database.sql(&format!("SELECT (now() < '{due}')::int")) == "1" {
            return Some(());
        }
        let demoted = sites.primary.anonymous(1).with_token(&operator);
        ok(call(&demoted, "secondary/promote", &json!({})));
        ok(root.delete("database/static-roles/reports"));
        wait_for("the short lease's revocation", TIMEOUT, || {
            (database.users() == kept).then_some(())
        });
        sites.wait_caught_up();
        None
    });
    let hash = || database.sql("SELECT rolpassword FROM pg_authid WHERE rolname = 'reports'");
    let (users, password) = (database.users(), hash());
    assert_eq!(users.len(), 2, "{users:?}");
    let overdue = database.sql("SELECT now() + interval '12 seconds'");
    // A node that becomes the leader starts its background jobs again.
    sites.secondary.kill9(1);
    sites.secondary.start_node(1);
    dr::wait_healthy(&sites.secondary);
    let query = format!("SELECT 1 FROM pg_sleep_until('{overdue}')");
    assert_eq!(database.sql(&query), "1");
    assert_eq!((database.users(), hash()), (users, password.clone()));

    sites.promote(&operator);
    let root = sites.primary.client(1);
    wait_for("the expired lease's revocation", TIMEOUT, || {
        (database.users() == kept).then_some(())
    });
    wait_for("the rotation", TIMEOUT, || {
        (hash() != password).then_some(())
    });
    wait_for("a login with the new password", TIMEOUT, || {
        let credentials = root.get("database/static-creds/reports").json();
        let password = credentials["data"]["password"].as_str()?;
        database.sql_as("reports", password, "SELECT 1")
    });
    let lease = json!({ "lease_id": long["lease_id"] });
    ok(root.put("sys/leases/renew", &lease));
    ok(root.put("sys/leases/revoke", &lease));
    wait_for("the other lease's revocation", TIMEOUT, || {
        database.users().is_empty().then_some(())
    });
    assert_no_panics(&sites);
}
