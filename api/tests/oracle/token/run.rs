//! Runs a case. Its outcome is a line of `name=value` pairs in the order of the requests, without
//! empty values; durations are in hours.

use std::{collections::BTreeSet, net::Ipv4Addr};

use serde_json::{Value, json};

use super::cases::{Case, Revocation, Target};
use crate::oracle::harness::{Request, Response, Server};

const OTHER_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

pub(super) async fn all(server: &Server, cases: &[Case]) -> Vec<String> {
    let site = Site::set_up(server).await;
    let mut outcomes = Vec::new();
    for (number, case) in cases.iter().enumerate() {
        let mut run = Run {
            site: &site,
            case,
            // No name is the beginning of another.
            role: format!("r{number}x"),
            outcome: Vec::new(),
        };
        run.run().await;
        outcomes.push(run.outcome.join(" "));
    }
    outcomes
}

/// A server with the policies, roles and entities that cases name.
struct Site<'a> {
    server: &'a Server,
    /// A root token outside `auth/token/create`, where the one of Vault's development server is.
    admin: String,
    /// Aliases and the IDs of their entities.
    entities: Vec<(&'static str, Value)>,
}

impl<'a> Site<'a> {
    async fn set_up(server: &'a Server) -> Self {
        let write = async |path: &str, body: Value| server.as_root("POST", path, &body).await;
        let ttls = json!({ "default_lease_ttl": "20h", "max_lease_ttl": "40h" });
        write("sys/auth/token/tune", ttls).await;
        for (name, capabilities) in [
            ("creator", "\"update\""),
            ("sudoer", "\"update\", \"sudo\""),
        ] {
            let policy =
                format!("path \"auth/token/create*\" {{ capabilities = [{capabilities}] }}");
            write(
                &format!("sys/policies/acl/{name}"),
                json!({ "policy": policy }),
            )
            .await;
        }
        for (name, cidrs) in [("plain", json!([])), ("bound", json!(["127.0.0.1/32"]))] {
            let role = json!({ "allowed_entity_aliases": "*", "token_bound_cidrs": cidrs });
            write(&format!("auth/token/roles/{name}"), role).await;
        }
        let mut entities = Vec::new();
        for (alias, settings) in [
            ("ann", json!({ "policies": ["b"] })),
            ("boss", json!({ "policies": ["sudoer"] })),
            ("off", json!({ "disabled": true })),
        ] {
            let body = json!({ "policies": ["a"], "entity_alias": alias });
            let id = write("auth/token/create/plain", body).await["auth"]["entity_id"].take();
            write(&format!("identity/entity/id/{}", text(&id)), settings).await;
            entities.push((alias, id));
        }
        let admin = write("auth/token/create-orphan", json!({})).await;
        Self {
            server,
            admin: text(&admin["auth"]["client_token"]),
            entities,
        }
    }

    async fn post(&self, token: &str, path: &str, body: &Value) -> Response {
        let request = Request::new("POST", path, token).json(body);
        self.server.send(request).await
    }

    async fn as_admin(&self, method: &str, path: &str, body: &Value) -> Response {
        let request = Request::new(method, path, &self.admin).json(body);
        self.server.send(request).await
    }

    /// `null` if the token is invalid.
    async fn lookup(&self, token: &Token) -> Value {
        let body = json!({ "token": token.value });
        let mut response = self.as_admin("POST", "auth/token/lookup", &body).await;
        assert!(matches!(response.status, 200 | 403), "{response:?}");
        response.body["data"].take()
    }

    /// Sends a request about `token` to an endpoint below `auth/token/`.
    async fn about(&self, token: &Token, endpoint: &str, mut body: Value) -> Response {
        let path = format!("auth/token/{endpoint}");
        if endpoint.ends_with("-self") {
            return self.post(&token.value, &path, &body).await;
        }
        if endpoint.ends_with("-accessor") {
            body["accessor"] = token.accessor.as_str().into();
        } else {
            body["token"] = token.value.as_str().into();
        }
        self.post(&self.admin, &path, &body).await
    }

    async fn lease_names(&self, path: &str) -> BTreeSet<String> {
        let path = format!("sys/leases/lookup/{path}?list=true");
        let response = self.as_admin("GET", &path, &Value::Null).await;
        assert!(matches!(response.status, 200 | 404), "{response:?}");
        let names = response.body["data"]["keys"].as_array();
        names.into_iter().flatten().map(text).collect()
    }
}

