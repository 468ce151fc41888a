//! The keys of one read, each located in the store once.

use std::sync::Arc;

use bytes::Bytes;
use rumour_crdt::reconcile::Position;
use smallvec::SmallVec;

use crate::replica::store::{PREFETCH_LIMIT, Store};

/// A key with its place in the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReadKey {
    pub(crate) name: Bytes,
    pub(crate) at: Position,
}

/// The keys of a read, which its requests to several owners share.
pub(crate) type ReadKeys = Arc<[ReadKey]>;

impl ReadKey {
    pub(super) fn new(store: &Store, name: Bytes) -> Self {
        Self { at: store.position(&name), name }
    }

    /// Copies the names into one buffer.
    pub(crate) fn copy_all(store: &Store, names: &[&[u8]]) -> ReadKeys {
        let mut buffer = Bytes::from(names.concat());
        names.iter().map(|name| Self::new(store, buffer.split_to(name.len()))).collect()
    }

    /// Prefetches the records of the first [`PREFETCH_LIMIT`] keys.
    pub(super) fn prefetch<'a>(store: &Store, keys: impl IntoIterator<Item = &'a Self>) {
        let positions = keys.into_iter().take(PREFETCH_LIMIT).map(|key| key.at);
        store.prefetch_at(&SmallVec::<Position, PREFETCH_LIMIT>::from_iter(positions));
    }

    pub(super) fn locate_all<'a>(store: &Store, names: impl IntoIterator<Item = &'a Bytes>) -> ReadKeys {
        names.into_iter().map(|name| Self::new(store, name.clone())).collect()
    }
}
