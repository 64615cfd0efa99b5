//! Limits on the number of requests in flight, and the size of their [memory
//! budgets](crate::message::memory).
//!
//! Clients' requests with a valid token, forwarded requests with a valid token, and unauthenticated
//! requests have separate pools, so that none of them can starve the others.
//!
//! Invariants
//! - Nothing waits here: a request over a limit is refused at once, with 503 and `Retry-After`, or
//!   evicts another unauthenticated one, so that no queue grows.
//! - Counting a request that has a valid token takes no lock.

use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use super::{
    response_metrics::request_metrics,
    slots::{FairSlot, FairSlotPool},
};
use crate::message::{
    client::client_network,
    error::ApiError,
    memory::{BODY_COPIES, MemoryBudgets, RequestMemory},
};

/// Maximum number of requests in flight in a pool: equal to one listener's limit on connections.
/// The pool of unauthenticated requests with a body is smaller, by [`BRIEF_SLOTS_PER_BODY_SLOT`].
const MAX_REQUESTS: usize = 8192;
/// The memory for one client's bodies in a program that does not give the node's memory.
const MAX_BODY_MEMORY_BYTES: usize = 256 << 20;
/// Enough to execute several of the largest bodies without a valid token.
const MIN_UNAUTHENTICATED_MEMORY_BYTES: usize = 16 << 20;
/// Ratio of [`SlotLifetime::Brief`] slots to [`SlotLifetime::UntilDone`] slots. A request in the
/// latter may hold a body in memory, and few are needed at a time.
const BRIEF_SLOTS_PER_BODY_SLOT: usize = 32;

/// The request pools that all listeners of a node share. Clones share them too.
#[derive(Clone)]
pub struct RequestLimits(Arc<RequestPools>);

struct RequestPools {
    clients: RequestPool,
    followers: RequestPool,
    unauthenticated: FairSlotPool,
    unauthenticated_bodies: FairSlotPool,
    /// For the requests of `clients` and `followers`, which tokens share fairly.
    memory: Arc<MemoryBudgets>,
    unauthenticated_memory: Arc<MemoryBudgets>,
}

/// How long a request without a valid token needs its slot, which selects the pool.
#[derive(Clone, Copy)]
pub(super) enum SlotLifetime {
    /// For work that holds no body and can be evicted at any time, such as a token lookup or a
    /// rejection.
    Brief,
    /// Until the request is done, including its body.
    UntilDone,
}

/// Limits the number of authenticated requests.
pub(super) struct RequestPool {
    in_flight: AtomicUsize,
    max_requests: usize,
}

impl std::fmt::Debug for RequestLimits {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Limits").finish_non_exhaustive()
    }
}

impl Default for RequestLimits {
    fn default() -> Self {
        Self::new(MAX_REQUESTS, MAX_BODY_MEMORY_BYTES)
    }
}

impl RequestLimits {
    /// Allows `max_requests` for clients with a valid token; the same for other nodes; and as many
    /// unauthenticated requests, few of which may have a body. One token may have `memory` bytes of
    /// bodies, and all together twice as much.
    #[must_use]
    pub fn new(max_requests: usize, memory: usize) -> Self {
        let total = memory.saturating_mul(2);
        Self::with_budgets(max_requests, total, total)
    }

    /// The default limits for a node that may use `node_memory` bytes. Bodies and responses in
    /// transit get an eighth of them, and the copies of executing requests a quarter. Both are raised
    /// if necessary, so that a body of `largest_body` bytes fits. Requests without a valid token
    /// get half as much again.
    #[must_use]
    pub fn for_memory(node_memory: usize, largest_body: usize) -> Self {
        Self::with_budgets(
            MAX_REQUESTS,
            (node_memory / 8).max(largest_body.saturating_mul(2)),
            (node_memory / 4).max(largest_body.saturating_mul(BODY_COPIES + 2)),
        )
    }

