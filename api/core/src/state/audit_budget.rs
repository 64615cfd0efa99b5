//! Limits how many requests without a valid token a node audits. Any client can send those, and a
//! node whose audit devices have filled their disk rejects every request.
//!
//! Each client address (for IPv6, each /64 network) has a budget of its own, so that one address
//! cannot use up the node's budget and so keep the requests of others from being audited.

use std::{collections::HashMap, net::IpAddr, time::Duration};

use metrics::{counter, describe_counter};
use parking_lot::Mutex;
use strongroom_kit::time::UnixMillis;

use crate::message::client::client_network;

const SUPPRESSED_METRIC: &str = "strongroom.audit_suppressed_total";

/// A token bucket: `burst` requests at once, and one more every `interval`.
struct AuditRateLimit {
    burst: u32,
    interval: Duration,
}

const PER_ADDRESS: AuditRateLimit = AuditRateLimit {
    burst: 300,
    interval: Duration::from_secs(5),
};
const PER_NODE: AuditRateLimit = AuditRateLimit {
    burst: 1_200,
    interval: Duration::from_secs(1),
};

impl AuditRateLimit {
    /// Spends one request of a budget, which is represented by the time at which it is full again.
    /// Returns the new time, or `None` if the budget is exhausted.
    fn spend(&self, full_at: UnixMillis, now: UnixMillis) -> Option<UnixMillis> {
        let max_full_at = now + self.burst * self.interval;
        // `full_at` exceeds this bound only if the clock was set back.
        let is_valid = full_at <= max_full_at + self.interval;
        let start = if is_valid { full_at.max(now) } else { now };
        let new_full_at = start + self.interval;
        (new_full_at <= max_full_at).then_some(new_full_at)
    }
}

/// The rate limits on audit records of unauthenticated requests, per client address and per node.
pub(crate) struct AuditBudget(Mutex<AuditBudgetState>);

#[derive(Default)]
struct AuditBudgetState {
    node_full_at: UnixMillis,
    /// Holds only budgets that are not full. The node's rate limit bounds them to a few thousand.
    full_at_by_address: HashMap<IpAddr, UnixMillis>,
    suppressed: u64,
}

impl Default for AuditBudget {
    fn default() -> Self {
        describe_counter!(
            SUPPRESSED_METRIC,
            "Unauthenticated requests that were not audited because of the rate limit on their records"
        );
        Self(Mutex::default())
    }
}

impl AuditBudget {
    /// Returns `None` if a request from `address` must not be audited. Otherwise returns the number
    /// of requests suppressed since the last audited one.
    pub(crate) fn try_acquire(&self, address: IpAddr, now: UnixMillis) -> Option<u64> {
        let address = client_network(address);
        let mut state = self.0.lock();
        let address_full_at = state
            .full_at_by_address
            .get(&address)
            .copied()
            .unwrap_or_default();

        let updated = PER_ADDRESS
            .spend(address_full_at, now)
            .zip(PER_NODE.spend(state.node_full_at, now));
        let Some((address_full_at, node_full_at)) = updated else {
            state.suppressed += 1;
            counter!(SUPPRESSED_METRIC).increment(1);
            return None;
        };

        state.full_at_by_address.retain(|_, full_at| *full_at > now);
        state.full_at_by_address.insert(address, address_full_at);
        state.node_full_at = node_full_at;
        Some(std::mem::take(&mut state.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: UnixMillis = UnixMillis(1 << 40);

    fn audited(budget: &AuditBudget, host: u8, now: UnixMillis) -> u64 {
        let granted = (0..2000).filter_map(|_| budget.try_acquire([10, 0, 0, host].into(), now));
        granted.count() as u64
    }

    #[test]
    fn each_address_and_the_whole_node_have_their_own_limit() {
        let budget = AuditBudget::default();
        let counts = [1, 2, 3, 4, 5].map(|host| audited(&budget, host, NOW));
        assert_eq!(counts, [300, 300, 300, 300, 0]);
        assert_eq!(
            budget.try_acquire([10, 0, 0, 6].into(), NOW + Duration::from_secs(1)),
            Some(1700 + 2000)
        );
        assert_eq!(audited(&budget, 1, NOW + Duration::from_secs(60)), 12);
    }

    #[test]
    fn a_clock_that_is_set_back_does_not_stop_auditing() {
        let budget = AuditBudget::default();
        assert_eq!(audited(&budget, 1, NOW), 300);
        assert_eq!(audited(&budget, 1, NOW - Duration::from_secs(86_400)), 300);
    }
}
