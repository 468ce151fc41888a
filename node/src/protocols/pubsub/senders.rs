//! How far this node has received the messages of each sender, and how far other nodes have.
//!
//! A sender reveals a gap with its next batch. If it has stopped or its link is broken, only the other receivers can.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// The number of senders that are remembered. The one that has been silent for longest is forgotten first.
const SENDERS_LIMIT: usize = 256;

/// How far one node has received the messages of a sender.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct ReceiveProgress {
    pub(super) incarnation: u64,
    next: u64,
    /// How long ago the latest message arrived.
    age_ms: u64,
}

struct SenderState {
    /// The number of the next message for this node.
    next: u64,
    /// The highest `next` of any node, and when that node reached it.
    furthest: (u64, Instant),
}

/// The senders, by incarnation.
#[derive(Default)]
pub(super) struct Senders(BTreeMap<u64, SenderState>);

impl Senders {
    /// Records that the messages before `end` have arrived. Returns the number that was expected next.
    pub(super) fn receive(&mut self, incarnation: u64, end: u64, now: Instant) -> u64 {
        let sender = self.learn(incarnation, end, now);
        let expected = sender.next;
        sender.next = expected.max(end);
        expected
    }

    /// Records the progress of another node.
    pub(super) fn compare(&mut self, theirs: ReceiveProgress, now: Instant) {
        if let Some(at) = now.checked_sub(Duration::from_millis(theirs.age_ms)) {
            self.learn(theirs.incarnation, theirs.next, at);
        }
    }

    fn learn(&mut self, incarnation: u64, end: u64, at: Instant) -> &mut SenderState {
        if self.0.len() >= SENDERS_LIMIT && !self.0.contains_key(&incarnation) {
            let oldest = self.0.iter().min_by_key(|(_, sender)| sender.furthest.1).map(|(oldest, _)| *oldest);
            self.0.retain(|known, _| Some(*known) != oldest);
        }
        let sender = self.0.entry(incarnation).or_insert(SenderState { next: 0, furthest: (end, at) });
        if end > sender.furthest.0 {
            sender.furthest = (end, at);
        }
        sender
    }

    /// Gives up on the messages of a disconnected sender that only other nodes have. Returns when the last of
    /// them arrived there.
    pub(super) fn give_up(&mut self, incarnation: u64) -> Option<Instant> {
        let SenderState { next, furthest: (end, at) } = self.0.get_mut(&incarnation)?;
        (std::mem::replace(next, *end) < *end).then_some(*at)
    }

    pub(super) fn progress(&self, now: Instant) -> impl Iterator<Item = ReceiveProgress> {
        self.0.iter().map(move |(incarnation, SenderState { furthest: (next, at), .. })| ReceiveProgress {
            incarnation: *incarnation,
            next: *next,
            age_ms: now.saturating_duration_since(*at).as_millis() as u64,
        })
    }
}
