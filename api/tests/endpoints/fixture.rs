//! The data that requests need to succeed: every mount type, an object named `x` of every kind, and
//! values for request fields.

use std::sync::Arc;

use base64::{
    Engine as _,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use serde_json::{Map, Value, json};
use strongroom_api::{Certificates, reference::parts};

use super::{
    call::{Call, NUMBER, SECRET, endpoints},
    mocks::{AWS_USER, Mocks},
    server::send,
};
use crate::support::{Cluster, NOW_MS, State, TestNode};

pub(crate) struct Fixture {
    /// What is stored.
    pub(crate) state: State,
    pub(crate) mocks: Mocks,
    /// What the client shows in every TLS handshake.
    pub(crate) certificates: Certificates,
    pub(crate) root: String,
    /// A valid token that no policy allows anything.
    pub(crate) denied: String,
    /// Tokens with every capability on every path, and with all but `sudo`.
    pub(crate) with_sudo: String,
    pub(crate) without_sudo: String,
    /// The tokens and other credentials that the server has generated for it.
    pub(crate) secrets: Vec<String>,
    values: Vec<(&'static str, Value)>,
    cluster: Arc<Cluster>,
    node: Arc<TestNode>,
}

/// The content of a PEM block.
fn der(pem: &Value) -> Vec<u8> {
    let lines = pem.as_str().unwrap().lines();
    let lines = lines.filter(|line| !line.starts_with('-'));
    BASE64_STANDARD.decode(lines.collect::<String>()).unwrap()
}

impl Fixture {
    pub(crate) async fn new() -> Self {
        Self::with_seal_wrap(false).await
    }

    pub(crate) async fn with_seal_wrap(seal_wrap: bool) -> Self {
        let (cluster, mut nodes, root) = Cluster::start(1).await;
        let mut fixture = Self {
            state: State::default(),
            mocks: Mocks::start().await,
            certificates: Certificates::default(),
            secrets: vec![root.clone()],
            root,
            denied: String::new(),
            with_sudo: String::new(),
            without_sudo: String::new(),
            values: Vec::new(),
            cluster,
            node: nodes.remove(0),
        };
        let core = fixture.node.port().core().unwrap();
        core.storage()
            .raise_feature_level(strongroom_kit::feature::MAX_LEVEL);
        fixture.mounts(seal_wrap).await;
        fixture.tokens().await;
        fixture.system().await;
        fixture.key_value().await;
        fixture.transit().await;
        fixture.pki().await;
        fixture.other_engines().await;
        fixture.credential_engines().await;
        fixture.local_auth().await;
        fixture.remote_auth().await;
        fixture.identity().await;
        fixture.oidc_provider().await;
        fixture.state = fixture.cluster.state.lock().unwrap().clone();
        fixture
    }

    /// Values for the fields and path parameters of an endpoint, by name. `null` leaves a field
    /// out. Three names are no fields: `TOKEN` and `AUTHORIZATION` are sent as headers, and `BODY`
    /// has fields that are in no schema.
    pub(crate) fn values_for(&self, method: &str, pattern: &str) -> Map<String, Value> {
        let whole = format!("{method} {pattern}");
        let values = self.values.iter();
        values
            .filter(|(prefix, _)| pattern.starts_with(prefix) || whole.starts_with(prefix))
            .flat_map(|(_, values)| values.as_object().unwrap().clone())
            .collect()
    }

    /// Sets values for all endpoints whose pattern starts with `prefix`, which may start with a
    /// method. Later ones take precedence.
    fn values(&mut self, prefix: &'static str, values: Value) {
        self.values.push((prefix, values));
    }

    async fn succeed(&self, call: &Call) -> Value {
        let response = send(&self.cluster, &self.node, call, &self.certificates).await;
        assert!(response.status.is_success(), "{}: {response:?}", call.path);
        response.json()
    }

    async fn get(&self, path: &str) -> Value {
        self.succeed(&Call::new("GET", path, &self.root)).await
    }

    async fn post(&self, path: &str, body: Value) -> Value {
        let mut call = Call::new("POST", path, &self.root);
        call.fields = body.as_object().unwrap().clone();
        self.succeed(&call).await
    }

    /// Sends the valid request of the `POST` endpoint with this pattern.
    async fn create(&self, pattern: &str) -> Value {
        let wanted = format!("POST {pattern}");
        let endpoint = endpoints().find(|endpoint| endpoint.to_string() == wanted);
        self.succeed(&endpoint.expect(pattern).valid_call(self))
            .await
    }

    /// Sets the values of the endpoints below `pattern`, and sends its own valid request.
    async fn create_with(&mut self, pattern: &'static str, values: Value) -> Value {
        self.values(pattern, values);
        self.create(pattern).await
    }

    /// Adds a generated value to those that must never be seen.
    fn secret(&mut self, value: &Value) -> String {
        let secret = value.as_str().unwrap().to_owned();
        self.secrets.push(secret.clone());
        secret
    }

    async fn mounts(&self, seal_wrap: bool) {
        for part in parts() {
            let path = match part.path.trim_end_matches('/') {
                path if path.starts_with("auth/") => format!("sys/{path}"),
                path => format!("sys/mounts/{path}"),
            };
            if let Some(kind) = part.kind {
                let mount = json!({ "type": kind, "seal_wrap": seal_wrap });
                self.post(&path, mount).await;
            }
        }
    }

    async fn token_with(&mut self, policy: &str, capabilities: &[&str]) -> String {
        let rules = format!("path \"*\" {{ capabilities = {capabilities:?} }}");
        self.post(
            &format!("sys/policies/acl/{policy}"),
            json!({ "policy": rules }),
        )
        .await;
        let token = json!({ "policies": [policy], "no_default_policy": true });
        let token = self.post("auth/token/create", token).await;
        self.secret(&token["auth"]["client_token"])
    }

    #[rustfmt::skip]
    async fn tokens(&mut self) {
        let all = ["sudo", "create", "read", "update", "delete", "list", "patch"];
        self.denied = self.token_with("denied", &["deny"]).await;
        self.with_sudo = self.token_with("with-sudo", &all).await;
        self.without_sudo = self.token_with("without-sudo", &all[1..]).await;
        self.create("auth/token/roles/{name}").await;
        let auth = self.post("auth/token/create", json!({ "policies": ["default"], "ttl": "1h" })).await["auth"].take();
        let token = json!({ "token": self.secret(&auth["client_token"]), "accessor": self.secret(&auth["accessor"]) });
        self.values("auth/token/renew-self", json!({ "TOKEN": token["token"] }));
        self.values("auth/token/", token.clone());
        self.values("sys/capabilities", token);
        self.values("sys/capabilities", json!({ "paths": ["x"], "operation": "read" }));
        self.values("sys/capabilities/explain", json!({ "accessor": null }));
        self.values("sys/policies/who-can", json!({ "path": "sys/mounts", "capability": "read" }));
    }

    #[rustfmt::skip]
    async fn system(&mut self) {
        // They are hashed although the operator does not ask for it.
        for header in ["x", "x-vault-token", "authorization", "x-vault-mfa"] {
            self.post(&format!("sys/config/auditing/request-headers/{header}"), json!({})).await;
        }
        // It matches no record: a request waits for only one device, which must be the test's file.
        self.values("sys/audit/", json!({ "type": "file", "options": { "file_path": "discard", "filter": "mount_type == none" } }));
        self.values("POST sys/config/auditing/cluster", json!({ "required": true }));
        self.values("sys/audit-hash/", json!({ "path": "file", "input": SECRET }));
        self.create_with("sys/auth/{path}", json!({ "type": "userpass", "path": "x" })).await;
        self.create_with("sys/mounts/{path}", json!({ "type": "kv", "path": "x" })).await;
        self.values("sys/namespaces/", json!({ "path": "team" }));
        self.create("sys/namespaces/{path}").await;
        for pattern in ["POST sys/auth/{path}", "POST sys/mounts/{path}"] {
            self.values(pattern, json!({ "path": "new" }));
        }
        for pattern in ["sys/auth/{path}/tune", "sys/mounts/{path}/tune"] {
            self.values(pattern, json!({ "path": "x" }));
        }
        self.values("sys/remount", json!({ "from": "x", "to": "new" }));
        self.values("sys/policy", json!({ "policy": "path \"x\" { capabilities = [\"read\"] }" }));
        self.create_with("sys/policies/acl/{name}", json!({ "policy": "path \"x\" { capabilities = [\"read\"] }" })).await;
        self.create_with("sys/policies/password/{name}", json!({ "policy": "length = 20\nrule \"charset\" { charset = \"abcdef\" }" })).await;
        self.create_with("sys/migration-journal/{name}", json!({ "content": "{}" })).await;
        self.create_with("sys/quotas/rate-limit/{name}", json!({ "path": "x", "rate": 1000 })).await;
        self.create_with("sys/quotas/lease-count/{name}", json!({ "path": "x", "max_leases": 1000 })).await;
        let key = self.secret(&json!("the-secret-key-of-a-bucket"));
        let bucket = json!({ "storage_type": "aws-s3", "interval": "1h", "path_prefix": "x", "aws_s3_bucket": "x", "aws_s3_endpoint": self.mocks.url(), "aws_access_key_id": "x", "aws_secret_access_key": key });
        self.post("sys/storage/raft/snapshot-auto/config/x", bucket).await;
        let location = self.get("sys/storage/raft/snapshot-auto/config/x").await["data"]["location"].take();
        self.values("sys/storage/raft/snapshot-load/", json!({ "snapshot_id": "00000000-0000-4000-8000-000000000000" }));
        self.values("sys/storage/raft/snapshot-auto/location/", json!({ "name": location }));
        self.values("sys/storage/raft/snapshot-auto/config/", json!({ "aws_s3_endpoint": null, "google_endpoint": null, "azure_endpoint": null }));
        self.create_with("sys/storage/raft/snapshot-auto/config/{name}", json!({ "storage_type": "local", "interval": "1h", "path_prefix": "/x" })).await;
        let key = self.secret(&json!("the-secret-key-of-a-backup"));
        let bucket = json!({ "storage_type": "aws-s3", "path_prefix": "x", "aws_s3_bucket": "x", "aws_s3_endpoint": self.mocks.url(), "aws_access_key_id": "x", "aws_secret_access_key": key });
        self.post("sys/storage/raft/backup/config", bucket).await;
        let location = self.get("sys/storage/raft/backup/config").await["data"]["location"].take();
        self.values("sys/storage/raft/backup/location/", json!({ "name": location }));
        self.values("sys/storage/raft/backup/config", json!({ "aws_s3_endpoint": null, "google_endpoint": null, "azure_endpoint": null }));
        self.create_with("sys/storage/raft/backup/config", json!({ "storage_type": "local", "path_prefix": "/x" })).await;
        self.create_with("sys/config/ui/headers/{header}", json!({ "header": "x-test", "values": ["x"] })).await;
        self.values("sys/config/cors", json!({ "allowed_origins": ["*"] }));
        self.values("sys/loggers", json!({ "name": "api", "level": "debug" }));
        self.values("sys/nodes", json!({ "name": "n0" }));
        self.values("sys/storage/raft/", json!({ "server_id": "n1" }));
        self.values("sys/leases", json!({ "type": "irrevocable" }));
        self.values("sys/plugins/catalog", json!({ "type": "secret", "name": "kv" }));
        for prefix in ["sys/rekey", "sys/rotate/"] {
            self.values(prefix, json!({ "secret_shares": 3, "secret_threshold": 2 }));
        }
        for prefix in ["sys/tools/", "transit/"] {
            self.values(prefix, json!({ "input": BASE64_STANDARD.encode(SECRET), "urlalgorithm": "sha2-256", "urlbytes": "32", "source": "platform" }));
        }
        self.values("sys/wrapping/wrap", json!({ "BODY": { "password": SECRET, "pin": NUMBER } }));
        let wrap = Call::new("POST", "sys/wrapping/wrap", &self.root).field("password", SECRET.into()).field("pin", NUMBER.into());
        let wrapped = self.succeed(&wrap.header("x-vault-wrap-ttl", "1h")).await;
        let token = self.secret(&wrapped["wrap_info"]["token"]);
        self.values("sys/wrapping/", json!({ "token": token }));
    }

    async fn key_value(&mut self) {
        let data = json!({ "password": SECRET, "pin": NUMBER });
        for pattern in ["kv-v1/{path}", "cubbyhole/{path}"] {
            self.create_with(pattern, json!({ "BODY": data })).await;
        }
        self.values("kv-v2/", json!({ "data": data, "versions": [1] }));
        self.create("kv-v2/data/{path}").await;
        for prefix in ["LIST kv-", "LIST cubbyhole/"] {
            self.values(prefix, json!({ "path": "", "BODY": null }));
        }
        self.values("LIST sys/polic", json!({ "name": "" }));
    }

    #[rustfmt::skip]
    async fn transit(&mut self) {
        for (name, kind) in [("x", "aes256-gcm96"), ("ec", "ecdsa-p256")] {
            self.post(&format!("transit/keys/{name}"), json!({ "type": kind, "exportable": true, "allow_plaintext_backup": true })).await;
        }
        self.post("transit/keys/x/config", json!({ "deletion_allowed": true })).await;
        self.values("transit/", json!({ "plaintext": BASE64_STANDARD.encode(SECRET), "form": "plaintext" }));
        let ciphertext = self.create("transit/encrypt/{name}").await["data"]["ciphertext"].take();
        for prefix in ["transit/decrypt/", "transit/rewrap/"] {
            self.values(prefix, json!({ "ciphertext": ciphertext }));
        }
        let signature = self.create_with("transit/sign/{name}", json!({ "name": "ec" })).await["data"]["signature"].take();
        self.values("transit/verify/", json!({ "name": "ec", "signature": signature }));
        self.values("transit/keys/{name}/csr", json!({ "name": "ec" }));
        self.values("transit/export/", json!({ "type": "encryption-key", "version": "1" }));
        let backup = self.get("transit/backup/x").await["data"]["backup"].take();
        let backup = self.secret(&backup);
        self.values("transit/restore", json!({ "backup": backup, "force": true }));
    }

    #[rustfmt::skip]
    async fn pki(&mut self) {
        self.values("pki/", json!({ "common_name": "x.example.com", "key_type": "ec", "exported": "exported", "issuer_ref": "default", "key_ref": null }));
        self.values("pki/key/", json!({ "key_ref": "default" }));
        let root = self.post("pki/root/generate/exported", json!({ "common_name": "root", "key_type": "ec", "ttl": "700h", "issuer_name": "x", "key_name": "x" })).await["data"].take();
        self.create_with("pki/roles/{name}", json!({ "allow_any_name": true, "ttl": "1h" })).await;
        let leaf = self.create("pki/issue/{role}").await["data"].take();
        let csr = self.create("pki/intermediate/generate/{exported}").await["data"]["csr"].take();
        let bundle = [&root["certificate"], &root["private_key"]].map(|pem| pem.as_str().unwrap()).join("\n");
        self.values("pki/", json!({ "csr": csr, "serial": leaf["serial_number"], "pem_bundle": bundle, "certificate": root["certificate"], "default": "x", "tidy_cert_store": true }));
        for prefix in ["pki/sign-verbatim", "pki/issuer/{issuer_ref}/sign-verbatim"] {
            self.values(prefix, json!({ "ttl": "1h" }));
        }
        self.values("auth/kubernetes/config", json!({ "kubernetes_ca_cert": root["certificate"] }));
        self.values("pki/keys/import", json!({ "pem_bundle": leaf["private_key"] }));
        self.values("pki/intermediate/cross-sign", json!({ "key_ref": "x", "key_type": null }));
        self.values("pki/revoke", json!({ "certificate": leaf["certificate"], "private_key": leaf["private_key"] }));
        self.create_with("pki/config/cluster", json!({ "path": self.mocks.url() })).await;
        self.create_with("pki/config/acme", json!({ "enabled": true })).await;
        self.create_with("auth/cert/certs/{name}", json!({ "certificate": root["certificate"] })).await;
        let crl = self.get("pki/cert/crl").await["data"]["certificate"].take();
        self.create_with("auth/cert/crls/{name}", json!({ "crl": crl, "url": null })).await;
        self.certificates = Arc::new([der(&leaf["certificate"])]);
    }

    #[rustfmt::skip]
    async fn other_engines(&mut self) {
        let ca = self.create_with("ssh/config/ca", json!({ "key_type": "ed25519" })).await["data"].take();
        self.values("ssh/issuer", json!({ "issuer_ref": "default", "key_type": "ed25519" }));
        self.values("ssh/issue/", json!({ "key_type": "ed25519" }));
        self.values("ssh/sign/", json!({ "public_key": ca["public_key"] }));
        self.create_with("ssh/roles/{role}", json!({ "key_type": "ca", "allow_user_certificates": true, "allowed_users": "*", "default_user": "x" })).await;
        self.post("ssh/roles/otp", json!({ "key_type": "otp", "default_user": "x", "cidr_list": "127.0.0.0/8" })).await;
        self.values("ssh/", json!({ "ip": "127.0.0.1", "roles": ["otp"] }));
        let otp = self.create_with("ssh/creds/{role}", json!({ "role": "otp" })).await;
        let otp = self.secret(&otp["data"]["key"]);
        self.values("ssh/verify", json!({ "otp": otp }));

        self.create_with("totp/keys/{name}", json!({ "generate": true, "issuer": "x", "account_name": "x", "qr_size": 0, "url": null })).await;
        self.values("totp/code/", json!({ "code": "123456" }));

        self.create_with("kmip/config", json!({ "tls_ca_key_bits": 256, "default_tls_client_key_bits": 256 })).await;
        self.create("kmip/scope/{scope}").await;
        self.create_with("kmip/scope/{scope}/role/{role}", json!({ "operation_all": true })).await;
        let issued = self.create("kmip/scope/{scope}/role/{role}/credential/generate").await["data"].take();
        let csr = self.values_for("POST", "pki/")["csr"].clone();
        self.values("kmip/scope/", json!({ "serial_number": issued["serial_number"], "csr": csr }));

        self.create_with("rabbitmq/config/connection", json!({ "username": "x", "password": SECRET })).await;
        self.create_with("rabbitmq/roles/{name}", json!({ "tags": "x" })).await;

        let redis = json!({ "plugin_name": "redis-database-plugin", "host": "127.0.0.1", "port": self.mocks.redis_port, "username": "x", "password": SECRET, "allowed_roles": ["*"], "connection_url": null });
        self.create_with("database/config/{name}", redis).await;
        self.create_with("database/roles/{name}", json!({ "db_name": "x", "creation_statements": ["[\"+@read\"]"] })).await;
        self.values("database/rotate-role/", json!({ "name": "static" }));
        self.values("database/static-", json!({ "name": "static" }));
        self.create_with("database/static-roles/{name}", json!({ "db_name": "x", "username": "y", "rotation_period": "1h" })).await;
        let lease = self.get("database/creds/x").await["lease_id"].take();
        for prefix in ["sys/leases/", "sys/renew", "sys/revoke"] {
            self.values(prefix, json!({ "lease_id": lease, "prefix": "database/creds/x" }));
        }
        self.values("sys/leases/revoke-entity/", json!({ "entity": "00000000-0000-0000-0000-000000000000" }));
        self.values("sys/leases/revoke-role/", json!({ "path": "auth/approle/x" }));
        self.values("sys/leases/revoke-user/", json!({ "path": "auth/userpass/x" }));
        for prefix in ["sys/leases/renew/", "sys/leases/revoke/", "sys/renew/", "sys/revoke/"] {
            self.values(prefix, json!({ "url_lease_id": lease }));
        }
    }

    #[rustfmt::skip]
    async fn credential_engines(&mut self) {
        let ldap = format!("ldap://127.0.0.1:{}", self.mocks.ldap_port);
        self.create_with("ldap/config", json!({ "url": ldap, "userdn": "dc=x", "binddn": "cn=y", "bindpass": SECRET })).await;
        let creation = "dn: cn=x\nchangetype: modify\nreplace: userPassword\nuserPassword: {{.Password}}\n-\n";
        self.create_with("ldap/role/{name}", json!({ "creation_ldif": creation, "deletion_ldif": "dn: cn=x\nchangetype: delete\n" })).await;
        self.create_with("ldap/static-role/{name}", json!({ "username": "z", "dn": "cn=z", "rotation_period": "1h" })).await;
        self.create_with("ldap/library/{name}", json!({ "service_account_names": ["x"] })).await;

        // Without keys and endpoints, the engine would use those of the machine and of AWS.
        self.create_with("aws/config/root", json!({ "access_key": "x", "secret_key": SECRET, "region": "us-east-1", "max_retries": 0 })).await;
        self.create_with("aws/roles/{name}", json!({ "credential_type": "session_token" })).await;

        self.create_with("kubernetes/config", json!({ "disable_local_ca_jwt": true, "service_account_jwt": SECRET })).await;
        self.create_with("kubernetes/roles/{name}", json!({ "allowed_kubernetes_namespaces": ["x"], "service_account_name": "x" })).await;
    }

    #[rustfmt::skip]
    async fn local_auth(&mut self) {
        self.values("auth/userpass/", json!({ "password": SECRET }));
        self.create_with("auth/userpass/users/{name}", json!({ "token_policies": ["without-sudo"] })).await;
        self.create("auth/approle/role/{name}").await;
        let role_id = self.get("auth/approle/role/x/role-id").await["data"]["role_id"].take();
        let made = self.create("auth/approle/role/{name}/secret-id").await["data"].take();
        let values = json!({ "role_id": self.secret(&role_id), "secret_id": self.secret(&made["secret_id"]), "secret_id_accessor": made["secret_id_accessor"] });
        self.values("auth/approle/", values);
        self.values("auth/approle/role/{name}/custom-secret-id", json!({ "secret_id": SECRET }));
        self.values("auth/approle/role/{name}/{setting}", json!({ "setting": "token-ttl", "BODY": { "token_ttl": 60 } }));
    }

    /// A JWT with `claims` and the usual ones, signed by the key that the mock publishes.
    async fn jwt(&mut self, mut claims: Value) -> String {
        let now = NOW_MS / 1000;
        let usual = json!({ "sub": "x", "aud": "vault/x", "iat": now, "exp": now + 600 });
        claims
            .as_object_mut()
            .unwrap()
            .extend(usual.as_object().unwrap().clone());
        let parts = [json!({ "alg": "ES256", "kid": "x" }), claims];
        let signed = parts
            .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()))
            .join(".");
        let sign =
            json!({ "input": BASE64_STANDARD.encode(&signed), "marshaling_algorithm": "jws" });
        let signature = self.post("transit/sign/ec", sign).await["data"]["signature"].take();
        let signature = signature.as_str().unwrap().trim_start_matches("vault:v1:");
        format!("{signed}.{}", self.secret(&json!(signature)))
    }

    #[rustfmt::skip]
    async fn remote_auth(&mut self) {
        let url = self.mocks.url().to_owned();
        let key = der(&self.get("transit/keys/ec").await["data"]["keys"]["1"]["public_key"]);
        let [x, y] = [64, 32].map(|back| BASE64_URL_SAFE_NO_PAD.encode(&key[key.len() - back..][..32]));
        self.mocks.jwks.set(json!({ "keys": [{ "kty": "EC", "crv": "P-256", "kid": "x", "x": x, "y": y }] })).unwrap();
        let account = json!({ "namespace": "x", "serviceaccount": { "name": "x", "uid": "x" } });
        let jwt = self.jwt(json!({ "iss": url, "tid": "x", "oid": "x", "kubernetes.io": account })).await;
        for prefix in ["auth/jwt/", "auth/oidc/", "auth/azure/", "auth/kubernetes/"] {
            self.values(prefix, json!({ "role": "x", "jwt": jwt }));
        }
        for (config, role) in [("auth/jwt/config", "auth/jwt/role/{name}"), ("auth/oidc/config", "auth/oidc/role/{name}")] {
            self.create_with(config, json!({ "jwks_url": null, "jwt_supported_algs": ["ES256"] })).await;
            self.create_with(role, json!({ "role_type": "jwt", "user_claim": "sub", "bound_audiences": ["vault/x"] })).await;
        }
        self.create_with("auth/oidc/config", json!({ "oidc_client_id": "x", "oidc_client_secret": SECRET })).await;
        self.post("auth/oidc/role/browser", json!({ "user_claim": "sub", "allowed_redirect_uris": [url] })).await;
        self.values("auth/oidc/oidc/", json!({ "role": "browser" }));

        self.create_with("auth/azure/config", json!({ "tenant_id": "x", "resource": "vault/x", "client_id": "x", "client_secret": SECRET })).await;
        self.create_with("auth/azure/role/{name}", json!({ "bound_service_principal_ids": ["x"] })).await;

        self.create_with("auth/kubernetes/config", json!({ "disable_local_ca_jwt": true, "token_reviewer_jwt": SECRET })).await;
        self.create_with("auth/kubernetes/role/{name}", json!({ "bound_service_account_names": ["x"], "bound_service_account_namespaces": ["x"] })).await;

        let email = "x@x.iam.gserviceaccount.com";
        let jwt = self.jwt(json!({ "iss": "accounts.google.com", "email": email, "email_verified": true })).await;
        self.values("auth/gcp/login", json!({ "role": "x", "jwt": jwt }));
        self.create_with("auth/gcp/config", json!({ "custom_endpoint": { "api": url } })).await;
        self.create_with("auth/gcp/role/{name}", json!({ "type": "iam", "bound_service_accounts": [email], "add": ["y"] })).await;

        self.create_with("auth/aws/config/client", json!({ "access_key": "x", "secret_key": SECRET })).await;
        self.create_with("auth/aws/role/{name}", json!({ "bound_iam_principal_arn": [AWS_USER], "resolve_aws_unique_ids": false })).await;
        self.values("auth/aws/login", json!({
            "iam_http_request_method": "POST",
            "iam_request_url": BASE64_STANDARD.encode(&url),
            "iam_request_body": BASE64_STANDARD.encode("Action=GetCallerIdentity&Version=2011-06-15"),
            "iam_request_headers": { "Authorization": format!("AWS4-HMAC-SHA256 Credential=x, SignedHeaders=host, Signature={SECRET}") },
        }));

        self.create_with("auth/github/config", json!({ "organization": "x" })).await;
        self.values("auth/github/", json!({ "token": SECRET, "value": "x" }));
        self.create("auth/github/map/teams/{name}").await;
        self.create("auth/github/map/users/{name}").await;

        let ldap = format!("ldap://127.0.0.1:{}", self.mocks.ldap_port);
        self.create_with("auth/ldap/config", json!({ "url": ldap, "userdn": "dc=x", "binddn": "cn=y", "bindpass": SECRET, "rotation_url": null })).await;
        self.values("auth/ldap/", json!({ "password": SECRET, "policies": ["x"] }));
        self.create("auth/ldap/groups/{name}").await;
        self.create("auth/ldap/users/{name}").await;
    }

    #[rustfmt::skip]
    async fn identity(&mut self) {
        let accessor = self.get("sys/auth/x").await["data"]["accessor"].take();
        let id = |mut response: Value| response["data"]["id"].take();
        let entity = id(self.create("identity/entity/name/{name}").await);
        let other = id(self.post("identity/entity/name/other", json!({})).await);
        let group = id(self.post("identity/group/name/x", json!({ "type": "external" })).await);
        let alias = id(self.post("identity/entity-alias", json!({ "name": "x", "mount_accessor": accessor, "canonical_id": entity })).await);
        let group_alias = id(self.post("identity/group-alias", json!({ "name": "x", "mount_accessor": accessor, "canonical_id": group })).await);
        for prefix in ["identity/alias", "identity/entity-alias", "identity/persona"] {
            self.values(prefix, json!({ "id": alias, "name": "x", "mount_accessor": accessor, "canonical_id": entity }));
        }
        self.values("identity/group-alias", json!({ "id": group_alias, "name": "x", "mount_accessor": accessor, "canonical_id": group }));
        self.values("identity/entity/id/", json!({ "id": entity }));
        self.values("identity/group/id/", json!({ "id": group }));
        self.values("identity/entity/", json!({ "entity_ids": [entity], "to_entity_id": entity, "from_entity_ids": [other] }));
        self.values("identity/lookup/", json!({ "name": "x" }));
        self.values("LIST identity/", json!({ "name": "" }));
        self.values("sys/locked-users/", json!({ "mount_accessor": accessor }));

        let method = self.create_with("identity/mfa/method/totp", json!({ "issuer": "x", "qr_size": 0 })).await["data"]["method_id"].take();
        self.values("identity/mfa/", json!({ "method_id": method, "entity_id": entity }));
        self.create_with("identity/mfa/login-enforcement/{name}", json!({ "mfa_method_ids": [method], "auth_method_accessors": [accessor] })).await;
    }

    #[rustfmt::skip]
    async fn oidc_provider(&mut self) {
        let login = self.create("auth/userpass/login/{name}").await;
        let user = self.secret(&login["auth"]["client_token"]);
        for prefix in ["identity/mfa/method/totp/generate", "identity/oidc/token/", "identity/oidc/provider/{name}/authorize"] {
            self.values(prefix, json!({ "TOKEN": user }));
        }
        self.create_with("identity/oidc/key/{name}", json!({ "algorithm": "ES256", "allowed_client_ids": ["*"] })).await;
        self.create_with("identity/oidc/role/{name}", json!({ "key": "x" })).await;
        self.create_with("identity/oidc/client/{name}", json!({ "key": "x", "assignments": ["allow_all"], "redirect_uris": [self.mocks.url()] })).await;
        self.create_with("identity/oidc/provider/{name}", json!({ "allowed_client_ids": ["*"] })).await;
        self.create("identity/oidc/assignment/{name}").await;
        self.create("identity/oidc/scope/{name}").await;
        let token = self.succeed(&Call::new("GET", "identity/oidc/token/x", &user)).await["data"]["token"].take();
        self.values("identity/oidc/introspect", json!({ "token": token }));

        let client = self.get("identity/oidc/client/x").await["data"].take();
        let client_secret = self.secret(&client["client_secret"]);
        self.values("identity/oidc/provider/{name}/", json!({
            "client_id": client["client_id"], "client_secret": client_secret, "scope": "openid", "response_type": "code", "state": "x",
            "grant_type": "authorization_code",
        }));
        let (authorize, exchange) = ("identity/oidc/provider/{name}/authorize", "identity/oidc/provider/{name}/token");
        let code = self.create(authorize).await["code"].take();
        let tokens = self.create_with(exchange, json!({ "code": code })).await;
        let bearer = format!("Bearer {}", self.secret(&tokens["access_token"]));
        self.values("identity/oidc/provider/{name}/userinfo", json!({ "TOKEN": "", "AUTHORIZATION": bearer }));
        let code = self.create(authorize).await["code"].take();
        let code = self.secret(&code);
        self.values(exchange, json!({ "code": code }));
    }
}
