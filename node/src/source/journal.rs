//! The journal: for each key that is on its way to a source, an entry in a database that no client sees.
//!
//! It lies in the slot of its key, and is replicated, synced, moved and saved like any other, but never evicted, flushed or
//! invalidated. Its stamp is that of the write, and its expiry is the time from which on the source is known to have it.
//! What it holds is a stored format: snapshots have it.

use std::sync::LazyLock;

use bytes::Bytes;
use rumour_crdt::{Body, Entry, Stamp};

use crate::cluster::slot::{SLOTS, slot_of};
use crate::database::{JOURNAL, beginning_of, database_of, name_of};

const DELETED: u8 = 0;
const SET: u8 = 1;
const MARK: u8 = 2;

/// A hash tag for each slot. The checksum gives each slot to four pairs of bytes.
static TAGS: LazyLock<Vec<[u8; 4]>> = LazyLock::new(|| {
    let mut tags = vec![[0; 4]; SLOTS];
    for [first, second] in (0..=u16::MAX).map(u16::to_be_bytes).filter(|pair| !pair.contains(&b'}')) {
        let tag = [b'{', first, second, b'}'];
        tags[usize::from(slot_of(&tag))] = tag;
    }
    tags
});

/// Where the journal has a key.
pub(crate) fn key_for(key: &[u8]) -> Bytes {
    [&beginning_of(JOURNAL)[..], &TAGS[usize::from(slot_of(key))], key].concat().into()
}

/// The key that one of the journal is about; `None` for any other.
#[inline]
pub(crate) fn subject_of(key: &[u8]) -> Option<&[u8]> {
    (database_of(key) == JOURNAL).then(|| name_of(key).get(4..))?
}

/// Write-behind: this value, or a delete, has yet to reach the source.
pub(crate) fn dirty(value: Option<&[u8]>, stamp: Stamp) -> Entry {
    let said = value.map_or_else(|| vec![DELETED], |value| [&[SET], value].concat());
    Entry::value(said.into(), None, stamp, None)
}

/// Write-through: the source may change until then.
pub(crate) fn mark(until_ms: u64, stamp: Stamp) -> Entry {
    Entry::value(Bytes::from_static(&[MARK]), Some(until_ms), stamp, None)
}

/// What the source is still to get: a value, or a delete.
pub(crate) fn unwritten(entry: &Entry) -> Option<Option<Bytes>> {
    let (Body::Value(said), None) = (entry.body(), entry.expiry().at_ms) else { return None };
    match *said.first()? {
        DELETED => Some(None),
        SET => Some(Some(said.slice(1..))),
        _ => None,
    }
}

/// Whether a cached value with this stamp may be older than the write: it is another one, from before the source had that.
pub(crate) fn voids(entry: &Entry, cached: Stamp) -> bool {
    cached != entry.stamp()
        && entry.expiry().at_ms.is_none_or(|written_ms| cached.time.millis() <= written_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_of_the_journal_lies_in_the_slot_of_its_key() {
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
