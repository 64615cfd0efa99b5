//! The records that the load stores: how each kind is created, checked and later changed.
//!
//! A record carries the requests that prove it intact, so it can be checked on any node of any
//! version at any time.

use std::collections::VecDeque;

use serde_json::{Value, json};

use super::caller::{Caller, Request, Unexpected};

/// A TTL that is longer than any run.
const TTL: &str = "24h";
const PASSWORD: &str = "password of the load";
const NAMESPACE: &str = "X-Vault-Namespace";
/// Leases under this prefix expire within seconds, and no client revokes them.
pub(super) const EXPIRING_LEASES: &str = "load-pki/issue/brief";
/// A secret that never changes.
pub(super) const CONSTANT: &str = "load-kv1-wrapped/constant";

/// A kind of record.
#[derive(Clone, Copy, Debug)]
pub(super) struct Kind {
    pub(super) name: &'static str,
    create: fn(&mut Creator<'_>) -> Result<Record, Unexpected>,
}

/// The kinds that the load creates continuously.
pub(super) const KINDS: [Kind; 13] = [
    Kind::new("kv1", |new| kv1(new, "load-kv1")),
    Kind::new("kv1-seal-wrap", |new| kv1(new, "load-kv1-wrapped")),
    Kind::new("kv2", |new| kv2(new, "load-kv2")),
    Kind::new("kv2-seal-wrap", |new| kv2(new, "load-kv2-wrapped")),
    Kind::new("token", token),
    Kind::new("approle", approle),
    Kind::new("userpass", userpass),
    Kind::new("lease", lease),
    Kind::new("wrapping", wrapping),
    Kind::new("transit", transit),
    Kind::new("pki", pki),
    Kind::new("identity", identity),
    Kind::new("namespace", namespace_login),
];

/// The kinds that are created once in each phase, because each makes all later work slower.
pub(super) const RARE_KINDS: [Kind; 2] = [
    Kind::new("new-namespace", new_namespace),
    Kind::new("key-rotation", key_rotation),
];

impl Kind {
    const fn new(
        name: &'static str,
        create: fn(&mut Creator<'_>) -> Result<Record, Unexpected>,
    ) -> Self {
        Self { name, create }
    }

    /// Creates a record whose name and contents derive from `id`.
    pub(super) fn create(self, caller: &mut Caller, id: u64) -> Result<Record, Unexpected> {
        let kind = self.name;
        (self.create)(&mut Creator { caller, kind, id })
    }
}

/// Data that the cluster has acknowledged, with the requests that check and change it.
#[derive(Debug)]
pub(super) struct Record {
    kind: &'static str,
    checks: Vec<Request>,
    /// Changes yet to be made, each with the checks that hold after it.
    changes: VecDeque<(Request, Vec<Request>)>,
}

impl Record {
    fn then(mut self, change: Request, checks: impl Into<Vec<Request>>) -> Self {
        self.changes.push_back((change, checks.into()));
        self
    }

    pub(super) fn can_change(&self) -> bool {
        !self.changes.is_empty()
    }

    pub(super) fn check(&self, caller: &mut Caller) -> Result<(), Unexpected> {
        self.checks
            .iter()
            .try_for_each(|check| caller.send(self.kind, check).map(drop))
    }

