//! The wire format of a collection's elements, and the validation of decoded elements.

use std::fmt;

use bytes::Bytes;
use serde::de::{DeserializeSeed, Error, SeqAccess, Visitor};
use serde::ser::SerializeSeq;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Field, Fields, Payload};

impl<P: Payload> Serialize for Fields<P> {
    /// Writes whether this is a delta, the seen dots and the elements. Everything else is derived.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        /// The elements as a list.
        struct List<'a, P: Payload>(&'a Fields<P>);

        impl<P: Payload> Serialize for List<'_, P> {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let mut list = serializer.serialize_seq(Some(self.0.listed_len()))?;
                for member in self.0.fields.members() {
                    list.serialize_element(&(Slice(&member.name()), &*member.field()))?;
                }
                for element in self.0.plain() {
                    let field = Field::plain(element.stamp, Slice(element.value));
                    list.serialize_element(&(Slice(element.name), field))?;
                }
                list.end()
            }
        }

        (self.delta, &self.seen, List(self)).serialize(serializer)
    }
}

/// A name or a value, serialized as bytes rather than as a sequence of numbers.
struct Slice<'a>(&'a [u8]);

impl Serialize for Slice<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

impl<'de, P: Payload> Deserialize<'de> for Fields<P> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_tuple(3, FieldsVisitor(Self::default()))
    }
}

impl Fields<Bytes> {
    /// Decodes fields that keep their positions in a sequence.
    pub(crate) fn deserialize_with_positions<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_tuple(3, FieldsVisitor(Self::default().with_positions()))
    }
}

/// Fills empty fields.
struct FieldsVisitor<P: Payload>(Fields<P>);

impl<'de, P: Payload> Visitor<'de> for FieldsVisitor<P> {
    type Value = Fields<P>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a collection")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<Fields<P>, A::Error> {
        let Self(mut fields) = self;
        let missing = || A::Error::custom("a collection is incomplete");
        fields.delta = parts.next_element()?.ok_or_else(missing)?;
        fields.seen = parts.next_element()?.ok_or_else(missing)?;
        parts.next_element_seed(ElementsVisitor(&mut fields))?.ok_or_else(missing)?;
        Ok(fields)
    }
}

/// Adds each element as soon as it is decoded, so that a long list never exists in the general representation.
struct ElementsVisitor<'a, P: Payload>(&'a mut Fields<P>);

impl<'de, P: Payload> DeserializeSeed<'de> for ElementsVisitor<'_, P> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_seq(self)
    }
}

impl<'de, P: Payload> Visitor<'de> for ElementsVisitor<'_, P> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a sequence of elements")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        let Self(fields) = self;
        while let Some((name, field)) = elements.next_element::<(Bytes, Field<P>)>()? {
            if !field.puts.iter().all(|put| fields.seen.contains(put.stamp.dot())) {
                return Err(A::Error::custom("an element has a put that is missing from the seen dots"));
            }
            if !fields.insert_decoded(&name, field) {
                return Err(A::Error::custom("an element is listed twice"));
            }
        }
        Ok(())
    }
}
