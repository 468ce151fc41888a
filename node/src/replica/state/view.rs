//! A read-only view of a key's value at one moment.

use bytes::Bytes;
use rumour_crdt::{
    ElementRef, Entry, Fields, HyperLogLog, Kind, List, Registers, Score, Stamp, Stream, Tags, ValueType,
};

use super::Ttl;
use crate::replica::store::{Held, InlineRegister};

/// A view of a key that has a value. The key's shard is locked meanwhile, so copy what you need and do not
/// block.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    held: Held<'a>,
    now_ms: u64,
}

impl<'a> View<'a> {
    pub(crate) fn tags(&self) -> &'a Tags {
        self.held.tags()
    }

    /// Returns `None` if the key has no visible value at `now_ms`.
    #[inline]
    pub(crate) fn of(held: Held<'a>, now_ms: u64) -> Option<Self> {
        let is_shown = match held {
            Held::Register(register) => register.expires_at_ms.is_none_or(|at_ms| at_ms > now_ms),
            Held::Packed(lazy) => {
                lazy.packed().is_visible() && lazy.packed().expires_at_ms().is_none_or(|at_ms| at_ms > now_ms)
            }
            Held::Entry(entry) => entry.kind(now_ms).is_some(),
        };
        is_shown.then_some(Self { held, now_ms })
    }

    /// Returns the entry, unless the value is stored inline with its key.
    fn entry(&self) -> Option<&'a Entry> {
        match self.held {
            Held::Register(_) => None,
            Held::Packed(lazy) => Some(lazy.entry()),
            Held::Entry(entry) => Some(entry),
        }
    }

    /// Returns the type of the value.
    #[must_use]
    pub fn value_type(&self) -> ValueType {
        match self.kind() {
            Kind::Values => self.stored_values().map_or(ValueType::Values, ValueType::of),
            kind => kind.into(),
        }
    }

    /// Returns the kind under which the value is stored. Several [types](Self::value_type) share one kind.
    #[must_use]
    pub fn kind(&self) -> Kind {
        let kind = match self.held {
            Held::Register(_) => None,
            Held::Packed(lazy) => lazy.packed().kind(),
            Held::Entry(entry) => entry.kind(self.now_ms),
        };
        kind.unwrap_or(Kind::String)
    }

    /// Returns the value as bytes, with a number as its digits and a HyperLogLog in Redis's dense format.
    /// Returns `None` for other types.
    #[must_use]
    #[inline]
    pub fn text(&self) -> Option<Bytes> {
        let text = match self.held {
            Held::Register(InlineRegister { value, .. }) => Some(Bytes::copy_from_slice(value)),
            Held::Packed(lazy) => lazy.text(),
            Held::Entry(entry) => entry.live_value(self.now_ms),
        };
        text.or_else(|| Some(Registers::stored(self.hyperloglog()?).to_redis()))
    }

    /// Returns the length of the [text](Self::text), without decompressing it.
    pub(crate) fn text_len(&self) -> Option<usize> {
        match self.held {
            Held::Register(register) => Some(register.value.len()),
            Held::Entry(entry) if entry.is_compressed() && entry.contents().is_none() => {
                Some(entry.payload_bytes())
            }
            Held::Packed(_) | Held::Entry(_) => self.text().map(|text| text.len()),
        }
    }

    /// Calls `read` with an element of a map, a set or a sorted set. Returns `None` if there is no such element.
    pub(crate) fn element<R>(&self, name: &[u8], mut read: impl FnMut(ElementRef<'_>) -> R) -> Option<R> {
        match self.held {
            Held::Register(_) => None,
            Held::Packed(lazy) => lazy.element(name).map(read),
            Held::Entry(entry) => {
                let mut seen = None;
                entry
                    .contents()?
                    .data()
                    .read_element(name, self.now_ms, &mut |element| seen = Some(read(element)));
                seen
            }
        }
    }

    /// Returns the value of a field of a map. A long value is shared, not copied.
    pub(crate) fn field_text(&self, name: &[u8]) -> Option<Bytes> {
        match self.held {
            Held::Packed(lazy) => lazy.element(name).map(|field| field.text()),
            Held::Register(_) | Held::Entry(_) => Some(self.map()?.member(name, self.now_ms)?.text()),
        }
    }

    /// Returns the value without copying it, if it is short and stored inline with its key. After `None`, the
    /// key may still have a [value](Self::text).
    #[must_use]
    pub fn short_text(&self) -> Option<&'a [u8]> {
        match self.held {
            Held::Register(register) => Some(register.value),
            Held::Packed(_) | Held::Entry(_) => None,
        }
    }

    /// Returns when the key expires.
    #[must_use]
    pub fn ttl(&self) -> Ttl {
        let at_ms = match self.held {
            Held::Register(register) => register.expires_at_ms,
            Held::Packed(lazy) => lazy.packed().expires_at_ms(),
            Held::Entry(entry) => entry.expiry().at_ms,
        };
        at_ms.map_or(Ttl::Persistent, Ttl::At)
    }

    /// Returns the members of a set, or `None` for other types.
    #[must_use]
    pub fn members(&self) -> Option<&'a Fields<()>> {
        self.entry().and_then(Entry::members)
    }

    /// Returns the members of a sorted set, or `None` for other types.
    #[must_use]
    pub fn sorted(&self) -> Option<&'a Fields<Score>> {
        self.entry().and_then(Entry::sorted)
    }

    /// Returns the fields of a map, or `None` for other types.
    #[must_use]
    pub fn map(&self) -> Option<&'a Fields<Bytes>> {
        self.entry().and_then(Entry::map)
    }

    /// Returns the values of a multi-value register, all under the empty name, or `None` for other types.
    #[must_use]
    pub fn values(&self) -> Option<&'a Fields<Bytes>> {
        self.stored_values().filter(|fields| ValueType::of(fields) == ValueType::Values)
    }

    /// Returns the elements of a list, or `None` for other types.
    #[must_use]
    pub fn list(&self) -> Option<List<'a>> {
        self.stored_values().and_then(List::of)
    }

    /// Returns the entries and the metadata of a stream, or `None` for other types.
    #[must_use]
    pub fn stream(&self) -> Option<Stream<'a>> {
        self.stored_values().and_then(Stream::of)
    }

    /// Returns the fields of a HyperLogLog, or `None` for other types.
    #[must_use]
    pub fn hyperloglog(&self) -> Option<HyperLogLog<'a>> {
        self.stored_values().and_then(HyperLogLog::of)
    }

    /// Returns the elements of any type that is stored as [`Kind::Values`].
    pub(crate) fn stored_values(&self) -> Option<&'a Fields<Bytes>> {
        self.entry().and_then(Entry::values)
    }

    /// Returns a number that changes whenever the key changes.
    #[must_use]
    pub fn version(&self) -> u64 {
        match self.held {
            Held::Register(register) => Entry::version_written(register.stamp),
            Held::Packed(lazy) => lazy.version(),
            Held::Entry(entry) => entry.version(),
        }
    }

    /// Returns the stamp of the write that set the value. A change of the expiry leaves it as it is.
    pub(crate) fn stamp(&self) -> Stamp {
        self.entry().map_or_else(|| self.held.newest(), Entry::stamp)
    }

    /// Returns when the key was last changed, in milliseconds since the Unix epoch on the writer's clock.
    #[must_use]
    pub fn changed_ms(&self) -> u64 {
        self.held.newest().time.millis()
    }

    /// Returns the node's time of this read, in milliseconds since the Unix epoch. Element expiry is
    /// evaluated against this time.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Returns the approximate memory size of the value, in bytes.
    #[must_use]
    pub fn heap_bytes(&self) -> usize {
        match self.held {
            Held::Register(register) => register.value.len(),
            Held::Packed(lazy) => lazy.entry().heap_bytes(),
            Held::Entry(entry) => entry.heap_bytes(),
        }
    }
}
