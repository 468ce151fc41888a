//! Passes each change that a node reports to the trace and to the models.

use std::sync::Weak;
use std::time::Duration;

use rumour::NodeId;
use rumour::internals::{FaultPoint, Limit, Observer, Removal};
use rumour_crdt::{ActorId, Entry, Stamp};
use tokio::time::Instant;

use super::Watch;
use crate::check::rollback::undoes_routed;
use crate::check::state::State;
use crate::check::{is_collection, require, show};

impl Observer for Watch {
    fn minted(&self, node: &NodeId, key: &[u8], before: Option<&Entry>, after: &Entry) {
        self.world.trace().merge_into(node.as_str(), "write", key, after.version(), &State(after));
        self.report(self.ledger.lock().mint(key, before, after));
        self.record(key, |history, site| history.mint(site, before, after));
        if self.is_worker {
            self.ledger.lock().await_answer(key, after);
        }
        self.report(require(
            after.newest() > self.floor,
            "a node reads its peers' clocks before it writes",
            || format!("{} is not later than {}", after.newest(), self.floor),
        ));
        self.stored(key, before, after);
        self.change("a write", |replica, now_ms| replica.mint(key, before, after, now_ms));
    }

    fn merged(&self, node: &NodeId, key: &[u8], before: Option<&Entry>, incoming: &Entry, after: &Entry) {
        // A recall runs in the task of its client, which outlives a simulated crash and stores the copies that it has.
        if before.is_none() && self.is_torn_down() {
            return;
        }
        self.world.trace().merge_into(node.as_str(), "merge", key, after.version(), &State(after));
        self.report(self.ledger.lock().recognise(key, incoming));
        self.record(key, |history, site| history.merge(site, before, incoming, after));
        self.check_expiry(key, incoming);
        let ahead_ms =
            incoming.newest().time.millis().saturating_sub(self.now_ms().max(self.clock.right_ms()));
        self.report(require(
            ahead_ms <= self.ahead_ms_max(),
            "no entry with a far-future timestamp is merged",
            || format!("{} of {} is {ahead_ms} ms ahead", incoming.newest(), show(key)),
        ));
        if before.is_some_and(|before| before.stamp() != incoming.stamp()) && is_collection(key) {
            self.ledger.lock().epochs_met(key, Instant::now());
        }
        self.stored(key, before, after);
        self.change("a merge", |replica, now_ms| replica.merge(key, before, incoming, after, now_ms));
    }

    fn fenced(&self, node: &NodeId, key: &[u8], sent: &Entry, kept: &Entry) {
        let change = format_args!("{} becomes {}", State(sent), State(kept));
        self.world.trace().merge_into(node.as_str(), "fence", key, kept.version(), &change);
        let is_eviction = self.has_evicted_volatile(key, sent);
        self.record(key, |history, site| history.fence(site, sent, kept, is_eviction));
    }

    fn invalidated(&self, node: &NodeId, key: &[u8], before: Option<&Entry>, after: &Entry) {
        self.world.trace().merge_into(node.as_str(), "invalidation", key, after.version(), &State(after));
        self.report(self.ledger.lock().invalidate(key, after));
        self.record(key, |history, site| history.invalidate(site, before, after));
        if let Some(before) = before {
            self.change("an invalidation", |replica, now_ms| replica.invalidate(key, before, after, now_ms));
        }
    }

    fn expired(&self, node: &NodeId, key: &[u8], after: &Entry) {
        self.world.trace().merge_into(node.as_str(), "expiry", key, after.version(), &State(after));
        self.check_expiry(key, after);
        self.record(key, |history, site| history.see(after, site.now_ms).map(drop));
        self.change("an expiry", |replica, now_ms| replica.expire(key, after, now_ms));
    }

    fn evicted(&self, node: &NodeId, key: &[u8], entry: &Entry, _unacknowledged: bool) {
        if self.is_torn_down() {
            return;
        }
        self.world.trace().merge_into(node.as_str(), "eviction", key, entry.version(), &State(entry));
        self.dropped(key, entry);
        self.change("an eviction", |replica, now_ms| replica.evict(key, entry, now_ms));
    }

    fn purged(&self, _: &NodeId, key: &[u8], entry: &Entry) {
        self.report(self.check_purge(key, entry));
    }

    fn reset(&self, node: &NodeId, key: &[u8], answered: &[ActorId], asked: Instant) {
        // A recall runs in the task of its client, which outlives a simulated crash.
        if !self.is_torn_down() && self.ledger.lock().was_evicted(key) {
            self.world.trace().merge_into(
                node.as_str(),
                "reset",
                key,
                0,
                &format_args!("{answered:?} have answered"),
            );
            self.report(self.check_reset(key, answered, asked));
            self.ledger.lock().lose(key);
        }
    }

