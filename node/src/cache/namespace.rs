//! What is known of a namespace.

use std::sync::Arc;

use super::Cache;
use crate::engine::Engine;
use crate::error::CacheError;
use crate::namespace::{NamespaceSettings, NamespaceStats};

/// A namespace as this node knows it. [`Cache::namespace`] gives it.
#[derive(Debug, Clone)]
pub struct CacheNamespace {
    engine: Engine,
    key: Vec<u8>,
}

impl Cache {
    /// Sets the rules of a namespace of this node from now on, whether there was one of this name or not. They hold until the node stops. Say it at every node, as
    /// the rules have to be the same at all.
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
    /// [`CacheError::InvalidNamespace`]; nothing was changed then.
    pub fn set_namespace(&self, settings: impl Into<NamespaceSettings>) -> Result<(), CacheError> {
        self.engine.set_namespace(settings.into())
    }

    /// Has the keys of a namespace of this node follow the rules of all others from now on. Returns whether there was one of this name.
    ///
    /// # Errors
    /// [`CacheError::InvalidNamespace`], if the others cannot be without it.
    pub fn remove_namespace(&self, name: &str) -> Result<bool, CacheError> {
        self.engine.remove_namespace(name)
    }

    /// Returns the namespace that keys which begin like this belong to: what a node that sets a memory limit or a time-to-live wants to see is how often
    /// their values are found.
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
    /// Returns its name; `default` if no namespace was set up for such keys.
    #[must_use]
    pub fn name(&self) -> Arc<str> {
        self.engine.namespace(&self.key).0
    }

    /// Returns what became of its keys at this node since that started.
    #[must_use]
    pub fn stats(&self) -> NamespaceStats {
        self.engine.namespace(&self.key).1
    }
}
