//! Authorization of every endpoint, for callers from unauthenticated to root.

use std::{collections::HashMap, sync::Arc};

use bytes::Bytes;
use http::{HeaderValue, Request};
use serde_json::json;
use strongroom_api::reference::{ApiSection, equivalents, parts};
use strongroom_kit::{AuthRequirement, Operation, Row};

use super::reference::{enable, example, raise_level};
use crate::support::{Cluster, TestNode, TestResponse, request};

/// All capabilities but `sudo`.
const ALL: [&str; 6] = ["create", "read", "update", "delete", "list", "patch"];

/// Those that `operation` needs: any of them.
fn needed(operation: Operation) -> &'static [&'static str] {
    match operation {
        Operation::Read => &["read"],
        Operation::List => &["list"],
        Operation::Write => &["create", "update"],
        Operation::Patch => &["patch"],
        Operation::Delete => &["delete"],
    }
}

/// Whether the pipeline has refused the request. Some handlers have their own messages.
pub(crate) fn is_refusal(response: &TestResponse) -> bool {
    let texts = [
        "permission denied",
        crate::support::INVALID_TOKEN,
        "1 error occurred:\n\t* permission denied\n\n",
    ];
    response.code() == 403 && texts.contains(&response.error().as_str())
}

/// A cluster with everything enabled, and tokens.
struct AuthorizationFixture {
    cluster: Arc<Cluster>,
    nodes: Vec<Arc<TestNode>>,
    root: String,
    /// It was revoked.
    dead: String,
    /// By what they may do, everywhere.
    tokens: HashMap<String, String>,
}

impl AuthorizationFixture {
    async fn new() -> Self {
        let (cluster, nodes, root) = Cluster::start(2).await;
        raise_level(&nodes);
        for part in parts() {
            enable(&nodes[0], &root, &part).await;
        }
        let tokens = HashMap::new();
        let dead = String::new();
        let mut world = Self {
            cluster,
            nodes,
            root,
            dead,
            tokens,
        };
        world.dead = world.token(&["read"]).await;
        world.tokens.clear();
        let revoke = json!({ "token": world.dead }).to_string();
        world.as_root("auth/token/revoke", &revoke).await;
        world
    }

    async fn as_root(&self, path: &str, body: &str) -> TestResponse {
        self.nodes[0].call("POST", path, &self.root, body).await
    }

    /// A token that may do so much, everywhere.
    async fn token(&mut self, capabilities: &[&str]) -> String {
        let name = capabilities.join("-");
        if let Some(token) = self.tokens.get(&name) {
            return token.clone();
        }
        let rules = format!("path \"*\" {{ capabilities = {capabilities:?} }}");
        let rules = json!({ "policy": rules }).to_string();
        let written = self
            .as_root(&format!("sys/policies/acl/{name}"), &rules)
            .await;
        assert_eq!(written.code(), 204);
        let created = json!({ "policies": [name], "no_default_policy": true }).to_string();
        let created = self.as_root("auth/token/create", &created).await.json();
        let token = created["auth"]["client_token"].as_str().unwrap().to_owned();
        self.tokens.insert(name, token.clone());
        token
    }

    /// Whether the last request has left everything in place: some end what they are sent with, or
    /// the node.
    async fn is_whole(&self, token: &str) -> bool {
        let inspect = json!({ "token": token }).to_string();
        let mut is_whole = true;
        for node in &self.nodes {
            let inspect = request("POST", "auth/token/lookup", &self.root, &inspect);
            is_whole &= node.send(inspect).await.code() == 200;
        }
        is_whole
    }

    /// The response of node `at`, and whether the request has changed something.
    async fn call(
        &self,
        at: usize,
        http_request: &Request<Bytes>,
        token: Option<&str>,
    ) -> (TestResponse, bool) {
        let mut http_request = http_request.clone();
        match token {
            Some(token) => http_request
                .headers_mut()
                .insert("x-vault-token", token.parse().unwrap()),
            None => http_request.headers_mut().remove("x-vault-token"),
        };
        let applied = self.cluster.applied();
        let response = self.nodes[at].send(http_request).await;
        (response, self.cluster.applied() != applied)
    }

