//! Write stamps and the minter that creates them.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{ActorId, Clock, Dot, Hlc};

/// The time and author of a write. Stamps are totally ordered by time, then actor, then sequence number.
///
/// A write always gets a later stamp than the state it replaces, so this order extends causal order: a write
/// is greater than every write that it has seen. It is therefore always safe for the greater stamp to win.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Stamp {
    /// The time of the write, according to the clock of the node that minted the stamp.
    pub time: Hlc,
    /// The actor that made the write.
    pub actor: ActorId,
    /// The actor's sequence number for the write, starting at 1.
    pub seq: u64,
}

impl Stamp {
    /// A stamp less than every minted stamp.
    pub const ZERO: Self = Self { time: Hlc::ZERO, actor: ActorId::new(0), seq: 0 };

    /// Flag in `seq` for a derived stamp, which belongs to no write.
    pub(crate) const DERIVED: u64 = 1 << 63;
    /// Flag in `seq` for a derived stamp that is ordered immediately after its source.
    const SUCCESSOR: u64 = 1 << 62;

    /// Derives a stamp at `time` from this stamp, with the same result on every node. The result belongs to
    /// no write and its actor is not a real writer, so a version vector that covers it implies nothing about
    /// the writes of this stamp's actor.
    pub(crate) const fn derive(self, time: Hlc) -> Self {
        Self { time, actor: ActorId::new(!self.writer().get()), seq: self.number() | Self::DERIVED }
    }

    /// Derives the stamp immediately after this one, with the same result on every node. Any write that
    /// replaces this write has a later time, and so is greater than the result.
    pub(crate) const fn successor(self) -> Self {
        Self { actor: self.writer(), seq: self.number() | Self::DERIVED | Self::SUCCESSOR, ..self }
    }

    /// Returns the [successor](Self::successor) of a write. A derived stamp already lies between two writes.
    pub(crate) const fn just_after(self) -> Self {
        if self.is_derived() { self } else { self.successor() }
    }

    pub(crate) const fn is_derived_seq(seq: u64) -> bool {
        seq & Self::DERIVED != 0
    }

    /// Returns the sequence number without its flags.
    const fn number(self) -> u64 {
        self.seq & !(Self::DERIVED | Self::SUCCESSOR)
    }

    /// Returns whether this stamp was derived from another stamp, and so belongs to no write.
    pub const fn is_derived(self) -> bool {
        Self::is_derived_seq(self.seq)
    }

    /// Returns the actor that made the write, or the write that this stamp was derived from.
    pub const fn writer(self) -> ActorId {
        match self.seq & (Self::DERIVED | Self::SUCCESSOR) {
            Self::DERIVED => ActorId::new(!self.actor.get()),
            _ => self.actor,
        }
    }

    /// Returns the id of the write, without its time.
    pub const fn dot(self) -> Dot {
        // A vector that covers a derived dot must imply nothing about the real actor's writes, so the actor
        // id is inverted.
        let actor =
            if self.seq & Self::SUCCESSOR == 0 { self.actor } else { ActorId::new(!self.actor.get()) };
        Dot { actor, seq: self.seq }
    }
}

impl fmt::Display for Stamp {
    /// Formats as `millis.counter@actor#seq`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.time, self.dot())
    }
}

/// The source of stamps for one incarnation of a node. Holds its actor id, gapless sequence number and clock.
///
/// Each actor must have exactly one minter. Two minters would assign the same dot to different writes.
#[derive(Debug)]
pub struct Minter {
    actor: ActorId,
    seq: u64,
    clock: Clock,
}

impl Minter {
    /// Creates a minter whose first stamp has sequence number 1. `actor` must never have been used before.
    pub const fn new(actor: ActorId) -> Self {
        Self { actor, seq: 0, clock: Clock::new() }
    }

    /// Mints a stamp strictly later than all stamps minted so far, all times that the clock has observed, and
    /// `above`. Pass as `above` the newest stamp of the state being replaced
    /// ([`Entry::newest`](crate::Entry::newest)) or of the client's causal context. `wall_ms` is in Unix
    /// milliseconds.
    #[inline]
    pub fn mint(&mut self, wall_ms: u64, above: Option<Stamp>) -> Stamp {
        self.mint_from(Hlc::from_parts(wall_ms, 0), above)
    }

