//! Checks that `-address` will still reach the cluster, by sampling which nodes respond there. Each
//! request has its own connection, so a TCP load balancer distributes them too.
//!
//! If an old node responds, its successor must respond as well. The address of a node that stays
//! passes, and so does a load balancer that omits a read replica and its successor.

use std::collections::BTreeSet;

use http::StatusCode;
use serde_json::Value;

use super::{error::StepError, members::ClusterMembers};
use crate::api::CliClient;

/// A load balancer that chooses at random misses a given node in fewer than 1 of 400 searches.
const SAMPLES_PER_MEMBER: usize = 6;

pub(super) fn check(
    api: &mut CliClient,
    members: &ClusterMembers,
    pairs: &[(String, String)],
) -> Result<(), StepError> {
    let address = api.address().to_owned();
    let samples = SAMPLES_PER_MEMBER * members.count_healthy();
    let mut seen = BTreeSet::new();
    let mut responds = |node: &str| {
        for _ in 0..samples {
            if seen.contains(node) {
                break;
            }
            let query = [("served_by".to_owned(), "true".to_owned())];
            let body = match api.get_raw(&format!("sys/nodes/{node}"), &query) {
                // A new node may not have the token yet, or the policy may omit the old nodes.
                Err(error) if error.status() == Some(StatusCode::FORBIDDEN) => continue,
                outcome => outcome?,
            };
            let response: Value = serde_json::from_slice(&body)?;
            if let Some(name) = response.pointer("/data/served_by").and_then(Value::as_str) {
                seen.insert(name.to_owned());
            } else if is_own_report(&body) {
                seen.insert(node.to_owned());
            }
        }
        Ok::<_, StepError>(seen.contains(node))
    };

    for (old, new) in pairs {
        if members.is_healthy(old) && !responds(new)? && responds(old)? {
            return Err(StepError::NotReady(format!(
                "{old} responds at {address}, but {new} does not; add it to the load balancer. If \
                 that sends all of a client's requests to one node, use -skip-check=address"
            )));
        }
    }
    Ok(())
}

/// Versions up to 0.3.0 do not return `served_by`. They begin their own report with its `name`, and
/// sort the keys of a report that they relay.
fn is_own_report(body: &[u8]) -> bool {
    String::from_utf8_lossy(body).contains(r#""data":{"name":"#)
}
