//! Connection limits and request rate limits for a port, in total and per client address.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::num::{NonZeroU32, NonZeroUsize};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::Instant;

use crate::base::lock_order::Mutex;

/// The burst allowance: the requests that a rate permits in this time may arrive at once.
const BURST: Duration = Duration::from_secs(1);

/// Limits on the clients of a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientLimits {
    /// The maximum number of concurrent connections. Further connections are closed.
    pub connections: usize,
    /// The maximum number of concurrent connections from one address. `None` means nine tenths of the total,
    /// so that other addresses can still connect.
    pub connections_per_address: Option<NonZeroUsize>,
    /// The maximum number of requests per second. Above this rate, clients are slowed down but get no error.
    pub rate: Option<NonZeroU32>,
    /// The maximum number of requests per second from one address.
    pub rate_per_address: Option<NonZeroU32>,
}

impl ClientLimits {
    /// Creates limits with a maximum number of connections and no rate limits.
    #[must_use]
    pub fn new(connections: usize) -> Self {
        Self { connections, connections_per_address: None, rate: None, rate_per_address: None }
    }
}

/// The admission control of one port.
#[derive(Debug)]
pub(crate) struct Admission {
    ledger: Mutex<Ledger>,
    /// Whether any rate limit is set. If not, requests take no lock.
    has_rate: AtomicBool,
}

/// A permit for one connection, released on drop.
#[derive(Debug)]
pub(crate) struct ConnectionPermit {
    admission: Arc<Admission>,
    address: IpAddr,
}

impl Admission {
    pub(crate) fn new(limits: ClientLimits) -> Arc<Self> {
        let ledger = Ledger { limits, all: Use::default(), by_address: BTreeMap::new() };
        let has_rate = AtomicBool::new(ledger.has_rate());
        Arc::new(Self { ledger: Mutex::new(ledger), has_rate })
    }

    pub(crate) fn admit(self: &Arc<Self>, address: IpAddr) -> Option<ConnectionPermit> {
        let address = address.to_canonical();
        let is_admitted = self.ledger.lock().admit(address);
        is_admitted.then(|| ConnectionPermit { admission: Arc::clone(self), address })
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

    /// Replaces the limits. Open connections are not closed.
    pub(crate) fn set_limits(&self, limits: ClientLimits) {
        let mut ledger = self.ledger.lock();
        ledger.limits = limits;
        self.has_rate.store(ledger.has_rate(), Relaxed);
    }
}

impl ConnectionPermit {
    /// Counts `requests` against the rate limits. Returns the time until which the next request must wait, if
    /// it must. Requests of an unauthenticated client (`is_unauthenticated`) count only for its address, or anyone
    /// could throttle all clients.
    #[inline]
    pub(crate) fn spend(&self, requests: u64, is_unauthenticated: bool) -> Option<Instant> {
        if !self.admission.has_rate.load(Relaxed) {
            return None;
        }
        self.admission.ledger.lock().spend(self.address, requests, is_unauthenticated, Instant::now())
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.admission.ledger.lock().leave(self.address);
    }
}

#[derive(Debug)]
struct Ledger {
    limits: ClientLimits,
    all: Use,
    /// The usage per address. With a rate limit, an entry outlives its connections while there is room, so
    /// that reconnecting does not reset the limit.
    by_address: BTreeMap<IpAddr, Use>,
}

#[derive(Debug, Default)]
struct Use {
    connections: usize,
    /// The time at which the requests so far would be complete if they ran at the permitted rate.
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
        requests: u64,
        is_unauthenticated: bool,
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
        if is_unauthenticated { of_address } else { spend(&mut self.all, self.limits.rate).max(of_address) }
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
    fn per_address_rate_limit_survives_reconnecting() {
        let limits = ClientLimits { rate_per_address: NonZeroU32::new(100), ..ClientLimits::new(10) };
        let (mut ledger, now) =
            (Ledger { limits, all: Use::default(), by_address: BTreeMap::new() }, Instant::now());
        assert!(ledger.admit(address(1)) && ledger.admit(address(2)));
        assert_eq!(ledger.spend(address(1), 100, false, now), None);
        assert_eq!(ledger.spend(address(1), 200, false, now), Some(now + Duration::from_secs(2)));
        assert_eq!(ledger.spend(address(2), 1, false, now), None);
        ledger.leave(address(1));
        assert!(ledger.admit(address(1)));
        assert_eq!(ledger.spend(address(1), 0, false, now), Some(now + Duration::from_secs(2)));
        for last in 3..=255 {
            assert!(ledger.admit(address(last)));
            ledger.spend(address(last), 1_000, false, now);
            ledger.leave(address(last));
        }
        assert!(ledger.by_address.len() <= 21);
    }
}
