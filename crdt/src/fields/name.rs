//! The names of elements, borrowed from a collection or copied out of it.

use std::cmp::Ordering;
use std::fmt;
use std::ops::Deref;

use super::FieldName;

/// The length up to which an [`OwnedName`] needs no allocation.
const INLINE_BYTES_LIMIT: usize = 30;

/// The name of an element, borrowed from its collection.
#[derive(Clone, Copy, Debug)]
pub struct Name<'a> {
    bytes: &'a [u8],
    /// The allocation that holds the name, if it has one of its own.
    shared: Option<&'a FieldName>,
}

/// A copy of an element's name. A short name is stored inline, and a long one is shared with its collection.
#[derive(Clone)]
pub struct OwnedName(Storage);

#[derive(Clone)]
enum Storage {
    Inline(u8, [u8; INLINE_BYTES_LIMIT]),
    Shared(FieldName),
}

impl<'a> Name<'a> {
    /// Returns the bytes of the name, for as long as the collection is borrowed.
    #[inline]
    pub fn as_bytes(self) -> &'a [u8] {
        self.bytes
    }

    pub(super) fn to_shared(self) -> FieldName {
        self.shared.map_or_else(|| self.bytes.into(), FieldName::clone)
    }
}

impl<'a> From<&'a [u8]> for Name<'a> {
    #[inline]
    fn from(bytes: &'a [u8]) -> Self {
        Self { bytes, shared: None }
    }
}

impl<'a> From<&'a FieldName> for Name<'a> {
    #[inline]
    fn from(name: &'a FieldName) -> Self {
        Self { bytes: name, shared: Some(name) }
    }
}

impl Deref for Name<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        self.bytes
    }
}

impl AsRef<[u8]> for Name<'_> {
    #[inline]
    fn as_ref(&self) -> &[u8] {
        self.bytes
    }
}

impl From<Name<'_>> for OwnedName {
    #[inline]
    fn from(name: Name<'_>) -> Self {
        let mut inline = [0; INLINE_BYTES_LIMIT];
        let Some(used) = inline.get_mut(..name.len()) else { return Self(Storage::Shared(name.to_shared())) };
        used.copy_from_slice(&name);
        Self(Storage::Inline(name.len() as u8, inline))
    }
}

impl Deref for OwnedName {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match &self.0 {
            Storage::Inline(len, bytes) => &bytes[..usize::from(*len)],
            Storage::Shared(name) => name,
        }
    }
}

impl AsRef<[u8]> for OwnedName {
    #[inline]
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl PartialEq for OwnedName {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for OwnedName {}

impl PartialOrd for OwnedName {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for OwnedName {
    fn cmp(&self, other: &Self) -> Ordering {
        (**self).cmp(other)
    }
}

impl fmt::Debug for OwnedName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(f)
    }
}
