//! What a key shows at one moment.

use bytes::Bytes;
use rumour_crdt::{Entry, Fields, Kind, Score, Tags};

use super::Ttl;
use crate::store::{Held, Register};

/// A key that has a value, while its shard is locked: look, copy what is needed, do not wait.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    held: Held<'a>,
    now_ms: u64,
}

impl<'a> View<'a> {
    pub(super) fn tags(&self) -> &'a Tags {
        match self.held {
            Held::Register(_) => Tags::none(),
            Held::Entry(entry) => entry.tags(),
        }
    }

    /// `None` if there is nothing to see.
    #[inline]
    pub(crate) fn of(held: Held<'a>, now_ms: u64) -> Option<Self> {
        let is_shown = match held {
            Held::Register(register) => register.expires_at_ms.is_none_or(|at_ms| at_ms > now_ms),
            Held::Entry(entry) => entry.kind(now_ms).is_some(),
        };
        is_shown.then_some(Self { held, now_ms })
    }

    /// What is not kept with its key.
    fn entry(&self) -> Option<&'a Entry> {
        match self.held {
            Held::Register(_) => None,
            Held::Entry(entry) => Some(entry),
        }
    }

    /// The type of the value.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.entry().and_then(|entry| entry.kind(self.now_ms)).unwrap_or(Kind::String)
    }

    /// The value as bytes, a number as its digits; `None` if it is of another type.
    #[must_use]
    pub fn text(&self) -> Option<Bytes> {
        match self.held {
            Held::Register(Register { value, .. }) => Some(Bytes::copy_from_slice(value)),
            Held::Entry(entry) => entry.live_value(self.now_ms),
        }
    }

    /// The value if it is short and kept with its key: nothing is copied then. `None` says nothing of whether there is
    /// [another](Self::text).
    #[must_use]
    pub fn short_text(&self) -> Option<&'a [u8]> {
        match self.held {
            Held::Register(register) => Some(register.value),
            Held::Entry(_) => None,
        }
    }

    /// When the key expires.
    #[must_use]
    pub fn ttl(&self) -> Ttl {
        let at_ms = match self.held {
            Held::Register(register) => register.expires_at_ms,
            Held::Entry(entry) => entry.expiry().at_ms,
        };
        at_ms.map_or(Ttl::Persistent, Ttl::At)
    }

    /// The members of a set; `None` if it is of another type.
    #[must_use]
    pub fn members(&self) -> Option<&'a Fields<()>> {
        self.entry().and_then(Entry::members)
    }

    /// The members of a sorted set; `None` if it is of another type.
    #[must_use]
    pub fn sorted(&self) -> Option<&'a Fields<Score>> {
        self.entry().and_then(Entry::sorted)
    }

    /// The fields of a map; `None` if it is of another type.
    #[must_use]
    pub fn map(&self) -> Option<&'a Fields<Bytes>> {
        self.entry().and_then(Entry::map)
    }

    /// The values of a multi-value register, all under the empty name; `None` if it is of another type.
    #[must_use]
    pub fn values(&self) -> Option<&'a Fields<Bytes>> {
        self.entry().and_then(Entry::values)
    }

    /// What changes whenever the key changes: to tell whether it did.
    #[must_use]
    pub fn version(&self) -> u64 {
        match self.held {
            Held::Register(register) => Entry::version_written(register.stamp),
            Held::Entry(entry) => entry.version(),
        }
    }

    /// When the key was last changed, milliseconds since the Unix epoch by the clock of who did.
    #[must_use]
    pub fn changed_ms(&self) -> u64 {
        let changed = match self.held {
            Held::Register(register) => register.stamp,
            Held::Entry(entry) => entry.newest(),
        };
        changed.time.millis()
    }

    /// The node's time that it is looked at, milliseconds since the Unix epoch: what elements are due by.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Bytes of memory that the value takes, about.
    #[must_use]
    pub fn heap_bytes(&self) -> usize {
        match self.held {
            Held::Register(register) => register.value.len(),
            Held::Entry(entry) => entry.heap_bytes(),
        }
    }
}
