//! An increment/decrement counter with observed reset: a reset removes only the increments that it has seen.
//!
//! This is the PN counter of Shapiro, Preguiça, Baquero and Zawirski (A comprehensive study of Convergent and
//! Commutative Replicated Data Types, 2011). It keeps one signed sum per actor instead of two, because an
//! actor's later sum replaces its earlier one. The node decides how a total is displayed and when it
//! overflows.

mod packed;
pub(crate) mod plain;
mod spent;
mod version;

use std::ops::RangeInclusive;

use bytes::Bytes;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::listed::Listed;
use crate::{ActorId, Dot, Hlc, Lattice, Origin, Stamp};
pub(crate) use spent::SpentShare;
pub(crate) use version::ShareVersion;

/// The amount of one increment.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Amount {
    /// An integer.
    Integer(i64),
    /// A floating-point number, which must be finite.
    Float(f64),
}

/// A sum of amounts. Integers are summed exactly, separately from floats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Sum {
    /// The sum of the integer amounts.
    pub integer: i128,
    /// The sum of the float amounts.
    pub float: f64,
}

/// A counter, stored as shares: the sums that each incarnation has added.
///
/// When two versions of a share merge, the later one wins. A reset ([`clear`](Self::clear)) records how much
/// of each share it has seen, so only concurrent increments remain. A counter therefore keeps invisible
/// per-actor metadata after a reset. A collection can [drop](crate::Contents::drop_own_shares) that of its elements.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(transparent)]
pub struct Counter {
    /// Sorted by actor, then by `birth`.
    shares: SmallVec<ActorSum, 1>,
}

/// A share: the sum that one incarnation has added since it started the share.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct ActorSum {
    actor: ActorId,
    /// The sequence number of the share's first contribution. An incarnation that has forgotten its share
    /// starts a new one. If it continued the old share, the incomplete sum would be mistaken for a version of
    /// that share.
    birth: u64,
    /// The time of the first contribution.
    born: Hlc,
    /// The sequence number of the share's latest contribution.
    last: u64,
    sum: Sum,
    cleared: Option<Box<Cleared>>,
}

/// The `last` of a share that is [closed](Reset::Final). No version of the share can replace it.
const CLOSED: u64 = u64::MAX;

/// How much of a share a removal ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reset {
    /// The increments in this version of the share. Later ones survive.
    Observed,
    /// All its increments, for a replica that no longer knows how many of them it has removed.
    Final,
}

/// How much of a share a reset has seen.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Cleared {
    last: u64,
    sum: Sum,
}

impl Sum {
    /// Returns the total of both parts as a float.
    pub fn to_f64(self) -> f64 {
        self.integer as f64 + self.float
    }

    /// Returns the sum if it consists only of integer amounts and fits.
    pub(crate) fn to_i64(self) -> Option<i64> {
        self.integer.try_into().ok().filter(|_| self.float == 0.0)
    }

    fn add(&mut self, by: Amount) {
        match by {
            Amount::Integer(by) => self.integer = self.integer.saturating_add(i128::from(by)),
            Amount::Float(by) => self.float = finite(self.float + by),
        }
    }

    /// Returns a deterministic tie-breaker between sums, which correct nodes never need.
    fn order(&self) -> (i128, u64) {
        (self.integer, self.float.to_bits())
    }
}

impl std::ops::Sub for Sum {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self { integer: self.integer.saturating_sub(other.integer), float: finite(self.float - other.float) }
    }
}

impl std::iter::Sum for Sum {
    fn sum<I: Iterator<Item = Self>>(sums: I) -> Self {
        sums.fold(Self::default(), |total, sum| Self {
            integer: total.integer.saturating_add(sum.integer),
            float: finite(total.float + sum.float),
        })
    }
}

/// Saturates a float at the finite limits, as for integers. Adding two infinities could produce NaN.
fn finite(float: f64) -> f64 {
    float.clamp(f64::MIN, f64::MAX)
}

impl ActorSum {
    /// Returns the stamp of the share's first contribution.
    fn start(&self) -> Stamp {
        Stamp { time: self.born, actor: self.actor, seq: self.birth }
    }

