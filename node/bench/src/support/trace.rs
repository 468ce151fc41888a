//! Sequences of requested keys, for measuring hit ratios.

use anyhow::Result;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand_distr::{Distribution, Zipf};

const SCAN_LENGTH: u64 = 10_000;
/// Requests from the start of one scan to the start of the next.
pub(crate) const SCAN_PERIOD: u64 = 30_000;
/// Requests between two shifts.
const SHIFT_PERIOD: u64 = 100_000;
/// Each shift replaces `1 / SHIFT_GROUPS` of the keys.
const SHIFT_GROUPS: u64 = 4;
const REQUESTS_PER_NEW_KEY: u64 = 8;

#[derive(Clone, Copy)]
pub(crate) enum Pattern {
    /// The popularity of each key is constant.
    Zipf,
    /// A third of the requests are scans over keys that are never requested again.
    Scan,
    /// New keys regularly take over the popularity of a quarter of the keys.
    Shifting,
    /// Each key is read about eight times, mostly soon after it appears.
    Recent,
}

impl Pattern {
    /// Returns an endless trace over `keys` keys, whose popularity has the Zipf exponent `skew`. Key 1 starts
    /// as the most popular.
    pub(crate) fn trace(self, keys: u64, skew: f64, seed: u64) -> Result<impl Iterator<Item = u64>> {
        let (zipf, mut rng) = (Zipf::new(keys as f64, skew)?, SmallRng::seed_from_u64(seed));
        let mut scanned = keys;
        Ok((0..u64::MAX).map(move |request| match self {
            Self::Scan if request % SCAN_PERIOD >= SCAN_PERIOD - SCAN_LENGTH => {
                scanned += 1;
                scanned
            }
            Self::Zipf | Self::Scan => zipf.sample(&mut rng) as u64,
            Self::Recent => keys + request / REQUESTS_PER_NEW_KEY - zipf.sample(&mut rng) as u64,
            Self::Shifting => {
                let rank = zipf.sample(&mut rng) as u64;
                rank + keys * ((request / SHIFT_PERIOD + rank % SHIFT_GROUPS) / SHIFT_GROUPS)
            }
        }))
    }
}
