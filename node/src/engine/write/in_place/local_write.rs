//! Makes one local write in place, by a shortcut or through a draft, and encodes its record for the other owners.

use rumour_crdt::{Draft, Hlc, PayloadRef, Splice, Stamp, WriteRecord};

use super::RECORD;
use crate::engine::Engine;
use crate::engine::write::WriteEffect;
use crate::replica::Replica;
use crate::replica::outbox::OutboundChange;
use crate::replica::store::{InPlaceChange, Rewrite, SmallRecord};

/// A write that needs no draft if the key is small, and this node has written it before.
#[derive(Clone, Copy)]
pub(super) enum Shortcut<'a> {
    Set { expires_at_ms: Option<u64> },
    Add { field: Option<&'a [u8]>, by: i64 },
    Put { field: &'a [u8], value: &'a [u8] },
}

/// How a write was made in place.
#[derive(Clone, Copy)]
pub(super) enum Rewritten {
    /// Holds the value after an increment, or the number of new fields.
    ByShortcut(i64),
    ByDraft {
        was_visible: bool,
        has_changed: bool,
    },
}

struct LocalWrite<'a, 'w> {
    replica: &'a Replica,
    now_ms: u64,
    shortcut: Option<&'a Shortcut<'a>>,
    write: &'a mut Rewrite<'w, [u8]>,
    /// The buffer that becomes the `record`. A node without peers has none.
    out: Option<&'a mut Vec<u8>>,
    record: Option<WriteRecord<'a>>,
    outcome: Rewritten,
    written_at: Hlc,
    is_repeat: bool,
}

impl Engine {
    /// Changes a key as [`Store::rewrite`](crate::replica::store::Store::rewrite) does, and finishes the write. `write` is
    /// called unless the `shortcut` applies. Returns `None` if the change takes a [`Writer`](crate::engine::Writer).
    pub(super) fn rewrite(
        &self,
        key: &[u8],
        value: &[u8],
        is_blind: bool,
        now_ms: u64,
        shortcut: Option<&Shortcut<'_>>,
        write: &mut Rewrite<'_, [u8]>,
    ) -> Option<Rewritten> {
        let replica = &*self.inner;
        let changing = replica.store.changing(key);
        let mut buffer = replica.fanout.has_peers().then(|| RECORD.take());
        let mut local = LocalWrite {
            replica,
            now_ms,
            shortcut,
            write,
            out: buffer.as_mut(),
            record: None,
            outcome: Rewritten::ByShortcut(0),
            written_at: Hlc::ZERO,
            is_repeat: false,
        };
        let slot = replica.store.rewrite(key, value, is_blind, now_ms, &mut local);

        let outcome = local.outcome;
        if let Some(slot) = slot {
            self.looked(key, || !matches!(outcome, Rewritten::ByDraft { was_visible: false, .. }));
            let written = match (local.record, outcome) {
                (Some(record), _) if local.is_repeat => WriteEffect::SilentRecord { slot, record },
                (Some(record), _) => WriteEffect::Record { slot, record },
                (None, Rewritten::ByDraft { has_changed: false, .. }) => WriteEffect::Change(None),
                (None, _) if local.is_repeat => WriteEffect::Silent(Some(OutboundChange::Whole)),
                (None, _) => WriteEffect::Change(Some(OutboundChange::Whole)),
            };
            self.finish_write(key, written, changing);
        }
        if let Some(buffer) = buffer {
            RECORD.set(buffer);
        }
        slot.map(|_| outcome)
    }
}

impl InPlaceChange for LocalWrite<'_, '_> {
    type Input = [u8];

    #[inline]
    fn try_shortcut(&mut self, record: SmallRecord<'_>, value: &[u8]) -> Option<u64> {
        match *self.shortcut? {
            Shortcut::Set { expires_at_ms } => {
                record.overwrite(value, expires_at_ms, |held| self.set(held, value, expires_at_ms))
            }
            Shortcut::Add { field, by } => record.splice(|held, packed| self.add(held, field, by, packed)),
            Shortcut::Put { field, value } => {
                record.splice(|held, packed| self.put(held, field, value, packed))
            }
        }
    }

    #[inline]
    fn try_draft<'d>(&mut self, draft: &mut Draft<'d>, value: &'d [u8]) -> bool {
        let was_visible = draft.is_visible();
        if self.out.is_some() {
            draft.start_recording();
        }
        let is_covered = (self.write)(draft, value);
        self.written_at = draft.newest().time;
        self.is_repeat = draft.is_repeat();
        self.outcome = Rewritten::ByDraft { was_visible, has_changed: draft.has_changed() };
        self.record = self.out.take().and_then(|out| draft.record(out));
        is_covered
    }

    #[inline]
    fn written_at(&self, _: &[u8]) -> Hlc {
        self.written_at
    }

    #[inline]
    fn is_repeat(&self) -> bool {
        self.is_repeat
    }
}

impl LocalWrite<'_, '_> {
    /// Returns the stamp of a value that replaces the one written at `held`.
    #[inline]
    fn set(&mut self, held: Stamp, value: &[u8], expires_at_ms: Option<u64>) -> Option<Stamp> {
        if held.actor != self.replica.store.actor() {
            return None;
        }
        let stamp = self.mint(held);
        // The new dot replaces the whole version vector, so it must cover the old one.
        if stamp.seq <= held.seq {
            return None;
        }
        self.record = self.out.take().and_then(|out| WriteRecord::of_value(stamp, value, expires_at_ms, out));
        Some(stamp)
    }

    #[inline]
    fn add(
        &mut self,
        held: &Splice<'_>,
        field: Option<&[u8]>,
        by: i64,
        packed: &mut Vec<u8>,
    ) -> Option<(u64, Stamp)> {
        held.increment(self.replica.store.actor(), field, by, |increment, value| {
            let stamp = self.mint(held.newest());
            self.outcome = Rewritten::ByShortcut(value);
            self.record = self.out.take().and_then(|out| increment.record(stamp, out));
            (increment.pack(stamp, packed), stamp)
        })
    }

    #[inline]
    fn put(
        &mut self,
        held: &Splice<'_>,
        field: &[u8],
        value: &[u8],
        packed: &mut Vec<u8>,
    ) -> Option<(u64, Stamp)> {
        let put = held.put(self.replica.store.actor(), field, PayloadRef::Bytes(value))?;
        let stamp = self.mint(held.newest());
        if !put.precedes(stamp) {
            return None;
        }
        self.outcome = Rewritten::ByShortcut(put.is_new().into());
        self.record = self.out.take().and_then(|out| put.record(stamp, out));
        Some((put.pack(stamp, packed), stamp))
    }

    #[inline]
    fn mint(&mut self, above: Stamp) -> Stamp {
        let stamp = self.replica.clock.mint_at(self.now_ms, Some(above));
        self.written_at = stamp.time;
        stamp
    }
}
