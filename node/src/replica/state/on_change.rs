//! The one place that every change of a key passes through. A feature that reacts to changes is added here.

use rumour_crdt::{Entry, Stamp, Stream, ValueType};

use super::{LATEST, Replica};
use crate::replica::consumer_groups::Group;
use crate::replica::key_signals::Signal;
use crate::replica::namespace::Counted;
use crate::replica::source::journal;
use crate::replica::tracking::{Cause, Reason};
use crate::replica::waiters::{AwaitedKeyState, TURNS_LIMIT};

/// The age up to which an expiry that arrives from a peer may still need a report.
const EXPIRY_NEWS_MS: u64 = 30_000;

/// Why a key has changed.
#[derive(Clone, Copy)]
pub(crate) enum ChangeCause<'a> {
    /// A client of this node wrote the key. `listener` is that client's key-tracking listener, if any.
    Write { listener: Option<u64> },
    /// Another node may have written the key for a client of this node. Its stamp is unknown here.
    RemoteWrite,
    /// A peer's entry changed the key, or was discarded. `newest` is its latest write, if the namespace loads
    /// or cascades. Clients are not notified if it `is_silent`: the delete of an absent key changes nothing for them,
    /// and the owners of a fetched foreign copy send their own notices.
    Peer { newest: Option<Stamp>, is_silent: bool },
    /// A load that began at `stamp` stored a value, or deleted one.
    Load { stamp: Stamp },
    /// The value expired or was invalidated. `before` is the entry with its latest write, if it may still
    /// serve as a stale value. The key's shard is locked.
    Ended { cause: Cause, before: Option<(&'a Entry, Stamp)> },
    /// The value was evicted or purged. The key's shard is locked.
    Evicted,
}

/// Returns how many waiters of a group may get a reply. If the group is gone, all get an error.
fn undelivered(stream: Option<Stream<'_>>, group: &[u8]) -> usize {
    match stream.and_then(|stream| Group::open(stream, group)) {
        None => TURNS_LIMIT,
        // One attempt makes the search, and stores its result.
        Some((_, cursor)) if cursor.must_search() => 1,
        Some((group, cursor)) => cursor.undelivered(group.stream).take(TURNS_LIMIT).count(),
    }
}

impl Replica {
    /// Notifies everything that depends on a key: tracking and blocked clients, running loads, stale values, the
    /// journal and dependent values.
    #[inline(always)]
    pub(crate) fn on_change(&self, key: &[u8], cause: ChangeCause<'_>) {
        match cause {
            ChangeCause::Write { listener } => self.on_write(key, listener),
            ChangeCause::RemoteWrite => self.loading.wanted.changed_elsewhere(key),
            ChangeCause::Peer { newest, is_silent } => {
                if let Some(newest) = newest.filter(|_| self.namespaces.now().loads_key(key)) {
                    self.loading.invalidate(key, newest);
                }
                if self.signals.is_notifying() {
                    self.signal_arrived_expiry(key);
                }
                if !is_silent {
                    // This node cascades too: the writer may fail before it sends the invalidation, and old
                    // invalidations are not resent to nodes that were away. A joining node holds no
                    // dependent values yet.
                    self.publish(key, newest.filter(|_| self.phase.is_serving()));
                }
            }
            ChangeCause::Load { stamp } => {
                self.loading.stale.changed(key, stamp);
                self.publish(key, Some(stamp));
            }
            ChangeCause::Ended { .. } if journal::subject_of(key).is_some() => {}
            ChangeCause::Ended { cause, before } => {
                self.tracked.changed(key, None, || self.reason(cause));
                match before {
                    _ if cause != Cause::Expired => {}
                    None => self.signals.push(key, Signal::FieldsExpired),
                    Some((entry, _)) if entry.is_visible() => {
                        self.signals.push(key, Signal::Expired(entry.expiry()));
                    }
                    Some(_) => {}
                }
                if let Some((entry, newest)) = before {
                    self.loader().keep_stale(key, entry, newest);
                }
            }
            ChangeCause::Evicted => {
                self.namespaces.now().count(key, Counted::Eviction);
                self.tracked.changed(key, None, || self.reason(Cause::Evicted));
            }
        }
    }

    /// Like [`on_change`](Self::on_change), for a flush by this node or a peer.
    pub(crate) fn on_flush(&self) {
        self.loading.invalidate_all();
        self.tracked.all_changed(self.reason(Cause::Flushed));
    }

    /// Returns the reason for a change that this node applies now.
    pub(crate) fn reason(&self, cause: Cause) -> Reason {
        Reason { cause, at_ms: self.clock.now_ms() }
    }

    /// Returns the reason for a write that has just been applied. The key's shard must not be locked.
    #[cold]
    fn reason_for_write(&self, key: &[u8]) -> Reason {
        let now_ms = self.clock.due_ms();
        let is_deleted = self.store.peek(key, now_ms, |entry| entry.kind(now_ms).is_none());
        self.reason(if is_deleted == Some(true) { Cause::Deleted } else { Cause::Written })
    }

    #[inline]
    fn on_write(&self, key: &[u8], listener: Option<u64>) {
        if self.tracked.has_listeners() {
            self.tracked.written_here(key, listener, || self.reason_for_write(key));
        }
        self.wake_waiters(key);
        let rules = self.namespaces.now().count_write(key);
        if rules.loads {
            // The key may have been evicted since the write.
            self.loading.invalidate(key, self.newest_held(key).unwrap_or(LATEST));
        }
        if rules.cascades {
            self.cascade(key, self.newest_held(key).unwrap_or_else(|| self.clock.mint(None)));
        }
    }

    #[inline]
    fn wake_waiters(&self, key: &[u8]) {
        if self.waiters.may_list(key) {
            self.give_turns(key);
        }
    }

    #[inline(never)]
    fn give_turns(&self, key: &[u8]) {
        self.waiters.update(|queues| queues.handle_change(key, |group| self.key_state(key, group)));
    }

    /// Returns what a key offers to the waiters of a consumer group, or to other waiters. Its shard must not be locked.
    pub(crate) fn key_state(&self, key: &[u8], group: Option<&[u8]>) -> AwaitedKeyState {
        let now_ms = self.clock.due_ms();
        let read = |entry: &Entry| {
            let is_awaitable = matches!(
                entry.value_type(now_ms),
                Some(ValueType::List | ValueType::SortedSet | ValueType::Stream)
            );
            let elements =
                entry.contents().filter(|_| is_awaitable).map_or(0, |contents| contents.data().len());
            let stream = || entry.values().and_then(Stream::of).filter(|_| is_awaitable);
            AwaitedKeyState {
                version: entry.version(),
                elements: group.map_or(elements, |group| undelivered(stream(), group)),
            }
        };
        let absent =
            || AwaitedKeyState { version: 0, elements: group.map_or(0, |group| undelivered(None, group)) };
        self.store.peek(key, now_ms, read).unwrap_or_else(absent)
    }

    /// Signals the expiry of a value that had expired when it arrived, so that this node never saw it end.
    #[inline(never)]
    fn signal_arrived_expiry(&self, key: &[u8]) {
        let now_ms = self.clock.due_ms();
        let expiry =
            self.store.peek(key, now_ms, |entry| entry.is_due(now_ms).then(|| entry.expiry())).flatten();
        // Sync also brings expiries that were reported before this node started, or that no node remembers.
        let is_news = |at_ms: u64| self.phase.is_serving() && now_ms.saturating_sub(at_ms) < EXPIRY_NEWS_MS;
        if let Some(expiry) = expiry.filter(|expiry| expiry.at_ms.is_some_and(is_news)) {
            self.signals.push(key, Signal::Expired(expiry));
        }
    }

    /// Handles a change that no client of this node made. Cascades only if `newest` is given.
    #[inline]
    fn publish(&self, key: &[u8], newest: Option<Stamp>) {
        // A write to the source may have reached the journal meanwhile.
        self.journal().on_journal_change(key);
        self.tracked.changed(key, None, || self.reason_for_write(key));
        self.wake_waiters(key);
        if let Some(newest) = newest.filter(|_| self.namespaces.now().cascades_key(key)) {
            self.cascade(key, newest);
        }
    }
}
