//! Limits unauthenticated connections on the cluster port.
//!
//! In: where each comes from. Out: a place, which it may lose before it is done.
//!
//! Invariants
//! - Every connection gets a place at once. If none is free, the address that holds most of them loses its oldest.
//! - So a peer, whose handshake takes milliseconds, is kept out only by clients that take all places anew in that time, and
//!   clients at one address cannot do that to a peer at another.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap},
    io,
    net::{IpAddr, Ipv6Addr},
    sync::{Arc, Mutex},
};

use tokio_util::sync::CancellationToken;

use crate::{net::error::PeerError, process::lock};

/// Handshakes in flight.
const MOST: usize = 256;

/// The places of a node.
#[derive(Default)]
pub(crate) struct Handshakes(Mutex<Taken>);

#[derive(Default)]
struct Taken {
    /// In the order in which they came.
    places: BTreeMap<u64, (IpAddr, CancellationToken)>,
    last: u64,
}

/// A place; free when dropped.
pub(crate) struct Place {
    handshakes: Arc<Handshakes>,
    number: u64,
    lost: CancellationToken,
}

impl Handshakes {
    /// A place for a connection from `address`.
    pub(crate) fn enter(self: &Arc<Self>, address: IpAddr) -> Place {
        let mut taken = lock(&self.0);
        if taken.places.len() >= MOST
            && let Some(oldest) = taken.oldest_of_most()
            && let Some((_, lost)) = taken.places.remove(&oldest)
        {
            lost.cancel();
        }
        taken.last += 1;
        let (number, lost) = (taken.last, CancellationToken::new());
        taken.places.insert(number, (site(address), lost.clone()));
        Place {
            handshakes: Arc::clone(self),
            number,
            lost,
        }
    }
}

impl Taken {
    /// The oldest place of the address that holds most.
    fn oldest_of_most(&self) -> Option<u64> {
        let mut held: HashMap<IpAddr, (usize, Reverse<u64>)> = HashMap::new();
        for (number, (address, _)) in &self.places {
            held.entry(*address).or_insert((0, Reverse(*number))).0 += 1;
        }
        held.into_values().max().map(|(_, Reverse(oldest))| oldest)
    }
}

impl Place {
    /// What comes of `handshake`, unless others need the place.
    pub(crate) async fn hold<T>(
        self,
        handshake: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let done = self.lost.run_until_cancelled(handshake).await;
        done.unwrap_or_else(|| Err(io::Error::other(PeerError::Displaced)))
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        lock(&self.handshakes.0).places.remove(&self.number);
    }
}

/// What one owner of addresses is counted by: with IPv6 a whole network of 2^64 belongs to one.
fn site(address: IpAddr) -> IpAddr {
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

    fn lost(places: &[Place]) -> Vec<usize> {
        let places = places.iter().enumerate();
        places
            .filter(|(_, place)| place.lost.is_cancelled())
            .map(|(at, _)| at)
            .collect()
    }

    #[test]
    fn who_holds_most_places_loses_the_oldest() {
        let handshakes = Arc::<Handshakes>::default();
        let members: Vec<Place> = (0..4).map(|_| handshakes.enter(MEMBER)).collect();
        let others: Vec<Place> = (0..MOST + 10)
            .map(|_| handshakes.enter(NON_MEMBER))
            .collect();
        assert!(lost(&members).is_empty(), "older, and fewer");
        assert_eq!(lost(&others), (0..14).collect::<Vec<_>>());
        let late = handshakes.enter(MEMBER);
        assert_eq!(lost(&others).len(), 15);
        assert!(!late.lost.is_cancelled());
        drop((members, others, late));
        assert!(lock(&handshakes.0).places.is_empty());
    }

    #[test]
    fn a_network_of_many_addresses_is_one() {
        let handshakes = Arc::<Handshakes>::default();
        let member = handshakes.enter(MEMBER);
        let network = (1..=MOST * 2).map(|host| {
            let host = Ipv6Addr::from_bits((0x2001_0db8 << 96) | host as u128);
            handshakes.enter(host.into())
        });
        let network: Vec<Place> = network.collect();
        assert_eq!(lost(&network).len(), MOST + 1);
        assert!(!member.lost.is_cancelled());
    }

    #[tokio::test]
    async fn a_handshake_ends_with_its_place() {
        let handshakes = Arc::<Handshakes>::default();
        let silent = handshakes.enter(NON_MEMBER);
        let silent = tokio::spawn(silent.hold(std::future::pending::<io::Result<()>>()));
        let others: Vec<Place> = (0..MOST).map(|_| handshakes.enter(NON_MEMBER)).collect();
        assert!(silent.await.unwrap().is_err());
        assert!(lost(&others).is_empty());
        let quick = handshakes.enter(MEMBER);
        assert!(quick.hold(async { Ok(()) }).await.is_ok());
    }
}
