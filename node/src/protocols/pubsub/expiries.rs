//! Makes sure that each expiry is delivered once, although any number of nodes may see it and some of them crash.
//!
//! A key's primary reports an expiry at once. Every other node that sees it keeps it for a moment, and reports it
//! unless a report has arrived. Reports carry an ID, by which each node drops the repeated ones.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::Expiry;
use tokio::time::Instant;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::replica::key_signals::Signal;

/// The number of IDs in one generation.
const REMEMBERED_LIMIT: usize = 500_000;
/// The number of expiries that may be kept. Further ones are reported at once.
const KEPT_LIMIT: usize = 100_000;

/// Returns the ID of the first message about an expiry. A second message has the next one.
pub(super) fn id_of(key: &[u8], Expiry { at_ms, stamp }: Expiry) -> u64 {
    let words = [at_ms.unwrap_or(0), stamp.time.bits(), stamp.actor.get(), stamp.seq];
    xxh3_64_with_seed(words.map(u64::to_le_bytes).as_flattened(), xxh3_64(key))
}

/// The IDs of the latest messages about expiries that this node has delivered, in two generations.
#[derive(Debug)]
pub(super) struct Delivered {
    /// How long an ID is remembered at least, unless a full generation follows it.
    lifetime: Duration,
    newer: BTreeSet<u64>,
    older: BTreeSet<u64>,
    newer_since: Option<Instant>,
}

impl Delivered {
    pub(super) fn new(lifetime: Duration) -> Self {
        Self { lifetime, newer: BTreeSet::new(), older: BTreeSet::new(), newer_since: None }
    }

    pub(super) fn contains(&self, id: u64) -> bool {
        self.newer.contains(&id) || self.older.contains(&id)
    }

    /// Returns whether the ID is new.
    pub(super) fn insert(&mut self, id: u64, now: Instant) -> bool {
        self.forget_old(now);
        !self.older.contains(&id) && self.newer.insert(id)
    }

    pub(super) fn forget_old(&mut self, now: Instant) {
        if self.newer.len() >= REMEMBERED_LIMIT || *self.newer_since.get_or_insert(now) + self.lifetime <= now
        {
            self.older = std::mem::take(&mut self.newer);
            self.newer_since = Some(now);
        }
    }
}

/// What to do with an expiry that this node has seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Report,
    Keep,
    Forget,
}

/// The expiries that another node is expected to report, each with the time at which this node saw it.
#[derive(Debug, Default)]
pub(super) struct Kept {
    signals: BTreeMap<Bytes, Vec<(Signal, Instant)>>,
    len: usize,
}

impl Kept {
    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns whether there was room.
    pub(super) fn insert(&mut self, key: &Bytes, signal: Signal, now: Instant) -> bool {
        let has_room = self.len < KEPT_LIMIT;
        if has_room {
            self.signals.entry(key.clone()).or_default().push((signal, now));
            self.len += 1;
        }
        has_room
    }

    /// Drops the signals that `keeps` refuses. It gets the age of each.
    pub(super) fn retain(&mut self, now: Instant, mut keeps: impl FnMut(&[u8], Signal, Duration) -> bool) {
        self.signals.retain(|key, signals| {
            signals.retain(|(signal, since)| keeps(key, *signal, now.saturating_duration_since(*since)));
            !signals.is_empty()
        });
        self.len = self.signals.values().map(Vec::len).sum();
    }

    /// Removes and returns the expiries of a whole key.
    pub(super) fn take(&mut self, key: &[u8]) -> Vec<Signal> {
        let Some(signals) = self.signals.get_mut(key) else { return Vec::new() };
        let taken = signals.extract_if(.., |(signal, _)| *signal != Signal::FieldsExpired);
        let taken = Vec::from_iter(taken.map(|(signal, _)| signal));
        if signals.is_empty() {
            self.signals.remove(key);
        }
        self.len -= taken.len();
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REMEMBERED_FOR: Duration = Duration::from_secs(60);

    #[test]
    fn an_id_is_remembered_for_one_to_two_generations() {
        let (mut delivered, now) = (Delivered::new(REMEMBERED_FOR), Instant::now());
        assert!(delivered.insert(1, now) && !delivered.insert(1, now));
        assert!(!delivered.insert(1, now + REMEMBERED_FOR) && delivered.insert(2, now + REMEMBERED_FOR));
        delivered.forget_old(now + 2 * REMEMBERED_FOR);
        assert!(!delivered.contains(1) && delivered.contains(2));
    }
}
