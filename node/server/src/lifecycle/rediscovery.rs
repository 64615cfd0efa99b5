//! While a member has no leader, looks for the other members at its `retry_join` targets, and
//! reports which voters it waits for.
//!
//! Invariant: a target's response is only a hint. Raft uses an address only if the member's
//! certificate is presented there.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use serde::Deserialize;
use strongroom_base::errors::format_chain;
use strongroom_kit::backoff::Backoff;
use strongroom_raft::{DialError, Raft, next_tick};

use super::joining::configured_targets;
use crate::{
    cluster::join::{self, JoinTarget},
    process::jittered,
    shared::SharedNodeState,
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// `auto_join` calls a cloud's API, which limits the rate of requests.
const MAX_SEARCH_INTERVAL: Duration = Duration::from_secs(5);
/// A target names itself and its leader.
const MAX_HINTS_PER_TARGET: usize = 2;

#[derive(Deserialize)]
struct AddressHints {
    nodes: Vec<AddressHint>,
}

#[derive(Deserialize)]
struct AddressHint {
    raft_id: u64,
    /// Empty if the target redacts addresses.
    address: String,
    port: u16,
}

/// Runs while the node is unsealed.
pub(super) async fn run(shared: &SharedNodeState, raft: &Raft) -> ! {
    loop {
        shared.leaderless_warning.store(None);
        next_tick(CHECK_INTERVAL).await;
        let mut backoff = Backoff::new(CHECK_INTERVAL, MAX_SEARCH_INTERVAL);
        let mut search_error = None;
        while !raft.has_confirmed_leader() {
            let warning = describe_wait(raft, search_error.as_ref()).await;
            if shared.leaderless_warning.load().as_deref() != Some(&warning) {
                tracing::info!("{warning}");
                shared.leaderless_warning.store(Some(Arc::new(warning)));
            }
            search_error = search(shared, raft).await.err();
            tokio::time::sleep(jittered(backoff.next_delay())).await;
        }
    }
}

async fn describe_wait(raft: &Raft, search_error: Option<&DialError>) -> String {
    let mut voters = raft.status().members;
    voters.retain(|member| member.voter);
    voters.sort_by(|a, b| a.info.name.cmp(&b.info.name));
    let reports = raft.query_members(&voters).await;
    let missing = voters
        .iter()
        .zip(reports)
        .filter(|(_, report)| report.is_none());
    let missing: Vec<_> = missing.map(|(voter, _)| voter.info.name.as_str()).collect();

    let mut parts = vec!["this node has no leader".to_owned()];
    if !missing.is_empty() {
        parts.push(format!(
            "a quorum is {} of {} voters, and it is waiting for {}",
            voters.len() / 2 + 1,
            voters.len(),
            missing.join(", ")
        ));
    }
    parts.extend(search_error.map(|error| {
        format!(
            "it cannot connect to a node that retry_join has found: {}",
            format_chain(error)
        )
    }));
    parts.join("; ")
}

/// Tries every target, and returns the first error of a node that was named but not authenticated.
async fn search(shared: &SharedNodeState, raft: &Raft) -> Result<(), DialError> {
    let mut targets = Vec::new();
    let stanzas = configured_targets(shared).inspect_err(|error| {
        tracing::warn!("looking for the other members: {}", format_chain(error));
    });
    for stanza in stanzas.unwrap_or_default() {
        match join::resolve_targets(&stanza).await {
            Ok(resolved) => targets.extend(resolved),
            Err(error) => tracing::info!("looking for the other members: {error}"),
        }
    }
    let results = join_all(targets.iter().map(|target| search_at(raft, target))).await;
    results.into_iter().collect()
}

async fn search_at(raft: &Raft, target: &JoinTarget) -> Result<(), DialError> {
    let hints = join::send_join_request(target, "addresses", None::<&()>).await;
    let (Ok(AddressHints { nodes }), Ok(url)) = (hints, target.address.parse::<http::Uri>()) else {
        return Ok(());
    };
    let own_id = raft.status().raft_id;
    for (position, hint) in nodes.iter().take(MAX_HINTS_PER_TARGET).enumerate() {
        let host = match hint.address.as_str() {
            "" => url.host().filter(|_| position == 0),
            host => Some(host),
        };
        if let Some(host) = host
            && hint.raft_id != own_id
        {
            raft.discover(hint.raft_id, &format!("{host}:{}", hint.port))
                .await?;
        }
    }
    Ok(())
}
