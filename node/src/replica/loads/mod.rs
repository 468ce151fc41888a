//! Single-flight loading: one caller at a time loads a key from its origin, and the result goes to all
//! waiters.
//!
//! Does no I/O. A node has two of these tables: one for the leases that it grants to cluster members, and one
//! for its own callers, of which one requests the lease for all.

mod shown;
mod sources;
pub(crate) mod stale_values;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst, fence};
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::Stamp;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::base::lock_order::{Mutex, rank};
use crate::replica::store::invalidations::Basis;
pub(crate) use shown::{ObservedKeys, WatchGuard};
pub(crate) use sources::{Breaker, Sources};

/// The interval at which a loader renews its lease.
pub(crate) const RENEW_INTERVAL: Duration = Duration::from_secs(3);
/// The time without a renewal after which a lease expires.
const LEASE_TIMEOUT: Duration = Duration::from_secs(10);
const _: () = assert!(LEASE_TIMEOUT.as_millis() > 2 * RENEW_INTERVAL.as_millis(), "a renewal may be lost");
/// The interval between checks for expired leases.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of concurrent loads, and of keys remembered as having no value.
const KEYS_LIMIT: usize = 65_536;
/// The start of the reason of an [unstorable](LoadOutcome::unstorable) outcome. Nodes of all versions exchange it.
const UNSTORABLE: &str = "the loaded value cannot be stored: ";
/// The start of the reason of a failure that the granter counts for another key of the same batch.
pub(crate) const BATCH_FAILED: &str = "the key's batch failed: ";

/// The result of a load.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LoadOutcome {
    Value(Bytes),
    /// The key's previous value, because the load failed or is still running.
    Stale(Bytes),
    /// The key has no value.
    Nothing,
    /// The load failed for this reason.
    Failed(String),
    /// No load is running any more. The caller should try again.
    Lost,
}

impl LoadOutcome {
    /// Returns the outcome of a load whose value can be neither cached nor sent to the waiters. It is a failure
    /// with a fixed reason, because nodes of wire version 6 would refuse a new variant.
    pub(crate) fn unstorable(problem: impl Display) -> Self {
        Self::Failed(format!("{UNSTORABLE}{problem}"))
    }

    /// Returns the value that the load has found.
    pub(crate) fn value(&self) -> Option<&Bytes> {
        match self {
            Self::Value(value) => Some(value),
            _ => None,
        }
    }

    /// Returns whether the load was [unstorable](Self::unstorable), so that each waiter needs its own.
    pub(crate) fn is_unstorable(&self) -> bool {
        matches!(self, Self::Failed(reason) if reason.starts_with(UNSTORABLE))
    }

    /// Returns whether this failure is [counted for another key](BATCH_FAILED).
    pub(crate) fn is_repeated_failure(&self) -> bool {
        matches!(self, Self::Failed(reason) if reason.starts_with(BATCH_FAILED))
    }
}

/// The lifetime and dependencies with which a loaded value is cached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Keep {
    pub(crate) lifetime: Lifetime,
    pub(crate) basis: Basis,
}

impl From<Lifetime> for Keep {
    fn from(lifetime: Lifetime) -> Self {
        Self { lifetime, basis: Basis::default() }
    }
}

/// Whether a loaded value was cached, and if not, why.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kept {
    Yes,
    /// The load failed. Holds the key's previous value.
    Stale(Bytes),
    /// A later write exists, or there is no room.
    No,
    /// The key or one of its tags was invalidated during the load. Some waiters may have arrived after the
    /// invalidation.
    Invalidated,
}

/// How long a loaded value is cached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Lifetime {
    /// The default TTL of the key's namespace.
    AsUsual,
    Millis(u64),
    /// The value is not cached. Only the current waiters receive it.
    Not,
}

/// The decision on a request to load a key.
#[derive(Debug)]
pub(crate) enum LoadDecision {
    /// The caller loads the key. Holds the number of the load.
    Loads(u64),
    /// Another caller is loading the key.
    Waits(watch::Receiver<Option<LoadOutcome>>),
    /// The value is cached by now, or the key is known to have no value.
    Ended(LoadOutcome),
    /// Try again after this delay. A value loaded now might not get a later stamp than the latest write.
    Later(Duration),
    /// There are too many loads to track this one. The caller loads the key anyway.
    Full,
}

/// A requester's knowledge of a key, and the results that it accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Known {
    /// The stamp of the latest write that the requester knows.
    pub(crate) write: Stamp,
    /// When that write happened, if a client of the requester made it. Stamps alone are not enough, because a node whose
    /// clock is ahead may have given an earlier write a later stamp.
    pub(crate) changed: Option<Instant>,
    /// Whether the requester accepts a stale value.
    pub(crate) stale: StaleUse,
    /// Whether the requester has the value of `write` and wants to refresh it.
    pub(crate) refreshes: bool,
}

impl Known {
    pub(crate) fn of(write: Stamp) -> Self {
        Self { write, changed: None, stale: StaleUse::Never, refreshes: false }
    }
}

