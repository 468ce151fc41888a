//! The engine's access to the lock group.

use std::sync::Arc;

use super::Engine;
use crate::cluster::lock_group::command::Expiry;
use crate::cluster::lock_group::{LockError, LockList, LockStatus};
use crate::protocols::locks::LockService;
use crate::replica::error::CacheError;

impl Engine {
    pub(crate) fn locks(&self) -> &Arc<LockService> {
        &self.services().locks
    }

    /// Fails for a key that the lock group keeps instead of the cache.
    #[inline]
    pub(crate) fn check_ordinary(&self, key: &[u8]) -> Result<(), CacheError> {
        if self.inner.strong.contains(key) { Err(CacheError::Strong) } else { Ok(()) }
    }

    /// Returns the expiry of a register that is written without one.
    pub(crate) fn strong_expiry(&self, key: &[u8]) -> Expiry {
        let namespaces = if self.inner.strong.contains(key) { self.namespace_settings() } else { Vec::new() };
        let own = namespaces.iter().find(|one| one.strong && key.starts_with(one.prefix.as_bytes()));
        own.and_then(|one| one.ttl).map_or(Expiry::Never, |ttl| Expiry::AfterMs(ttl.as_millis() as u64))
    }

    /// Returns this node's view of the lock group, or `None` if there is nothing to report.
    #[must_use]
    pub fn lock_status(&self) -> Option<LockStatus> {
        self.locks().status()
    }

    /// Lists the locks of the cluster. This starts no group.
    ///
    /// # Errors
    /// [`LockError::NoQuorum`] if the group's leader does not answer within three seconds.
    pub async fn list_locks(&self) -> Result<LockList, LockError> {
        self.locks().list().await
    }

    /// Ends the lock group, and discards all locks, registers and strong keys.
    ///
    /// # Errors
    /// [`LockError::NoQuorum`] if too few voters or members answer, or the membership is changing.
    pub async fn reset_locks(&self) -> Result<(), LockError> {
        self.locks().reset().await
    }

    /// Returns a value that changes whenever the lock group may have lost state, or `None` if there is no group.
    #[must_use]
    pub fn lock_era(&self) -> Option<(u64, u64)> {
        self.locks().era()
    }

    /// Returns the generation and index of the last entry that this voter has applied, and the latest token after
    /// it. All voters agree on the token for each position.
    #[must_use]
    pub fn last_applied_lock_entry(&self) -> Option<((u64, u64), u64)> {
        self.locks().last_applied()
    }
}
