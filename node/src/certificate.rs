//! When the node's own certificate expires, and when to say so.

/// Time before the end from which on an operator is warned.
pub(crate) const NOTICE_MS: i64 = 7 * DAY_MS;
const DAY_MS: i64 = 86_400_000;

/// The end of a certificate that somebody has to renew.
pub(crate) struct Expiry {
    pub(crate) expires_ms: u64,
    /// The day before the end, or behind it if negative, that was told last.
    told: Option<i64>,
}

impl Expiry {
    pub(crate) fn new(expires_ms: u64) -> Self {
        Self { expires_ms, told: None }
    }

    /// How many milliseconds are left, when it is time to say so: daily in the last week, at the end, and daily from then on.
    pub(crate) fn tell(&mut self, now_ms: u64) -> Option<i64> {
        let left_ms = self.expires_ms.cast_signed().saturating_sub(now_ms.cast_signed());
        let day = left_ms.div_euclid(DAY_MS);
        let due = left_ms <= NOTICE_MS && self.told != Some(day);
        due.then(|| {
            self.told = Some(day);
            left_ms
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_end_is_told_daily_from_a_week_before_on() {
        let mut expiry = Expiry::new((100 * DAY_MS).unsigned_abs());
        let minutes = (0..(102 * DAY_MS).unsigned_abs()).step_by(60_000);
        let days: Vec<i64> = minutes
            .filter_map(|now_ms| expiry.tell(now_ms))
            .map(|left_ms| left_ms.div_euclid(DAY_MS))
            .collect();
        assert_eq!(days, [7, 6, 5, 4, 3, 2, 1, 0, -1, -2]);
    }
}
