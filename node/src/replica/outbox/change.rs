//! The pending change of a key that must be sent to peers.

use std::sync::Arc;

use bytes::Bytes;
use rumour_crdt::{Entry, Hlc, Stamp};
use rumour_transport::codec;

/// A key's joined deltas are replaced by the whole key once they exceed both this size and half of the key's.
const DELTA_BYTES_LIMIT: usize = 64 * 1024;

/// The maximum heap size of a delta that is encoded at write time.
const WRITTEN_DELTA_BYTES_LIMIT: usize = 4096;

/// The change to a key since the key was last sent to a peer.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Change {
    /// The whole entry, read from the store at send time.
    Whole,
    /// The whole entry, encoded at write time.
    WrittenValue(WrittenValue),
    /// Only some contributions to a counter or collection. The outboxes of all peers share them.
    Delta(Arc<Delta>),
    /// A small delta, encoded at write time.
    WrittenDelta(WrittenDelta),
}

/// A pre-encoded key whose entry consisted of just one value when it was written.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct WrittenValue {
    /// The key with its entry, encoded.
    pub(crate) encoded: Bytes,
    /// The timestamp of the write.
    pub(crate) at: Hlc,
}

/// A pre-encoded [`Delta`], which takes a tenth of the memory and no allocation of its own.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct WrittenDelta {
    /// The key with the delta's entry, encoded.
    pub(crate) encoded: Bytes,
    /// The timestamp of the earliest contribution.
    pub(crate) since: Hlc,
    /// Whether the peer has been connected since the write.
    pub(crate) is_linked: bool,
    /// The fingerprint of the delta's epoch.
    epoch: u64,
}

impl WrittenDelta {
    pub(super) fn new(encoded: Bytes, delta: &Delta, is_linked: bool) -> Self {
        Self { encoded, since: delta.since, is_linked, epoch: Entry::version_written(delta.entry.stamp()) }
    }

    pub(crate) fn has_epoch(&self, epoch: Stamp) -> bool {
        self.epoch == Entry::version_written(epoch)
    }
}

/// Queued contributions to one epoch of a key, joined into one entry.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Delta {
    /// The key's header with these contributions alone.
    pub(crate) entry: Entry,
    /// The timestamp of the earliest contribution. State that it was added to may have died and been removed
    /// since then.
    pub(crate) since: Hlc,
    /// The size of the whole key after the latest contribution, in bytes, or zero if it is unknown.
    whole_bytes: usize,
    /// The heap size of the entry, which every outbox needs several times.
    heap_bytes: usize,
}

impl Delta {
    /// Returns whether the delta is worth encoding at write time.
    pub(super) fn is_small(&self) -> bool {
        self.heap_bytes <= WRITTEN_DELTA_BYTES_LIMIT
    }
}

impl Change {
    /// Creates a change from the contributions of one operation to a key of `whole_bytes`.
    pub(crate) fn contributed(entry: Entry, whole_bytes: usize) -> Self {
        let (since, heap_bytes) = (entry.newest().time, entry.heap_bytes());
        Self::Delta(Arc::new(Delta { entry, since, whole_bytes, heap_bytes }))
    }

    /// Returns the same change without its encoding: a value is then read at send time, and a delta is decoded.
    pub(crate) fn decoded(self) -> Self {
        match self {
            Self::WrittenValue(_) => Self::Whole,
            Self::WrittenDelta(written) => codec::decode::<(Bytes, Entry)>(&written.encoded)
                .map_or(Self::Whole, |(_, entry)| Self::contributed(entry, 0)),
            Self::Whole | Self::Delta(_) => self,
        }
    }

    /// Merges `other` into this change.
    pub(crate) fn join(&mut self, other: &Self) {
        match (&mut *self, other) {
            (Self::Whole, _) => {}
            (Self::WrittenValue(_), _) | (_, Self::Whole | Self::WrittenValue(_)) => *self = Self::Whole,
            (_, Self::WrittenDelta(_)) => self.join(&other.clone().decoded()),
            (Self::WrittenDelta(_), _) => {
                *self = std::mem::replace(self, Self::Whole).decoded();
                self.join(other);
            }
            // The epoch of `ours` is higher but has ended on this node. In a joined delta it would win and
            // discard `theirs`.
            (Self::Delta(ours), Self::Delta(theirs)) if theirs.entry.stamp() < ours.entry.stamp() => {
                *self = Self::Whole;
            }
            (Self::Delta(ours), Self::Delta(theirs)) => {
                let ours = Arc::make_mut(ours);
                // The conflict count can be ignored: a local conflict was already counted when it happened.
                let _ = ours.entry.merge(&theirs.entry);
                ours.since = ours.since.min(theirs.since);
                ours.heap_bytes = ours.entry.heap_bytes();
                if theirs.whole_bytes > 0 {
                    ours.whole_bytes = theirs.whole_bytes;
                }
                if ours.entry.payload_bytes() > DELTA_BYTES_LIMIT.max(ours.whole_bytes / 2) {
                    *self = Self::Whole;
                }
            }
        }
    }

