//! Consumers and pending entries, and the values under which they are stored. All numbers but hashes are LEB128.

use rumour_crdt::{StreamId, varint};
use smallvec::SmallVec;

use super::ConsumerId;

/// A consumer. Its times are in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Consumer<'a> {
    pub(crate) name: &'a [u8],
    /// When it last tried to get an entry.
    pub(crate) seen_ms: u64,
    /// When it last got one.
    pub(crate) active_ms: Option<u64>,
}

/// An entry that was delivered and is not acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Pending {
    pub(crate) id: StreamId,
    pub(crate) consumer: ConsumerId,
    /// The time of the latest delivery, in milliseconds since the Unix epoch.
    pub(crate) delivered_ms: u64,
    pub(crate) deliveries: u64,
}

impl<'a> Consumer<'a> {
    pub(crate) fn id(&self) -> ConsumerId {
        ConsumerId::of(self.name)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(16 + self.name.len());
        varint::put(&mut out, self.seen_ms);
        varint::put(&mut out, self.active_ms.map_or(0, |at_ms| at_ms.saturating_add(1)));
        out.extend_from_slice(self.name);
        out
    }

    pub(super) fn decode(mut encoded: &'a [u8]) -> Self {
        let seen_ms = varint::take(&mut encoded);
        let active_ms = varint::take(&mut encoded).checked_sub(1);
        Self { name: encoded, seen_ms, active_ms }
    }
}

impl Pending {
    pub(crate) fn encode(&self) -> SmallVec<u8, 32> {
        let mut out = SmallVec::<u8, 32>::from(&self.consumer.0.to_be_bytes());
        varint::write(self.delivered_ms, |byte| out.push(byte));
        varint::write(self.deliveries, |byte| out.push(byte));
        out
    }

    pub(crate) fn decode(id: StreamId, encoded: &[u8]) -> Self {
        let (consumer, mut rest) = encoded.split_first_chunk::<8>().unwrap_or((&[0; 8], &[][..]));
        let consumer = ConsumerId(u64::from_be_bytes(*consumer));
        Self { id, consumer, delivered_ms: varint::take(&mut rest), deliveries: varint::take(&mut rest) }
    }
}
