//! Checks that `-address` will still reach the cluster, by sampling which nodes respond there. Each
//! request has its own connection, so a TCP load balancer distributes them too.
//!
//! If an old node responds, its successor must respond as well. The address of a node that stays
//! passes, and so does a load balancer that omits a read replica and its successor.
//!
//! A sticky or leader-only load balancer sends all samples to one node, although others have been
//! healthy all along. Only its health checks can then show that it knows a successor. Monitoring
//! sends those too, so that outcome comes with a warning.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use http::StatusCode;
use serde_json::Value;

use super::{error::StepError, members::ClusterMembers};
use crate::{api::CliClient, json_fields::items};

/// A load balancer that chooses at random misses a given node in fewer than 1 of 400 searches.
const SAMPLES_PER_MEMBER: usize = 6;
/// A load balancer that has not checked an old node for this long does not use `sys/health`.
const MAX_HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(120);

/// Returns a warning if the outcome is uncertain. The start commands, which may request
/// `sys/health` themselves, ended before `started_at`.
pub(super) fn check(
    api: &mut CliClient,
    members: &ClusterMembers,
    pairs: &[(String, String)],
    started_at: Instant,
) -> Result<Option<String>, StepError> {
    let address = api.address().to_owned();
    let mut responders = Responders {
        samples: SAMPLES_PER_MEMBER * members.healthy_names().count(),
        seen: BTreeSet::new(),
        is_complete: false,
    };
    for (old, new) in pairs {
        if !members.is_healthy(old)
            || responders.include(api, new)?
            || !responders.include(api, old)?
        {
            continue;
        }
        let not_ready = |new: &str, advice: &str| {
            Err(StepError::NotReady(format!(
                "{old} responds at {address}, but {new} does not; {advice}"
            )))
        };
        if is_address_of_one_node(api) {
            return not_ready(
                new,
                "set -address to the load balancer, or to a node that stays",
            );
        }
        let has_alternative = members
            .healthy_names()
            .any(|name| name != old && pairs.iter().all(|(_, new)| new != name));
        let is_sticky = has_alternative && responders.is_complete && responders.seen.len() == 1;
        let missing = if is_sticky {
            find_unchecked_successor(api, old, pairs, started_at)?
        } else {
            Some(new)
        };
        if let Some(new) = missing {
            return not_ready(
                new,
                "add it to the load balancer, or use -skip-check=address if it is there",
            );
        }
        return Ok(Some(format!(
            "All requests to {address} go to one node, so it is not certain that the new nodes \
             respond there."
        )));
    }
    Ok(None)
}

/// The nodes that respond at `-address`.
struct Responders {
    /// The number of requests in one search.
    samples: usize,
    seen: BTreeSet<String>,
    /// Whether a whole search has identified the node behind each response.
    is_complete: bool,
}

impl Responders {
    /// Searches for `node`, and for a second node, which shows that requests are distributed.
    fn include(&mut self, api: &mut CliClient, node: &str) -> Result<bool, StepError> {
        let mut identified = 0;
        for _ in 0..self.samples {
            if self.is_complete || (self.seen.contains(node) && self.seen.len() > 1) {
                break;
            }
            let query = [("served_by".to_owned(), "true".to_owned())];
            let body = match api.get_raw(&format!("sys/nodes/{node}"), &query) {
                // A new node may not have the token yet, or the policy may omit the old nodes.
                Err(error) if error.status() == Some(StatusCode::FORBIDDEN) => continue,
                outcome => outcome?,
            };
            let response: Value = serde_json::from_slice(&body)?;
            let served_by = response.pointer("/data/served_by").and_then(Value::as_str);
            if let Some(name) = served_by.or_else(|| is_own_report(&body).then_some(node)) {
                self.seen.insert(name.to_owned());
                identified += 1;
            }
        }
        self.is_complete |= identified == self.samples;
        Ok(self.seen.contains(node))
    }
}

/// A successor without a health check since `started_at`, unless `responder` gets none either.
fn find_unchecked_successor<'p>(
    api: &mut CliClient,
    responder: &str,
    pairs: &'p [(String, String)],
    started_at: Instant,
) -> Result<Option<&'p String>, StepError> {
    // Versions up to 0.3.0 do not report the time.
    let mut is_unchecked_for = |node: &str, time: Duration| {
        let report = match api.get(&format!("sys/nodes/{node}")) {
            Err(error) if error.status() == Some(StatusCode::FORBIDDEN) => Value::Null,
            outcome => outcome?.unwrap_or_default(),
        };
        let ms = report
            .pointer("/data/ms_without_health_check")
            .and_then(Value::as_u64);
        Ok::<_, StepError>(ms.is_some_and(|ms| Duration::from_millis(ms) > time))
    };
    if is_unchecked_for(responder, MAX_HEALTH_CHECK_INTERVAL)? {
        return Ok(None);
    }
    for (_, new) in pairs {
        if is_unchecked_for(new, started_at.elapsed())? {
            return Ok(Some(new));
        }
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
