//! An observer for nodes that the models cannot follow. It writes their changes to the trace, and checks nothing.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use rumour::NodeId;
use rumour::internals::{Observer, Removal};
use rumour_crdt::{Entry, Stamp};

use super::state::State;
use crate::trace::Trace;

pub(crate) struct Tracer {
    trace: Trace,
    losses: Mutex<Vec<String>>,
    /// How often each node was sent each large debt.
    debts: Mutex<BTreeMap<(NodeId, u128), usize>>,
    debt_work: Mutex<DebtWork>,
}

/// The work that debts have caused at all nodes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DebtWork {
    /// Each write counts once for each owner that is owed its purge.
    pub(crate) owed_writes: u64,
    pub(crate) searched_keys: u64,
}

impl Tracer {
    pub(crate) fn new(trace: Trace) -> Self {
        Self { trace, losses: Mutex::default(), debts: Mutex::default(), debt_work: Mutex::default() }
    }

    /// Returns the reports of lost slots since the previous call.
    pub(crate) fn take_losses(&self) -> Vec<String> {
        std::mem::take(&mut self.losses.lock())
    }

    /// Returns the most copies of one large debt that a node has received.
    pub(crate) fn debt_copies_max(&self) -> usize {
        self.debts.lock().values().copied().max().unwrap_or_default()
    }

    pub(crate) fn debt_work(&self) -> DebtWork {
        *self.debt_work.lock()
    }

    fn record(&self, node: &NodeId, change: &'static str, key: &[u8], entry: &Entry) {
        self.trace.merge_into(node.as_str(), change, key, entry.version(), &State(entry));
    }
}

impl Observer for Tracer {
    fn minted(&self, node: &NodeId, key: &[u8], _: Option<&Entry>, after: &Entry) {
        self.record(node, "write", key, after);
    }

    fn merged(&self, node: &NodeId, key: &[u8], _: Option<&Entry>, _: &Entry, after: &Entry) {
        self.record(node, "merge", key, after);
    }

    fn expired(&self, node: &NodeId, key: &[u8], after: &Entry) {
        self.record(node, "expiry", key, after);
    }

    fn evicted(&self, node: &NodeId, key: &[u8], entry: &Entry, _: bool) {
        self.record(node, "eviction", key, entry);
    }

    fn discarded(&self, node: &NodeId, key: &[u8], entry: &Entry) {
        self.record(node, "discard", key, entry);
    }

    fn flushed(&self, node: &NodeId, watermark: Stamp) {
        self.trace.merge_into(node.as_str(), "flush", &[], watermark.time.bits(), &watermark);
    }

    fn removed(&self, node: &NodeId, key: &[u8], entry: &Entry, why: Removal) {
        self.trace.merge_into(node.as_str(), "removal", key, entry.version(), &format_args!("{why:?}"));
    }

    fn slots_lost(&self, node: &NodeId, slots: &[u16]) {
        let loss =
            format!("{node} reports the loss of {} slots at {} ms", slots.len(), self.trace.elapsed_ms());
        self.trace.note(format_args!("{loss}"));
        self.losses.lock().push(loss);
    }

    fn progress(&self, node: &NodeId, what: std::fmt::Arguments<'_>) {
        self.trace.note(format_args!("{node} {what}"));
    }

    fn large_debt_received(&self, node: &NodeId, fingerprint: u128) {
        *self.debts.lock().entry((node.clone(), fingerprint)).or_default() += 1;
    }

    fn debts_recorded(&self, _: &NodeId, writes: u64) {
        self.debt_work.lock().owed_writes += writes;
    }

    fn debt_applied(&self, _: &NodeId, searched_keys: u64) {
        self.debt_work.lock().searched_keys += searched_keys;
    }

    fn timer(&self, _: &NodeId, _: &'static str) {}
}
