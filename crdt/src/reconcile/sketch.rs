//! Sketches: summaries of many keys from which the keys that differ between two replicas can be decoded.

use std::ops::SubAssign;

use super::Position;
use crate::merkle::{Located, Scan, Summary, mix};

/// Number of shared sums that each key is added to.
pub(super) const SHARES: usize = 3;
/// Number of sums examined per step: about 1 ms of work.
const TRIES_PER_STEP: usize = 20_000;
/// Number of low bits of a key's weight used for its moment. With 78 position bits and a sign, that makes 127
/// bits.
const MOMENT_BITS: u32 = 48;

/// A sum over keys, treated like weights on a beam: the total weight (mass) and the total of weight times
/// position (moment).
///
/// A key's weight is a hash of the key and its version, and always differs between two versions. Keys that
/// are equal on both replicas cancel out in the difference of their sums. If exactly one key remains, because
/// its versions differ or one replica lacks it, its position is the moment divided by the mass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sum {
    pub(super) mass: u64,
    pub(super) moment: i128,
}

/// Sums over the keys of some slots: optionally one sum per group, followed by the shared sums. Each key is
/// added to its group's sum and to three shared sums.
pub(super) struct Sketch {
    groups: usize,
    sums: Vec<Sum>,
    salt: u64,
}

/// Shared sums per differing key in excess of the number of per-group sums. Fewer than 1.56 never suffice.
pub(super) const SUMS_PER_SURPLUS: f64 = 1.57;
/// Shared sums per differing key when there are no per-group sums. 1.23 would suffice if the number of
/// differing keys were known exactly.
pub(super) const SUMS_PER_KEY: f64 = 1.45;

/// Returns the number of shared sums needed to decode `keys` keys with a probability of about 99%.
pub(super) fn shared_sums(keys: f64, sums_per_key: f64) -> usize {
    let sums = 4.0 + keys * sums_per_key + 7.5 * keys.sqrt();
    (sums as usize).next_multiple_of(SHARES)
}

impl Position {
    fn number(self) -> i128 {
        i128::from(self.slot) << 64 | i128::from(self.hash)
    }

    fn from_number(number: i128) -> Option<Self> {
        Some(Self { slot: u16::try_from(number >> 64).ok()?, hash: number as u64 })
    }
}

impl Sum {
    /// Returns the key's position if the sum holds exactly one key. Several keys are mistaken for one with a
    /// probability of less than 2^-40.
    fn lone(self) -> Option<Position> {
        // The moment uses truncated weights so that it fits in an `i128`. The difference of those weights has
        // the same sign as the moment.
        let low = i128::from(self.mass & ((1 << MOMENT_BITS) - 1));
        let weight = if self.moment < 0 { low - (1 << MOMENT_BITS) } else { low };
        let number = self.moment.checked_div(weight)?;
        (number * weight == self.moment).then(|| Position::from_number(number))?
    }
}

impl SubAssign for Sum {
    fn sub_assign(&mut self, other: Self) {
        self.mass = self.mass.wrapping_sub(other.mass);
        self.moment = self.moment.wrapping_sub(other.moment);
    }
}

impl Sketch {
    /// Creates an empty sketch.
    pub(super) fn new(groups: usize, shared: usize, salt: u64) -> Self {
        Self { groups, sums: vec![Sum::default(); groups + shared], salt }
    }

    pub(super) fn into_sums(self) -> Vec<Sum> {
        self.sums
    }

    /// Returns the indices of the sums that a key is added to, given its salted hash.
    fn places(&self, group: usize, key: u64) -> impl Iterator<Item = usize> + Clone + use<> {
        let first = self.groups;
        let third = (self.sums.len() - self.groups) / SHARES;
        let mut chance = key;
        let shares = (0..SHARES).map(move |share| {
            let product = u128::from(chance) * third as u128;
            chance = product as u64;
            first + share * third + (product >> 64) as usize
        });
        (group < self.groups).then_some(group).into_iter().chain(shares)
    }
}

