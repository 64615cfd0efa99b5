//! A bounded number of slots for unauthenticated clients, shared fairly between their addresses.
//!
//! When all are taken, the address that holds the most gives up its oldest. So no address keeps others out, and there is no
//! number for each address that would be too small where a load balancer makes thousands of clients look like one: a new request or
//! connection finds a place, and a quick one, as those of honest clients are, is done before it is taken away.
//!
//! Invariants
//! - No more than `most` places are held at any time; nothing waits here.
//! - A place that is [kept](Place::keep) is not taken away any more.
//! - Addresses of IPv6 count by their first 64 bits: a single customer has all of the rest.

use std::{
    collections::{BTreeMap, HashMap},
    future::Future,
    net::IpAddr,
    pin::pin,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    task::Poll,
    time::{Duration, Instant},
};

use metrics::{Counter, counter};
use tokio::sync::Notify;

use crate::message::client::source;

/// Who takes the places away from others is logged, this often at most.
const TELL_EVERY: Duration = Duration::from_secs(60);

/// See the head of this file. Clones share the places.
#[derive(Clone)]
pub struct Places(Arc<Shared>);

struct Shared {
    /// What the places are for, in the log and in `strongroom_refused_total`.
    what: &'static str,
    most: usize,
    taken_away: Counter,
    held: Mutex<Held>,
}

#[derive(Default)]
struct Held {
    count: usize,
    /// Of the next place: the oldest has the smallest.
    next: u64,
    /// What may be taken away.
    by_source: HashMap<IpAddr, BTreeMap<u64, Arc<Notify>>>,
    /// How many are [kept for](Place::keep_for) each purpose.
    by_purpose: HashMap<String, usize>,
    told: Option<Instant>,
}

/// A place; given back when dropped.
pub struct Place {
    places: Places,
    source: IpAddr,
    number: u64,
    lost: Arc<Notify>,
    kept: AtomicBool,
    purpose: OnceLock<String>,
}

/// The place was needed for others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("evicted to admit another unauthenticated client")]
pub struct Lost;

impl Places {
    /// `most` places for `what`, a word for the log and for metrics.
    #[must_use]
    pub fn new(most: usize, what: &'static str) -> Self {
        Self(Arc::new(Shared {
            what,
            most,
            taken_away: counter!("strongroom.refused_total", "why" => what),
            held: Mutex::default(),
        }))
    }

    /// A place for a client at `address`; `None` if all are kept.
    #[must_use]
    pub fn enter(&self, address: IpAddr) -> Option<Place> {
        let source = source(address);
        let lost = Arc::new(Notify::new());
        let mut held = self.lock();
        if held.count >= self.0.most {
            self.0.taken_away.increment(1);
            self.take_away(&mut held)?;
        }
        let number = held.next;
        held.next += 1;
        held.count += 1;
        let of_source = held.by_source.entry(source).or_default();
        of_source.insert(number, Arc::clone(&lost));
        drop(held);
        Some(Place {
            places: self.clone(),
            source,
            number,
            lost,
            kept: AtomicBool::new(false),
            purpose: OnceLock::new(),
        })
    }

    /// Frees the oldest place of whoever holds the most.
    fn take_away(&self, held: &mut Held) -> Option<()> {
        let most = held.by_source.iter().max_by_key(|(_, own)| own.len());
        let (source, own) = most.map(|(source, own)| (*source, own.len()))?;
        let oldest = *held.by_source.get(&source)?.first_key_value()?.0;
        held.remove(source, oldest)?.notify_one();
        let now = Instant::now();
        if held.told.is_none_or(|told| now - told > TELL_EVERY) {
            held.told = Some(now);
            tracing::warn!(
                address = %source, held = own, of = self.0.most, what = self.0.what,
                "the limit for clients without a valid token is reached; evicting the oldest entry of the address that has the most"
            );
        }
        Some(())
    }

    fn lock(&self) -> MutexGuard<'_, Held> {
        self.0.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Held {
    /// Takes a place that may be taken away off the books.
    fn remove(&mut self, source: IpAddr, number: u64) -> Option<Arc<Notify>> {
        let own = self.by_source.get_mut(&source)?;
        let place = own.remove(&number)?;
        if own.is_empty() {
            self.by_source.remove(&source);
        }
        self.count -= 1;
        Some(place)
    }
}

impl Place {
    /// What `work` gives, unless the place is needed for others before.
    ///
    /// # Errors
    /// [`Lost`]; the work is dropped then.
    pub async fn hold<F: Future>(&self, work: F) -> Result<F::Output, Lost> {
        let (mut work, mut lost) = (pin!(work), pin!(self.lost.notified()));
        std::future::poll_fn(|context| {
            if let Poll::Ready(output) = work.as_mut().poll(context) {
                return Poll::Ready(Ok(output));
            }
            if self.kept.load(Ordering::Relaxed) {
                return Poll::Pending;
            }
            lost.as_mut().poll(context).map(|()| Err(Lost))
        })
        .await
    }

