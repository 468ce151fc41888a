//! Counts the owners that hold a write.

use std::sync::atomic::Ordering::Relaxed;

use tokio::time::{Instant, timeout_at};

use super::Replica;
use crate::base::consistency::{Consistency, Tally};
use crate::cluster::configuration::ConfigProgress;
use crate::error::CacheError;
use crate::replica::outbox::AckTracker;

impl Replica {
    /// Waits until as many owners hold the tracked writes as the tracker's level requires. Fails at once if
    /// too many of them are down.
    pub(crate) async fn await_acks(&self, tracker: &AckTracker) -> Result<(), CacheError> {
        let (level, deadline) = (tracker.level(), Instant::now() + self.consistency_patience);
        loop {
            let changed = self.progress_changed.notified();
            tokio::pin!(changed);
            // Register before checking the tally, so that no notification is missed.
            changed.as_mut().enable();
            let tally = self.tally_write(level, tracker);
            if tally.is_reached() {
                self.confirms.store(true, Relaxed);
                return Ok(());
            }
            let news = async {
                tokio::select! {
                    biased;
                    () = tracker.news() => {}
                    () = changed => {}
                }
            };
            if !self.may_be_acknowledged(level, tracker) || timeout_at(deadline, news).await.is_err() {
                self.confirms.store(false, Relaxed);
                self.counters.unconfirmed.add(1);
                return Err(CacheError::Unconfirmed { level, tally: self.tally_write(level, tracker) });
            }
        }
    }

    fn may_be_acknowledged(&self, level: Consistency, tracker: &AckTracker) -> bool {
        let cluster = self.cluster.lock();
        !cluster.has_silent_members()
            || tracker.holders(&cluster).iter().all(|(slot, by)| cluster.may_acknowledge(level, *slot, by))
    }

    pub(crate) fn tally_write(&self, level: Consistency, tracker: &AckTracker) -> Tally {
        let (steady_ms, cluster) = (self.clock.steady_ms(), self.cluster.lock());
        let held = tracker.holders(&cluster);
        let tallies =
            held.iter().map(|(slot, holders)| cluster.tally_write(level, *slot, holders, steady_ms));
        Tally::least(tallies)
    }

    /// Records the configuration progress that an incarnation reported at time `clock` on its own clock.
    pub(crate) fn reported(&self, incarnation: u64, progress: ConfigProgress, clock: rumour_crdt::Hlc) {
        if self.cluster.lock().reported(incarnation, progress, clock) {
            self.apply_configuration(false);
            self.progress_changed.notify_waiters();
        }
    }

    /// Returns whether the tracked writes are later than all previously acknowledged writes. Call this once
    /// enough owners hold the tracked writes.
    pub(crate) fn is_after_acked_writes(&self, tracker: &AckTracker) -> bool {
        if !tracker.has_replaced() {
            // Every key was read before it was written.
            return true;
        }
        let (level, steady_ms, cluster) = (tracker.level(), self.clock.steady_ms(), self.cluster.lock());
        // At the time of the write, this node's clock was ahead of everything that it held.
        let held = tracker.unread().is_some_and(|then| then.caught_up == cluster.progress().caught_up);
        let told = |(slot, holders)| cluster.tally_read(level, slot, &holders, held, steady_ms).is_reached();
        !tracker.is_superseded() && tracker.holders(&cluster).into_iter().all(told)
    }
}
