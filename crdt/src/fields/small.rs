//! The elements of a small collection: a list that is searched linearly.
//!
//! A list with one element, which is what most deltas have, needs no allocation of its own. A list that comes
//! from the packed form decodes an element only if reading its bytes is not enough.

use std::fmt;
use std::sync::OnceLock;

use bytes::Bytes;
use smallvec::SmallVec;

use super::packed::PackedPayload;
use super::packed_fields::ONLY_PUT;
use super::{Field, FieldName, Member, Payload};
use crate::packing::{Base, Packer, Unpacker};

/// Maximum number of elements in a list.
pub(super) const SMALL_LIMIT: usize = 64;

#[derive(Clone)]
pub(super) struct Small<P> {
    elements: SmallVec<Element<P>, 1>,
    /// Present if any element is packed.
    source: Option<Source<P>>,
}

#[derive(Clone)]
enum Element<P> {
    /// Unchanged since the list was unpacked. The cell holds the element once it has been read.
    Packed(Span, OnceLock<(FieldName, Field<P>)>),
    Open(FieldName, Field<P>),
}

/// The offsets of a packed element in [`Source::buffer`].
#[derive(Clone, Copy)]
struct Span {
    start: u32,
    name_start: u32,
    name_end: u32,
    end: u32,
}

/// The packed elements and what is needed to decode them.
#[derive(Clone)]
struct Source<P> {
    buffer: Bytes,
    base: Base,
    unpack: fn(&mut Unpacker<'_, '_>, &Bytes) -> Field<P>,
}

impl<P> Source<P> {
    fn name(&self, span: Span) -> &[u8] {
        &self.buffer[span.name_start as usize..span.name_end as usize]
    }

    /// Starts reading an element after its name and length.
    fn open(&self, span: Span) -> Unpacker<'_, '_> {
        let mut from = Unpacker { rest: &self.buffer[span.name_end as usize..], base: &self.base };
        let _len = from.count();
        from
    }

    fn field(&self, span: Span) -> Field<P> {
        (self.unpack)(&mut self.open(span), &self.buffer)
    }

    fn decode(&self, span: Span) -> (FieldName, Field<P>) {
        (self.name(span).into(), self.field(span))
    }
}

/// A packed element that is one put without a counter or an expiry.
pub(super) struct PackedPut<'a, P> {
    source: &'a Source<P>,
    span: Span,
    decoded: &'a OnceLock<(FieldName, Field<P>)>,
}

impl<'a, P> PackedPut<'a, P> {
    pub(super) fn name(self) -> &'a [u8] {
        self.source.name(self.span)
    }

    pub(super) fn field(self) -> Field<P> {
        self.source.field(self.span)
    }

    pub(super) fn lend(self) -> (&'a FieldName, &'a Field<P>) {
        let (name, field) = self.decoded.get_or_init(|| self.source.decode(self.span));
        (name, field)
    }
}

impl<'a> PackedPut<'a, Bytes> {
    pub(super) fn text(self) -> &'a [u8] {
        let mut from = self.source.open(self.span);
        let _shape = from.count();
        let _stamp = from.stamp();
        from.bytes()
    }
}

impl<P> Clone for PackedPut<'_, P> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<P> Copy for PackedPut<'_, P> {}

fn source_of<P>(source: Option<&Source<P>>) -> &Source<P> {
    source.unwrap_or_else(|| unreachable!("a list with packed elements has their source"))
}

impl<P> Default for Small<P> {
    fn default() -> Self {
        Self { elements: SmallVec::new(), source: None }
    }
}

impl<P: Payload> Small<P> {
    pub(super) fn len(&self) -> usize {
        self.elements.len()
    }

    pub(super) fn position(&self, name: &[u8]) -> Option<usize> {
        self.elements.iter().position(|element| {
            let other = match element {
                Element::Packed(span, _) => source_of(self.source.as_ref()).name(*span),
                Element::Open(name, _) => name,
            };
            // The names in a collection often share a prefix.
            other.last() == name.last() && other == name
        })
    }

