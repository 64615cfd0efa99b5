//! Bounds how many requests without a valid token a node audits. Anybody can send those, and a full audit device stops the node.
//!
//! Each client address has a budget of its own, so that one address cannot hide the others.

use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{Mutex, PoisonError},
};

use metrics::{counter, describe_counter};

use crate::message::client::source;

const SUPPRESSED: &str = "strongroom.audit_suppressed_total";

/// A burst of requests, and the time after which one more is allowed.
struct Rate {
    burst: u64,
    interval_ms: u64,
}

const PER_ADDRESS: Rate = Rate {
    burst: 300,
    interval_ms: 5_000,
};
const PER_NODE: Rate = Rate {
    burst: 1_200,
    interval_ms: 1_000,
};

impl Rate {
    /// A budget is the time at which it is full again. Returns that time after one more request; `None` if the budget is exhausted.
    fn spend(&self, full_at_ms: u64, now_ms: u64) -> Option<u64> {
        let empty = now_ms.saturating_add(self.burst * self.interval_ms);
        // Later than that only if the clock was set back.
        let is_valid = full_at_ms <= empty.saturating_add(self.interval_ms);
        let from = if is_valid {
            full_at_ms.max(now_ms)
        } else {
            now_ms
        };
        Some(from.saturating_add(self.interval_ms)).filter(|full_at| *full_at <= empty)
    }
}

/// See the module's description.
pub(crate) struct AuditBudget(Mutex<Spent>);

#[derive(Default)]
struct Spent {
    node: u64,
    /// Only budgets that are not full, which the node's rate keeps to a few thousand.
    addresses: HashMap<IpAddr, u64>,
    suppressed: u64,
}

impl Default for AuditBudget {
    fn default() -> Self {
        describe_counter!(
            SUPPRESSED,
            "Unauthenticated requests that were not audited because of the rate limit on their records"
        );
        Self(Mutex::default())
    }
}

impl AuditBudget {
    /// `None` if a request from `address` is not to be audited; otherwise how many were not since the last one that was.
    pub(crate) fn take(&self, address: IpAddr, now_ms: u64) -> Option<u64> {
        let address = source(address);
        let mut spent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let own = spent.addresses.get(&address).copied().unwrap_or_default();
        let both = PER_ADDRESS
            .spend(own, now_ms)
            .zip(PER_NODE.spend(spent.node, now_ms));
        let Some((own, node)) = both else {
            spent.suppressed += 1;
            counter!(SUPPRESSED).increment(1);
            return None;
        };
        spent.addresses.retain(|_, full_at| *full_at > now_ms);
        spent.addresses.insert(address, own);
        spent.node = node;
        Some(std::mem::take(&mut spent.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1 << 40;

    fn audited(budget: &AuditBudget, host: u8, now_ms: u64) -> u64 {
        let takes = (0..2000).filter_map(|_| budget.take([10, 0, 0, host].into(), now_ms));
        takes.count() as u64
    }

    #[test]
    fn one_address_leaves_room_for_others_and_all_share_a_bound() {
        let budget = AuditBudget::default();
        let counts = [1, 2, 3, 4, 5].map(|host| audited(&budget, host, NOW_MS));
        assert_eq!(counts, [300, 300, 300, 300, 0]);
        assert_eq!(
            budget.take([10, 0, 0, 6].into(), NOW_MS + 1000),
            Some(1700 + 2000)
        );
        assert_eq!(audited(&budget, 1, NOW_MS + 60_000), 12);
    }

    #[test]
    fn a_clock_that_is_set_back_does_not_stop_auditing() {
        let budget = AuditBudget::default();
        assert_eq!(audited(&budget, 1, NOW_MS), 300);
        assert_eq!(audited(&budget, 1, NOW_MS - 86_400_000), 300);
    }
}
