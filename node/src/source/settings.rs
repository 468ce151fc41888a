//! What users say about a source.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::{BackingStore, WriteMode};

/// A [`BackingStore`] and how it is used. [`NodeBuilder::source`](crate::NodeBuilder::source) takes it.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use bytes::Bytes;
/// use rumour::source::{BackingStore, Source, SourceError, async_trait};
/// use rumour::{NamespaceSettings, Node};
///
/// struct Users;
///
/// #[async_trait]
/// impl BackingStore for Users {
///     async fn load(&self, key: &[u8]) -> Result<Option<Bytes>, SourceError> {
///         Ok((key == b"42").then(|| "ada".into()))
///     }
/// }
///
/// let node = Node::builder().namespace(NamespaceSettings::new("users", "user:")).source("users", Source::new(Users));
/// # let node = node.name("doc").cluster_key(rumour::ClusterKey::generate()?).listen("127.0.0.1:0").start().await?;
/// assert_eq!(node.cache().get("user:42").await?, Some("ada".into()));
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use]
pub struct Source {
    pub(crate) store: Arc<dyn BackingStore>,
    pub(crate) mode: WriteMode,
    pub(crate) delay: Duration,
    pub(crate) queue_limit: usize,
    pub(crate) time_limit: Duration,
    pub(crate) retry_for: Duration,
}

impl Source {
    /// A source that is only read. Writes to its keys change the cache alone.
    pub fn new(store: impl BackingStore) -> Self {
        Self {
            store: Arc::new(store),
            mode: WriteMode::Never,
            delay: Duration::ZERO,
            queue_limit: 100_000,
            time_limit: Duration::from_secs(5),
            retry_for: Duration::from_secs(300),
        }
    }

    /// Has a write succeed only once the source has it. Its keys can then only be set, without condition or tags, and deleted.
    pub fn write_through(mut self) -> Self {
        self.mode = WriteMode::Through;
        self
    }

    /// Has the latest write of each key go to the source `delay` after the first, an hour at most, in batches. Its keys can then only be set,
    /// without condition or tags, and deleted. A write is lost if all nodes that have it die before.
    pub fn write_behind(mut self, delay: Duration) -> Self {
        (self.mode, self.delay) = (WriteMode::Behind, delay);
        self
    }

    /// Sets how many keys may wait for the source at one node before that refuses writes. Default 100,000.
    pub fn queue_limit(mut self, keys: usize) -> Self {
        self.queue_limit = keys;
        self
    }

    /// Sets how long write-behind retries a write after a [conflict](super::SourceError::conflict) before it gives the write up. The
    /// longest `delay` of the node's sources is added, because the missing row may wait that long. Default 5 minutes.
    pub fn retry_for(mut self, time: Duration) -> Self {
        self.retry_for = time;
        self
    }

    /// Sets how long one call of the source may take, ten minutes at most. It is the namespace's `load_within` too, unless that is set. Default 5 s.
    pub fn time_limit(mut self, limit: Duration) -> Self {
        self.time_limit = limit;
        self
    }
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Source").field("mode", &self.mode).finish_non_exhaustive()
    }
}
