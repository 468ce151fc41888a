//! Names the writes in a state without their data, so that a node which has dropped the state can still check whether
//! another copy has them all.

mod listing;
mod observed;

use std::cell::LazyCell;
use std::fmt;
use std::sync::Arc;

use serde::de::{Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::Entry;
use crate::Stamp;
use listing::Listing;

/// Maximum number of elements in a collection whose writes are listed. The list then takes about 2 MB.
const ELEMENTS_LIMIT: usize = 128 * 1024;
/// Takes the place of the version in the encoding of a set that names its writes.
const NAMED: u64 = u64::MAX;

/// The writes in some states and deltas of one key, including their removals.
///
/// Every answer may claim too little. None claims that a copy has a write which it lacks.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct WriteSet(Form);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Form {
    /// Only a copy of this version is known to have the writes. No copy has version 0.
    Version(u64),
    /// A value or a delete, and nothing else.
    Register(Stamp),
    Listed(Arc<Listing>),
}

impl Entry {
    /// Returns the writes in this state or delta. Takes time linear in the number of its elements.
    pub fn write_set(&self) -> WriteSet {
        if self.contents.is_none() && self.expiry_register.is_none() {
            return WriteSet::of_register(self.stamp);
        }
        let version = if self.is_delta() { 0 } else { self.version() };
        if self.contents().is_some_and(|contents| contents.data().len() > ELEMENTS_LIMIT) {
            return WriteSet::of_version(version);
        }
        WriteSet(Form::Listed(Arc::new(Listing::of(self, version))))
    }

    /// Returns a test of whether this is a whole state that has merged or replaced all writes of a set. The test reads
    /// the elements at most once, however often it is called.
    pub fn write_test(&self) -> impl Fn(&WriteSet) -> bool {
        let ours = LazyCell::new(|| Listing::of(self, 0));
        move |WriteSet(theirs)| match theirs {
            _ if self.is_delta() => false,
            Form::Version(version) => *version == self.version(),
            Form::Register(stamp) => *stamp <= self.stamp,
            Form::Listed(theirs) => {
                theirs.is_replaced_by(self.stamp) || theirs.version == self.version() || ours.includes(theirs)
            }
        }
    }
}

impl WriteSet {
    /// Writes that no copy is known to have.
    pub const UNKNOWN: Self = Self(Form::Version(0));

    /// Returns the writes of a state of which only the [version](Entry::version) is known.
    pub fn of_version(version: u64) -> Self {
        if version == NAMED { Self::UNKNOWN } else { Self(Form::Version(version)) }
    }

    /// Returns the write of a value or a delete.
    pub fn of_register(stamp: Stamp) -> Self {
        Self(Form::Register(stamp))
    }

    /// Returns the version of a state that has all these writes, or 0 if none is known.
    pub fn version(&self) -> u64 {
        match &self.0 {
            Form::Version(version) => *version,
            Form::Register(stamp) => Entry::version_written(*stamp),
            Form::Listed(listing) => listing.version,
        }
    }

    /// Returns the highest epoch, if it is known. It replaces all earlier writes to the key.
    pub fn epoch(&self) -> Option<Stamp> {
        match &self.0 {
            Form::Version(_) => None,
            Form::Register(stamp) => Some(*stamp),
            Form::Listed(listing) => Some(listing.epoch),
        }
    }

    /// Returns the heap usage in bytes. It is 0 unless the set lists contributions or changes of the expiry.
    pub fn heap_bytes(&self) -> usize {
        if let Form::Listed(listing) = &self.0 { listing.bytes() } else { 0 }
    }

    /// Returns whether a state that has these writes also has those of `other`.
    pub fn includes(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (Form::Version(0), _) => true,
            (_, Form::Version(0)) => false,
            (Form::Version(_), _) | (_, Form::Version(_)) => self.version() == other.version(),
            (_, Form::Register(stamp)) => self.epoch() >= Some(*stamp),
            (Form::Register(stamp), Form::Listed(theirs)) => theirs.is_replaced_by(*stamp),
            (Form::Listed(ours), Form::Listed(theirs)) => {
                // A repeated removal changes no element, but its time decides against a write of another type.
                let has_latest = ours.latest.max(ours.epoch) >= theirs.latest;
                Arc::ptr_eq(ours, theirs) || has_latest && ours.includes(theirs)
            }
        }
    }

    /// Adds the writes of `other`. The result is [unknown](Self::UNKNOWN) if the list would be too long.
    pub fn join(&mut self, other: &Self) {
        if self.includes(other) {
            return;
        }
        if other.includes(self) {
            return self.clone_from(other);
        }
        match (&mut self.0, &other.0) {
            (Form::Listed(ours), Form::Register(stamp)) => Arc::make_mut(ours).raise(*stamp),
            (Form::Register(_), Form::Listed(_)) => {
                let register = std::mem::replace(self, other.clone());
                self.join(&register);
            }
            (Form::Listed(ours), Form::Listed(theirs)) if ours.can_join(theirs, ELEMENTS_LIMIT) => {
                Arc::make_mut(ours).join(theirs);
            }
            _ => *self = Self::UNKNOWN,
        }
    }
}

impl Serialize for WriteSet {
    /// A set that has only a version is encoded as that number.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.0 {
            Form::Version(version) => (version,).serialize(serializer),
            Form::Register(stamp) => (NAMED, Named::<&Listing>::Register(*stamp)).serialize(serializer),
            Form::Listed(listing) => (NAMED, Named::Listed(&**listing)).serialize(serializer),
        }
    }
}

/// The encoding that follows [`NAMED`].
#[derive(Serialize, Deserialize)]
enum Named<L> {
    Register(Stamp),
    Listed(L),
}

struct WriteSetVisitor;

impl<'de> Visitor<'de> for WriteSetVisitor {
    type Value = WriteSet;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a set of writes")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<WriteSet, A::Error> {
        let version = parts.next_element()?.ok_or_else(|| A::Error::invalid_length(0, &self))?;
        if version != NAMED {
            return Ok(WriteSet::of_version(version));
        }
        match parts.next_element()?.ok_or_else(|| A::Error::invalid_length(1, &self))? {
            Named::Register(stamp) => Ok(WriteSet::of_register(stamp)),
            Named::Listed(listing) if Listing::is_sorted(&listing) => {
                Ok(WriteSet(Form::Listed(Arc::new(listing))))
            }
            Named::Listed(_) => Err(A::Error::custom("the writes of a set are out of order")),
        }
    }
}

impl<'de> Deserialize<'de> for WriteSet {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_tuple(2, WriteSetVisitor)
    }
}
