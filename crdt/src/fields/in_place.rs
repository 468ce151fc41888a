//! Operations on one element that need no delta of type [`Fields`].

use bytes::Bytes;
use smallvec::SmallVec;

use super::borrowed::{ElementRef, Lendable, PayloadRef};
use super::{Field, Fields, Met, Payload, Put};
use crate::counter::SpentShare;
use crate::{Amount, Counter, Data, Dot, DotSet, Origin, Stamp};

/// One element of a [write record](crate::WriteRecord). The record's seen dots name the puts that it replaces.
pub(crate) struct ElementChange<'a> {
    pub(crate) name: &'a [u8],
    pub(crate) put: Option<(Stamp, PayloadRef<'a>)>,
    /// The shares that were incremented or reset, if any.
    pub(crate) counter: &'a Counter,
}

/// A change of one element.
#[derive(Clone, Copy)]
pub(crate) enum Operation<'a> {
    /// A local put, or a removal without one.
    Replace(Option<(Stamp, PayloadRef<'a>)>),
    /// A local increment.
    Add(Amount, Origin),
    /// A local removal of spent shares, which are sorted.
    DropShares(&'a [SpentShare]),
    /// Another node's change, with the dots that its record has seen.
    Merge(&'a ElementChange<'a>, &'a DotSet),
}

/// The results of [operations](Operation).
#[derive(Default)]
pub(crate) struct Effect {
    pub(crate) was_visible: bool,
    /// The puts that a local operation has replaced.
    pub(crate) replaced: SmallVec<Dot, 2>,
    /// The shares that a local operation has changed.
    pub(crate) counter: Counter,
    /// Whether a merge has changed anything.
    pub(crate) changed: bool,
    /// The concurrent puts that merges have found.
    pub(crate) met: Vec<Met<Bytes>>,
}

impl<'a> Operation<'a> {
    /// Returns the put that this operation leaves in an element without a counter, whose only put is `old` if it has
    /// any. Returns `None` and leaves `effect` as it is unless that put simply replaces the element.
    #[inline]
    pub(super) fn replacement(
        self,
        old: Option<Stamp>,
        seen: &DotSet,
        effect: &mut Effect,
    ) -> Option<(Stamp, PayloadRef<'a>)> {
        let put = match self {
            Self::Replace(Some(put)) => {
                if let Some(old) = old {
                    effect.replaced.push(old.dot());
                }
                put
            }
            Self::Merge(change, their_seen) if change.counter.is_empty() => {
                let is_replaced = old.is_none_or(|old| their_seen.contains(old.dot()));
                let put = change.put.filter(|(stamp, _)| is_replaced && !seen.contains(stamp.dot()))?;
                effect.changed = true;
                put
            }
            Self::Replace(None) | Self::Add(..) | Self::DropShares(_) | Self::Merge(..) => return None,
        };
        effect.was_visible = old.is_some();
        Some(put)
    }
}

impl<P> Field<P> {
    /// `seen` holds the dots that the collection has seen.
    pub(super) fn apply<'a>(
        &mut self,
        name: &[u8],
        operation: Operation<'a>,
        seen: &DotSet,
        effect: &mut Effect,
    ) where
        P: Lendable<'a>,
    {
        let put_of = |(stamp, value)| Put { stamp, value: P::from_ref(value), expiry: None };
        effect.was_visible = self.is_visible();
        match operation {
            Operation::Replace(put) => {
                effect.replaced.extend(self.puts.iter().map(|put| put.stamp.dot()));
                self.puts.clear();
                put.into_iter().for_each(|put| self.puts.push(put_of(put)));
                if let Some(cleared) = self.counter.as_mut().and_then(|counter| counter.clear()) {
                    effect.counter = cleared;
                }
            }
            Operation::Add(by, origin) => {
                effect.counter = self.counter.get_or_insert_default().add(by, origin);
            }
            Operation::DropShares(dropped) => self.drop_shares(dropped),
            Operation::Merge(change, their_seen) => {
                let mut theirs = Self::default();
                change.put.into_iter().for_each(|put| theirs.puts.push(put_of(put)));
                effect.changed |= self.join_puts(seen, &theirs, their_seen, |losing, winning| {
                    effect.met.push(Met {
                        name: name.into(),
                        losing: losing.stamp,
                        losing_value: losing.value.to_ref().describe(),
                        winning: winning.stamp,
                        winning_value: winning.value.to_ref().describe(),
                    });
                });
                effect.changed |= self.join_counter(seen, Some(change.counter), their_seen);
            }
        }
    }
}

/// A collection of any type in the general form.
pub(crate) trait Collection {
    fn seen_dots(&self) -> &DotSet;

    fn seen_dots_mut(&mut self) -> &mut DotSet;

    /// Calls `read` with an element and its counter, unless it is missing or has expired by `now_ms`. Omits the
    /// elements of lists and streams.
    fn read(&self, name: &[u8], now_ms: u64, read: &mut dyn FnMut(Option<ElementRef<'_>>, Option<&Counter>));

    /// Applies an operation to an element. The caller updates the seen dots.
    fn apply(&mut self, name: &[u8], operation: Operation<'_>, effect: &mut Effect);

    /// Calls `visit` with every listed element. Returns `None` if it does, or if an element has several puts or an
    /// expiry.
    fn changes(&self, visit: &mut dyn FnMut(&ElementChange<'_>) -> Option<()>) -> Option<()>;
}

impl<P: Payload + for<'a> Lendable<'a>> Collection for Fields<P> {
    fn seen_dots(&self) -> &DotSet {
        &self.seen
    }

    fn seen_dots_mut(&mut self) -> &mut DotSet {
        &mut self.seen
    }

    fn read(&self, name: &[u8], now_ms: u64, read: &mut dyn FnMut(Option<ElementRef<'_>>, Option<&Counter>)) {
        let Some(member) = self.fields.member(name) else { return };
        if member.expires_at_ms().is_some_and(|at_ms| at_ms <= now_ms) {
            return;
        }
        if let Some(put) = member.uncounted_value().and_then(P::borrow_compact) {
            return read(Some(ElementRef::uncounted(put)), None);
        }
        let field = member.field();
        read(field.lend(|value| value.to_ref()), field.counter());
    }

    fn apply(&mut self, name: &[u8], operation: Operation<'_>, effect: &mut Effect) {
        if self.apply_plain(name, operation, effect) {
            return;
        }
        let seen = std::mem::take(&mut self.seen);
        self.edit(name, |field| field.apply(name, operation, &seen, effect));
        self.seen = seen;
    }

    fn changes(&self, visit: &mut dyn FnMut(&ElementChange<'_>) -> Option<()>) -> Option<()> {
        let none = Counter::default();
        // A large table is never the delta of one small write.
        self.fields.small()?;
        for (name, field) in self.fields.iter() {
            let put = match field.puts() {
                [] => None,
                [Put { stamp, value, expiry: None }] => Some((*stamp, value.to_ref())),
                _ => return None,
            };
            visit(&ElementChange { name, put, counter: field.counter().unwrap_or(&none) })?;
        }
        self.plain().try_for_each(|element| {
            let put = Some((element.stamp, PayloadRef::Bytes(element.value)));
            visit(&ElementChange { name: element.name, put, counter: &none })
        })
    }
}

impl Data {
    pub(crate) fn collection(&self) -> Option<&dyn Collection> {
        match self {
            Self::Counter(_) => None,
            Self::Values(fields) | Self::Map(fields) => Some(fields),
            Self::Set(fields) => Some(fields),
            Self::SortedSet(fields) => Some(fields),
        }
    }

    pub(crate) fn collection_mut(&mut self) -> Option<&mut dyn Collection> {
        match self {
            Self::Counter(_) => None,
            Self::Values(fields) | Self::Map(fields) => Some(fields),
            Self::Set(fields) => Some(fields),
            Self::SortedSet(fields) => Some(fields),
        }
    }

    /// Calls `read` with an element of a collection if that is visible at `now_ms` (Unix milliseconds).
    pub fn read_element(&self, name: &[u8], now_ms: u64, read: &mut dyn FnMut(ElementRef<'_>)) {
        if let Some(collection) = self.collection() {
            collection.read(name, now_ms, &mut |element, _| element.into_iter().for_each(&mut *read));
        }
    }
}
