//! The observer of one node incarnation. It feeds the models and the trace, and reports violations.

mod copies;
mod observer;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use rumour::EvictionPolicy;
use rumour::internals::Engine;
use rumour_crdt::{ActorId, Body, Entry, Stamp};
use tokio::time::Instant;

use super::state::State;
use super::{
    Broken, Checked, ContributionHistory, Eviction, Ledger, Protection, Replica, Shown, Site, is_journal,
    is_sourced, is_unrecorded, require, shown_of,
};
use crate::clock::SimClock;
use crate::cluster::{INVALIDATED_PREFIXES, Injector};
use crate::runner::World;

/// Observes one incarnation from its start until well after it stops.
pub(crate) struct Watch {
    world: World,
    /// The node's name and start number, for reports.
    label: String,
    clock: SimClock,
    /// The node's engine, which provides the time that the node uses. It is created after the watch.
    pub(super) engine: OnceLock<Engine>,
    pub(super) ledger: Arc<Mutex<Ledger>>,
    /// Maximum time by which an expiry may be early, measured in true time. If unset, there is no limit.
    early_ms_max: Arc<OnceLock<u64>>,
    /// Maximum time by which the stamp of a received entry may be ahead of the node's clock.
    skew_ms_max: u64,
    /// The highest stamp that this node's peers knew when it started, in cases where the node must have
    /// learned it.
    floor: Stamp,
    protection: Protection,
    is_worker: bool,
    /// Whether the node started before the first write of the run, so that every write was meant to reach it.
    saw_all_writes: bool,
    injector: Arc<Injector>,
    seen: Mutex<Seen>,
}

#[derive(Debug)]
struct Seen {
    replica: Replica,
    /// When each key last changed.
    stored_at: BTreeMap<Bytes, Instant>,
    ended: bool,
}

impl Watch {
    pub(crate) fn new(
        world: World,
        label: String,
        clock: SimClock,
        ledger: Arc<Mutex<Ledger>>,
        skew_ms_max: u64,
    ) -> Self {
        let seen = Mutex::new(Seen { replica: Replica::new(), stored_at: BTreeMap::new(), ended: false });
        let (engine, early_ms_max) = (OnceLock::new(), Arc::default());
        let saw_all_writes = !ledger.lock().has_writes();
        Self {
            world,
            label,
            clock,
            engine,
            ledger,
            early_ms_max,
            skew_ms_max,
            floor: Stamp::ZERO,
            protection: Protection::default(),
            is_worker: false,
            saw_all_writes,
            injector: Arc::default(),
            seen,
        }
    }

    /// Sets which entries the node may not evict.
    pub(crate) fn protecting(self, protection: Protection) -> Self {
        Self { protection, ..self }
    }

    pub(crate) fn protection(&self) -> Protection {
        self.protection
    }

    /// Returns whether the node holds a value that its policy allows it to evict.
    pub(crate) fn has_evictable_value(&self) -> bool {
        let is_evictable =
            |(key, entry): (&Bytes, &Entry)| entry.is_visible() && !self.protection.covers(key, entry);
        self.replica(|replica| replica.entries().iter().any(is_evictable))
    }

    /// Sets whether the node is a worker, whose failures excuse no answered write.
    pub(crate) fn of_worker(self, is_worker: bool) -> Self {
        Self { is_worker, ..self }
    }

    pub(crate) fn is_worker(&self) -> bool {
        self.is_worker
    }

    pub(crate) fn saw_all_writes(&self) -> bool {
        self.saw_all_writes
    }

    /// Requires every stamp that the node creates to be later than `floor`.
    pub(crate) fn above(self, floor: Stamp) -> Self {
        Self { floor, ..self }
    }

    /// Requires that no expiry is more than `early_ms_max` early, once that limit is set.
    pub(crate) fn expiring(self, early_ms_max: Arc<OnceLock<u64>>) -> Self {
        Self { early_ms_max, ..self }
    }

    /// Lets `injector` decide what happens at the node's fault points.
    pub(crate) fn injecting(self, injector: Arc<Injector>) -> Self {
        Self { injector, ..self }
    }

    /// Returns the node's flush watermark, if the node has made that flush itself.
    pub(crate) fn own_flush(&self) -> Option<Stamp> {
        let engine = self.engine.get()?;
        let me = engine.members().into_iter().find(|member| member.node == *engine.node())?;
        let flushed = self.replica(Replica::flushed);
        (flushed.actor.get() == me.incarnation).then_some(flushed)
    }

