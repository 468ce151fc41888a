//! Change notifications for listeners that cache copies of keys.
//!
//! Pure state. If a listener cannot be notified precisely, it must drop everything, so it never misses a
//! change.

mod interference;
pub(crate) mod near_copies;
mod notices;
pub(crate) mod subscriptions;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use bytes::Bytes;
use tokio::sync::Notify;
use xxhash_rust::xxh3::xxh3_64;

use crate::base::database::{database_of, name_of};
use crate::base::lock_order::{Mutex, RwLock, rank};
pub(crate) use interference::InterferenceWatch;
pub use notices::Cause;
pub(crate) use notices::{Changed, Notices, Reason};

/// The number of shards of the tracked keys, each with its own lock.
const PARTS: usize = 64;
/// Maximum number of keys per shard, one million in total. Beyond it, each new key displaces another, whose
/// listeners must drop it.
const KEYS_LIMIT: usize = 1_000_000 / PARTS;
/// Maximum key bytes per shard, 64 MiB in total.
const KEY_BYTES_LIMIT: usize = (64 << 20) / PARTS;
/// Maximum number of changed keys queued for one listener.
const PENDING_LIMIT: usize = 10_000;
/// The number of key buckets for which the latest peer notice is recorded.
const NOTICE_BUCKETS: usize = 1024;

/// The destination of a listener's notifications. It is called under locks, so it must not use the store.
pub(crate) trait Recipient: Debug + Send + Sync + 'static {
    fn push(&self, key: Bytes, reason: Reason);

    fn push_everything(&self, reason: Reason);

    /// Called for every write that this node executes, if the listener has prefixes.
    fn note_local_write(&self, _key: &[u8]) {}
}

/// The pending notifications of one listener.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    pending: Mutex<Option<Notices>>,
    has_any: AtomicBool,
    arrived: Notify,
}

impl Recipient for Inbox {
    fn push(&self, key: Bytes, reason: Reason) {
        let mut pending = self.pending.lock();
        match &mut *pending {
            Some(Notices::Everything(_)) => return,
            Some(Notices::Keys(keys)) if keys.len() < PENDING_LIMIT => keys.push((key, reason)),
            Some(Notices::Keys(_)) => *pending = Some(Notices::Everything(Reason::default())),
            None => *pending = Some(Notices::Keys(vec![(key, reason)])),
        }
        self.arrive();
    }

    fn push_everything(&self, reason: Reason) {
        *self.pending.lock() = Some(Notices::Everything(reason));
        self.arrive();
    }
}

impl Inbox {
    /// Wakes the task that waits in [news](Self::news).
    pub(crate) fn arrive(&self) {
        self.has_any.store(true, SeqCst);
        self.arrived.notify_one();
    }

    /// Removes and returns the pending notifications.
    pub(crate) fn take(&self) -> Option<Changed> {
        self.take_notices().map(Changed::from)
    }

    /// Like `take`, with the reasons.
    pub(crate) fn take_notices(&self) -> Option<Notices> {
        if !self.has_any.load(SeqCst) {
            return None;
        }
        let mut pending = self.pending.lock();
        self.has_any.store(false, SeqCst);
        pending.take()
    }

    /// Waits for a notification. Only one task may wait at a time.
    pub(crate) async fn news(&self) {
        while !self.has_any.load(SeqCst) {
            self.arrived.notified().await;
        }
    }
}

/// A shard of the tracked keys, each with the IDs of the listeners to notify of its next change.
#[derive(Debug, Default)]
struct Part {
    keys: BTreeMap<Bytes, Vec<u64>>,
    key_bytes: usize,
}

impl Part {
    /// Adds a key that is not yet tracked. Returns the keys that it displaced, with their listeners.
    fn insert(&mut self, key: &[u8], id: u64) -> Vec<(Bytes, Vec<u64>)> {
        let mut forgotten = Vec::new();
        self.key_bytes += key.len();
        while (self.keys.len() >= KEYS_LIMIT || self.key_bytes > KEY_BYTES_LIMIT)
            && let Some(first) = self.keys.pop_first()
        {
            self.key_bytes -= first.0.len();
            forgotten.push(first);
        }
        self.keys.insert(Bytes::copy_from_slice(key), vec![id]);
        forgotten
    }

