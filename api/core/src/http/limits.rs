//! Limits on requests in flight, and on the bytes of their bodies.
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

use tokio::sync::{Semaphore, SemaphorePermit};

use super::{
    response_metrics::request_metrics,
    slots::{FairSlot, FairSlotPool},
};
use crate::message::error::ApiError;

/// Maximum number of requests in flight in a pool: equal to one listener's limit on connections.
/// The pool of unauthenticated requests with a body is smaller, by [`BRIEF_SLOTS_PER_BODY_SLOT`].
const MAX_REQUESTS: usize = 8192;
/// Memory for the bodies of clients' requests; forwarded requests get as much again. A body costs a
/// few times its size while it is decoded.
const MAX_BODY_MEMORY_BYTES: usize = 256 << 20;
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

/// Limits the number of authenticated requests, and the memory of their bodies.
pub(super) struct RequestPool {
    in_flight: AtomicUsize,
    max_requests: usize,
    /// The remaining memory for bodies, one permit per KiB.
    memory_kib: Semaphore,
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
    /// Allows `max_requests` and `memory` bytes of bodies for clients with a valid token; the same
    /// for other nodes; and `max_requests` unauthenticated requests, few of which may have a body.
    #[must_use]
    pub fn new(max_requests: usize, memory: usize) -> Self {
        let pool = || RequestPool {
            in_flight: AtomicUsize::new(0),
            max_requests,
            memory_kib: Semaphore::new(memory.div_ceil(1024).min(Semaphore::MAX_PERMITS)),
        };
        let bodies = max_requests.div_ceil(BRIEF_SLOTS_PER_BODY_SLOT);
        Self(Arc::new(RequestPools {
            clients: pool(),
            followers: pool(),
            // The names are released values of a metric label. "Strangers" are unauthenticated
            // clients.
            unauthenticated: FairSlotPool::new(max_requests, "strangers"),
            unauthenticated_bodies: FairSlotPool::new(bodies, "strangers_bodies"),
        }))
    }

    /// The default limits for listeners that accept bodies of up to `largest_body` bytes, raised if
    /// necessary so that two of that size fit.
    #[must_use]
    pub fn for_bodies(largest_body: usize) -> Self {
        Self::new(
            MAX_REQUESTS,
            MAX_BODY_MEMORY_BYTES.max(largest_body.saturating_mul(2)),
        )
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
            return Ok(RequestPermit {
                pool: self,
                memory: None,
            });
        }
        self.in_flight.fetch_sub(1, Ordering::Relaxed);
        request_metrics().refused_requests.increment(1);
        Err(ApiError::Overloaded(
            "too many requests are in flight; try again",
        ))
    }
}

/// Holds a request's share of a pool, and the memory of its body; see [`RequestPool::try_acquire`].
pub(super) struct RequestPermit<'p> {
    pool: &'p RequestPool,
    memory: Option<SemaphorePermit<'p>>,
}

impl RequestPermit<'_> {
    /// Reserves `kib` more KiB until the permit is dropped.
    pub(super) fn reserve_memory(&mut self, kib: usize) -> Result<(), ApiError> {
        // Skips the semaphore when there is nothing to reserve.
        if kib == 0 {
            return Ok(());
        }
        let kib = u32::try_from(kib).unwrap_or(u32::MAX);
        let permit = self.pool.memory_kib.try_acquire_many(kib).map_err(|_| {
            request_metrics().refused_bodies.increment(1);
            ApiError::Overloaded("too many large requests at once; try again")
        })?;
        match &mut self.memory {
            Some(held) => held.merge(permit),
            none => *none = Some(permit),
        }
        Ok(())
    }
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
        for (largest, want) in [(0, 256 << 10), (32 << 20, 256 << 10), (1 << 30, 2 << 20)] {
            let limits = RequestLimits::for_bodies(largest);
            for from_follower in [false, true] {
                let memory = &limits.pool(from_follower).memory_kib;
                assert_eq!(memory.available_permits(), want, "{largest}");
            }
        }
    }
}
