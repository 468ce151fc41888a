//! What a listener is told about changes.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The cause of a change, as reported by [`Changes::next_notice`](crate::cache::Changes::next_notice).
///
/// ```
/// use rumour::cache::Cause;
///
/// let was_full = |cause| cause == Cause::Evicted;
/// # assert!(!was_full(Cause::Expired));
/// ```
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Cause {
    /// Changes may have been missed.
    #[default]
    Unknown,
    /// The value or its expiry was written or loaded.
    Written,
    /// The key was deleted, or its last element was removed.
    Deleted,
    /// The value, or one of its fields, expired.
    Expired,
    /// A tag, a prefix or a pattern was invalidated.
    Invalidated,
    /// A key that the value was [made from](crate::cache::SetRequest::made_from) changed.
    DependencyChanged,
    /// This node, or the owner that reported the change, evicted its copy.
    Evicted,
    /// The cache was flushed.
    Flushed,
}

/// The cause of a change, and the Unix time in milliseconds at which a node applied it. Zero is no time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reason {
    pub(crate) cause: Cause,
    pub(crate) at_ms: u64,
}

/// The cached keys that a listener must drop, and why.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Notices {
    Keys(Vec<(Bytes, Reason)>),
    Everything(Reason),
}

/// The cached keys that a listener must drop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Changed {
    Keys(Vec<Bytes>),
    Everything,
}

impl From<Notices> for Changed {
    fn from(notices: Notices) -> Self {
        match notices {
            Notices::Keys(keys) => Self::Keys(keys.into_iter().map(|(key, _)| key).collect()),
            Notices::Everything(_) => Self::Everything,
        }
    }
}

#[cfg(test)]
impl From<Changed> for Notices {
    fn from(changed: Changed) -> Self {
        match changed {
            Changed::Keys(keys) => Self::Keys(keys.into_iter().map(|key| (key, Reason::default())).collect()),
            Changed::Everything => Self::Everything(Reason::default()),
        }
    }
}
