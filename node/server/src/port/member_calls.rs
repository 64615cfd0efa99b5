//! Routes the [calls](crate::net::member_call) that other members send over the cluster port to
//! their handlers.
//!
//! `key_proof` checks that this node can decrypt a snapshot; `takeover::supersede` demotes this DR
//! primary because a secondary takes over.

use std::{future::ready, sync::Arc};

use futures_util::FutureExt as _;
use strongroom_base::clock;

use super::seal_evidence;
use crate::{
    backup::{discard, shared_directory},
    final_flush,
    net::member_call::{MemberCallError, MemberCallHandler, ReceivedCall},
    replication::{
        primary::unwrap,
        shared::{fence, takeover},
        status,
    },
    restore::{audit_check, key_proof},
    rotation::{key_report, unreadable_value},
    shared::SharedNodeState,
    tasks::{audit_evidence, audit_relay, plugin_failover, sweep},
};

/// The handler for the cluster port.
pub(crate) fn handler(shared: Arc<SharedNodeState>) -> MemberCallHandler {
    Arc::new(move |name, body| {
        let shared = Arc::clone(&shared);
        async move { route(&shared, &name, &body).await }.boxed()
    })
}

#[rustfmt::skip]
async fn route(
    shared: &Arc<SharedNodeState>,
    name: &str,
    body: &[u8],
) -> Result<Vec<u8>, MemberCallError> {
    let unsealed = shared.unsealed();
    let unsealed = unsealed.ok_or_else(|| MemberCallError::Failed("it is sealed".to_owned()))?;

    let (node, hsm) = (&*unsealed, &shared.hsm);
    let (dr, prover) = (&node.replication, &node.restore_context.prover);
    let chains = &node.key_reporter.chains;

    let mut call = ReceivedCall::new(name, body);
    call.try_on(&audit_relay::CALL,      |record| audit_relay::respond(&node.serving, record)).await;
    call.on    (&audit_evidence::CALL,   |()| audit_evidence::flush(dr)).await;
    call.on    (&key_report::CALL,       |query| key_report::local_report(&node.key_reporter, query)).await;
    call.on    (&key_proof::CALL,        |request| key_proof::respond(prover, request)).await;
    call.on    (&audit_check::CALL,      |table| audit_check::local_failures(&prover.host, table)).await;
    call.try_on(&unreadable_value::CALL, |key| unreadable_value::local_report(&node.raft, hsm, key)).await;
    call.try_on(&seal_evidence::CALL,    |timeout_ms| seal_evidence::respond(hsm, &node.cluster, timeout_ms)).await;
    call.on    (&final_flush::CALL,      |stopping_id| final_flush::respond(node, stopping_id)).await;
    call.try_on(&discard::CALL,          |keys| discard::delete_files(&node.snapshots, chains, keys)).await;
    call.try_on(&shared_directory::CALL, shared_directory::respond).await;
    call.try_on(&unwrap::CALL,           |wrapped| ready(unwrap::respond(dr, &wrapped))).await;
    call.try_on(&status::CALL,           |()| status::local(dr)).await;
    call.on    (&fence::CALL,            |theirs| ready(fence::exchange(dr, theirs))).await;
    call.try_on(&takeover::CALL,         |epoch| takeover::supersede(dr, epoch)).await;
    call.on    (&plugin_failover::CALL,  |()| node.plugins.respond(shared.conditions(), &node.seal_failover)).await;
    call.on    (&sweep::TIME_CALL,       |()| ready(clock::system_ms())).await;
    call.outcome
}
