//! Checks that `-address` will still reach the cluster, by sampling which nodes respond there. Each
//! request has its own connection, so a TCP load balancer distributes them too.
//!
//! If an old node responds, its successor must respond as well. The address of a node that stays
//! passes, and so does a load balancer that omits a read replica and its successor.
//!
//! A sticky or leader-only load balancer sends all samples to one node, although others have been
//! healthy all along. Nothing can be learned through it, so it gets a warning instead of an error.

use std::collections::BTreeSet;

use http::StatusCode;
use serde_json::Value;

use super::{error::StepError, members::ClusterMembers};
use crate::{api::CliClient, json_fields::items};

/// A load balancer that chooses at random misses a given node in fewer than 1 of 400 searches.
const SAMPLES_PER_MEMBER: usize = 6;

/// Returns a warning if the outcome is unknown.
pub(super) fn check(
    api: &mut CliClient,
    members: &ClusterMembers,
    pairs: &[(String, String)],
) -> Result<Option<String>, StepError> {
    let address = api.address().to_owned();
    let samples = SAMPLES_PER_MEMBER * members.healthy_names().count();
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
        if !members.is_healthy(old) || responds(new)? || !responds(old)? {
            continue;
        }
        let others = || members.healthy_names().filter(|name| *name != old);
        let mut is_sticky = others().any(|name| pairs.iter().all(|(_, new)| new != name));
        for name in others() {
            is_sticky = is_sticky && !responds(name)?;
        }
        let advice = if is_address_of_one_node(api) {
            "set -address to the load balancer, or to a node that stays"
        } else if is_sticky {
            return Ok(Some(format!(
                "All requests to {address} go to one node, so it is not checked that the new nodes \
                 respond there."
            )));
        } else {
            "add it to the load balancer, or use -skip-check=address if it is there"
        };
        return Err(StepError::NotReady(format!(
            "{old} responds at {address}, but {new} does not; {advice}"
        )));
    }
    Ok(None)
}

/// Whether `-address` is known to be the `api_addr` of exactly one node. Several share it if it is
/// the load balancer's.
fn is_address_of_one_node(api: &mut CliClient) -> bool {
    let status = api.get("sys/ha-status").ok().flatten().unwrap_or_default();
    let addresses =
        items(&status, "/data/nodes").filter_map(|node| node.get("api_address")?.as_str());
    let own = api.address().trim_end_matches('/');
    addresses
        .filter(|address| address.trim_end_matches('/') == own)
        .count()
        == 1
}

/// Versions up to 0.3.0 do not return `served_by`. They begin their own report with its `name`, and
/// sort the keys of a report that they relay.
fn is_own_report(body: &[u8]) -> bool {
    String::from_utf8_lossy(body).contains(r#""data":{"name":"#)
}
