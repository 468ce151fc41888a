//! Decides which snapshots are removed after a new one was taken.

use std::num::NonZeroUsize;
use std::time::Duration;

use super::SnapshotId;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Retention {
    pub(crate) count: NonZeroUsize,
    pub(crate) age: Duration,
}

impl Retention {
    /// Returns the snapshots to remove. `snapshots` come newest first, with the time at which each began, or `None` if it is unfinished.
    ///
    /// A snapshot stays if it is among the newest `count`, among the newest `count` that were not taken at a stop, or younger than
    /// `age`. Restarts therefore cannot displace a scheduled or requested snapshot.
    pub(super) fn expired(self, snapshots: &[(SnapshotId, Option<u64>)], now_ms: u64) -> Vec<SnapshotId> {
        let mut newer = 0;
        let mut newer_regular = 0;
        let mut expired = Vec::new();
        for &(id, began_ms) in snapshots {
            let is_regular = began_ms.is_some() && !id.is_at_stop();
            let rank = if is_regular { newer_regular } else { newer };
            let is_young = began_ms
                .is_some_and(|began_ms| Duration::from_millis(now_ms.saturating_sub(began_ms)) < self.age);
            if rank >= self.count.get() && !is_young {
                expired.push(id);
            }
            newer += usize::from(began_ms.is_some());
            newer_regular += usize::from(is_regular);
        }
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::snapshot::SnapshotReason;

    /// Applies retention to `kinds`, which has one letter per snapshot, newest first and a second apart:
    /// `r`egular, at `s`top or `u`nfinished. Removed snapshots become dots.
    fn kept(kinds: &str, count: usize, age_s: u64) -> String {
        let snapshot = |(seconds, kind): (u64, char)| {
            let occasion = if kind == 's' { SnapshotReason::Stop } else { SnapshotReason::Regular };
            let id = SnapshotId { number: 100 - seconds, round: occasion.round(u64::MAX) };
            (id, (kind != 'u').then_some(id.number * 1000))
        };
        let snapshots: Vec<_> = (0..).zip(kinds.chars()).map(snapshot).collect();
        let retention =
            Retention { count: NonZeroUsize::new(count).unwrap(), age: Duration::from_secs(age_s) };
        let expired = retention.expired(&snapshots, 100_000);
        kinds
            .chars()
            .zip(snapshots)
            .map(|(kind, (id, _))| if expired.contains(&id) { '.' } else { kind })
            .collect()
    }

    #[test]
    fn snapshots_are_kept_by_count_kind_and_age() {
        assert_eq!(kept("ssssrsrr", 2, 0), "ss..r.r.");
        assert_eq!(kept("urusuru", 2, 0), "urus.r.");
        assert_eq!(kept("rsurrs", 1, 4), "rs.r..");
        assert_eq!(kept("srr", 1, u64::MAX), "srr");
    }
}
