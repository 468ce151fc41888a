//! An invertible Bloom lookup table over the fingerprints of a collection's elements.
//!
//! Each fingerprint is added to four cells. Elements that two replicas share cancel out, and a cell with one
//! remaining fingerprint reveals it (Eppstein, Goodrich, Uyeda, Varghese: What's the Difference?, 2011).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::Contents;
use crate::merkle::mix;

const SHARES: usize = 4;
/// This many cells take 2 kB. They reveal about 70 fingerprints, and estimate any higher number within about 12 %.
pub(super) const CELLS_MIN: usize = 128;
/// This many cells take 9 MB, which fits into a message.
pub(super) const CELLS_MAX: usize = 1 << 19;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Cells(Vec<Cell>);

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Cell {
    /// The exclusive or of the fingerprints.
    fingerprints: u64,
    /// The exclusive or of their hashes, which shows whether there is only one.
    checks: u32,
    /// Each fingerprint adds 1 or -1, so the square estimates their number.
    balance: i16,
}

/// Returns the number of cells for about this many differing fingerprints. An exact number would need 1.3 each.
pub(super) fn cells_for(differing: usize) -> usize {
    CELLS_MIN + differing.min(CELLS_MAX) * 17 / 10
}

impl Cells {
    pub(super) fn of(contents: &Contents, count: usize) -> Self {
        let mut cells = Self(vec![Cell::default(); count]);
        contents.summarize(|element| _ = cells.add(element.fingerprint, 1));
        cells
    }

    pub(super) fn is_valid(&self) -> bool {
        (CELLS_MIN..=CELLS_MAX).contains(&self.0.len())
    }

    /// Returns the fingerprints that only one side has, or an estimate of their number if there are too many.
    pub(super) fn differing(mut self, contents: &Contents) -> Result<BTreeSet<u64>, usize> {
        contents.summarize(|element| _ = self.add(element.fingerprint, -1));
        let squares = self.0.iter().map(|cell| usize::from(cell.balance.unsigned_abs()).pow(2));
        let estimate = squares.fold(0, usize::saturating_add) / SHARES;

        let mut found = BTreeSet::new();
        let mut to_try = Vec::from_iter(0..self.0.len());
        // Invalid cells could otherwise yield fingerprints for ever.
        while let Some(index) = to_try.pop().filter(|_| found.len() < self.0.len()) {
            let Cell { fingerprints, checks, .. } = self.0[index];
            if fingerprints != 0 && checks == mix(fingerprints) as u32 && found.insert(fingerprints) {
                to_try.extend(self.add(fingerprints, 0));
            }
        }
        if self.0.iter().all(|cell| cell.fingerprints == 0) { Ok(found) } else { Err(estimate) }
    }

    /// Adds a fingerprint, or cancels it if it is present. Returns its cells, which differ for each size of the table.
    fn add(&mut self, fingerprint: u64, weight: i16) -> [usize; SHARES] {
        let count = self.0.len();
        let width = count / SHARES;
        let check = mix(fingerprint);
        std::array::from_fn(|share| {
            let hash = mix(check ^ (count * SHARES + share) as u64);
            let index = share * width + (((hash >> 32) * width as u64) >> 32) as usize;
            let cell = &mut self.0[index];
            cell.fingerprints ^= fingerprint;
            cell.checks ^= check as u32;
            cell.balance = cell.balance.wrapping_add(if hash & 1 == 0 { weight } else { -weight });
            index
        })
    }
}
