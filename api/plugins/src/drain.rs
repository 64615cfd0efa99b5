//! Lets requests to plugins finish before a leadership transfer.
//!
//! A plugin's request is not a transaction, and cannot be repeated on the next leader. So the leader
//! first stops admitting such requests, which then wait like any request without a leader.

use std::{sync::Arc, time::Duration};

use strongroom_kit::Failure;
use tokio::sync::watch;

/// The longest wait for requests in flight. Requests that are not admitted wait three times as long
/// for the next leader.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
struct Counts {
    requests: usize,
    drains: usize,
}

#[derive(Clone, Default)]
pub(crate) struct RequestGate(Arc<watch::Sender<Counts>>);

/// Counts a request as in flight until it is dropped.
pub struct RequestTicket(RequestGate);

/// Keeps new requests from plugins until it is dropped.
pub struct DrainGuard(RequestGate);

impl RequestGate {
    pub(crate) fn admit(&self) -> Result<RequestTicket, Failure> {
        let mut is_admitted = false;
        self.0.send_if_modified(|counts| {
            is_admitted = counts.drains == 0;
            counts.requests += usize::from(is_admitted);
            false
        });
        let ticket = is_admitted.then(|| RequestTicket(self.clone()));
        ticket.ok_or(Failure::NotLeader)
    }

    pub(crate) async fn drain(&self) -> DrainGuard {
        self.0.send_modify(|counts| counts.drains += 1);
        let guard = DrainGuard(self.clone());
        if !self.wait_until_idle(DRAIN_TIMEOUT).await {
            tracing::warn!("requests to plugins are still in flight, and may fail");
        }
        guard
    }

    /// Returns whether all requests have finished within `limit`.
    pub(crate) async fn wait_until_idle(&self, limit: Duration) -> bool {
        let mut counts = self.0.subscribe();
        let idle = counts.wait_for(|counts| counts.requests == 0);
        tokio::time::timeout(limit, idle).await.is_ok()
    }
}

impl Drop for RequestTicket {
    fn drop(&mut self) {
        self.0.0.send_if_modified(|counts| {
            counts.requests -= 1;
            counts.requests == 0
        });
    }
}

impl Drop for DrainGuard {
    fn drop(&mut self) {
        self.0.0.send_modify(|counts| counts.drains -= 1);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_drain_waits_for_admitted_requests_and_admits_no_others() {
        let gate = RequestGate::default();
        let ticket = gate.admit().unwrap();
        let mut drain = Box::pin(gate.drain());
        assert!(drain.as_mut().now_or_never().is_none());
        assert_eq!(gate.admit().err(), Some(Failure::NotLeader));
        drop(ticket);
        let guard = drain.now_or_never().unwrap();
        assert!(gate.admit().is_err());
        drop(guard);
        assert!(gate.admit().is_ok());
    }
}
