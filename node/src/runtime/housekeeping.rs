//! Periodic work: expiring keys, freeing garbage and dropping foreign copies.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::Runtime;
use crate::base::worker;
use crate::replica::Replica;
use crate::replica::store::ExpiryCursor;

/// Time between two steps of active expiry.
const EXPIRY_TICK: Duration = Duration::from_millis(100);
/// Time between two checks for foreign copies.
const FOREIGN_COPIES_TICK: Duration = Duration::from_millis(500);
/// Records examined under one lock without yielding. This takes about 50 microseconds when all of them
/// expire.
const RECORDS_PER_LOCK: usize = 100;
/// Records examined between pauses. Reading a record costs far less than expiring it, so a search for a few due keys
/// mostly pauses, and a mass expiry mostly works.
const RECORDS_PER_PAUSE: usize = 4_000;
const PAUSE: Duration = Duration::from_millis(1);
/// A node at the edge of its memory logs no more often than this.
const REFUSALS_TICK: Duration = Duration::from_secs(5);

impl Runtime {
    /// Sends foreign copies to their owners and drops the copies that the owners have. Also drops abandoned
    /// loads and maintains the subscriptions to peers' changes.
    pub(super) async fn foreign_copies_loop(self: Arc<Self>) {
        self.snapshots.start_decided().await;
        let mut tick = interval(FOREIGN_COPIES_TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let now = tick.tick().await;
            self.replica.loading.expire(now, self.replica.clock.now_ms());
            self.services.tracking.maintain_subscriptions();
            while self.replica.foreign_copies().clear_foreign() {
                worker::yield_between_steps().await;
            }
        }
    }

    /// Logs when this node begins and ceases to refuse ordinary commands.
    pub(super) async fn refusals_loop(self: Arc<Self>) {
        let mut was_refusing = false;
        loop {
            sleep(REFUSALS_TICK).await;
            let refusal = self.engine().refusal();
            match (&refusal, was_refusing) {
                (Some(error), false) => tracing::warn!(%error, "this node refuses ordinary commands"),
                (None, true) => tracing::info!("this node no longer refuses ordinary commands"),
                _ => {}
            }
            was_refusing = refusal.is_some();
        }
    }

    /// Frees flushed tables and large collections.
    pub(super) async fn garbage_loop(self: Arc<Self>) {
        self.replica.store.garbage().run().await;
    }

    /// Expires keys that are not being read. Other keys expire when they are read.
    pub(super) async fn expiry_loop(self: Arc<Self>) {
        expire_keys(&self.replica).await;
    }
}

async fn expire_keys(replica: &Replica) {
    let mut tick = interval(EXPIRY_TICK);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut cursor = ExpiryCursor::default();
    let mut signalled_ms = None;
    loop {
        tick.tick().await;
        replica.signal_expiries_on_disk(&mut signalled_ms).await;
        let mut looked = 0;
        let mut yield_at = RECORDS_PER_LOCK;
        let mut pause_at = RECORDS_PER_PAUSE;
        let began = Instant::now();
        // With a backlog, the next tick is due at once.
        while began.elapsed() < EXPIRY_TICK {
            let now_ms = replica.clock.due_ms();
            let agreed_ms =
                replica.remover().removable_until().millis().min(signalled_ms.unwrap_or(u64::MAX));
            looked += replica.store.expire_some(&mut cursor, RECORDS_PER_LOCK, now_ms, agreed_ms);
            if cursor.is_at_start() {
                break;
            }
            if looked >= yield_at {
                yield_at = looked + RECORDS_PER_LOCK;
                worker::yield_between_steps().await;
            }
            if looked >= pause_at {
                pause_at += RECORDS_PER_PAUSE;
                sleep(PAUSE).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use rumour_crdt::Entry;
    use tokio::time::timeout;

    use super::*;
    use crate::engine::testing::engine_at;

    #[tokio::test(start_paused = true)]
    async fn mass_expiry_pauses_but_does_not_wait_for_the_next_tick() {
        const KEYS: usize = 50_000;

        let replica = engine_at(1, 1_000_000);
        replica.clock.settle();
        for number in 0..KEYS {
            let entry = Entry::value("v".into(), Some(2_000), replica.clock.mint(None), None);
            replica.store.modify(number.to_string().as_bytes(), 1_000, |state, _| *state = Some(entry));
        }
        let mut expiry = pin!(expire_keys(&replica));
        assert!(timeout(PAUSE * 3, &mut expiry).await.is_err());
        assert!((1..KEYS).contains(&replica.store.len()));
        assert!(timeout(EXPIRY_TICK / 2, &mut expiry).await.is_err());
        assert_eq!(replica.store.len(), 0);
    }
}
