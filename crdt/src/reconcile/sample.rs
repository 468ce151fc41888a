//! Estimates the number of differing keys when there are more than a few.

use super::Position;
use crate::merkle::{Scan, Summary, group_range, mix};

/// Maximum number of slots sampled.
const SLOTS: usize = 256;
/// Number of levels. Each key belongs to one level: half of the keys to the first, a quarter to the second,
/// and so on.
const LEVELS: usize = 12;
/// Number of sums per level. Each key is added to one of them.
const BUCKETS: usize = 128;

/// One-byte sums over the keys of some slots, with each key added to one sum. The number of sums that differ
/// between two replicas estimates the number of differing keys, to within about 7% if enough keys differ.
pub(super) struct Sample {
    sums: Vec<u8>,
    salt: u64,
}

impl Sample {
    pub(super) const BYTES: usize = LEVELS * BUCKETS;

    /// Starts sampling `slots`. The same salt selects the same slots.
    pub(super) fn scan(slots: &[u16], salt: u64) -> Scan<Self> {
        let count = slots.len().min(SLOTS);
        let slot_of = |index| {
            let group = group_range(slots.len(), count, index);
            (slots[group.start + salt as usize % group.len()], index)
        };
        Scan::new((0..count).map(slot_of).collect(), Self { sums: vec![0; Self::BYTES], salt })
    }

    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.sums
    }

    /// Estimates the number of differing keys in all `slots` slots from the peer's encoded sample.
    pub(super) fn differences(&self, theirs: &[u8], slots: usize) -> f64 {
        let differing = self.sums.iter().zip(theirs).filter(|(mine, theirs)| mine != theirs).count() as f64;
        // The expected number of differing sums grows with the number of differing keys, so bisection can
        // invert it.
        let expected = |keys: f64| -> f64 {
            let share = |level: usize| 0.5_f64.powi((level + 1).min(LEVELS - 1) as i32);
            let untouched = |level| libm::exp(-keys * share(level) / BUCKETS as f64);
            (0..LEVELS).map(|level| BUCKETS as f64 * (1.0 - untouched(level))).sum()
        };
        let mut fewer = 0.0;
        let mut more = (BUCKETS << (LEVELS + 2)) as f64;
        for _ in 0..32 {
            let middle = (fewer + more) / 2.0;
            if expected(middle) < differing {
                fewer = middle;
            } else {
                more = middle;
            }
        }
        more * slots as f64 / slots.min(SLOTS) as f64
    }
}

impl Summary for Sample {
    fn add(&mut self, _: usize, at: Position, version: u64) {
        let key = mix(at.hash ^ self.salt);
        let level = (key.trailing_zeros() as usize).min(LEVELS - 1);
        let sum = &mut self.sums[level * BUCKETS + (key >> 32) as usize % BUCKETS];
        *sum = sum.wrapping_add(mix(key ^ version) as u8);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Cell;
    use crate::reconcile::Replica;

    /// A replica with `.0` keys in each slot, of which the first `.1` are changed.
    struct Even(u64, u64);

    impl Replica for Even {
        fn cells(&self, _: &[u16]) -> Vec<Cell> {
            Vec::new()
        }

        fn scan(&self, slot: u16, mut visit: impl FnMut(u64, u64)) {
            (0..self.0).for_each(|key| visit(mix(key << 16 | u64::from(slot)), u64::from(key < self.1)));
        }
    }

    #[test]
    fn estimates_are_close() {
        let slots: Vec<u16> = (0..2_000).collect();
        for differing in [0, 1, 3, 20, 100, 1_000] {
            for salt in 0..10 {
                let [one, other] = [0, differing].map(|changed| {
                    let mut scan = Sample::scan(&slots, salt);
                    while !scan.step(&Even(1_000, changed)) {}
                    scan.summary
                });
                let estimate = one.differences(&other.into_bytes(), slots.len()) / slots.len() as f64;
                let off = (estimate - differing as f64).abs();
                assert!(off < 0.01 + differing as f64 / 4.0, "{estimate} for {differing} under {salt}");
            }
        }
    }
}