    /// From now on the place cannot be taken away. Costs next to nothing when repeated.
    ///
    /// # Errors
    /// It was, just before.
    pub fn keep(&self) -> Result<(), Lost> {
        if self.kept.load(Ordering::Relaxed) {
            return Ok(());
        }
        let mut held = self.places.lock();
        // Two at the same time: the second finds it done.
        if self.kept.load(Ordering::Relaxed) {
            return Ok(());
        }
        held.remove(self.source, self.number).ok_or(Lost)?;
        held.count += 1;
        self.kept.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// The same, if `purpose` has fewer places than are left: one that hangs gets half of them, the next a quarter, and so on.
    pub(crate) fn keep_for(&self, purpose: &str) -> Result<(), Lost> {
        let mut held = self.places.lock();
        let left = self
            .places
            .0
            .most
            .saturating_sub(held.by_purpose.values().sum());
        if held.by_purpose.get(purpose).is_some_and(|own| *own >= left) {
            self.places.0.taken_away.increment(1);
            return Err(Lost);
        }
        if self.purpose.set(purpose.to_owned()).is_ok() {
            *held.by_purpose.entry(purpose.to_owned()).or_default() += 1;
        }
        drop(held);
        self.keep()
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut held = self.places.lock();
        if let Some(purpose) = self.purpose.take()
            && let Some(own @ 2..) = held.by_purpose.remove(&purpose)
        {
            held.by_purpose.insert(purpose, own - 1);
        }
        if self.kept.load(Ordering::Relaxed) {
            held.count -= 1;
        } else {
            // Not there any more: it was taken away.
            held.remove(self.source, self.number);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn address(last: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, last])
    }

    fn is_lost(place: &Place) -> bool {
        use futures_util::FutureExt as _;
        place.hold(std::future::pending::<()>()).now_or_never() == Some(Err(Lost))
    }

    #[test]
    fn one_who_takes_everything_makes_room_for_others() {
        let places = Places::new(4, "tests");
        let greedy: Vec<_> = (0..4).map(|_| places.enter(address(1)).unwrap()).collect();
        let other = places.enter(address(2)).unwrap();
        assert_eq!(
            greedy.iter().map(is_lost).collect::<Vec<_>>(),
            [true, false, false, false]
        );
        // Its own newcomers replace its own oldest.
        let newest = places.enter(address(1)).unwrap();
        assert!(!is_lost(&other) && !is_lost(&newest));
        drop(greedy);
        assert_eq!(places.lock().count, 2);
    }

    #[test]
    fn a_kept_place_stays() {
        let places = Places::new(2, "tests");
        let [first, second] = [1, 2].map(|last| places.enter(address(last)).unwrap());
        assert_eq!((first.keep(), first.keep()), (Ok(()), Ok(())));
        let third = places.enter(address(3)).unwrap();
        assert_eq!(second.keep(), Err(Lost));
        assert_eq!(third.keep(), Ok(()));
        assert!(places.enter(address(4)).is_none(), "all are kept");
        drop((first, second));
        assert!(places.enter(address(4)).is_some());
    }

    #[test]
    fn ipv6_counts_by_network() {
        for (one, other, same) in [
            ("10.0.0.1", "10.0.0.2", false),
            ("::ffff:10.0.0.1", "10.0.0.1", true),
            ("2001:db8::1", "2001:db8::ffff:1:2:3", true),
            ("2001:db8::1", "2001:db8:0:1::1", false),
        ] {
            let [a, b] = [one, other].map(|text| source(text.parse().unwrap()));
            assert_eq!(a == b, same, "{one} {other}");
        }
    }

    proptest! {
        /// However they come, go and are kept: the books are right, and nobody holds much more than the others.
        #[test]
        fn the_books_are_right(steps in prop::collection::vec((0_u8..4, 0_u8..5), 0..200)) {
            let places = Places::new(8, "tests");
            let mut held: Vec<Place> = Vec::new();
            for (step, who) in steps {
                match step {
                    0 | 1 => held.extend(places.enter(address(who))),
                    2 if !held.is_empty() => drop(held.remove(usize::from(who) % held.len())),
                    _ => if let Some(place) = held.last() { let _ = place.keep(); }
                }
                held.retain(|place| !is_lost(place));
                let books = places.lock();
                prop_assert_eq!(books.count, held.len());
                prop_assert!(books.count <= 8);
            }
            held.clear();
            prop_assert_eq!(places.lock().count, 0);
        }
    }

    #[test]
    fn no_purpose_keeps_all_places() {
        let places = Places::new(256, "test");
        let flood = |purpose| -> Vec<_> {
            let entered = (0..270).filter_map(|_| places.enter(IpAddr::from([10, 0, 0, 1])));
            entered
                .filter(|place| place.keep_for(purpose).is_ok())
                .collect()
        };
        let kept = ["a", "b", "c"].map(flood);
        assert_eq!(kept.map(|kept| kept.len()), [128, 64, 32]);
        assert!(places.lock().by_purpose.is_empty());
    }
}
