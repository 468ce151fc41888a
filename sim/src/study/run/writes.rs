//! The writes that clients made to one key, and which of them a value lacks.
//!
//! Each value carries the number of its write. A value *misses* every acknowledged write that began after its own write
//! had ended. Writes that overlap may take effect in either order, so neither misses the other.

/// The log of one key. Times are virtual milliseconds.
#[derive(Debug, Default)]
pub(super) struct KeyLog {
    /// The fields of a hash, or the single value of a string.
    fields: Vec<FieldLog>,
    /// When each increment of a counter was acknowledged.
    increments: Vec<u64>,
    increments_lost: u64,
    /// The increments that clients have asked for, without their retries.
    pub(super) increments_requested: u64,
    /// By how much the total exceeded those at the latest audit.
    pub(super) increments_repeated: u64,
    /// When the key was last evicted or expired at any node.
    dropped_ms: Option<u64>,
    /// When the latest write expires.
    expires_ms: Option<u64>,
}

#[derive(Debug, Default)]
struct FieldLog {
    /// In the order in which they began. The first has the number 1.
    writes: Vec<Write>,
    last_delete: Option<u64>,
}

#[derive(Debug)]
struct Write {
    began_ms: u64,
    /// `u64::MAX` while the client waits.
    ended_ms: u64,
    is_acknowledged: bool,
    is_lost: bool,
}

impl KeyLog {
    /// Records the start of a write or a delete, and returns its number.
    pub(super) fn begin(&mut self, field: usize, is_delete: bool, now_ms: u64) -> u64 {
        if self.fields.len() <= field {
            self.fields.resize_with(field + 1, FieldLog::default);
        }
        let log = &mut self.fields[field];
        log.writes.push(Write {
            began_ms: now_ms,
            ended_ms: u64::MAX,
            is_acknowledged: false,
            is_lost: false,
        });
        let number = log.writes.len() as u64;
        log.last_delete = is_delete.then_some(number).or(log.last_delete);
        number
    }

    pub(super) fn end(&mut self, field: usize, number: u64, is_acknowledged: bool, now_ms: u64) {
        if let Some(write) = self.write(field, number) {
            (write.ended_ms, write.is_acknowledged) = (now_ms, is_acknowledged);
        }
    }

    pub(super) fn acknowledge_increment(&mut self, now_ms: u64) {
        self.increments.push(now_ms);
    }

    pub(super) fn dropped(&mut self, now_ms: u64) {
        self.dropped_ms = Some(now_ms);
    }

    pub(super) fn set_expiry(&mut self, at_ms: Option<u64>, now_ms: u64) {
        (self.dropped_ms, self.expires_ms) = (self.last_drop(now_ms), at_ms);
    }

    /// Nodes remove an expired value some time after it has ceased to be visible.
    fn last_drop(&self, now_ms: u64) -> Option<u64> {
        self.dropped_ms.max(self.expires_ms.filter(|at_ms| *at_ms <= now_ms))
    }

    fn write(&mut self, field: usize, number: u64) -> Option<&mut Write> {
        self.fields.get_mut(field)?.writes.get_mut(usize::try_from(number).ok()?.checked_sub(1)?)
    }

    /// Returns when the state that a client saw came about. An absent value is explained by the last delete or drop.
    fn origin_ms(&mut self, field: usize, seen: Option<u64>, now_ms: u64) -> Option<u64> {
        let Some(number) = seen else {
            let delete = self.fields.get(field).and_then(|log| log.last_delete);
            return delete
                .and_then(|number| Some(self.write(field, number)?.ended_ms))
                .max(self.last_drop(now_ms));
        };
        let write = self.write(field, number)?;
        let (ended_ms, was_lost) = (write.ended_ms, write.is_lost);
        if was_lost {
            // A snapshot has brought it back, so it replaces the earlier writes after all.
            self.fields[field]
                .writes
                .iter_mut()
                .take(number as usize)
                .for_each(|write| write.is_lost = false);
        }
        Some(ended_ms)
    }

    /// Returns the writes that began after `after_ms` and were acknowledged before `before_ms`.
    fn between(
        &mut self,
        field: usize,
        after_ms: Option<u64>,
        before_ms: u64,
    ) -> impl Iterator<Item = &mut Write> {
        let writes = self.fields.get_mut(field).map_or(&mut [][..], |log| &mut log.writes);
        let first = writes.partition_point(|write| Some(write.began_ms) <= after_ms);
        writes[first..].iter_mut().filter(move |write| write.is_acknowledged && write.ended_ms < before_ms)
    }

    /// Returns for how long the value that a read saw had been out of date when the read began. Writes that are
    /// known to be lost do not count.
    pub(super) fn staleness(
        &mut self,
        field: usize,
        seen: Option<u64>,
        (began_ms, now_ms): (u64, u64),
    ) -> u64 {
        let origin_ms = self.origin_ms(field, seen, now_ms);
        let missed = self.between(field, origin_ms, began_ms).find(|write| !write.is_lost);
        missed.map_or(0, |missed| began_ms - missed.ended_ms)
    }