struct Token {
    value: String,
    accessor: String,
}

impl Token {
    fn of(response: &Response) -> Option<Self> {
        let auth = &response.body["auth"];
        Some(Self {
            value: auth["client_token"].as_str()?.to_owned(),
            accessor: text(&auth["accessor"]),
        })
    }
}

/// One case on one server.
struct Run<'a> {
    site: &'a Site<'a>,
    case: &'a Case,
    role: String,
    outcome: Vec<String>,
}

impl Run<'_> {
    fn note(&mut self, name: &str, value: impl Into<Value>) {
        let value = text(&value.into());
        if !value.is_empty() {
            self.outcome.push(format!("{name}={value}"));
        }
    }

    async fn run(&mut self) {
        let (site, case) = (self.site, self.case);
        let role_path = format!("auth/token/roles/{}", self.role);
        if !case.role.is_null() {
            let response = site.as_admin("POST", &role_path, &case.role).await;
            if !response.is_success() {
                return self.note("role", response.status);
            }
        }
        let path = format!("auth/token/create/{}", case.parent_role);
        let response = site.as_admin("POST", &path, &case.parent).await;
        let parent = Token::of(&response).unwrap_or_else(|| panic!("no parent: {response:?}"));
        let Some((token, lease_id)) = self.create(&parent).await else {
            return;
        };
        let child = if case.is_used {
            self.use_token(&token).await
        } else {
            None
        };
        if !case.role_change.is_null() {
            let (method, body) = if case.role_change.is_string() {
                ("DELETE", &Value::Null)
            } else {
                ("POST", &case.role_change)
            };
            let response = site.as_admin(method, &role_path, body).await;
            if !response.is_success() {
                self.note("change", response.status);
            }
        }
        self.renew(&token).await;
        let status = self.revoke(&parent, &token, &lease_id).await.status;
        self.note("revoke", status);
        let mut alive = String::new();
        for (letter, token) in [
            ('p', Some(&parent)),
            ('t', Some(&token)),
            ('c', child.as_ref()),
        ] {
            let Some(token) = token else { continue };
            let found = site.lookup(token).await;
            if !found.is_null() {
                alive.push(letter);
                alive.push_str(if found["orphan"] == true { "!" } else { "" });
                alive.push_str(&text(&found["num_uses"]));
            }
        }
        self.note("alive", alive);
        // No other case revokes it, and root tokens that pile up slow down revocation by prefix.
        if case.endpoint == "create-orphan" {
            site.about(&token, "revoke", json!({})).await;
        }
    }

    fn endpoint(&self) -> String {
        if self.case.role.is_null() {
            format!("auth/token/{}", self.case.endpoint)
        } else {
            format!("auth/token/create/{}", self.role)
        }
    }

    /// The path of the token's lease.
    fn path(&self) -> String {
        match self.case.role["path_suffix"].as_str() {
            Some(suffix) => format!("{}/{suffix}", self.endpoint()),
            None => self.endpoint(),
        }
    }

    /// Returns the token and its lease ID, which is made up if the case needs none or the token has
    /// none.
    async fn create(&mut self, parent: &Token) -> Option<(Token, String)> {
        let (site, case, path) = (self.site, self.case, self.path());
        let needs_lease = matches!(
            case.revocation,
            Revocation::InPath(_, Target::LeaseId | Target::PartialLeaseId)
                | Revocation::InBody(_)
                | Revocation::TwoLeaseIds
        );
        let before = match needs_lease {
            true => Some(site.lease_names(&path).await),
            false => None,
        };
        let response = site
            .post(&parent.value, &self.endpoint(), &case.request)
            .await;
        let Some(token) = Token::of(&response) else {
            self.note("create", response.status);
            return None;
        };
        self.describe(&response.body["auth"], &site.lookup(&token).await);
        let mut name = None;
        if let Some(before) = before {
            name = site
                .lease_names(&path)
                .await
                .difference(&before)
                .next()
                .cloned();
            self.note("lease", name.is_some());
        }
        let lease_id = format!("{path}/{}", name.as_deref().unwrap_or("none"));
        Some((token, lease_id))
    }

    fn describe(&mut self, auth: &Value, found: &Value) {
        for field in ["orphan", "entity_id"] {
            assert_eq!(text(&auth[field]), text(&found[field]), "{auth} {found}");
        }
        let known = self
            .site
            .entities
            .iter()
            .find(|(_, id)| *id == auth["entity_id"]);
        let entity = match known {
            Some((alias, _)) => alias,
            None if auth["entity_id"] == "" => "",
            None => "new",
        };
        self.note("policies", auth["token_policies"].clone());
        self.note("identity", auth["identity_policies"].clone());
        self.note("entity", entity);
        self.note("orphan", auth["orphan"].clone());
        self.note("batch", auth["token_type"] == "batch");
        self.note("fixed", auth["renewable"] == false);
        self.note("uses", found["num_uses"].clone());
        self.note("meta", auth["metadata"].clone());
        self.note("cidrs", found["bound_cidrs"].clone());
        self.note("ttl", hours(&auth["lease_duration"]));
        self.note("period", hours(&found["period"]));
        self.note("max", hours(&found["explicit_max_ttl"]));
        assert_eq!(found["path"], self.path());
    }

    /// Uses the token from another address, and has it create a child.
    async fn use_token(&mut self, token: &Token) -> Option<Token> {
        let request = Request::new("GET", "auth/token/lookup-self", &token.value);
        let response = self.site.server.send(request.source(OTHER_ADDRESS)).await;
        self.note("remote", response.status);
        let body = json!({ "ttl": "1h" });
        let response = self
            .site
            .post(&token.value, "auth/token/create", &body)
            .await;
        self.note("child", response.status);
        Token::of(&response)
    }

    async fn renew(&mut self, token: &Token) {
        for (number, renewal) in self.case.renewals.iter().enumerate() {
            let body = json!({ "increment": renewal.increment });
            let response = self.site.about(token, renewal.endpoint, body).await;
            if response.is_success() {
                let ttl = hours(&response.body["auth"]["lease_duration"]);
                self.note(&format!("ttl{number}"), ttl);
            } else {
                self.note(&format!("renew{number}"), response.status);
            }
        }
    }

    async fn revoke(&self, parent: &Token, token: &Token, lease_id: &str) -> Response {
        let (site, in_body) = (self.site, json!({ "lease_id": lease_id }));
        let (path, body) = match self.case.revocation {
            Revocation::Parent(endpoint) => return site.about(parent, endpoint, json!({})).await,
            Revocation::Token(endpoint) => return site.about(token, endpoint, json!({})).await,
            Revocation::InBody(endpoint) => (endpoint.to_owned(), in_body),
            Revocation::TwoLeaseIds => ("leases/revoke/other/lease".to_owned(), in_body),
            Revocation::InPath(endpoint, target) => {
                let partial = |text: &str| text[..text.len() - 1].to_owned();
                let target = match target {
                    Target::LeaseId => lease_id.to_owned(),
                    Target::PartialLeaseId => partial(lease_id),
                    Target::Path => self.path(),
                    Target::PathWithSlash => self.path() + "/",
                    Target::PartialPath => partial(&self.path()),
                    Target::PathWithoutSuffix => self.endpoint(),
                    Target::AllRoles => "auth/token/create".to_owned(),
                };
                (format!("{endpoint}/{target}"), json!({}))
            }
        };
        site.as_admin("POST", &format!("sys/{path}"), &body).await
    }
}

/// Seconds as the nearest number of hours.
fn hours(seconds: &Value) -> u64 {
    (seconds.as_u64().unwrap_or_default() + 1800) / 3600
}

/// A value without spaces; empty for `null`, `false`, 0 and empty collections.
fn text(value: &Value) -> String {
    let joined = |items: Vec<String>| items.join("+");
    match value {
        Value::Null | Value::Bool(false) => String::new(),
        Value::Bool(true) => "y".to_owned(),
        Value::Number(_) if *value == 0 => String::new(),
        Value::Number(number) => number.to_string(),
        Value::String(text) => text.replace(' ', "_"),
        Value::Array(items) => joined(items.iter().map(text).collect()),
        Value::Object(fields) => {
            let pairs = fields
                .iter()
                .map(|(key, value)| format!("{key}:{}", text(value)));
            joined(pairs.collect())
        }
    }
}
