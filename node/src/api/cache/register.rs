//! Compare-and-set registers.

use bytes::Bytes;
use tokio::time::Instant;

use super::Cache;
use crate::cluster::lock_group::LockError;
use crate::cluster::lock_group::command::{Commit, Write};
use crate::engine::Engine;
use crate::protocols::locks::PATIENCE;

/// A value of at most 1 MiB that changes only by compare-and-set, returned by [`Cache::register`]. All its
/// operations are linearizable.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = rumour::Node::builder()
/// #     .name("doc").cluster_key(rumour::ClusterKey::generate()?).listen("127.0.0.1:0").start().await?;
/// let register = node.cache().register("schema");
/// let seen = register.get().await?;
/// assert!(register.compare_and_set(seen.version, "7").await?.is_some());
/// assert!(register.compare_and_set(seen.version, "8").await?.is_none());
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Register {
    engine: Engine,
    key: Bytes,
}

/// The state of a [`Register`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Versioned {
    /// The value, or `None` if the register is empty.
    pub value: Option<Bytes>,
    /// A number that rises with every change. That of an empty register may also rise when another is deleted.
    pub version: u64,
}

impl Register {
    /// Returns the current value and version.
    ///
    /// # Errors
    /// [`LockError::NoQuorum`] if no majority of the voters answers within five seconds.
    pub async fn get(&self) -> Result<Versioned, LockError> {
        let states = self.engine.locks().read_keys(vec![self.key.clone()], Instant::now() + PATIENCE).await?;
        let state = states.into_iter().next().ok_or(LockError::NoQuorum)?;
        Ok(Versioned { value: state.value, version: state.version })
    }

    /// Stores `value` if the register still has `version`. Returns the new version, or `None` if the register has
    /// another one.
    ///
    /// # Errors
    /// See [`LockError`]. After [`Unconfirmed`](LockError::Unconfirmed) the value may still be stored, once.
    pub async fn compare_and_set(
        &self,
        version: u64,
        value: impl Into<Bytes>,
    ) -> Result<Option<u64>, LockError> {
        self.commit(version, Write::Set(value.into(), self.engine.strong_expiry(&self.key))).await
    }

    /// Empties the register if it still has `version`. Returns the new version, or `None` if the register has
    /// another one.
    ///
    /// # Errors
    /// Fails like [`compare_and_set`](Self::compare_and_set).
    pub async fn compare_and_delete(&self, version: u64) -> Result<Option<u64>, LockError> {
        self.commit(version, Write::Delete).await
    }

    async fn commit(&self, version: u64, write: Write) -> Result<Option<u64>, LockError> {
        let expected = vec![(self.key.clone(), version)];
        let writes = vec![(self.key.clone(), write)];
        let commit = Commit { expected, writes, quarantine_ms: 0 };
        Ok(self.engine.locks().commit(commit, Instant::now() + PATIENCE).await?.map(|(version, _)| version))
    }
}

impl Cache {
    /// Returns a handle to the [`Register`] with this name, which has at most 1 KiB.
    ///
    /// In a [strong](crate::NamespaceSettings::strong) namespace, it is the key that Redis clients see. Any other
    /// register is independent of the cache's key with that name.
    pub fn register(&self, key: impl Into<Bytes>) -> Register {
        Register { engine: self.engine.clone(), key: key.into() }
    }
}
