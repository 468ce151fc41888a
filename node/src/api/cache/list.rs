//! The list collection.

use std::ops::{Bound, Range, RangeBounds};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::Cache;
use super::call::Query;
use crate::engine::{End, ListChange, ListOperation};
use crate::replica::error::CacheError;

/// A sequence of elements under one key, which can serve as a queue. Redis clients see the same list, with its
/// front on the left.
///
/// An element has at most [`max_value_size`](crate::NodeBuilder::max_value_size) bytes (8 MiB by default), and the whole list
/// at most [`max_collection_size`](crate::NodeBuilder::max_collection_size) of memory (256 MiB by default). Removing the last
/// element deletes the key.
///
/// **Concurrent use:** one node, the key's *primary*, makes all changes, and replies once the other owners have
/// them. While all nodes are connected, each element is therefore popped once. During a partition each side has a
/// primary, so both sides can pop the same element. The pushes of both sides are kept.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = rumour::Node::local().await?;
/// # let cache = node.cache();
/// use std::time::Duration;
///
/// let jobs = cache.list("jobs");
/// jobs.push_back("resize").await?;
/// jobs.push_back("upload").await?;
/// assert_eq!(jobs.range(..).await?, ["resize", "upload"]);
/// assert_eq!(jobs.pop_front_timeout(Duration::from_secs(5)).await?, Some("resize".into()));
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// All methods fail with [`CacheError::WrongValueType`] on a key of another type. A change fails with
/// [`CacheError::NoPrimary`] after 10 to 20 s without a primary. A change that fails has had no effect, except after
/// [`CacheError::PrimaryLost`] and [`CacheError::Unconfirmed`]. A pop may then have lost its element.
///
/// # Cancellation
/// If the future of a change is dropped, the change may still be made. The element of such a pop is pushed back in
/// the background, so later calls can overtake it, and a list that was emptied or deleted returns without an expiry.
/// A graceful stop waits up to 5 s for such pushes. **The element is lost if this node ends first, or if the push
/// fails**, for example without a primary, or if the list would exceed its size limit by more than 16 MiB. To avoid
/// that, pass a timeout to [`pop_front_timeout`](Self::pop_front_timeout), or use [`move_to`](Self::move_to).
#[derive(Debug, Clone)]
#[must_use = "nothing happens until one of its methods is awaited"]
pub struct List<'a> {
    pub(super) cache: &'a Cache,
    pub(super) key: Bytes,
}

