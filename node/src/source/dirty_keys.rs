//! The keys that a source has yet to get, and when this node writes them. Plain state; their values are in the journal.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

/// Each owner leaves a key to those before it for so long: they may not reach the source.
const TAKE_OVER: Duration = Duration::from_secs(30);
/// How often it looks whether they are still there.
const LOOK_AGAIN: Duration = Duration::from_secs(2);
/// Keys looked at in one go.
const LOOKS_LIMIT: usize = 4096;

#[derive(Debug)]
pub(crate) struct DirtyKeys {
    delay: Duration,
    keys: BTreeMap<Bytes, Times>,
    by_look: BTreeSet<(Instant, Bytes)>,
    by_age: BTreeSet<(Instant, Bytes)>,
}

#[derive(Debug, Clone, Copy)]
struct Times {
    since: Instant,
    next_look: Instant,
}

impl DirtyKeys {
    pub(crate) fn new(delay: Duration) -> Self {
        Self { delay, keys: BTreeMap::new(), by_look: BTreeSet::new(), by_age: BTreeSet::new() }
    }

    /// A key that waits already keeps its turn.
    pub(crate) fn insert(&mut self, key: &[u8], now: Instant) {
        if !self.contains(key) {
            self.put(Bytes::copy_from_slice(key), Times { since: now, next_look: now + self.delay });
        }
    }

    fn put(&mut self, key: Bytes, times: Times) {
        self.by_look.insert((times.next_look, key.clone()));
        self.by_age.insert((times.since, key.clone()));
        self.keys.insert(key, times);
    }

    pub(crate) fn remove(&mut self, key: &[u8]) {
        if let Some((key, times)) = self.keys.remove_entry(key) {
            self.by_look.remove(&(times.next_look, key.clone()));
            self.by_age.remove(&(times.since, key));
        }
    }

    /// Some keys whose time has come, each with how many owners before this node have had their turn. They come again until they are removed.
    pub(crate) fn due(&mut self, now: Instant) -> Vec<(Bytes, usize)> {
        let due: Vec<Bytes> = self
            .by_look
            .iter()
            .take_while(|(at, _)| *at <= now)
            .take(LOOKS_LIMIT)
            .map(|(_, key)| key.clone())
            .collect();
        let looked_at = |key: Bytes| {
            let since = self.keys[&key].since;
            self.remove(&key);
            self.put(key.clone(), Times { since, next_look: now + LOOK_AGAIN });
            (key, now.saturating_duration_since(since + self.delay).div_duration_f64(TAKE_OVER) as usize)
        };
        due.into_iter().map(looked_at).collect()
    }

    /// The keys that have waited since then or longer, the oldest first.
    pub(crate) fn since(&self, then: Instant) -> impl Iterator<Item = &Bytes> {
        self.by_age.iter().take_while(move |(since, _)| *since <= then).map(|(_, key)| key)
    }

    pub(crate) fn oldest(&self) -> Option<Instant> {
        self.by_age.first().map(|(since, _)| *since)
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.keys.contains_key(key)
    }

    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_due_after_its_first_write_and_later_for_the_next_owner() {
        let (began, second) = (Instant::now(), Duration::from_secs(1));
        let mut dirty = DirtyKeys::new(2 * second);
        dirty.insert(b"key", began);
        dirty.insert(b"key", began + second);
        let turns = [1, 2, 3, 4, 32].map(|at| dirty.due(began + at * second).pop().map(|(_, turns)| turns));
        assert_eq!(turns, [None, Some(0), None, Some(0), Some(1)]);
        assert_eq!(dirty.oldest(), Some(began));
        dirty.remove(b"key");
        assert_eq!((dirty.due(began + 99 * second), dirty.oldest()), (Vec::new(), None));
    }
}
