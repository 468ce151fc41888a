//! Keeps the other ways in which state travels from overtaking a *unit*: the writes of a transaction, script or
//! command, which each peer merges from the log together.
//!
//! A node hands out no part of its own unit before some peer has all of it, so a crash cannot leave only a part. A node
//! that is given another writer's changes first waits briefly for that writer's log, so that it shows no part either.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use rumour_crdt::{ActorId, Entry, Hlc, Stamp};
use rumour_transport::NodeId;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use super::Replica;
use crate::base::lock_order::Mutex;
use crate::base::timeouts::QUICK_REPLY_TIMEOUT;
use crate::replica::outbox::AckTracker;
use crate::replica::snapshot::protocol::LatestUnits;

/// How long a reader waits for open writes that do not seem to concern its keys.
const OPEN_WRITES_PATIENCE: Duration = Duration::from_millis(50);
/// How long entries from a third node wait for the log of their writer, which may have crashed.
const LOG_PATIENCE: Duration = QUICK_REPLY_TIMEOUT;

/// Writers, each with a time that its log must have reached.
pub(crate) type LogTimes = BTreeMap<ActorId, Hlc>;

/// Takes the writer of a unit, and the unit's [attachment](Replica::attach).
type AttachmentHandler = Box<dyn Fn(ActorId, &[u8]) + Send + Sync>;

/// A node's state about its own units and those of its peers.
#[derive(Default)]
pub(crate) struct Units {
    /// The number of threads that are executing a unit.
    pub(super) open: AtomicUsize,
    pub(crate) latest: Mutex<LatestUnits>,
    /// The shared flush watermark before the latest flush inside a unit, and the watermark of that flush.
    pub(super) flush: Mutex<Option<(Stamp, Stamp)>>,
    /// The peers that have sent a unit over a channel that is still open.
    writers: Mutex<BTreeMap<ActorId, WriterUnits>>,
    writers_changed: Notify,
    on_attachment: OnceLock<AttachmentHandler>,
}

#[derive(Default)]
struct WriterUnits {
    /// The time of its latest write that its log has delivered.
    delivered: Hlc,
    /// A time that none of the delivered units exceeds.
    units_until: Hlc,
    /// Whether its next frame waits for the log of another writer.
    is_waiting: bool,
}

impl Units {
    /// Stops withholding a flush that a rollback has undone.
    pub(super) fn undo_flush(&self) {
        *self.flush.lock() = None;
    }

    /// Records that a frame has delivered the writes of `writer` up to the time `newest`.
    pub(crate) fn note_frame(&self, writer: ActorId, newest: Hlc, has_units: bool) {
        let mut writers = self.writers.lock();
        let known =
            if has_units { Some(writers.entry(writer).or_default()) } else { writers.get_mut(&writer) };
        if let Some(known) = known {
            known.delivered = known.delivered.max(newest);
            if has_units {
                known.units_until = known.delivered;
            }
            drop(writers);
            self.writers_changed.notify_waiters();
        }
    }

    /// Stops waiting for the log of `writer`, until it delivers another unit.
    pub(crate) fn forget(&self, writer: ActorId) {
        self.writers.lock().remove(&writer);
        self.writers_changed.notify_waiters();
    }

    /// Returns how far a peer needs the logs of other writers before it merges entries with these latest stamps,
    /// because they may show the recent units of those writers. Units up to `delivered_ms` have reached all owners.
    pub(crate) fn shown_by(&self, stamps: impl Iterator<Item = Stamp>, delivered_ms: u64) -> LogTimes {
        let mut times = latest_of(stamps);
        if !times.is_empty() {
            let writers = self.writers.lock();
            times.retain(|writer, time| {
                let units_until = writers.get(writer).map_or(Hlc::ZERO, |it| it.units_until);
                *time = units_until.min(*time);
                units_until.millis() > delivered_ms
            });
        }
        times
    }

    /// Waits until the logs of other writers have delivered their changes in the `entries` from `sender`.
    pub(crate) async fn await_writers(&self, sender: ActorId, entries: &[(Bytes, Entry)]) {
        if !self.writers.lock().is_empty() {
            self.await_logs(sender, latest_of(entries.iter().map(|(_, entry)| entry.newest())), false).await;
        }
    }

    /// Waits until the logs of writers other than `sender` have reached these times. Two logs never wait for each other,
    /// so the caller must tell whether a frame waits.
    pub(crate) async fn await_logs(&self, sender: ActorId, mut needed: LogTimes, is_frame: bool) {
        needed.remove(&sender);
        let deadline = Instant::now() + LOG_PATIENCE;
        loop {
            // The future receives notifications from the moment it is created.
            let changed = self.writers_changed.notified();
            {
                let mut writers = self.writers.lock();
                needed.retain(|writer, time| {
                    writers.get(writer).is_some_and(|it| it.delivered < *time && !(is_frame && it.is_waiting))
                });
                if let Some(own) = writers.get_mut(&sender).filter(|_| is_frame) {
                    own.is_waiting = !needed.is_empty();
                }
            }
            if needed.is_empty() {
                return;
            }
            if timeout_at(deadline, changed).await.is_err() {
                std::mem::take(&mut needed).into_keys().for_each(|writer| self.forget(writer));
            }
        }
    }

