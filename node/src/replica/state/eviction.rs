//! Connects the store's evictions to the rest of the replica, and makes peers' writes wait for room.

use std::sync::Arc;
use std::time::Duration;

use rumour_crdt::Hlc;
use tokio::time::timeout;

use super::{ChangeCause, Replica};
use crate::replica::source::journal;
use crate::replica::store::Hooks;

/// A peer's write waits for compaction only until it is this old, so that quorums do not time out.
const GROWTH_WAIT_MS: u64 = 500;

impl Replica {
    /// Installs this engine's callbacks in the store.
    pub(crate) fn install_store_callbacks(self: &Arc<Self>) {
        let [in_transit, clock, evicted, ended] = [(); 4].map(|()| Arc::downgrade(self));
        let [limits, rules] = [(); 2].map(|()| Arc::clone(&self.namespaces));
        self.store.set_hooks(Hooks {
            is_in_transit: Box::new(move |key, newest| {
                in_transit
                    .upgrade()
                    .is_some_and(|replica| replica.foreign_copies().is_in_transit(key, newest))
            }),
            has_share: Box::new(move |key| limits.now().has_had_limit(key)),
            // In the journal, an expiry marks one particular write as done.
            is_automatic_expiry: Box::new(move |key, expiry| {
                journal::subject_of(key).is_some() || rules.now().key_rules(key).is_sliding(expiry)
            }),
            clock: Box::new(move || clock.upgrade().map_or(Hlc::ZERO, |replica| replica.clock.latest())),
            evicted: Box::new(move |key| {
                if let Some(replica) = evicted.upgrade() {
                    replica.on_change(key, ChangeCause::Evicted);
                }
            }),
        });
        self.store.namespace_limits().set_shares(&self.namespaces);
        self.store.set_value_ended_hook(move |key, cause, before| {
            if let Some(replica) = ended.upgrade() {
                replica.on_change(key, ChangeCause::Ended { cause, before });
            }
        });
    }

    /// Waits while the store may not grow, before a peer's writes are merged. `written` returns their time.
    pub(crate) async fn await_growth_for(&self, written: impl FnOnce() -> Hlc) {
        let growth = self.store.growth();
        if growth.is_spent() {
            let age_ms = self.clock.now_ms().saturating_sub(written().millis());
            // Even a timeout of zero lasts until the timer's next tick.
            if age_ms < GROWTH_WAIT_MS {
                let _ = timeout(Duration::from_millis(GROWTH_WAIT_MS - age_ms), growth.renewed()).await;
            }
        }
    }

    /// Like [`await_growth_for`](Self::await_growth_for), for writes whose sender awaits the reply before it sends more.
    pub(crate) async fn await_growth(&self) {
        self.await_growth_for(|| Hlc::MAX).await;
    }
}
