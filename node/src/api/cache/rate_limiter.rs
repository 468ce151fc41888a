//! The handle of a rate limiter.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use super::Cache;
use crate::protocols::rate_limits::RateLimitService;
use crate::replica::rate_limits::{Decision, KeyId, Quota};

/// A limit on the requests per key that all nodes share, returned by [`Cache::rate_limiter`]. Clones are cheap.
///
/// Every node keeps all counts, so it answers at once and never fails: in a partition, while the cache is full, and
/// while it joins. The window slides in 32 steps, and a request counts for one window after the end of its step.
///
/// **Overshoot.** A node does not know what the others have allowed in the last 5 ms plus one and a half round
/// trips. A window can therefore exceed the limit by the requests that reach the other nodes in that time. In a
/// partition, each side allows the whole limit. No node allows more than the limit by itself.
///
/// The counts take at most a sixteenth of the node's [memory limit](crate::NodeBuilder::max_memory) in addition to
/// it, or 64 MiB without a limit. Beyond that, keys with few requests are forgotten.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = rumour::Node::local().await?;
/// use rumour::rate_limit::Quota;
///
/// let logins = node.cache().rate_limiter("logins", Quota::per_minute(2));
/// assert_eq!(logins.check("ada").remaining, 1);
/// assert!(logins.check("ada").is_allowed);
/// let refused = logins.check("ada");
/// assert!(!refused.is_allowed && refused.retry_after.is_some());
/// assert!(logins.check_cost("bob", 2).is_allowed);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct RateLimiter {
    service: Arc<RateLimitService>,
    name: Bytes,
    quota: Quota,
}

impl Cache {
    /// Returns a [`RateLimiter`]. Limiters with the same name and window share their counts, on all nodes, even
    /// if their limits differ.
    #[must_use]
    pub fn rate_limiter(&self, name: impl Into<Bytes>, quota: Quota) -> RateLimiter {
        RateLimiter { service: self.engine.services().rate_limits.clone(), name: name.into(), quota }
    }
}

impl RateLimiter {
    /// Decides on one request by `key`, such as a user or an address, and counts it if it is allowed.
    pub fn check(&self, key: impl AsRef<[u8]>) -> Decision {
        self.check_cost(key, 1)
    }

    /// Like [`check`](Self::check), for a request that counts `cost` times. A cost of zero only reports the quota.
    pub fn check_cost(&self, key: impl AsRef<[u8]>, cost: u64) -> Decision {
        self.service.check(KeyId::of(&self.name, self.quota, key.as_ref()), self.quota, cost)
    }
}

impl fmt::Debug for RateLimiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RateLimiter")
            .field("name", &self.name)
            .field("quota", &self.quota)
            .finish_non_exhaustive()
    }
}
