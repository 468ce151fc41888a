//! An allowance of bytes that writes may allocate before writers must wait.
//!
//! The memory limit counts live bytes, but a new value may not fit into the gaps that evicted values leave. Whoever
//! watches the memory of the process therefore grants only as many bytes as the process may still grow. Freed bytes
//! are not credited. Without a grant, as in an embedded node, nobody waits.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use tokio::sync::Notify;

const UNLIMITED: i64 = i64::MAX;

pub(crate) struct Growth {
    /// Negative once writes that could not wait have exceeded the grant.
    bytes_left: AtomicI64,
    /// Half of the latest grant.
    bytes_low: AtomicI64,
    ran_low: Notify,
    granted: Notify,
}

impl Default for Growth {
    fn default() -> Self {
        Self {
            bytes_left: AtomicI64::new(UNLIMITED),
            bytes_low: Default::default(),
            ran_low: Default::default(),
            granted: Default::default(),
        }
    }
}

impl Growth {
    /// Replaces the allowance. `None` removes it.
    pub(crate) fn grant(&self, bytes: Option<u64>) {
        let bytes = bytes.and_then(|bytes| i64::try_from(bytes).ok()).unwrap_or(UNLIMITED);
        self.bytes_low.store(bytes / 2, Relaxed);
        self.bytes_left.store(bytes, Relaxed);
        if bytes > 0 {
            self.granted.notify_waiters();
        }
    }

    #[inline]
    pub(crate) fn spend(&self, bytes: usize) {
        if self.bytes_left.load(Relaxed) == UNLIMITED {
            return;
        }
        let before = self.bytes_left.fetch_sub(bytes as i64, Relaxed);
        let low = self.bytes_low.load(Relaxed);
        if before > low && before - bytes as i64 <= low {
            self.ran_low.notify_one();
        }
    }

    #[inline]
    pub(crate) fn is_spent(&self) -> bool {
        self.bytes_left.load(Relaxed) <= 0
    }

    /// Waits until half of a grant has been spent.
    pub(crate) async fn runs_low(&self) {
        self.ran_low.notified().await;
    }

    /// Waits until some of the allowance is left.
    pub(crate) async fn renewed(&self) {
        loop {
            let granted = self.granted.notified();
            if !self.is_spent() {
                return;
            }
            granted.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;
    use rumour_crdt::Hlc;
    use tokio::time::Instant;

    use crate::engine::testing::engine_within;

    #[tokio::test(start_paused = true)]
    async fn writers_wait_for_a_grant_although_eviction_keeps_the_store_level() {
        let replica = engine_within(1, 1_000_000, 500_000);
        let engine = replica.engine();
        let write = |keys: std::ops::Range<u32>| {
            keys.for_each(|key| engine.set_plain(key.to_le_bytes(), [0; 10_000]));
        };
        write(0..100);
        assert!(engine.write_backlog().is_none(), "nothing limits an embedded node");
        engine.allow_growth(Some(100_000));
        write(100..104);
        assert!(engine.growth_runs_low().now_or_never().is_none());
        write(104..106);
        assert!(engine.growth_runs_low().now_or_never().is_some() && engine.write_backlog().is_none());
        write(106..111);
        let mut waiting = engine.write_backlog().expect("the allowance is spent");
        engine.allow_growth(Some(0));
        assert!((&mut waiting).now_or_never().is_none());
        engine.allow_growth(Some(100_000));
        assert!(waiting.now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn waits_are_bounded_and_include_the_time_that_a_peers_write_has_queued() {
        let replica = engine_within(1, 1_000_000, 500_000);
        let (engine, began) = (replica.engine(), Instant::now());
        engine.allow_growth(Some(0));
        engine.write_backlog().expect("the allowance is spent").await;
        assert_eq!(began.elapsed(), Duration::from_secs(1));
        for (offset_ms, waited_ms) in [(60_000, 500), (-300, 200), (-10_000, 0)] {
            let (began, written_ms) =
                (Instant::now(), replica.clock.now_ms().saturating_add_signed(offset_ms));
            replica.await_growth_for(|| Hlc::from_parts(written_ms, 0)).await;
            assert_eq!(began.elapsed(), Duration::from_millis(waited_ms));
        }
    }
}
