//! Work on several threads, whose panics become errors.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use anyhow::{Context, Result};

/// Turns a panic into an error. The shared launcher panics if a server does not start.
pub(crate) fn caught<T>(work: impl FnOnce() -> Result<T>) -> Result<T> {
    catch_unwind(AssertUnwindSafe(work)).ok().context("it panicked")?
}

/// Runs `work` on one thread for each item.
pub(crate) fn in_threads<I: Send, T: Send>(
    items: impl IntoIterator<Item = I>,
    work: impl Fn(I) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    thread::scope(|scope| {
        let threads = Vec::from_iter(items.into_iter().map(|item| scope.spawn(|| work(item))));
        threads.into_iter().map(|thread| thread.join().ok().context("a thread panicked")?).collect()
    })
}

/// Runs `background` on another thread, with a flag that is set when `foreground` has ended.
pub(crate) fn alongside<B: Send, F>(
    background: impl FnOnce(&AtomicBool) -> Result<B> + Send,
    foreground: impl FnOnce() -> Result<F>,
) -> Result<(B, F)> {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let thread = scope.spawn(|| background(&is_over));
        let outcome = caught(foreground);
        is_over.store(true, Relaxed);
        Ok((thread.join().ok().context("a thread panicked")??, outcome?))
    })
}