    /// Like [`mint`](Self::mint), for a wall time whose counter holds a fraction of its millisecond.
    #[inline]
    pub fn mint_from(&mut self, wall: Hlc, above: Option<Stamp>) -> Stamp {
        let before_wall = Hlc::from_bits(wall.bits().saturating_sub(1));
        let floor = above.map_or(before_wall, |stamp| stamp.time.max(before_wall));
        self.seq += 1;
        Stamp { time: self.clock.tick_above(0, floor), actor: self.actor, seq: self.seq }
    }

    /// Mints a stamp backdated to `wall_ms` (Unix milliseconds). It may be earlier than previously minted
    /// stamps and than the state it is meant to replace, so the caller must compare them.
    pub fn mint_back(&mut self, wall_ms: u64) -> Stamp {
        self.seq += 1;
        let time = Hlc::from_parts(wall_ms, 0);
        // Subsequent stamps must still be later than this one.
        let _ = self.clock.observe(time, wall_ms, 0);
        Stamp { time, actor: self.actor, seq: self.seq }
    }

    /// Returns the sequence number of the latest stamp, or 0 if none was minted.
    pub const fn minted(&self) -> u64 {
        self.seq
    }

    /// Returns the incarnation that this minter belongs to.
    pub const fn actor(&self) -> ActorId {
        self.actor
    }

    /// Returns the clock, whose time is sent in messages to other nodes.
    pub const fn clock(&self) -> &Clock {
        &self.clock
    }

    /// Returns the clock, so that it can observe timestamps received from other nodes.
    pub const fn clock_mut(&mut self) -> &mut Clock {
        &mut self.clock
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_by_time_then_actor_then_sequence() {
        let stamp = |ms, actor, seq| Stamp { time: Hlc::from_parts(ms, 0), actor: ActorId::new(actor), seq };
        assert!(Stamp::ZERO < stamp(1, 0, 0));
        assert!(stamp(1, 9, 9) < stamp(2, 1, 1));
        assert!(stamp(1, 1, 9) < stamp(1, 2, 1));
        assert!(stamp(1, 1, 1) < stamp(1, 1, 2));
        assert_eq!(stamp(3, 1, 2).to_string(), "3.0@0000000000000001#2");
    }

    #[test]
    fn just_above_sorts_immediately_after_its_source() {
        for actor in [0, 7, u64::MAX] {
            let stamp = |counter, actor, seq| Stamp {
                time: Hlc::from_parts(5, counter),
                actor: ActorId::new(actor),
                seq,
            };
            let written = stamp(0, actor, 3);
            let above = written.successor();
            assert!(written < above && above < stamp(1, 0, 4));
            assert!(
                actor == u64::MAX || above < stamp(0, actor + 1, 1),
                "another one writes at the same time"
            );
            assert_eq!((above.writer(), above.is_derived()), (written.actor, true));
            assert_ne!(
                above.dot().actor,
                written.actor,
                "that it was seen says nothing of the actor's writes"
            );
            let ended = above.derive(Hlc::from_parts(9, 0));
            assert_eq!((ended.writer(), ended.dot().actor), (written.actor, above.dot().actor));
        }
    }

    #[test]
    fn sequences_are_dense_from_one() {
        let mut minter = Minter::new(ActorId::new(4));
        let seqs: Vec<u64> = (0..4).map(|_| minter.mint(5, None).seq).collect();
        assert_eq!(seqs, [1, 2, 3, 4]);
        assert_eq!(minter.actor(), ActorId::new(4));
    }

    #[test]
    fn backdated_stamp_is_earlier_than_subsequent_stamps() {
        let mut minter = Minter::new(ActorId::new(4));
        let latest = minter.mint(900, None);
        let back = minter.mint_back(400);
        assert!(back < latest && back.time == Hlc::from_parts(400, 0) && back.seq == 2);
        let early = minter.mint_back(5_000);
        assert!(minter.mint(0, None) > early);
    }

    #[test]
    fn mint_exceeds_replaced_stamp_despite_slow_wall_clock() {
        let seen = Stamp { time: Hlc::from_parts(900, u16::MAX), actor: ActorId::new(u64::MAX), seq: 1 };
        let mut minter = Minter::new(ActorId::new(0));
        let stamp = minter.mint(3, Some(seen));
        assert!(stamp > seen);
        assert_eq!(stamp.time, Hlc::from_parts(901, 0));
        minter.clock_mut().observe(Hlc::from_parts(950, 0), 940, 10).unwrap();
        assert!(minter.mint(3, None).time > minter.clock().now().min(Hlc::from_parts(950, 0)));
    }
}
