//! User-facing settings of a source.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::{BackingStore, WriteMode};

/// A [`BackingStore`] and the settings for using it. Pass it to
/// [`NodeBuilder::source`](crate::NodeBuilder::source).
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
    /// Creates a read-only source. Writes to its keys change only the cache.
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

    /// Makes a write succeed only after the source has stored it. The source's keys then support only
    /// deletes, and sets without a condition or tags.
    pub fn write_through(mut self) -> Self {
        self.mode = WriteMode::Through;
        self
    }

    /// Sends writes to the source in batches. The latest write to each key is sent `delay` (at most an hour)
    /// after the first. The source's keys then support only deletes, and sets without a condition or tags. A
    /// write is lost if all nodes that have it fail before it is sent.
    pub fn write_behind(mut self, delay: Duration) -> Self {
        self.mode = WriteMode::Behind;
        self.delay = delay;
        self
    }

    /// Sets how many keys may be queued for the source on one node before that node refuses writes. Default
    /// 100,000.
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

    /// Sets how long one call to the source may take, at most ten minutes. It is also the default for the
    /// namespace's `load_within`. Default 5 s.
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
