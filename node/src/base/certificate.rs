//! Schedules warnings about the expiry of the node's own certificate.

/// How long before the certificate expires the warnings start.
pub(crate) const NOTICE_MS: i64 = 7 * DAY_MS;
const DAY_MS: i64 = 86_400_000;

/// The expiry time of a certificate that an operator has to renew.
pub(crate) struct Expiry {
    pub(crate) expires_ms: u64,
    /// The number of days left at the last warning; negative after expiry.
    warned_days_left: Option<i64>,
}

impl Expiry {
    pub(crate) fn new(expires_ms: u64) -> Self {
        Self { expires_ms, warned_days_left: None }
    }

    /// Returns the milliseconds left if a warning is due: daily in the last week, at expiry, and daily
    /// afterwards.
    pub(crate) fn poll_warning(&mut self, now_ms: u64) -> Option<i64> {
        let left_ms = self.expires_ms.cast_signed().saturating_sub(now_ms.cast_signed());
        let day = left_ms.div_euclid(DAY_MS);
        let due = left_ms <= NOTICE_MS && self.warned_days_left != Some(day);
        due.then(|| {
            self.warned_days_left = Some(day);
            left_ms
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_warning_repeats_daily_from_a_week_before() {
        let mut expiry = Expiry::new((100 * DAY_MS).unsigned_abs());
        let minutes = (0..(102 * DAY_MS).unsigned_abs()).step_by(60_000);
        let days: Vec<i64> = minutes
            .filter_map(|now_ms| expiry.poll_warning(now_ms))
            .map(|left_ms| left_ms.div_euclid(DAY_MS))
            .collect();
        assert_eq!(days, [7, 6, 5, 4, 3, 2, 1, 0, -1, -2]);
    }
}
