//! The bytes of an element in a chunk.
//!
//! They are a byte of flags, followed by those of these parts that the flags name: the expiry time, the value
//! and the stamp of the put, the stamp of its expiry, and the counter. Reads mostly need only the first few.

use super::{Field, Payload, Put};
use crate::packing::{Base, Packer, Unpacker};
use crate::{Counter, Expiry, varint};

const VISIBLE: u8 = 1;
const PUT: u8 = 1 << 1;
/// An expiry was set on the put, or removed from it.
const EXPIRY: u8 = 1 << 2;
const EXPIRY_TIME: u8 = 1 << 3;
const COUNTER: u8 = 1 << 4;

/// An encoded element, with its flags and expiry time already read.
#[derive(Clone, Copy)]
pub(super) struct Compact<'a> {
    flags: u8,
    pub(super) expires_at_ms: Option<u64>,
    rest: &'a [u8],
}

/// Encodes an element. Returns `None` if it has concurrent puts, or a value or counter without a compact form.
pub(super) fn encode<P: Payload>(field: &Field<P>, to: &mut Packer<'_>) -> Option<()> {
    if field.puts.len() > 1 || !field.counter().is_none_or(Counter::may_pack) {
        return None;
    }
    let put = field.puts.first();
    let expiry = put.and_then(|put| put.expiry.as_deref());
    let at_ms = expiry.and_then(|expiry| expiry.at_ms);
    let flag = |flag: u8, is_set: bool| if is_set { flag } else { 0 };
    to.out.push(
        flag(VISIBLE, field.is_visible())
            | flag(PUT, put.is_some())
            | flag(EXPIRY, expiry.is_some())
            | flag(EXPIRY_TIME, at_ms.is_some())
            | flag(COUNTER, field.counter.is_some()),
    );
    if let Some(at_ms) = at_ms {
        to.number(at_ms);
    }
    if let Some(put) = put {
        put.value.write_compact(to.out).then(|| to.stamp(put.stamp))?;
    }
    if let Some(expiry) = expiry {
        to.stamp(expiry.stamp);
    }
    field.counter().map_or(Some(()), |counter| counter.pack(to))
}

/// Appends a byte string in the form that [`take_bytes`] reads. Returns `false` for a long one, which is
/// cheaper to share than to copy.
pub(super) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) -> bool {
    let Ok(len) = u8::try_from(bytes.len()) else { return false };
    out.push(len);
    out.extend_from_slice(bytes);
    true
}

#[inline]
pub(super) fn take_bytes<'a>(from: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = from.split_off_first()?;
    from.split_off(..usize::from(*len))
}

impl<'a> Compact<'a> {
    /// Starts reading what [`encode`] wrote.
    #[inline]
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        let flags = bytes[0];
        let mut rest = &bytes[1..];
        let expires_at_ms = (flags & EXPIRY_TIME != 0).then(|| varint::take(&mut rest));
        Self { flags, expires_at_ms, rest }
    }

    #[inline]
    pub(super) fn is_visible(self) -> bool {
        self.flags & VISIBLE != 0
    }

    #[inline]
    pub(super) fn has_counter(self) -> bool {
        self.flags & COUNTER != 0
    }

    /// Returns the bytes that start with the value, if the element has a put and no counter.
    #[inline]
    pub(super) fn uncounted_value(self) -> Option<&'a [u8]> {
        (self.flags & (PUT | COUNTER) == PUT).then_some(self.rest)
    }

    pub(super) fn decode<P: Payload>(self, base: &Base) -> Field<P> {
        let mut from = Unpacker { rest: self.rest, base };
        let mut field = Field::default();
        if self.flags & PUT != 0
            && let Some(value) = P::read_compact(&mut from.rest)
        {
            let stamp = from.stamp();
            let expiry = (self.flags & EXPIRY != 0)
                .then(|| Box::new(Expiry { at_ms: self.expires_at_ms, stamp: from.stamp() }));
            field.puts.push(Put { stamp, value, expiry });
        }
        field.counter = self.has_counter().then(|| Box::new(Counter::unpack(&mut from)));
        field
    }
}
