//! One client's requests through the load balancer, and the parts that each needs. It never
//! retries.

use std::mem;

use serde_json::{Value, json};

use super::Checked;
use crate::{Client, Cluster, client::Session, haproxy::Haproxy};

/// A part that all nodes can lose at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Hsm,
    Audit,
}

impl Part {
    /// The status of a request that needs this part after it has failed.
    fn refusal(self) -> u16 {
        match self {
            Self::Hsm => 503,
            Self::Audit => 500,
        }
    }
}

const PLAIN: &[Part] = &[Part::Audit];
const WRAPPED: &[Part] = &[Part::Audit, Part::Hsm];
/// Each is also the name of a KV mount.
const SEAL_WRAP_MODES: [&str; 2] = ["envelope", "direct-uncached"];
const LOGIN: &str = "auth/approle/login";

pub(super) struct Requests {
    /// Has an AppRole token, because a root token is seal-wrapped.
    client: Client,
    session: Session,
    credentials: Value,
    /// The acknowledged secrets that are still to be checked. Each has its path as its value.
    written: Vec<String>,
    pub(super) served: usize,
    pub(super) refused: usize,
}

impl Requests {
    /// Creates the mounts and the role, and logs in.
    pub(super) fn set_up(cluster: &Cluster, balancer: &Haproxy) -> Self {
        let mut root = Session::new(cluster.client(1));
        let mut put = |path: &str, body: Value| {
            let response = root.must("PUT", path, Some(&body));
            assert!(response.status < 300, "{path}: {}", response.text());
            response.json()
        };
        cluster.mount_kv("plain", false);
        for mode in SEAL_WRAP_MODES {
            cluster.mount_kv(mode, true);
            let tune = format!("sys/mounts/{mode}/tune");
            put(&tune, json!({ "seal_wrap_mode": mode }));
        }
        let policy = r#"path "*" { capabilities = ["create", "read", "update", "sudo"] }"#;
        put("sys/policies/acl/app", json!({ "policy": policy }));
        put("sys/auth/approle", json!({"type": "approle"}));
        let role = json!({"role_id": "app", "token_policies": "app"});
        put("auth/approle/role/app", role);
        let secret = put("auth/approle/role/app/secret-id", json!({}));
        let credentials = json!({"role_id": "app", "secret_id": secret["data"]["secret_id"]});
        let login = put(LOGIN, credentials.clone());
        let token = login["auth"]["client_token"].as_str().expect("a token");
        let client = balancer.client(cluster).with_token(token);
        Self {
            session: Session::new(client.clone()),
            client,
            credentials,
            written: Vec::new(),
            served: 0,
            refused: 0,
        }
    }

    pub(super) fn client(&self) -> Client {
        self.client.clone()
    }

    /// Reads the seal status and logs in. With the new token, it writes a secret to each mount and
    /// reads it back.
    pub(super) fn round(&mut self, failed: Option<Part>) -> Checked {
        let excuse = |needs: &[Part]| failed.filter(|part| needs.contains(part));
        self.send("sys/seal-status", None, None)?;
        if let Some(login) = self.send(LOGIN, Some(self.credentials.clone()), excuse(PLAIN))? {
            let token = login["auth"]["client_token"].as_str().unwrap_or_default();
            self.session.act_as(self.client.clone().with_token(token));
        }
        self.write_and_read("plain", excuse(PLAIN))?;
        for mount in SEAL_WRAP_MODES {
            self.write_and_read(mount, excuse(WRAPPED))?;
        }
        Ok(())
    }

    /// Reads every secret that was acknowledged since the last call.
    pub(super) fn check_stored(&mut self) -> Checked {
        let written = mem::take(&mut self.written);
        let result = written.iter().try_for_each(|path| self.read(path, None));
        result.map_err(|why| format!("an acknowledged write is lost: {why}"))
    }

    /// Has the seal report decrypt the stored values, which are all intact.
    pub(super) fn check_nothing_is_reported_damaged(&mut self) -> Checked {
        match self.send("sys/sealwrap/report?verify=true", None, Some(Part::Hsm))? {
            Some(report) if report["data"]["verification"]["failed"] != 0 => {
                Err(format!("the seal report: {}", report["data"]["findings"]))
            }
            Some(_) | None => Ok(()),
        }
    }

    pub(super) fn check_unaudited_read_is_refused(&mut self) -> Checked {
        match self.send("auth/token/lookup-self", None, Some(Part::Audit))? {
            Some(_) => Err("a request was served without an audit record".to_owned()),
            None => Ok(()),
        }
    }

    pub(super) fn create_token(&mut self, ttl: &str) -> Checked<Value> {
        let created = self.send("auth/token/create", Some(json!({ "ttl": ttl })), None)?;
        Ok(created.unwrap_or_default()["auth"]["client_token"].take())
    }

    pub(super) fn look_up_token(&mut self, token: &Value) -> Checked {
        let body = json!({ "token": token });
        self.send("auth/token/lookup", Some(body), None).map(drop)
    }

    fn write_and_read(&mut self, mount: &str, excuse: Option<Part>) -> Checked {
        let path = format!("{mount}/{}", self.served + self.refused);
        let secret = json!({ "value": path });
        if self.send(&path, Some(secret), excuse)?.is_some() {
            self.read(&path, excuse)?;
            self.written.push(path);
        }
        Ok(())
    }

    fn read(&mut self, path: &str, excuse: Option<Part>) -> Checked {
        match self.send(path, None, excuse)? {
            Some(secret) if secret["data"]["value"] != path => Err(format!("{path} is {secret}")),
            Some(_) | None => Ok(()),
        }
    }

    /// Returns the response's body, or `None` for a refusal that the failed part `excuse` explains.
    fn send(
        &mut self,
        path: &str,
        body: Option<Value>,
        excuse: Option<Part>,
    ) -> Checked<Option<Value>> {
        let method = if body.is_some() { "PUT" } else { "GET" };
        let path = format!("/v1/{path}");
        match self.session.request(method, &path, body.as_ref()) {
            Ok(response) if response.status < 300 => {
                self.served += 1;
                Ok(Some(response.json()))
            }
            Ok(response) if Some(response.status) == excuse.map(Part::refusal) => {
                self.refused += 1;
                Ok(None)
            }
            Ok(response) => {
                let text = response.text().replace('\n', " ");
                Err(format!("{method} {path}: {} {text}", response.status))
            }
            Err(error) => Err(format!("{method} {path}: {error}")),
        }
    }
}