    fn first(&self) -> Dot {
        Dot { actor: self.actor, seq: self.birth }
    }

    /// Returns the dot of the latest known contribution.
    fn top(&self) -> Dot {
        Dot { actor: self.actor, seq: if self.last == CLOSED { self.birth } else { self.last } }
    }

    fn close(&mut self) {
        self.last = CLOSED;
        self.sum = Sum::default();
        self.cleared = Some(Box::new(Cleared { last: CLOSED, sum: self.sum }));
    }

    fn is_active(&self) -> bool {
        self.cleared.as_ref().is_none_or(|cleared| cleared.last < self.last)
    }

    fn value(&self) -> Sum {
        match &self.cleared {
            None => self.sum,
            Some(cleared) if cleared.last < self.last => self.sum - cleared.sum,
            Some(_) => Sum::default(),
        }
    }

    fn is_well_formed(&self) -> bool {
        let cleared = self.cleared.as_ref().is_none_or(|cleared| {
            (self.birth..=self.last).contains(&cleared.last) && cleared.sum.float.is_finite()
        });
        cleared && 0 < self.birth && self.birth <= self.last && self.sum.float.is_finite()
    }

    fn join(&mut self, other: &Self) -> bool {
        let later = (other.last, other.sum.order()) > (self.last, self.sum.order());
        if later {
            self.last = other.last;
            self.sum = other.sum;
        }
        let rank = |cleared: &Option<Box<Cleared>>| {
            cleared.as_ref().map(|cleared| (cleared.last, cleared.sum.order()))
        };
        let cleared = rank(&other.cleared) > rank(&self.cleared);
        if cleared {
            self.cleared.clone_from(&other.cleared);
        }
        later | cleared
    }
}

impl Counter {
    /// Adds to the share of the writing actor. Returns the delta to replicate.
    pub fn add(&mut self, by: Amount, origin: Origin) -> Self {
        let Stamp { time, actor, seq } = origin.stamp;
        let end = self.shares.partition_point(|share| share.actor <= actor);
        let own = end.checked_sub(1).map(|at| &mut self.shares[at]);
        let own = own
            .filter(|share| share.actor == actor)
            .filter(|share| share.last > origin.unbroken_since && share.cleared.is_none());
        let share = match own {
            Some(share) => {
                share.last = seq;
                share.sum.add(by);
                share.clone()
            }
            None => {
                let mut sum = Sum::default();
                sum.add(by);
                let share = ActorSum { actor, birth: seq, born: time, last: seq, sum, cleared: None };
                self.shares.insert(end, share.clone());
                share
            }
        };
        Self { shares: SmallVec::inline([share]) }
    }

    /// Resets the counter by removing all increments seen locally. Returns the delta to replicate, or `None`
    /// if there was nothing to remove.
    pub fn clear(&mut self) -> Option<Self> {
        self.clear_if(|_| true)
    }

    /// Resets only the shares started before `at_ms` (Unix milliseconds). Used for a counter that expired at
    /// that time: shares started afterwards, by a node that had already dropped the counter, must survive.
    pub(crate) fn clear_started_before(&mut self, at_ms: u64) -> Option<Self> {
        self.clear_if(|share| share.born.millis() < at_ms)
    }

    /// Returns whether every share started after `stamp`.
    pub(crate) fn began_after(&self, stamp: Stamp) -> bool {
        self.shares.iter().all(|share| share.start() > stamp)
    }

    /// Returns a copy with only the shares that started after `epoch`, and calls `dropped` for the other active ones.
    pub(crate) fn started_after(&self, epoch: Stamp, dropped: &mut dyn FnMut(Dot)) -> Self {
        let ended = self.shares.iter().filter(|share| share.start() <= epoch && share.is_active());
        ended.for_each(|share| dropped(Dot { actor: share.actor, seq: share.last }));
        Self { shares: self.shares.iter().filter(|share| share.start() > epoch).cloned().collect() }
    }