    fn discarded(&self, node: &NodeId, key: &[u8], entry: &Entry) {
        self.world.trace().merge_into(node.as_str(), "discard", key, entry.version(), &State(entry));
        self.report(self.ledger.lock().recognise(key, entry));
        self.dropped(key, entry);
        self.change("a discarded entry", |replica, now_ms| replica.discard(key, now_ms));
    }

    fn flushed(&self, node: &NodeId, watermark: Stamp) {
        self.world.trace().merge_into(node.as_str(), "flush", &[], watermark.time.bits(), &watermark);
        self.ledger.lock().flush(watermark);
        self.change("a flush", |replica, _| replica.flush(watermark));
    }

    fn restored_routed(
        &self,
        node: &NodeId,
        key: &[u8],
        before: Option<&Entry>,
        after: Option<&Entry>,
        is_routed: &dyn Fn(Stamp) -> bool,
    ) {
        let version = after.map_or(0, Entry::version);
        let state = after.map_or_else(|| "absent".to_owned(), |entry| State(entry).to_string());
        self.world.trace().merge_into(node.as_str(), "rollback", key, version, &state);
        if let Some(before) = before.filter(|before| undoes_routed(before, after, is_routed)) {
            self.ledger.lock().undo(key, before);
        }
        // Without its tombstone, a node cannot tell whether a delete was routed, so the successor's state wins.
        let forced = self.seen.lock().replica.take_forced(key);
        if let Some(tombstone) = forced {
            self.ledger.lock().undo(key, &tombstone);
        }
        if let Some(after) = after {
            self.report(self.ledger.lock().recognise(key, after));
        }
        self.change("a rollback", |replica, now_ms| replica.restore(key, before, after, now_ms));
    }

    fn flush_undone(&self, node: &NodeId, watermark: Stamp) {
        self.world.trace().note(format_args!("{node} lowers its flush watermark to {watermark}"));
        let undone = self.seen.lock().replica.undo_flush(watermark);
        self.ledger.lock().undo_flush(undone);
    }

    fn rolled_back(&self, _: &NodeId, source: ActorId, began: Instant, is_routed: &dyn Fn(Stamp) -> bool) {
        let source = self.ledger.lock().watches.get(&source).and_then(Weak::upgrade);
        if let Some(source) = source {
            self.report(self.check_rollback(&source, began, is_routed));
        }
    }

    fn removed(&self, node: &NodeId, key: &[u8], entry: &Entry, why: Removal) {
        if why == Removal::Released && self.is_torn_down() {
            return;
        }
        self.world.trace().merge_into(
            node.as_str(),
            "removal",
            key,
            entry.version(),
            &format_args!("{why:?}"),
        );
        if why == Removal::Released {
            self.ledger.lock().release(&self.label, key, Instant::now());
            self.ledger.lock().give_up(key, entry);
            if self.ledger.lock().was_evicted(key) {
                self.note_if_last_copy(key, entry);
            }
        }
        if why == Removal::Forced {
            self.ledger.lock().note_dropped(key, entry);
        }
        self.report(self.ledger.lock().remove(key, entry, why, self.clock.now_ms()));
        self.record(key, |history, site| history.remove(site, entry, why));
        self.change("a removal", |replica, _| replica.remove(key, entry, why));
    }

    fn slots_lost(&self, node: &NodeId, slots: &[u16]) {
        self.world.trace().note(format_args!("{node} reports the loss of {} slots", slots.len()));
        self.ledger.lock().lose_slots(slots, Instant::now());
    }

    fn progress(&self, node: &NodeId, what: std::fmt::Arguments<'_>) {
        self.world.trace().note(format_args!("{node} {what}"));
        self.ledger.lock().adopt(&self.label, |key| self.is_owner(key));
    }

    fn timer(&self, node: &NodeId, name: &'static str) {
        self.world.trace().timer(node.as_str(), name);
        if matches!(name, "granter-silent" | "loader-suspect") {
            self.ledger.lock().granter_silent = Some(Instant::now());
        }
        self.change("a timer", |_, _| Ok(()));
    }

    fn delay_at(&self, point: FaultPoint) -> Duration {
        self.injector.delay_at(point)
    }

    fn fails_at(&self, point: FaultPoint) -> bool {
        self.injector.fails_at(point)
    }

    fn lowered(&self, limit: Limit) -> Option<usize> {
        self.injector.lowered(limit)
    }
}
