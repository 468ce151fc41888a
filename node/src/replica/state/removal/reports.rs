//! Both sides of a [`DeliveryRequest`].

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rumour_crdt::{ActorId, Hlc};
use rumour_transport::NodeId;
use tokio::time::Instant;

use super::{Remover, State};
use crate::cluster::slot_runs::SlotRuns;
use crate::cluster::slot_set::SlotSet;
use crate::replica::progress::evidence::DirectAccess;
use crate::replica::progress::{DeliveryReport, DeliveryRequest, Mark, later};

/// Maximum number of members in a request or a report.
const MEMBERS_LIMIT: usize = 1024;
/// How long after a change of its slots or of the owners a node asks once more. The change may still break a writer's
/// queues, and the repairs for that would otherwise wait for the writer's next write.
const FOLLOW_UP_AFTER: Duration = Duration::from_secs(2);

/// What this node knows from a writer's latest report.
#[derive(Debug, Default)]
pub(super) struct WriterReport {
    pub(super) settled: Mark,
    pub(super) delivered: Mark,
    pub(super) released: Hlc,
    pub(super) copied: Option<SlotSet>,
    runs: (u64, SlotRuns),
    /// The members that the writer knows this node not to await.
    pub(super) knows: Vec<ActorId>,
    /// The number of changes of this node's slots when it asked.
    changes: u64,
    /// This node's clock when the report arrived.
    arrived: Hlc,
}

impl WriterReport {
    /// Returns the writer's runs, if they have this version.
    pub(super) fn runs_at(&self, version: u64) -> Option<&SlotRuns> {
        (self.runs.0 == version).then_some(&self.runs.1)
    }
}