/// The choice of a requester that finds another caller loading its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfBusy {
    Wait,
    /// Return [`LoadOutcome::Lost`] immediately.
    Return,
}

/// When a requester accepts a stale value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StaleUse {
    Never,
    /// Only if the source fails. Otherwise the requester waits for a load.
    Later,
    /// Also while another caller is loading.
    Now,
}

/// The stamps that are fixed at the start of a load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LoadStart {
    /// The latest write of the key that was known at the start.
    pub(crate) after: Stamp,
    /// The stamp for the loaded value. `None` if no stamp is certain to be later than `after`, in which case
    /// the value is not cached.
    pub(crate) stamp: Option<Stamp>,
}

/// A load that has ended. The guard that it [holds](Loads) is released when this is dropped.
pub(crate) struct Ended<H> {
    pub(crate) key: Bytes,
    pub(crate) begun: LoadStart,
    /// Whether the key has not changed since the load began.
    pub(crate) is_latest: bool,
    began: Instant,
    waiting: watch::Sender<Option<LoadOutcome>>,
    _hold: H,
}

impl<H> Ended<H> {
    /// Sends the outcome to the waiters.
    pub(crate) fn notify_waiters(&self, outcome: LoadOutcome) {
        self.waiting.send_replace(Some(outcome));
    }
}

struct Load<H> {
    key: Bytes,
    /// The incarnation that runs the load.
    loader: u64,
    begun: LoadStart,
    is_latest: bool,
    began: Instant,
    renewed: Instant,
    waiting: watch::Sender<Option<LoadOutcome>>,
    hold: H,
}

/// The loads in flight. Each holds a guard `H` for its duration.
pub(crate) struct Loads<H> {
    table: Mutex<Table<H>, rank::Loads>,
    /// The number of loads and remembered misses. While it is zero, writes skip the lookup.
    noted: AtomicUsize,
}

/// A remembered miss: a load found that the key has no value.
struct Nothing {
    /// When this record expires.
    until: Instant,
    /// The latest write that was known at the start of the load. `began` is the time of that start.
    after: Stamp,
    began: Instant,
}

struct Table<H> {
    last: u64,
    loads: BTreeMap<u64, Load<H>>,
    /// The running load of each key that has not changed since the load began.
    latest: BTreeMap<Bytes, u64>,
    /// The keys that are known to have no value.
    nothing: BTreeMap<Bytes, Nothing>,
    /// The time of the last check for expired leases.
    looked: Option<Instant>,
}

impl<H> Default for Loads<H> {
    fn default() -> Self {
        let loads = BTreeMap::new();
        let latest = BTreeMap::new();
        let nothing = BTreeMap::new();
        Self {
            table: Mutex::new(Table { last: 0, loads, latest, nothing, looked: None }),
            noted: AtomicUsize::new(0),
        }
    }
}

impl<H> Loads<H> {
    /// Handles a request from `loader` to load a key. If the load may start, calls `begin`, which returns
    /// either the load's stamps and guard, or another decision for the requester. Every later change of the
    /// key must be [reported](Self::changed).
    pub(crate) fn ask(
        &self,
        key: &Bytes,
        loader: u64,
        known: Known,
        now: Instant,
        begin: impl FnOnce() -> Result<(LoadStart, H), LoadDecision>,
    ) -> LoadDecision {
        let mut table = self.table.lock();
        table.expire_leases(now);
        // The requester may know of a change that has not arrived here yet.
        table.changed(key, |after, began| {
            known.write > after || known.changed.is_some_and(|changed| changed >= began)
        });
        if table.nothing.get(key).is_some_and(|nothing| now < nothing.until) {
            return LoadDecision::Ended(LoadOutcome::Nothing);
        }
        if let Some(load) = table.latest.get(key).and_then(|number| table.loads.get(number)) {
            return LoadDecision::Waits(load.waiting.subscribe());
        }
        if table.loads.len() >= KEYS_LIMIT {
            return LoadDecision::Full;
        }
        // Register the load first: a later change then finds it, and `begin` sees any earlier change.
        let number = table.last + 1;
        table.latest.insert(key.clone(), number);
        self.noted.store(table.noted() + 1, SeqCst);
        fence(SeqCst);
        let turn = match begin() {
            Ok((begun, hold)) => {
                table.last = number;
                let waiting = watch::channel(None).0;
                let load = Load {
                    key: key.clone(),
                    loader,
                    begun,
                    is_latest: true,
                    began: now,
                    renewed: now,
                    waiting,
                    hold,
                };
                table.loads.insert(number, load);
                LoadDecision::Loads(number)
            }
            Err(turn) => {
                table.latest.remove(key);
                turn
            }
        };
        self.noted.store(table.noted(), SeqCst);
        turn
    }

    /// Sets the latest known write of a load that has already begun to the result of `newest`, and returns
    /// it.
    pub(crate) fn set_latest_write(&self, number: u64, newest: impl FnOnce() -> Stamp) -> Stamp {
        let mut table = self.table.lock();
        // Any write from now on is reported once the table is unlocked.
        let after = newest();
        table.loads.get_mut(&number).into_iter().for_each(|load| load.begun.after = after);
        after
    }

