//! Routes the [calls](member_call) of other members.

use std::sync::Arc;

use futures_util::FutureExt as _;

use crate::{
    net::member_call::{self, CallError, Handler},
    replication::{status, takeover},
    restore::key_proof,
    rotation::{discard, key_report},
    shared::Shared,
};

/// The handler for the cluster port.
pub(crate) fn handler(shared: Arc<Shared>) -> Handler {
    Arc::new(move |name, body| {
        let shared = Arc::clone(&shared);
        async move { route(&shared, &name, &body).await }.boxed()
    })
}

async fn route(shared: &Arc<Shared>, name: &str, body: &[u8]) -> Result<Vec<u8>, CallError> {
    let running = shared.running();
    let running = running.ok_or_else(|| CallError::Failed("it is sealed".to_owned()))?;
    match name {
        key_report::CALL => {
            member_call::json(body, |query| key_report::local(&running.reporter, query)).await
        }
        key_proof::CALL => {
            member_call::json(body, |request| {
                key_proof::respond(&running.restores.prover, request)
            })
            .await
        }
        discard::CALL => {
            member_call::json(body, |key| discard::local(&running.raft, &shared.hsm, key)).await
        }
        status::CALL => member_call::json(body, |()| status::local(&running.replication)).await,
        takeover::CALL => {
            member_call::json(body, |epoch| {
                takeover::step_aside(&running.replication, epoch)
            })
            .await
        }
        _ => Err(CallError::Unsupported),
    }
}
