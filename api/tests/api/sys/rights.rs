//! Denied is denied: every endpoint there is, for everybody from who has no token to root.

use std::{collections::HashMap, sync::Arc};

use bytes::Bytes;
use http::{HeaderValue, Request};
use serde_json::json;
use strongroom_api::reference::{ApiSection, parts};
use strongroom_kit::{AuthRequirement, Operation, Row};

use super::reference::{enable, example};
use crate::support::{Answer, Cluster, TestNode, request};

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

/// Whether the pipeline has refused it. Some endpoints say by themselves, and more clearly, who
/// may.
pub(crate) fn is_refusal(answer: &Answer) -> bool {
    let texts = [
        "permission denied",
        crate::support::INVALID_TOKEN,
        "1 error occurred:\n\t* permission denied\n\n",
    ];
    answer.code() == 403 && texts.contains(&answer.error().as_str())
}

/// A cluster with everything enabled, and tokens.
struct World {
    cluster: Arc<Cluster>,
    nodes: Vec<Arc<TestNode>>,
    root: String,
    /// It was revoked.
    dead: String,
    /// By what they may do, everywhere.
    tokens: HashMap<String, String>,
}

impl World {
    async fn new() -> Self {
        let (cluster, nodes, root) = Cluster::start(2).await;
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

    async fn as_root(&self, path: &str, body: &str) -> Answer {
        self.nodes[0]
            .send(request("POST", path, &self.root, body))
            .await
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
        let made = json!({ "policies": [name], "no_default_policy": true }).to_string();
        let made = self.as_root("auth/token/create", &made).await.json();
        let token = made["auth"]["client_token"].as_str().unwrap().to_owned();
        self.tokens.insert(name, token.clone());
        token
    }

    /// Whether the last request has left everything in place: some end what they are sent with, or
    /// the node.
    async fn is_whole(&self, token: &str) -> bool {
        let look = json!({ "token": token }).to_string();
        let mut is_whole = true;
        for node in &self.nodes {
            let look = request("POST", "auth/token/lookup", &self.root, &look);
            is_whole &= node.send(look).await.code() == 200;
        }
        is_whole
    }

    /// What node `at` answers, and whether the request has changed something.
    async fn ask(&self, at: usize, asked: &Request<Bytes>, token: Option<&str>) -> (Answer, bool) {
        let mut asked = asked.clone();
        match token {
            Some(token) => asked
                .headers_mut()
                .insert("x-vault-token", token.parse().unwrap()),
            None => asked.headers_mut().remove("x-vault-token"),
        };
        let applied = self.cluster.applied();
        let answer = self.nodes[at].send(asked).await;
        (answer, self.cluster.applied() != applied)
    }

    /// By both nodes, whichever leads.
    async fn is_denied(&self, asked: &Request<Bytes>, token: Option<&str>, whose: &str) {
        for at in [0, 1] {
            let (answer, has_changed) = self.ask(at, asked, token).await;
            let what = format!("{} {}: {whose}", asked.method(), asked.uri());
            // A wrapping token that is dead was used by somebody else, and its holder must hear
            // that.
            let is_used_up = answer.error() == "wrapping token is not valid or does not exist"
                && token.is_some();
            assert!(is_refusal(&answer) || is_used_up, "{what}: {answer:?}");
            assert!(!has_changed, "{what} has changed something");
        }
    }

    async fn is_let_in(&self, at: usize, asked: &Request<Bytes>, token: Option<&str>, whose: &str) {
        let (answer, _) = self.ask(at, asked, token).await;
        let what = format!("{} {}: {whose}", asked.method(), asked.uri());
        assert!(!is_refusal(&answer), "{what}: {answer:?}");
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
    let mut asked = request(method, path.trim_end_matches('/'), "", body);
    if row.operation == Operation::Patch {
        let patch = HeaderValue::from_static("application/merge-patch+json");
        asked.headers_mut().insert("content-type", patch);
    }
    asked
}

#[tokio::test]
async fn denied_is_denied() {
    let mut world = World::new().await;
    for (at, (part, row)) in all().enumerate() {
        let (asked, needs, at) = (request_for(&part, row), needed(row.operation), at % 2);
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
            // It needs `sudo` only with strict policies, which `policies.rs` tests.
            if row.pattern != "entity/merge" {
                let some = world.token(&ALL).await;
                world.is_denied(&asked, Some(&some), "without sudo").await;
            }
            enough.push("sudo");
        }
        let some = world.token(&enough).await;
        world
            .is_let_in(at, &asked, Some(&some), "with the capability")
            .await;
        if row.operation.is_write() && !world.is_whole(&some).await {
            world = World::new().await;
        }
        if !needs_token {
            world.is_let_in(at, &asked, None, "without a token").await;
        }
        let root = world.root.clone();
        world.is_let_in(at, &asked, Some(&root), "root").await;
        if row.operation.is_write() && !world.is_whole(&root).await {
            world = World::new().await;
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
