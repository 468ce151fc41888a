//! How many connections a door takes and how many requests, in all and of each address.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::num::{NonZeroU32, NonZeroUsize};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// What a rate allows in so much time may come at once.
const BURST: Duration = Duration::from_secs(1);

/// Limits on the clients of a door.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientLimits {
    /// Connections at a time. Further ones are closed.
    pub connections: usize,
    /// The same of one address. `None`: nine tenths, so that others still get in.
    pub connections_per_address: Option<NonZeroUsize>,
    /// Requests a second. Beyond that clients are slowed down, and get no error.
    pub rate: Option<NonZeroU32>,
    /// The same of one address.
    pub rate_per_address: Option<NonZeroU32>,
}

impl ClientLimits {
    /// So many connections, and no other limit.
    #[must_use]
    pub fn new(connections: usize) -> Self {
        Self { connections, connections_per_address: None, rate: None, rate_per_address: None }
    }
}

/// Who is let in.
#[derive(Debug)]
pub(crate) struct Admission {
    ledger: Mutex<Ledger>,
    /// Without a rate, requests take no lock.
    has_rate: AtomicBool,
}

/// The place of one connection, which is free again when this is dropped.
#[derive(Debug)]
pub(crate) struct Seat {
    admission: Arc<Admission>,
    address: IpAddr,
}

impl Admission {
    pub(crate) fn new(limits: ClientLimits) -> Arc<Self> {
        let ledger = Ledger { limits, all: Use::default(), by_address: BTreeMap::new() };
        let has_rate = AtomicBool::new(ledger.has_rate());
        Arc::new(Self { ledger: Mutex::new(ledger), has_rate })
    }

    pub(crate) fn admit(self: &Arc<Self>, address: IpAddr) -> Option<Seat> {
        let address = address.to_canonical();
        let is_admitted = self.ledger.lock().admit(address);
        is_admitted.then(|| Seat { admission: Arc::clone(self), address })
    }

    pub(crate) fn connections(&self) -> u64 {
        self.ledger.lock().all.connections as u64
    }
}

#[cfg(feature = "redis")]
impl Admission {
    pub(crate) fn limits(&self) -> ClientLimits {
        self.ledger.lock().limits
    }

    /// Connections that are open stay.
    pub(crate) fn set_limits(&self, limits: ClientLimits) {
        let mut ledger = self.ledger.lock();
        ledger.limits = limits;
        self.has_rate.store(ledger.has_rate(), Relaxed);
    }
}

impl Seat {
    /// Counts requests that were made. Gives until when the next ones have to wait, if they do. Those of a stranger count for its address
    /// alone, or anybody could hold all clients up.
    #[inline]
    #[cfg_attr(not(feature = "redis"), expect(dead_code, reason = "only the Redis door has rates"))]
    pub(crate) fn spend(&self, requests: u64, is_stranger: bool) -> Option<Instant> {
        if !self.admission.has_rate.load(Relaxed) {
            return None;
        }
        self.admission.ledger.lock().spend(self.address, (requests, is_stranger), Instant::now())
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.admission.ledger.lock().leave(self.address);
    }
}

#[derive(Debug)]
struct Ledger {
    limits: ClientLimits,
    all: Use,
    /// With a rate, an address stays without a connection while there is room: to connect anew gains nothing.
    by_address: BTreeMap<IpAddr, Use>,
}

#[derive(Debug, Default)]
struct Use {
    connections: usize,
    /// When the requests so far would be done at the rate.
    paid_at: Option<Instant>,
}

impl Ledger {
    fn has_rate(&self) -> bool {
        self.limits.rate.or(self.limits.rate_per_address).is_some()
    }

    fn admit(&mut self, address: IpAddr) -> bool {
        let limit = self.limits.connections;
        let of_address = self.limits.connections_per_address.map_or(limit - limit / 10, NonZeroUsize::get);
        if self.all.connections >= limit
            || self.by_address.get(&address).is_some_and(|used| used.connections >= of_address)
        {
            return false;
        }
        if self.by_address.len() > limit.saturating_mul(2) {
            self.by_address.retain(|_, used| used.connections > 0);
        }
        self.all.connections += 1;
        self.by_address.entry(address).or_default().connections += 1;
        true
    }

    fn leave(&mut self, address: IpAddr) {
        self.all.connections -= 1;
        let Some(used) = self.by_address.get_mut(&address) else { return };
        used.connections -= 1;
        if used.connections == 0 && used.paid_at.is_none() {
            self.by_address.remove(&address);
        }
    }

    fn spend(
        &mut self,
        address: IpAddr,
        (requests, is_stranger): (u64, bool),
        now: Instant,
    ) -> Option<Instant> {
        let spend = |used: &mut Use, rate: Option<NonZeroU32>| {
            used.paid_at = rate.map(|rate| {
                used.paid_at.map_or(now, |paid_at| paid_at.max(now))
                    + Duration::from_secs(requests) / rate.get()
            });
            used.paid_at?.checked_sub(BURST).filter(|until| *until > now)
        };
        let of_address =
            self.by_address.get_mut(&address).and_then(|used| spend(used, self.limits.rate_per_address));
        if is_stranger { of_address } else { spend(&mut self.all, self.limits.rate).max(of_address) }
    }
}

#[cfg(all(test, feature = "redis"))]
mod tests {
    use super::*;

    fn address(last: u8) -> IpAddr {
        [10, 0, 0, last].into()
    }

    #[test]
    fn one_address_leaves_a_tenth_to_others() {
        let admission = Admission::new(ClientLimits::new(100));
        let take = |last| (0..1_000).filter_map(|_| admission.admit(address(last))).collect::<Vec<_>>();
        let (first, second) = (take(1), take(2));
        assert_eq!((first.len(), second.len(), take(3).len()), (90, 10, 0));
        drop((first, second));
        assert_eq!((admission.connections(), admission.ledger.lock().by_address.len()), (0, 0));
    }

    #[test]
    fn an_address_waits_for_its_own_requests_also_after_it_connects_anew() {
        let limits = ClientLimits { rate_per_address: NonZeroU32::new(100), ..ClientLimits::new(10) };
        let (mut ledger, now) =
            (Ledger { limits, all: Use::default(), by_address: BTreeMap::new() }, Instant::now());
        assert!(ledger.admit(address(1)) && ledger.admit(address(2)));
        assert_eq!(ledger.spend(address(1), (100, false), now), None);
        assert_eq!(ledger.spend(address(1), (200, false), now), Some(now + Duration::from_secs(2)));
        assert_eq!(ledger.spend(address(2), (1, false), now), None);
        ledger.leave(address(1));
        assert!(ledger.admit(address(1)));
        assert_eq!(ledger.spend(address(1), (0, false), now), Some(now + Duration::from_secs(2)));
        for last in 3..=255 {
            assert!(ledger.admit(address(last)));
            ledger.spend(address(last), (1_000, false), now);
            ledger.leave(address(last));
        }
        assert!(ledger.by_address.len() <= 21);
    }
}