    /// Makes the next change, if there is one.
    pub(super) fn change(&mut self, caller: &mut Caller) -> Result<(), Unexpected> {
        if let Some((change, checks)) = self.changes.pop_front() {
            caller.send(self.kind, &change)?;
            self.checks = checks;
        }
        Ok(())
    }
}

/// Creates the mounts, roles and policies that records need.
pub(super) fn set_up(caller: &mut Caller) -> Result<(), Unexpected> {
    let post = Request::post;
    let mount = |path: &str, kind: &str, seal_wrap: bool| {
        let body = json!({"type": kind, "seal_wrap": seal_wrap});
        post(&format!("sys/mounts/load-{path}"), body)
    };
    let read =
        |path: &str| json!({"policy": format!("path \"{path}\" {{ capabilities = [\"read\"] }}")});
    let login = json!({"token_policies": ["load"], "token_ttl": TTL});
    let user = json!({"password": PASSWORD, "token_policies": ["load"], "token_ttl": TTL});
    let role = |ttl: &str, has_lease: bool| json!({"allow_any_name": true, "key_type": "ec", "ttl": ttl, "generate_lease": has_lease});
    let in_team = |request: Request| request.header(NAMESPACE, "load");

    let requests = [
        mount("kv1", "kv", false),
        mount("kv1-wrapped", "kv", true),
        mount("kv2", "kv-v2", false),
        mount("kv2-wrapped", "kv-v2", true),
        mount("transit", "transit", true),
        mount("pki", "pki", true),
        post(CONSTANT, json!({"value": "constant"})),
        post("sys/policies/acl/load", read(CONSTANT)),
        post("sys/auth/load-approle", json!({"type": "approle"})),
        post("auth/load-approle/role/app", login.clone()),
        post(
            "auth/load-approle/role/app/role-id",
            json!({"role_id": "app"}),
        ),
        post("sys/auth/load-userpass", json!({"type": "userpass"})),
        post("auth/load-userpass/users/app", user),
        post(
            "auth/token/roles/load",
            json!({"allowed_entity_aliases": ["load-*"]}),
        ),
        post(
            "load-pki/root/generate/internal",
            json!({"common_name": "Load", "key_type": "ec", "ttl": "700h"}),
        ),
        post("load-pki/roles/web", role(TTL, false)),
        post("load-pki/roles/leased", role(TTL, true)),
        post("load-pki/roles/brief", role("3s", true)),
        post("sys/namespaces/load", json!({})),
        in_team(mount("kv1", "kv", true)),
        in_team(post("sys/policies/acl/load", read("load-kv1/*"))),
        in_team(post("sys/auth/approle", json!({"type": "approle"}))),
        in_team(post("auth/approle/role/app", login)),
        in_team(post(
            "auth/approle/role/app/role-id",
            json!({"role_id": "app"}),
        )),
    ];

    requests
        .iter()
        .try_for_each(|request| caller.send("setup", request).map(drop))
}

/// The creation of one record.
struct Creator<'a> {
    caller: &'a mut Caller,
    kind: &'static str,
    id: u64,
}

impl Creator<'_> {
    fn send(&mut self, request: Request) -> Result<Value, Unexpected> {
        self.caller.send(self.kind, &request)
    }

    fn post(&mut self, path: &str, body: Value) -> Result<Value, Unexpected> {
        self.send(Request::post(path, body))
    }

    fn record(&self, checks: impl Into<Vec<Request>>) -> Record {
        Record {
            kind: self.kind,
            checks: checks.into(),
            changes: VecDeque::new(),
        }
    }
}

/// The text at `pointer`. If there is none, the placeholder fails the request that uses it.
fn text<'a>(body: &'a Value, pointer: &str) -> &'a str {
    let found = body.pointer(pointer).and_then(Value::as_str);
    found.unwrap_or("missing-in-the-response")
}

fn client_token(body: &Value) -> &str {
    text(body, "/auth/client_token")
}

fn token_works(token: &str) -> Request {
    let read = Request::get(CONSTANT).token(token);
    read.field("/data/value", "constant")
}

fn token_is_denied(token: &str) -> Request {
    Request::get(CONSTANT).token(token).status(403)
}

fn kv1(new: &mut Creator<'_>, mount: &str) -> Result<Record, Unexpected> {
    let id = new.id;
    let path = format!("{mount}/records/{}", new.id);
    let write = |step: u64| Request::post(&path, json!({"value": [id, step]}));
    let holds = |step: u64| Request::get(&path).field("/data/value", json!([id, step]));
    new.send(write(1))?;
    Ok(new
        .record([holds(1)])
        .then(write(2), [holds(2)])
        .then(Request::delete(&path), [Request::get(&path).status(404)]))
}

fn kv2(new: &mut Creator<'_>, mount: &str) -> Result<Record, Unexpected> {
    let id = new.id;
    let path = format!("{mount}/data/{}", new.id);
    // Check-and-set fails if a write was applied twice.
    let write = |version: u64| {
        let body = json!({"data": {"value": [id, version]}, "options": {"cas": version - 1}});
        Request::post(&path, body).field("/data/version", version)
    };
    let read = |version: u64| Request::get(&format!("{path}?version={version}"));
    let holds = |version: u64| read(version).field("/data/data/value", json!([id, version]));
    let destroy = Request::post(&format!("{mount}/destroy/{id}"), json!({"versions": [1]}));
    new.send(write(1))?;
    Ok(new
        .record([holds(1)])
        .then(write(2), [holds(1), holds(2)])
        .then(destroy, [read(1).status(404), holds(2)]))
}

