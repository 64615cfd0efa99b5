//! Every endpoint has help.

use strongroom_api::reference::{ApiSection, parts};

use crate::support::{Cluster, TestNode};

mod manual;

/// A path that the pattern fits.
pub(crate) fn example(pattern: &str) -> String {
    let mut parts = pattern.split(['{', '}']);
    let mut path = parts.next().unwrap_or_default().to_owned();
    while let (Some(_name), Some(rest)) = (parts.next(), parts.next()) {
        path.push('x');
        path.push_str(rest);
    }
    path
}

/// Some engines can be enabled only at the highest feature level.
pub(crate) fn raise_level(nodes: &[std::sync::Arc<TestNode>]) {
    for node in nodes {
        let core = node.port().core().unwrap();
        core.storage()
            .raise_feature_level(strongroom_kit::feature::MAX_LEVEL);
    }
}

/// Enables what has to be.
pub(crate) async fn enable(node: &std::sync::Arc<TestNode>, token: &str, part: &ApiSection) {
    let Some(kind) = part.kind else {
        return;
    };
    let path = match part.path.strip_prefix("auth/") {
        Some(path) => format!("sys/auth/{path}"),
        None => format!("sys/mounts/{}", part.path),
    };
    let body = format!(r#"{{"type":"{kind}"}}"#);
    let path = path.trim_end_matches('/');
    let response = node.call("POST", path, token, &body).await;
    assert_eq!(response.code(), 204, "{path}: {response:?}");
}

#[tokio::test]
async fn every_endpoint_has_help() {
    let (cluster, nodes, token) = Cluster::start(1).await;
    raise_level(&nodes);
    for part in parts() {
        enable(&nodes[0], &token, &part).await;
        let applied = cluster.applied();
        for row in &part.rows {
            if part.kind == Some("kmip") && row.pattern.starts_with("protocol/") {
                // Only KMIP listeners reach these.
                continue;
            }
            let path = format!("{}{}?help=1", part.path, example(row.pattern));
            let response = nodes[0].call("GET", &path, &token, "").await;
            let help = response.json()["help"]
                .as_str()
                .unwrap_or_default()
                .to_owned();
            let wanted = format!("{:?}: {}", row.operation, row.help);
            assert!(help.contains(&wanted), "{path}: {response:?}");
        }
        assert_eq!(
            cluster.applied(),
            applied,
            "{}: help has changed something",
            part.path
        );
    }
}