    fn remove(&mut self, key: &[u8]) -> Vec<u64> {
        self.keys.remove(key).inspect(|_| self.key_bytes -= key.len()).unwrap_or_default()
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

/// All listeners, by ID.
#[derive(Debug, Default)]
struct Listeners {
    all: BTreeMap<u64, Listener>,
    /// The IDs of listeners with prefixes, which are also notified of keys that they have not read.
    broad: BTreeSet<u64>,
}

/// A listener's inbox and notification rules.
#[derive(Debug)]
struct Listener {
    inbox: Arc<dyn Recipient>,
    /// Whether to omit the listener's own changes.
    skips_own: bool,
    /// The prefixes whose keys are reported, in `database` or, if that is `None`, in every database.
    prefixes: Vec<Bytes>,
    database: Option<u8>,
    /// Whether this is a peer listening on behalf of its clients. Notices from other peers are not forwarded
    /// to it by prefix, because they would loop forever.
    is_peer: bool,
}

impl Listener {
    fn peer(inbox: Arc<Inbox>, prefixes: Vec<Bytes>) -> Self {
        Self { inbox, skips_own: false, prefixes, database: None, is_peer: true }
    }
}

/// The listeners of one node and the keys that they track.
#[derive(Debug)]
pub(crate) struct TrackedKeys {
    parts: Box<[Mutex<Part, rank::TrackedKeys>]>,
    listeners: RwLock<Listeners, rank::Listeners>,
    last: AtomicU64,
    /// Whether any listener exists. Lets callers skip the locks.
    has_any: AtomicBool,
    /// The number of notices received from peers, and the number of the latest notice for each key bucket.
    notices: AtomicU64,
    noticed: Box<[AtomicU64]>,
}

impl Default for TrackedKeys {
    fn default() -> Self {
        Self {
            parts: (0..PARTS).map(|_| Mutex::default()).collect(),
            listeners: RwLock::default(),
            last: AtomicU64::new(0),
            has_any: AtomicBool::new(false),
            notices: AtomicU64::new(0),
            noticed: (0..NOTICE_BUCKETS).map(|_| AtomicU64::new(0)).collect(),
        }
    }
}

/// A listener's registration. Dropping it removes the listener.
#[derive(Debug)]
pub(crate) struct ListenerGuard {
    pub(crate) id: u64,
    keys: Arc<TrackedKeys>,
}

impl ListenerGuard {
    /// Requests a notification of the next change to `key`.
    pub(crate) fn track(&self, key: &[u8]) {
        let mut part = self.keys.part(key).lock();
        if let Some(ids) = part.keys.get_mut(key) {
            if let Err(place) = ids.binary_search(&self.id) {
                ids.insert(place, self.id);
                if ids.len().is_power_of_two() {
                    // Remove the IDs of listeners that no longer exist.
                    let listeners = self.keys.listeners.read();
                    ids.retain(|id| listeners.all.contains_key(id));
                }
            }
            return;
        }
        let forgotten = part.insert(key, self.id);
        drop(part);
        for (key, ids) in forgotten {
            self.keys.notify_listeners(&key, Reason::default(), &ids, |id, _| ids.contains(&id));
        }
    }

    /// Returns whether the next change to `key` is still awaited.
    pub(crate) fn tracks(&self, key: &[u8]) -> bool {
        self.keys.part(key).lock().keys.get(key).is_some_and(|ids| ids.contains(&self.id))
    }

    /// Stops tracking `key`.
    pub(crate) fn untrack(&self, key: &[u8]) {
        let mut part = self.keys.part(key).lock();
        let Some(ids) = part.keys.get_mut(key) else { return };
        ids.retain(|id| *id != self.id);
        if ids.is_empty() {
            part.remove(key);
        }
    }

    /// Replaces the prefixes of a peer listener. Its tracked keys stay tracked.
    pub(crate) fn change_for_peer(&self, inbox: Arc<Inbox>, prefixes: Vec<Bytes>) {
        self.keys.insert(self.id, Listener::peer(inbox, prefixes));
    }

    /// Replaces the listener's rules. Its tracked keys stay tracked.
    pub(crate) fn change(
        &self,
        inbox: Arc<impl Recipient>,
        skips_own: bool,
        database: Option<u8>,
        prefixes: Vec<Bytes>,
    ) {
        self.keys.insert(self.id, Listener { inbox, skips_own, prefixes, database, is_peer: false });
    }
}

impl Drop for ListenerGuard {
    fn drop(&mut self) {
        let mut listeners = self.keys.listeners.write();
        listeners.all.remove(&self.id);
        listeners.broad.remove(&self.id);
        let is_last = listeners.all.is_empty();
        self.keys.has_any.store(!is_last, SeqCst);
        drop(listeners);
        if is_last {
            for part in &self.keys.parts {
                let mut part = part.lock();
                // A new listener may have registered and tracked a key in the meantime.
                if !self.keys.has_any.load(SeqCst) {
                    part.clear();
                }
            }
        }
    }
}

impl TrackedKeys {
    /// Registers a listener. `inbox` receives changes to the keys [tracked](ListenerGuard::track) for it, and to
    /// all keys whose names start with one of `prefixes`, in `database` or, if that is `None`, in any
    /// database.
    pub(crate) fn listen(
        self: &Arc<Self>,
        inbox: Arc<impl Recipient>,
        skips_own: bool,
        database: Option<u8>,
        prefixes: Vec<Bytes>,
    ) -> ListenerGuard {
        self.add(Listener { inbox, skips_own, prefixes, database, is_peer: false })
    }

    /// Registers a listener for a peer.
    pub(crate) fn listen_for_peer(
        self: &Arc<Self>,
        inbox: Arc<Inbox>,
        prefixes: Vec<Bytes>,
    ) -> ListenerGuard {
        self.add(Listener::peer(inbox, prefixes))
    }

    /// Registers a listener for every change at this node that it does not make itself.
    pub(crate) fn listen_to_others(self: &Arc<Self>, inbox: Arc<Inbox>) -> ListenerGuard {
        self.add(Listener { skips_own: true, ..Listener::peer(inbox, vec![Bytes::new()]) })
    }

    /// Returns the number of keys that some listener tracks.
    pub(crate) fn count(&self) -> usize {
        self.parts.iter().map(|part| part.lock().keys.len()).sum()
    }

    fn add(self: &Arc<Self>, listener: Listener) -> ListenerGuard {
        let id = self.last.fetch_add(1, SeqCst) + 1;
        self.insert(id, listener);
        ListenerGuard { id, keys: Arc::clone(self) }
    }

    /// Returns the prefixes that this node's own clients listen to, or `None` if no client is listening.
    pub(crate) fn wanted(&self) -> Option<BTreeSet<Bytes>> {
        let listeners = self.listeners.read();
        let broad = listeners.broad.iter().filter_map(|id| listeners.all.get(id));
        let prefixes = broad.filter(|listener| !listener.is_peer).flat_map(|listener| &listener.prefixes);
        listeners.all.values().any(|listener| !listener.is_peer).then(|| prefixes.cloned().collect())
    }

    fn insert(&self, id: u64, listener: Listener) {
        let mut listeners = self.listeners.write();
        if listener.prefixes.is_empty() {
            listeners.broad.remove(&id)
        } else {
            listeners.broad.insert(id)
        };
        listeners.all.insert(id, listener);
        self.has_any.store(true, SeqCst);
    }

    /// Notifies listeners that `key` changed. `by` is the writer's listener ID, if it has one. May be called
    /// under a shard's lock. `reason` is called only if there are listeners.
    #[inline]
    pub(crate) fn changed(&self, key: &[u8], by: Option<u64>, reason: impl FnOnce() -> Reason) {
        if self.has_any.load(SeqCst) {
            let ids = self.part(key).lock().remove(key);
            self.notify_listeners(key, reason(), &ids, |id, listener| {
                !(listener.skips_own && by == Some(id))
            });
        }
    }

    /// Like [`changed`](Self::changed), for a write that this node has executed.
    #[inline(never)]
    pub(crate) fn written_here(&self, key: &[u8], by: Option<u64>, reason: impl FnOnce() -> Reason) {
        self.changed(key, by, reason);
        let listeners = self.listeners.read();
        for listener in listeners.broad.iter().filter_map(|id| listeners.all.get(id)) {
            listener.inbox.note_local_write(key);
        }
    }

    /// Returns `false` if there is certainly no listener.
    pub(crate) fn has_listeners(&self) -> bool {
        self.has_any.load(SeqCst)
    }

    /// Notifies all listeners that any key may have changed.
    pub(crate) fn all_changed(&self, reason: Reason) {
        if self.has_any.load(SeqCst) {
            self.parts.iter().for_each(|part| part.lock().clear());
            self.listeners.read().all.values().for_each(|listener| listener.inbox.push_everything(reason));
        }
    }

    /// Notifies listeners that any key may have changed that begins with `prefix` and that `is_covered`
    /// accepts.
    ///
    /// Tracked keys are reported individually. Listeners with an overlapping prefix must drop everything.
    pub(crate) fn may_have_changed(&self, prefix: &[u8], reason: Reason, is_covered: impl Fn(&[u8]) -> bool) {
        if !self.has_any.load(SeqCst) {
            return;
        }
        for part in &self.parts {
            let covered: Vec<Bytes> = {
                let part = part.lock();
                let keys = part
                    .keys
                    .range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded))
                    .map(|(key, _)| key);
                keys.take_while(|key| key.starts_with(prefix))
                    .filter(|key| is_covered(key))
                    .cloned()
                    .collect()
            };
            covered.iter().for_each(|key| self.changed(key, None, || reason));
        }
        let name = name_of(prefix);
        let overlaps = |other: &Bytes| other.starts_with(name) || name.starts_with(other);
        let listeners = self.listeners.read();
        let broad = listeners.broad.iter().filter_map(|id| listeners.all.get(id));
        broad
            .filter(|listener| listener.database.is_none_or(|database| database == database_of(prefix)))
            .filter(|listener| listener.prefixes.iter().any(overlaps))
            .for_each(|listener| listener.inbox.push_everything(reason));
    }

