//! How an entry is written down, and what is believed of one that is read.
//!
//! What the stamp says already is left out: an entry of one writer without a change of its expiry carries
//! no dot but that of its stamp.

use bytes::Bytes;
use serde::ser::SerializeTupleVariant;
use serde::{Deserialize, Serialize, Serializer};

use super::compression::expanded_len;
use super::{Body, ENTRY_DOTS_LIMIT, Entry, ExpiryRegister, Marks, NEVER, Tags};
use crate::{Contents, Kind, Stamp, VersionVector};

#[derive(Deserialize)]
pub(super) struct WireEntry<B = AnyBody<Bytes, Body>> {
    stamp: Stamp,
    /// All that was seen but the stamp's own dot: of its actor only what came after it.
    others: VersionVector,
    body: B,
    expires_at_ms: Option<u64>,
    /// Only where it is not the value's own.
    expiry_register: Option<Box<ExpiryRegister>>,
    contents: Option<Box<Contents>>,
}

/// An entry that was read and whose value still lies where it was read from. To be made an [`Entry`], which copies it.
#[derive(Deserialize)]
pub struct EntryRef<'a>(#[serde(borrow)] WireEntry<AnyBody<&'a [u8], BodyRef<'a>>>);

/// A [`Body`] as it is read. Nodes that know no tags write and read the first three.
#[derive(Deserialize)]
pub(super) enum AnyBody<V, B> {
    Value(V),
    Tombstone,
    Expired,
    Tagged(Tags, B),
    Compressed(Tags, B),
}

/// One with marks as it is written: the last two of [`AnyBody`].
struct MarkedView<'a> {
    marks: &'a Marks,
    body: &'a Body,
}

impl Serialize for MarkedView<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (index, name) = if self.marks.is_compressed { (4, "Compressed") } else { (3, "Tagged") };
        let mut tagged = serializer.serialize_tuple_variant("AnyBody", index, name, 2)?;
        tagged.serialize_field(&self.marks.tags)?;
        tagged.serialize_field(self.body)?;
        tagged.end()
    }
}

/// A value that was written by itself and is about to be sent: serializes as [`Entry::value`] over nothing does.
#[derive(Clone, Copy, Debug)]
pub struct ValueRef<'a> {
    /// The value.
    pub value: &'a [u8],
    /// When it ends, Unix milliseconds.
    pub expires_at_ms: Option<u64>,
    /// The write.
    pub stamp: Stamp,
}

/// As [`Body`].
#[derive(Serialize, Deserialize)]
enum BodyRef<'a> {
    Value(#[serde(serialize_with = "as_bytes")] &'a [u8]),
    Tombstone,
    Expired,
}

impl BodyRef<'_> {
    fn to_body(&self) -> Body {
        match self {
            Self::Value(value) => Body::Value(Bytes::copy_from_slice(value)),
            Self::Tombstone => Body::Tombstone,
            Self::Expired => Body::Expired,
        }
    }
}

fn as_bytes<S: Serializer>(value: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(value)
}

/// Bytes that are no entry. None was made of them.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MalformedEntry {
    /// Its stamp names no write.
    #[error("entry has a stamp of sequence zero")]
    NoWrite,
    /// Its writer is among the others.
    #[error("entry names its own writer twice")]
    WriterTwice,
    /// Its expiry cannot have come about.
    #[error("entry has an expiry that is not newer than its value, or several that contradict it")]
    ExpiryOutOfOrder,
    /// It has an expiry where there can be none, or none where one was.
    #[error("entry without a value has an expiry, or one that expired has none")]
    ExpiryMisplaced,
    /// It is of two types.
    #[error("entry has a value and a collection")]
    TwoTypes,
    /// It has too many tags, or some without a value.
    #[error("entry has more tags than it may, or tags and no value")]
    TagsMisplaced,
    /// Its value would expand to more than a value may be.
    #[error("entry has a compressed value that is too long")]
    TooLong,
}

/// The same of an entry that stays where it is.
#[derive(Serialize)]
struct WireView<'a, B> {
    stamp: Stamp,
    others: VersionVector,
    body: B,
    expires_at_ms: Option<u64>,
    expiry_register: &'a Option<Box<ExpiryRegister>>,
    contents: &'a Option<Box<Contents>>,
}

impl Serialize for Entry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.marks {
            None => self.view(&self.body).serialize(serializer),
            Some(marks) => self.view(MarkedView { marks, body: &self.body }).serialize(serializer),
        }
    }
}

