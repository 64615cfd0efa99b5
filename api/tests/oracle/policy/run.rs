//! Sends the cases to a server.

use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::case::{Action, Case, Token};
use crate::oracle::harness::{Request, Server};

pub(super) async fn all(server: &Server, cases: &[Case]) -> Vec<String> {
    mount(server).await;
    let mut outcomes = Vec::new();
    for (number, group) in cases.chunk_by(|a, b| a.token == b.token).enumerate() {
        let token = create_token(server, &group[0].token, number).await;
        for case in group {
            outcomes.push(if case.action == Action::Capabilities {
                capabilities(server, case, &token).await
            } else {
                request(server, case, &token).await
            });
        }
    }
    outcomes
}

async fn mount(server: &Server) {
    let version_2 = json!({ "type": "kv", "options": { "version": "2" } });
    let any_alias = json!({ "allowed_entity_aliases": ["*"] });
    for (path, body) in [
        ("sys/mounts/v2", version_2),
        ("sys/mounts/kv", json!({ "type": "kv" })),
        ("sys/auth/Corp", json!({ "type": "approle" })),
        ("auth/token/roles/entity", any_alias),
    ] {
        server.as_root("POST", path, &body).await;
    }
    // Vault sets up a version 2 mount in the background.
    let is_ready = async || {
        let request = Request::new("GET", "v2/config", server.root_token());
        server.send(request).await.is_success()
    };
    let ready = tokio::time::timeout(Duration::from_secs(60), async {
        while !is_ready().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    ready.await.expect("the version 2 mount is not ready");
}

async fn create_token(server: &Server, token: &Token, number: usize) -> String {
    let mut names = Vec::new();
    for (at, policy) in token.policies.iter().enumerate() {
        let (path, text) = (format!("sys/policies/acl/p{at}"), policy.text());
        server
            .as_root("POST", &path, &json!({ "policy": text }))
            .await;
        names.push(format!("p{at}"));
    }
    let mut body = json!({ "policies": names, "no_default_policy": true });
    let mut path = "auth/token/create";
    if let Some(team) = token.team {
        let name = format!("entity-{number}");
        create_entity(server, &name, team).await;
        (body["entity_alias"], path) = (name.into(), "auth/token/create/entity");
    }
    let created = server.as_root("POST", path, &body).await;
    created["auth"]["client_token"].as_str().unwrap().to_owned()
}

async fn create_entity(server: &Server, name: &str, team: &str) {
    let entity = json!({ "name": name, "metadata": { "team": team } });
    let entity = server.as_root("POST", "identity/entity", &entity).await;
    let methods = server.as_root("GET", "sys/auth", &Value::Null).await;
    let alias = json!({
        "name": name,
        "canonical_id": entity["data"]["id"],
        "mount_accessor": methods["data"]["token/"]["accessor"],
    });
    server
        .as_root("POST", "identity/entity-alias", &alias)
        .await;
}

async fn capabilities(server: &Server, case: &Case, token: &str) -> String {
    let body = json!({ "token": token, "paths": [case.path] });
    let response = server.as_root("POST", "sys/capabilities", &body).await;
    let names = response["data"]["capabilities"].clone();
    let mut names: Vec<String> = serde_json::from_value(names).unwrap();
    names.sort();
    names.join(" ")
}

async fn request(server: &Server, case: &Case, token: &str) -> String {
    prepare(server, case).await;
    let method = match case.action {
        Action::Read | Action::Capabilities => "GET",
        Action::List => "LIST",
        Action::Create | Action::Update => "POST",
        Action::Patch => "PATCH",
        Action::Delete => "DELETE",
    };
    let mut request = if case.has_body() {
        let mut body = valid_body(&case.path);
        for (name, value) in &case.parameters {
            body[*name] = value.clone();
        }
        Request::new(method, &case.path, token).json(&body)
    } else {
        Request::new(method, &(case.path.clone() + &query(case)), token)
    };
    if case.action == Action::Patch {
        request = request.header("content-type", "application/merge-patch+json");
    }
    if let Some(ttl) = case.wrap_ttl {
        request = request.header("x-vault-wrap-ttl", ttl);
    }
    match server.send(request).await.status {
        200 | 204 => "allowed".to_owned(),
        // What is stored depends on which earlier requests were allowed.
        404 if !case.has_body() => "allowed".to_owned(),
        403 => "denied".to_owned(),
        status => status.to_string(),
    }
}

/// Stores or deletes what is at the path, where the decision or the status depends on it.
async fn prepare(server: &Server, case: &Case) {
    let path = case.path.trim_end_matches('/');
    if case.action == Action::Create {
        let path = path.replacen("v2/data/", "v2/metadata/", 1);
        server.as_root("DELETE", &path, &Value::Null).await;
    } else if case.has_body() || path.starts_with("sys/config/auditing/") {
        server.as_root("POST", path, &valid_body(path)).await;
    }
}

fn valid_body(path: &str) -> Value {
    if path.starts_with("sys/policies/") {
        json!({ "policy": "path \"none\" { capabilities = [\"read\"] }" })
    } else {
        json!({ "data": { "key": "value" } })
    }
}

/// A list becomes a repeated parameter.
fn query(case: &Case) -> String {
    let mut query = String::new();
    for (name, value) in &case.parameters {
        let values = value
            .as_array()
            .map_or(std::slice::from_ref(value), |all| all);
        for value in values {
            let value = utf8_percent_encode(value.as_str().unwrap(), NON_ALPHANUMERIC);
            let separator = if query.is_empty() { '?' } else { '&' };
            query += &format!("{separator}{name}={value}");
        }
    }
    query
}
