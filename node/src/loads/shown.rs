//! What keys showed while something was loaded here: a value is made from what its loader read, which may have been old by then.
//!
//! Only of keys that values can be made from, and only while there are loads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use parking_lot::Mutex;
use rumour_crdt::Stamp;
use tokio::time::Instant;

/// Keys that are kept in mind at most, and states of each.
const KEYS_LIMIT: usize = 65_536;
const STATES_LIMIT: usize = 8;

/// What this node's callers were shown.
#[derive(Debug, Default)]
pub(crate) struct ShownKeys {
    loads: AtomicUsize,
    table: Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    /// By the tags of the keys, with the latest write of each state and when that was shown last.
    shown: BTreeMap<u64, Vec<(Stamp, Instant)>>,
    /// What was shown up to then may be missing.
    forgotten: Option<Instant>,
}

/// One load is under way.
#[derive(Debug)]
pub(crate) struct Watching(Arc<ShownKeys>);

impl Drop for Watching {
    fn drop(&mut self) {
        if self.0.loads.fetch_sub(1, SeqCst) == 1 {
            let mut table = self.0.table.lock();
            // What another load reads that has begun meanwhile waits for the lock.
            if !self.0.is_watched() {
                *table = Table::default();
            }
        }
    }
}

impl ShownKeys {
    /// Keeps in mind what is shown from now on, until what is given is dropped.
    pub(crate) fn watch(self: &Arc<Self>) -> Watching {
        self.loads.fetch_add(1, SeqCst);
        Watching(self.clone())
    }

    /// Whether anybody is interested. Quick.
    #[inline]
    pub(crate) fn is_watched(&self) -> bool {
        self.loads.load(SeqCst) > 0
    }

    /// A key with this tag was shown as it was after the write `newest`.
    pub(crate) fn show(&self, tag: u64, newest: Stamp, now: Instant) {
        let mut table = self.table.lock();
        if table.shown.len() >= KEYS_LIMIT && !table.shown.contains_key(&tag) {
            *table = Table { shown: BTreeMap::new(), forgotten: Some(now) };
        }
        let states = table.shown.entry(tag).or_default();
        let is_full = states.len() >= STATES_LIMIT;
        if let Some((_, last)) = states.iter_mut().find(|(state, _)| *state == newest) {
            *last = now;
        } else if is_full {
            // The earliest stands for one more.
            let earliest = states.iter_mut().min_by_key(|(state, _)| *state);
            earliest.into_iter().for_each(|(state, last)| (*state, *last) = (newest.min(*state), now));
        } else {
            states.push((newest, now));
        }
    }

    /// The latest write that every state knew in which a key with this tag was shown since then; `None` if it was not.
    pub(crate) fn earliest(&self, tag: u64, since: Instant) -> Option<Stamp> {
        let table = self.table.lock();
        if table.forgotten.is_some_and(|forgotten| forgotten >= since) {
            return Some(Stamp::ZERO);
        }
        let states = table.shown.get(&tag)?.iter();
        states.filter(|(_, last)| *last >= since).map(|(state, _)| *state).min()
    }

    /// Forgets what was shown longer ago than any load takes.
    pub(crate) fn tidy(&self, now: Instant, load_limit: Duration) {
        if self.is_watched() {
            self.table.lock().shown.retain(|_, states| {
                states.retain(|(_, last)| now.saturating_duration_since(*last) <= load_limit);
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
    fn the_earliest_state_counts_that_was_shown_since_a_load_began() {
        let (shown, began) = (Arc::<ShownKeys>::default(), Instant::now());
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
    fn what_is_too_much_to_keep_in_mind_counts_as_old() {
        let (shown, began) = (Arc::<ShownKeys>::default(), Instant::now());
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
