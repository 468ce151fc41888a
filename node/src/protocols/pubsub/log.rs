//! The messages that this node broadcasts, numbered in order, and how far each peer has received them.
//!
//! A message is *released* once the replication barrier has passed, and *complete* once the peers that do not
//! lag have acknowledged it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use rumour_transport::NodeId;
use tokio::time::Instant;

use super::PublishedMessage;

/// The size of the complete messages that are kept for peers that lag.
const LAG_BYTES_LIMIT: usize = 32 * 1024 * 1024;
/// The size after which a batch takes no further message.
const BATCH_BYTES_LIMIT: usize = 1024 * 1024;

/// A message, with the number of subscribers that have received it so far.
#[derive(Debug)]
pub(crate) struct Published {
    pub(super) message: Arc<PublishedMessage>,
    pub(super) receivers: AtomicUsize,
}

/// The progress of one connection to a peer.
#[derive(Debug, Clone, Copy)]
struct Cursor {
    connected_at: Instant,
    /// The number of the first message that the peer has not acknowledged.
    next: u64,
    /// Whether the peer has acknowledged a batch, from which it has learned of earlier messages.
    has_acknowledged: bool,
}

/// Consecutive messages for one peer.
pub(super) struct MessageBatch {
    pub(super) first: u64,
    /// When the message before the first was last known to be in flight.
    pub(super) previous_at: Option<Instant>,
    pub(super) messages: Vec<Arc<Published>>,
}

#[derive(Default)]
pub(super) struct Log {
    messages: VecDeque<Arc<Published>>,
    /// The number of the oldest kept message.
    first: u64,
    released: u64,
    complete: u64,
    /// The size of the kept messages that are complete, and of the others.
    complete_bytes: usize,
    open_bytes: usize,
    completed_at: Option<Instant>,
    cursors: BTreeMap<NodeId, Cursor>,
}

impl Log {
    /// Returns the number that the next message gets.
    pub(super) fn end(&self) -> u64 {
        self.first + self.messages.len() as u64
    }

    pub(super) fn is_idle(&self) -> bool {
        self.complete == self.end()
    }

    /// Returns the size of the messages that are not complete.
    pub(super) fn open_bytes(&self) -> usize {
        self.open_bytes
    }

    pub(super) fn append(&mut self, message: Arc<PublishedMessage>) -> Arc<Published> {
        self.open_bytes += message.bytes();
        let published = Arc::new(Published { message, receivers: AtomicUsize::new(0) });
        self.messages.push_back(published.clone());
        published
    }

    /// Counts a message that was delivered at once because no peer is connected. The log must be idle.
    pub(super) fn skip(&mut self, now: Instant) {
        let end = self.end() + 1;
        self.messages.clear();
        self.first = end;
        self.released = end;
        self.complete = end;
        self.complete_bytes = 0;
        self.completed_at = Some(now);
    }

    /// Starts tracking a connection, unless it is tracked. Returns whether it is new.
    pub(super) fn connect(&mut self, peer: &NodeId, connected_at: Instant) -> bool {
        let is_new = self.cursor(peer, connected_at).is_none();
        if is_new {
            let cursor = Cursor { connected_at, next: self.complete, has_acknowledged: false };
            self.cursors.insert(peer.clone(), cursor);
        }
        is_new
    }

    pub(super) fn disconnect(&mut self, peer: &NodeId, connected_at: Instant) {
        if self.cursor(peer, connected_at).is_some() {
            self.cursors.remove(peer);
            self.trim();
        }
    }

    fn cursor(&self, peer: &NodeId, connected_at: Instant) -> Option<&Cursor> {
        self.cursors.get(peer).filter(|cursor| cursor.connected_at == connected_at)
    }

    /// Releases the messages before `end`, and returns them.
    pub(super) fn release(&mut self, end: u64) -> Vec<Arc<Published>> {
        let start = std::mem::replace(&mut self.released, end);
        self.between(start, end).cloned().collect()
    }

    /// Returns whether a peer has every complete message, and still lacks a released one.
    pub(super) fn awaits(&self, peer: &NodeId) -> bool {
        self.cursors.get(peer).is_some_and(|cursor| (self.complete..self.released).contains(&cursor.next))
    }

    /// Completes the released messages, and returns the number of the next.
    pub(super) fn complete(&mut self, now: Instant) -> u64 {
        let bytes: usize = self.between(self.complete, self.released).map(|it| it.message.bytes()).sum();
        self.open_bytes -= bytes;
        self.complete_bytes += bytes;
        self.complete = self.released;
        self.completed_at = Some(now);
        self.trim();
        self.complete
    }

    /// Returns what a peer must be sent next. A batch may be empty, to reveal the messages that it has missed.
    pub(super) fn next_batch(&self, peer: &NodeId, connected_at: Instant) -> Option<MessageBatch> {
        let cursor = self.cursor(peer, connected_at)?;
        let first = cursor.next.max(self.first);
        let mut bytes = 0;
        let has_room = |published: &&Arc<Published>| {
            let before = bytes;
            bytes += published.message.bytes();
            before < BATCH_BYTES_LIMIT
        };
        let messages = self.between(first, self.released).take_while(has_room).cloned().collect();
        let is_due = cursor.next < self.released || !cursor.has_acknowledged;
        is_due.then_some(MessageBatch { first, previous_at: self.completed_at, messages })
    }

    /// Records that a peer has the messages before `end`.
    pub(super) fn acknowledge(&mut self, peer: &NodeId, connected_at: Instant, end: u64) {
        if self.cursor(peer, connected_at).is_some() {
            self.cursors.insert(peer.clone(), Cursor { connected_at, next: end, has_acknowledged: true });
            self.trim();
        }
    }

    fn between(&self, start: u64, end: u64) -> impl Iterator<Item = &Arc<Published>> {
        self.messages.range((start - self.first) as usize..(end - self.first) as usize)
    }

    fn trim(&mut self) {
        let needed = self.cursors.values().map(|cursor| cursor.next).min().unwrap_or(u64::MAX);
        while self.first < self.complete
            && (self.first < needed || self.complete_bytes > LAG_BYTES_LIMIT)
            && let Some(dropped) = self.messages.pop_front()
        {
            self.complete_bytes -= dropped.message.bytes();
            self.first += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocols::pubsub::Audience;

    fn publish(log: &mut Log, payload_bytes: usize) {
        let payload = vec![0; payload_bytes].into();
        log.append(PublishedMessage { audience: Audience::Channel, channel: "c".into(), payload }.into());
        log.release(log.end());
    }

    #[test]
    fn a_lagging_peer_is_not_awaited_and_learns_of_dropped_messages() {
        let (mut log, now, peer) = (Log::default(), Instant::now(), "peer".parse().unwrap());
        assert!(log.connect(&peer, now) && !log.connect(&peer, now));
        publish(&mut log, 1);
        assert!(log.awaits(&peer));
        log.complete(now);
        for _ in 0..5 {
            publish(&mut log, 8 << 20);
            assert!(!log.awaits(&peer));
            log.complete(now);
        }
        let batch = log.next_batch(&peer, now).unwrap();
        assert_eq!((batch.first, batch.messages.len()), (3, 1));
        log.acknowledge(&peer, now, log.end());
        assert!(log.next_batch(&peer, now).is_none() && log.messages.is_empty());
    }
}