impl Remover<'_> {
    /// Advances this node's own mark and offers it to the peers' queues.
    pub(super) fn settle_mark(&self, state: &mut State) -> Mark {
        // In this order, a transfer that has minted a stamp before the mark has also begun before it.
        let clock = self.replica.clock.send_time();
        let minted = self.replica.clock.minted();
        let now = Instant::now();
        let oldest_transfer = || self.replica.progress().watermarks().oldest_transfer();
        let mark = state.marks.settle(now, clock, minted, self.replica.store.open_writes(), oldest_transfer);
        let latest = || (self.replica.clock.minted(), self.replica.clock.latest());
        self.replica.fanout.advance_marks(mark, latest);
        mark
    }

    /// Returns the request for a writer with the number of [slot changes](Self::slot_changes), or `None` if its report
    /// would add nothing.
    pub(crate) fn delivery_request(
        &self,
        writer: ActorId,
        is_waiting: bool,
    ) -> Option<(DeliveryRequest, u64)> {
        let state = self.removals.state.lock();
        let left_behind = state.unawaited.clone();
        let changes = state.coverage.changes;
        let report = state.reports.get(&writer);
        let received = self.replica.progress().owners().confirmations.received_at(writer);
        let framed = state.logged.get(&writer).map_or(0, |logged| logged.runs_version);
        let assigned = self.replica.progress().owners().confirmations.assigned_at();
        let latest = self.replica.clock.latest();
        let has_followed_up = |report: &WriterReport, changed: Hlc| {
            let follow_up = later(changed, FOLLOW_UP_AFTER);
            latest < follow_up || follow_up <= report.arrived
        };
        let is_current = |report: &WriterReport| {
            report.knows == left_behind
                && report.changes == changes
                && has_followed_up(report, state.coverage.changed)
                && (self.replica.store.slots.holds_all() || has_followed_up(report, assigned))
                && received <= report.delivered.at
                && framed <= report.runs.0
        };
        let runs_version = report.map_or(0, |report| report.runs.0);
        let clock = self.replica.clock.send_time();
        let is_pressed = state.is_pressed;
        let holds_any =
            |slots: &SlotSet| slots.iter().any(|slot| !self.replica.store.slots.is_foreign_slot(slot));
        let is_overfull = state.overfull.is_some()
            && report.and_then(|report| report.copied.as_ref()).is_some_and(holds_any);
        (is_waiting || !report.is_some_and(is_current)).then_some((
            DeliveryRequest { clock, left_behind, is_waiting, is_pressed, is_overfull, runs_version },
            changes,
        ))
    }

    /// Answers a peer. The confirmations must be up to date.
    pub(crate) fn delivery_report(
        &self,
        node: &NodeId,
        asker: ActorId,
        mut request: DeliveryRequest,
    ) -> DeliveryReport {
        request.left_behind.truncate(MEMBERS_LIMIT);
        let state = &mut *self.removals.state.lock();
        self.note_apart(asker, request.left_behind);
        if request.is_waiting {
            state.peer_waited = Some(Instant::now());
        }
        if request.is_pressed && state.peer_pressed.replace(Instant::now()).is_none() {
            self.removals.is_peer_pressed.store(true, Relaxed);
            self.replica.foreign_copies().drop_copies_kept_for_absent();
        }
        if request.is_overfull {
            self.replica.foreign_copies().drop_copies_owned_by(asker.get());
        }
        let settled = self.settle_mark(state);
        let [by_connected, by_all] =
            [false, true].map(|counts_absent| self.replica.fanout.released_until(counts_absent));
        let keeps_copies = by_all < by_connected
            && !self.is_removing_without_absent()
            && self.replica.count_foreign_copies() > 0;
        let released = if keeps_copies { by_all } else { by_connected };
        let copied = self.copied_slots(state.own_copied.as_ref(), released > by_all);
        state.own_copied.clone_from(&copied);
        if released > by_all {
            // A change of the links lets copies go without an acknowledgement, and this report counts them as gone.
            let links = self.replica.fanout.link_states();
            if std::mem::replace(&mut state.links, links) != state.links {
                self.replica.foreign_copies().drop_copies_kept_for_absent();
            }
        }
        let (delivered, runs) = self.replica.fanout.delivered(node, asker.get(), request.runs_version);
        let overflows =
            if self.replica.store.slots.holds_all() { Vec::new() } else { self.replica.fanout.overflows() };
        let confirmed = self.replica.progress().own_report();
        let minted = self.replica.clock.minted();
        let clock = self.replica.clock.send_time();
        debug_assert!(delivered <= settled, "a peer can acknowledge only marks that have settled");
        debug_assert!(settled.seq <= minted, "a mark covers only writes that were made");
        DeliveryReport { clock, minted, settled, delivered, released, copied, runs, confirmed, overflows }
    }

    /// Returns the slots with live foreign copies that outlast a report. `skips_absent` says whether its time of release
    /// disregards disconnected owners.
    fn copied_slots(&self, reported: Option<&SlotSet>, skips_absent: bool) -> Option<SlotSet> {
        let may_add = skips_absent && self.replica.fanout.may_lack_majority();
        if reported.is_none() && !may_add {
            return None;
        }
        self.replica.store_unstored();
        // A slot stays listed until its copies are gone, because new owners' queues do not show how old these are.
        let is_listed = |slot: &u16| {
            reported.is_some_and(|reported| reported.contains(*slot))
                || may_add && !self.replica.fanout.reaches_majority(*slot)
        };
        let copied: SlotSet = self.replica.store.live_foreign_slots().into_iter().filter(is_listed).collect();
        (!copied.is_empty()).then_some(copied)
    }

    /// Handles the answer to a [request](Self::delivery_request). `clock` must be past the clock in the answer.
    pub(crate) fn handle_delivery_report(
        &self,
        writer: ActorId,
        request: DeliveryRequest,
        changes: u64,
        answer: DeliveryReport,
        clock: Hlc,
    ) {
        let State { coverage, reports, overflows, .. } = &mut *self.removals.state.lock();
        {
            let confirmations = &mut self.replica.progress().owners().confirmations;
            for (owner, at) in answer.overflows.into_iter().take(MEMBERS_LIMIT) {
                let known = overflows.entry(owner).or_default();
                if std::mem::replace(known, at.max(*known)) < at {
                    confirmations.request_repair(owner, clock);
                }
            }
            confirmations.report(writer, &answer.confirmed, clock);
        }
        let report = reports.entry(writer).or_default();
        let runs = answer.runs.unwrap_or_else(|| std::mem::take(&mut report.runs));
        *report = WriterReport {
            settled: answer.settled,
            delivered: answer.delivered,
            released: answer.released,
            copied: answer.copied,
            runs,
            knows: request.left_behind,
            changes,
            arrived: clock,
        };
        if coverage.changes == changes {
            coverage.note_minted(writer, answer.minted);
        }
        for layer in coverage.delivered(writer, &report.runs.1, report.delivered.seq) {
            self.replica.progress().merged().add(layer, clock);
        }
        self.removals.merged_more.notify_waiters();
    }
}
