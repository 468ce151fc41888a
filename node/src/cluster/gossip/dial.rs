//! Schedules connection attempts: one at a time per address, with jittered exponential backoff.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use rand::RngExt;
use tokio::time::Instant;

const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(8);
/// The maximum number of tracked addresses. At the limit, new addresses are not dialed until old ones are
/// dropped.
const ADDRESSES_LIMIT: usize = 4096;

/// The connection attempts per address. Does no I/O: `now` and randomness are passed in.
#[derive(Debug, Default)]
pub(crate) struct DialPlan {
    attempts: BTreeMap<SocketAddr, Attempt>,
}

#[derive(Debug, Clone)]
struct Attempt {
    dialing: bool,
    failures: u32,
    not_before: Instant,
    last_error: Option<String>,
}

impl DialPlan {
    /// Returns whether to dial `addr` now. If so, records the attempt as in flight.
    pub(crate) fn begin(&mut self, addr: SocketAddr, now: Instant) -> bool {
        if !self.attempts.contains_key(&addr) && self.attempts.len() >= ADDRESSES_LIMIT {
            self.attempts.retain(|_, attempt| attempt.dialing || attempt.not_before > now);
            if self.attempts.len() >= ADDRESSES_LIMIT {
                return false;
            }
        }
        let attempt = self.attempts.entry(addr).or_insert(Attempt {
            dialing: false,
            failures: 0,
            not_before: now,
            last_error: None,
        });
        if attempt.dialing || now < attempt.not_before {
            return false;
        }
        attempt.dialing = true;
        true
    }

    /// Records that the attempt established a connection.
    pub(crate) fn succeeded(&mut self, addr: SocketAddr) {
        self.attempts.remove(&addr);
    }

    /// Records a failed attempt and increases the backoff. Returns whether the error differs from the previous one.
    pub(crate) fn failed(
        &mut self,
        addr: SocketAddr,
        error: String,
        now: Instant,
        rng: &mut impl RngExt,
    ) -> bool {
        let Some(attempt) = self.attempts.get_mut(&addr) else { return false };
        let is_new = attempt.last_error.as_ref() != Some(&error);
        let pause = BACKOFF_MIN.saturating_mul(1 << attempt.failures.min(8)).min(BACKOFF_MAX);
        attempt.dialing = false;
        attempt.failures += 1;
        attempt.not_before = now + pause.mul_f64(rng.random_range(0.5..1.0));
        attempt.last_error = Some(error);
        is_new
    }

    /// Allows the next attempt at once, because the latest has got no answer in its whole time. A node that restarts without
    /// seeds listens for its peers only briefly.
    pub(crate) fn skip_backoff(&mut self, addr: SocketAddr, now: Instant) {
        self.attempts.entry(addr).and_modify(|attempt| attempt.not_before = now);
    }

    /// Records that the peer at `addr` connected but belongs to another cluster. The next attempt uses the
    /// maximum backoff.
    pub(crate) fn estranged(&mut self, addr: SocketAddr, error: String, now: Instant, rng: &mut impl RngExt) {
        let pause = BACKOFF_MAX.mul_f64(rng.random_range(0.5..1.0));
        let failures = self.attempts.get(&addr).map_or(0, |attempt| attempt.failures) + 1;
        let attempt = Attempt { dialing: false, failures, not_before: now + pause, last_error: Some(error) };
        self.attempts.insert(addr, attempt);
    }

    /// Returns the number of consecutive failures and the last error.
    pub(crate) fn trouble(&self, addr: SocketAddr) -> Option<(u32, String)> {
        let attempt = self.attempts.get(&addr)?;
        Some((attempt.failures, attempt.last_error.clone()?))
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::SmallRng;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn attempts_are_serial_and_back_off_after_each_failure() {
        let (mut plan, mut rng) = (DialPlan::default(), SmallRng::seed_from_u64(1));
        let addr = SocketAddr::from(([10, 0, 0, 1], 7400));
        let mut now = Instant::now();
        let mut pauses = Vec::new();
        for _ in 0..8 {
            assert!(plan.begin(addr, now));
            assert!(!plan.begin(addr, now), "one at a time");
            plan.failed(addr, "no answer".into(), now, &mut rng);
            assert!(!plan.begin(addr, now), "not at once");
            let pause = plan.attempts[&addr].not_before - now;
            pauses.push(pause);
            now += pause;
        }
        assert!(pauses[0] < pauses[4] && pauses.iter().all(|pause| *pause <= BACKOFF_MAX), "{pauses:?}");
        assert_eq!(plan.trouble(addr), Some((8, "no answer".into())));
        assert!(plan.begin(addr, now));
        plan.succeeded(addr);
        assert_eq!(plan.trouble(addr), None);
    }

    #[tokio::test(start_paused = true)]
    async fn addresses_are_dropped_only_at_the_limit_and_after_their_backoff() {
        let (mut plan, mut rng) = (DialPlan::default(), SmallRng::seed_from_u64(1));
        let addr = |port: usize| SocketAddr::from(([10, 0, 0, 1], port as u16));
        let (now, new) = (Instant::now(), addr(ADDRESSES_LIMIT));
        for (port, failed_at) in [(0, now), (1, now), (2, now + BACKOFF_MAX)] {
            assert!(plan.begin(addr(port), now));
            plan.failed(addr(port), "no answer".into(), failed_at, &mut rng);
        }
        let later = now + BACKOFF_MIN;
        assert!((3..ADDRESSES_LIMIT).all(|port| plan.begin(addr(port), later)));
        assert!(plan.begin(addr(0), later), "a known address needs no room");
        assert_eq!(plan.attempts.len(), ADDRESSES_LIMIT);
        assert!(plan.begin(new, later));
        assert_eq!([0, 1, 2].map(|port| plan.trouble(addr(port)).is_some()), [true, false, true]);
        assert!(!plan.begin(addr(1), later), "all others are being dialed or back off");
    }

    #[tokio::test(start_paused = true)]
    async fn peer_of_another_cluster_gets_the_longest_backoff() {
        let (mut plan, mut rng) = (DialPlan::default(), SmallRng::seed_from_u64(1));
        let (addr, now) = (SocketAddr::from(([10, 0, 0, 1], 7400)), Instant::now());
        (0..2).for_each(|_| plan.estranged(addr, "another cluster".into(), now, &mut rng));
        assert_eq!(plan.trouble(addr), Some((2, "another cluster".into())));
        assert_eq!([BACKOFF_MAX / 3, BACKOFF_MAX].map(|pause| plan.begin(addr, now + pause)), [false, true]);
    }
}
