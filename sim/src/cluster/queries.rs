//! Finds nodes by their state, and by the keys that they own.

use rumour::internals::Engine;
use rumour::{Cache, CacheError, Consistency};

use super::Cluster;

impl Cluster {
    /// Like [`cache`](Self::cache), but a node that is down is an error.
    pub(crate) fn try_cache(&self, node: usize) -> Result<Cache, CacheError> {
        self.cache(node).ok_or(CacheError::Closed)
    }

    /// Like [`engine`](Self::engine), but a node that is down is an error.
    pub(crate) fn try_engine(&self, node: usize) -> Result<Engine, CacheError> {
        self.engine(node).ok_or(CacheError::Closed)
    }

    pub(crate) fn quorum_cache(&self, node: usize) -> Option<Cache> {
        Some(self.cache(node)?.with(Consistency::Quorum))
    }

    /// Returns the caches of the running nodes.
    pub(crate) fn caches(&self) -> impl Iterator<Item = Cache> {
        self.running().into_iter().filter_map(|node| self.cache(node))
    }

    /// Returns the nodes other than these, running or not.
    pub(crate) fn all_but(&self, nodes: &[usize]) -> Vec<usize> {
        (0..self.len()).filter(|node| !nodes.contains(node)).collect()
    }

    pub(crate) fn running_but(&self, nodes: &[usize]) -> Vec<usize> {
        self.running().into_iter().filter(|node| !nodes.contains(node)).collect()
    }

    /// Returns the nodes that are not running, including those that have never started.
    pub(crate) fn stopped(&self) -> Vec<usize> {
        self.all_but(&self.running())
    }

    /// Returns the nodes that have run before, and are not running now.
    pub(crate) fn departed(&self) -> Vec<usize> {
        self.stopped().into_iter().filter(|node| self.has_started(*node)).collect()
    }

    pub(crate) fn is_ready(&self, node: usize) -> bool {
        self.engine(node).is_some_and(|engine| engine.check_ready().is_ok())
    }

    pub(crate) fn is_caught_up(&self, node: usize) -> bool {
        self.engine(node).is_some_and(|engine| engine.check_caught_up().is_ok())
    }

    pub(crate) fn is_serving(&self, node: usize) -> bool {
        self.engine(node).is_some_and(|engine| engine.is_serving())
    }

    /// Returns whether a node runs and owns a key.
    pub(crate) fn owns(&self, node: usize, key: &str) -> bool {
        self.engine(node).is_some_and(|engine| engine.holds(key.as_bytes()))
    }

    pub(crate) fn owners_of(&self, key: &str) -> Vec<usize> {
        (0..self.len()).filter(|node| self.owns(*node, key)).collect()
    }

    /// Returns whether a key exists at a node, which asks no other node.
    pub(crate) fn shows(&self, node: usize, key: &str) -> bool {
        self.engine(node).is_some_and(|engine| engine.exists(key.as_bytes()))
    }
}
