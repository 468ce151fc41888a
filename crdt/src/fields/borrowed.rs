//! Borrowed views of an element, which are the same for every type of collection and every form of storage.

use bytes::Bytes;

use super::compact::take_bytes;
use super::{Field, Payload, Score};
use crate::counter::counted;
use crate::packing::{Packer, Unpacker};
use crate::{Counter, Kind, Sum};

/// The borrowed value of a put.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum PayloadRef<'a> {
    /// A member of a set, which has no value.
    Member,
    /// The score of a member of a sorted set. It must not be NaN.
    Score(f64),
    /// The value of a field of a map.
    Bytes(&'a [u8]),
}

/// A visible element: its winning put and the sum of its increments.
#[derive(Clone, Copy, Debug)]
pub struct ElementRef<'a> {
    put: Option<PayloadRef<'a>>,
    sum: Option<Sum>,
}

/// A payload that converts from and to its borrowed form.
pub(crate) trait Lendable<'a>: Clone {
    fn from_ref(payload: PayloadRef<'a>) -> Self;

    fn to_ref(&self) -> PayloadRef<'_>;

    /// Like [`Payload::read_compact`], without a copy.
    fn borrow_compact(_bytes: &[u8]) -> Option<PayloadRef<'_>> {
        None
    }
}

impl<'a> PayloadRef<'a> {
    fn score(self) -> f64 {
        if let Self::Score(score) = self { score } else { 0.0 }
    }

    #[inline]
    fn bytes(self) -> &'a [u8] {
        if let Self::Bytes(bytes) = self { bytes } else { &[] }
    }

    /// Returns the value as a conflict report shows it.
    pub(super) fn describe(self) -> Bytes {
        match self {
            Self::Score(score) => score.to_string().into(),
            other => Bytes::copy_from_slice(other.bytes()),
        }
    }

    /// Returns [`Payload::heap_bytes`] of the owned value.
    pub(crate) fn heap_bytes(self) -> usize {
        match self {
            Self::Score(score) => Score(score).heap_bytes(),
            other => other.bytes().len(),
        }
    }

    #[inline]
    pub(crate) fn pack(&self, to: &mut Packer<'_>) {
        match *self {
            Self::Member => {}
            Self::Score(score) => to.float(score),
            Self::Bytes(bytes) => to.bytes(bytes),
        }
    }

    #[inline]
    pub(crate) fn unpack(kind: Kind, from: &mut Unpacker<'a, '_>) -> Self {
        match kind {
            Kind::Set => Self::Member,
            Kind::SortedSet => Self::Score(from.float()),
            Kind::String | Kind::Values | Kind::Map => Self::Bytes(from.bytes()),
        }
    }
}

impl<'a> ElementRef<'a> {
    pub(super) fn uncounted(put: PayloadRef<'a>) -> Self {
        Self { put: Some(put), sum: None }
    }

    /// Returns [`Field::score`] for a member of a sorted set.
    pub fn score(&self) -> f64 {
        let sum = self.put.map_or(0.0, PayloadRef::score) + self.sum.map_or(0.0, Sum::to_f64);
        if sum.is_nan() { 0.0 } else { sum }
    }

    /// Returns whether a put of `value` would leave this member of a set or sorted set as it is.
    pub fn is_member_with(&self, value: PayloadRef<'_>) -> bool {
        match value {
            PayloadRef::Member => true,
            PayloadRef::Score(score) => self.score().to_bits() == score.to_bits(),
            PayloadRef::Bytes(_) => false,
        }
    }

    /// Returns [`Field::text`] for a field of a map.
    pub fn text(&self) -> Bytes {
        string_of(self.put.map(PayloadRef::bytes), self.sum).unwrap_or_default()
    }

    /// Returns the [text](Self::text) without copying it, unless the field was incremented.
    #[inline]
    pub fn plain_text(&self) -> Option<&'a [u8]> {
        self.put.filter(|_| self.sum.is_none()).map(PayloadRef::bytes)
    }

    /// Returns the value of an integer field that has integer increments. Saves formatting and parsing the
    /// [text](Self::text).
    pub fn counted_integer(&self) -> Option<i64> {
        let sum = self.sum?.to_i64()?;
        self.put.map_or(Some(0), integer_of)?.checked_add(sum)
    }
}

/// Returns the value of a field's put if it is an integer.
pub(super) fn integer_of(put: PayloadRef<'_>) -> Option<i64> {
    std::str::from_utf8(put.bytes()).ok()?.parse().ok()
}

/// Returns a written value plus its increments as text, or `None` if there is neither.
pub(crate) fn string_of(written: Option<&[u8]>, sum: Option<Sum>) -> Option<Bytes> {
    match sum {
        Some(sum) => Some(counted(written.unwrap_or(b"0"), sum)),
        None => written.map(Bytes::copy_from_slice),
    }
}

impl<P> Field<P> {
    /// Returns the view of a visible element. `payload` borrows a put's value.
    pub(crate) fn lend<'f, 'a>(
        &'f self,
        payload: impl FnOnce(&'f P) -> PayloadRef<'a>,
    ) -> Option<ElementRef<'a>> {
        let put = self.top().map(|put| payload(&put.value));
        let sum = self.counter().and_then(Counter::active_total);
        (put.is_some() || sum.is_some()).then_some(ElementRef { put, sum })
    }
}

impl<'a> Lendable<'a> for PayloadRef<'a> {
    fn from_ref(payload: Self) -> Self {
        payload
    }

    fn to_ref(&self) -> PayloadRef<'_> {
        *self
    }
}

impl Lendable<'_> for () {
    fn from_ref(_: PayloadRef<'_>) {}

    fn to_ref(&self) -> PayloadRef<'_> {
        PayloadRef::Member
    }

    fn borrow_compact(_: &[u8]) -> Option<PayloadRef<'_>> {
        Some(PayloadRef::Member)
    }
}

impl Lendable<'_> for Score {
    fn from_ref(payload: PayloadRef<'_>) -> Self {
        Self(payload.score())
    }

    fn to_ref(&self) -> PayloadRef<'_> {
        PayloadRef::Score(self.0)
    }

    fn borrow_compact(mut bytes: &[u8]) -> Option<PayloadRef<'_>> {
        Self::read_compact(&mut bytes).map(|score| PayloadRef::Score(score.0))
    }
}

impl Lendable<'_> for Bytes {
    fn from_ref(payload: PayloadRef<'_>) -> Self {
        Self::copy_from_slice(payload.bytes())
    }

    fn to_ref(&self) -> PayloadRef<'_> {
        PayloadRef::Bytes(self)
    }

    fn borrow_compact(mut bytes: &[u8]) -> Option<PayloadRef<'_>> {
        take_bytes(&mut bytes).map(PayloadRef::Bytes)
    }
}
