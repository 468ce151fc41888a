//! Hybrid logical time: wall time where clocks agree, a counter where they do not.
//!
//! Wall time is always passed in. The node decides which peers' clocks to trust.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A hybrid logical timestamp: Unix milliseconds in the upper 48 bits and a counter in the lower 16, so that
/// numeric order is time order. Valid until the year 10889.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Hlc(u64);

/// The hybrid logical clock of one node.
///
/// The clock never goes backwards, whatever the wall clock does. Each timestamp it issues is strictly later
/// than all timestamps that it has issued or observed. The exception is [`Hlc::MAX`], where the clock
/// saturates. Only a caller that accepts arbitrary remote timestamps can reach that value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Clock {
    last: Hlc,
}

/// The error for a remote timestamp that is too far ahead of this node's wall clock. The local clock is
/// unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the timestamp is {ahead_ms} ms ahead of this node's clock: check the clocks of both nodes, then send it \
     again"
)]
pub struct FutureTime {
    /// How far the timestamp is ahead of the wall clock, in milliseconds.
    pub ahead_ms: u64,
}

const COUNTER_BITS: u32 = 16;
const MILLIS_MAX: u64 = (1 << (64 - COUNTER_BITS)) - 1;

impl Hlc {
    /// A timestamp earlier than any that a clock issues.
    pub const ZERO: Self = Self(0);
    /// The last representable time.
    pub const MAX: Self = Self(u64::MAX);

    /// Creates a timestamp from Unix milliseconds and a counter. `millis` saturates at 48 bits.
    pub const fn from_parts(millis: u64, counter: u16) -> Self {
        let millis = if millis > MILLIS_MAX { MILLIS_MAX } else { millis };
        Self((millis << COUNTER_BITS) | counter as u64)
    }

    /// Creates a timestamp from the result of [`Hlc::bits`].
    pub const fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    /// Returns the timestamp as a single number with the same ordering.
    pub const fn bits(self) -> u64 {
        self.0
    }

    /// Returns the Unix milliseconds, without the counter.
    pub const fn millis(self) -> u64 {
        self.0 >> COUNTER_BITS
    }

    /// Returns the counter that orders timestamps within one millisecond.
    pub const fn counter(self) -> u16 {
        self.0 as u16
    }
}

impl fmt::Display for Hlc {
    /// Formats as `millis.counter`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.millis(), self.counter())
    }
}

impl Clock {
    /// Creates a clock that has neither issued nor observed any timestamp.
    pub const fn new() -> Self {
        Self { last: Hlc::ZERO }
    }

    /// Returns the latest timestamp issued or observed. Messages to other nodes carry this value.
    pub const fn now(&self) -> Hlc {
        self.last
    }

    /// Issues a timestamp strictly later than any issued or observed so far, and no earlier than `wall_ms`
    /// (Unix milliseconds). Counter overflow carries into the milliseconds.
    #[inline]
    pub fn tick(&mut self, wall_ms: u64) -> Hlc {
        self.tick_above(wall_ms, Hlc::ZERO)
    }

    /// Like [`Clock::tick`], but the result is also strictly later than `floor`. The clock advances to
    /// `floor` however far ahead it is, so check a remote timestamp with [`Clock::observe`] before using it
    /// as a floor.
    pub fn tick_above(&mut self, wall_ms: u64, floor: Hlc) -> Hlc {
        let after = Hlc(self.last.max(floor).0.saturating_add(1));
        self.last = after.max(Hlc::from_parts(wall_ms, 0));
        self.last
    }

    /// Advances the clock to a timestamp received from another node, so that subsequent ticks are later.
    ///
    /// # Errors
    /// Returns [`FutureTime`] if `remote` is more than `max_ahead_ms` ahead of `wall_ms`. The clock is then
    /// unchanged, so that one wrong clock cannot drag the whole cluster into the future.
    #[inline]
    pub fn observe(&mut self, remote: Hlc, wall_ms: u64, max_ahead_ms: u64) -> Result<(), FutureTime> {
        let ahead_ms = remote.millis().saturating_sub(wall_ms);
        if ahead_ms > max_ahead_ms {
            return Err(FutureTime { ahead_ms });
        }
        self.last = self.last.max(remote);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_round_trip_and_order_by_time_then_counter() {
        let time = Hlc::from_parts(1_790_000_000_123, 7);
        assert_eq!((time.millis(), time.counter()), (1_790_000_000_123, 7));
        assert_eq!(Hlc::from_bits(time.bits()), time);
        assert!(Hlc::from_parts(5, u16::MAX) < Hlc::from_parts(6, 0));
        assert_eq!(Hlc::from_parts(u64::MAX, u16::MAX), Hlc::MAX);
        assert_eq!(time.to_string(), "1790000000123.7");
    }

    #[test]
    fn follows_the_wall_clock_when_it_is_ahead() {
        let mut clock = Clock::new();
        assert_eq!(clock.tick(100), Hlc::from_parts(100, 0));
        assert_eq!(clock.tick(100), Hlc::from_parts(100, 1));
        assert_eq!(clock.tick(101), Hlc::from_parts(101, 0));
        assert_eq!(clock.now(), Hlc::from_parts(101, 0));
    }

    #[test]
    fn never_goes_back_with_the_wall_clock() {
        let mut clock = Clock::new();
        let before = clock.tick(1_000_000);
        assert_eq!(clock.tick(0), Hlc::from_bits(before.bits() + 1));
    }

    #[test]
    fn a_full_counter_carries_into_the_milliseconds() {
        let mut clock = Clock::new();
        clock.observe(Hlc::from_parts(50, u16::MAX), 50, 0).unwrap();
        assert_eq!(clock.tick(50), Hlc::from_parts(51, 0));
    }

    #[test]
    fn tick_exceeds_floor_and_observed_time() {
        let mut clock = Clock::new();
        assert_eq!(clock.tick_above(10, Hlc::from_parts(20, 3)), Hlc::from_parts(20, 4));
        clock.observe(Hlc::from_parts(25, 9), 24, 1).unwrap();
        assert_eq!(clock.tick(11), Hlc::from_parts(25, 10));
    }

    #[test]
    fn far_future_time_is_rejected_without_changing_clock() {
        let mut clock = Clock::new();
        clock.tick(1_000);
        let before = clock.clone();
        assert_eq!(clock.observe(Hlc::from_parts(1_502, 0), 1_001, 500), Err(FutureTime { ahead_ms: 501 }));
        assert_eq!(clock.observe(Hlc::MAX, 1_001, 500).map_err(|e| e.ahead_ms > 500), Err(true));
        assert_eq!(clock, before);
        clock.observe(Hlc::from_parts(1_501, u16::MAX), 1_001, 500).unwrap();
    }

    #[test]
    fn clock_saturates_at_max() {
        let mut clock = Clock::new();
        assert_eq!(clock.tick_above(0, Hlc::MAX), Hlc::MAX);
        assert_eq!(clock.tick(u64::MAX), Hlc::MAX);
    }
}
