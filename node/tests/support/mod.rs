//! The code that all test programs and the benchmarks share. Each of them includes this module by its path.

#![allow(dead_code, reason = "each program uses a part")]
#![allow(clippy::disallowed_methods, reason = "real time, real processes: nothing is simulated here")]

#[cfg(not(unix))]
compile_error!("the integration tests and benchmarks need a Unix system: on Windows, run them in WSL");

pub(crate) mod embedded;
pub(crate) mod http;
pub(crate) mod node;
pub(crate) mod postgres;
pub(crate) mod process;
pub(crate) mod random;
pub(crate) mod reply;
pub(crate) mod resp;
pub(crate) mod server;

use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The default time limit for any wait. It only ends a test that hangs, so a busy machine must not reach it.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// Returns the factor by which `RUMOUR_TEST_EFFORT` lengthens a test.
pub(crate) fn effort() -> u32 {
    std::env::var("RUMOUR_TEST_EFFORT").map_or(1, |effort| effort.parse().expect("the effort is a number"))
}

/// Returns the first case, or all of them if `RUMOUR_TEST_EFFORT` asks for the long form of a test.
pub(crate) fn first_or_all<T, const N: usize>(cases: [T; N]) -> impl Iterator<Item = T> {
    cases.into_iter().take(if effort() > 1 { N } else { 1 })
}

/// Polls `ask` until it succeeds. Panics with the last error after `within`.
#[track_caller]
pub(crate) fn wait_for<T>(what: &str, within: Duration, mut ask: impl FnMut() -> Result<T, String>) -> T {
    let began = Instant::now();
    loop {
        // The limit applies to the polled state, so a poll that started in time still counts.
        let late = began.elapsed() > within;
        let asked = Instant::now();
        match ask() {
            Ok(answer) => return answer,
            Err(why) if late => panic!("not within {within:?}: {what}; last: {why}"),
            Err(_) => std::thread::sleep(poll_pause(began.elapsed(), asked.elapsed())),
        }
    }
}

const POLL_PAUSE_MIN: Duration = Duration::from_millis(10);
const POLL_PAUSE_MAX: Duration = Duration::from_millis(50);
const COSTLY_POLL_PAUSE_MAX: Duration = Duration::from_millis(250);

/// Long waits poll less often, above all if a poll is costly because it starts a process or reads all keys.
fn poll_pause(waited: Duration, poll_took: Duration) -> Duration {
    let for_cost = (3 * poll_took).min(waited / 8).min(COSTLY_POLL_PAUSE_MAX);
    waited.clamp(POLL_PAUSE_MIN, POLL_PAUSE_MAX).max(for_cost)
}

/// Polls `ask` until its answer satisfies `holds`, and returns that answer. Panics after [`PATIENCE`].
#[track_caller]
pub(crate) fn wait_value<T: Debug>(what: &str, mut ask: impl FnMut() -> T, holds: impl Fn(&T) -> bool) -> T {
    wait_for(what, PATIENCE, || match ask() {
        answer if holds(&answer) => Ok(answer),
        answer => Err(format!("{answer:?}")),
    })
}

/// Asserts that `text` contains each of the parts.
#[track_caller]
pub(crate) fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in {text:?}");
    }
}

/// Polls until `holds` returns true. Panics after [`PATIENCE`].
#[track_caller]
pub(crate) fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    wait_for(what, PATIENCE, || if holds() { Ok(()) } else { Err("false".to_owned()) });
}

/// Sets the flag that stops the threads of a test when it ends, even after a failed assertion.
pub(crate) struct StopGuard<'a>(pub(crate) &'a AtomicBool);

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
