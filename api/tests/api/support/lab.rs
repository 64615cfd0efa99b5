//! A cluster with a mount, policies and tokens, for tests of who may do what.

use std::sync::Arc;

use http::HeaderValue;
use serde_json::{Value, json};
use strongroom_api::{ExpirySweeper, ports::LocalNode as _};

use super::{Answer, Cluster, TestNode, request};

/// See the module's description. The first node leads; `kv/a` is `{"v":1}`.
pub(crate) struct Lab {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) nodes: Vec<Arc<TestNode>>,
    pub(crate) root: String,
}

/// A policy that allows all of this under `path`.
pub(crate) fn may(path: &str, capabilities: &[&str]) -> Value {
    json!({ "policy": format!("path {path:?} {{ capabilities = {} }}", json!(capabilities)) })
}

impl Lab {
    pub(crate) async fn new(count: usize) -> Self {
        let (cluster, nodes, root) = Cluster::start(count).await;
        let lab = Self {
            cluster,
            nodes,
            root,
        };
        lab.set("sys/mounts/kv", json!({ "type": "kv" })).await;
        lab.set("kv/a", json!({ "v": 1 })).await;
        let all = ["create", "read", "update", "delete", "list", "sudo"];
        lab.set("sys/policies/acl/all", may("*", &all)).await;
        lab.set("sys/policies/acl/kv", may("kv/*", &all)).await;
        lab
    }

    /// Asks node `node`.
    pub(crate) async fn ask(&self, node: usize, what: &str, token: &str, body: Value) -> Answer {
        let (method, path) = what.split_once(' ').unwrap();
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let asked = request(method, path, token, &body);
        self.nodes[node].send(asked).await
    }

    /// The same, with the answer wrapped; the wrapping token, or the whole answer if there is none.
    pub(crate) async fn wrapped(
        &self,
        node: usize,
        what: &str,
        token: &str,
    ) -> Result<String, Answer> {
        let (method, path) = what.split_once(' ').unwrap();
        let mut asked = request(method, path, token, "");
        let ttl = HeaderValue::from_static("60");
        asked.headers_mut().insert("x-vault-wrap-ttl", ttl);
        let answer = self.nodes[node].send(asked).await;
        match answer.json()["wrap_info"]["token"].as_str() {
            Some(token) => Ok(token.to_owned()),
            None => Err(answer),
        }
    }

    /// Has root write something, through the leader.
    pub(crate) async fn set(&self, path: &str, body: Value) -> Value {
        let leader = self.cluster.leader.lock().unwrap().unwrap();
        let what = format!("POST {path}");
        let answer = self.ask(leader, &what, &self.root, body).await;
        assert!(answer.status.is_success(), "{path}: {answer:?}");
        answer.json()
    }

    /// A token that root makes.
    pub(crate) async fn token(&self, wanted: Value) -> String {
        token_in(&self.set("auth/token/create", wanted).await)
    }

    /// Makes a role whose programs need nothing but its name to log in.
    pub(crate) async fn role(&self, mut settings: Value) {
        let methods = self.ask(0, "GET sys/auth", &self.root, Value::Null).await;
        if methods.json()["data"]["approle/"].is_null() {
            let kind = json!({ "type": "approle" });
            self.set("sys/auth/approle", kind).await;
        }
        settings["role_id"] = "r".into();
        settings["bind_secret_id"] = false.into();
        settings["secret_id_bound_cidrs"] = "127.0.0.1".into();
        self.set("auth/approle/role/r", settings).await;
    }

    /// Logs in as that role.
    pub(crate) async fn log_in(&self, node: usize) -> Answer {
        let who = json!({ "role_id": "r" });
        self.ask(node, "POST auth/approle/login", "", who).await
    }

    /// What every node answers to the same question.
    pub(crate) async fn codes(&self, what: &str, token: &str) -> Vec<u16> {
        let mut codes = Vec::new();
        for node in 0..self.nodes.len() {
            codes.push(self.ask(node, what, token, Value::Null).await.code());
        }
        codes
    }

    /// Has a leader that has just been elected clear away what is to be cleared away.
    pub(crate) async fn sweep(&self) {
        let leader = self.cluster.leader.lock().unwrap().unwrap();
        let core = self.nodes[leader].core().unwrap();
        let mut broom = ExpirySweeper::default();
        broom.sweep(&core, self.cluster.now_ms()).await.unwrap();
        broom.finish().await;
    }

    /// Names of what is stored in a folder and below.
    pub(crate) fn stored(&self, folder: &str) -> Vec<String> {
        let state = self.cluster.state.lock().unwrap();
        let keys = state.map.keys().map(|key| String::from_utf8_lossy(key));
        let inside = keys.filter_map(|key| key.strip_prefix(folder).map(str::to_owned));
        inside.collect()
    }
}

/// The token that an answer gives out.
pub(crate) fn token_in(answer: &Value) -> String {
    let token = answer["auth"]["client_token"].as_str();
    token
        .unwrap_or_else(|| panic!("no token: {answer}"))
        .to_owned()
}