/// A service token with a cubbyhole, and a batch token.
fn token(new: &mut Creator<'_>) -> Result<Record, Unexpected> {
    let id = new.id;
    let body = |kind: &str| json!({"policies": ["load"], "ttl": TTL, "type": kind});
    let service = new.post("auth/token/create", body("service"))?;
    let batch = new.post("auth/token/create", body("batch"))?;
    let service = client_token(&service);
    let batch = client_token(&batch);
    new.send(Request::post("cubbyhole/id", json!({"value": id})).token(service))?;
    let cubbyhole = Request::get("cubbyhole/id").token(service);
    let valid = [cubbyhole.field("/data/value", id), token_works(batch)];
    let renew = Request::post("auth/token/renew-self", json!({})).token(service);
    let revoke = Request::post("auth/token/revoke", json!({"token": service}));
    Ok(new
        .record(valid.clone())
        .then(renew, valid)
        .then(revoke, [token_is_denied(service)]))
}

/// A secret ID with two uses, and the token of its first login.
fn approle(new: &mut Creator<'_>) -> Result<Record, Unexpected> {
    let path = "auth/load-approle/role/app/secret-id";
    let created = new.post(path, json!({"num_uses": 2}))?;
    let secret_id = text(&created, "/data/secret_id");
    let body = json!({"role_id": "app", "secret_id": secret_id});
    let login = Request::post("auth/load-approle/login", body).token("");
    let session = new.send(login.clone())?;
    let works = token_works(client_token(&session));
    let lookup = Request::post(&format!("{path}/lookup"), json!({"secret_id": secret_id}));
    Ok(new
        .record([lookup.field("/data/secret_id_num_uses", 1), works.clone()])
        .then(login, [works]))
}

fn userpass(new: &mut Creator<'_>) -> Result<Record, Unexpected> {
    let body = json!({"password": PASSWORD});
    let session = new.send(Request::post("auth/load-userpass/login/app", body).token(""))?;
    let token = client_token(&session);
    let own = |path: &str| Request::post(path, json!({})).token(token);
    Ok(new
        .record([token_works(token)])
        .then(own("auth/token/renew-self"), [token_works(token)])
        .then(own("auth/token/revoke-self"), [token_is_denied(token)]))
}

/// The lease of a certificate, which is revoked with it; and another lease that is left to expire.
fn lease(new: &mut Creator<'_>) -> Result<Record, Unexpected> {
    let name = json!({"common_name": "leased.test"});
    new.post(EXPIRING_LEASES, name.clone())?;
    let issued = new.post("load-pki/issue/leased", name)?;
    let lease_id = text(&issued, "/lease_id");
    let on_lease = |path: &str| Request::post(path, json!({"lease_id": lease_id}));
    let lookup = on_lease("sys/leases/lookup");
    let revoked = certificate(&issued).field_other_than("/data/revocation_time", 0);
    Ok(new
        .record([lookup.clone().field("/data/id", lease_id)])
        .then(on_lease("sys/leases/revoke"), [lookup.status(400), revoked]))
}

fn wrapping(new: &mut Creator<'_>) -> Result<Record, Unexpected> {
    let wrap = Request::post("sys/wrapping/wrap", json!({"value": new.id}));
    let wrapped = new.send(wrap.header("X-Vault-Wrap-TTL", TTL))?;
    let body = json!({"token": text(&wrapped, "/wrap_info/token")});
    let lookup = Request::post("sys/wrapping/lookup", body.clone());
    let unwrap = Request::post("sys/wrapping/unwrap", body);
    Ok(new
        .record([lookup.field("/data/creation_path", "sys/wrapping/wrap")])
        .then(
            unwrap.clone().field("/data/value", new.id),
            [unwrap.status(400)],
        ))
}