impl List<'_> {
    /// Adds an element at the front, and returns the new length.
    ///
    /// # Errors
    /// See [`List`].
    pub async fn push_front(&self, value: impl Into<Bytes>) -> Result<usize, CacheError> {
        self.count(ListChange::PushFront(value.into())).await
    }

    /// Adds an element at the back, and returns the new length.
    ///
    /// # Errors
    /// See [`List`].
    pub async fn push_back(&self, value: impl Into<Bytes>) -> Result<usize, CacheError> {
        self.count(ListChange::PushBack(value.into())).await
    }

    /// Removes and returns the first element, or returns `None` if the list is empty.
    ///
    /// # Errors
    /// See [`List`].
    pub async fn pop_front(&self) -> Result<Option<Bytes>, CacheError> {
        self.take(ListChange::PopFront, Duration::ZERO).await
    }

    /// Removes and returns the last element, or returns `None` if the list is empty.
    ///
    /// # Errors
    /// See [`List`].
    pub async fn pop_back(&self) -> Result<Option<Bytes>, CacheError> {
        self.take(ListChange::PopBack, Duration::ZERO).await
    }

    /// Like [`pop_front`](Self::pop_front), but waits up to `timeout` for an element. [`Duration::MAX`] waits
    /// without a limit.
    ///
    /// A pop that is in flight at the timeout is completed, so the call can take longer but loses no element. The
    /// callers that wait at any node are served in the order of their arrival.
    ///
    /// # Errors
    /// See [`List`]. The wait ends with [`CacheError::Closed`] when this node stops.
    pub async fn pop_front_timeout(&self, timeout: Duration) -> Result<Option<Bytes>, CacheError> {
        self.take(ListChange::PopFront, timeout).await
    }

    /// Like [`pop_front_timeout`](Self::pop_front_timeout), for the last element.
    ///
    /// # Errors
    /// See [`pop_front_timeout`](Self::pop_front_timeout).
    pub async fn pop_back_timeout(&self, timeout: Duration) -> Result<Option<Bytes>, CacheError> {
        self.take(ListChange::PopBack, timeout).await
    }

    /// Atomically moves the first element to the back of the list under `destination`, and returns it. Returns
    /// `None` if this list is empty.
    ///
    /// Unless every node owns every key, give both keys the same hash tag, as below, so that they share a primary.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = rumour::Node::local().await?;
    /// # let cache = node.cache();
    /// let (waiting, active) = (cache.list("{mail}:waiting"), cache.list("{mail}:active"));
    /// waiting.push_back("welcome ada").await?;
    /// while let Some(job) = waiting.move_to("{mail}:active").await? {
    ///     // If this worker crashes here, the job remains in the second list.
    ///     assert!(active.remove(job).await?);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`List`].
    pub async fn move_to(&self, destination: impl Into<Bytes>) -> Result<Option<Bytes>, CacheError> {
        self.move_to_timeout(destination, Duration::ZERO).await
    }

    /// Like [`move_to`](Self::move_to), but waits for an element like [`pop_front_timeout`](Self::pop_front_timeout).
    ///
    /// # Errors
    /// See [`pop_front_timeout`](Self::pop_front_timeout).
    pub async fn move_to_timeout(
        &self,
        destination: impl Into<Bytes>,
        timeout: Duration,
    ) -> Result<Option<Bytes>, CacheError> {
        self.take(ListChange::MoveTo(destination.into()), timeout).await
    }

    /// Removes the first element that equals `value`, and returns whether there was one.
    ///
    /// # Errors
    /// See [`List`].
    pub async fn remove(&self, value: impl Into<Bytes>) -> Result<bool, CacheError> {
        Ok(self.count(ListChange::Remove { value: value.into(), limit: 1 }).await? > 0)
    }

    /// Removes all elements that equal `value`, and returns their number.
    ///
    /// # Errors
    /// See [`List`].
    pub async fn remove_all(&self, value: impl Into<Bytes>) -> Result<usize, CacheError> {
        self.count(ListChange::Remove { value: value.into(), limit: u32::MAX }).await
    }

    /// Keeps only the elements in a range of indices, and returns the number of elements removed. For example,
    /// `trim(..100)` after each [`push_front`](Self::push_front) keeps the newest hundred.
    ///
    /// # Errors
    /// See [`List`].
    pub async fn trim(&self, kept: impl RangeBounds<usize>) -> Result<usize, CacheError> {
        // The size limit keeps a list far shorter than `u32::MAX`.
        let kept = half_open(&kept);
        let narrow = |index: usize| u32::try_from(index).unwrap_or(u32::MAX);
        self.count(ListChange::Trim(narrow(kept.start)..narrow(kept.end))).await
    }

    /// Returns the number of elements, or zero if the key does not exist.
    ///
    /// # Errors
    /// [`CacheError::WrongValueType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn len(&self) -> Result<usize, CacheError> {
        self.cache.query(&self.key, Query::ListLen).await
    }

    /// Returns `true` if the list has no elements, including when the key does not exist.
    ///
    /// # Errors
    /// [`CacheError::WrongValueType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn is_empty(&self) -> Result<bool, CacheError> {
        Ok(self.len().await? == 0)
    }

    /// Returns a copy of the elements in a range of indices. The first element has index 0, and indices beyond the
    /// last element are ignored.
    ///
    /// # Errors
    /// [`CacheError::WrongValueType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn range(&self, indices: impl RangeBounds<usize>) -> Result<Vec<Bytes>, CacheError> {
        let indices = half_open(&indices);
        self.cache.query(&self.key, Query::Elements(indices)).await
    }

    async fn count(&self, change: ListChange) -> Result<usize, CacheError> {
        let operation = ListOperation::new(self.key.clone(), change);
        Ok(self.cache.engine.change_list(&operation).await?.count)
    }

    /// Repeats a change until it returns an element. The timeout ends only the waits between the attempts.
    async fn take(&self, change: ListChange, timeout: Duration) -> Result<Option<Bytes>, CacheError> {
        let engine = &self.cache.engine;
        let deadline = Instant::now().checked_add(timeout);
        let (end, destination) = match &change {
            ListChange::MoveTo(destination) => (End::Head, Some(destination.clone())),
            ListChange::PopBack => (End::Tail, None),
            _ => (End::Head, None),
        };
        let mut operation = ListOperation::new(self.key.clone(), change);
        if timeout.is_zero() {
            return engine.take_element(&operation).await;
        }
        let mut waiter = engine.waiting().add(vec![self.key.clone()], destination, None, end.interest());
        operation.waiter = Some(waiter.ticket());
        let mut attempts = !engine.list_looks_empty(&operation);
        loop {
            if attempts && let Some(element) = engine.take_element(&operation).await? {
                waiter.note_served();
                return Ok(Some(element));
            }
            waiter.join();
            let awaited = engine.until_stopped(engine.await_element(&mut waiter, deadline));
            attempts = awaited.await.ok_or(CacheError::Closed)?;
            if !attempts {
                return Ok(None);
            }
        }
    }
}

/// Converts bounds to a range whose end is not below its start.
fn half_open(bounds: &impl RangeBounds<usize>) -> Range<usize> {
    let start = match bounds.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match bounds.end_bound() {
        Bound::Included(end) => end.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => usize::MAX,
    };
    start..end.max(start)
}
