//! Generates events from changes in a node's slots, its memory use and its peers' queues.
//!
//! A pure state machine that takes several readings per second and returns events. A change that is reverted
//! between two readings is not reported.

mod queues;

use std::time::Duration;

use rumour_crdt::Stamp;
use rumour_transport::NodeId;
use tokio::time::Instant;

use crate::cluster::configuration::SlotState;
use crate::cluster::slot_set::SlotSet;
use crate::replica::report::events::Event;
use crate::replica::report::status::MemoryStatus;
pub(crate) use queues::{LaggingPeers, PeerReading};

/// Interval between progress reports. It also delays the first report, so that a short rebalance produces
/// none.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The pause in eviction after which further eviction is reported as a new start.
const EVICTION_PAUSE: Duration = Duration::from_secs(60);

/// A sample of the node's state.
#[derive(Debug, Clone)]
pub(crate) struct Reading {
    /// The number of the latest configuration; 0 while there is none.
    pub(crate) number: u64,
    /// The slots that the node owns in that configuration.
    pub(crate) owned: SlotSet,
    pub(crate) slot_state: SlotState,
    /// Whether the node has caught up with that configuration.
    pub(crate) caught_up: bool,
    /// The number of entries received from peers since the node started.
    pub(crate) received: u64,
    pub(crate) memory: MemoryStatus,
    /// The flush watermark and the node that issued it.
    pub(crate) flushed: (Stamp, Option<NodeId>),
    /// Whether the node is serving. Flushes that a joining node learns of predate it and are not reported.
    pub(crate) serving: bool,
}

/// Compares each reading with the state that has already been reported.
#[derive(Debug)]
pub(crate) struct ChangeDetector {
    /// The slots that the node has gained and not yet given up.
    mine: SlotSet,
    /// The number of the last configuration that the node caught up with.
    caught_up: u64,
    rebalancing: Option<Rebalancing>,
    evicted: u64,
    evicting: Option<Instant>,
    flushed: Stamp,
}

/// A rebalance in progress.
#[derive(Debug, Clone, Copy)]
struct Rebalancing {
    reported_at: Instant,
    /// The count of received entries when the rebalance began.
    received: u64,
}

impl Default for ChangeDetector {
    fn default() -> Self {
        Self {
            mine: SlotSet::none(),
            caught_up: 0,
            rebalancing: None,
            evicted: 0,
            evicting: None,
            flushed: Stamp::ZERO,
        }
    }
}

impl ChangeDetector {
    /// Returns the events for all changes since the previous reading.
    pub(crate) fn read(&mut self, reading: &Reading, now: Instant) -> Vec<Event> {
        let mut events = self.slots(reading);
        events.extend(self.progress(reading, now));
        events.extend(self.eviction(&reading.memory, now));
        events.extend(self.flush(reading));
        events
    }

    fn slots(&mut self, reading: &Reading) -> Vec<Event> {
        let Reading { number, owned, slot_state, caught_up, .. } = reading;
        let number = *number;
        let stays = owned | &slot_state.holds;
        let gained = (owned & &!&self.mine).len();
        let given_up = (&self.mine & &!&stays).len();
        self.mine = &(&self.mine | owned) & &stays;
        let mut events = Vec::new();
        if gained > 0 {
            events.push(Event::SlotsGained { slots: gained, number });
        }
        if given_up > 0 {
            events.push(Event::SlotsGivenUp { slots: given_up, number });
        }
        if *caught_up && self.caught_up != number {
            self.caught_up = number;
            events.push(Event::CaughtUp { number });
        }
        events
    }

    fn progress(&mut self, reading: &Reading, now: Instant) -> Option<Event> {
        let to_fill = (&reading.owned & &!&reading.slot_state.serves).len();
        let to_hand_over = (&self.mine & &!&reading.owned).len();
        if to_fill + to_hand_over == 0 {
            self.rebalancing = None;
            return None;
        }
        let received = reading.received;
        let rebalancing = self.rebalancing.get_or_insert(Rebalancing { reported_at: now, received });
        if now.saturating_duration_since(rebalancing.reported_at) < PROGRESS_INTERVAL {
            return None;
        }
        rebalancing.reported_at = now;
        let received = received.saturating_sub(rebalancing.received);
        Some(Event::Rebalancing { to_fill, to_hand_over, received })
    }

    fn eviction(&mut self, memory: &MemoryStatus, now: Instant) -> Option<Event> {
        if memory.evicted == self.evicted {
            return None;
        }
        self.evicted = memory.evicted;
        let before = self.evicting.replace(now);
        let goes_on = before.is_some_and(|before| now.saturating_duration_since(before) < EVICTION_PAUSE);
        (!goes_on).then_some(Event::EvictionBegan { max_bytes: memory.max_bytes, policy: memory.policy })
    }

    fn flush(&mut self, reading: &Reading) -> Option<Event> {
        let (flushed, node) = &reading.flushed;
        let is_new = *flushed > self.flushed && reading.serving;
        self.flushed = *flushed;
        is_new.then(|| Event::Flushed { until_ms: flushed.time.millis(), node: node.clone() })
    }
}

#[cfg(test)]
mod tests;
