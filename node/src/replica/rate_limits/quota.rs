//! The allowance of a rate limiter, and its answers.

use std::time::Duration;

/// The number of steps in which the window slides.
const STEPS: u64 = 32;
const WINDOW_MIN: Duration = Duration::from_millis(10);
const WINDOW_MAX: Duration = Duration::from_secs(31 * 24 * 3600);

/// How many requests a key may make within any period of a given length.
///
/// ```
/// use std::time::Duration;
/// use rumour::rate_limit::Quota;
///
/// assert_eq!(Quota::new(100, Duration::from_secs(60))?, Quota::per_minute(100));
/// assert!(Quota::new(100, Duration::ZERO).is_err());
/// # Ok::<(), rumour::rate_limit::InvalidQuota>(())
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quota {
    pub(super) limit: u64,
    pub(super) window_ms: u64,
}

/// The error of [`Quota::new`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the window of a rate limit must be from 10 ms to 31 days, not {0:?}")]
pub struct InvalidQuota(Duration);

impl Quota {
    /// Allows `limit` requests per `window`, which is counted in whole milliseconds.
    ///
    /// # Errors
    /// [`InvalidQuota`] unless the window is from 10 ms to 31 days.
    pub fn new(limit: u64, window: Duration) -> Result<Self, InvalidQuota> {
        if (WINDOW_MIN..=WINDOW_MAX).contains(&window) {
            Ok(Self { limit, window_ms: window.as_millis() as u64 })
        } else {
            Err(InvalidQuota(window))
        }
    }

    /// Allows `limit` requests per second.
    #[must_use]
    pub const fn per_second(limit: u64) -> Self {
        Self { limit, window_ms: 1_000 }
    }

    /// Allows `limit` requests per minute.
    #[must_use]
    pub const fn per_minute(limit: u64) -> Self {
        Self { limit, window_ms: 60_000 }
    }

    /// Allows `limit` requests per hour.
    #[must_use]
    pub const fn per_hour(limit: u64) -> Self {
        Self { limit, window_ms: 3_600_000 }
    }

    /// Returns when a request at `now_ms` stops counting: one window after the end of its step.
    pub(super) fn end_of_request(self, now_ms: u64) -> u64 {
        let step_ms = self.window_ms.div_ceil(STEPS);
        (now_ms / step_ms + 1) * step_ms + self.window_ms
    }
}

/// The answer of a [`RateLimiter`](crate::rate_limit::RateLimiter), whose page has an example.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "the request may have been refused"]
pub struct Decision {
    /// Whether the request may proceed. Only allowed requests count.
    pub is_allowed: bool,
    /// The limit of the quota.
    pub limit: u64,
    /// What is left of the quota after this request, as far as this node knows.
    pub remaining: u64,
    /// For a refused request, the time until it would be allowed if no others are. It is `None` for an allowed
    /// request, and for one that costs more than the whole limit.
    pub retry_after: Option<Duration>,
    /// The time until the whole quota is available again.
    pub reset_after: Duration,
}
