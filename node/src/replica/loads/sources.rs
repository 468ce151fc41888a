//! Circuit breakers for sources. After repeated failures, a source is not queried for a while. A single load
//! then probes whether it has recovered.

use std::collections::BTreeMap;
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
    /// The time until which the source is not queried.
    rests_until: Option<Instant>,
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
        if let Some(Breaker { failures, pause }) = breaker {
            let source = table.sources.entry(namespace.clone()).or_default();
            source.failed_in_a_row = source.failed_in_a_row.saturating_add(1);
            if source.failed_in_a_row >= failures {
                source.rests_until = Some(now + pause);
            }
        }
    }

    /// Records that a caller gave up without querying the source, so that another caller may probe it.
    pub(crate) fn cancel_probe(&self, namespace: &str, now: Instant) {
        let mut table = self.0.lock();
        let rests = table.sources.get_mut(namespace).and_then(|source| source.rests_until.as_mut());
        rests.into_iter().for_each(|until| *until = now);
    }

    /// Returns the remaining pause of a namespace's source. After the pause, the first caller gets `None` and
    /// may probe the source, while the others keep waiting.
    pub(crate) fn rests(&self, namespace: &str, breaker: Option<Breaker>, now: Instant) -> Option<Duration> {
        let pause = breaker?.pause;
        let mut table = self.0.lock();
        let source = table.sources.get_mut(namespace)?;
        let left = source.rests_until?.saturating_duration_since(now);
        if left.is_zero() {
            source.rests_until = Some(now + pause);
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
            assert_eq!(sources.rests("users", breaker, now), None);
        }
        end(true, now);
        assert!(!sources.has_failed(b"k", now));
        (0..3).for_each(|_| end(false, now));
        assert!(sources.has_failed(b"k", now) && !sources.has_failed(b"k", now + PAUSE));
        assert_eq!(sources.rests("users", breaker, now), Some(PAUSE));
        assert_eq!((sources.rests("others", breaker, now), sources.rests("users", None, now)), (None, None));
        now += PAUSE;
        assert_eq!(sources.rests("users", breaker, now), None, "one tries");
        assert_eq!(sources.rests("users", breaker, now), Some(PAUSE));
        end(true, now);
        assert_eq!(sources.rests("users", breaker, now), None);
    }
}
