//! Notifications of changed keys.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;

use super::Cache;
use crate::engine::Engine;
use crate::replica::tracking::{Cause, Inbox, ListenerGuard, Notices, Reason};

/// A change reported by [`Changes`]. The receiver should drop its copies of the affected keys.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Change {
    /// A key was written, deleted or invalidated by any node, it was evicted here, or it or one of its fields has expired.
    Key(Bytes),
    /// Any key may have changed: the cache was flushed, or there were too many changes to report
    /// individually.
    Everything,
}

/// A change with its cause and time, from [`Changes::next_notice`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Notice {
    /// The keys that have changed.
    pub change: Change,
    /// Why they have changed.
    pub cause: Cause,
    /// When this node applied the change, or the owner that reported it. An expiry is applied when the value is
    /// next read, or when the background pass reaches it.
    pub at: SystemTime,
}

/// A stream of changes to the keys with a given prefix, from [`Cache::changes`].
#[derive(Debug)]
pub struct Changes {
    inbox: Arc<Inbox>,
    waiting: VecDeque<(Bytes, Reason)>,
    engine: Engine,
    _listening: ListenerGuard,
}

impl Cache {
    /// Subscribes to future changes of the keys that start with `prefix`, as this node learns of them. A
    /// service can use this to invalidate its own derived copies.
    ///
    /// If members own only a [part](crate::NodeBuilder::replicas) of the keys, this node subscribes to the
    /// other members. A change may then be reported once per owner, and [`Change::Everything`] is reported
    /// when a subscription starts or a peer has been silent for 3 s.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = rumour::Node::builder()
    /// #     .name("doc").cluster_key(rumour::ClusterKey::generate()?).listen("127.0.0.1:0").start().await?;
    /// use rumour::cache::Change;
    ///
    /// let cache = node.cache();
    /// let mut changes = cache.changes("user:");
    /// cache.set("user:42", "ada").await?;
    /// assert_eq!(changes.next().await, Change::Key("user:42".into()));
    /// # Ok(())
    /// # }
    /// ```
    pub fn changes(&self, prefix: impl Into<Bytes>) -> Changes {
        let inbox = Arc::<Inbox>::default();
        let listening = self.engine.listen(Arc::clone(&inbox), false, Some(0), vec![prefix.into()]);
        Changes { inbox, waiting: VecDeque::new(), engine: self.engine.clone(), _listening: listening }
    }
}

impl Changes {
    /// Waits for the next change, or returns `None` once the node has stopped. Cancel-safe.
    pub async fn recv(&mut self) -> Option<Notice> {
        self.engine.clone().until_stopped(self.next_notice()).await
    }

    /// Waits for the next change. Cancel-safe. It never returns after the node has stopped, unlike
    /// [`recv`](Self::recv).
    pub async fn next(&mut self) -> Change {
        self.next_notice().await.change
    }

    /// Like [`next`](Self::next), with the cause and the time of the change.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = rumour::Node::local().await?;
    /// use rumour::cache::{Cause, Notice};
    ///
    /// let cache = node.cache();
    /// cache.set("page:/ada", "<h1>Ada</h1>").tags(["user:42"]).await?;
    /// let mut changes = cache.changes("page:");
    /// cache.invalidate_tag("user:42").await?;
    /// let Notice { change, cause, at, .. } = changes.next_notice().await;
    /// println!("{change:?} at {at:?}");
    /// assert_eq!(cause, Cause::Invalidated);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn next_notice(&mut self) -> Notice {
        let (change, Reason { cause, at_ms }) = loop {
            if let Some((key, reason)) = self.waiting.pop_front() {
                break (Change::Key(key), reason);
            }
            self.inbox.news().await;
            match self.inbox.take_notices() {
                Some(Notices::Everything(reason)) => break (Change::Everything, reason),
                Some(Notices::Keys(keys)) => self.waiting.extend(keys),
                None => {}
            }
        };
        let at_ms =
            if at_ms == 0 { self.engine.date_ms() } else { at_ms.saturating_sub(self.engine.lead_ms()) };
        Notice { change, cause, at: SystemTime::UNIX_EPOCH + Duration::from_millis(at_ms) }
    }
}
