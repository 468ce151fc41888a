//! Changes to a stream.

use bytes::Bytes;
use rumour_crdt::{Selection, Stream, StreamId};

use super::positioned_bytes;
use crate::engine::Writer;
use crate::engine::write::elements::Projection;
use crate::replica::error::CacheError;

/// A key that holds a stream or nothing, while it is being changed. A stream exists while it has an entry or
/// metadata.
///
/// A method that fails changes nothing.
pub struct StreamWriter<'w, 'a> {
    pub(in crate::engine) key: &'w mut Writer<'a>,
}

impl StreamWriter<'_, '_> {
    /// Returns the current entries and metadata, or `None` if the stream does not exist.
    #[must_use]
    pub fn get(&self) -> Option<Stream<'_>> {
        self.key.view()?.stream()
    }

    /// Adds an entry. The caller chooses the ID and the encoding of `value`.
    ///
    /// # Errors
    /// [`CacheError::ValueTooLarge`] and [`CacheError::KeyFull`].
    pub fn add(&mut self, id: StreamId, value: &[u8]) -> Result<(), CacheError> {
        self.key.limits().check_value(value.len())?;
        self.key.check_room(positioned_bytes(value))?;
        self.key.elements_unchecked(Projection::VALUES)?.put_position(|_, stamp| id.name(stamp.actor), value);
        Ok(())
    }

    /// Replaces all observed puts of the metadata. The metadata must be small: it is exempt from the key's size
    /// limit, so that entries can be removed from a full stream.
    ///
    /// # Errors
    /// [`CacheError::ValueTooLarge`].
    pub fn set_metadata(&mut self, metadata: Bytes) -> Result<(), CacheError> {
        self.key.limits().check_value(metadata.len())?;
        self.key.elements_unchecked(Projection::VALUES)?.put(Stream::METADATA, metadata, None);
        Ok(())
    }

    /// Removes the entries that `select` collects, and returns their number. For example,
    /// `|stream| stream.iter().take(3).collect()` selects the oldest three.
    ///
    /// # Errors
    /// See [`CacheError`].
    pub fn remove(&mut self, select: impl FnOnce(Stream<'_>) -> Selection) -> Result<usize, CacheError> {
        let Some(stream) = self.get() else { return Ok(0) };
        let selection = select(stream);
        self.key.remove_selected(selection)
    }
}
