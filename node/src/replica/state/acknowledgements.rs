//! Counts the owners that hold a write.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, OptionFuture};
use tokio::time::Instant;

use super::Replica;
use crate::base::consistency::{Consistency, Shortfalls, Tally};
use crate::cluster::configuration::{ConfigProgress, ReroutedWrite};
use crate::replica::outbox::AckTracker;

/// How long before the wait for its acknowledgements a write may have been routed.
const ROUTING_AGE_MAX: Duration = Duration::from_millis(250);

impl Replica {
    /// Waits until as many owners hold the tracked writes as the tracker's level requires. Returns the slots in which
    /// too few do when `overdue` completes, which the tracker then forgets. A slot fails at once if too many of its
    /// owners are down.
    /// `reach_new_owners` is called at most once, if the writes may have been routed by the previous configuration.
    pub(crate) async fn await_acks<'a>(
        &self,
        tracker: &AckTracker,
        overdue: impl Future<Output = ()>,
        reach_new_owners: impl Fn(ReroutedWrite) -> BoxFuture<'a, ()>,
    ) -> Shortfalls {
        let level = tracker.level();
        let began = Instant::now();
        let mut reaching = None;
        tokio::pin!(overdue);
        let mut shortfalls = Shortfalls::new();
        loop {
            let changed = self.progress_changed.notified();
            tokio::pin!(changed);
            // Register before checking the tally, so that no notification is missed.
            changed.as_mut().enable();
            if !self.may_be_acknowledged(level, tracker) {
                shortfalls.extend(self.abandon_slots(tracker, false));
            }
            if self.tally_write(level, tracker).is_none_or(|tally| tally.is_reached()) {
                break;
            }
            if reaching.is_none()
                && self.foreign_copies().rerouted_at().is_some_and(|at| at + ROUTING_AGE_MAX >= began)
            {
                let acknowledged = tracker.holders_of_each_slot();
                let rerouted = self.cluster.lock().find_rerouted(level, &acknowledged);
                reaching = rerouted.map(|write| reach_new_owners(write).fuse());
            }
            tokio::select! {
                biased;
                () = tracker.news() => {}
                () = changed => {}
                Some(()) = OptionFuture::from(reaching.as_mut()) => {}
                () = &mut overdue => {
                    shortfalls.extend(self.abandon_slots(tracker, true));
                    break;
                }
            }
        }
        self.confirms.store(shortfalls.is_empty(), Relaxed);
        shortfalls
    }

    /// Stops waiting for the slots that cannot reach the level, or if `is_overdue` for all that have not reached it.
    fn abandon_slots(&self, tracker: &AckTracker, is_overdue: bool) -> Shortfalls {
        let level = tracker.level();
        let steady_ms = self.clock.steady_ms();
        let cluster = self.cluster.lock();
        let mut shortfalls = Shortfalls::new();
        tracker.abandon_if(|slot, holders| {
            let tally = cluster.tally_write(level, slot, holders, steady_ms);
            let has_failed =
                !tally.is_reached() && (is_overdue || !cluster.may_acknowledge(level, slot, holders));
            if has_failed {
                shortfalls.insert(slot, tally);
            }
            has_failed
        });
        shortfalls
    }

    fn may_be_acknowledged(&self, level: Consistency, tracker: &AckTracker) -> bool {
        let cluster = self.cluster.lock();
        !cluster.has_silent_members()
            || tracker.holders(&cluster).iter().all(|(slot, by)| cluster.may_acknowledge(level, *slot, by))
    }

    /// Returns the tally of the awaited slot that is furthest from `level`, if any is awaited.
    pub(crate) fn tally_write(&self, level: Consistency, tracker: &AckTracker) -> Option<Tally> {
        let steady_ms = self.clock.steady_ms();
        let cluster = self.cluster.lock();
        let held = tracker.holders(&cluster);
        let tallies =
            held.iter().map(|(slot, holders)| cluster.tally_write(level, *slot, holders, steady_ms));
        (!held.is_empty()).then(|| Tally::least(tallies))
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
        let level = tracker.level();
        let steady_ms = self.clock.steady_ms();
        let cluster = self.cluster.lock();
        // At the time of the write, this node's clock was ahead of everything that it held.
        let held = tracker.unread().is_some_and(|then| then.caught_up == cluster.progress().caught_up);
        let has_enough_replies =
            |(slot, holders)| cluster.tally_read(level, slot, &holders, held, steady_ms).is_reached();
        !tracker.is_superseded() && tracker.holders(&cluster).into_iter().all(has_enough_replies)
    }
}
