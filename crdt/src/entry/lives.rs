//! The end of a key's life, and the local steps that keep it ended while replicas remove its record at different times.

use std::borrow::Cow;

use super::earlier_expiry::EarlierExpiry;
use super::{Body, Entry, Expiry, ExpiryPolicy, Merged, NEVER};
use crate::counter::Reset;
use crate::{Contents, Dot, Hlc, Stamp};

impl Entry {
    /// Returns whether the key is deleted, expired or emptied at `now_ms` (Unix milliseconds).
    pub fn is_dead(&self, now_ms: u64) -> bool {
        self.kind(now_ms).is_none()
    }

    /// Merges a state or a delta from another replica at `now_ms` (Unix milliseconds).
    ///
    /// A replica that has removed a dead key's record starts the key again without knowing its old expiry. So if
    /// one side is dead and the other began after its end, the dead side is first prepared as for a write. A delta
    /// does not show when its key began, so it never ends a dead state: ask for the whole key instead.
    ///
    /// The change of the expiry with the highest stamp wins, even if it was made in a lower epoch. It does not revive
    /// a value that has expired. Increments that outlive a delete keep the expiry that their writer has seen.
    #[inline]
    pub fn receive(&mut self, incoming: &Self, now_ms: u64) -> Merged {
        self.receive_by(incoming, now_ms, &|_| false)
    }

    /// Like [`receive`](Self::receive). An expiry that `is_automatic` was not chosen by a client, and so does not pass from
    /// or to a value of another epoch.
    #[inline]
    pub fn receive_by(
        &mut self,
        incoming: &Self,
        now_ms: u64,
        is_automatic: &dyn Fn(Expiry) -> bool,
    ) -> Merged {
        if let Some((ours, theirs)) = self.contents.as_mut().zip(incoming.contents()) {
            ours.follow_purges(theirs);
        }
        let mut incoming = Cow::Borrowed(incoming);
        let has_expiry = self.expires_at_ms != NEVER || incoming.expires_at_ms != NEVER;
        let has_ended = has_expiry && !incoming.is_delta() && self.yields_to(&incoming, now_ms);
        if has_ended {
            self.end_life(now_ms, incoming.contents());
        } else if has_expiry
            && (!incoming.is_delta() || incoming.has_lapsed(now_ms))
            && incoming.yields_to(self, now_ms)
        {
            incoming.to_mut().end_life(now_ms, self.contents());
        }
        let was_shown = self.shows_members_of(&incoming);
        let mut merged = self.merge_with_expiry(&incoming, now_ms, is_automatic);
        merged.changed |= has_ended;
        merged.is_repeat = was_shown && self.shows_members_of(&incoming);
        merged
    }

    /// Returns whether `delta` only puts members of a set or sorted set that this state shows, with their scores.
    #[inline]
    fn shows_members_of(&self, delta: &Self) -> bool {
        let both = self.contents().zip(delta.contents());
        both.is_some_and(|(ours, theirs)| {
            theirs.is_delta()
                && delta.stamp == self.stamp
                && delta.last_expiry() <= self.last_expiry()
                && ours.shows_members_of(theirs)
        })
    }

    /// Returns this state from another replica without the parts that the receiver once had and no longer holds,
    /// or `None` if there are none. Merging the result removes those parts from every replica.
    ///
    /// `held` is the receiver's state of the key. `has_merged` must return `true` only for writes that the
    /// receiver has merged and not evicted, because any other such write would be lost.
    ///
    /// A state whose expiry was changed by a write that the receiver has not merged is left as it is: the
    /// receiver may have let the key expire while other replicas renewed it.
    #[inline]
    pub fn without_removed(
        &self,
        held: Option<&Self>,
        now_ms: u64,
        has_merged: impl Fn(Stamp) -> bool,
    ) -> Option<Self> {
        if self.contents.is_none() && !has_merged(self.stamp) {
            return None;
        }
        self.without_dead(held, now_ms, &has_merged)
    }

    fn without_dead(
        &self,
        held: Option<&Self>,
        now_ms: u64,
        has_merged: &dyn Fn(Stamp) -> bool,
    ) -> Option<Self> {
        let epoch = held.map_or(Stamp::ZERO, Self::stamp);
        let is_dead = |stamp: Stamp| stamp > epoch && !stamp.is_derived() && has_merged(stamp);
        let is_value = self.is_value();
        let ends_value = is_value && is_dead(self.stamp);
        // A receiver that has removed the record of an emptied collection need not change the sender's.
        let contents = self.contents().filter(|contents| held.is_some() || !contents.is_empty());
        // The receiver may have removed more of a share than this copy shows.
        let contents = contents
            .and_then(|contents| contents.without(held.and_then(Self::contents), Reset::Final, &is_dead));
        // Increments that outlive a delete keep the expiry that their writer has seen.
        let counts_on = || {
            let left = contents.as_ref().or(self.contents());
            !self.is_due(now_ms) && left.is_some_and(|left| left.counted_since() > Stamp::ZERO)
        };
        let ends_expiry = !is_value
            && self.expires_at_ms != NEVER
            && held.is_none_or(|held| held.last_expiry() < self.last_expiry())
            && is_dead(self.last_expiry())
            && !counts_on();
        if !ends_value && !ends_expiry && contents.is_none() {
            return None;
        }
        let is_renewed = self.expiry_stamps().any(|stamp| !stamp.is_derived() && !has_merged(stamp));
        // Without its expiry, the rest of an expired state would return.
        let ends_by_itself = self.has_lapsed(now_ms) && held.is_none_or(|held| self.yields_to(held, now_ms));
        if is_renewed || ends_by_itself {
            return None;
        }
        let mut kept = contents.map_or_else(|| self.clone(), |contents| self.with_contents(contents));
        if ends_value {
            let expiry = EarlierExpiry::of(&kept).filter(|_| !self.is_due(now_ms));
            kept = kept.without_value();
            expiry.into_iter().for_each(|expiry| _ = kept.carry_expiry(expiry, now_ms, &|_| false));
        } else if ends_expiry {
            kept.drop_expiry();
        }
        Some(kept)
    }

