//! Records which versions of keys were read while a load was running on this node. A loaded value is derived
//! from what its loader read, which may already have been outdated.
//!
//! Only keys that values can be derived from are recorded, and only while loads are running.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use rumour_crdt::{Parent, Stamp};
use tokio::time::Instant;

use crate::base::lock_order::Mutex;

/// The maximum number of recorded keys. `STATES_LIMIT` is the maximum number of versions per key.
const KEYS_LIMIT: usize = 65_536;
const STATES_LIMIT: usize = 8;

/// The key versions that this node's callers have read.
#[derive(Debug, Default)]
pub(crate) struct ObservedKeys {
    loads: AtomicUsize,
    table: Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    /// For each key's tag, the versions that were read: the latest write of each, and when it was last read.
    shown: BTreeMap<u64, Vec<(Stamp, Instant)>>,
    /// For each derived key's tag, the keys that the version that was last read depends on.
    parents: BTreeMap<u64, (Vec<Parent>, Instant)>,
    /// Reads up to this time may be missing from the table.
    forgotten: Option<Instant>,
}

/// A guard that keeps recording active for one running load.
#[derive(Debug)]
pub(crate) struct WatchGuard(Arc<ObservedKeys>);

impl Drop for WatchGuard {
    fn drop(&mut self) {
        if self.0.loads.fetch_sub(1, SeqCst) == 1 {
            let mut table = self.0.table.lock();
            // Another load may have begun meanwhile. Its reads wait for the lock.
            if !self.0.is_watched() {
                *table = Table::default();
            }
        }
    }
}

impl ObservedKeys {
    /// Records reads until the returned guard is dropped.
    pub(crate) fn watch(self: &Arc<Self>) -> WatchGuard {
        self.loads.fetch_add(1, SeqCst);
        WatchGuard(self.clone())
    }

    /// Returns whether any load is running. This is cheap.
    #[inline]
    pub(crate) fn is_watched(&self) -> bool {
        self.loads.load(SeqCst) > 0
    }

    /// Records that the key with this tag was read as of the write `newest`.
    pub(crate) fn show(&self, tag: u64, newest: Stamp, now: Instant) {
        let mut table = self.table.lock();
        if table.shown.len() >= KEYS_LIMIT && !table.shown.contains_key(&tag) {
            *table = Table { forgotten: Some(now), ..Table::default() };
        }
        let states = table.shown.entry(tag).or_default();
        let is_full = states.len() >= STATES_LIMIT;
        if let Some((_, last)) = states.iter_mut().find(|(state, _)| *state == newest) {
            *last = now;
        } else if is_full {
            // There is no room for another version, so merge it into the earliest one.
            let earliest = states.iter_mut().min_by_key(|(state, _)| *state);
            earliest.into_iter().for_each(|(state, last)| {
                *state = newest.min(*state);
                *last = now;
            });
        } else {
            states.push((newest, now));
        }
    }

    /// Records the dependencies of the version that was just [read](Self::show). They are needed even if the
    /// value is evicted or invalidated before the load ends.
    pub(crate) fn show_parents(&self, tag: u64, parents: &[Parent], now: Instant) {
        self.table.lock().parents.insert(tag, (parents.to_vec(), now));
    }

    /// Returns the dependencies of the key with this tag, if it was read at or after `since`.
    pub(crate) fn parents(&self, tag: u64, since: Instant) -> Vec<Parent> {
        let table = self.table.lock();
        let known = table.parents.get(&tag).filter(|(_, last)| *last >= since);
        known.map_or_default(|(parents, _)| parents.clone())
    }

    /// Returns the stamp of the oldest version of the key with this tag that was read at or after `since`, or
    /// `None` if the key was not read.
    pub(crate) fn earliest(&self, tag: u64, since: Instant) -> Option<Stamp> {
        let table = self.table.lock();
        if table.forgotten.is_some_and(|forgotten| forgotten >= since) {
            return Some(Stamp::ZERO);
        }
        let states = table.shown.get(&tag)?.iter();
        states.filter(|(_, last)| *last >= since).map(|(state, _)| *state).min()
    }

    /// Drops the reads that are older than the maximum duration of a load.
    pub(crate) fn tidy(&self, now: Instant, load_limit: Duration) {
        if self.is_watched() {
            let mut table = self.table.lock();
            let is_recent = |last: &Instant| now.saturating_duration_since(*last) <= load_limit;
            table.parents.retain(|_, (_, last)| is_recent(last));
            table.shown.retain(|_, states| {
                states.retain(|(_, last)| is_recent(last));
                !states.is_empty()
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use rumour_crdt::{ActorId, Hlc};

    use super::*;

    fn stamp(ms: u64) -> Stamp {
        Stamp { time: Hlc::from_parts(ms, 0), actor: ActorId::new(1), seq: ms }
    }

    #[test]
    fn earliest_returns_oldest_version_read_since_load_began() {
        let (shown, began) = (Arc::<ObservedKeys>::default(), Instant::now());
        let at = |ms| began + Duration::from_millis(ms);
        let watching = shown.watch();
        for (state, ms) in [(5, 10), (9, 20), (5, 30), (9, 40)] {
            shown.show(1, stamp(state), at(ms));
        }
        let earliest = [0, 30, 31, 41].map(|ms| shown.earliest(1, at(ms)));
        assert_eq!(earliest, [Some(stamp(5)), Some(stamp(5)), Some(stamp(9)), None]);
        shown.tidy(at(135), Duration::from_millis(100));
        assert_eq!(shown.earliest(1, at(0)), Some(stamp(9)));
        drop(watching);
        assert!(!shown.is_watched() && shown.earliest(1, at(0)).is_none());
    }

    #[test]
    fn reads_beyond_the_limits_count_as_old() {
        let (shown, began) = (Arc::<ObservedKeys>::default(), Instant::now());
        let _watching = shown.watch();
        for state in 1..=20 {
            shown.show(0, stamp(state), began);
        }
        assert_eq!(shown.earliest(0, began), Some(stamp(1)));
        (1..=KEYS_LIMIT as u64).for_each(|tag| shown.show(tag, stamp(7), began));
        assert_eq!(shown.earliest(3, began), Some(Stamp::ZERO));
        assert_eq!(shown.earliest(3, began + Duration::from_millis(1)), None);
    }
}
