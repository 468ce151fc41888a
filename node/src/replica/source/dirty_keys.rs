//! The write-behind queue: the keys that are waiting for a source, and when this node writes them. This
//! module does no I/O, and the values are in the journal.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::Stamp;
use tokio::time::Instant;

/// How long an owner waits for each owner ranked before it to write a key. Those owners may be unable to
/// reach the source.
const TAKEOVER_DELAY: Duration = Duration::from_secs(30);
/// Interval at which a due key is checked again, in case the owners ranked before this node are gone.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of keys examined per call.
const EXAMINED_KEYS_LIMIT: usize = 4096;
/// The memory that a queued write takes besides its key and value, in this queue and in the journal.
const OVERHEAD_BYTES: usize = 256;
/// Minimum and maximum delay between two retries of conflicts. The delay grows over time.
const CONFLICT_PAUSE: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(5));

#[derive(Debug, Default)]
pub(crate) struct DirtyKeys {
    delay: Duration,
    keys: BTreeMap<Bytes, Waiting>,
    by_look: BTreeSet<(Instant, Bytes)>,
    by_age: BTreeSet<(Instant, Bytes)>,
    /// For each key in conflict, the stamp of the write and the time of its first conflict. These keys are
    /// not in `by_look`.
    conflicts: BTreeMap<Bytes, (Stamp, Instant)>,
    latest_conflict: Option<Instant>,
    bytes: usize,
}

#[derive(Debug, Clone, Copy)]
struct Waiting {
    bytes: usize,
    since: Instant,
    next_look: Instant,
    failures: u32,
}

/// A key that is due to be written.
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
        Self { delay, ..Self::default() }
    }

    /// Queues a key. A key that is already queued keeps its due time.
    pub(crate) fn insert(&mut self, key: &[u8], value_bytes: usize, now: Instant) {
        let bytes = bytes_of(key, value_bytes);
        match self.keys.get_mut(key) {
            Some(waiting) => self.bytes = self.bytes - std::mem::replace(&mut waiting.bytes, bytes) + bytes,
            None => self.put(
                Bytes::copy_from_slice(key),
                Waiting { bytes, since: now, next_look: now + self.delay, failures: 0 },
            ),
        }
    }

    fn put(&mut self, key: Bytes, waiting: Waiting) {
        self.by_look.insert((waiting.next_look, key.clone()));
        self.by_age.insert((waiting.since, key.clone()));
        self.bytes += waiting.bytes;
        self.keys.insert(key, waiting);
    }

    pub(crate) fn remove(&mut self, key: &[u8]) {
        if let Some((key, waiting)) = self.keys.remove_entry(key) {
            self.bytes -= waiting.bytes;
            self.conflicts.remove(&key);
            self.by_look.remove(&(waiting.next_look, key.clone()));
            self.by_age.remove(&(waiting.since, key));
        }
    }

    /// Returns whether there is room for these writes, given as keys with the lengths of their values.
    ///
    /// A write always fits if it replaces one that is at least as large, and an empty queue accepts writes of
    /// any size.
    pub(crate) fn has_room<'a>(
        &self,
        writes: impl Iterator<Item = (&'a [u8], usize)>,
        keys_limit: usize,
        bytes_limit: usize,
    ) -> bool {
        let mut new_keys = 0;
        let mut bytes = self.bytes;
        for (key, value_bytes) in writes {
            let replaced = self.keys.get(key);
            new_keys += usize::from(replaced.is_none());
            bytes = bytes - replaced.map_or(0, |waiting| waiting.bytes) + bytes_of(key, value_bytes);
        }
        new_keys <= keys_limit.saturating_sub(self.len())
            && (bytes <= bytes_limit.max(self.bytes) || self.keys.is_empty())
    }

    /// Whether the oldest write that is not in conflict has failed, or is overdue by more than `margin`.
    pub(crate) fn is_behind(&self, margin: Duration, now: Instant) -> bool {
        let oldest = self.by_age.iter().find(|(_, key)| !self.conflicts.contains_key(key));
        oldest.is_some_and(|(since, key)| {
            self.keys[key].failures > 0 || now.saturating_duration_since(*since + self.delay) > margin
        })
    }

    /// Restarts the retry period of all conflicts.
    pub(crate) fn restart_conflicts(&mut self, now: Instant) {
        self.conflicts.values_mut().for_each(|(_, since)| *since = now);
    }

    /// Records a transient failure. It ends a conflict, because an outage also delays the write that would resolve it.
    pub(crate) fn failed(&mut self, key: &[u8]) {
        if let Some(waiting) = self.keys.get_mut(key) {
            waiting.failures = waiting.failures.saturating_add(1);
            if let Some((key, _)) = self.conflicts.remove_entry(key) {
                self.by_look.insert((waiting.next_look, key));
            }
        }
    }

    /// Moves a key from those that become [due](Self::due) to the [conflicts](Self::conflicts). Returns how long this write has been
    /// in conflict, or `None` the first time.
    pub(crate) fn conflicted(&mut self, key: &[u8], stamp: Stamp, now: Instant) -> Option<Duration> {
        let (key, waiting) = self.keys.get_key_value(key)?;
        if let Some((_, since)) = self.conflicts.get(key).filter(|(known, _)| *known == stamp) {
            return Some(now.saturating_duration_since(*since));
        }
        self.by_look.remove(&(waiting.next_look, key.clone()));
        self.conflicts.insert(key.clone(), (stamp, now));
        self.latest_conflict = Some(now);
        None
    }

    /// Returns all keys in conflict if it is time to retry them. The last retry ended at `retried_at`.
    pub(crate) fn conflicts(&self, retried_at: Instant, now: Instant) -> Vec<Bytes> {
        let age = now.saturating_duration_since(self.latest_conflict.unwrap_or(now));
        let is_due = now >= retried_at + (age / 4).clamp(CONFLICT_PAUSE.0, CONFLICT_PAUSE.1);
        if is_due { self.conflicts.keys().cloned().collect() } else { Vec::new() }
    }

    /// Returns a batch of due keys, ordered by increasing failure count. A key becomes due again until it is
    /// removed.
    pub(crate) fn due(&mut self, now: Instant) -> Vec<Due> {
        let due: Vec<Bytes> = self
            .by_look
            .iter()
            .take_while(|(at, _)| *at <= now)
            .take(EXAMINED_KEYS_LIMIT)
            .map(|(_, key)| key.clone())
            .collect();
        let looked_at = |key: Bytes| {
            let waiting = self.keys[&key];
            self.remove(&key);
            self.put(key.clone(), Waiting { next_look: now + RECHECK_INTERVAL, ..waiting });
            let turns =
                now.saturating_duration_since(waiting.since + self.delay).div_duration_f64(TAKEOVER_DELAY);
            Due { key, turns: turns as usize, failures: waiting.failures }
        };
        let mut due: Vec<Due> = due.into_iter().map(looked_at).collect();
        due.sort_by_key(|due| due.failures);
        due
    }

    /// Returns all queued keys, oldest first.
    pub(crate) fn all(&self) -> Vec<Bytes> {
        self.by_age.iter().map(|(_, key)| key.clone()).collect()
    }

    pub(crate) fn oldest(&self) -> Option<Instant> {
        self.by_age.first().map(|(since, _)| *since)
    }

    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }
}