    /// By both nodes, whichever leads.
    async fn is_denied(&self, http_request: &Request<Bytes>, token: Option<&str>, whose: &str) {
        for at in [0, 1] {
            let (response, has_changed) = self.call(at, http_request, token).await;
            let what = format!("{} {}: {whose}", http_request.method(), http_request.uri());
            // An invalid wrapping token may have been intercepted, so it has its own error.
            let is_used_up = response.error() == "wrapping token is not valid or does not exist"
                && token.is_some();
            assert!(is_refusal(&response) || is_used_up, "{what}: {response:?}");
            assert!(!has_changed, "{what} has changed something");
        }
    }

    async fn is_allowed(
        &self,
        at: usize,
        http_request: &Request<Bytes>,
        token: Option<&str>,
        whose: &str,
    ) {
        let (response, _) = self.call(at, http_request, token).await;
        let what = format!("{} {}: {whose}", http_request.method(), http_request.uri());
        assert!(!is_refusal(&response), "{what}: {response:?}");
    }
}

pub(crate) fn request_for(part: &ApiSection, row: &Row) -> Request<Bytes> {
    let method = match row.operation {
        Operation::Read => "GET",
        Operation::List => "LIST",
        Operation::Write => "POST",
        Operation::Patch => "PATCH",
        Operation::Delete => "DELETE",
    };
    let body = if row.operation.has_body() { "{}" } else { "" };
    let path = format!("{}{}", part.path, example(row.pattern));
    let mut http_request = request(method, path.trim_end_matches('/'), "", body);
    if row.operation == Operation::Patch {
        let patch = HeaderValue::from_static("application/merge-patch+json");
        http_request.headers_mut().insert("content-type", patch);
    }
    http_request
}

#[tokio::test]
async fn denied_is_denied() {
    let mut world = AuthorizationFixture::new().await;
    for (at, (part, row)) in all().enumerate() {
        let (asked, needs, at) = (request_for(&part, row), needed(row.operation), at % 2);
        if part.kind == Some("kmip") && row.pattern.starts_with("protocol/") {
            // Only KMIP listeners reach these.
            for token in [None, Some(world.root.as_str())] {
                assert_eq!(world.call(at, &asked, token).await.0.code(), 403);
            }
            continue;
        }
        let needs_token = !matches!(
            row.auth,
            AuthRequirement::None | AuthRequirement::ValidIfPresent | AuthRequirement::Optional
        );
        if needs_token {
            world.is_denied(&asked, None, "without a token").await;
        }
        if !matches!(row.auth, AuthRequirement::None | AuthRequirement::Optional) {
            let dead = world.dead.clone();
            world
                .is_denied(&asked, Some(&dead), "with a dead token")
                .await;
        }
        let mut enough = needs.to_vec();
        if matches!(
            row.auth,
            AuthRequirement::Capability | AuthRequirement::Sudo
        ) {
            let others = ALL.into_iter().filter(|one| !needs.contains(one));
            let others: Vec<_> = others.chain(["sudo"]).collect();
            let some = world.token(&others).await;
            world
                .is_denied(&asked, Some(&some), "without the capability")
                .await;
        }
        if row.auth == AuthRequirement::Sudo {
            let some = world.token(&ALL).await;
            world.is_denied(&asked, Some(&some), "without sudo").await;
            enough.push("sudo");
        }
        // `added_endpoints.rs` tests what the equivalents require.
        if equivalents(row).is_some() {
            enough = ALL.into_iter().chain(["sudo"]).collect();
        }
        let some = world.token(&enough).await;
        world
            .is_allowed(at, &asked, Some(&some), "with the capability")
            .await;
        if row.operation.is_write() && !world.is_whole(&some).await {
            world = AuthorizationFixture::new().await;
        }
        if !needs_token {
            world.is_allowed(at, &asked, None, "without a token").await;
        }
        let root = world.root.clone();
        world.is_allowed(at, &asked, Some(&root), "root").await;
        if row.operation.is_write() && !world.is_whole(&root).await {
            world = AuthorizationFixture::new().await;
        }
    }
}

pub(crate) fn all() -> impl Iterator<Item = (Arc<ApiSection>, &'static Row)> {
    parts().into_iter().flat_map(|mut part| {
        let rows = std::mem::take(&mut part.rows);
        let part = Arc::new(part);
        rows.into_iter().map(move |row| (Arc::clone(&part), row))
    })
}
