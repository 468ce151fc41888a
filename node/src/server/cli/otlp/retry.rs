//! How long to wait before a failed export is sent again.

use std::time::{Duration, SystemTime};

use rand::TryRng;
use rand::rngs::SysRng;

const FIRST_DELAY: Duration = Duration::from_millis(250);
const DELAY_LIMIT: Duration = Duration::from_secs(10);
/// The maximum `Retry-After` delay, so that a wrong header or clock cannot stop exports indefinitely.
const RETRY_AFTER_LIMIT: Duration = Duration::from_secs(300);

/// Exponential backoff with jitter.
#[derive(Default)]
pub(super) struct Backoff {
    ceiling: Duration,
}

impl Backoff {
    /// Doubles the ceiling, and returns a random time between half of it and all of it.
    pub(super) fn next_delay(&mut self) -> Duration {
        self.ceiling = (self.ceiling * 2).clamp(FIRST_DELAY, DELAY_LIMIT);
        let jitter = f64::from(SysRng.try_next_u32().unwrap_or_default()) / f64::from(u32::MAX);
        self.ceiling.mul_f64(0.5 + jitter / 2.0)
    }
}

/// Returns the delay in a `Retry-After` header, which holds seconds or a date. Returns zero if the header is
/// missing or invalid.
pub(super) fn retry_after(header: Option<&str>, now: SystemTime) -> Duration {
    let delay = header.and_then(|text| match text.parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => httpdate::parse_http_date(text).ok()?.duration_since(now).ok(),
    });
    delay.unwrap_or_default().min(RETRY_AFTER_LIMIT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_a_limit_and_vary() {
        let mut backoff = Backoff::default();
        for ceiling in [250, 500, 1_000, 2_000, 4_000, 8_000, 10_000, 10_000].map(Duration::from_millis) {
            assert!((ceiling / 2..=ceiling).contains(&backoff.next_delay()));
        }
        assert_ne!(backoff.next_delay(), backoff.next_delay());
    }

    #[test]
    fn retry_after_is_bounded_and_may_be_invalid() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(60);
        for (header, seconds) in [
            ("7", 7),
            ("18446744073709551615", 300),
            ("Thu, 01 Jan 1970 00:01:30 GMT", 30),
            ("Thu, 01 Jan 1970 00:00:30 GMT", 0),
            ("-1", 0),
            ("soon", 0),
        ] {
            assert_eq!(retry_after(Some(header), now), Duration::from_secs(seconds), "{header}");
        }
    }
}