fn bytes_of(key: &[u8], value_bytes: usize) -> usize {
    key.len() + value_bytes + OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_due_after_delay_and_later_for_next_owner() {
        let (began, second) = (Instant::now(), Duration::from_secs(1));
        let mut dirty = DirtyKeys::new(2 * second);
        dirty.insert(b"key", 0, began);
        dirty.insert(b"key", 0, began + second);
        let turns = [1, 2, 3, 4, 32].map(|at| dirty.due(began + at * second).pop().map(|due| due.turns));
        assert_eq!(turns, [None, Some(0), None, Some(0), Some(1)]);
        assert_eq!(dirty.oldest(), Some(began));
        dirty.remove(b"key");
        assert_eq!((dirty.due(began + 99 * second).len(), dirty.oldest()), (0, None));
    }

    #[test]
    fn a_conflict_is_timed_for_each_write_and_ends_with_an_outage() {
        let began = Instant::now();
        let at = |seconds| began + Duration::from_secs(seconds);
        let (first, second) = (Stamp::ZERO, Stamp { seq: 1, ..Stamp::ZERO });
        let mut dirty = DirtyKeys::new(Duration::ZERO);
        dirty.insert(b"key", 0, began);
        assert_eq!(dirty.conflicted(b"key", first, began), None);
        assert_eq!((dirty.due(at(1)).len(), dirty.conflicts(began, at(1)).len()), (0, 1));
        assert_eq!([61, 65].map(|now| dirty.conflicts(at(60), at(now)).len()), [0, 1]);
        assert_eq!(dirty.conflicted(b"key", first, at(65)), Some(Duration::from_secs(65)));
        assert_eq!(dirty.conflicted(b"key", second, at(66)), None);
        dirty.failed(b"key");
        assert_eq!((dirty.due(at(99)).len(), dirty.conflicts(began, at(99)).len()), (1, 0));
        assert_eq!(dirty.conflicted(b"key", second, at(99)), None);
    }
}
