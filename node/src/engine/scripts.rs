//! Fetches the keys that a script did not declare, while it waits.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::{Access, Engine, Intent, PinGuard};
use crate::base::worker;
use crate::protocols::reads::Wanted;
use crate::replica::error::CacheError;

/// How long a script waits for one recall, which gives up on a silent owner after 2 s.
const RECALL_TIMEOUT: Duration = Duration::from_secs(3);

impl Engine {
    /// Prepares a key of a served slot that was not fetched, because a script names it only while it runs. Unless
    /// the intent is a plain read, a key that this node may have evicted is recalled while the script waits. A runtime
    /// with one thread cannot wait, so the key counts as missing there, and an update supersedes its evicted state.
    ///
    /// A key on disk is read while the script waits. A runtime with one thread cannot do that, so the call then
    /// fails with [`CacheError::Evicted`], and the key is read for the next attempt.
    pub(crate) fn adopt_undeclared(&self, key: &[u8], intent: Intent) -> Result<PinGuard, CacheError> {
        let mut pinned = PinGuard::none();
        if self.lacks(key, Access::Read) {
            let engine = self.clone();
            let key = Bytes::copy_from_slice(key);
            let recall = async move { engine.recall([&key[..]], Access::Read).await };
            pinned = worker::block_on(recall).map_err(|recall| {
                self.spawn(async move { drop(recall.await) });
                CacheError::Evicted
            })?;
        }
        if intent != Intent::Read && self.is_state_uncertain(key) {
            pinned.join(self.recall_blocking(key, intent)?);
        }
        if intent == Intent::Write && !self.reserve(key) {
            self.change(key, |key, lacks| lacks.then(|| key.replace()))?;
        }
        Ok(pinned)
    }

    /// Recalls a key from the other owners, if this thread may block.
    fn recall_blocking(&self, key: &[u8], intent: Intent) -> Result<PinGuard, CacheError> {
        let keys = vec![Bytes::copy_from_slice(key)];
        let mut pinned = PinGuard::new(&self.inner, keys.clone());
        let recall = async {
            let reads = Arc::clone(&self.services().reads);
            let keys = keys.clone();
            let (sender, fetched) = oneshot::channel();
            // A merge that would expire the key waits for the end of the script, so it must not run on this thread.
            self.spawn(async move { _ = sender.send(reads.fetch(keys, Wanted::Latest, intent).await) });
            timeout(RECALL_TIMEOUT, fetched).await
        };
        let Ok(fetched) = worker::block_on(recall) else { return Ok(pinned) };
        let fetched = fetched.ok().and_then(Result::ok).ok_or(CacheError::Evicted)?;
        self.count_fetched(&keys, &fetched);
        self.apply_fetched(&mut pinned, fetched, intent);
        pinned.check(key).map_err(|_| CacheError::Evicted)?;
        Ok(pinned)
    }
}