    pub(super) fn member_at(&self, place: usize) -> Option<Member<'_, P>> {
        if let Element::Packed(span, decoded) = self.elements.get(place)? {
            let source = source_of(self.source.as_ref());
            if source.open(*span).count() == ONLY_PUT {
                return Some(Member::of_put(PackedPut { source, span: *span, decoded }));
            }
        }
        self.at(place).map(Member::whole)
    }

    pub(super) fn at(&self, place: usize) -> Option<(&FieldName, &Field<P>)> {
        Some(match self.elements.get(place)? {
            Element::Packed(span, cell) => {
                let (name, field) = cell.get_or_init(|| source_of(self.source.as_ref()).decode(*span));
                (name, field)
            }
            Element::Open(name, field) => (name, field),
        })
    }

    pub(super) fn at_mut(&mut self, place: usize) -> (&FieldName, &mut Field<P>) {
        let element = &mut self.elements[place];
        if let Element::Packed(span, cell) = element {
            let (name, field) = cell.take().unwrap_or_else(|| source_of(self.source.as_ref()).decode(*span));
            *element = Element::Open(name, field);
        }
        match element {
            Element::Open(name, field) => (name, field),
            Element::Packed(..) => unreachable!("the element has just been opened"),
        }
    }

    /// Appends an empty element, whose name must be new.
    pub(super) fn push(&mut self, name: FieldName) {
        self.elements.push(Element::Open(name, Field::default()));
    }

    pub(super) fn swap_remove(&mut self, place: usize) {
        self.elements.swap_remove(place);
    }

    pub(super) fn into_elements(self) -> impl Iterator<Item = (FieldName, Field<P>)> {
        let Self { elements, source } = self;
        elements.into_iter().map(move |element| match element {
            Element::Packed(span, _) => source_of(source.as_ref()).decode(span),
            Element::Open(name, field) => (name, field),
        })
    }

    pub(super) fn base(&self) -> Option<&Base> {
        self.source.as_ref().map(|source| &source.base)
    }

    pub(super) fn pack(&self, to: &mut Packer<'_>) -> Option<()>
    where
        P: PackedPayload,
    {
        for element in &self.elements {
            match element {
                Element::Packed(span, _) => {
                    let buffer = &source_of(self.source.as_ref()).buffer;
                    to.out.extend_from_slice(&buffer[span.start as usize..span.end as usize]);
                }
                Element::Open(name, field) => field.pack(name, to)?,
            }
        }
        Some(())
    }

    /// Finds the `len` elements that make up the remaining bytes.
    #[inline]
    pub(super) fn unpack(len: usize, from: &mut Unpacker<'_, '_>) -> Self
    where
        P: PackedPayload,
    {
        let buffer = Bytes::copy_from_slice(from.rest);
        let offset = |from: &Unpacker<'_, '_>| (buffer.len() - from.rest.len()) as u32;
        // Leave room for the element that a write may add, unless the list fits inline.
        let mut elements = SmallVec::with_capacity(len + usize::from(len > 1));
        for _ in 0..len {
            let start = offset(from);
            let name_len = from.bytes().len() as u32;
            let name_end = offset(from);
            from.bytes();
            let span = Span { start, name_start: name_end - name_len, name_end, end: offset(from) };
            elements.push(Element::Packed(span, OnceLock::new()));
        }
        Self { elements, source: Some(Source { buffer, base: from.base.clone(), unpack: Field::unpack }) }
    }
}

impl<P: Payload> fmt::Debug for Small<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries((0..self.len()).filter_map(|place| self.at(place))).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fields::tests::by;

    #[test]
    fn reading_a_packed_put_keeps_no_decoded_copy() {
        let stamp = by(1, 1, 1).stamp;
        let field = Field::plain(stamp, Bytes::from_static(b"value"));
        let mut bytes = Vec::new();
        field.pack(b"name", &mut Packer { out: &mut bytes, base: Base::new(stamp) }).unwrap();
        let small = Small::<Bytes>::unpack(1, &mut Unpacker { rest: &bytes, base: &Base::new(stamp) });

        let member = small.member_at(0).unwrap();
        assert!(member.is_live(0));
        assert_eq!(member.name().as_bytes(), b"name");
        assert_eq!(member.text(), "value");
        assert_eq!(*member.field(), field);
        assert!(matches!(&small.elements[0], Element::Packed(_, decoded) if decoded.get().is_none()));
        assert_eq!(*member.lend().1, field);
    }
}