    /// Records that the key may have changed since the write, so that it is read at send time. A pre-encoded
    /// value is discarded.
    pub(crate) fn discard_encoded(&mut self) {
        match self {
            Self::WrittenValue(_) => *self = Self::Whole,
            Self::WrittenDelta(written) => written.is_linked = false,
            Self::Whole | Self::Delta(_) => {}
        }
    }

    /// Returns the approximate heap size in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        match self {
            Self::Whole => 0,
            Self::WrittenValue(written) => written.encoded.len(),
            Self::WrittenDelta(written) => written.encoded.len(),
            Self::Delta(delta) => size_of::<Delta>() + delta.heap_bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use rumour_crdt::{ActorId, Contents, Data, Fields, Kind, Origin};

    use super::*;

    fn contributed(epoch: u64) -> Change {
        let stamp = Stamp { time: Hlc::from_parts(epoch, 0), actor: ActorId::new(1), seq: epoch };
        let entry = Entry::grounded(None, Kind::Set, stamp);
        Change::contributed(entry.with_contents(Contents::delta(Kind::Set)), 0)
    }

    #[test]
    fn lower_epoch_delta_is_not_lost_in_join() {
        let mut change = contributed(7);
        change.join(&contributed(3));
        assert_eq!(change, Change::Whole);
        let mut change = contributed(3);
        change.join(&contributed(7));
        assert_eq!(change, Change::Delta(Arc::new(Delta { since: Hlc::from_parts(3, 0), ..delta(7) })));
    }

    fn of_members(members: std::ops::Range<u64>, whole_bytes: usize) -> Change {
        let mut delta = Contents::delta(Kind::Set);
        for seq in members {
            let stamp = Stamp { time: Hlc::from_parts(seq, 0), actor: ActorId::new(1), seq };
            let Data::Set(fields) = delta.data_mut(stamp) else { panic!("it is a set") };
            let origin = Origin { stamp, unbroken_since: 0 };
            fields.put(&seq.to_le_bytes(), (), None, origin, &mut Fields::delta());
        }
        let entry = Entry::grounded(None, Kind::Set, Stamp::ZERO);
        Change::contributed(entry.with_contents(delta), whole_bytes)
    }

    fn written(change: &Change) -> Change {
        let Change::Delta(delta) = change else { panic!("it is a delta") };
        let encoded = codec::encode(&(&b"key"[..], &delta.entry)).expect("it is small");
        Change::WrittenDelta(WrittenDelta::new(encoded, delta, true))
    }

    #[test]
    fn encoded_deltas_join_like_plain_ones() {
        let (first, second) = (of_members(1..3, 0), of_members(3..4, 0));
        let joined = |mut ours: Change, theirs: &Change| {
            ours.join(theirs);
            ours
        };
        let expected = joined(first.clone(), &second);
        assert_eq!(joined(written(&first), &second), expected);
        assert_eq!(joined(first.clone(), &written(&second)), expected);
        assert_eq!(joined(written(&first), &written(&second)), expected);
        assert_eq!(joined(written(&first), &Change::Whole), Change::Whole);
    }

    #[test]
    fn deltas_stay_deltas_until_they_exceed_half_of_the_key() {
        let bytes = of_members(1..4_001, 0).heap_bytes();
        assert!(bytes > 2 * DELTA_BYTES_LIMIT);
        for (whole_bytes, is_whole) in [(3 * bytes, false), (bytes, true)] {
            let mut change = of_members(1..4_000, whole_bytes);
            change.join(&of_members(4_000..4_001, whole_bytes));
            assert_eq!(change == Change::Whole, is_whole);
        }
    }

    fn delta(epoch: u64) -> Delta {
        match contributed(epoch) {
            Change::Delta(delta) => Arc::unwrap_or_clone(delta),
            change => panic!("it is small: {change:?}"),
        }
    }
}
