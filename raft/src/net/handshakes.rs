//! Limits unauthenticated connections on the cluster port.
//!
//! In: each connection's source address. Out: a permit, which may be revoked before the handshake
//! completes.
//!
//! Invariants
//! - Every connection gets a permit at once. If none is free, the address (for IPv6, the /64
//!   network) that holds the most permits loses its oldest.
//! - So a peer, whose handshake takes milliseconds, is locked out only by clients that replace all
//!   permits within that time, and clients at one address cannot do that to a peer at another.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap},
    io,
    net::{IpAddr, Ipv6Addr},
    sync::Arc,
};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::net::error::PeerError;

const MAX_IN_FLIGHT_HANDSHAKES: usize = 256;

/// Issues a node's handshake permits.
#[derive(Default)]
pub(crate) struct HandshakeLimiter(Mutex<HandshakeTable>);

#[derive(Default)]
struct HandshakeTable {
    /// By permit ID, which is the order of arrival.
    permits: BTreeMap<u64, (IpAddr, CancellationToken)>,
    last_id: u64,
}

/// Permission for one handshake, released on drop.
pub(crate) struct HandshakePermit {
    limiter: Arc<HandshakeLimiter>,
    id: u64,
    evicted: CancellationToken,
}

impl HandshakeLimiter {
    /// Issues a permit for a connection from `address`, evicting another handshake if necessary.
    pub(crate) fn acquire(self: &Arc<Self>, address: IpAddr) -> HandshakePermit {
        let mut table = self.0.lock();
        if table.permits.len() >= MAX_IN_FLIGHT_HANDSHAKES
            && let Some(oldest) = table.oldest_of_busiest_source()
            && let Some((_, evicted)) = table.permits.remove(&oldest)
        {
            evicted.cancel();
        }
        table.last_id += 1;
        let id = table.last_id;
        let evicted = CancellationToken::new();
        table
            .permits
            .insert(id, (source_prefix(address), evicted.clone()));
        HandshakePermit {
            limiter: Arc::clone(self),
            id,
            evicted,
        }
    }
}

impl HandshakeTable {
    /// The ID of the oldest permit of the address that holds the most.
    fn oldest_of_busiest_source(&self) -> Option<u64> {
        let mut per_source: HashMap<IpAddr, (usize, Reverse<u64>)> = HashMap::new();
        for (id, (address, _)) in &self.permits {
            per_source.entry(*address).or_insert((0, Reverse(*id))).0 += 1;
        }
        per_source
            .into_values()
            .max()
            .map(|(_, Reverse(oldest))| oldest)
    }
}

impl HandshakePermit {
    /// Runs `handshake`, and fails if the permit is evicted first.
    pub(crate) async fn run<T>(
        self,
        handshake: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let result = self.evicted.run_until_cancelled(handshake).await;
        result.unwrap_or_else(|| Err(io::Error::other(PeerError::HandshakeEvicted)))
    }
}

impl Drop for HandshakePermit {
    fn drop(&mut self) {
        self.limiter.0.lock().permits.remove(&self.id);
    }
}

/// The address under which a source is counted. With IPv6, one client may use a whole /64 network.
fn source_prefix(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address @ IpAddr::V4(_) => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NON_MEMBER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));
    const MEMBER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 2));

    fn evicted_positions(permits: &[HandshakePermit]) -> Vec<usize> {
        let permits = permits.iter().enumerate();
        permits
            .filter(|(_, permit)| permit.evicted.is_cancelled())
            .map(|(at, _)| at)
            .collect()
    }

    #[test]
    fn the_address_with_the_most_permits_loses_its_oldest() {
        let handshakes = Arc::<HandshakeLimiter>::default();
        let members: Vec<HandshakePermit> = (0..4).map(|_| handshakes.acquire(MEMBER)).collect();
        let others: Vec<HandshakePermit> = (0..MAX_IN_FLIGHT_HANDSHAKES + 10)
            .map(|_| handshakes.acquire(NON_MEMBER))
            .collect();
        assert!(
            evicted_positions(&members).is_empty(),
            "the member's permits are older, but it holds fewer"
        );
        assert_eq!(evicted_positions(&others), (0..14).collect::<Vec<_>>());
        let late = handshakes.acquire(MEMBER);
        assert_eq!(evicted_positions(&others).len(), 15);
        assert!(!late.evicted.is_cancelled());
        drop((members, others, late));
        assert!(handshakes.0.lock().permits.is_empty());
    }

    #[test]
    fn an_ipv6_network_counts_as_one_address() {
        let handshakes = Arc::<HandshakeLimiter>::default();
        let member = handshakes.acquire(MEMBER);
        let network = (1..=MAX_IN_FLIGHT_HANDSHAKES * 2).map(|host| {
            let host = Ipv6Addr::from_bits((0x2001_0db8 << 96) | host as u128);
            handshakes.acquire(host.into())
        });
        let network: Vec<HandshakePermit> = network.collect();
        assert_eq!(
            evicted_positions(&network).len(),
            MAX_IN_FLIGHT_HANDSHAKES + 1
        );
        assert!(!member.evicted.is_cancelled());
    }

    #[tokio::test]
    async fn a_handshake_fails_when_its_permit_is_evicted() {
        let handshakes = Arc::<HandshakeLimiter>::default();
        let silent = handshakes.acquire(NON_MEMBER);
        let silent = tokio::spawn(silent.run(std::future::pending::<io::Result<()>>()));
        let others: Vec<HandshakePermit> = (0..MAX_IN_FLIGHT_HANDSHAKES)
            .map(|_| handshakes.acquire(NON_MEMBER))
            .collect();
        assert!(silent.await.unwrap().is_err());
        assert!(evicted_positions(&others).is_empty());
        let quick = handshakes.acquire(MEMBER);
        assert!(quick.run(async { Ok(()) }).await.is_ok());
    }
}
