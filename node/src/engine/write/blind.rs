//! Blind writes: quorum writes in one round trip.
//!
//! A write must get a later stamp than every quorum write acknowledged before it. A write that replaces a key
//! unconditionally need not read the key first: each owner that applies it reports whether it held a later
//! write. If the owners that did not are both a read quorum and a write quorum, no acknowledged write is
//! later. Otherwise the coordinator reads from the other owners after all, and repeats the write with a later
//! stamp.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;

use crate::base::consistency::{Consistency, Shortfalls, Tally};
use crate::cluster::configuration::ConfigProgress;
use crate::cluster::slot::slot_of;
use crate::engine::{Access, Engine, Intent};
use crate::replica::outbox::{AckTracker, Replaced};

impl Engine {
    /// Returns whether a key may be [set](Self::set) unconditionally at quorum level without being
    /// [prepared](Self::prepare). If so, marks the next write as blind. Returns `false` if too few owners are
    /// connected, the last write was not confirmed, or the level is `All`, because a write that fails should
    /// fail before anything is written.
    #[must_use]
    pub fn goes_unread(&self, key: &[u8]) -> bool {
        self.try_begin_blind_write(key, &mut None)
    }

    /// Like [`goes_unread`](Self::goes_unread), for one key of a batch. `allowed` holds the slot of the last key
    /// whose owners were checked.
    pub(crate) fn try_begin_blind_write(&self, key: &[u8], allowed: &mut Option<u16>) -> bool {
        let Some(tracker) = &self.tracker else { return false };
        let level = self.level(key, Access::Write);
        let confirms = self.inner.confirms.load(Relaxed);
        if level != Consistency::Quorum || !confirms || !self.inner.store.slots.serves(key) {
            return false;
        }
        let slot = slot_of(key);
        if allowed.is_some_and(|allowed| self.inner.cluster.lock().are_alike(allowed, slot)) {
            return true;
        }
        let connected =
            self.inner.fanout.linked(key).into_iter().map(|peer| (peer, ConfigProgress::default())).collect();
        let steady_ms = self.inner.clock.steady_ms();
        let cluster = self.inner.cluster.lock();
        let reaches = cluster.tally_write(level, slot, &connected, steady_ms).is_reached();
        if reaches {
            tracker.set_blind_write(Some(cluster.progress()));
            *allowed = Some(slot);
        }
        reaches
    }

    /// Reads the blindly written keys from the other owners, and writes them again with later stamps.
    /// Returns the slots in which that has failed.
    pub(in crate::engine) async fn restamp_blind_writes(&mut self, overtaken: &AckTracker) -> Shortfalls {
        let level = overtaken.level();
        // No owner has the writes with their later stamps yet.
        let unwritten = Tally { answered: 0, ..self.inner.tally_write(level, overtaken).unwrap_or_default() };
        let mut replaced = overtaken.take_replaced();
        self.inner.counters.overtaken.add(replaced.len() as u64);
        let keys = replaced.keys().map(|key| &key[..]).collect();
        // The writes need later stamps, but no evicted state.
        let Ok((_kept, mut shortfalls)) = self.prepare_available(keys, Intent::Read, level).await else {
            return replaced.keys().map(|key| (slot_of(key), unwritten)).collect();
        };

        replaced.retain(|key, _| !shortfalls.contains_key(&slot_of(key)));
        for (key, Replaced { value, expires_at_ms }) in &replaced {
            if self.put(key, value, *expires_at_ms, || Bytes::clone(value)).is_err() {
                shortfalls.insert(slot_of(key), unwritten);
            }
        }
        if let Some(tracker) = self.tracker.replace(overtaken.next()).filter(|tracker| tracker.has_changes())
        {
            shortfalls.extend(self.services().sync.await_acks(&tracker).await);
        }
        shortfalls
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::engine::testing::{engine_at, engines};
    use crate::protocols::replication::testing::carry;
    use crate::replica::Replica;
    use crate::replica::store::Delivery;

    /// Makes a quorum write that waits in the queue for `there`, and returns the engine that tracks it.
    fn quorum_write(here: &Arc<Replica>, there: &Replica) -> Engine {
        here.fanout.queue(&there.node);
        let writer = here.engine().at(Consistency::Quorum.into());
        writer.set_plain(b"k", "v");
        writer
    }

    fn held_and_superseded(writer: &Engine, there: &Replica) -> (bool, bool) {
        let tracker = writer.tracker.as_ref().expect("a quorum is asked for");
        (tracker.is_held_by(there.incarnation), tracker.is_superseded())
    }

    #[test]
    fn owners_report_whether_they_held_a_later_write() {
        for (clock_ms, overtaken) in [(999_900, true), (1_000_100, false)] {
            let (here, there) = (engine_at(1, clock_ms), engine_at(2, 1_000_000));
            there.engine().set_plain(b"k", "v");
            let writer = quorum_write(&here, &there);
            carry(&here, &there);
            assert_eq!(held_and_superseded(&writer, &there), (true, overtaken), "written at {clock_ms}");
        }
    }

    #[test]
    fn write_fetched_before_delivery_is_not_overtaken() {
        let [here, there] = engines();
        let writer = quorum_write(&here, &there);
        for (key, entry) in here.export() {
            there.apply(&key, entry, Delivery::AsHeld).expect("not in the future");
        }
        carry(&here, &there);
        assert_eq!(held_and_superseded(&writer, &there), (true, false));
    }

    /// The outbox then sends the winning write for the key, and a peer that already has that write reports
    /// nothing about the losing one.
    #[test]
    fn write_superseded_before_sending_counts_as_overtaken() {
        let (here, there, ahead) =
            (engine_at(1, 1_000_000), engine_at(2, 1_000_000), engine_at(3, 1_000_200));
        [&here, &there].iter().for_each(|node| _ = ahead.fanout.queue(&node.node));
        ahead.engine().set_plain(b"k", "v");
        carry(&ahead, &there);
        let writer = quorum_write(&here, &there);
        carry(&ahead, &here);
        carry(&here, &there);
        assert_eq!(held_and_superseded(&writer, &there), (true, true));
    }
}
