//! The errors of reads, writes and loads.

use std::fmt;

use rumour_crdt::{Kind, ValueType};

use crate::base::consistency::{Consistency, Tally};
use crate::replica::source::SourceError;

/// The reason why a cache read or write failed.
///
/// The operation leaves the data unchanged, except after [`Unconfirmed`](Self::Unconfirmed): that write may
/// still take effect. After [`PrimaryLost`](Self::PrimaryLost), a list may have changed.
///
/// [`is_retryable`](Self::is_retryable) tells transient failures from others. New variants can be added at any
/// time.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = rumour::Node::builder()
/// #     .name("doc").cluster_key(rumour::ClusterKey::generate()?).listen("127.0.0.1:0").start().await?;
/// use rumour::CacheError;
///
/// let cache = node.cache();
/// cache.set("name", "ada").await?;
/// match cache.counter("name").add(1).await {
///     Ok(total) => println!("{total}"),
///     Err(CacheError::NotAnInteger) => println!("that key holds text"),
///     Err(error) => return Err(error.into()),
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CacheError {
    /// The node has just started and is still comparing clocks with its peers or fetching their data. Retry
    /// shortly, or wait with [`Node::ready`](crate::Node::ready).
    #[error("this node is still joining its cluster; try again in a moment")]
    Joining,
    /// The node has tried its seeds without finding a cluster, and has not finished joining one since. It keeps trying.
    /// Methods with a loader call it directly meanwhile, and store nothing.
    #[error("this node has not joined a cluster yet; its status lists the seeds that it waits for")]
    NoCluster,
    /// The key is longer than [`KEY_BYTES_LIMIT`](crate::values::KEY_BYTES_LIMIT).
    #[error("the key has {bytes} bytes, and {limit} is the limit")]
    KeyTooLarge {
        /// Length of the key that was refused.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// The name of a field or a member of a collection is longer than [`KEY_BYTES_LIMIT`](crate::values::KEY_BYTES_LIMIT).
    #[error("the name of the element has {bytes} bytes, and {limit} is the limit")]
    NameTooLarge {
        /// Length of the name that was refused.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// The value is longer than [`max_value_size`](crate::NodeBuilder::max_value_size).
    #[error("the value has {bytes} bytes, and {limit} is the limit; split it over several keys")]
    ValueTooLarge {
        /// Length of the value that was refused.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// The collection under the key would take more than [`max_collection_size`](crate::NodeBuilder::max_collection_size) of memory. Removing
    /// elements is still possible.
    #[error(
        "the key would take {bytes} bytes after this write, and {limit} is the limit; remove some elements \
         or use several keys"
    )]
    KeyFull {
        /// What the key would take in memory, in bytes.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// The memory limit is reached and the [eviction policy](crate::EvictionPolicy) cannot free anything.
    /// Delete keys, or raise [`max_memory`](crate::NodeBuilder::max_memory).
    #[error("command not allowed when used memory > 'maxmemory'.")]
    OutOfMemory,
    /// This node has evicted the key or does not own it, and an owner that may hold it does not respond. The
    /// update was refused because it could undo other nodes' writes. Setting or deleting the key still works.
    #[error(
        "this node lacks the key's current value, and an owner that may hold it does not answer; try again, \
         or overwrite the key"
    )]
    Evicted,
    /// An owner of the key did not respond in time, or none is reachable, so the key's value is unknown.
    #[error("no owner of the key answered in time, and this node may lack its value; try again")]
    Unanswered,
    /// The tags or the dependencies are invalid.
    #[error("{problem}")]
    InvalidTags {
        /// A description of the problem.
        problem: String,
    },
    /// The invalidation was refused.
    #[error("{problem}")]
    NotInvalidated {
        /// A description of the problem.
        problem: String,
    },
    /// The namespace settings are invalid or conflict with another namespace.
    #[error("{problem}")]
    InvalidNamespace {
        /// A description of the problem.
        problem: String,
    },
    /// [`get_with`](crate::Cache::get_with) was called for a key whose namespace does not allow it.
    #[error(
        "loading is not enabled for the namespace {namespace:?}: set `load_within` (the time limit of a \
         load) in its settings on every node. `NodeBuilder::load_by_default` does that for keys outside namespaces"
    )]
    NotLoading {
        /// The namespace.
        namespace: String,
    },
    /// A value was declared as [made from](crate::cache::SetRequest::made_from) a key whose namespace does
    /// not allow that.
    #[error(
        "values cannot depend on keys of the namespace {namespace:?}: set `cascade = true` in its settings \
         on every node"
    )]
    NotCascading {
        /// The namespace.
        namespace: String,
    },
    /// The value was not in the cache and loading it failed. All callers that waited for the load receive
    /// this error.
    #[error("loading the value failed: {reason}")]
    LoadFailed {
        /// The error message of the load.
        reason: String,
    },
    /// The source did not accept a write. After a [transient](SourceError::is_transient) error, the source
    /// may still have applied it.
    #[error("the source did not accept the write: {0}")]
    SourceFailed(SourceError),
    /// The writes that wait for the source have reached the [queue limit](crate::source::Source::queue_limit), or their share of the memory limit.
    #[error(
        "too many writes are queued for the source of the namespace {namespace:?}; `rumour status` shows why"
    )]
    SourceBehind {
        /// The namespace.
        namespace: String,
    },
    /// The key is written to a source, and this operation cannot be forwarded to a source.
    #[error(
        "keys that are written to a source can only be set and deleted, without conditions, tags or \
         transactions, and not together with keys that have no such source"
    )]
    NotForSource,
    /// The codec of a [`TypedCache`](crate::cache::TypedCache) cannot encode the value.
    #[error("the value cannot be encoded: {problem}")]
    Unencodable {
        /// A description of the problem.
        problem: String,
    },
    /// The key holds another type of value.
    #[error("the key does not hold a {wanted}")]
    WrongType {
        /// The expected type.
        wanted: Kind,
    },
    /// Like [`WrongType`](Self::WrongType), for an operation on a list, a stream or a HyperLogLog.
    #[error("the key does not hold a {wanted}")]
    WrongValueType {
        /// The expected type.
        wanted: ValueType,
    },
    /// The value is not a 64-bit integer, so it cannot be incremented.
    #[error("the value is not an integer or out of range")]
    NotAnInteger,
    /// The value is not a number and cannot be incremented, or the given score is NaN.
    #[error("the value is not a number")]
    NotANumber,
    /// The sum would not fit in 64 bits.
    #[error("the number would overflow")]
    Overflow,
    /// The sum would be infinite or NaN.
    #[error("the number would become infinite")]
    NotFinite,
    /// This node's clock differs from its peers' by more than
    /// [`max_clock_skew`](crate::Tuning::max_clock_skew). The node refuses writes until the clock is
    /// corrected, because wrong timestamps would decide which write wins. Reads still work.
    #[error("{}", clock_fault(*off_ms, *limit_ms, *peers))]
    ClockFault {
        /// The clock's offset from the median of the peers' clocks, in milliseconds; positive if it is ahead.
        off_ms: i64,
        /// The maximum allowed offset, in milliseconds.
        limit_ms: u64,
        /// The number of peer clocks in the comparison.
        peers: usize,
    },
    /// This node wrote while its clock was ahead and it had no peer to compare clocks with. Its peers would
    /// refuse its new writes, so it accepts none until their clocks have caught up. Reads still work.
    #[error(
        "this node's latest timestamps are {ahead_ms} ms ahead of its peers' clocks ({limit_ms} ms is the \
         limit), because its clock was wrong earlier: it accepts writes again once their clocks catch up; \
         use another node until then"
    )]
    StampsAhead {
        /// How far the node's latest stamp is ahead of its peers' clocks, in milliseconds.
        ahead_ms: u64,
        /// The maximum allowed offset, in milliseconds.
        limit_ms: u64,
    },
    /// The cluster was founded from a snapshot whose time is ahead of this node's clock. Reads still work.
    #[error(
        "this node's clock is {behind_ms} ms behind the time of the snapshot that it has loaded: correct the \
         clock (NTP); writes are accepted once it has passed that time"
    )]
    BehindSnapshot {
        /// How far the clock is behind the snapshot, in milliseconds.
        behind_ms: u64,
    },
    /// Fewer owners responded in time than the [consistency](crate::Consistency) requires. Nothing was
    /// written.
    #[error("{level} was not reached: {tally}; nothing was written")]
    NoQuorum {
        /// The requested consistency.
        level: Consistency,
        /// The number of owners that responded.
        tally: Tally,
    },
    /// Fewer owners acknowledged the write in time than the [consistency](crate::Consistency) requires, or the
    /// node that was asked to execute it did not reply, which can happen at every level. The write may still take
    /// effect. To be sure, repeat it.
    #[error("{level} was not reached: {tally}; the write may still take effect")]
    Unconfirmed {
        /// The requested consistency.
        level: Consistency,
        /// The number of owners that acknowledged the write.
        tally: Tally,
    },
    /// No node became the primary of a [list](crate::List) or of a [routed](crate::Cache::routed) key in time.
    /// Nothing was changed.
    #[error("the key has had no primary for 10 s or more; nothing was changed, so try again")]
    NoPrimary,
    /// The primary of a [list](crate::List) did not reply. The change may have been made, so repeating it can
    /// push an element twice, and a popped element may be lost.
    #[error("the primary of the list did not reply; the change may have been made")]
    PrimaryLost,
    /// The node is leaving or has stopped. Use another node.
    #[error("this node is shutting down; use another one")]
    Closed,
    /// The key belongs to a [strong](crate::NamespaceSettings::strong) namespace, which the cache does not hold.
    #[error(
        "the key belongs to a strong namespace: use `Cache::register`, or string commands on the Redis port"
    )]
    Strong,
    /// A state of a [`Crdt`](crate::Crdt) was written with another type or codec, or is damaged.
    #[error("the key does not hold a `{wanted}`: use the type and codec that wrote it, or delete the key")]
    Undecodable {
        /// The name of the expected type.
        wanted: &'static str,
    },
    /// Other writes of the key overtook every attempt of an update. Nothing was changed.
    #[error(
        "other writes of the key overtook every attempt of this update; nothing was changed, so try again"
    )]
    Contended,
    /// [`TypedCache::compute`](crate::TypedCache::compute) found a value of a later schema version.
    #[error("the value has a later schema version: update it from the newer release, or set or delete it")]
    NewerValue,
    /// The closure of another update at this node has held the key for 30 s. Nothing was changed.
    #[error(
        "another update of the key {key:?} has run for 30 s: keep the closures of updates short, and update no \
         keys inside them"
    )]
    UpdateBlocked {
        /// The start of the key.
        key: String,
    },
}

