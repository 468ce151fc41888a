//! Seeds and effort for randomized tests: few runs on every change, many before a release.

use std::hash::{BuildHasher, RandomState};

/// Returns `few` seeds, times `RUMOUR_TEST_EFFORT`. They are the same in every run, unless `RUMOUR_TEST_SEED` is
/// `random` or names the first one. Each seed is printed, and the last one printed before a failure reproduces it.
pub(crate) fn seeds(few: u64) -> impl Iterator<Item = u64> {
    let first = match std::env::var("RUMOUR_TEST_SEED").as_deref() {
        Ok("random") => RandomState::new().hash_one(0) % 1_000_000_000,
        _ => setting("RUMOUR_TEST_SEED").unwrap_or(1),
    };
    (first..first + few * effort()).inspect(|seed| println!("to repeat it: RUMOUR_TEST_SEED={seed}"))
}

/// Returns the multiplier for the number of test runs; 1 by default.
pub(crate) fn effort() -> u64 {
    setting("RUMOUR_TEST_EFFORT").unwrap_or(1)
}

/// Returns the first case, or all of them if `RUMOUR_TEST_EFFORT` asks for the long form of a test.
pub(crate) fn first_or_all<T, const N: usize>(cases: [T; N]) -> impl Iterator<Item = T> {
    cases.into_iter().take(if effort() > 1 { N } else { 1 })
}

fn setting(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} must be a number, not {text:?}")))
}