/// A key and a ciphertext, which outlives the key's rotation.
fn transit(new: &mut Creator<'_>) -> Result<Record, Unexpected> {
    // Twelve digits are valid base64.
    let id = new.id;
    let plaintext = format!("{:012}", new.id);
    let key = format!("load-transit/keys/{id}");
    new.post(&key, json!({}))?;
    let encrypted = new.post(
        &format!("load-transit/encrypt/{id}"),
        json!({"plaintext": plaintext}),
    )?;
    let body = json!({"ciphertext": text(&encrypted, "/data/ciphertext")});
    let decrypt = Request::post(&format!("load-transit/decrypt/{id}"), body);
    let decrypts = decrypt.field("/data/plaintext", plaintext);
    Ok(new.record([decrypts.clone()]).then(
        Request::post(&format!("{key}/rotate"), json!({})),
        [
            decrypts,
            Request::get(&key).field("/data/latest_version", 2),
        ],
    ))
}

fn pki(new: &mut Creator<'_>) -> Result<Record, Unexpected> {
    let name = format!("host-{}.test", new.id);
    let issued = new.post("load-pki/issue/web", json!({"common_name": name}))?;
    let serial = json!({"serial_number": text(&issued, "/data/serial_number")});
    let revoked = certificate(&issued).field_other_than("/data/revocation_time", 0);
    Ok(new
        .record([certificate(&issued).field("/data/revocation_time", 0)])
        .then(Request::post("load-pki/revoke", serial), [revoked]))
}

/// A request that reads the certificate in the response `issued`.
fn certificate(issued: &Value) -> Request {
    let serial = text(issued, "/data/serial_number");
    Request::get(&format!("load-pki/cert/{serial}"))
        .field("/data/certificate", text(issued, "/data/certificate"))
}

/// An entity with an alias, whose token has its policy only through a group.
fn identity(new: &mut Creator<'_>) -> Result<Record, Unexpected> {
    let name = format!("load-{}", new.id);
    let body = json!({"entity_alias": name, "policies": ["default"], "ttl": TTL});
    let session = new.post("auth/token/create/load", body)?;
    let token = client_token(&session);
    let entity = text(&session, "/auth/entity_id");
    let group = format!("identity/group/name/{name}");
    new.post(
        &group,
        json!({"member_entity_ids": [entity], "policies": ["load"]}),
    )?;
    let alias = Request::get(&format!("identity/entity/id/{entity}"));
    let alias = alias.field("/data/aliases/0/name", name);
    Ok(new
        .record([alias.clone(), token_works(token)])
        .then(Request::delete(&group), [alias, token_is_denied(token)]))
}

/// A secret in a namespace, and a login there whose token reads it.
fn namespace_login(new: &mut Creator<'_>) -> Result<Record, Unexpected> {
    let inside = |request: Request| request.header(NAMESPACE, "load");
    let path = format!("load-kv1/{}", new.id);
    new.send(inside(Request::post(&path, json!({"value": new.id}))))?;
    let created = new.post("load/auth/approle/role/app/secret-id", json!({}))?;
    let body = json!({"role_id": "app", "secret_id": text(&created, "/data/secret_id")});
    let session = new.send(inside(Request::post("auth/approle/login", body).token("")))?;
    let read = inside(Request::get(&path).token(client_token(&session)));
    Ok(new
        .record([read.clone().field("/data/value", new.id)])
        .then(inside(Request::delete(&path)), [read.status(404)]))
}

/// A nested namespace with a mount and a secret.
fn new_namespace(new: &mut Creator<'_>) -> Result<Record, Unexpected> {
    let id = new.id;
    new.post(&format!("load/sys/namespaces/team-{id}"), json!({}))?;
    let mount = json!({"type": "kv-v2", "seal_wrap": true});
    new.post(&format!("load/team-{id}/sys/mounts/kv"), mount)?;
    let path = format!("load/team-{id}/kv/data/app");
    new.post(&path, json!({"data": {"value": id}}))?;
    Ok(new.record([Request::get(&path).field("/data/data/value", id)]))
}

/// A new root key, a new barrier key, and a secret under both. The leader re-encrypts older records
/// in the background.
fn key_rotation(new: &mut Creator<'_>) -> Result<Record, Unexpected> {
    let before = new.send(Request::get("sys/key-status"))?;
    new.post("sys/rotate/root", json!({}))?;
    new.post("sys/rotate", json!({}))?;
    let term = before["data"]["term"].as_u64().unwrap_or_default() + 1;
    new.send(Request::get("sys/key-status").field("/data/term", term))?;
    kv1(new, "load-kv1-wrapped")
}
