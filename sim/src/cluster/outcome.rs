//! Checks that a converged cluster holds what its clients wrote.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rumour_crdt::Entry;

use super::inspect::{DIFFERENCES_SHOWN, Snapshot};
use super::{Cluster, Running};
use crate::check::{Checked, Face, Failures, Ledger, Replica, require, show};

impl Cluster {
    /// Returns the number of expiries that took effect, summed over the running nodes.
    pub(crate) fn expired(&self) -> u64 {
        let mut expired = 0;
        self.with_running(|_, running| expired += running.watch.replica(Replica::expired));
        expired
    }

    /// Checks that the converged nodes hold every write that nothing has removed, and no other, and that reads
    /// return what the store holds.
    ///
    /// Each exception needs a failure in the ledger, such as the crash of a node that held the write. An evicted
    /// key may be missing, but any remaining copy must be the latest.
    pub fn check_outcome(&self) {
        let snapshots = self.snapshots();
        for Snapshot { entries, now_ms, .. } in &snapshots {
            let mut ledger = self.ledger().lock();
            // A key that has expired by one node's clock is no longer sent to the others. Each state was
            // checked when it was stored.
            entries.iter().for_each(|(key, entry)| drop(ledger.history_mut(key).see(entry, *now_ms)));
        }
        let labels = Vec::from_iter(snapshots.iter().map(|snapshot| snapshot.name.clone()));
        let mut writers = BTreeSet::new();
        self.with_running(|_, running| writers.extend(running.watch.replica(Replica::actor)));
        let latest_ms = snapshots.iter().map(|snapshot| snapshot.now_ms).max().unwrap_or_default();
        let mut stores = snapshots.iter();
        self.with_running(|_, running| {
            let Some(Snapshot { entries, now_ms, .. }) = stores.next() else { return };
            let held = entries.iter().map(|(key, entry)| (key, entry)).collect();
            let ledger = self.ledger().lock();
            let outcome = Outcome { ledger: &ledger, running, held, now_ms: *now_ms };
            let failures = Failures {
                running: &labels,
                writers: &writers,
                has_crash: ledger.has_crash(),
                is_dropped: false,
            };
            running.watch.report(outcome.check_flush());
            running.watch.report(outcome.check_registers(latest_ms));
            running.watch.report(outcome.check_contributions(failures));
            let registers = Vec::from_iter(ledger.expected().into_keys().cloned());
            // A read may report an expiry or an invalidation to the ledger.
            drop(ledger);
            for key in registers {
                running.watch.shown(&key, running.node.engine().get(&key).as_ref());
            }
        });
        self.check_evicted_keys();
    }

    /// Checks that every remaining copy of a key that some node evicted is current and complete.
    fn check_evicted_keys(&self) {
        let snapshots = self.snapshots();
        let running: Vec<String> = snapshots.iter().map(|snapshot| snapshot.name.clone()).collect();
        let ledger = self.ledger().lock();
        let mut checked = BTreeSet::new();
        for Snapshot { name, entries, now_ms, .. } in &snapshots {
            for (key, entry) in entries {
                if ledger.was_evicted(key)
                    && entry.kind(*now_ms).is_some()
                    && checked.insert((key, entry.version()))
                    && let Err(broken) = ledger.check_at_rest(key, entry, &running)
                {
                    self.violation(broken.rule, format!("{name}: {}", broken.detail));
                }
            }
        }
    }
}

/// The entries of one converged node.
struct Outcome<'a> {
    ledger: &'a Ledger,
    running: &'a Running,
    held: BTreeMap<&'a Bytes, &'a Entry>,
    now_ms: u64,
}

impl Outcome<'_> {
    /// Returns whether this node may lack writes to a key. A key that another owner has kept may be absent here, but
    /// a copy of it must have every write.
    fn is_excused_by_eviction(&self, key: &Bytes) -> bool {
        self.ledger.was_evicted(key) && (self.ledger.was_lost(key) || !self.held.contains_key(key))
    }

    fn check_flush(&self) -> Checked {
        let (flushed, latest) = (self.running.watch.replica(Replica::flushed), self.ledger.flushed());
        require(flushed == latest || self.ledger.crashed_with_flush(), "a flush reaches every node", || {
            format!("{flushed} and not {latest}")
        })
    }

    /// Checks that each register has its latest value and expiry. `latest_ms` is the time of the clock that is
    /// furthest ahead.
    fn check_registers(&self, latest_ms: u64) -> Checked {
        self.held.iter().try_for_each(|(key, entry)| self.ledger.recognise(key, entry))?;
        let (ledger, engine) = (self.ledger, self.running.node.engine());
        let face = |key: &Bytes| self.held.get(key).map(|entry| Face::at(entry, self.now_ms));
        let is_right = |key: &Bytes, wanted: &Entry| {
            let (rank, face) = (Face::of(wanted).rank(), face(key));
            let is_dead = face.is_none_or(|face| face.visible().is_none());
            let should_be_dead = Face::at(wanted, latest_ms).visible().is_none();
            let has_expired = ledger.histories().get(key).is_some_and(|one| one.has_expired_for_good(rank.0));
            // A write that is lost or whose record is gone uncovers older ones, which the key's history judges.
            let is_lost = ledger.crashed_with(key) >= Some(rank) || ledger.slot_lost(key).is_some();
            let is_gone =
                ledger.is_removed(key, rank) && (should_be_dead || ledger.is_invalidated(key, rank.0));
            // A clock that was ahead may have expired the value, which the node's own model has checked.
            [self.now_ms, u64::MAX - 1].iter().any(|now_ms| face == Some(Face::at(wanted, *now_ms)))
                || is_dead && (should_be_dead || has_expired || ledger.is_invalidated(key, rank.0))
                || (is_lost || is_gone) && (is_dead || face.map(|face| face.rank()) < Some(rank))
        };
        let expected = ledger.expected();
        let owned = expected.iter().filter(|(key, _)| engine.holds(key) && !self.is_excused_by_eviction(key));
        let is_carried = |key: &Bytes, wanted: &Entry| {
            ledger.with_later_expiries(key, wanted).iter().any(|it| is_right(key, it))
        };
        let wrong =
            Vec::from_iter(owned.filter(|(key, wanted)| !is_right(key, wanted) && !is_carried(key, wanted)));
        require(wrong.is_empty(), "the latest acknowledged write wins", || {
            let shown = wrong.iter().take(DIFFERENCES_SHOWN);
            let shown =
                shown.map(|(key, wanted)| format!("{} is {:?}, expected {wanted:?}", show(key), face(key)));
            format!("{} keys are wrong: {}", wrong.len(), Vec::from_iter(shown).join("; "))
        })
    }

    fn check_contributions(&self, failures: Failures<'_>) -> Checked {
        let (ledger, engine) = (self.ledger, self.running.node.engine());
        let mut judged =
            ledger.histories().iter().filter(|(key, history)| engine.holds(key) && !history.is_unjudged);
        judged.try_for_each(|(key, history)| {
            let is_dropped = self.is_excused_by_eviction(key) || ledger.slot_lost(key).is_some();
            let (entry, failures) = (self.held.get(key).copied(), Failures { is_dropped, ..failures });
            history.check_outcome(entry, self.now_ms, failures).map_err(|broken| broken.of_key(key))
        })
    }
}