impl Entry {
    fn view<B>(&self, body: B) -> WireView<'_, B> {
        WireView {
            stamp: self.stamp,
            others: self.seen.without(self.stamp.dot()),
            body,
            expires_at_ms: self.expiry().at_ms,
            expiry_register: &self.expiry_register,
            contents: &self.contents,
        }
    }
}

impl Serialize for ValueRef<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let view = WireView {
            stamp: self.stamp,
            others: VersionVector::new(),
            body: BodyRef::Value(self.value),
            expires_at_ms: self.expires_at_ms,
            expiry_register: &None,
            contents: &None,
        };
        view.serialize(serializer)
    }
}

impl TryFrom<EntryRef<'_>> for Entry {
    type Error = MalformedEntry;

    fn try_from(EntryRef(wire): EntryRef<'_>) -> Result<Self, MalformedEntry> {
        let WireEntry { stamp, others, body, expires_at_ms, expiry_register, contents } = wire;
        let body = match body {
            AnyBody::Value(value) => AnyBody::Value(Bytes::copy_from_slice(value)),
            AnyBody::Tombstone => AnyBody::Tombstone,
            AnyBody::Expired => AnyBody::Expired,
            AnyBody::Tagged(tags, body) => AnyBody::Tagged(tags, body.to_body()),
            AnyBody::Compressed(tags, body) => AnyBody::Compressed(tags, body.to_body()),
        };
        Self::try_from(WireEntry { stamp, others, body, expires_at_ms, expiry_register, contents })
    }
}

impl TryFrom<WireEntry> for Entry {
    type Error = MalformedEntry;

    fn try_from(wire: WireEntry) -> Result<Self, MalformedEntry> {
        let stamp = wire.stamp;
        let is_compressed = matches!(wire.body, AnyBody::Compressed(..));
        let (marks, body) = match wire.body {
            AnyBody::Value(value) => (None, Body::Value(value)),
            AnyBody::Tombstone => (None, Body::Tombstone),
            AnyBody::Expired => (None, Body::Expired),
            AnyBody::Tagged(_, Body::Tombstone) | AnyBody::Compressed(_, Body::Tombstone) => {
                return Err(MalformedEntry::TagsMisplaced);
            }
            AnyBody::Compressed(_, Body::Value(value)) if expanded_len(&value).is_none() => {
                return Err(MalformedEntry::TooLong);
            }
            AnyBody::Tagged(tags, body) | AnyBody::Compressed(tags, body) => {
                let marks = Tags::new(tags.hashes, tags.parents)
                    .and_then(|checked| Marks::of(checked.stale_for(tags.stale_ms), is_compressed));
                (Some(marks.ok_or(MalformedEntry::TagsMisplaced)?), body)
            }
        };
        let expires_at_ms = wire.expires_at_ms.unwrap_or(NEVER);
        let expiry_changed = wire.expiry_register.is_some();
        // What is contributed to nothing has no write below it.
        let of_nothing = stamp == Stamp::ZERO && wire.contents.is_some();
        if stamp.seq == 0 && !of_nothing {
            return Err(MalformedEntry::NoWrite);
        }
        if wire.others.iter().any(|dot| dot.actor == stamp.dot().actor && dot.seq <= stamp.seq) {
            return Err(MalformedEntry::WriterTwice);
        }
        let misplaced = match body {
            Body::Value(_) => of_nothing,
            Body::Tombstone if wire.contents.is_none() => expires_at_ms != NEVER || expiry_changed,
            Body::Tombstone => expires_at_ms != NEVER && !expiry_changed,
            Body::Expired => expires_at_ms == NEVER || of_nothing && !expiry_changed,
        };
        if misplaced {
            return Err(MalformedEntry::ExpiryMisplaced);
        }
        let is_value = matches!(body, Body::Value(_));
        if is_value && wire.contents.as_ref().is_some_and(|contents| contents.kind() != Kind::String) {
            return Err(MalformedEntry::TwoTypes);
        }
        let mut seen = VersionVector::from(stamp.dot());
        seen.join(&wire.others);
        seen.prune(ENTRY_DOTS_LIMIT);
        let entry = Self {
            stamp,
            seen,
            body,
            expires_at_ms,
            expiry_register: wire.expiry_register,
            contents: wire.contents,
            marks,
        };
        if entry.expiry_is_well_formed() { Ok(entry) } else { Err(MalformedEntry::ExpiryOutOfOrder) }
    }
}
