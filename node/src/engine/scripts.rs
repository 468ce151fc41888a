//! What scripts need from the engine: their sources, and keys that they did not declare.

use std::sync::Arc;

use bytes::Bytes;

use super::{Access, Engine, PinGuard};
use crate::base::worker;
use crate::error::CacheError;
use crate::services::libraries::LibraryService;
use crate::services::long_scripts::LongScriptService;
use crate::services::scripts::ScriptService;

/// How far the writes of one script may take the store beyond its memory limit.
const OVERDRAFT_BYTES: u64 = 64 * 1024 * 1024;

impl Engine {
    pub(crate) fn scripts(&self) -> &Arc<ScriptService> {
        &self.services().scripts
    }

    pub(crate) fn libraries(&self) -> &Arc<LibraryService> {
        &self.services().libraries
    }

    pub(crate) fn long_scripts(&self) -> &Arc<LongScriptService> {
        &self.services().long_scripts
    }

    /// Prepares a key of a served slot that was not fetched, because a script names it only while it runs. A key
    /// that is absent here counts as missing. If `is_update` is set, it starts a new epoch, which supersedes any
    /// state that this node has evicted.
    ///
    /// A key on disk is read while the script waits. A runtime with one thread cannot do that, so the call then
    /// fails with [`CacheError::Evicted`], and the key is read for the next attempt.
    pub(crate) fn adopt_undeclared(&self, key: &[u8], is_update: bool) -> Result<PinGuard, CacheError> {
        let mut pinned = PinGuard::none();
        if self.lacks(key, Access::Read) {
            let (engine, key) = (self.clone(), Bytes::copy_from_slice(key));
            let recall = async move { engine.recall([&key[..]], Access::Read).await };
            pinned = worker::block_on(recall).map_err(|recall| {
                self.spawn(async move { drop(recall.await) });
                CacheError::Evicted
            })?;
        }
        if is_update && !self.reserve(key) {
            self.change(key, |key, lacks| lacks.then(|| key.replace()))?;
        }
        Ok(pinned)
    }

    /// Like [`check_memory`](Self::check_memory), for a script that should not be stopped halfway.
    pub(crate) fn check_overdraft(&self) -> Result<(), CacheError> {
        let memory = self.inner.store.memory_use();
        if memory.used_bytes > memory.max_bytes.saturating_add(OVERDRAFT_BYTES) {
            self.check_memory()
        } else {
            Ok(())
        }
    }
}