/// Returns the weight of a version of the key with this salted hash.
fn weight(key: u64, version: u64) -> u64 {
    mix(key ^ version)
}

impl Summary for Sketch {
    fn add(&mut self, group: usize, at: Position, version: u64) {
        let key = mix(at.hash ^ self.salt);
        let mass = weight(key, version);
        let moment = at.number() * i128::from(mass & ((1 << MOMENT_BITS) - 1));
        for place in self.places(group, key) {
            let sum = &mut self.sums[place];
            sum.mass = sum.mass.wrapping_add(mass);
            sum.moment = sum.moment.wrapping_add(moment);
        }
    }
}

/// Decodes the difference of two sketches one key at a time. Removing a key from a sum of two keys isolates
/// the other key.
pub(super) struct Peeling {
    difference: Sketch,
    slots: Located,
    to_try: Vec<usize>,
    found: Vec<(Position, u64)>,
}

/// The keys that were decoded from two sketches, in order. Each has its local weight minus its remote one.
#[derive(Default)]
pub(super) struct Decoded {
    keys: Vec<(Position, u64)>,
    salt: u64,
}

impl Decoded {
    pub(super) fn positions(&self) -> Vec<Position> {
        self.keys.iter().map(|(at, _)| *at).collect()
    }

    /// Returns whether the local sketch had this version of a key, and the remote one had none.
    pub(super) fn is_only_local(&self, at: Position, version: u64) -> bool {
        self.keys.binary_search(&(at, weight(mix(at.hash ^ self.salt), version))).is_ok()
    }
}

impl Peeling {
    /// Subtracts `theirs`, which must come from a sketch with the same groups, number of sums and salt.
    pub(super) fn new(Scan { slots, summary: mut difference, .. }: Scan<Sketch>, theirs: &[Sum]) -> Self {
        difference.sums.iter_mut().zip(theirs).for_each(|(sum, theirs)| *sum -= *theirs);
        let to_try = (0..difference.sums.len()).collect();
        Self { difference, slots, to_try, found: Vec::new() }
    }

    /// Decodes some more keys. Returns whether decoding has finished.
    pub(super) fn step(&mut self) -> bool {
        for _ in 0..TRIES_PER_STEP {
            let Some(index) = self.to_try.pop() else { return true };
            let sum = self.difference.sums[index];
            let Some(at) = sum.lone() else { continue };
            let Ok(slot) = self.slots.binary_search_by_key(&at.slot, |(slot, _)| *slot) else { continue };
            let places = self.difference.places(self.slots[slot].1, mix(at.hash ^ self.difference.salt));
            // Invalid sums could otherwise yield the same keys forever.
            if !places.clone().any(|place| place == index) || self.found.len() == self.difference.sums.len() {
                continue;
            }
            self.found.push((at, sum.mass));
            for place in places {
                self.difference.sums[place] -= sum;
                self.to_try.push(place);
            }
        }
        false
    }

    /// Returns the differing keys that were decoded, and the slots that may contain more.
    pub(super) fn end(mut self) -> (Decoded, Vec<u16>) {
        self.found.sort_unstable();
        self.found.dedup_by_key(|(at, _)| *at);
        let is_open: Vec<bool> = self.difference.sums.iter().map(|sum| *sum != Sum::default()).collect();
        let (own, shared) = is_open.split_at(self.difference.groups);
        // A falsely decoded key can empty a group's sum, so that the remainder shows only in the shared sums.
        let anywhere = shared.contains(&true) && !own.contains(&true);
        self.slots.retain(|(_, group)| anywhere || own.get(*group) == Some(&true));
        let decoded = Decoded { keys: self.found, salt: self.difference.salt };
        (decoded, self.slots.into_iter().map(|(slot, _)| slot).collect())
    }
}
