//! Removes the contributions that an epoch has ended, or that a replica knows to be dead.

use super::positions::field_of;
use super::{Field, FieldName, Fields, Member, Payload, Put};
use crate::counter::Reset;
use crate::{Counter, Dot, Stamp};

impl<P: Payload> Fields<P> {
    /// Returns whether every put, and every share of a counter, started after `stamp`.
    pub(crate) fn began_after(&self, stamp: Stamp) -> bool {
        let is_later = |field: &Field<P>| {
            field.puts.iter().all(|put| put.stamp > stamp)
                && field.counter().is_none_or(|counter| counter.began_after(stamp))
        };
        self.sequence().iter().all(|element| element.stamp > stamp)
            && self.fields.members().all(|member| is_later(&member.field()))
    }

    /// Returns the result of a [purge](Self::purge) without reading the elements, if it would leave none of them.
    /// Counters leave their resets.
    pub(crate) fn emptied_by_purge(&self, now_ms: u64) -> Option<Self> {
        let is_plain = !self.delta && !self.has_positions && self.counted == 0;
        let is_emptied = is_plain && self.due(now_ms) == self.fields.len();
        is_emptied.then(|| Self { seen: self.seen.clone(), ..Self::default() })
    }

    /// Returns a copy with only the puts and shares that started after `epoch`, and calls `dropped` for the
    /// others. The seen dots stay, because they have no time.
    pub(crate) fn started_after(&self, epoch: Stamp, dropped: &mut dyn FnMut(Dot)) -> Self {
        let mut kept = Self { delta: self.delta, has_positions: self.has_positions, ..Self::default() };
        kept.seen.clone_from(&self.seen);
        for member in self.fields.members() {
            let name = member.name();
            let field = member.field();
            let ended = field.puts.iter().filter(|put| put.stamp <= epoch);
            ended.for_each(|put| dropped(put.stamp.dot()));
            let puts = field.puts.iter().filter(|put| put.stamp > epoch).cloned().collect();
            let counter = field.counter().map(|counter| counter.started_after(epoch, dropped));
            let field = Field { puts, counter: counter.filter(|counter| !counter.is_empty()).map(Box::new) };
            if self.delta || !field.is_empty() {
                kept.insert_decoded(&name, field);
            }
        }
        for element in self.plain() {
            if element.stamp > epoch {
                kept.insert_decoded(element.name, field_of(element));
                continue;
            }
            dropped(element.stamp.dot());
            if self.delta {
                kept.insert_decoded(element.name, Field::default());
            }
        }
        kept
    }

    /// Returns a copy in which the puts and shares that `held` has not seen are removed if they `is_dead`, or
    /// `None` if there are none. A put stays if its expiry was changed by a write that is not dead.
    pub(crate) fn without(
        &self,
        held: Option<&Self>,
        reset: Reset,
        is_dead: &dyn Fn(Stamp) -> bool,
    ) -> Option<Self> {
        let is_gone =
            |stamp: Stamp| is_dead(stamp) && held.is_none_or(|held| !held.seen.contains(stamp.dot()));
        let goes = |put: &Put<P>| {
            is_gone(put.stamp) && put.expiry.as_ref().is_none_or(|expiry| is_dead(expiry.stamp))
        };
        let is_share_gone =
            |start: Stamp| is_dead(start) && held.is_none_or(|held| !held.seen.covers_share(start.dot()));
        let mut changed: Vec<(FieldName, Option<Counter>)> = Vec::new();
        for member in self.fields.members() {
            let name = member.name();
            let field = member.field();
            let counter = field.counter().and_then(|counter| {
                let held = held.and_then(|held| held.fields.member(&name)).map(Member::field);
                counter.without(held.as_deref().and_then(Field::counter), reset, &is_share_gone)
            });
            if counter.is_some() || field.puts.iter().any(goes) {
                changed.push((name.to_shared(), counter));
            }
        }
        changed.extend(self.plain().filter(|one| is_gone(one.stamp)).map(|one| (one.name.into(), None)));
        if changed.is_empty() {
            return None;
        }
        let mut kept = self.clone();
        for (name, counter) in changed {
            kept.edit(&name, |field| {
                field.puts.retain(|put| !goes(put));
                if let Some(counter) = counter {
                    field.counter = Some(Box::new(counter));
                }
            });
        }
        Some(kept)
    }
}
