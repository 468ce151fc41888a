//! Namespace settings and statistics.

use std::sync::Arc;

use super::Cache;
use crate::engine::Engine;
use crate::replica::error::CacheError;
use crate::replica::namespace::{NamespaceSettings, NamespaceStats};

/// This node's view of a namespace, returned by [`Cache::namespace`].
#[derive(Debug, Clone)]
pub struct CacheNamespace {
    engine: Engine,
    key: Vec<u8>,
}

impl Cache {
    /// Creates or replaces the settings of a namespace on this node, until the node stops. Call this on every
    /// node, because all nodes must use the same settings.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = rumour::Node::builder()
    /// #     .name("doc").cluster_key(rumour::ClusterKey::generate()?).listen("127.0.0.1:0").start().await?;
    /// # let cache = node.cache();
    /// use std::time::Duration;
    /// use rumour::{NamespaceSettings, Ttl};
    ///
    /// cache.set_namespace(NamespaceSettings::new("sessions", "session:").ttl(Duration::from_secs(60)))?;
    /// cache.set("session:1", "ada").await?;
    /// assert!(matches!(cache.ttl("session:1").await?, Ttl::At(_)));
    /// assert!(cache.remove_namespace("sessions")?);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`CacheError::InvalidNamespace`], in which case nothing was changed.
    pub fn set_namespace(&self, settings: impl Into<NamespaceSettings>) -> Result<(), CacheError> {
        self.engine.set_namespace(settings.into())
    }

    /// Removes a namespace from this node, so that its keys no longer have their own settings. Returns
    /// whether the namespace existed.
    ///
    /// # Errors
    /// [`CacheError::InvalidNamespace`] if the remaining namespaces would be invalid without it.
    pub fn remove_namespace(&self, name: &str) -> Result<bool, CacheError> {
        self.engine.remove_namespace(name)
    }

    /// Returns the namespace of the keys that start with `prefix`. Its hit rate helps with choosing a memory
    /// limit or a time-to-live.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use rumour::NamespaceSettings;
    ///
    /// let node = rumour::Node::builder()
    ///     .name("checkout-1")
    ///     .cluster_key(rumour::ClusterKey::generate()?)
    ///     .listen("127.0.0.1:0")
    ///     .namespace(NamespaceSettings::new("sessions", "session:"))
    ///     .start()
    ///     .await?;
    /// let cache = node.cache();
    /// cache.get("session:42").await?;
    /// let stats = cache.namespace("session:").stats();
    /// assert_eq!((stats.lookups, stats.misses), (1, 1));
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn namespace(&self, prefix: impl AsRef<[u8]>) -> CacheNamespace {
        CacheNamespace { engine: self.engine.clone(), key: prefix.as_ref().to_vec() }
    }
}

impl CacheNamespace {
    /// Returns the name of the namespace, or `default` if no configured namespace matches the prefix.
    #[must_use]
    pub fn name(&self) -> Arc<str> {
        self.engine.namespace(&self.key).0
    }

    /// Returns the namespace's statistics on this node since the node started.
    #[must_use]
    pub fn stats(&self) -> NamespaceStats {
        self.engine.namespace(&self.key).1
    }
}
