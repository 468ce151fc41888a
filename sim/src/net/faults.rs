//! Link faults: pure functions that decide the fate of a datagram from the random numbers passed in.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::SmallRng;
use serde::Serialize;

/// The faults of a link. Shares are probabilities per datagram, from 0 to 1.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct LinkFaults {
    /// Minimum delay of every datagram.
    pub latency_ms: u64,
    /// Maximum extra delay, uniformly distributed. Jitter does not reorder datagrams: see `reorder_share`.
    pub jitter_ms: u64,
    /// Share of datagrams that are lost.
    pub loss_share: f64,
    /// Share of datagrams that arrive twice, with the duplicate delayed.
    pub duplicate_share: f64,
    /// Share of datagrams that are delayed so that later ones overtake them.
    pub reorder_share: f64,
    /// Maximum extra delay of a duplicate or a reordered datagram.
    pub hold_back_ms_max: u64,
    /// Share of datagrams in which a few bits are flipped.
    pub corrupt_share: f64,
}

impl LinkFaults {
    /// A latency of two milliseconds each way, and no other faults.
    pub const NONE: Self = Self {
        latency_ms: 2,
        jitter_ms: 0,
        loss_share: 0.0,
        duplicate_share: 0.0,
        reorder_share: 0.0,
        hold_back_ms_max: 0,
        corrupt_share: 0.0,
    };

    /// Returns a link with this latency, and no other faults.
    pub(crate) const fn latency(latency_ms: u64) -> Self {
        Self { latency_ms, ..Self::NONE }
    }

    /// Generates random faults of every kind that still let most datagrams through.
    pub fn draw(rng: &mut SmallRng) -> Self {
        // Shares are whole thousandths, so that the printed values are exact.
        let mut share = |most_permille: u32| f64::from(rng.random_range(0..=most_permille)) / 1000.0;
        let (loss_share, duplicate_share) = (share(100), share(50));
        let (reorder_share, corrupt_share) = (share(50), share(20));
        Self {
            latency_ms: rng.random_range(1..=40),
            jitter_ms: rng.random_range(0..=40),
            loss_share,
            duplicate_share,
            reorder_share,
            hold_back_ms_max: rng.random_range(10..=400),
            corrupt_share,
        }
    }

    /// Decides the fate of one datagram.
    pub(crate) fn fate(&self, rng: &mut SmallRng) -> Fate {
        if rng.random_bool(self.loss_share) {
            return Fate::Lost;
        }
        let delay_ms = self.latency_ms + rng.random_range(0..=self.jitter_ms);
        let held_back = rng.random_bool(self.reorder_share);
        let extra_ms = if held_back { rng.random_range(0..=self.hold_back_ms_max) } else { 0 };
        let duplicate = rng.random_bool(self.duplicate_share);
        Fate::Arrives(Arrival {
            delay: Duration::from_millis(delay_ms + extra_ms),
            in_order: !held_back,
            duplicate_delay: duplicate
                .then(|| Duration::from_millis(delay_ms + rng.random_range(0..=self.hold_back_ms_max))),
            corrupt: rng.random_bool(self.corrupt_share),
        })
    }
}

impl Default for LinkFaults {
    fn default() -> Self {
        Self::NONE
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    Lost,
    Arrives(Arrival),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Arrival {
    pub(crate) delay: Duration,
    /// Whether the datagram must not overtake earlier ones on the same link.
    pub(crate) in_order: bool,
    pub(crate) duplicate_delay: Option<Duration>,
    pub(crate) corrupt: bool,
}

/// Flips one to three bits, like a faulty network card that still produces a valid checksum.
pub(crate) fn corrupt(payload: &mut [u8], rng: &mut SmallRng) {
    if payload.is_empty() {
        return;
    }
    for _ in 0..rng.random_range(1..=3) {
        let at = rng.random_range(0..payload.len());
        payload[at] ^= 1 << rng.random_range(0..8);
    }
}
