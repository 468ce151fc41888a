//! The wire format of an entry, and the validation of decoded entries.
//!
//! The dot implied by the stamp is omitted, so an entry with one writer and an unchanged expiry carries no
//! extra dots.
//!
//! Increments of an expired value look like those of an expired counter. The first kind lists the dot of its epoch's
//! successor, which ends the value, among the others. Earlier releases accept that dot and ignore it.

use bytes::Bytes;
use serde::ser::SerializeTupleVariant;
use serde::{Deserialize, Serialize, Serializer};

use super::compression::expanded_len;
use super::{Body, ENTRY_DOTS_LIMIT, Entry, ExpiryRegister, Marks, NEVER, Tags};
use crate::{Contents, Dot, Kind, Stamp, VersionVector};

#[derive(Deserialize)]
pub(super) struct WireEntry<B = AnyBody<Bytes, Body>> {
    stamp: Stamp,
    /// The version vector without the stamp's own dot. The stamp's actor appears only with a later dot.
    others: VersionVector,
    body: B,
    expires_at_ms: Option<u64>,
    /// Present only if the expiry was changed separately from the value.
    expiry_register: Option<Box<ExpiryRegister>>,
    contents: Option<Box<Contents>>,
}

/// A decoded entry whose value borrows from the input buffer. Converting it to an [`Entry`] copies the value.
#[derive(Deserialize)]
pub struct EntryRef<'a>(#[serde(borrow)] WireEntry<AnyBody<&'a [u8], BodyRef<'a>>>);

/// The wire form of a [`Body`]. Nodes without tag support use only the first three variants.
#[derive(Deserialize)]
pub(super) enum AnyBody<V, B> {
    Value(V),
    Tombstone,
    Expired,
    Tagged(Tags, B),
    Compressed(Tags, B),
    /// The tags, whether the value is compressed, and the edits of a [patch](super::patch). It is never stored.
    Patch(Tags, bool, V),
    /// A body with the [mark](Entry::mark_conditional) of a conditional write. Snapshots do not have it.
    Conditional(Tags, B),
}

/// Serializes a body with marks as one of the last four variants of [`AnyBody`].
struct MarkedView<'a> {
    marks: &'a Marks,
    body: &'a Body,
}

impl Serialize for MarkedView<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.marks.is_patch
            && let Body::Value(edits) = self.body
        {
            let mut patch = serializer.serialize_tuple_variant("AnyBody", 5, "Patch", 3)?;
            patch.serialize_field(&self.marks.tags)?;
            patch.serialize_field(&self.marks.is_compressed)?;
            patch.serialize_field(edits)?;
            return patch.end();
        }
        let (index, name) = match self.marks {
            Marks { is_compressed: true, .. } => (4, "Compressed"),
            Marks { is_conditional: true, .. } => (6, "Conditional"),
            _ => (3, "Tagged"),
        };
        let mut tagged = serializer.serialize_tuple_variant("AnyBody", index, name, 2)?;
        tagged.serialize_field(&self.marks.tags)?;
        tagged.serialize_field(self.body)?;
        tagged.end()
    }
}

/// A borrowed value with no causal history, ready to send. Serializes like [`Entry::value`] with no previous
/// state.
#[derive(Clone, Copy, Debug)]
pub struct ValueRef<'a> {
    /// The value.
    pub value: &'a [u8],
    /// The expiry time in Unix milliseconds.
    pub expires_at_ms: Option<u64>,
    /// The stamp of the write.
    pub stamp: Stamp,
}

/// A borrowed [`Body`].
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

/// The reason why decoded bytes are not a valid entry. No entry was created.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MalformedEntry {
    /// The stamp has sequence number zero, which identifies no write.
    #[error("entry has a stamp with sequence number zero")]
    NoWrite,
    /// The entry's own writer is listed again among the other writers.
    #[error("entry lists its own writer twice")]
    WriterTwice,
    /// The expiry is not newer than the value, or the expiry register contradicts the entry.
    #[error("entry has an expiry that is not newer than its value, or inconsistent expiries")]
    ExpiryOutOfOrder,
    /// The entry has an expiry but nothing that can expire, or is expired but has no expiry.
    #[error("entry has an expiry but no value, or is expired but has no expiry")]
    ExpiryMisplaced,
    /// The entry has both a value and a collection.
    #[error("entry has a value and a collection")]
    TwoTypes,
    /// The entry has too many tags, or has tags but no value.
    #[error("entry has too many tags, or has tags but no value")]
    TagsMisplaced,
    /// The value would exceed the size limit when decompressed.
    #[error("entry has a compressed value that is too long")]
    TooLong,
}