    /// Sets the engine of the watched node.
    pub(crate) fn attach(self: &Arc<Self>, engine: Engine) {
        if let Some(me) = engine.members().into_iter().find(|member| member.node == *engine.node()) {
            self.ledger.lock().watches.insert(ActorId::new(me.incarnation), Arc::downgrade(self));
        }
        // Each start has its own watch, so the engine is set only once.
        let _ = self.engine.set(engine);
    }

    /// Returns the time that the node uses. Each scenario decides how far it may be from the true time.
    pub(super) fn now_ms(&self) -> u64 {
        self.engine.get().map_or_else(|| self.clock.now_ms(), Engine::now_ms)
    }

    /// Returns the node's name and start number.
    pub(crate) fn label(&self) -> &str {
        &self.label
    }

    /// Marks the node as stopped. Any later activity is a violation.
    pub(crate) fn end(&self) {
        self.seen.lock().ended = true;
        let mut held = self.replica(|replica| replica.entries().clone());
        held.retain(|key, _| self.ledger.lock().was_evicted(key));
        held.iter().for_each(|(key, entry)| self.note_if_last_copy(key, entry));
    }

    /// Runs `read` on the model of this incarnation.
    pub(crate) fn replica<R>(&self, read: impl FnOnce(&Replica) -> R) -> R {
        read(&self.seen.lock().replica)
    }

    /// Runs a client's delete, and checks that it got a timestamp, whatever it replies. The ledger then requires that
    /// it wins over every earlier write. A node that knows no other member has nobody to send a delete to.
    pub(crate) fn delete<R, E>(&self, key: &[u8], delete: impl FnOnce() -> Result<R, E>) -> Result<R, E> {
        let replaced = || self.ledger.lock().history_mut(key).replacements();
        let before = replaced();
        let reply = delete()?;
        let configuration = self.engine.get().and_then(Engine::configuration);
        let has_others = configuration.is_some_and(|known| known.members().len() > 1);
        self.report(require(
            replaced() > before || !has_others,
            "a delete counts whatever it replies",
            || super::show(key),
        ));
        Ok(reply)
    }

    /// Checks that the `value` which a client read is the one that the node holds.
    pub(crate) fn shown(&self, key: &[u8], value: Option<&Bytes>) {
        let now_ms = self.now_ms();
        let seen = self.seen.lock();
        let expected = seen.replica.visible(key, now_ms);
        if value != expected {
            let key = super::show(key);
            let detail = format!("{key} was read as {value:?}, expected {expected:?}");
            self.report(Err(Broken { rule: "a read returns the stored value", detail }));
        }
    }

    /// Checks that the counter or collection which a client read is the one that the node holds.
    pub(crate) fn shown_collection(&self, key: &[u8], shown: &Shown) {
        let now_ms = self.now_ms();
        let seen = self.seen.lock();
        let held = seen.replica.entries().get(key);
        let expected = held.map_or_default(|entry| shown_of(entry, now_ms));
        if *shown != expected {
            let key = super::show(key);
            let detail = format!("{key} was read as {shown:?}, expected {expected:?}");
            self.report(Err(Broken { rule: "a read returns the stored value", detail }));
        }
    }

    /// Checks that a client's scan of all keys at one instant returned the keys that the node holds. Expiries
    /// during the scan take memory, so a key that was returned early may have been evicted since.
    pub(crate) fn walked(&self, keys: &BTreeSet<Bytes>) {
        let now_ms = self.now_ms();
        let seen = self.seen.lock();
        let visible = |(key, entry): (&Bytes, &Entry)| {
            entry.kind(now_ms).filter(|_| !is_journal(key)).map(|_| key.clone())
        };
        let expected: BTreeSet<_> = seen.replica.entries().iter().filter_map(visible).collect();
        let evicted = |key: &Bytes| keys.contains(key) && self.ledger.lock().was_evicted_at(&self.label, key);
        // A scan omits an invalidated value at once, but the model keeps it until the node reclaims it.
        let may_be_hidden = |key: &Bytes| {
            let is_tagged = INVALIDATED_PREFIXES.iter().any(|prefix| key.starts_with(prefix.as_bytes()));
            !keys.contains(key) && (is_tagged || is_sourced(key))
        };
        let differing =
            keys.symmetric_difference(&expected).filter(|key| !evicted(key) && !may_be_hidden(key));
        let differing: Vec<_> = differing.map(|key| super::show(key)).collect();
        if !differing.is_empty() {
            let detail = format!("differing: {differing:?}");
            self.report(Err(Broken { rule: "a scan returns every key", detail }));
        }
    }

