//! The elements of lists and streams, whose names are positions.
//!
//! The sequence holds the visible put of every position. A *plain* element, which is one put without an expiry
//! or a counter, is stored nowhere else. The table holds all other elements in full: positions with concurrent
//! puts, the removed positions that a delta lists, and names that are not positions.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::in_place::{Effect, Operation};
use super::{Field, Fields, Member, Payload, Put};
use crate::sequence::{EMPTY, Place, Sequence};
use crate::values::is_position;
use crate::{Dot, Element, Origin, PayloadRef};

/// Elements of a list or entries of a stream, collected for [`Fields::remove_selected`].
#[derive(Clone, Debug, Default)]
pub struct Selection(SmallVec<(Dot, SmallVec<u8, 40>), 2>);

impl Selection {
    /// Returns the number of elements.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether there are no elements.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter().map(|(_, name)| &name[..])
    }

    /// Adds an element.
    pub fn push(&mut self, element: Element<'_>) {
        self.0.push((element.stamp.dot(), SmallVec::from(element.name)));
    }
}

impl<'a> FromIterator<Element<'a>> for Selection {
    fn from_iter<I: IntoIterator<Item = Element<'a>>>(elements: I) -> Self {
        let mut selection = Self::default();
        for element in elements {
            selection.push(element);
        }
        selection
    }
}

pub(super) fn fingerprint(element: Element<'_>) -> u64 {
    Field::plain(element.stamp, ()).fingerprint(xxh3_64(element.name))
}

/// Returns a plain element in the general representation.
pub(super) fn field_of<P: Payload>(element: Element<'_>) -> Field<P> {
    P::from_bytes(element.value).map_or_else(Field::default, |value| Field::plain(element.stamp, value))
}

fn element_of<'a, P: Payload>(name: &'a [u8], put: &'a Put<P>) -> Option<Element<'a>> {
    Some(Element { name, stamp: put.stamp, value: put.value.as_bytes()? })
}

/// Makes `top` the visible put of a position, or removes the position.
pub(super) fn show<P: Payload>(sequence: &mut Option<Arc<Sequence>>, name: &[u8], top: Option<&Put<P>>) {
    let new = top.and_then(|put| element_of(name, put));
    let (mut place, old) = sequence.as_deref().unwrap_or(&EMPTY).find(name);
    if old == new {
        return;
    }
    if old.is_some() {
        remove(sequence, place);
        place = sequence.as_deref().unwrap_or(&EMPTY).find(name).0;
    }
    if let Some(new) = new {
        Arc::make_mut(sequence.get_or_insert_default()).insert(place, new);
    }
}

fn remove(sequence: &mut Option<Arc<Sequence>>, place: Place) {
    match sequence {
        Some(elements) if elements.len() > 1 => Arc::make_mut(elements).remove(place),
        _ => *sequence = None,
    }
}

impl<P: Payload> Fields<P> {
    pub(crate) fn sequence(&self) -> &Sequence {
        self.sequence.as_deref().unwrap_or(&EMPTY)
    }

    pub(super) fn is_position(&self, name: &[u8]) -> bool {
        self.has_positions && is_position(name)
    }

    pub(super) fn is_in_table(&self, name: &[u8]) -> bool {
        self.fields.len() > 0 && self.fields.contains(name)
    }

    /// Returns whether the table or the sequence has an element of this name.
    pub(super) fn lists(&self, name: &[u8]) -> bool {
        self.fields.contains(name) || self.sequence().get(name).is_some()
    }

