//! Keeps other clients of this node from seeing a pipeline take effect out of order.
//!
//! The owners and this node execute their parts of a window at different times. A window that writes therefore takes a
//! *turn* on the slots that it forwards, until all of its commands have run. Other clients still use those slots, but
//! get their replies only after the turn. A window with a turn waits only for earlier turns, so there is no cycle.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::ForwardingService;
use crate::cluster::slot::{SLOTS, slot_of};

/// What some forwarded commands have to do with turns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TurnUse {
    /// Other clients see their effects only once they are [cleared](super::ForwardedCommands::clear).
    Take,
    /// They wait for the turns of others.
    Follow,
    /// Their client has a turn already, for which others may be waiting.
    Held,
}

/// The turns that have not ended.
#[derive(Default)]
pub(super) struct ForwardingTurns {
    /// The number of each slot's latest turn. Empty until the first.
    latest: Vec<u64>,
    open: BTreeMap<u64, Open>,
    begun: u64,
}

struct Open {
    /// Nobody waits beyond this time, because an owner may have failed or a client may not read its replies.
    deadline: Instant,
    /// Created by the first client that waits.
    ended: Option<CancellationToken>,
}

/// The turns that a client must wait for.
#[derive(Default)]
#[must_use]
pub(super) struct EarlierTurns(Vec<(CancellationToken, Instant)>);

/// A turn, which ends when it is dropped.
pub(super) struct ForwardingTurn {
    pub(super) service: Arc<ForwardingService>,
    pub(super) number: u64,
}

impl ForwardingTurns {
    /// Returns the latest turns on these slots.
    pub(super) fn on(&mut self, slots: impl Iterator<Item = u16>) -> EarlierTurns {
        let Some(oldest) = self.open.keys().next().copied() else { return EarlierTurns::default() };
        let numbers = slots.map(|slot| self.latest[usize::from(slot)]).filter(|number| *number >= oldest);
        let earlier = numbers.filter_map(|number| {
            let open = self.open.get_mut(&number)?;
            Some((open.ended.get_or_insert_default().clone(), open.deadline))
        });
        EarlierTurns(earlier.collect())
    }

    /// Begins a turn, and returns its number.
    pub(super) fn begin(&mut self, slots: impl Iterator<Item = u16>, deadline: Instant) -> u64 {
        self.latest.resize(SLOTS, 0);
        self.begun += 1;
        slots.for_each(|slot| self.latest[usize::from(slot)] = self.begun);
        self.open.insert(self.begun, Open { deadline, ended: None });
        self.begun
    }

    fn end(&mut self, number: u64) {
        if let Some(ended) = self.open.remove(&number).and_then(|open| open.ended) {
            ended.cancel();
        }
    }
}

impl EarlierTurns {
    pub(super) async fn wait(self) {
        for (ended, deadline) in self.0 {
            if !ended.is_cancelled() {
                // Boxed, so that it does not enlarge the future of every connection.
                let _ = Box::pin(timeout_at(deadline, ended.cancelled())).await;
            }
        }
    }
}

impl Drop for ForwardingTurn {
    fn drop(&mut self) {
        self.service.links.lock().turns.end(self.number);
    }
}

impl fmt::Debug for ForwardingTurn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Turn").field(&self.number).finish()
    }
}

impl ForwardingService {
    /// Waits for the turns on the slots of keys that were just fetched.
    pub(crate) async fn await_turns(&self, keys: &[Bytes]) {
        let earlier = self.links.lock().turns.on(keys.iter().map(|key| slot_of(key)));
        earlier.wait().await;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn clients_wait_for_the_turns_on_their_slots_until_the_deadline() {
        let (mut turns, deadline) = (ForwardingTurns::default(), Instant::now() + Duration::from_secs(1));
        let first = turns.begin([1, 2].into_iter(), deadline);
        turns.begin([3].into_iter(), deadline);
        assert!(turns.on([0, 4].into_iter()).wait().now_or_never().is_some());
        let mut waiting = Box::pin(turns.on([0, 2].into_iter()).wait());
        assert!((&mut waiting).now_or_never().is_none());
        turns.end(first);
        assert!(waiting.now_or_never().is_some());
        turns.on([1, 3].into_iter()).wait().await;
        assert_eq!(Instant::now(), deadline);
    }
}