    /// Returns a copy in which the shares that `held` lacks are reset if their start `is_dead`, or `None` if there
    /// are none.
    pub(crate) fn without(
        &self,
        held: Option<&Self>,
        reset: Reset,
        is_dead: &dyn Fn(Stamp) -> bool,
    ) -> Option<Self> {
        let held = held.map_or(&[][..], |held| &held.shares);
        let goes = |share: &ActorSum| {
            (share.is_active() || reset == Reset::Final && share.last != CLOSED)
                && held
                    .binary_search_by_key(&(share.actor, share.birth), |held| (held.actor, held.birth))
                    .is_err()
                && is_dead(share.start())
        };
        self.shares.iter().any(goes).then(|| {
            let mut kept = self.clone();
            match reset {
                Reset::Observed => _ = kept.clear_if(goes),
                Reset::Final => kept.shares.iter_mut().filter(|share| goes(share)).for_each(ActorSum::close),
            }
            kept
        })
    }

    fn clear_if(&mut self, clears: impl Fn(&ActorSum) -> bool) -> Option<Self> {
        let active = self.shares.iter_mut().filter(|share| share.is_active() && clears(share));
        let cleared: SmallVec<_, _> = active
            .map(|share| {
                share.cleared = Some(Box::new(Cleared { last: share.last, sum: share.sum }));
                share.clone()
            })
            .collect();
        (!cleared.is_empty()).then_some(Self { shares: cleared })
    }

    /// Returns the sum of all increments that no reset has removed.
    pub fn total(&self) -> Sum {
        self.shares.iter().map(ActorSum::value).sum()
    }

    /// Returns whether the counter was incremented since its last reset. The total may still be zero.
    pub fn is_active(&self) -> bool {
        self.shares.iter().any(ActorSum::is_active)
    }

    /// Returns whether the counter holds nothing, not even metadata left by a reset.
    pub fn is_empty(&self) -> bool {
        self.shares.is_empty()
    }

    /// Returns the dot of the latest known contribution to each share.
    pub fn tops(&self) -> impl Iterator<Item = Dot> {
        self.shares.iter().map(ActorSum::top)
    }

    /// Returns whether a share started with this write.
    pub(crate) fn has_share_from(&self, stamp: Stamp) -> bool {
        self.shares.iter().any(|share| share.start() == stamp)
    }

    /// Returns the index that a version of this share has, or would get.
    fn place_of(&self, share: &ActorSum) -> Result<usize, usize> {
        self.shares.binary_search_by_key(&share.first(), ActorSum::first)
    }

    fn join_share(&mut self, share: &ActorSum) -> bool {
        match self.place_of(share) {
            Ok(at) => self.shares[at].join(share),
            Err(at) => {
                self.shares.insert(at, share.clone());
                true
            }
        }
    }

    /// Lists the shares that count towards the total. Each comes with the stamp of its first increment, and the
    /// range of that actor's sequence numbers in which no reset has removed its increments.
    pub fn shares(&self) -> impl Iterator<Item = (Stamp, RangeInclusive<u64>)> {
        self.shares.iter().filter(|share| share.is_active()).map(|share| {
            let first = share.cleared.as_ref().map_or(share.birth, |cleared| cleared.last + 1);
            (Stamp { time: share.born, actor: share.actor, seq: share.birth }, first..=share.last)
        })
    }

    /// Validates a counter that came from another node.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        let in_order = |pair: &[ActorSum]| (pair[0].actor, pair[0].birth) < (pair[1].actor, pair[1].birth);
        if !self.shares.windows(2).all(in_order) {
            return Err("shares of a counter are out of order");
        }
        if !self.shares.iter().all(ActorSum::is_well_formed) {
            return Err("a share of a counter is inconsistent");
        }
        Ok(())
    }

    /// Returns the total if the counter was incremented since its last reset.
    pub(crate) fn active_total(&self) -> Option<Sum> {
        self.is_active().then(|| self.total())
    }

    /// Returns the approximate heap usage in bytes.
    pub fn heap_bytes(&self) -> usize {
        let cleared = self.shares.iter().filter(|share| share.cleared.is_some()).count();
        let spilled = if self.shares.len() > 1 { self.shares.len() } else { 0 };
        spilled * size_of::<ActorSum>() + cleared * size_of::<Cleared>()
    }

    /// Returns a fingerprint that is equal for equal counters. `seed` distinguishes counters stored in
    /// different places.
    pub fn fingerprint(&self, seed: u64) -> u64 {
        self.shares.iter().fold(seed, |hash, share| {
            let cleared = share.cleared.as_ref().map_or(0, |cleared| cleared.last);
            share_fingerprint([share.actor.get(), share.birth, share.last, cleared], hash)
        })
    }
}