    fn with_budgets(max_requests: usize, in_transit_bytes: usize, executing_bytes: usize) -> Self {
        let pool = || RequestPool {
            in_flight: AtomicUsize::new(0),
            max_requests,
        };
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let memory = MemoryBudgets::new(in_transit_bytes, executing_bytes, processors);
        let half = |bytes: usize| (bytes / 2).max(MIN_UNAUTHENTICATED_MEMORY_BYTES);
        let unauthenticated_memory =
            MemoryBudgets::new(half(in_transit_bytes), half(executing_bytes), processors);
        let bodies = max_requests.div_ceil(BRIEF_SLOTS_PER_BODY_SLOT);
        Self(Arc::new(RequestPools {
            clients: pool(),
            followers: pool(),
            // The names are released values of a metric label. "Strangers" are unauthenticated
            // clients.
            unauthenticated: FairSlotPool::new(max_requests, "strangers"),
            unauthenticated_bodies: FairSlotPool::new(bodies, "strangers_bodies"),
            memory: Arc::new(memory),
            unauthenticated_memory: Arc::new(unauthenticated_memory),
        }))
    }

    /// Like [`RequestLimits::for_memory`], for a node with 4 GiB.
    #[must_use]
    pub fn for_bodies(largest_body: usize) -> Self {
        Self::for_memory(16 * MAX_BODY_MEMORY_BYTES, largest_body)
    }

    /// Starts counting the memory of a request with a valid token.
    pub(super) fn request_memory(&self, token: &str) -> RequestMemory {
        self.0.memory.for_request(token)
    }

    /// Starts counting the memory of a request without a valid token.
    pub(super) fn unauthenticated_memory(&self, address: IpAddr) -> RequestMemory {
        self.0
            .unauthenticated_memory
            .for_request(client_network(address))
    }

    /// The pool for requests with a valid token: those of clients, or those that another node
    /// forwards.
    pub(super) fn pool(&self, from_follower: bool) -> &RequestPool {
        if from_follower {
            &self.0.followers
        } else {
            &self.0.clients
        }
    }

    /// Acquires a slot for a request that has not presented a valid token.
    pub(super) fn acquire_unauthenticated(
        &self,
        address: IpAddr,
        lifetime: SlotLifetime,
    ) -> Result<FairSlot, ApiError> {
        let slots = match lifetime {
            SlotLifetime::UntilDone => &self.0.unauthenticated_bodies,
            SlotLifetime::Brief => &self.0.unauthenticated,
        };
        slots.acquire(address).ok_or(TOO_MANY_UNAUTHENTICATED)
    }
}

/// The error for an unauthenticated request that is evicted, or finds no slot.
pub(super) const TOO_MANY_UNAUTHENTICATED: ApiError =
    ApiError::Overloaded("too many requests without a valid token are in flight; try again");

impl RequestPool {
    /// Counts one more request until the permit is dropped.
    pub(super) fn try_acquire(&self) -> Result<RequestPermit<'_>, ApiError> {
        let in_flight = self.in_flight.fetch_add(1, Ordering::Relaxed);
        if in_flight < self.max_requests {
            request_metrics().in_flight.increment(1.0);
            return Ok(RequestPermit { pool: self });
        }
        self.in_flight.fetch_sub(1, Ordering::Relaxed);
        request_metrics().refused_requests.increment(1);
        Err(ApiError::Overloaded(
            "too many requests are in flight; try again",
        ))
    }
}

/// Holds a request's share of a pool; see [`RequestPool::try_acquire`].
pub(super) struct RequestPermit<'p> {
    pool: &'p RequestPool,
}

impl Drop for RequestPermit<'_> {
    fn drop(&mut self) {
        self.pool.in_flight.fetch_sub(1, Ordering::Relaxed);
        request_metrics().in_flight.decrement(1.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permits_are_bounded_and_released() {
        let limits = RequestLimits::new(2, 0);
        let pool = limits.pool(false);
        let (first, second) = (pool.try_acquire(), pool.try_acquire());
        assert!(first.is_ok() && second.is_ok());
        assert!(pool.try_acquire().is_err());
        assert!(
            limits.pool(true).try_acquire().is_ok(),
            "forwarded requests have a separate pool"
        );
        // The refused request is no longer counted.
        drop(first);
        assert!(pool.try_acquire().is_ok());
    }

    #[test]
    fn the_memory_limit_always_fits_the_largest_body() {
        for largest in [1 << 20, 32 << 20, 1 << 30] {
            let limits = RequestLimits::for_memory(128 << 20, largest);
            let memory = limits.request_memory("token");
            assert!(memory.reserve_body(largest).is_ok());
            assert!(memory.reserve_body_copies(largest * BODY_COPIES).is_ok());
        }
    }
}