    /// Like `staleness`, for a counter. A total does not show which increments it lacks, so this assumes the latest.
    /// Returns `None` once the counter may have started again from zero.
    pub(super) fn counter_staleness(&self, total: u64, began_ms: u64) -> Option<u64> {
        let (acknowledged, missing) = self.missing_increments(total + self.increments_lost, began_ms)?;
        Some(if missing == 0 { 0 } else { began_ms - self.increments[acknowledged - missing] })
    }

    /// Returns the version that the database has of a loaded key: the number of its latest change, or 0.
    pub(super) fn version(&self) -> u64 {
        self.fields.first().map_or(0, |log| log.writes.len() as u64)
    }

    /// Like `staleness`, for a loaded key. The database orders its changes, even those that overlap.
    pub(super) fn loaded_staleness(&self, version: u64, began_ms: u64) -> u64 {
        let later = self.fields.iter().flat_map(|log| &log.writes).skip(version as usize);
        later.map(|write| began_ms.saturating_sub(write.ended_ms)).max().unwrap_or(0)
    }

    fn missing_increments(&self, total: u64, before_ms: u64) -> Option<(usize, usize)> {
        let acknowledged = self.increments.partition_point(|at_ms| *at_ms < before_ms);
        let missing = acknowledged.saturating_sub(usize::try_from(total).unwrap_or(usize::MAX));
        (self.dropped_ms.is_none() && self.expires_ms.is_none()).then_some((acknowledged, missing))
    }

    /// Marks the writes as lost that were acknowledged before `before_ms` and that `held` misses. `held` is the merged
    /// state of all nodes. A write that was evicted or has expired is not lost. Returns whether any was newly marked.
    pub(super) fn audit(&mut self, field: usize, held: Option<u64>, (before_ms, now_ms): (u64, u64)) -> bool {
        let origin_ms = self.origin_ms(field, held, now_ms).max(self.last_drop(now_ms));
        let missed = self.between(field, origin_ms, before_ms);
        let mut is_news = false;
        for write in missed {
            is_news |= !std::mem::replace(&mut write.is_lost, true);
        }
        is_news
    }

    /// Like `audit`, for a counter. Later increments could make up for lost ones, so all acknowledged ones count.
    pub(super) fn audit_counter(&mut self, total: u64) -> bool {
        self.increments_repeated = total.saturating_sub(self.increments_requested);
        let Some((_, missing)) = self.missing_increments(total, u64::MAX) else { return false };
        std::mem::replace(&mut self.increments_lost, missing as u64) < missing as u64
    }

    pub(super) fn lost(&self) -> u64 {
        let writes = self.fields.iter().flat_map(|log| &log.writes);
        self.increments_lost + writes.filter(|write| write.is_lost).count() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(times: &[(u64, u64)]) -> KeyLog {
        let mut log = KeyLog::default();
        for (began_ms, ended_ms) in times {
            let number = log.begin(0, false, *began_ms);
            log.end(0, number, true, *ended_ms);
        }
        log
    }

    #[test]
    fn staleness_counts_from_the_first_write_that_the_value_misses() {
        let mut log = written(&[(10, 20), (15, 25), (30, 40), (50, 60)]);
        let mut at = |seen, began_ms| log.staleness(0, seen, (began_ms, began_ms));
        // The second write overlaps the first, and the third has not been acknowledged yet.
        assert_eq!(at(Some(1), 35), 0);
        assert_eq!([at(Some(1), 100), at(Some(3), 100), at(Some(4), 100), at(None, 100)], [60, 40, 0, 80]);
    }

    #[test]
    fn deletes_evictions_and_expiry_explain_an_absent_value() {
        let explanations: [fn(&mut KeyLog); 3] =
            [|log| _ = log.begin(0, true, 30), |log| log.dropped(30), |log| log.set_expiry(Some(90), 10)];
        for explain in explanations {
            let mut log = written(&[(10, 20)]);
            explain(&mut log);
            assert_eq!((log.staleness(0, None, (100, 100)), log.audit(0, None, (100, 100))), (0, false));
        }
    }

    #[test]
    fn a_lost_write_counts_once_and_only_if_it_was_acknowledged() {
        let mut log = written(&[(10, 20), (30, 40)]);
        let refused = log.begin(0, false, 50);
        log.end(0, refused, false, 60);
        assert!(log.audit(0, Some(1), (100, 100)) && !log.audit(0, Some(1), (200, 200)));
        assert_eq!((log.lost(), log.staleness(0, Some(1), (250, 250))), (1, 0));
        log.audit(0, Some(2), (300, 300));
        assert_eq!(log.lost(), 0);
    }

    #[test]
    fn lost_increments_do_not_make_later_reads_stale() {
        let mut log = KeyLog::default();
        [10, 20, 30].into_iter().for_each(|at_ms| log.acknowledge_increment(at_ms));
        assert_eq!(log.counter_staleness(1, 100), Some(80));
        assert!(log.audit_counter(1));
        assert_eq!((log.lost(), log.counter_staleness(1, 100)), (2, Some(0)));
        log.dropped(110);
        assert_eq!(log.counter_staleness(0, 120), None);
    }
}