    /// Handles a change notice from a peer.
    pub(crate) fn handle_notices(&self, changed: &Notices) {
        // Record the notice before notifying listeners, because readers track a key before they check for
        // notices.
        let number = self.notices.fetch_add(1, SeqCst) + 1;
        match changed {
            Notices::Keys(keys) => {
                for (key, reason) in keys {
                    self.noticed(key).fetch_max(number, SeqCst);
                    let ids = self.part(key).lock().remove(key);
                    self.notify_listeners(key, *reason, &ids, |id, listener| {
                        !listener.is_peer || ids.contains(&id)
                    });
                }
            }
            Notices::Everything(reason) => {
                self.noticed.iter().for_each(|noticed| _ = noticed.fetch_max(number, SeqCst));
                let listeners = self.listeners.read();
                let clients = listeners.all.values().filter(|listener| !listener.is_peer);
                clients.for_each(|listener| listener.inbox.push_everything(*reason));
            }
        }
    }

    /// Keeps the running fetches of `key` from being cached, as a notice does, but notifies no listener.
    pub(crate) fn outdate_fetches(&self, key: &[u8]) {
        self.noticed(key).fetch_max(self.notices.fetch_add(1, SeqCst) + 1, SeqCst);
    }

    /// Handles a peer that has so far reported only the prefixes in `announced`. Clients with other prefixes may
    /// have missed changes and must drop everything.
    pub(crate) fn invalidate_uncovered(&self, announced: &BTreeSet<Bytes>) {
        let is_announced = |prefix: &Bytes| announced.iter().any(|announced| prefix.starts_with(announced));
        let listeners = self.listeners.read();
        let missed = listeners
            .all
            .values()
            .filter(|listener| !listener.is_peer && !listener.prefixes.iter().all(is_announced));
        missed.for_each(|listener| listener.inbox.push_everything(Reason::default()));
    }

