//! Compares this node's clock with those of the voters, after the start and after a forward step.
//!
//! While voters are behind, and no majority confirms this node's time, the whole process uses theirs.
//! So a node whose clock is ahead neither rejects valid tokens, nor deletes anything early, nor
//! stores a future time.

use std::{
    mem::discriminant,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use http::{Request, header::DATE};
use jiff::fmt::rfc2822::DateTimeParser;
use parking_lot::Mutex;
use strongroom_base::clock;
use strongroom_kit::time::UnixMillis;
use strongroom_raft::{RaftId, next_tick};

use super::steady_clock::{Comparison, SteadyClock, is_ahead};
use crate::{
    handles::NodeClusterHandle,
    net::member_call::{self, MemberCall, MemberCallError},
};

/// The member call that returns [`clock::system_ms`].
pub(crate) const TIME_CALL: MemberCall<(), u64> = MemberCall::new("time");
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Sets and removes the limit of the process's clock, and informs `steady_clock`. Never returns.
pub(super) async fn check_clock(cluster: &NodeClusterHandle, steady_clock: &Mutex<SteadyClock>) {
    let mut reported = Comparison::Confirmed;
    loop {
        let is_in_doubt = steady_clock
            .lock()
            .is_in_doubt(system_time(), Instant::now());
        let comparison = if is_in_doubt {
            ask_voters(cluster).await
        } else {
            Comparison::Confirmed
        };
        let now = clock::now();
        match comparison {
            Comparison::Confirmed => clock::set_limit(None),
            // A response that was merely slower than an earlier one must not set the time back.
            Comparison::Outvoted(time) | Comparison::Disputed(time)
                if time > now || is_ahead(now, time) =>
            {
                clock::set_limit(Some(time));
            }
            Comparison::Outvoted(_) | Comparison::Disputed(_) | Comparison::Unknown => {}
        }
        steady_clock
            .lock()
            .record(comparison, clock::now(), Instant::now());

        if comparison != Comparison::Unknown && discriminant(&comparison) != discriminant(&reported)
        {
            report(comparison);
            reported = comparison;
        }
        next_tick(CHECK_INTERVAL).await;
    }
}

fn system_time() -> UnixMillis {
    UnixMillis(clock::system_ms())
}

/// Returns as soon as a majority has decided, so that a voter that hangs delays nothing.
async fn ask_voters(cluster: &NodeClusterHandle) -> Comparison {
    let members = cluster.raft.status().members.into_iter();
    let voters = members.filter(|member| member.voter);
    let mut calls: FuturesUnordered<_> = voters
        .map(|voter| time_of(cluster, RaftId(voter.raft_id)))
        .collect();
    let (own, voter_count) = (system_time(), calls.len());
    let (mut times, mut comparison) = (Vec::new(), Comparison::Unknown);
    while matches!(comparison, Comparison::Unknown | Comparison::Disputed(_))
        && let Some(time) = calls.next().await
    {
        times.extend(time);
        comparison = Comparison::of(own, &times, voter_count);
    }
    comparison
}

async fn time_of(cluster: &NodeClusterHandle, member: RaftId) -> Option<UnixMillis> {
    if member == cluster.raft_id {
        return Some(system_time());
    }
    let (forwarder, deadline) = (&cluster.forwarder, Instant::now() + CALL_TIMEOUT);
    match member_call::send(forwarder, member, &TIME_CALL, &(), deadline).await {
        Ok(ms) => Some(UnixMillis(ms)),
        Err(MemberCallError::Failed(_)) => None,
        // Versions up to 0.4.0 lack the call, but date every response. A request for `sys/health`
        // would count as a load balancer's check.
        Err(MemberCallError::Unsupported) => {
            let request = Request::get("/v1/sys/init").body(Bytes::new()).ok()?;
            let response = forwarder.send_to_member(member, request, deadline).await;
            let date = DateTimeParser::new().parse_timestamp(response.ok()?.headers().get(DATE)?);
            date.ok()?.as_millisecond().try_into().ok().map(UnixMillis)
        }
    }
}

fn report(comparison: Comparison) {
    let lead = |time| system_time().saturating_duration_since(time).as_secs();
    match comparison {
        Comparison::Outvoted(time) => tracing::warn!(
            seconds = lead(time),
            "this node's clock is ahead of most voters; using their time until it is corrected"
        ),
        Comparison::Disputed(time) => tracing::warn!(
            seconds = lead(time),
            "this node's clock is ahead of some voters, and no majority confirms it; using the \
             earlier time until one does"
        ),
        Comparison::Confirmed => {
            tracing::info!("this node's clock is no longer ahead of the voters")
        }
        Comparison::Unknown => {}
    }
}
