//! Nodes of weight 0. They are numbered after the servers, and only the methods that say so include them.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use rumour::Cache;

use super::{Cluster, node_name};
use crate::check::show;
use crate::net::LinkFaults;

/// Maximum time until a worker is ready in a healthy cluster. A server refuses a slow worker for 20 s.
const READY_BOUND: Duration = Duration::from_secs(60);

impl Cluster {
    /// Returns the numbers of the workers, running or not.
    pub(crate) fn workers(&self) -> Range<usize> {
        self.len()..self.len() + self.shared.workers
    }

    pub(crate) fn is_worker(&self, node: usize) -> bool {
        self.workers().contains(&node)
    }

    /// Returns the numbers of all servers and workers.
    pub(crate) fn all_nodes(&self) -> Range<usize> {
        0..self.workers().end
    }

    /// Returns the running servers and workers.
    pub(crate) fn all_running(&self) -> Vec<usize> {
        let members = self.shared.members.lock();
        self.all_nodes().filter(|node| members[*node].running.is_some()).collect()
    }

    /// Returns the running servers and workers that are not paused. Clients of the public interfaces use these.
    pub(crate) fn endpoints(&self) -> Vec<usize> {
        self.all_running().into_iter().filter(|node| !self.is_paused(*node)).collect()
    }

    /// Breaks the links between a worker and these servers, independently of any partition.
    pub(crate) fn break_links(&self, worker: usize, servers: &[usize]) {
        let broken = LinkFaults { loss_share: 1.0, ..LinkFaults::NONE };
        self.slow_down_both_ways(worker, servers, Some(broken));
    }

    /// Restores the links between a worker and all servers.
    pub(crate) fn restore_links(&self, worker: usize) {
        self.slow_down_both_ways(worker, &Vec::from_iter(0..self.len()), None);
    }

    /// Waits until the running workers are ready. Call it on a healthy cluster.
    pub(crate) async fn await_workers(&self) {
        let unready = || {
            self.workers().find_map(|worker| {
                let reason = self.engine(worker)?.check_ready().err()?;
                Some(format!("{}: {reason}", node_name(worker)))
            })
        };
        self.expect_within("a worker follows its servers", READY_BOUND, unready).await;
    }

    /// Checks that every node, owner or not, returns the owners' value of these keys. Call it on an idle cluster.
    pub(crate) async fn check_answers(&self, keys: &[String]) {
        for cache in self.all_running().into_iter().filter_map(|node| self.cache(node)) {
            for key in keys {
                self.check_answer(&cache, key).await;
            }
        }
    }

    async fn check_answer(&self, cache: &Cache, key: &str) {
        let shown = cache.get(key).await;
        let held = self.value_at_owners(key.as_bytes());
        // An evicted key may be missing, or only on a disk.
        let is_evicted = self.ledger().lock().was_evicted(key.as_bytes());
        let is_right =
            |shown: &Option<Bytes>| *shown == held || is_evicted && (shown.is_none() || held.is_none());
        if !shown.as_ref().is_ok_and(is_right) {
            let (key, node) = (show(key.as_bytes()), cache.engine().node());
            self.violation(
                "every node returns the owners' value",
                format!("{key} at {node}: {shown:?}, not {held:?}"),
            );
        }
    }

    fn value_at_owners(&self, key: &[u8]) -> Option<Bytes> {
        self.running().into_iter().find_map(|node| {
            let engine = self.engine(node).filter(|engine| engine.holds(key))?;
            let now_ms = engine.now_ms();
            self.watch(node)?.replica(|replica| replica.visible(key, now_ms).cloned())
        })
    }
}
