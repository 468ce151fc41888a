//! The entry points for changing lists, streams and HyperLogLogs, and the checks that they share.
//!
//! | type | to read | to change |
//! | --- | --- | --- |
//! | list | [`View::list`](super::View::list) | [`Writer::list`] |
//! | stream | [`View::stream`](super::View::stream) | [`Writer::stream`] |
//! | HyperLogLog | [`View::hyperloglog`](super::View::hyperloglog) | [`Writer::hyperloglog`] |
//!
//! Unlike [`Elements`](super::Elements), these writers check the size limits themselves, and create the key only
//! when they add something. The caller checks the [memory limit](super::Engine::check_memory).

pub(super) mod group_writer;
pub(super) mod hyperloglog;
pub(super) mod hyperloglog_writer;
pub(super) mod list_pops;
pub(super) mod list_writer;
mod read_modify_write;
mod routed_calls;
pub(super) mod routed_lists;
pub(super) mod siblings;
pub(super) mod stream_editor;
pub(super) mod stream_writer;
pub(super) mod streams;
pub(super) mod value_copy;

use rumour_crdt::{Selection, ValueType};

use super::write::elements::Projection;
use super::{HyperLogLogWriter, ListWriter, StreamWriter, Writer};
use crate::replica::error::CacheError;

impl<'a> Writer<'a> {
    /// Returns a writer for the key's list. The key need not exist.
    ///
    /// # Errors
    /// [`CacheError::WrongValueType`].
    pub fn list(&mut self) -> Result<ListWriter<'_, 'a>, CacheError> {
        self.expect_type(ValueType::List).map(|()| ListWriter { key: self })
    }

    /// Returns a writer for the key's stream. The key need not exist.
    ///
    /// # Errors
    /// See [`list`](Self::list).
    pub fn stream(&mut self) -> Result<StreamWriter<'_, 'a>, CacheError> {
        self.expect_type(ValueType::Stream).map(|()| StreamWriter { key: self })
    }

    /// Returns a writer for the key's HyperLogLog. The key need not exist.
    ///
    /// # Errors
    /// See [`list`](Self::list).
    pub fn hyperloglog(&mut self) -> Result<HyperLogLogWriter<'_, 'a>, CacheError> {
        self.expect_type(ValueType::HyperLogLog).map(|()| HyperLogLogWriter { key: self })
    }

    /// Fails if the key has a value of another type.
    ///
    /// # Errors
    /// [`CacheError::WrongValueType`] if a list, a stream or a HyperLogLog is wanted, and otherwise
    /// [`CacheError::WrongType`].
    pub fn expect_type(&self, wanted: ValueType) -> Result<(), CacheError> {
        match self.value_type() {
            Some(present) if present != wanted => Err(CacheError::wrong_type(wanted)),
            _ => Ok(()),
        }
    }

    /// Removes elements of a list or a stream, and returns their number.
    pub(super) fn remove_selected(&mut self, selection: Selection) -> Result<usize, CacheError> {
        /// The number of removals whose delta is small whatever the size of the key.
        const FEW: usize = 1_000;
        let removed = selection.len();
        if removed > FEW && removed > self.element_count() / 2 {
            self.omit_delta();
        }
        if removed > 0 {
            self.elements_unchecked(Projection::VALUES)?.remove_selected(selection);
        }
        Ok(removed)
    }
}

/// Returns the approximate memory size of a new element of a list or entry of a stream, in bytes.
pub(crate) fn positioned_bytes(value: &[u8]) -> usize {
    /// The position, the stamp, two lengths, an offset and a share of the chunk.
    const OVERHEAD_BYTES: usize = 48;
    OVERHEAD_BYTES + value.len()
}