/// A borrowed view of an entry for serialization, with the layout of `WireEntry`.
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
    /// Returns the dot that marks increments of an expired value. It replaces any other dot of its actor, which is the
    /// inverse of a real one and makes no writes.
    pub(super) fn marker(&self) -> Option<Dot> {
        let is_marked =
            matches!(self.body, Body::Expired) && self.contents().is_some_and(Contents::is_on_value);
        is_marked.then(|| self.stamp.successor().dot())
    }

    fn view<B>(&self, body: B) -> WireView<'_, B> {
        let mut others = self.seen.without(self.stamp.dot());
        if let Some(marker) = self.marker() {
            others = VersionVector::from_list(
                others.iter().filter(|dot| dot.actor != marker.actor).chain([marker]).collect(),
            );
        }
        WireView {
            stamp: self.stamp,
            others,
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
            AnyBody::Conditional(tags, body) => AnyBody::Conditional(tags, body.to_body()),
            AnyBody::Patch(tags, is_compressed, edits) => {
                AnyBody::Patch(tags, is_compressed, Bytes::copy_from_slice(edits))
            }
        };
        Self::try_from(WireEntry { stamp, others, body, expires_at_ms, expiry_register, contents })
    }
}

fn checked(tags: Tags) -> Result<Tags, MalformedEntry> {
    let checked = Tags::new(tags.hashes, tags.parents).ok_or(MalformedEntry::TagsMisplaced)?;
    Ok(checked.stale_for(tags.stale_ms))
}

impl TryFrom<WireEntry> for Entry {
    type Error = MalformedEntry;

    fn try_from(mut wire: WireEntry) -> Result<Self, MalformedEntry> {
        let stamp = wire.stamp;
        let is_compressed = matches!(wire.body, AnyBody::Compressed(..));
        let (marks, body) = match wire.body {
            AnyBody::Value(value) => (None, Body::Value(value)),
            AnyBody::Tombstone => (None, Body::Tombstone),
            AnyBody::Expired => (None, Body::Expired),
            AnyBody::Tagged(_, Body::Tombstone)
            | AnyBody::Compressed(_, Body::Tombstone)
            | AnyBody::Conditional(_, Body::Tombstone) => {
                return Err(MalformedEntry::TagsMisplaced);
            }
            AnyBody::Compressed(_, Body::Value(value)) if expanded_len(&value).is_none() => {
                return Err(MalformedEntry::TooLong);
            }
            AnyBody::Tagged(tags, body) | AnyBody::Compressed(tags, body) => {
                let marks = Marks::of(checked(tags)?, is_compressed);
                (Some(marks.ok_or(MalformedEntry::TagsMisplaced)?), body)
            }
            AnyBody::Conditional(tags, body) => {
                (Marks { tags: checked(tags)?, is_conditional: true, ..Marks::default() }.boxed(), body)
            }
            AnyBody::Patch(..) if wire.contents.is_some() => return Err(MalformedEntry::TwoTypes),
            AnyBody::Patch(tags, is_compressed, edits) => {
                let marks =
                    Marks { tags: checked(tags)?, is_compressed, is_patch: true, is_conditional: false };
                (Some(Box::new(marks)), Body::Value(edits))
            }
        };
        let expires_at_ms = wire.expires_at_ms.unwrap_or(NEVER);
        let expiry_changed = wire.expiry_register.is_some();
        // Contributions to an absent key have no underlying write.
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
        if let (Body::Expired, Some(contents)) = (&body, &mut wire.contents) {
            let marker = stamp.successor().dot();
            contents.set_on_value(!stamp.is_derived() && wire.others.get(marker.actor) == marker.seq);
            wire.others = wire.others.without(marker);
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
