//! The improved estimator of Otmar Ertl (New cardinality estimation algorithms for HyperLogLog sketches,
//! 2017), which needs no bias tables. The function names follow the paper.
//!
//! Only correctly rounded operations are used, so every platform computes the same estimate.

use std::f64::consts::LOG2_E;

use super::{REGISTERS, RUN_BITS};

/// The number of values that a register can hold.
pub(super) const VALUES: usize = 64;

/// Estimates the number of distinct elements from the number of registers that hold each value.
pub(super) fn cardinality(histogram: &[u32; VALUES]) -> u64 {
    let registers = REGISTERS as f64;
    let longest = RUN_BITS as usize;
    let share = |value: usize| f64::from(histogram[value]) / registers;
    let saturated = registers * tau(1.0 - share(longest + 1));
    let sum =
        histogram[1..=longest].iter().rev().fold(saturated, |sum, count| (sum + f64::from(*count)) / 2.0);
    let sum = sum + registers * sigma(share(0));
    (LOG2_E / 2.0 * registers * registers / sum).round() as u64
}

/// Returns the correction for the `share` of registers that are zero.
fn sigma(share: f64) -> f64 {
    if share == 1.0 {
        return f64::INFINITY;
    }
    let mut sum = share;
    let mut power = share;
    let mut weight = 1.0;
    loop {
        power *= power;
        let next = sum + power * weight;
        if next == sum {
            return sum;
        }
        sum = next;
        weight *= 2.0;
    }
}

/// Returns the correction for saturated registers, given the `share` of all others.
fn tau(share: f64) -> f64 {
    if share == 0.0 || share == 1.0 {
        return 0.0;
    }
    let mut sum = 1.0 - share;
    let mut root = share;
    let mut weight = 0.5;
    loop {
        root = root.sqrt();
        let next = sum - (1.0 - root) * (1.0 - root) * weight;
        if next == sum {
            return sum / 3.0;
        }
        sum = next;
        weight /= 2.0;
    }
}