    /// Passes on the attachment of a unit that this node has merged.
    pub(crate) fn deliver(&self, writer: ActorId, attachment: &[u8]) {
        if let Some(handle) = self.on_attachment.get() {
            handle(writer, attachment);
        }
    }
}

fn latest_of(stamps: impl Iterator<Item = Stamp>) -> LogTimes {
    let mut times = LogTimes::new();
    for Stamp { actor, time, .. } in stamps.filter(|stamp| !stamp.is_derived()) {
        times.entry(actor).and_modify(|latest| *latest = time.max(*latest)).or_insert(time);
    }
    times
}

impl Replica {
    /// Sets the function that is called with each attachment once its unit is merged, in the order of the writer's
    /// log. It may be called twice for one, and must not take the execution lock. Later calls have no effect.
    pub(crate) fn on_attachment(&self, handle: AttachmentHandler) {
        let _ = self.units.on_attachment.set(handle);
    }

    /// Returns the flush watermark for messages that do not wait for the log. It leaves out a flush inside a unit until
    /// some peer has that unit.
    pub(crate) fn shared_flush(&self) -> Stamp {
        let flushed = self.store.flushed();
        let withheld = *self.units.flush.lock();
        let withheld = withheld.filter(|(_, own)| flushed <= *own && !self.fanout.has_delivered_flush(*own));
        withheld.map_or(flushed, |(before, _)| before)
    }

    /// Returns whether a key may show a write that is not in the logs yet.
    pub(crate) fn may_show_unlogged(&self, key: &[u8]) -> bool {
        self.store.has_unqueued_change(key) || self.fanout.is_buffered(key)
    }

    /// Like [`await_logged`](Self::await_logged), but waits for a long script only if the caller `is_affected` by it.
    pub(crate) async fn await_logged_if(&self, is_affected: &(dyn Fn() -> bool + Sync)) {
        let mut logged = pin!(self.await_logged());
        // Usually no write is open, and no timer is needed.
        if (&mut logged).now_or_never().is_none()
            && timeout(OPEN_WRITES_PATIENCE, &mut logged).await.is_err()
            && is_affected()
        {
            logged.await;
        }
    }

    /// Returns a tracker for the units that `peer` lacks. Whatever was read before this call shows no others.
    pub(crate) async fn track_units(&self, peer: &NodeId) -> Option<Arc<AckTracker>> {
        if self.units.open.load(SeqCst) > 0 {
            self.await_logged().await;
        }
        self.fanout.track_units(peer)
    }

    /// Waits until some peer has every unit of which these keys, which were just read for `asker`, may show a part.
    /// That may never happen.
    pub(crate) async fn await_units_of(&self, keys: &[&[u8]], asker: &NodeId) {
        let is_affected = || keys.iter().any(|key| self.may_show_unlogged(key));
        if self.units.open.load(SeqCst) > 0 && (!self.store.counts_changes() || is_affected()) {
            self.await_logged_if(&is_affected).await;
        }
        for tracker in self.fanout.track_units_of(keys, asker) {
            tracker.news().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ACTORS: [ActorId; 2] = [ActorId::new(1), ActorId::new(2)];

    fn at(writer: ActorId, ms: u64) -> LogTimes {
        LogTimes::from([(writer, Hlc::from_parts(ms, 0))])
    }

    #[tokio::test(start_paused = true)]
    async fn frame_waits_for_another_log_unless_that_waits_itself_or_stays_silent() {
        let (units, [a, b]) = (Units::default(), ACTORS);
        assert!(units.await_logs(b, at(a, 20), true).now_or_never().is_some(), "it sends no units");
        for writer in ACTORS {
            units.note_frame(writer, Hlc::from_parts(10, 0), true);
        }
        let mut waiting = pin!(units.await_logs(b, at(a, 20), true));
        assert!((&mut waiting).now_or_never().is_none());
        assert!(units.await_logs(a, at(b, 20), true).now_or_never().is_some());
        units.note_frame(a, Hlc::from_parts(20, 0), false);
        assert!(waiting.now_or_never().is_some());
        let began = Instant::now();
        for _ in 0..2 {
            units.await_logs(a, at(b, 20), false).await;
        }
        assert_eq!(began.elapsed().as_secs(), LOG_PATIENCE.as_secs());
    }

    #[test]
    fn entry_needs_only_the_recent_units_of_its_writer() {
        let (units, [a, b]) = (Units::default(), ACTORS);
        units.note_frame(a, Hlc::from_parts(10, 0), true);
        units.note_frame(a, Hlc::from_parts(20, 0), false);
        let stamps = [a, b].map(|actor| Stamp { time: Hlc::from_parts(20, 0), actor, seq: 1 });
        assert_eq!(units.shown_by(stamps.into_iter(), 9), at(a, 10));
        assert!(units.shown_by(stamps.into_iter(), 10).is_empty());
    }
}
