//! A promotion's requests to its primary. Each uses a new connection, because the stream may be
//! interrupted or behind.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use super::{
    dial,
    operations::Operation,
    wire::{Hello, Point, Purpose, Stop},
};
use crate::keys::replication::ReplicationState;

pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
pub(super) const PAUSE: Duration = Duration::from_millis(100);

/// What the primary's response says about it.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Primary {
    Serving,
    /// Its history ends at this point.
    Demoted(Point),
    /// It does not accept this secondary.
    Refusing(String),
    /// One of its nodes has authenticated itself, but has not executed the request.
    Failing(String),
    /// A sealed node counts too, because its cluster port is closed.
    Unreachable,
}

impl Operation {
    /// Repeats a request until the primary has executed or refused it, for at most `limit`. Only
    /// the response to a probe has a demotion.
    pub(super) async fn ask(
        &self,
        state: &ReplicationState,
        purpose: Purpose,
        position: &Point,
        limit: Duration,
    ) -> Primary {
        let Some(upstream) = &state.upstream else {
            return Primary::Unreachable;
        };
        let hello = Hello {
            position: Some(position.clone()),
            ..dial::hello(&self.dr, upstream, purpose, state.epoch)
        };
        let has_connected = AtomicBool::new(false);
        let mut cause = "it did not respond in time, and may have no leader".to_owned();
        // One failure is not enough: the primary may be restarting.
        let response = Box::pin(async {
            loop {
                match dial::dial_observed(upstream, &hello, &has_connected).await {
                    Ok((_, welcome)) => {
                        return welcome.demotion.map_or(Primary::Serving, Primary::Demoted);
                    }
                    Err(Stop::Refused(why)) => return Primary::Refusing(why),
                    Err(Stop::Failed(why) | Stop::NeedsFullCopy(why)) => cause = why,
                }
                tokio::time::sleep(PAUSE).await;
            }
        });
        let response = tokio::time::timeout(limit, response).await;
        match response {
            Ok(primary) => primary,
            Err(_elapsed) if has_connected.load(Ordering::Relaxed) => Primary::Failing(cause),
            Err(_elapsed) => Primary::Unreachable,
        }
    }
}
