//! `sys/check/node`: what only a node itself knows. The leader asks every member with the caller's
//! token.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Capabilities, Data, Failure, Operation};
use strongroom_responses::nodes::DiskVitals;
use tokio::sync::Semaphore;

use crate::{
    audit::AuditDeviceHealth,
    operations::members::nodes::{NodeQueryError, read_from_node},
    ports::{ConditionKind, Conditions, HostFacts},
    sys::SysContext,
};

const TIMEOUT: Duration = Duration::from_secs(4);
/// Ends before [`TIMEOUT`], so that its error can say what holds up the member.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(3500);

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub(super) struct NodeFacts {
    /// The node's time, in milliseconds since the Unix epoch.
    pub(super) time_ms: u64,
    /// The node's settings and files. Null if it cannot report them.
    pub(super) host: Option<HostFacts>,
    /// The node's audit devices. Null unless the token may read `sys/audit`.
    pub(super) audit_devices: Option<Vec<AuditDeviceHealth>>,
    /// The health of the node's data disk.
    pub(super) disk: DiskVitals,
    /// The damage that the node has found in its storage and not repaired yet.
    pub(super) storage_damage: Option<String>,
    /// What keeps the node from serving, or needs an operator's attention. Null if it cannot list
    /// that.
    pub(super) conditions: Option<Conditions>,
}

impl NodeFacts {
    /// The node's own list, or the conditions that follow from the other facts of version 0.4.0.
    pub(super) fn conditions(&self) -> Conditions {
        if let Some(conditions) = &self.conditions {
            return conditions.clone();
        }
        let mut conditions = Conditions::default();
        // Twice the default reserve, because that version does not report its own.
        let min_free_bytes = 2 * (self.disk.size_bytes / 50).clamp(96 << 20, 1 << 30);
        let is_low = self.disk.size_bytes > 0 && self.disk.free_bytes < min_free_bytes;
        conditions.add(ConditionKind::DiskLow, is_low.then_some(""));
        conditions.add_with_details(
            ConditionKind::StorageDamaged,
            "",
            self.storage_damage.clone(),
        );
        if let Some(host) = &self.host {
            conditions.add(
                ConditionKind::StaticSeal,
                host.has_static_seal.then_some(""),
            );
            conditions.add(ConditionKind::Other, &host.warnings);
        }
        conditions
    }
}

pub(super) struct MemberFacts {
    pub(super) name: String,
    pub(super) facts: Result<NodeFacts, NoFacts>,
    /// By how much the member's clock differs at least from this node's.
    pub(super) clock_skew_ms: u64,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum NoFacts {
    #[error("it runs a version before 0.4.0")]
    OlderVersion,
    #[error("it did not respond in time")]
    TimedOut,
    #[error(transparent)]
    Local(#[from] Failure),
    #[error(transparent)]
    Remote(#[from] NodeQueryError),
}

/// Runs `work` on a blocking thread. `gate` limits the threads that a hung file system can hold.
pub(super) async fn access_files<T: Send + 'static>(
    gate: &'static Semaphore,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    let permit = gate.acquire().await;
    let task = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        work()
    });
    task.await
        .map_err(|error| Failure::Internal(error.to_string()))
}

pub(super) async fn read_own(cx: SysContext<'_>, (): ()) -> Result<Data<NodeFacts>, Failure> {
    static GATE: Semaphore = Semaphore::const_new(1);
    let sys = cx.engine;
    sys.node.health().refresh_conditions().await;
    let node = Arc::clone(&sys.node);
    let mut host = access_files(&GATE, move || node.diagnostics().host_facts()).await?;
    let audit = sys.core()?.audit();
    if let Some(host) = &mut host {
        let config = audit.config();
        for (name, is_allowed) in [
            (
                "unsafe_allow_api_audit_creation",
                !config.forbids_api_creation,
            ),
            ("allow_audit_log_prefixing", !config.forbids_prefix),
        ] {
            host.settings.insert(name.to_owned(), is_allowed.into());
        }
    }

    let required = Capabilities::READ.union(Capabilities::SUDO);
    let caller = sys.caller()?;
    let sees_devices =
        caller.has_capabilities(&sys.namespace, "sys/audit", Operation::Read, required);
    Ok(Data(NodeFacts {
        time_ms: sys.node.system_time_ms(),
        host,
        audit_devices: sees_devices.then(|| audit.device_health()),
        disk: sys.node.health().vitals().disk,
        storage_damage: sys.node.health().storage_damage(),
        conditions: sys.node.health().conditions(),
    }))
}

/// Asks all members.
pub(super) async fn collect(cx: SysContext<'_>, deadline: Instant) -> Vec<MemberFacts> {
    let cluster = cx.engine.node.cluster();
    let deadline = deadline.min(Instant::now() + TIMEOUT);
    let mut queries = Vec::new();
    for member in cluster.members().0 {
        queries.push(query_member(cx, member.name, deadline));
    }
    join_all(queries).await
}

async fn query_member(cx: SysContext<'_>, name: String, deadline: Instant) -> MemberFacts {
    let sent_ms = cx.engine.node.system_time_ms();
    let facts = tokio::time::timeout_at(deadline.into(), fetch(cx, &name)).await;
    let facts = facts.unwrap_or(Err(NoFacts::TimedOut));
    let received_ms = cx.engine.node.system_time_ms();
    let clock_skew_ms = facts.as_ref().map_or(0, |facts| {
        clock_skew_ms(sent_ms, facts.time_ms, received_ms)
    });
    MemberFacts {
        name,
        facts,
        clock_skew_ms,
    }
}

fn clock_skew_ms(sent_ms: u64, reported_ms: u64, received_ms: u64) -> u64 {
    let behind_ms = sent_ms.saturating_sub(reported_ms);
    behind_ms.max(reported_ms.saturating_sub(received_ms))
}

async fn fetch(cx: SysContext<'_>, name: &str) -> Result<NodeFacts, NoFacts> {
    if cx.engine.node.health().vitals().name == name {
        return Ok(read_own(cx, ()).await?.0);
    }
    // A stale read is never forwarded, so the response is about that node.
    match read_from_node(cx, name, "check/node", "stale", REQUEST_TIMEOUT).await {
        Ok(data) => Ok(serde_json::from_value(data).map_err(NodeQueryError::from)?),
        Err(NodeQueryError::Status(404)) => Err(NoFacts::OlderVersion),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_response_is_not_clock_skew() {
        let skews = [40, 100, 900, 970].map(|reported| clock_skew_ms(100, reported, 900));
        assert_eq!(skews, [60, 0, 0, 70]);
    }
}
