//! What the clients and the nodes report during a run.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rumour::NodeId;
use rumour::internals::{Observer, Removal};
use rumour_crdt::{Entry, Stamp};

use super::history::EventLog;
use super::queues::Job;
use super::request::values_in;
use super::writes::KeyLog;
use crate::check::locks::LockModel;
use crate::net::FixedTime;
use crate::study::Histories;
use crate::study::plan::{KeyId, StudyPlan};
use crate::study::tally::{Sample, Tally};
use crate::study::timeline::{EventKind, KeyTimeline, Value};
use crate::trace::Trace;

/// Times are milliseconds since the first node started.
pub(super) struct Record {
    plan: Arc<StudyPlan>,
    /// By workload and key number.
    keys: Vec<Vec<KeyLog>>,
    pub(super) locks: LockModel,
    /// By queue and job number.
    pub(super) jobs: BTreeMap<(KeyId, u64), Job>,
    /// The duration of the longest rollout. Infinite if one did not finish.
    pub(super) rollout_ms: f64,
    /// When the measurement begins, or `u64::MAX` while that is unknown.
    start_ms: u64,
    interval_ms: u64,
    total: Tally,
    workloads: Vec<Tally>,
    pub(super) intervals: Vec<Tally>,
    /// Evictions during the measurement.
    pub(super) evictions: u64,
    pub(super) has_evicted: bool,
    pub(super) events: EventLog,
    pub(super) remarks: Vec<String>,
}

impl Record {
    pub(super) fn new(plan: Arc<StudyPlan>, histories: &Histories) -> Self {
        let logs = |keys| std::iter::repeat_with(KeyLog::default).take(keys).collect();
        Self {
            keys: plan.workloads.iter().map(|workload| logs(workload.keys)).collect(),
            locks: LockModel::default(),
            jobs: BTreeMap::new(),
            rollout_ms: 0.0,
            start_ms: u64::MAX,
            interval_ms: 1,
            total: Tally::default(),
            workloads: vec![Tally::default(); plan.workloads.len()],
            intervals: Vec::new(),
            evictions: 0,
            has_evicted: false,
            remarks: Vec::new(),
            events: EventLog::new(&plan, histories),
            plan,
        }
    }

    pub(super) fn measure_from(&mut self, start_ms: u64, interval: Duration) {
        (self.start_ms, self.interval_ms) = (start_ms, interval.as_millis() as u64);
        self.intervals =
            vec![Tally::default(); self.plan.duration.div_duration_f64(interval).ceil() as usize];
    }

    pub(super) fn key(&mut self, key: KeyId) -> &mut KeyLog {
        &mut self.keys[key.workload][key.number]
    }

    /// Counts a request, if it began during the measurement.
    pub(super) fn count(&mut self, workload: usize, began_ms: u64, sample: &Sample) {
        let Some(since_ms) = began_ms.checked_sub(self.start_ms) else { return };
        let interval = ((since_ms / self.interval_ms) as usize).min(self.intervals.len() - 1);
        for tally in [&mut self.total, &mut self.workloads[workload], &mut self.intervals[interval]] {
            tally.add(sample);
        }
    }

    /// Returns the tally of all clients, and that of each workload.
    pub(super) fn take_tallies(&mut self) -> (Tally, Vec<Tally>) {
        for (tally, keys) in self.workloads.iter_mut().zip(&self.keys) {
            tally.lost_writes = keys.iter().map(KeyLog::lost).sum();
            self.total.lost_writes += tally.lost_writes;
            tally.repeated_increments = keys.iter().map(|log| log.increments_repeated).sum();
            self.total.repeated_increments += tally.repeated_increments;
        }
        (std::mem::take(&mut self.total), std::mem::take(&mut self.workloads))
    }

    pub(super) fn histories(&self) -> Vec<KeyTimeline> {
        self.events.histories(&self.plan, self.start_ms, |key| self.keys[key.workload][key.number].lost() > 0)
    }
}

/// Reports the changes at one node to the record and the trace.
pub(super) struct Recorder {
    node: usize,
    trace: Trace,
    record: Arc<Mutex<Record>>,
}

impl Recorder {
    pub(super) fn new(node: usize, trace: Trace, record: Arc<Mutex<Record>>) -> Self {
        Self { node, trace, record }
    }

    /// Calls `note` if the key belongs to a workload. It gets the key and the time.
    fn with_key(&self, name: &[u8], note: impl FnOnce(&mut Record, KeyId, u64)) {
        let mut record = self.record.lock();
        if let Some(key) = record.plan.find_key(name) {
            note(&mut record, key, self.trace.elapsed_ms());
        }
    }

    fn changed(
        &self,
        name: &[u8],
        before: Option<&Entry>,
        after: &Entry,
        kind: impl FnOnce(Value) -> EventKind,
    ) {
        self.with_key(name, |record, key, now_ms| {
            if !record.events.wants(key) {
                return;
            }
            let values =
                |entry: Option<&Entry>| values_in(entry, &record.plan.workloads[key.workload], now_ms);
            let (old, new) = (values(before), values(Some(after)));
            if let Some(field) = old.iter().zip(&new).position(|(old, new)| old != new) {
                record.events.add(key, self.node, now_ms, kind(Value { field, number: new[field] }));
            }
        });
    }

    fn dropped(&self, name: &[u8], kind: Option<EventKind>) {
        self.with_key(name, |record, key, now_ms| {
            // The owners still have a key whose copy a node of weight 0 drops.
            if record.plan.nodes[self.node].owns_keys() {
                record.key(key).dropped(now_ms);
            }
            kind.into_iter().for_each(|kind| record.events.add(key, self.node, now_ms, kind));
        });
    }
}

impl Observer for Recorder {
    fn minted(&self, node: &NodeId, name: &[u8], before: Option<&Entry>, after: &Entry) {
        self.trace.merge(node.as_str(), "write", name, after.version());
        let expires_ms =
            after.expiry().at_ms.map(|at_ms| at_ms.saturating_sub(FixedTime::UNIX_SECONDS * 1000));
        self.with_key(name, |record, key, now_ms| record.key(key).set_expiry(expires_ms, now_ms));
        self.changed(name, before, after, |value| EventKind::Written(after.newest(), value));
    }

    fn merged(&self, node: &NodeId, name: &[u8], before: Option<&Entry>, incoming: &Entry, after: &Entry) {
        self.trace.merge(node.as_str(), "merge", name, after.version());
        self.changed(name, before, after, |value| EventKind::Arrived(incoming.newest(), value));
    }

    fn expired(&self, _: &NodeId, name: &[u8], _: &Entry) {
        self.dropped(name, Some(EventKind::Expired));
    }

    fn evicted(&self, _: &NodeId, name: &[u8], _: &Entry, _: bool) {
        self.dropped(name, Some(EventKind::Evicted));
        let (mut record, now_ms) = (self.record.lock(), self.trace.elapsed_ms());
        let since_ms = now_ms.checked_sub(record.start_ms);
        record.evictions +=
            u64::from(since_ms.is_some_and(|ms| Duration::from_millis(ms) <= record.plan.duration));
        record.has_evicted = true;
    }

    fn discarded(&self, _: &NodeId, name: &[u8], _: &Entry) {
        self.dropped(name, None);
    }

    fn flushed(&self, _: &NodeId, _: Stamp) {}

    fn removed(&self, _: &NodeId, _: &[u8], _: &Entry, _: Removal) {}

    fn timer(&self, _: &NodeId, _: &'static str) {}
}