    /// Checks that an expiry, on this node or on the sender of the entry, did not take effect too early.
    fn check_expiry(&self, key: &[u8], entry: &Entry) {
        let at_ms = entry.expiry().at_ms.filter(|_| *entry.body() == Body::Expired);
        let early_ms = at_ms.unwrap_or(0).saturating_sub(self.clock.right_ms());
        let early_ms_max = self.early_ms_max.get().copied().unwrap_or(u64::MAX);
        self.report(require(early_ms <= early_ms_max, "nothing expires early", || {
            format!("{} expired {early_ms} ms early", super::show(key))
        }));
    }

    fn is_owner(&self, key: &[u8]) -> bool {
        self.engine.get().is_some_and(|engine| engine.holds(key))
    }

    /// Records and checks an event in the history of a key.
    fn record(&self, key: &[u8], event: impl FnOnce(&mut ContributionHistory, Site<'_>) -> Checked) {
        let is_owner = self.is_owner(key);
        let site = Site { node: &self.label, is_owner, now_ms: self.now_ms() };
        let checked = event(self.ledger.lock().history_mut(key), site);
        if checked.is_err() && !self.ledger.lock().history_mut(key).is_unjudged {
            self.report(checked.map_err(|broken| broken.of_key(key)));
        }
    }

    /// Checks a state that the node has just stored against its evictions.
    fn stored(&self, key: &[u8], before: Option<&Entry>, after: &Entry) {
        self.report(require(!after.is_delta(), "a store holds no deltas", || super::show(key)));
        if before.is_none_or(|before| before.version() != after.version()) {
            self.seen.lock().stored_at.insert(Bytes::copy_from_slice(key), Instant::now());
        }
        let is_shown = self.is_owner(key) && after.kind(self.now_ms()).is_some();
        let mut ledger = self.ledger.lock();
        // A node never refuses a state that it may not evict, although `volatile-ttl` may have evicted a later one.
        let is_protected = self.protection.covers(key, after);
        if is_shown && !is_protected && !is_unrecorded(key) {
            self.report(ledger.check_stored(&self.label, key, after, before.is_none()));
        }
        if is_protected {
            ledger.protect(&self.label, key, after, self.is_owner(key), Instant::now());
        }
    }

    /// Returns whether this node uses `volatile-ttl`, and some node has evicted a write that a copy has not replaced. A
    /// copy without an expiry may have missed that write, so the node may drop it.
    fn has_evicted_volatile(&self, key: &[u8], copy: &Entry) -> bool {
        self.protection.policy == Some(EvictionPolicy::VolatileTtl)
            && self.ledger.lock().was_evicted_since(key, copy.stamp().time)
    }

    /// Records an entry that the node evicted, purged, or discarded on arrival.
    fn dropped(&self, key: &[u8], entry: &Entry) {
        let by_owner = self.is_owner(key);
        let is_covered = by_owner && self.protection.covers(key, entry);
        let is_replaced = is_covered && self.ledger.lock().has_dropped_replacement(key, entry);
        let is_protected = is_covered && !is_replaced && !self.has_evicted_volatile(key, entry);
        self.report(require(!is_protected, "a node evicts only what its policy allows", || {
            format!("{} was {}", super::show(key), State(entry))
        }));
        self.record(key, |history, site| {
            history.see(entry, site.now_ms)?;
            if is_replaced {
                history.purge(entry);
            }
            Ok(())
        });
        self.ledger.lock().unprotect(&self.label, key, Instant::now());
        if self.is_worker {
            // The copies that a worker drops must never cost the cluster a key.
            return self.ledger.lock().give_up(key, entry);
        }
        self.note_if_last_copy(key, entry);
        let eviction =
            Eviction { node: self.label.clone(), by_owner, entry: entry.clone(), at: Instant::now() };
        self.ledger.lock().evict(key, eviction);
    }

    /// Reports a failed check as a violation.
    pub(crate) fn report(&self, checked: Checked) {
        if let Err(Broken { rule, detail }) = checked {
            self.world.violation(rule, format!("{}: {detail}", self.label));
        }
    }

    /// Returns how far ahead a merged stamp may be. The node measures its skew limit from the median of the
    /// peers' clocks. That median may itself be ahead of the true time by the limit, and is only known to
    /// within half of the limit.
    fn ahead_ms_max(&self) -> u64 {
        self.skew_ms_max * 5 / 2
    }

    /// A simulated crash runs the destructors of the node's requests, which release or evict the keys that they had pinned.
    fn is_torn_down(&self) -> bool {
        self.seen.lock().ended
    }

    fn change(&self, what: &str, change: impl FnOnce(&mut Replica, u64) -> Checked) {
        let mut seen = self.seen.lock();
        if seen.ended {
            let detail = format!("the observer was notified of {what}");
            self.report(Err(Broken { rule: "a stopped node changes nothing", detail }));
        }
        let changed = change(&mut seen.replica, self.now_ms());
        self.report(changed);
    }
}
