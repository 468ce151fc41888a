//! Polls the node's state and emits events for changes.

use std::sync::Arc;

use rumour_transport::NodeId;
use tokio::time::Instant;

use super::Runtime;
use crate::cluster::gossip::MemberState;
use crate::cluster::placement::Configuration;
use crate::cluster::slot_set::SlotSet;
use crate::replica::report::events::Event;
use crate::runtime::change_detector::{ChangeDetector, LaggingPeers, PeerReading, Reading};

impl Runtime {
    /// Emits events for everything that has changed since the last call.
    pub(super) fn emit_changes(&self, change_detector: &mut ChangeDetector, queues: &mut LaggingPeers) {
        let events = change_detector.read(&self.reading(), Instant::now());
        let fanout = &self.replica.fanout;
        let caught_up = queues.read(&self.peer_readings(), |node, tracker| fanout.await_all(node, tracker));
        events.into_iter().chain(caught_up).for_each(|event| self.replica.emit(event));
    }

    fn reading(&self) -> Reading {
        let replica = &self.replica;
        let slot_state = replica.slot_state.lock().clone();
        let (number, owned, caught_up) = {
            let cluster = replica.cluster.lock();
            let number = cluster.configuration().map(Configuration::epoch).map_or(0, |epoch| epoch.number);
            let owned = cluster.owners().map(|owners| owners.slots_of(self.me.incarnation));
            (number, owned.unwrap_or_else(SlotSet::none), cluster.has_caught_up())
        };
        let flushed = replica.store.flushed();
        let counters = &replica.counters;
        Reading {
            number,
            owned,
            slot_state,
            caught_up,
            received: counters.sync_entries_received.get() + counters.replication_applied.get(),
            memory: replica.store.memory_use(),
            flushed: (flushed, replica.conflicts.writer(flushed.actor)),
            serving: replica.phase.is_serving(),
        }
    }

    fn peer_readings(&self) -> Vec<PeerReading> {
        let fanout = &self.replica.fanout;
        let view = self.peers.view.lock();
        let read = |member: crate::cluster::gossip::Member| PeerReading {
            here: !is_away(member.state),
            queued: fanout.queued_for(&member.node) > 0,
            overflowed: fanout.overflowed(&member.node),
            incarnation: member.incarnation,
            node: member.node,
        };
        view.peers().map(read).collect()
    }

    /// Emits a failover event if `node` has just become suspect or down, and other owners now lead its slots.
    pub(super) fn detect_failover(self: &Arc<Self>, node: &NodeId, from: MemberState, to: MemberState) {
        if is_away(from) || !is_away(to) {
            return;
        }
        let Some(owners) = self.replica.cluster.lock().owners().cloned() else { return };
        let members = self.peers.members();
        let is_up = |node: &NodeId| {
            members.iter().any(|member| member.node == *node && member.state == MemberState::Healthy)
        };
        let slots = owners.led_slot_count(node, is_up);
        if slots > 0 {
            tracing::warn!(peer = %node, slots, "failing over the slots that this member led to other owners");
            self.replica.emit(Event::Failover { node: node.clone(), slots });
        }
    }
}

fn is_away(state: MemberState) -> bool {
    matches!(state, MemberState::Suspect | MemberState::Down)
}
