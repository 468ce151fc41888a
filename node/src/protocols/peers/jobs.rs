//! Background jobs of which only one instance runs at a time.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Peers;
use crate::base::lock_order::Mutex;

/// The running jobs, each identified by a key.
pub(crate) struct Jobs<K>(Arc<Mutex<BTreeSet<K>>>);

impl<K> Default for Jobs<K> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: Copy + Ord + Send + 'static> Jobs<K> {
    /// Spawns `work` unless the previous job with this key is still running.
    pub(crate) fn spawn(&self, peers: &Peers, key: K, work: impl Future<Output = ()> + Send + 'static) {
        if self.0.lock().insert(key) {
            let running = Arc::clone(&self.0);
            peers.spawn(async move {
                work.await;
                running.lock().remove(&key);
            });
        }
    }

    pub(crate) fn is_running(&self, key: K) -> bool {
        self.0.lock().contains(&key)
    }
}
