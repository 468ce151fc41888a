//! Siblings: the concurrent values of a multi-value register.

use std::cmp::Reverse;

use bytes::Bytes;
use rumour_crdt::{Field, Fields, Kind, Stamp};

use crate::engine::{Writer, element_bytes};
use crate::replica::error::CacheError;

/// The number of siblings up to which a write may add one. Merges can exceed it, because they must keep every write.
const SIBLINGS_LIMIT: usize = 64;

/// A value of a multi-value register, with the stamp of its write.
pub(crate) type Sibling = (Stamp, Bytes);

/// Returns the values of a register, the latest first.
pub(crate) fn siblings_of(register: Option<&Fields<Bytes>>) -> Vec<Sibling> {
    // The values have no expiries of their own, so any time will do.
    let puts = register.and_then(|register| register.get(b"", 0)).map_or_default(Field::puts);
    let mut siblings: Vec<Sibling> = puts.iter().map(|put| (put.stamp, put.value.clone())).collect();
    siblings.sort_by_key(|(stamp, _)| Reverse(*stamp));
    siblings
}

impl Writer<'_> {
    /// Replaces the siblings that were `read` with `value`, and keeps the others.
    ///
    /// Changes nothing and returns the current siblings if the caller must start again from those, because the key
    /// has ended since the read, or has gained too many.
    pub(crate) fn replace_siblings(
        &mut self,
        read: &[Stamp],
        value: Bytes,
    ) -> Result<Option<Vec<Sibling>>, CacheError> {
        self.expect(Kind::Values)?;
        let current = siblings_of(self.view().and_then(|view| view.values()));
        let epoch = self.view().map(|view| view.stamp());
        let has_ended = read.iter().any(|stamp| epoch.is_none_or(|epoch| *stamp < epoch));
        let replaced: Vec<&Sibling> = current.iter().filter(|(stamp, _)| read.contains(stamp)).collect();
        if has_ended || current.len() - replaced.len() >= SIBLINGS_LIMIT {
            return Ok(Some(current));
        }

        let freed_bytes: usize = replaced.iter().map(|(_, value)| element_bytes(b"", value.len())).sum();
        let added_bytes = element_bytes(b"", value.len());
        if added_bytes > freed_bytes {
            self.check_room(added_bytes - freed_bytes)?;
        }
        self.values()?.replace_puts(b"", read, value);
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::testing::engine_at;

    #[test]
    fn write_at_the_sibling_limit_must_read_the_others_first() {
        let replica = engine_at(1, 1_000_000);
        let engine = replica.engine();
        let replace = |read: &[Stamp]| {
            engine.write(b"key", |key| key.replace_siblings(read, "state".into())).unwrap().unwrap()
        };
        for _ in 0..SIBLINGS_LIMIT {
            assert_eq!(replace(&[]), None);
        }
        let read: Vec<Stamp> = replace(&[]).unwrap().iter().map(|(stamp, _)| *stamp).collect();
        assert_eq!(read.len(), SIBLINGS_LIMIT);
        assert_eq!(replace(&read), None);
        assert_eq!(engine.read(b"key", |view| siblings_of(view.unwrap().values()).len()), 1);
    }
}