impl CacheError {
    /// Returns whether the key's value has caused this error, so that a later copy of the key may not.
    pub(crate) fn is_about_value(&self) -> bool {
        matches!(
            self,
            Self::WrongType { .. }
                | Self::WrongValueType { .. }
                | Self::NotAnInteger
                | Self::NotANumber
                | Self::Overflow
                | Self::NotFinite
        )
    }

    /// Returns the error for a key that does not hold the `wanted` type.
    pub(crate) fn wrong_type(wanted: ValueType) -> Self {
        if ValueType::from(wanted.kind()) == wanted {
            Self::WrongType { wanted: wanted.kind() }
        } else {
            Self::WrongValueType { wanted }
        }
    }

    /// Returns whether the failure may be transient, so that the same call may succeed on this node in a moment.
    ///
    /// After [`Unconfirmed`](Self::Unconfirmed) or [`PrimaryLost`](Self::PrimaryLost) the write may have taken
    /// effect, so a repeated increment or push can count twice.
    /// [`LoadFailed`](Self::LoadFailed) is not retryable, because only the loader knows its cause.
    ///
    /// ```
    /// use rumour::CacheError;
    ///
    /// assert!(CacheError::Joining.is_retryable() && !CacheError::NotAnInteger.is_retryable());
    /// ```
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::SourceFailed(error) => error.is_transient(),
            Self::Joining
            | Self::NoCluster
            | Self::Unanswered
            | Self::Evicted
            | Self::NoQuorum { .. }
            | Self::Unconfirmed { .. }
            | Self::NoPrimary
            | Self::PrimaryLost
            | Self::Contended
            | Self::UpdateBlocked { .. }
            | Self::SourceBehind { .. } => true,
            _ => false,
        }
    }
}

