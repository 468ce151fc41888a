//! The commands that one client forwards together, and their answers.

use std::ops::Range;
use std::sync::Arc;

use bytes::BytesMut;

use super::links::Link;
use super::prober::Prober;
use super::queue::{BatchResult, CommandBatch, SharedResult};
use super::turns::ForwardingTurn;
use super::{SlotVisit, Work};
use crate::protocols::peers::send_queue::Patience;

/// A larger buffer is freed after use.
const BUFFER_BYTES_KEPT: usize = 4096;

/// Commands in the client's order: any number with one key each, or one with several. The buffers are reused, so
/// nothing is allocated per command.
#[derive(Debug, Default)]
pub(crate) struct ForwardedCommands {
    bytes: BytesMut,
    pub(super) keys: Vec<Key>,
    pub(super) commands: Vec<Command>,
    pub(super) parts: Vec<Part>,
    /// Holds back other clients' replies about the same slots until the commands are [cleared](Self::clear).
    pub(super) turn: Option<ForwardingTurn>,
    /// Whether the owner must report the next change of each key.
    pub(crate) is_tracked: bool,
    /// Whether the updates are above level `One`. Their client expects them to survive the failure of an owner.
    pub(crate) needs_quorum: bool,
}

#[derive(Debug)]
pub(super) struct Key {
    name: Range<usize>,
    pub(super) slot: u16,
}

#[derive(Debug)]
pub(super) struct Command {
    /// The slot of its first key.
    pub(super) slot: u16,
    pub(super) is_update: bool,
    pub(super) keys: Range<usize>,
    request: Range<usize>,
    /// The index of its latest part, or `None` if no owner executes it.
    pub(super) part: Option<usize>,
    /// Its index in the part's batch.
    index: usize,
}

/// The commands that go to one owner in one round. They are sent in one batch, which keeps their order.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) prober: Arc<Prober>,
    pub(super) incarnation: u64,
    pub(super) patience: Patience,
    pub(super) is_short: bool,
    pub(super) has_updates: bool,
    pub(super) count: usize,
    /// The slots of its updates, until its batch takes them over.
    pub(super) visit: SlotVisit,
    /// Whether it is not sent, because its owner may lack an earlier write.
    pub(super) is_withheld: bool,
    /// The result of its batch. `None` if it was not submitted, or is no longer awaited.
    pub(super) result: Option<Arc<SharedResult>>,
}

impl Part {
    pub(super) fn new(link: &Link, work: &Work) -> Self {
        Self {
            prober: link.prober.clone(),
            incarnation: link.incarnation,
            patience: link.queue.patience,
            is_short: work.is_short(),
            has_updates: false,
            count: 0,
            visit: SlotVisit::default(),
            is_withheld: false,
            result: None,
        }
    }

    fn result(&self) -> Option<&BatchResult> {
        self.result.as_ref()?.get()
    }

    pub(super) fn is_lost(&self) -> bool {
        matches!(self.result(), Some(BatchResult::Lost))
    }

    pub(super) fn is_declined(&self) -> bool {
        matches!(self.result(), Some(BatchResult::Answered { places, .. }) if places.is_empty())
    }

    /// Returns whether the next round should prefer another owner. An owner that has left out short commands may still
    /// execute them in a request of their own.
    pub(super) fn has_failed(&self) -> bool {
        self.is_declined() || !matches!(self.result(), Some(BatchResult::Answered { .. }))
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

    /// Adds a command that `encode` appends to a buffer. Its keys come with their slots. Returns its index.
    pub(crate) fn push<'a>(
        &mut self,
        keys: impl IntoIterator<Item = (&'a [u8], u16)>,
        is_update: bool,
        encode: impl FnOnce(&mut BytesMut),
    ) -> usize {
        let first = self.keys.len();
        for (key, slot) in keys {
            self.keys.push(Key { name: self.bytes.len()..self.bytes.len() + key.len(), slot });
            self.bytes.extend_from_slice(key);
        }
        let slot = self.keys.get(first).map_or(0, |key| key.slot);
        let keys = first..self.keys.len();
        let start = self.bytes.len();
        encode(&mut self.bytes);
        let request = start..self.bytes.len();
        self.commands.push(Command { slot, is_update, keys, request, part: None, index: 0 });
        self.commands.len() - 1
    }

    pub(super) fn slots(&self) -> impl Iterator<Item = u16> {
        self.keys.iter().map(|key| key.slot)
    }

    pub(super) fn all_keys(&self) -> impl Iterator<Item = (&[u8], u16)> {
        self.keys.iter().map(|key| (&self.bytes[key.name.clone()], key.slot))
    }

    /// Returns the keys of a part, with their slots.
    pub(super) fn keys_of(&self, part: usize) -> impl Iterator<Item = (&[u8], u16)> {
        self.commands.iter().filter(move |it| it.part == Some(part)).flat_map(|it| self.keys_in(it))
    }

    fn keys_in(&self, command: &Command) -> impl Iterator<Item = (&[u8], u16)> {
        self.keys[command.keys.clone()].iter().map(|key| (&self.bytes[key.name.clone()], key.slot))
    }

    /// Appends a part to a batch.
    pub(super) fn fill(&mut self, index: usize, batch: &mut CommandBatch) {
        for command in self.commands.iter_mut().filter(|command| command.part == Some(index)) {
            command.index = batch.push(&self.bytes[command.request.clone()], command.is_update);
        }
        let part = &mut self.parts[index];
        batch.visits.extend(part.has_updates.then(|| std::mem::take(&mut part.visit)));
        part.result = Some(batch.result.clone());
    }

    pub(super) fn is_answered(&self) -> bool {
        (0..self.commands.len()).all(|index| self.answer(index).is_some())
    }

    /// Returns whether no owner has replied to some command.
    pub(crate) fn lacks_replies(&self) -> bool {
        (0..self.commands.len())
            .any(|index| !matches!(self.answer(index), Some(ForwardedAnswer::Reply { .. })))
    }

    /// Returns the answer to a command, or `None` if the command had no effect and this node must execute it. That
    /// then holds for the later commands on its key too, if any of them is an update.
    pub(crate) fn answer(&self, index: usize) -> Option<ForwardedAnswer<'_>> {
        let command = self.commands.get(index)?;
        let part = &self.parts[command.part?];
        match part.result()? {
            BatchResult::Answered { replies, places, .. } => {
                let (place, is_hit) = places.get(command.index)?.clone()?;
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

    /// Returns the updates that have an answer.
    pub(super) fn updates(&self) -> impl Iterator<Item = (ForwardedAnswer<'_>, &Command)> {
        let updates = self.commands.iter().enumerate().filter(|(_, command)| command.is_update);
        updates.filter_map(|(index, command)| Some((self.answer(index)?, command)))
    }

    /// Returns the keys that an owner may have changed.
    pub(crate) fn updated_keys(&self) -> impl Iterator<Item = &[u8]> {
        self.updates().flat_map(|(_, command)| self.keys_in(command)).map(|(key, _)| key)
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
        self.keys.clear();
        self.commands.clear();
        self.parts.clear();
        self.turn = None;
    }
}
