//! The libraries in a snapshot. They are one entry of the hidden database.

use bytes::Bytes;
use rumour_crdt::{Body, Entry};
use rumour_transport::codec::{self, CodecError};

use super::{Catalog, LibraryError, LibraryService, Policy};
use crate::base::database::{JOURNAL, database_prefix};

/// The first byte of the value, which no journal entry has.
const MARK: u8 = 3;

/// Returns the entry's key. It is too short for a journal key.
fn key() -> Bytes {
    [&database_prefix(JOURNAL)[..], b"fn"].concat().into()
}

impl Catalog {
    /// Removes the libraries from the entries of a snapshot's file.
    pub(crate) fn take_from(entries: &mut Vec<(Bytes, Entry)>) -> Result<Self, CodecError> {
        let own = key();
        let mut catalog = Self::default();
        for (_, entry) in entries.extract_if(.., |(key, _)| *key == own) {
            if let Body::Value(value) = entry.body()
                && let [MARK, encoded @ ..] = &value[..]
            {
                catalog.merge(codec::decode(encoded)?);
            }
        }
        Ok(catalog)
    }
}

impl LibraryService {
    /// Returns the entry for a snapshot, or `None` if there never was a library.
    pub(crate) fn entry(&self) -> Result<Option<(Bytes, Entry)>, CodecError> {
        let state = self.state.read();
        let catalog = state.catalog();
        let Some(stamp) = catalog.latest() else { return Ok(None) };
        let value = [&[MARK][..], &codec::encode(catalog)?[..]].concat();
        Ok(Some((key(), Entry::value(value.into(), None, stamp, None))))
    }

    /// Merges the libraries of the snapshot from which the cluster starts. No client is still sending those changes.
    pub(crate) fn start_with(&self, saved: Catalog) {
        self.state.write().merge_own(saved);
    }

    /// Loads the libraries of a snapshot into a running cluster. Existing ones stay unless `overwrites` is set.
    pub(crate) async fn restore(&self, saved: &Catalog, overwrites: bool) -> Result<(), LibraryError> {
        let mut libraries = saved.loadable();
        libraries.retain(|library| overwrites || !self.state.read().catalog().has(&library.name));
        if !libraries.is_empty() {
            self.spread(self.add(libraries, Policy::Replace)?).await;
        }
        Ok(())
    }
}