/// The reason why [`Cache::try_get_with`](crate::Cache::try_get_with) failed. Nothing was cached.
///
/// ```
/// use rumour::LoadError;
///
/// fn status_code(error: &LoadError<std::io::Error>) -> u16 {
///     match error {
///         LoadError::Loader(error) if error.kind() == std::io::ErrorKind::PermissionDenied => 403,
///         LoadError::Loader(_) => 502,
///         LoadError::Cache(_) => 503,
///     }
/// }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LoadError<E> {
    /// This caller's loader ran and failed.
    Loader(E),
    /// The cache failed. This is [`CacheError::LoadFailed`] if the loader timed out, or if this caller waited
    /// for another caller's loader, which may have run on another node.
    Cache(CacheError),
}

impl<E> From<CacheError> for LoadError<E> {
    fn from(error: CacheError) -> Self {
        Self::Cache(error)
    }
}

impl<E: fmt::Display> fmt::Display for LoadError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Loader(error) => error.fmt(f),
            Self::Cache(error) => error.fmt(f),
        }
    }
}

// The bound admits `anyhow::Error` and boxed errors, which do not implement `Error` themselves.
impl<E: fmt::Display + fmt::Debug> std::error::Error for LoadError<E> {}

fn clock_fault(off_ms: i64, limit_ms: u64, peers: usize) -> String {
    let by = off_ms.unsigned_abs();
    let side = if off_ms > 0 { "ahead of" } else { "behind" };
    if peers == 1 {
        return format!(
            "this node's clock is {by} ms {side} its only peer's ({limit_ms} ms is the limit), and either \
             clock may be the wrong one, so neither node accepts writes: correct both clocks (NTP)"
        );
    }
    format!(
        "this node's clock is {by} ms {side} the median of its {peers} peers' clocks ({limit_ms} ms is the \
         limit): correct the clock (NTP) to resume writes; use another node until then"
    )
}
