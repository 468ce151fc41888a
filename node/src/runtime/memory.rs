//! Keeps a node within its container or machine, also when that is resized.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::Runtime;
use crate::base::env::AvailableMemory;
use crate::base::memory_plan::{MemoryPlan, MemorySettings};
use crate::base::worker;
use crate::replica::report::status::warnings::memory_warning;

const TICK: Duration = Duration::from_secs(1);
/// A limit falls in steps of this size, so that no client's write has to evict the whole difference.
const STEP_BYTES: u64 = 256 * 1024;

impl Runtime {
    /// Follows the available memory, applies changed limits of namespaces, and evicts the excess that writes have left.
    pub(super) async fn memory_loop(self: Arc<Self>, settings: MemorySettings, available: AvailableMemory) {
        let replica = &self.replica;
        let mut plan = replica.memory_plan();
        warn_about(&plan, replica.is_lite());
        loop {
            replica.fanout.limit_bytes(plan.queues);
            sleep(TICK).await;
            // Reading the cgroup fails while the process has no file descriptor to spare, so a failure keeps the plan.
            // A node that started without knowing its memory ignores later readings: its store cannot gain a limit.
            let now = available().filter(|_| plan.available.is_some());
            if now.is_some() && now != plan.available {
                plan = settings.plan(now);
                tracing::info!(bytes = now, max_memory = plan.entries, "the available memory has changed");
                warn_about(&plan, replica.is_lite());
                self.adopt(plan).await;
            }
            while replica.store.namespace_limits().maintain_shares() {
                worker::yield_between_steps().await;
            }
        }
    }

    async fn adopt(&self, plan: MemoryPlan) {
        self.replica.set_memory_plan(plan);
        let Some(target) = plan.entries else { return };
        let store = &self.replica.store;
        let mut limit = store.memory_use().used_bytes;
        while store.is_eviction_enabled() && limit > target {
            limit = limit.saturating_sub(STEP_BYTES).max(target);
            store.set_bytes_limit(limit);
            worker::occupy(|| store.keep_within_limit());
            worker::yield_between_steps().await;
        }
        store.set_bytes_limit(target);
    }
}

fn warn_about(plan: &MemoryPlan, is_lite: bool) {
    if let Some(warning) = memory_warning(plan, is_lite) {
        tracing::warn!("{}. {}", warning.cause, warning.action);
    }
}
