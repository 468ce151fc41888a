//! Turns an interruption into an error, so that the servers are dropped and thereby killed.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tokio::signal::unix::{SignalKind, signal};

static IS_RAISED: AtomicBool = AtomicBool::new(false);

/// Makes [`check`] fail after SIGINT or SIGTERM. Exiting immediately would leave the servers running.
pub(crate) fn catch_signals() -> Result<()> {
    catch(SignalKind::interrupt())?;
    catch(SignalKind::terminate())
}

fn catch(kind: SignalKind) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let mut signals = runtime.block_on(async { signal(kind) })?;
    std::thread::spawn(move || {
        runtime.block_on(signals.recv());
        IS_RAISED.store(true, Relaxed);
    });
    Ok(())
}

pub(crate) fn check() -> Result<()> {
    ensure!(!IS_RAISED.load(Relaxed), "interrupted");
    Ok(())
}

/// Sleeps for `time`. Fails early if the benchmark is interrupted.
pub(crate) fn sleep(time: Duration) -> Result<()> {
    let started = Instant::now();
    while let Some(left) = time.checked_sub(started.elapsed()) {
        check()?;
        std::thread::sleep(left.min(Duration::from_millis(100)));
    }
    Ok(())
}

/// Asks `holds` after each `pause`, until it returns true or fails. Returns the elapsed time.
pub(crate) fn poll(
    limit: Duration,
    pause: Duration,
    mut holds: impl FnMut() -> Result<bool>,
) -> Result<Duration> {
    let started = Instant::now();
    while !holds()? {
        ensure!(started.elapsed() < limit, "not within {limit:?}");
        sleep(pause)?;
    }
    Ok(started.elapsed())
}
