//! The values that the elements of a collection carry.

use std::fmt::Debug;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Index, compact};

/// The value type carried by the elements of a collection.
pub trait Payload: Clone + PartialEq + Debug + Serialize + DeserializeOwned {
    /// A secondary index that is maintained alongside the elements.
    type Index: Index<Self> + Clone + Default + Debug;

    /// Returns the heap usage of this value in bytes.
    fn heap_bytes(&self) -> usize;

    /// Returns the value if it is a byte string. Only byte strings can be elements of a list or a stream.
    fn as_bytes(&self) -> Option<&[u8]> {
        None
    }

    /// The inverse of [`as_bytes`](Self::as_bytes).
    fn from_bytes(_: &[u8]) -> Option<Self> {
        None
    }

    /// Appends the value in the form in which a large collection stores it. Returns `false` if it has no such
    /// form, so that the collection keeps the value itself.
    fn write_compact(&self, _out: &mut Vec<u8>) -> bool {
        false
    }

    /// Takes a value that [`write_compact`](Self::write_compact) wrote from the front of the bytes.
    fn read_compact(_from: &mut &[u8]) -> Option<Self> {
        None
    }
}

impl Payload for () {
    type Index = ();

    fn heap_bytes(&self) -> usize {
        0
    }

    fn write_compact(&self, _: &mut Vec<u8>) -> bool {
        true
    }

    fn read_compact(_: &mut &[u8]) -> Option<Self> {
        Some(())
    }
}

impl Payload for bytes::Bytes {
    type Index = ();

    fn heap_bytes(&self) -> usize {
        self.len()
    }

    fn as_bytes(&self) -> Option<&[u8]> {
        Some(self)
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Some(Self::copy_from_slice(bytes))
    }

    fn write_compact(&self, out: &mut Vec<u8>) -> bool {
        compact::put_bytes(out, self)
    }

    fn read_compact(from: &mut &[u8]) -> Option<Self> {
        compact::take_bytes(from).map(Self::copy_from_slice)
    }
}