    /// Renews the lease of a load. Returns `false` if `loader` has no such load.
    pub(crate) fn renew(&self, number: u64, loader: u64, now: Instant) -> bool {
        let mut table = self.table.lock();
        let load = table.loads.get_mut(&number).filter(|load| load.loader == loader);
        load.map(|load| load.renewed = now).is_some()
    }

    /// Ends a load. If it found no value, `nothing_until` says how long to remember the miss, unless the key
    /// has changed.
    pub(crate) fn end(&self, number: u64, loader: u64, nothing_until: Option<Instant>) -> Option<Ended<H>> {
        let mut table = self.table.lock();
        if table.loads.get(&number)?.loader != loader {
            return None;
        }
        let ended = table.end(number)?;
        if let Some(until) = nothing_until.filter(|_| ended.is_latest) {
            if table.nothing.len() >= KEYS_LIMIT {
                table.nothing.pop_first();
            }
            let nothing = Nothing { until, after: ended.begun.after, began: ended.began };
            table.nothing.insert(ended.key.clone(), nothing);
        }
        self.noted.store(table.noted(), SeqCst);
        Some(ended)
    }

    /// Reports a change of `key`, whose latest write is `newest`. Later requesters must not get the result of
    /// an earlier load.
    pub(crate) fn changed(&self, key: &[u8], newest: Stamp) {
        self.outdate(key, |after| newest > after);
    }

    /// Reports a change of `key` that this node has not stored, so that no running load can know of it.
    pub(crate) fn changed_elsewhere(&self, key: &[u8]) {
        self.outdate(key, |_| true);
    }

    /// `began_before` is given the latest write that was known at the start of a load.
    #[inline]
    fn outdate(&self, key: &[u8], began_before: impl Fn(Stamp) -> bool) {
        // This fence pairs with the one in `ask`: the change precedes this check, and a load is registered
        // before it reads the key.
        fence(SeqCst);
        if self.noted.load(SeqCst) > 0 {
            self.table.lock().changed(key, |after, _| began_before(after));
        }
    }

    /// Reports that all keys have changed.
    pub(crate) fn all_changed(&self) {
        let mut table = self.table.lock();
        table.latest.clear();
        table.nothing.clear();
        table.loads.values_mut().for_each(|load| load.is_latest = false);
    }

    /// Ends the loads whose leases have expired.
    pub(crate) fn expire_leases(&self, now: Instant) {
        if self.noted.load(SeqCst) > 0 {
            let mut table = self.table.lock();
            table.expire_leases(now);
            self.noted.store(table.noted(), SeqCst);
        }
    }

    /// Ends the loads of an incarnation that is gone or suspect. Returns whether it had any.
    pub(crate) fn gone(&self, loader: u64) -> bool {
        let mut table = self.table.lock();
        let before = table.loads.len();
        table.end_all(|load| load.loader == loader);
        self.noted.store(table.noted(), SeqCst);
        table.loads.len() < before
    }
}

impl<H> Table<H> {
    fn noted(&self) -> usize {
        self.loads.len() + self.nothing.len()
    }

    /// Drops the remembered miss of a changed key and marks its load as outdated, if they began before the
    /// change. `began_before` decides that from the latest write known at their start and from their start
    /// time.
    fn changed(&mut self, key: &[u8], began_before: impl Fn(Stamp, Instant) -> bool) {
        if self.nothing.get(key).is_some_and(|nothing| began_before(nothing.after, nothing.began)) {
            self.nothing.remove(key);
        }
        if let Some(number) = self.latest.get(key)
            && let Some(load) = self.loads.get_mut(number)
            && began_before(load.begun.after, load.began)
        {
            load.is_latest = false;
            self.latest.remove(key);
        }
    }

    fn end(&mut self, number: u64) -> Option<Ended<H>> {
        let Load { key, begun, is_latest, began, waiting, hold, .. } = self.loads.remove(&number)?;
        if is_latest {
            self.latest.remove(&key);
        }
        Some(Ended { key, begun, is_latest, began, waiting, _hold: hold })
    }

    fn end_all(&mut self, which: impl Fn(&Load<H>) -> bool) {
        let numbers: Vec<u64> =
            self.loads.iter().filter(|(_, load)| which(load)).map(|(number, _)| *number).collect();
        numbers
            .into_iter()
            .filter_map(|number| self.end(number))
            .for_each(|ended| ended.notify_waiters(LoadOutcome::Lost));
    }

    fn expire_leases(&mut self, now: Instant) {
        if self.looked.is_some_and(|looked| now.saturating_duration_since(looked) < EXPIRY_CHECK_INTERVAL) {
            return;
        }
        self.looked = Some(now);
        self.end_all(|load| now.saturating_duration_since(load.renewed) > LEASE_TIMEOUT);
        self.nothing.retain(|_, nothing| now < nothing.until);
    }
}

#[cfg(test)]
mod tests;
