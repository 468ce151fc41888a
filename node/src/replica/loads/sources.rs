//! Circuit breakers for sources. After repeated failures, a source is not queried for a while. A single load
//! then probes whether it has recovered.
//!
//! The failures of one key say nothing about the others, so the keys that have failed are paused and probed apart.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::base::lock_order::Mutex;

/// The maximum number of keys whose failed load is remembered.
const KEYS_LIMIT: usize = 65_536;

/// The settings of a circuit breaker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Breaker {
    /// The number of consecutive failures that open the breaker.
    pub(crate) failures: u32,
    /// How long the breaker stays open.
    pub(crate) pause: Duration,
}

#[derive(Debug, Default)]
struct Source {
    failed_in_a_row: u32,
    /// Those of the failures whose key had not failed before.
    first_failures: u32,
    /// The keys that have failed since the last success.
    suspects: BTreeSet<Bytes>,
    /// The times until which the source is not queried for those keys, and for all others.
    suspects_rest_until: Option<Instant>,
    others_rest_until: Option<Instant>,
}

impl Source {
    fn handle_failure(&mut self, key: &Bytes, breaker: Breaker, now: Instant) {
        self.failed_in_a_row = self.failed_in_a_row.saturating_add(1);
        if self.failed_in_a_row >= breaker.failures {
            self.suspects_rest_until = Some(now + breaker.pause);
        }
        if self.add_suspect(key) {
            self.first_failures = self.first_failures.saturating_add(1);
            if self.first_failures >= breaker.failures.max(2) {
                self.others_rest_until = Some(now + breaker.pause);
            }
        }
    }

    /// Returns whether the key was no suspect yet.
    fn add_suspect(&mut self, key: &Bytes) -> bool {
        if self.suspects.len() >= KEYS_LIMIT && !self.suspects.contains(key) {
            self.suspects.pop_first();
        }
        self.suspects.insert(key.clone())
    }

    fn rests_until(&mut self, key: &[u8]) -> Option<&mut Instant> {
        if self.suspects.contains(key) {
            self.suspects_rest_until.as_mut()
        } else {
            self.others_rest_until.as_mut()
        }
    }
}

/// The health of one node's sources, by namespace name.
#[derive(Default)]
pub(crate) struct Sources(Mutex<Table>);

#[derive(Default)]
struct Table {
    sources: BTreeMap<Arc<str>, Source>,
    /// The keys whose last load failed, each with the time until which a stale value is served.
    keys: BTreeMap<Bytes, Instant>,
}

impl Sources {
    /// Records the end of a load. `is_well` says whether it succeeded. After a failure, a stale value may be
    /// served for `stand_in`.
    pub(crate) fn ended(
        &self,
        key: &Bytes,
        namespace: &Arc<str>,
        is_well: bool,
        breaker: Option<Breaker>,
        stand_in: Duration,
        now: Instant,
    ) {
        let mut table = self.0.lock();
        if is_well {
            table.keys.remove(key);
            table.sources.remove(namespace);
            return;
        }
        if table.keys.len() >= KEYS_LIMIT {
            table.keys.pop_first();
        }
        table.keys.insert(key.clone(), now + stand_in);
        if let Some(breaker) = breaker {
            table.sources.entry(namespace.clone()).or_default().handle_failure(key, breaker, now);
        }
    }

    /// Records that a key was in a batch whose failure counts for another key.
    pub(crate) fn suspect(&self, key: &Bytes, namespace: &Arc<str>) {
        self.0.lock().sources.entry(namespace.clone()).or_default().add_suspect(key);
    }

    /// Records that a caller gave up without querying the source, so that another caller may probe it.
    pub(crate) fn cancel_probe(&self, key: &[u8], namespace: &str, now: Instant) {
        let mut table = self.0.lock();
        if let Some(until) = table.sources.get_mut(namespace).and_then(|source| source.rests_until(key)) {
            *until = now;
        }
    }

    /// Returns the remaining pause of a key's source. After the pause, the first caller gets `None` and
    /// may probe the source, while the others keep waiting.
    pub(crate) fn rests(
        &self,
        key: &[u8],
        namespace: &str,
        breaker: Option<Breaker>,
        now: Instant,
    ) -> Option<Duration> {
        let pause = breaker?.pause;
        let mut table = self.0.lock();
        let until = table.sources.get_mut(namespace)?.rests_until(key)?;
        let left = until.saturating_duration_since(now);
        if left.is_zero() {
            *until = now + pause;
            return None;
        }
        Some(left)
    }

    /// Returns whether the last load of a key failed recently.
    pub(crate) fn has_failed(&self, key: &[u8], now: Instant) -> bool {
        self.0.lock().keys.get(key).is_some_and(|until| now < *until)
    }

    /// Drops the expired failure records.
    pub(crate) fn tidy(&self, now: Instant) {
        self.0.lock().keys.retain(|_, until| now < *until);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAUSE: Duration = Duration::from_secs(10);

    #[test]
    fn breaker_opens_after_repeated_failures_then_allows_one_probe() {
        let (sources, users, mut now) = (Sources::default(), Arc::from("users"), Instant::now());
        let breaker = Some(Breaker { failures: 3, pause: PAUSE });
        let end = |is_well, now| sources.ended(&"k".into(), &users, is_well, breaker, PAUSE, now);
        for _ in 0..2 {
            end(false, now);
            assert_eq!(sources.rests(b"k", "users", breaker, now), None);
        }
        end(true, now);
        assert!(!sources.has_failed(b"k", now));
        (0..3).for_each(|_| end(false, now));
        assert!(sources.has_failed(b"k", now) && !sources.has_failed(b"k", now + PAUSE));
        assert_eq!(sources.rests(b"k", "users", breaker, now), Some(PAUSE));
        assert_eq!(
            (sources.rests(b"k", "others", breaker, now), sources.rests(b"k", "users", None, now)),
            (None, None)
        );
        now += PAUSE;
        assert_eq!(sources.rests(b"k", "users", breaker, now), None, "one tries");
        assert_eq!(sources.rests(b"k", "users", breaker, now), Some(PAUSE));
        end(true, now);
        assert_eq!(sources.rests(b"k", "users", breaker, now), None);
    }

    #[test]
    fn only_failures_of_several_keys_pause_the_others() {
        let (sources, users, mut now) = (Sources::default(), Arc::from("users"), Instant::now());
        let breaker = Some(Breaker { failures: 2, pause: PAUSE });
        let fail = |key: &'static str, now| sources.ended(&key.into(), &users, false, breaker, PAUSE, now);
        let rests =
            |now| ["bad", "good"].map(|key| sources.rests(key.as_bytes(), "users", breaker, now).is_some());
        (0..5).for_each(|_| fail("bad", now));
        assert_eq!(rests(now), [true, false]);
        fail("other", now);
        assert_eq!(rests(now), [true, true]);
        now += PAUSE;
        assert_eq!(rests(now), [false, false], "a bad key does not use up the probe");
    }
}