    /// Returns the latest write of each actor that this state contains or has replaced, as far as its pruned
    /// [version vector](Self::seen) shows. An actor may appear more than once.
    pub fn dots(&self) -> impl Iterator<Item = Dot> {
        let contributed = self.contents.iter().flat_map(|contents| contents.tops());
        self.header_dots().chain(contributed.filter(is_write))
    }

    /// Returns the [dots](Self::dots) without those of the contributions, in constant time.
    pub fn header_dots(&self) -> impl Iterator<Item = Dot> {
        // A damaged entry can bring a dot of the marker's actor, which no receiver of this state would see.
        let marked = self.marker().map(|marker| marker.actor);
        let seen = self.seen.iter().filter(move |dot| Some(dot.actor) != marked);
        seen.chain(self.expiry_stamps().map(Stamp::dot)).filter(is_write)
    }

    /// Returns whether there is nothing that could expire, because all elements were removed or have expired by
    /// themselves.
    fn is_emptied(&self, now_ms: u64) -> bool {
        !self.is_value() && self.contents().is_none_or(|contents| contents.is_empty_at(now_ms))
    }

    /// Returns whether the key had data until it expired.
    fn has_lapsed(&self, now_ms: u64) -> bool {
        self.is_due(now_ms) && !self.is_emptied(now_ms)
    }

    /// Returns whether this is a dead state with an expiry, and `other` is a separate life that began after its end.
    fn yields_to(&self, other: &Self, now_ms: u64) -> bool {
        if self.expires_at_ms == NEVER || !self.is_dead(now_ms) {
            return false;
        }
        let end = if self.is_emptied(now_ms) { self.newest() } else { self.epoch_after_expiry() };
        let first = if other.is_value() { other.stamp } else { other.last_lasting_write() };
        let is_separate = |contents: &Contents| {
            contents.began_after(end) && self.contents().is_none_or(|ours| !ours.shares_a_dot(contents))
        };
        let has_restarted =
            || other.stamp > self.stamp && self.has_lapsed(now_ms) && other.restarted_after(end);
        first > end && (other.contents().is_none_or(is_separate) || has_restarted())
    }

    /// Returns whether this state has ended a life by itself, and its data and expiry were written after `end`. It
    /// may still list removed contributions of that life, which a node with a slow clock stamped after the expiry.
    fn restarted_after(&self, end: Stamp) -> bool {
        self.stamp.is_derived()
            && (self.expires_at_ms == NEVER || self.last_expiry() > end)
            && self.contents().is_some_and(|contents| {
                let mut shows_earlier = false;
                contents.started_after(end, &mut |_| shows_earlier = true);
                !shows_earlier
            })
    }

    /// Keeps the expiry of a dead state from applying to later contributions. An expired state becomes a tombstone
    /// at its expiry, and an emptied one loses its expiry. Every node derives the same epoch. `next` holds the
    /// contributions of the key's next life, which this state may have merged before it expired.
    pub(super) fn end_life(&mut self, now_ms: u64, next: Option<&Contents>) {
        if self.is_emptied(now_ms) {
            self.purge(now_ms);
            self.drop_expiry();
        } else {
            let seen = self.seen_with_contents();
            *self = self.raised(self.epoch_after_expiry(), self.contents().map(Contents::kind), &mut |_| {});
            self.seen.join(&seen);
            self.seen.prune(super::ENTRY_DOTS_LIMIT);
            // A node whose clock was behind may have stamped contributions after the expiry. They have expired too.
            self.clear(next);
        }
    }

    /// Returns the epoch that follows an expiry, just after both the expiry time and the writes that set it.
    fn epoch_after_expiry(&self) -> Stamp {
        let time = Hlc::from_parts(self.expires_at_ms, 0).max(self.last_expiry().time);
        self.expiry_stamp().derive(Hlc::from_bits(time.bits().saturating_add(1)))
    }

    /// Removes the expiry of a counter or collection, with a stamp that precedes every later expiry.
    fn drop_expiry(&mut self) {
        if self.expires_at_ms != NEVER {
            self.put_expiry(ExpiryPolicy::LastWriter, None, self.last_expiry().just_after());
            self.body = Body::Tombstone;
        }
    }

    /// Returns this state in the epoch just after its own, which ends its value.
    pub(super) fn without_value(&self) -> Self {
        self.raised(self.stamp.just_after(), self.contents().map(Contents::kind), &mut |_| {})
    }

    /// Removes the contributions in this state that are not in `kept`, but no concurrent ones.
    pub(super) fn clear(&mut self, kept: Option<&Contents>) {
        if let Some(cleared) =
            self.contents().and_then(|contents| contents.without(kept, Reset::Observed, &|_| true))
        {
            self.contents = Some(Box::new(cleared));
        }
    }
}

fn is_write(dot: &Dot) -> bool {
    dot.seq > 0 && !Stamp::is_derived_seq(dot.seq)
}