    /// Returns an element from the table or the sequence.
    pub(super) fn listed(&self, name: &[u8]) -> Option<Cow<'_, Field<P>>> {
        let plain = || self.sequence().get(name).map(|element| Cow::Owned(field_of(element)));
        self.fields.member(name).map(Member::field).or_else(plain)
    }

    /// Returns the number of elements in the table and the sequence together.
    pub(super) fn listed_len(&self) -> usize {
        let Some(sequence) = &self.sequence else { return self.fields.len() };
        let in_both = self
            .fields
            .members()
            .filter(|member| is_position(&member.name()) && !member.field().puts.is_empty());
        self.fields.len() + sequence.len() - in_both.count()
    }

    /// Iterates over the elements of a list or a stream that [`iter`](Self::iter) omits, whichever type is visible.
    pub fn plain(&self) -> impl Iterator<Item = Element<'_>> {
        self.sequence().iter().filter(|element| !self.is_in_table(element.name))
    }

    /// Iterates over the elements that [`plain`](Self::plain) omits, including the invisible ones.
    pub(crate) fn table_fields(&self) -> impl Iterator<Item = Cow<'_, Field<P>>> {
        self.fields.members().map(Member::field)
    }

    /// Returns the place that a position has or would get, and its element. Returns `None` unless that is plain or
    /// absent.
    fn find_plain(&self, name: &[u8]) -> Option<(Place, Option<Element<'_>>)> {
        (self.is_position(name) && !self.is_in_table(name)).then(|| self.sequence().find(name))
    }

    /// Returns the place for a position that is not listed yet.
    fn vacancy(&self, name: &[u8]) -> Option<Place> {
        self.find_plain(name).and_then(|(place, present)| present.is_none().then_some(place))
    }

    /// Adds a decoded element. Returns `false` if its name is already listed.
    pub(super) fn insert_decoded(&mut self, name: &[u8], field: Field<P>) -> bool {
        let plain = field.top().filter(|_| field.is_plain()).and_then(|put| element_of(name, put));
        match plain.and_then(|element| Some((self.vacancy(name)?, element))) {
            Some((place, element)) => self.put_plain(place, None, element),
            None if self.lists(name) => return false,
            None => self.edit(name, |empty| *empty = field),
        }
        true
    }

    /// Applies an operation that adds, replaces or removes a plain element, without the table. Returns `false` and
    /// changes nothing for any other.
    pub(super) fn apply_plain(&mut self, name: &[u8], operation: Operation<'_>, effect: &mut Effect) -> bool {
        let Some((place, present)) = self.find_plain(name) else { return false };
        let replacement = operation.replacement(present.map(|old| old.stamp), &self.seen, effect);
        if let Some((stamp, PayloadRef::Bytes(value))) = replacement {
            let old = present.map(fingerprint);
            self.put_plain(place, old, Element { name, stamp, value });
            return true;
        }
        let Some(element) = present else { return false };
        match operation {
            Operation::Replace(None) => effect.replaced.push(element.stamp.dot()),
            Operation::Merge(change, their_seen)
                if change.put.is_none()
                    && change.counter.is_empty()
                    && their_seen.contains(element.stamp.dot()) =>
            {
                effect.changed = true;
            }
            _ => return false,
        }
        effect.was_visible = true;
        let fingerprint = fingerprint(element);
        self.remove_plain(place, fingerprint);
        true
    }

    fn remove_plain(&mut self, place: Place, fingerprint: u64) {
        self.sum = self.sum.wrapping_sub(fingerprint);
        self.visible -= 1;
        remove(&mut self.sequence, place);
    }

    /// `old` is the fingerprint of the element that is replaced, if there is one.
    fn put_plain(&mut self, place: Place, old: Option<u64>, element: Element<'_>) {
        let sequence = Arc::make_mut(self.sequence.get_or_insert_default());
        if old.is_some() {
            sequence.replace(place, element);
        } else {
            sequence.insert(place, element);
            self.visible += 1;
        }
        self.sum = self.sum.wrapping_sub(old.unwrap_or(0)).wrapping_add(fingerprint(element));
    }
}

impl Fields<Bytes> {
    /// Makes empty or unpacked fields keep their positions in a sequence.
    pub(crate) fn with_positions(self) -> Self {
        Self { has_positions: true, ..self }
    }

    /// Like [`put`](Self::put), for an element of a list or a stream. A position without concurrent puts is written
    /// straight into the sequence.
    pub fn put_position(&mut self, name: &[u8], value: &[u8], origin: Origin, delta: Option<&mut Self>) {
        let element = Element { name, stamp: origin.stamp, value };
        let in_delta = delta.as_ref().map_or(Some(Place::default()), |delta| delta.vacancy(name));
        let (Some((place, old)), Some(in_delta)) = (self.find_plain(name), in_delta) else {
            let value = Bytes::copy_from_slice(value);
            if let Some(delta) = delta {
                return self.put(name, value, None, origin, delta);
            }
            self.seen.extend(origin.stamp.dot(), origin.unbroken_since);
            self.overwrite(name, Some(Put { stamp: origin.stamp, value, expiry: None }));
            return;
        };
        let old_dot = old.map(|old| old.stamp.dot());
        let old = old.map(fingerprint);
        let added = self.seen.extend(origin.stamp.dot(), origin.unbroken_since);
        self.put_plain(place, old, element);
        if let Some(delta) = delta {
            delta.seen.join(&added);
            old_dot.into_iter().for_each(|dot| delta.seen.insert(dot));
            delta.put_plain(in_delta, None, element);
        }
    }

    /// Adds a put to an element without replacing its other puts, as if they were concurrent.
    pub fn put_beside(&mut self, name: &[u8], value: Bytes, origin: Origin, delta: &mut Self) {
        let put = Put { stamp: origin.stamp, value, expiry: None };
        delta.seen.join(&self.seen.extend(origin.stamp.dot(), origin.unbroken_since));
        self.edit(name, |field| field.puts.push(put.clone()));
        delta.edit(name, |field| field.puts.push(put));
    }

    /// Like [`remove`](Self::remove), for each of the selected elements.
    pub fn remove_selected(&mut self, Selection(mut selected): Selection, mut delta: Option<&mut Self>) {
        if delta.is_some() {
            // The delta's runs of dots then grow at their end, which takes constant time.
            selected.sort_unstable_by_key(|(dot, _)| *dot);
        }
        for (_, name) in &selected {
            let Some((place, Some(element))) = self.find_plain(name).filter(|_| !self.delta) else {
                self.clear(name, delta.as_deref_mut().unwrap_or(&mut Self::delta()));
                continue;
            };
            let dot = element.stamp.dot();
            let fingerprint = fingerprint(element);
            self.remove_plain(place, fingerprint);
            if let Some(delta) = delta.as_deref_mut() {
                delta.seen.insert(dot);
                delta.edit(name, |field| field.puts.retain(|put| put.stamp.dot() != dot));
            }
        }
    }
}
