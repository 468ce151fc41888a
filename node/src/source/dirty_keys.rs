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
    failures: u32,
}

/// A key whose time has come.
#[derive(Debug)]
pub(crate) struct Due {
    pub(crate) key: Bytes,
    /// How many owners before this node have had their turn.
    pub(crate) turns: usize,
    /// How often this node has failed to write it.
    pub(crate) failures: u32,
}

impl DirtyKeys {
    pub(crate) fn new(delay: Duration) -> Self {
        Self { delay, keys: BTreeMap::new(), by_look: BTreeSet::new(), by_age: BTreeSet::new() }
    }

    /// A key that waits already keeps its turn.
    pub(crate) fn insert(&mut self, key: &[u8], now: Instant) {
        if !self.contains(key) {
            self.put(
                Bytes::copy_from_slice(key),
                Times { since: now, next_look: now + self.delay, failures: 0 },
            );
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

    /// Whether no more than `limit` keys wait if these do as well. Those that wait already always have room.
    pub(crate) fn has_room<'a>(&self, keys: impl Iterator<Item = &'a [u8]>, limit: usize) -> bool {
        keys.filter(|key| !self.contains(key)).count() <= limit.saturating_sub(self.len())
    }

    pub(crate) fn failed(&mut self, key: &[u8]) {
        if let Some(times) = self.keys.get_mut(key) {
            times.failures = times.failures.saturating_add(1);
        }
    }

    /// Some keys whose time has come, those that have failed most often last. They come again until they are removed.
    pub(crate) fn due(&mut self, now: Instant) -> Vec<Due> {
        let due: Vec<Bytes> = self
            .by_look
            .iter()
            .take_while(|(at, _)| *at <= now)
            .take(LOOKS_LIMIT)
            .map(|(_, key)| key.clone())
            .collect();
        let looked_at = |key: Bytes| {
            let times = self.keys[&key];
            self.remove(&key);
            self.put(key.clone(), Times { next_look: now + LOOK_AGAIN, ..times });
            let turns = now.saturating_duration_since(times.since + self.delay).div_duration_f64(TAKE_OVER);
            Due { key, turns: turns as usize, failures: times.failures }
        };
        let mut due: Vec<Due> = due.into_iter().map(looked_at).collect();
        due.sort_by_key(|due| due.failures);
        due
    }

    /// All keys that wait, the oldest first.
    pub(crate) fn all(&self) -> Vec<Bytes> {
        self.by_age.iter().map(|(_, key)| key.clone()).collect()
    }

    pub(crate) fn oldest(&self) -> Option<Instant> {
        self.by_age.first().map(|(since, _)| *since)
    }

    fn contains(&self, key: &[u8]) -> bool {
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
        let turns = [1, 2, 3, 4, 32].map(|at| dirty.due(began + at * second).pop().map(|due| due.turns));
        assert_eq!(turns, [None, Some(0), None, Some(0), Some(1)]);
        assert_eq!(dirty.oldest(), Some(began));
        dirty.remove(b"key");
        assert_eq!((dirty.due(began + 99 * second).len(), dirty.oldest()), (0, None));
    }
}
