//! A cluster with a mount, policies and tokens, for authorization tests.

use std::sync::Arc;

use http::HeaderValue;
use serde_json::{Value, json};
use strongroom_api::{ExpirySweeper, ports::LocalNode as _};

use super::{Cluster, TestNode, TestResponse, request};

/// The first node leads, and `kv/a` is `{"v":1}`. `root` is the root token.
pub(crate) struct Lab {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) nodes: Vec<Arc<TestNode>>,
    pub(crate) root: String,
}

/// The request body for a policy that grants `capabilities` on `path`.
pub(crate) fn policy_body(path: &str, capabilities: &[&str]) -> Value {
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
        lab.set("sys/policies/acl/all", policy_body("*", &all))
            .await;
        lab.set("sys/policies/acl/kv", policy_body("kv/*", &all))
            .await;
        lab
    }

    /// Sends `request_line`, such as `GET kv/a`, to the node with index `node`.
    pub(crate) async fn call(
        &self,
        node: usize,
        request_line: &str,
        token: &str,
        body: Value,
    ) -> TestResponse {
        let (method, path) = request_line.split_once(' ').unwrap();
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let http_request = request(method, path, token, &body);
        self.nodes[node].send(http_request).await
    }

    /// Sends a request without a body, with the root token.
    pub(crate) async fn as_root(&self, node: usize, request_line: &str) -> TestResponse {
        self.call(node, request_line, &self.root, Value::Null).await
    }

    /// Raises the feature level on every node.
    pub(crate) fn raise_level(&self, level: u32) {
        for node in &self.nodes {
            node.core().unwrap().storage().raise_feature_level(level);
        }
    }

    /// Stores `policy` in `namespace`, and creates a token with it there.
    pub(crate) async fn token_with(&self, namespace: &str, policy: &str) -> String {
        let path = format!("{namespace}sys/policies/acl/tested");
        self.set(&path, json!({ "policy": policy })).await;
        let path = format!("{namespace}auth/token/create");
        issued_token(&self.set(&path, json!({ "policies": ["tested"] })).await)
    }

    /// Requests response wrapping. Returns the wrapping token, or the response if it has none.
    pub(crate) async fn wrapped(
        &self,
        node: usize,
        request_line: &str,
        token: &str,
    ) -> Result<String, TestResponse> {
        let (method, path) = request_line.split_once(' ').unwrap();
        let mut http_request = request(method, path, token, "");
        let ttl = HeaderValue::from_static("60");
        http_request.headers_mut().insert("x-vault-wrap-ttl", ttl);
        let response = self.nodes[node].send(http_request).await;
        match response.json()["wrap_info"]["token"].as_str() {
            Some(token) => Ok(token.to_owned()),
            None => Err(response),
        }
    }

    /// Sends a POST with the root token to the leader, and expects success.
    pub(crate) async fn set(&self, path: &str, body: Value) -> Value {
        let leader = self.cluster.leader.lock().unwrap().unwrap();
        let request_line = format!("POST {path}");
        let response = self.call(leader, &request_line, &self.root, body).await;
        assert!(response.status.is_success(), "{path}: {response:?}");
        response.json()
    }

    /// Creates a child of the root token.
    pub(crate) async fn token(&self, params: Value) -> String {
        issued_token(&self.set("auth/token/create", params).await)
    }

    /// Creates the AppRole role `r`, which needs no secret ID.
    pub(crate) async fn role(&self, mut settings: Value) {
        let methods = self.call(0, "GET sys/auth", &self.root, Value::Null).await;
        if methods.json()["data"]["approle/"].is_null() {
            let kind = json!({ "type": "approle" });
            self.set("sys/auth/approle", kind).await;
        }
        settings["role_id"] = "r".into();
        settings["bind_secret_id"] = false.into();
        settings["secret_id_bound_cidrs"] = "127.0.0.1".into();
        self.set("auth/approle/role/r", settings).await;
    }

    /// Logs in with the role `r`.
    pub(crate) async fn log_in(&self, node: usize) -> TestResponse {
        let who = json!({ "role_id": "r" });
        self.call(node, "POST auth/approle/login", "", who).await
    }

    /// Sends the request to every node, and returns the status codes.
    pub(crate) async fn codes(&self, request_line: &str, token: &str) -> Vec<u16> {
        let mut codes = Vec::new();
        for node in 0..self.nodes.len() {
            codes.push(
                self.call(node, request_line, token, Value::Null)
                    .await
                    .code(),
            );
        }
        codes
    }

    /// Runs one expiry sweep, as a newly elected leader does.
    pub(crate) async fn sweep(&self) {
        let leader = self.cluster.leader.lock().unwrap().unwrap();
        let core = self.nodes[leader].core().unwrap();
        let mut sweeper = ExpirySweeper::default();
        sweeper.sweep(&core, self.cluster.now_ms()).await.unwrap();
        sweeper.finish().await;
    }

    /// The stored paths below `folder`, relative to it.
    pub(crate) fn stored(&self, folder: &str) -> Vec<String> {
        let state = self.cluster.state.lock().unwrap();
        let keys = state.map.keys().map(|key| String::from_utf8_lossy(key));
        let inside = keys.filter_map(|key| key.strip_prefix(folder).map(str::to_owned));
        inside.collect()
    }
}

/// The token that a response issues.
pub(crate) fn issued_token(response: &Value) -> String {
    let token = response["auth"]["client_token"].as_str();
    token
        .unwrap_or_else(|| panic!("no token: {response}"))
        .to_owned()
}
