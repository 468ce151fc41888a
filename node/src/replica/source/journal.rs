//! The journal: a database hidden from clients, with an entry for each key that is being written to a source.
//!
//! An entry is in the same slot as its key. It is replicated, synced, moved and saved like any other entry,
//! but never evicted, flushed or invalidated. Its stamp is that of the write, and its expiry is the time from
//! which the source is known to have the write. The entry's contents are a stored format, because snapshots
//! include them.

use std::sync::LazyLock;

use bytes::Bytes;
use rumour_crdt::{Body, Entry, Stamp};

use crate::base::database::{JOURNAL, database_of, database_prefix, name_of};
use crate::cluster::slot::{SLOTS, slot_of};

const DELETED: u8 = 0;
const SET: u8 = 1;
const MARK: u8 = 2;

/// A hash tag for each slot. The checksum maps four two-byte tags to each slot.
static TAGS: LazyLock<Vec<[u8; 4]>> = LazyLock::new(|| {
    let mut tags = vec![[0; 4]; SLOTS];
    for [first, second] in (0..=u16::MAX).map(u16::to_be_bytes).filter(|pair| !pair.contains(&b'}')) {
        let tag = [b'{', first, second, b'}'];
        tags[usize::from(slot_of(&tag))] = tag;
    }
    tags
});

/// Returns the journal key for a key.
pub(crate) fn key_for(key: &[u8]) -> Bytes {
    [&database_prefix(JOURNAL)[..], &TAGS[usize::from(slot_of(key))], key].concat().into()
}

/// Returns the key that a journal key refers to, or `None` if `key` is not a journal key.
#[inline]
pub(crate) fn subject_of(key: &[u8]) -> Option<&[u8]> {
    (database_of(key) == JOURNAL).then(|| name_of(key).get(4..))?
}

/// Returns the write-behind entry for a value or a delete that has not reached the source yet.
pub(crate) fn dirty(value: Option<&[u8]>, stamp: Stamp) -> Entry {
    let encoded = value.map_or_else(|| vec![DELETED], |value| [&[SET], value].concat());
    Entry::value(encoded.into(), None, stamp, None)
}

/// Returns the write-through entry, which marks that the source may change until `until_ms`.
pub(crate) fn mark(until_ms: u64, stamp: Stamp) -> Entry {
    Entry::value(Bytes::from_static(&[MARK]), Some(until_ms), stamp, None)
}

/// Returns the pending write of a journal entry: `Some(Some(value))` for a value, `Some(None)` for a delete.
pub(crate) fn unwritten(entry: &Entry) -> Option<Option<Bytes>> {
    let (Body::Value(encoded), None) = (entry.body(), entry.expiry().at_ms) else { return None };
    match *encoded.first()? {
        DELETED => Some(None),
        SET => Some(Some(encoded.slice(1..))),
        _ => None,
    }
}

/// Returns whether a cached value with this stamp may be older than the journaled write: it has a different
/// stamp, from before the source had that write.
pub(crate) fn voids(entry: &Entry, cached: Stamp) -> bool {
    cached != entry.stamp()
        && entry.expiry().at_ms.is_none_or(|written_ms| cached.time.millis() <= written_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn journal_entry_shares_the_slot_of_its_key() {
        assert!(
            TAGS.iter().enumerate().all(|(slot, tag)| tag[0] == b'{' && usize::from(slot_of(tag)) == slot)
        );
        for key in [&b""[..], b"user:42", b"{user}:42", b"{}", b"}{"] {
            let journal = key_for(key);
            assert_eq!(
                (slot_of(&journal), subject_of(&journal), subject_of(key)),
                (slot_of(key), Some(key), None)
            );
        }
    }
}
