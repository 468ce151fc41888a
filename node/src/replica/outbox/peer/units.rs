//! Keeps the records of a unit together while they are logged, refused or rejected.

use std::collections::BTreeSet;

use bytes::Bytes;
use rumour_crdt::Stamp;

use super::{Outbox, Priority};
use crate::replica::config::HANDED_KEYS_LIMIT;
use crate::replica::outbox::log::Pending;

/// The number of frames in a row that a peer may reject. It must merge what it can of the next.
pub(super) const REJECTIONS_LIMIT: u8 = 2;

/// An outbox's state about units.
pub(super) struct OutboxUnits {
    /// The end of the last unit.
    pub(super) end: u64,
    /// The number of frames that the peer has rejected since it last acknowledged one.
    pub(super) rejections: u8,
    /// Whether any of the refused keys may belong to a unit.
    pub(super) are_refused: bool,
    /// The latest flush watermarks that a frame in flight has, and that the peer has acknowledged.
    pub(super) sent_flush: Stamp,
    pub(super) delivered_flush: Stamp,
}

impl Default for OutboxUnits {
    fn default() -> Self {
        Self {
            end: 0,
            rejections: 0,
            are_refused: false,
            sent_flush: Stamp::ZERO,
            delivered_flush: Stamp::ZERO,
        }
    }
}

impl Outbox {
    /// Returns whether the keys of a unit's records all have room. Otherwise the whole unit is left to sync.
    pub(in crate::replica::outbox) fn admit_unit<'a>(
        &mut self,
        records: impl ExactSizeIterator<Item = (Pending<'a>, Priority)>,
    ) -> bool {
        if self.log.records() + self.refused.len() + records.len() <= self.keys_limit {
            return true;
        }
        let mut new = BTreeSet::new();
        let mut extra = HANDED_KEYS_LIMIT;
        for (pending, priority) in records.filter(|(pending, _)| !pending.is_attachment()) {
            extra = extra.min(priority.extra_keys());
            new.extend(Some(pending.record().key).filter(|key| !self.holds(key)));
        }
        let has_room = new.is_empty() || self.len() + new.len() <= self.keys_limit.saturating_add(extra);
        if !has_room {
            self.overflow();
        }
        has_room
    }

    /// Logs the attachment of the changes just pushed, unless the peer is disconnected or far behind.
    pub(in crate::replica::outbox) fn push_attachment(&mut self, pending: Pending<'_>, follows: bool) {
        if self.linked.is_some() && self.log.bytes() + pending.weight() <= self.payloads_bytes_limit() {
            self.log.append(pending, follows);
        }
    }

    /// Records that the changes just pushed are a unit.
    pub(in crate::replica::outbox) fn end_unit(&mut self) {
        self.units.end = self.log.end();
    }

    /// Returns whether the peer lacks a unit that is in the log.
    pub(in crate::replica::outbox) fn has_units(&self) -> bool {
        self.delivered() < self.units.end
    }

    pub(in crate::replica::outbox) fn delivered_flush(&self) -> Stamp {
        self.units.delivered_flush
    }

    /// Logs a refused key that may belong to a unit, together with all other refused keys.
    pub(super) fn retry_unit_of(&mut self, key: &[u8]) {
        if self.units.are_refused {
            let others = std::mem::take(&mut self.refused);
            self.refused_bytes -= others.keys().map(Bytes::len).sum::<usize>();
            for key in others.keys().map(|key| &key[..]).chain([key]) {
                self.log_again(key, self.log.sent());
            }
            self.end_unit();
        }
    }

    /// Handles the rejection of the oldest frame of `link`, whose units the peer can merge only together with these
    /// whole keys. Returns the number of the link that must send all records again, unless another has taken over.
    pub(crate) fn reject(&mut self, link: u64, wanted: &BTreeSet<Bytes>) -> Option<u64> {
        self.abandon_frame(link);
        let link = self.linked.filter(|_| link == self.link).map(|peer| self.connected(peer))?;
        for key in wanted {
            if self.holds(key) {
                self.log_again(key, self.log.sent());
            }
        }
        self.end_unit();
        self.units.rejections = self.units.rejections.saturating_add(1);
        Some(link)
    }
}
