//! Work that comes round by the clock: letting expiries take effect, and letting go of what others own.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::Runtime;
use crate::store::{ExpiryCursor, Shares};
use crate::worker;

/// Time between two steps of active expiry.
const EXPIRY_TICK: Duration = Duration::from_millis(100);
/// Time between two looks for what others own.
const FOREIGN_COPIES_TICK: Duration = Duration::from_millis(500);
/// Time between two looks at what namespaces take.
const SHARES_TICK: Duration = Duration::from_secs(1);
/// Records looked at in one step: a million in some five seconds.
const LOOKS_PER_TICK: usize = 20_000;
/// Records looked at under one lock and without letting other tasks run: some 50 microseconds when all of them expire.
const LOOKS_AT_ONCE: usize = 100;
/// Records looked at before a pause, so that a mass expiry keeps no core busy for long: a millisecond or so.
const LOOKS_TO_PAUSE: usize = 2_000;
/// Ten of these fit into a tick, with time left.
const PAUSE: Duration = Duration::from_millis(5);

impl Runtime {
    /// Sends owners what is here of theirs, and lets go of what they have; forgets who does not load any more, and subscribes to their changes.
    pub(super) async fn foreign_loop(self: Arc<Self>) {
        self.start_decided().await;
        let mut tick = interval(FOREIGN_COPIES_TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.engine.tidy_loads(tick.tick().await);
            self.tend_subscriptions();
            while self.engine.clear_foreign() {
                worker::give_way().await;
            }
        }
    }

    /// Keeps namespaces within the memory that each may take. It looks once a second at most. Weighing takes a hundredth of one core at most, or a tenth while a limit is exceeded.
    pub(super) async fn shares_loop(self: Arc<Self>) {
        let mut pause = SHARES_TICK;
        loop {
            sleep(pause).await;
            pause = SHARES_TICK;
            if !self.engine.namespaces.now().have_limits() {
                continue;
            }
            let limit = |key: &[u8]| self.engine.namespaces.now().limit(key);
            let (mut shares, mut weighing) = (Shares::default(), Duration::ZERO);
            for trims in [false, true] {
                let mut from = Some(0).filter(|_| !trims || shares.choose());
                while let Some(slot) = from {
                    let (began, now_ms) = (Instant::now(), self.engine.clock.now_ms());
                    let store = &self.engine.store;
                    from = match trims {
                        false => store.weigh(slot, &mut shares, now_ms, limit),
                        true => store.trim(slot, &mut shares, now_ms, limit),
                    };
                    if !trims {
                        weighing += began.elapsed();
                    }
                    worker::give_way().await;
                }
            }
            while self.engine.store.trim_versions(&shares) {
                worker::give_way().await;
            }
            // Under steady writes a longer pause would leave more to do each time.
            pause = pause.max(weighing * if shares.were_exceeded() { 10 } else { 100 });
        }
    }

    /// Expiries take effect when their key is read; this finds those that nobody reads.
    pub(super) async fn expiry_loop(self: Arc<Self>) {
        let mut tick = interval(EXPIRY_TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut cursor = ExpiryCursor::default();
        loop {
            tick.tick().await;
            let (mut looked, mut pause_at) = (0, LOOKS_TO_PAUSE);
            while looked < LOOKS_PER_TICK {
                let now_ms = self.engine.clock.due_ms();
                let agreed_ms = self.engine.watermarks.lock().agreed().millis();
                let looked_now = self.engine.store.expire_some(&mut cursor, LOOKS_AT_ONCE, now_ms, agreed_ms);
                if cursor.is_at_start() {
                    break;
                }
                if looked_now > 0 {
                    worker::give_way().await;
                }
                looked += looked_now;
                if looked >= pause_at {
                    pause_at += LOOKS_TO_PAUSE;
                    sleep(PAUSE).await;
                }
            }
        }
    }
}