    /// Returns the number of notices received from peers.
    pub(crate) fn notices(&self) -> u64 {
        self.notices.load(SeqCst)
    }

    /// Returns whether a notice after the first `notices` may have concerned `key`.
    pub(crate) fn has_notice_after(&self, key: &[u8], notices: u64) -> bool {
        self.noticed(key).load(SeqCst) > notices
    }

    fn noticed(&self, key: &[u8]) -> &AtomicU64 {
        &self.noticed[xxh3_64(key) as usize % NOTICE_BUCKETS]
    }

    fn notify_listeners(
        &self,
        key: &[u8],
        reason: Reason,
        ids: &[u64],
        is_recipient: impl Fn(u64, &Listener) -> bool,
    ) {
        let listeners = self.listeners.read();
        let is_meant = |listener: &Listener| {
            listener.database.is_none_or(|database| database == database_of(key))
                && listener.prefixes.iter().any(|prefix| name_of(key).starts_with(prefix))
        };
        let unread = listeners
            .broad
            .iter()
            .filter(|id| ids.binary_search(id).is_err() && listeners.all.get(id).is_some_and(is_meant));
        for id in ids.iter().chain(unread) {
            if let Some(listener) = listeners.all.get(id).filter(|listener| is_recipient(*id, listener)) {
                listener.inbox.push(Bytes::copy_from_slice(key), reason);
            }
        }
    }

    fn part(&self, key: &[u8]) -> &Mutex<Part, rank::TrackedKeys> {
        &self.parts[xxh3_64(key) as usize % PARTS]
    }
}

#[cfg(test)]
mod tests;
