//! Conversions between points and scores.
//!
//! Each axis is divided into 2^26 steps, and a score interleaves the bits of a point's column and row. The points
//! of a cell of any coarser grid therefore have consecutive scores. As in Redis, a point exactly on the eastern or
//! northern limit falls into an extra column or row, and its score has more than 52 bits.

use std::ops::Range;

use super::point::{LATITUDE_MAX, LONGITUDE_MAX, Point};

/// The number of bits that a score has for each axis.
pub(super) const AXIS_BITS: u32 = 26;
const STEPS: f64 = (1_u32 << AXIS_BITS) as f64;

pub(super) fn score_of(point: Point) -> f64 {
    interleave(step_of(point.longitude, LONGITUDE_MAX), step_of(point.latitude, LATITUDE_MAX)) as f64
}

/// Returns the centre of the smallest cell with this score. Any score gives a valid point.
pub(super) fn point_of(score: f64) -> Point {
    let centre = |step: u32, max: f64| {
        let edge = |step: f64| -max + step / STEPS * (2.0 * max);
        ((edge(f64::from(step)) + edge(f64::from(step) + 1.0)) / 2.0).clamp(-max, max)
    };
    let bits = score as u64;
    Point {
        longitude: centre(even_bits(bits >> 1), LONGITUDE_MAX),
        latitude: centre(even_bits(bits), LATITUDE_MAX),
    }
}

/// Returns the scores within a cell of the grid that has `level` bits for each axis.
pub(super) fn scores_in(column: u32, row: u32, level: u32) -> Range<u64> {
    let cell = interleave(column, row);
    let shift = 2 * (AXIS_BITS - level);
    cell << shift..(cell + 1) << shift
}

/// Returns the standard geohash text, whose latitudes reach the poles. As in Redis, it has ten significant
/// characters and a final zero.
pub(super) fn text_of(point: Point) -> [u8; 11] {
    const ALPHABET: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
    let bits = interleave(step_of(point.longitude, LONGITUDE_MAX), step_of(point.latitude, 90.0));
    std::array::from_fn(|at| if at < 10 { ALPHABET[(bits >> (47 - 5 * at)) as usize % 32] } else { b'0' })
}

/// Returns the step that contains `degrees`, on an axis from `-max` to `max`.
fn step_of(degrees: f64, max: f64) -> u32 {
    ((degrees + max) / (2.0 * max) * STEPS) as u32
}

/// Masks that keep alternate groups of 1, 2, 4, 8, 16 and 32 bits.
const GROUPS: [u64; 6] = [
    0x5555_5555_5555_5555,
    0x3333_3333_3333_3333,
    0x0f0f_0f0f_0f0f_0f0f,
    0x00ff_00ff_00ff_00ff,
    0x0000_ffff_0000_ffff,
    0x0000_0000_ffff_ffff,
];

/// Puts the column into the odd bits and the row into the even bits.
fn interleave(column: u32, row: u32) -> u64 {
    let spread = |bits: u32| {
        (0..5).rev().fold(u64::from(bits), |bits, at: usize| (bits | (bits << (1 << at))) & GROUPS[at])
    };
    (spread(column) << 1) | spread(row)
}

fn even_bits(bits: u64) -> u32 {
    (0..5).fold(bits & GROUPS[0], |bits, at: usize| (bits | (bits >> (1 << at))) & GROUPS[at + 1]) as u32
}
