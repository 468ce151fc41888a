//! The common changes to a counter or a collection, whichever form the key has.

use bytes::Bytes;
use rumour_crdt::{Amount, Draft, ElementRef, Kind, PayloadRef, Score};

use super::writer::{float_amount, integer_total};
use crate::engine::{Writer, element_bytes};
use crate::replica::clock::NodeClock;
use crate::replica::error::CacheError;
use crate::replica::state::limits::WriteLimits;

/// Exclusive access to a key during an [edit](crate::engine::Engine::edit). The key is absent or has the edit's type, and only
/// the methods for that type may be used. As with a [`Writer`], changes cannot be rolled back.
pub(crate) enum Editor<'e, 'a> {
    Draft { draft: &'e mut Draft<'a>, clock: &'e NodeClock, limits: &'e WriteLimits, now_ms: u64 },
    Writer { writer: &'e mut Writer<'a>, kind: Kind },
}

impl Editor<'_, '_> {
    /// See [`Writer::add`].
    pub(crate) fn add(&mut self, by: i64) -> Result<i64, CacheError> {
        match self {
            Self::Draft { draft, clock, now_ms, .. } => {
                let total = integer_total(draft.counted_integer(), || Ok(draft.text()), by)?;
                draft.add(Amount::Integer(by), clock.mint_at(*now_ms, Some(draft.newest())));
                Ok(total)
            }
            Self::Writer { writer, .. } => writer.add(by),
        }
    }

    /// See [`Writer::add_float`].
    pub(crate) fn add_float(&mut self, by: f64) -> Result<Bytes, CacheError> {
        match self {
            Self::Draft { draft, clock, now_ms, .. } => {
                let amount = float_amount(draft.text().as_deref(), by)?;
                draft.add(amount, clock.mint_at(*now_ms, Some(draft.newest())));
                Ok(draft.text().unwrap_or_default())
            }
            Self::Writer { writer, .. } => writer.add_float(by),
        }
    }

    /// Calls `read` with an element. Returns `None` if there is no such element.
    pub(crate) fn element<R>(&self, name: &[u8], read: impl Fn(ElementRef<'_>) -> R) -> Option<R> {
        match self {
            Self::Draft { draft, .. } => {
                let mut seen = None;
                draft.read_element(name, &mut |element| seen = Some(read(element)));
                seen
            }
            Self::Writer { writer, .. } => writer.view()?.element(name, read),
        }
    }

    pub(crate) fn contains(&self, name: &[u8]) -> bool {
        self.element(name, |_| ()).is_some()
    }

    /// Returns the score of a member of a sorted set.
    pub(crate) fn score(&self, name: &[u8]) -> Option<f64> {
        self.element(name, |member| member.score())
    }

    /// Returns the integer in a field of a map, with zero for a missing field. Returns `None` if `parse` rejects the
    /// field's text.
    pub(crate) fn integer(&self, name: &[u8], parse: fn(&[u8]) -> Option<i64>) -> Option<i64> {
        self.element(name, |field| field.counted_integer().or_else(|| parse(&field.text())))
            .unwrap_or(Some(0))
    }

    /// See [`Writer::check_room`].
    pub(crate) fn check_room(&self, adding: usize) -> Result<(), CacheError> {
        match self {
            Self::Draft { draft, limits, .. } => {
                limits.check_payload(draft.large_bytes().unwrap_or(0).saturating_add(adding))
            }
            Self::Writer { writer, .. } => writer.check_room(adding),
        }
    }

    /// Checks that the key has room for these elements, each given by its name and the length of its value. An
    /// element that exists counts only as much as its value grows, so that a full key can still be updated.
    pub(crate) fn check_room_for<'n>(
        &self,
        elements: impl Iterator<Item = (&'n [u8], usize)> + Clone,
    ) -> Result<(), CacheError> {
        // Only a key that is nearly full needs to look its elements up.
        self.check_room(elements.clone().map(|(name, len)| element_bytes(name, len)).sum())
            .or_else(|_| self.check_room(elements.map(|(name, len)| self.growth(name, len)).sum()))
    }

    #[cold]
    fn growth(&self, name: &[u8], len: usize) -> usize {
        self.element(name, |old| len.saturating_sub(old.plain_text().map_or(0, <[u8]>::len)))
            .unwrap_or_else(|| element_bytes(name, len))
    }

    /// Replaces an element's value, and returns whether the element is new.
    pub(crate) fn put(&mut self, name: &[u8], value: PayloadRef<'_>) -> Result<bool, CacheError> {
        if let Self::Draft { draft, clock, now_ms, .. } = self {
            return Ok(draft.put(name, value, clock.mint_at(*now_ms, Some(draft.newest()))));
        }
        let is_new = !self.contains(name);
        if let Self::Writer { writer, .. } = self {
            match value {
                PayloadRef::Member => writer.members()?.put(name, (), None),
                PayloadRef::Score(score) => writer.sorted()?.put(name, Score(score), None),
                PayloadRef::Bytes(value) => writer.map()?.put(name, Bytes::copy_from_slice(value), None),
            }
        }
        Ok(is_new)
    }

    /// If the set or sorted set has all these members with these scores, puts them again and returns `true`. The puts
    /// win over a removal that this node has yet to receive, and no client is notified. The edit must end then.
    pub(crate) fn put_again<'n>(
        &mut self,
        members: impl Iterator<Item = (&'n [u8], PayloadRef<'n>)> + Clone,
    ) -> Result<bool, CacheError> {
        let is_shown =
            |(name, value)| self.element(name, |member| member.is_member_with(value)) == Some(true);
        if !members.clone().all(is_shown) {
            return Ok(false);
        }
        let has_peers = match self {
            Self::Draft { draft, .. } => {
                draft.mark_repeat();
                draft.is_recording()
            }
            Self::Writer { writer, .. } => writer.begin_repeat(),
        };
        if has_peers {
            for (name, value) in members {
                self.put(name, value)?;
            }
        }
        Ok(true)
    }

    /// Like [`put`](Self::put) for a field of a map, without copying a long value.
    pub(crate) fn put_shared(&mut self, name: &[u8], value: &Bytes) -> Result<bool, CacheError> {
        let Self::Writer { writer, .. } = self else { return self.put(name, PayloadRef::Bytes(value)) };
        let is_new = writer.view().and_then(|view| view.element(name, |_| ())).is_none();
        writer.map()?.put(name, value.clone(), None);
        Ok(is_new)
    }

    /// Adds to the number of a field or to the score of a member.
    pub(crate) fn increment(&mut self, name: &[u8], by: Amount) -> Result<(), CacheError> {
        match self {
            Self::Draft { draft, clock, now_ms, .. } => {
                draft.increment(name, by, clock.mint_at(*now_ms, Some(draft.newest())));
            }
            Self::Writer { writer, kind: Kind::SortedSet } => writer.sorted()?.add(name, by),
            Self::Writer { writer, .. } => writer.map()?.increment(name, by),
        }
        Ok(())
    }

    /// Removes an element, and returns whether it existed.
    pub(crate) fn remove(&mut self, name: &[u8]) -> Result<bool, CacheError> {
        Ok(self.contains(name)
            && match self {
                Self::Draft { draft, clock, now_ms, .. } => {
                    draft.remove(name, clock.mint_at(*now_ms, Some(draft.newest())));
                    true
                }
                Self::Writer { writer, kind: Kind::Set } => writer.members()?.remove(name),
                Self::Writer { writer, kind: Kind::SortedSet } => writer.sorted()?.remove(name),
                Self::Writer { writer, .. } => writer.map()?.remove(name),
            })
    }
}
