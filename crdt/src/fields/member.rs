//! Reading an element without decoding more of it than is needed.

use std::borrow::Cow;
use std::fmt;

use bytes::Bytes;

use super::compact::{Compact, take_bytes};
use super::small::PackedPut;
use super::tree::{Record, Stored};
use super::{Field, FieldName, Name, Payload, Score};
use crate::packing::Base;

/// An element of a collection, borrowed in whatever form the collection stores it.
pub struct Member<'a, P>(Form<'a, P>);

enum Form<'a, P> {
    Whole(&'a FieldName, &'a Field<P>),
    Put(PackedPut<'a, P>),
    Packed { record: Record<'a, Field<P>>, compact: Compact<'a>, base: &'a Base },
}

impl<'a, P: Payload> Member<'a, P> {
    #[inline]
    pub(super) fn whole((name, field): (&'a FieldName, &'a Field<P>)) -> Self {
        Self(Form::Whole(name, field))
    }

    #[inline]
    pub(super) fn of_put(put: PackedPut<'a, P>) -> Self {
        Self(Form::Put(put))
    }

    #[inline]
    pub(super) fn of(record: Record<'a, Field<P>>, base: &'a Base) -> Self {
        Self(match record.stored() {
            Stored::Whole(name, field) => Form::Whole(name, field),
            Stored::Packed { tail, .. } => Form::Packed { record, compact: Compact::new(tail), base },
        })
    }

    /// Returns the name of the element.
    #[inline]
    pub fn name(self) -> Name<'a> {
        match self.0 {
            Form::Whole(name, _) => name.into(),
            Form::Put(put) => put.name().into(),
            Form::Packed { record, .. } => record.name(),
        }
    }

    /// Returns the element's puts and counter, decoding them if necessary.
    pub fn field(self) -> Cow<'a, Field<P>> {
        match self.0 {
            Form::Whole(_, field) => Cow::Borrowed(field),
            Form::Put(put) => Cow::Owned(put.field()),
            Form::Packed { compact, base, .. } => Cow::Owned(compact.decode(base)),
        }
    }

    /// Returns the expiry time in Unix milliseconds, or `None` if the element does not expire.
    #[inline]
    pub fn expires_at_ms(self) -> Option<u64> {
        match self.0 {
            Form::Whole(_, field) => field.expires_at_ms(),
            Form::Put(_) => None,
            Form::Packed { compact, .. } => compact.expires_at_ms,
        }
    }

    /// Returns whether the element is present, ignoring expiry.
    #[inline]
    pub(super) fn is_visible(self) -> bool {
        match self.0 {
            Form::Whole(_, field) => field.is_visible(),
            Form::Put(_) => true,
            Form::Packed { compact, .. } => compact.is_visible(),
        }
    }

    #[inline]
    pub(super) fn has_counter(self) -> bool {
        match self.0 {
            Form::Whole(_, field) => field.counter.is_some(),
            Form::Put(_) => false,
            Form::Packed { compact, .. } => compact.has_counter(),
        }
    }

    /// Returns whether the element is present and has not expired by `now_ms`.
    #[inline]
    pub(super) fn is_live(self, now_ms: u64) -> bool {
        self.is_visible() && self.expires_at_ms().is_none_or(|at_ms| now_ms < at_ms)
    }

    /// Returns references to the element. See [`Record::lend`] for the cost.
    pub(super) fn lend(self) -> (&'a FieldName, &'a Field<P>) {
        match self.0 {
            Form::Whole(name, field) => (name, field),
            Form::Put(put) => put.lend(),
            Form::Packed { record, compact, base } => record.lend(|| compact.decode(base)),
        }
    }

    /// See [`Compact::uncounted_value`].
    #[inline]
    pub(super) fn uncounted_value(self) -> Option<&'a [u8]> {
        match self.0 {
            Form::Whole(..) | Form::Put(_) => None,
            Form::Packed { compact, .. } => compact.uncounted_value(),
        }
    }
}

impl Member<'_, Score> {
    /// Returns the [score](Field::score) of a sorted set's member.
    pub fn score(self) -> f64 {
        let put = self.uncounted_value().and_then(|mut value| Score::read_compact(&mut value));
        // Adding 0.0 turns -0 into 0, as adding the increments does.
        put.map_or_else(|| self.field().score(), |Score(put)| put + 0.0)
    }
}

impl<'a> Member<'a, Bytes> {
    /// Returns the [visible value](Field::text) of a map's field.
    pub fn text(self) -> Bytes {
        self.borrowed_text().map_or_else(|| self.field().text(), Bytes::copy_from_slice)
    }

    /// Calls `read` with the [visible value](Field::text) of a map's field, which avoids copying it.
    pub fn with_text<R>(self, read: impl FnOnce(&[u8]) -> R) -> R {
        match self.borrowed_text() {
            Some(text) => read(text),
            None => read(&self.field().text()),
        }
    }

    /// Returns the visible value if it is packed. For such a field, [`text`](Self::text) would make a copy.
    #[inline]
    pub fn borrowed_text(self) -> Option<&'a [u8]> {
        match self.0 {
            Form::Put(put) => Some(put.text()),
            Form::Whole(..) | Form::Packed { .. } => take_bytes(&mut self.uncounted_value()?),
        }
    }
}

impl<P> Clone for Member<'_, P> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<P> Copy for Member<'_, P> {}

impl<P> Clone for Form<'_, P> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<P> Copy for Form<'_, P> {}

impl<P: Payload> fmt::Debug for Member<'_, P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Member").field(&self.name().as_bytes()).field(&self.field()).finish()
    }
}