/// Hashes a share's actor and the sequence numbers of its first increment, its latest one and its reset.
#[inline]
fn share_fingerprint(words: [u64; 4], seed: u64) -> u64 {
    xxh3_64_with_seed(words.map(u64::to_le_bytes).as_flattened(), seed)
}

impl<'de> Deserialize<'de> for Counter {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Listed(shares) = Listed::<ActorSum>::deserialize(deserializer)?;
        let counter = Self { shares };
        counter.check().map_err(D::Error::custom)?;
        Ok(counter)
    }
}

impl Lattice for Counter {
    fn join(&mut self, other: &Self) -> bool {
        let mut changed = false;
        for share in &other.shares {
            changed |= self.join_share(share);
        }
        changed
    }

    fn equivalent(&self, other: &Self) -> bool {
        self == other
    }
}

/// Returns `base + sum` as decimal text. Integer sums saturate at the limits of `i64`. A non-numeric `base`,
/// which only a misbehaving node would increment, is returned unchanged.
pub(crate) fn counted(base: &[u8], sum: Sum) -> Bytes {
    let text = std::str::from_utf8(base).unwrap_or_default();
    match (text.parse::<i64>(), text.parse::<f64>()) {
        (Ok(base), _) if sum.float == 0.0 => {
            let total = sum.integer.saturating_add(i128::from(base));
            let total = total.clamp(i128::from(i64::MIN), i128::from(i64::MAX));
            Bytes::from(total.to_string())
        }
        // Add as integers, because a float cannot represent every 64-bit integer.
        (Ok(base), _) if sum.float.fract() == 0.0 && sum.float.abs() < i64::MAX as f64 => {
            Bytes::from(sum.integer.saturating_add(i128::from(base) + sum.float as i128).to_string())
        }
        (_, Ok(base)) => Bytes::from(decimal(base, sum.to_f64())),
        _ => Bytes::copy_from_slice(base),
    }
}

/// Formats the sum of two floats without rounding noise, so that 0.1 + 0.2 is 0.3. The sum is rounded to 15
/// digits of the larger operand if the result stays within the error of the addition. Never uses an exponent.
fn decimal(a: f64, b: f64) -> String {
    /// Number of decimal digits that an `f64` always preserves.
    const DIGITS: i32 = 15;
    /// Maximum number of digits after the decimal point.
    const PLACES: usize = 17;
    let sum = a + b;
    let greater = a.abs().max(b.abs());
    if !sum.is_finite() {
        return sum.to_string();
    }
    let whole_digits = if greater < 1.0 { 0 } else { greater.log10().floor() as i32 + 1 };
    let places = usize::try_from(DIGITS - whole_digits).unwrap_or(0);
    let rounded = format!("{sum:.places$}");
    let meant =
        rounded.parse::<f64>().is_ok_and(|rounded| (rounded - sum).abs() <= 2.0 * f64::EPSILON * greater);
    let shortest = sum.to_string();
    let places = shortest.split_once('.').map_or(0, |(_, places)| places.len());
    let text = if meant {
        rounded
    } else if places <= PLACES {
        shortest
    } else {
        format!("{sum:.PLACES$}")
    };
    let text = if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { &text };
    // Format negative zero as "0".
    text.strip_prefix('-').filter(|text| *text == "0").unwrap_or(text).to_owned()
}

#[cfg(test)]
mod tests;
