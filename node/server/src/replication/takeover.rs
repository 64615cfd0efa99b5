//! Makes a former primary stop serving: the promoted cluster reports its epoch over the link that
//! it had as a secondary.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use strongroom_base::clock;
use strongroom_core::ports::replication::DrMode;

use super::{
    dial, position,
    state::Replication,
    state_change::{change, served},
    wire::{Purpose, Stop},
};
use crate::{
    keys::{
        core_parameters::{COMMIT_TIMEOUT, error_text},
        replication::Upstream,
    },
    net::member_call,
};

/// The name of the call between members.
pub(crate) const CALL: &str = "dr-promoted";
const PAUSE: Duration = Duration::from_secs(1);
/// How long the report of a promotion is retried: the former primary's site may be lost
/// permanently.
pub(super) const RETRY_PERIOD_MS: u64 = 90 * 24 * 3600 * 1000;

/// On the promoted cluster's leader; runs until the former primary has responded.
pub(super) async fn announce(dr: Arc<Replication>, upstream: Upstream) {
    let mut last_why = String::new();
    while let Err(why) = Box::pin(attempt(&dr, &upstream)).await {
        if why != last_why {
            tracing::warn!(
                "the former DR primary has not been told of the promotion, and may still serve clients: {why}"
            );
        }
        last_why = why;
        tokio::time::sleep(PAUSE).await;
    }
}

async fn attempt(dr: &Replication, upstream: &Upstream) -> Result<(), String> {
    let state = served(&dr.serving)?.keys.replication();
    let until_ms = state.former.as_ref().map_or(0, |former| former.until_ms);
    let hello = dial::hello(dr, upstream, Purpose::Promoted, state.epoch);
    match dial::dial(upstream, &hello).await {
        Ok(_) => tracing::info!("the former DR primary has stopped serving clients"),
        Err(Stop::Failed(why)) if clock::now_ms() < until_ms => return Err(why),
        Err(stop) => tracing::error!(
            "the former DR primary was not demoted, and may still serve clients: {}",
            stop.why()
        ),
    }
    let forgotten = change(dr, Instant::now() + COMMIT_TIMEOUT, |state, _| {
        drop(
            state
                .former
                .take_if(|former| former.upstream.certificate == upstream.certificate),
        );
        Ok(Vec::new())
    });
    forgotten.await.map_err(error_text)
}

/// On any node of the former primary: has its leader [`step_aside`].
pub(super) async fn report(dr: &Replication, epoch: u64, deadline: Instant) -> Result<(), String> {
    match dr
        .cluster
        .raft
        .role()
        .leader
        .filter(|leader| *leader != dr.cluster.raft_id)
    {
        Some(leader) => member_call::call(&dr.cluster.forwarder, leader, CALL, &epoch, deadline)
            .await
            .map_err(error_text),
        None => step_aside(dr, epoch).await,
    }
}

/// On the former primary's leader: one of its secondaries has been promoted at `epoch`.
pub(crate) async fn step_aside(dr: &Replication, epoch: u64) -> Result<(), String> {
    let mut was_primary = false;
    change(dr, Instant::now() + COMMIT_TIMEOUT, |state, _| {
        if state.authority.is_none() {
            return Ok(Vec::new());
        } else if epoch < state.epoch && !state.is_secondary() {
            return Err(format!(
                "it is a primary at the later epoch {}; demote one of the two",
                state.epoch
            )
            .into());
        }
        state.superseded_by = state.superseded_by.max(epoch);
        was_primary = std::mem::replace(&mut state.mode, DrMode::Secondary) == DrMode::Primary;
        Ok(Vec::from_iter(
            was_primary
                .then(|| position::put_demotion(&dr.cluster.raft))
                .transpose()?,
        ))
    })
    .await
    .map_err(error_text)?;
    if was_primary {
        tracing::error!(
            epoch,
            "a DR secondary was promoted; this cluster has demoted itself and serves no clients"
        );
    }
    Ok(())
}
