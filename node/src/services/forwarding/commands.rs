//! The commands that one client forwards together, and their answers.

use std::ops::Range;
use std::sync::Arc;

use bytes::BytesMut;
use rumour_crdt::Hlc;
use rumour_transport::NodeId;

use super::queue::{BatchResult, Patience, SharedResult};
use super::turns::ForwardingTurn;

/// A larger buffer is freed after use.
const BUFFER_BYTES_KEPT: usize = 4096;

/// Commands with one key each, in the client's order. The buffers are reused, so nothing is allocated per command.
#[derive(Debug, Default)]
pub(crate) struct ForwardedCommands {
    pub(super) bytes: BytesMut,
    pub(super) commands: Vec<Command>,
    pub(super) parts: Vec<Part>,
    /// Holds back other clients' replies about the same slots until the commands are [cleared](Self::clear).
    pub(super) turn: Option<ForwardingTurn>,
}

#[derive(Debug)]
pub(super) struct Command {
    pub(super) slot: u16,
    pub(super) is_update: bool,
    /// Whether this node may have a write of the key that the owners lack, in a copy or in its logs.
    pub(super) has_copy: bool,
    pub(super) key: Range<usize>,
    pub(super) request: Range<usize>,
    /// The index of its part, or `None` if no owner executes it.
    pub(super) part: Option<usize>,
    /// Its index in the part's batch.
    pub(super) index: usize,
}

/// The commands that go to one owner. They are sent in one batch, which keeps their order.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) owner: NodeId,
    pub(super) incarnation: u64,
    pub(super) patience: Patience,
    pub(super) has_updates: bool,
    pub(super) count: usize,
    /// The result of its batch. `None` if it was not submitted, or is no longer awaited.
    pub(super) result: Option<Arc<SharedResult>>,
}

impl Part {
    /// Returns a time of the owner that covers the part's writes, or zero if it knows none.
    pub(super) fn written(&self) -> Hlc {
        match self.result.as_ref().and_then(|result| result.get()) {
            Some(BatchResult::Answered { written, .. }) => *written,
            _ => Hlc::ZERO,
        }
    }
}

/// The answer to a forwarded command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ForwardedAnswer<'a> {
    /// The owner with this incarnation has executed the command. `is_hit` says whether the key existed.
    Reply { reply: &'a [u8], is_hit: bool, owner: u64 },
    /// The owner did not reply, so the command must not be executed again.
    Lost,
}

impl ForwardedCommands {
    pub(crate) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Adds a command that `encode` appends to a buffer. Returns its index.
    pub(crate) fn push(
        &mut self,
        key: &[u8],
        slot: u16,
        is_update: bool,
        encode: impl FnOnce(&mut BytesMut),
    ) -> usize {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(key);
        encode(&mut self.bytes);
        let request = start + key.len()..self.bytes.len();
        let key = start..start + key.len();
        self.commands.push(Command { slot, is_update, has_copy: false, key, request, part: None, index: 0 });
        self.commands.len() - 1
    }

    /// Returns the answer to a command, or `None` if the command had no effect and this node must execute it. That
    /// then holds for the later commands on its key too, if any of them is an update.
    pub(crate) fn answer(&self, index: usize) -> Option<ForwardedAnswer<'_>> {
        let command = self.commands.get(index)?;
        let part = &self.parts[command.part?];
        match part.result.as_ref()?.get()? {
            BatchResult::Answered { replies, places, .. } => {
                let (place, is_hit) = places[command.index].clone()?;
                Some(ForwardedAnswer::Reply { reply: &replies[place], is_hit, owner: part.incarnation })
            }
            BatchResult::NotExecuted => None,
            // A repeated read could show an update that follows it.
            BatchResult::Lost => {
                let is_in_doubt = |other: &Command| other.is_update && other.slot == command.slot;
                self.commands[index..].iter().any(is_in_doubt).then_some(ForwardedAnswer::Lost)
            }
        }
    }

    /// Returns the keys that an owner may have changed.
    pub(crate) fn updated_keys(&self) -> impl Iterator<Item = &[u8]> {
        let updates = self.commands.iter().enumerate().filter(|(_, command)| command.is_update);
        updates.filter(|(index, _)| self.answer(*index).is_some()).map(|(_, it)| &self.bytes[it.key.clone()])
    }

    /// Returns the number of executed commands whose key existed.
    pub(crate) fn hits(&self) -> u64 {
        let is_hit =
            |index: &usize| matches!(self.answer(*index), Some(ForwardedAnswer::Reply { is_hit: true, .. }));
        (0..self.commands.len()).filter(is_hit).count() as u64
    }

    pub(crate) fn clear(&mut self) {
        if self.bytes.capacity() > BUFFER_BYTES_KEPT {
            self.bytes = BytesMut::new();
        }
        self.bytes.clear();
        self.commands.clear();
        self.parts.clear();
        self.turn = None;
    }
}
