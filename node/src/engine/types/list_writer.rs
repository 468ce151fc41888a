//! Changes to a list.

use std::iter::once;
use std::ops::Range;

use bytes::Bytes;
use rumour_crdt::{Element, Fields, List, Position, Selection, Stamp};

use super::positioned_bytes;
use crate::engine::write::elements::Projection;
use crate::engine::{Writer, check_name};
use crate::replica::error::CacheError;
use crate::replica::state::limits::allow_reserve;
use crate::replica::waiters::Interest;

/// How far returned elements may take a list beyond its size limit. Replication and snapshots have room for that,
/// because a merge can exceed the limit by much more.
const RETURN_RESERVE_BYTES: usize = 16 * 1024 * 1024;

/// An end of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The end with rank zero, which Redis calls left.
    Head,
    /// The end with the highest rank, which Redis calls right.
    Tail,
}

impl End {
    /// Returns the interest of a waiter that pops from this end.
    pub(crate) fn interest(self) -> Interest {
        match self {
            Self::Head => Interest::TakeHead,
            Self::Tail => Interest::TakeTail,
        }
    }
}

/// A key that holds a list or nothing, while it is being changed. A list disappears with its last element.
///
/// A method that fails changes nothing. Methods that add data fail with [`CacheError::ValueTooLarge`] or
/// [`CacheError::KeyFull`].
pub struct ListWriter<'w, 'a> {
    pub(in crate::engine) key: &'w mut Writer<'a>,
}

impl ListWriter<'_, '_> {
    /// Returns the current elements, or `None` if there are none.
    #[must_use]
    pub fn get(&self) -> Option<List<'_>> {
        self.key.view()?.list()
    }

    /// Pushes the values one after the other, and returns the new length.
    ///
    /// # Errors
    /// See [`ListWriter`].
    pub fn push<'v>(
        &mut self,
        end: End,
        values: impl Iterator<Item = &'v [u8]> + Clone,
    ) -> Result<usize, CacheError> {
        values.clone().try_for_each(|value| self.key.limits().check_value(value.len()))?;
        self.push_stored(end, values)
    }

    /// Like [`push`](Self::push), for values from other keys, which may have been written under a higher limit.
    pub(crate) fn push_stored<'v>(
        &mut self,
        end: End,
        values: impl Iterator<Item = &'v [u8]> + Clone,
    ) -> Result<usize, CacheError> {
        self.push_with_reserve(end, values, 0)
    }

    /// Returns a popped element to the list, even if other pushes have taken its room. Returns the new length.
    pub(in crate::engine) fn put_back(&mut self, end: End, value: &[u8]) -> Result<usize, CacheError> {
        self.push_with_reserve(end, once(value), RETURN_RESERVE_BYTES.max(2 * value.len()))
    }

    /// Like [`push_stored`](Self::push_stored), but the list may exceed its size limit by `reserve_bytes`.
    fn push_with_reserve<'v>(
        &mut self,
        end: End,
        values: impl Iterator<Item = &'v [u8]> + Clone,
        reserve_bytes: usize,
    ) -> Result<usize, CacheError> {
        let mut len = self.get().map_or(0, List::len);
        let mut bytes = 0;
        for value in values.clone() {
            len += 1;
            bytes += positioned_bytes(value);
        }
        if bytes > 0 {
            allow_reserve(self.key.check_room(bytes), reserve_bytes)?;
            let position = if end == End::Head { Position::head } else { Position::tail };
            let mut elements = self.key.elements_unchecked(Projection::VALUES)?;
            values.for_each(|value| elements.put_position(|_, stamp| position(stamp), value));
        }
        Ok(len)
    }

    /// Removes up to `count` elements from one end, and returns their number. `each` receives their values,
    /// starting at that end.
    ///
    /// # Errors
    /// See [`ListWriter`].
    pub fn pop(&mut self, end: End, count: usize, mut each: impl FnMut(&[u8])) -> Result<usize, CacheError> {
        let visit = |element: &Element<'_>| each(element.value);
        self.remove(|list| end.elements(list).take(count).inspect(visit).collect())
    }

    /// Replaces the value of the element with this rank. Returns whether there is such an element.
    ///
    /// # Errors
    /// See [`ListWriter`].
    pub fn set(&mut self, rank: usize, value: &[u8]) -> Result<bool, CacheError> {
        let Some(old) = self.get().and_then(|list| list.get(rank)) else { return Ok(false) };
        self.key.limits().check_value(value.len())?;
        if value.len() > old.value.len() {
            self.key.check_room(value.len() - old.value.len())?;
        }
        let name = old.name.to_vec();
        self.key.elements_unchecked(Projection::VALUES)?.put_position(|_, _| name, value);
        Ok(true)
    }

    /// Inserts a value so that it gets this rank, or at the tail if the list is shorter.
    ///
    /// # Errors
    /// See [`ListWriter`]. Fails with [`CacheError::NameTooLarge`] after about 4,000 insertions that each went
    /// between the previous two, because each of them lengthens the position.
    pub fn insert(&mut self, rank: usize, value: &[u8]) -> Result<(), CacheError> {
        let position = |list: Option<List<'_>>, stamp| {
            list.map_or(Position::tail(stamp), |list| list.position(rank, stamp))
        };
        let name_bytes = position(self.get(), Stamp::ZERO).as_ref().len();
        self.key.limits().check_value(value.len())?;
        check_name(name_bytes)?;
        self.key.check_room(name_bytes + positioned_bytes(value))?;
        let name = |fields: &Fields<Bytes>, stamp| position(List::of(fields), stamp);
        self.key.elements_unchecked(Projection::VALUES)?.put_position(name, value);
        Ok(())
    }

    /// Keeps only the elements with these ranks, and returns the number of elements removed.
    ///
    /// # Errors
    /// See [`ListWriter`].
    pub fn trim(&mut self, kept: Range<usize>) -> Result<usize, CacheError> {
        let after = kept.end.max(kept.start);
        self.remove(|list| list.range(0..kept.start).chain(list.range(after..list.len())).collect())
    }

    /// Removes the elements that `select` collects, and returns their number.
    ///
    /// # Errors
    /// See [`ListWriter`].
    pub fn remove(&mut self, select: impl FnOnce(List<'_>) -> Selection) -> Result<usize, CacheError> {
        let Some(list) = self.get() else { return Ok(0) };
        let selection = select(list);
        self.key.remove_selected(selection)
    }
}
