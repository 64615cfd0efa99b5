//! Opens the snapshot's audit devices before a restore, because a node on which none works refuses
//! every request, including the one that would repair it.

use std::time::{Duration, Instant};

use strongroom_core::{audit::AuditTable, ports::SnapshotError};

use super::state::RestoreContext;
use crate::{
    cluster::snapshot_error::bad_snapshot, handles::HostHandle, net::member_call::MemberCall,
};

pub(crate) const CALL: MemberCall<AuditTable, Vec<String>> = MemberCall::new("restore-audit");
/// Longer than the time that a node gives a device to open.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// One message for each device of `table` that this node cannot open.
pub(crate) async fn local_failures(host: &HostHandle, table: AuditTable) -> Vec<String> {
    let config = host.audit.borrow().clone();
    config.unusable_devices(&table).await
}

/// Rejects the restore if a member cannot open a device. With `force`, that is only a warning while
/// the member can open another.
pub(super) async fn check_in_cluster(
    context: &RestoreContext,
    table: &AuditTable,
    force: bool,
) -> Result<Vec<String>, SnapshotError> {
    if table.devices.is_empty() {
        return Ok(Vec::new());
    }
    let cluster = &context.cluster;
    let deadline = Instant::now() + CALL_TIMEOUT;
    let members = cluster.raft.status().members;
    let local = || local_failures(&context.prover.host, table.clone());
    let responses = cluster.ask_members(members, &CALL, table, deadline, local);

    let mut warnings = Vec::new();
    for (member, failures) in responses.await {
        let node = member.info.name;
        match failures {
            Ok(failures) if failures.is_empty() => {}
            Ok(failures) if force && failures.len() < table.devices.len() => {
                warnings.push(describe(&node, &failures));
            }
            Ok(failures) => {
                return Err(bad_snapshot(format!(
                    "{}; nothing was changed. Repair the destination, or add -keep=audit to keep \
                     the current devices",
                    describe(&node, &failures)
                )));
            }
            Err(error) => warnings.push(format!(
                "the snapshot's audit devices were not tested on node {node}: {error}"
            )),
        }
    }
    Ok(warnings)
}

/// An empty node has no devices to keep, so it rejects the restore only if it could serve no
/// request afterwards, and never with `force`.
pub(crate) async fn check_on_uninitialized_node(
    host: &HostHandle,
    table: AuditTable,
    force: bool,
) -> Result<Option<String>, SnapshotError> {
    let device_count = table.devices.len() + host.audit.borrow().devices().len();
    let failures = local_failures(host, table).await;
    if failures.is_empty() {
        return Ok(None);
    }
    let message = describe(&host.config.storage.node_id, &failures);
    if force || failures.len() < device_count {
        return Ok(Some(message));
    }
    Err(bad_snapshot(format!(
        "{message}; nothing was changed. Repair the destination, or give this node an audit stanza"
    )))
}

fn describe(node: &str, failures: &[String]) -> String {
    format!(
        "audit devices of the snapshot do not work on node {node}: {}",
        failures.join("; ")
    )
}
