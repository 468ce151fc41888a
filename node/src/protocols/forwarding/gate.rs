//! Keeps the concurrent writes of this node's clients to one slot at one *executor*: this node, or one peer.
//!
//! Writes at two executors would merge as concurrent ones, so a transaction could delete what it has not seen. The gate is
//! a lock for each slot, which any number of requests for the same executor share. Others wait in the order of their arrival.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use smallvec::SmallVec;
use tokio::sync::oneshot;

use crate::base::lock_order::{Mutex, MutexGuard};
use crate::cluster::slot::SLOTS;

/// Stands for the keys of scripts that declare none. If this node owns all keys, each of its writes enters it too.
pub(crate) const UNDECLARED_SLOT: u16 = SLOTS as u16;
const STRIPES: usize = 256;

/// The node that executes a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExecutingNode {
    Here,
    /// The peer with this incarnation.
    Peer(u64),
}

#[derive(Debug)]
pub(crate) struct Gate {
    stripes: Vec<Mutex<Vec<HeldSlot>>>,
    is_active: AtomicBool,
}

#[derive(Debug)]
struct HeldSlot {
    slot: u16,
    executor: ExecutingNode,
    holders: usize,
    waiters: Vec<(ExecutingNode, oneshot::Sender<SlotVisit>)>,
}

/// The slots that some requests have entered. Dropping it leaves them.
#[derive(Debug, Default)]
#[must_use]
pub(crate) struct SlotVisit {
    gate: Option<Arc<Gate>>,
    /// In ascending order.
    slots: SmallVec<u16, 16>,
    /// The slots that count as entered although an unreachable peer has them.
    skipped: Vec<u16>,
}

impl Default for Gate {
    fn default() -> Self {
        Self { stripes: (0..STRIPES).map(|_| Mutex::default()).collect(), is_active: false.into() }
    }
}

impl Gate {
    /// Returns whether this node has ever sent a request elsewhere.
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(SeqCst)
    }

    /// Returns whether this call was the first.
    pub(crate) fn activate(&self) -> bool {
        !self.is_active() && !self.is_active.swap(true, SeqCst)
    }

    /// Returns the executor of a slot's writes in flight.
    pub(super) fn executor_of(&self, slot: u16) -> Option<ExecutingNode> {
        self.stripe(slot).iter().find(|held| held.slot == slot).map(|held| held.executor)
    }

    /// Adds a slot to `visit`, unless that needs a wait. All slots of a visit have the same executor.
    pub(crate) fn try_enter(
        self: &Arc<Self>,
        visit: &mut SlotVisit,
        slot: u16,
        executor: ExecutingNode,
    ) -> bool {
        self.enter_or(visit, slot, executor, |_| ()).is_none()
    }

    /// Adds a slot to `visit`, or returns a place in its queue. To prevent deadlocks, the caller must hold no
    /// higher slot while it waits.
    pub(super) fn enter_or_queue(
        self: &Arc<Self>,
        visit: &mut SlotVisit,
        slot: u16,
        executor: ExecutingNode,
    ) -> Option<oneshot::Receiver<SlotVisit>> {
        self.enter_or(visit, slot, executor, |held| {
            let (admit, admitted) = oneshot::channel();
            held.waiters.push((executor, admit));
            admitted
        })
    }

    fn enter_or<R>(
        self: &Arc<Self>,
        visit: &mut SlotVisit,
        slot: u16,
        executor: ExecutingNode,
        refused: impl FnOnce(&mut HeldSlot) -> R,
    ) -> Option<R> {
        let place = visit.slots.binary_search(&slot).err().filter(|_| !visit.skipped.contains(&slot))?;
        let mut stripe = self.stripe(slot);
        if let Some(held) = stripe.iter_mut().find(|held| held.slot == slot) {
            while held.waiters.pop_if(|(_, admit)| admit.is_closed()).is_some() {}
            if held.executor != executor || !held.waiters.is_empty() {
                return Some(refused(held));
            }
            held.holders += 1;
        } else {
            stripe.push(HeldSlot { slot, executor, holders: 1, waiters: Vec::new() });
        }
        visit.gate.get_or_insert_with(|| self.clone());
        visit.slots.insert(place, slot);
        None
    }

    /// The last holder passes the slot to the oldest waiter, and to all others for the same executor.
    fn leave(self: &Arc<Self>, slot: u16) {
        let mut stripe = self.stripe(slot);
        let Some(index) = stripe.iter().position(|held| held.slot == slot) else { return };
        let held = &mut stripe[index];
        held.holders -= 1;
        if held.holders > 0 {
            return;
        }
        let Some(&(executor, _)) = held.waiters.first() else { return drop(stripe.swap_remove(index)) };
        let admitted = Vec::from_iter(held.waiters.extract_if(.., |(wanted, _)| *wanted == executor));
        held.executor = executor;
        held.holders = admitted.len();
        drop(stripe);

        for (_, admit) in admitted {
            // The visit of a waiter that has gone is dropped, which leaves the slot again.
            drop(admit.send(SlotVisit {
                gate: Some(self.clone()),
                slots: SmallVec::inline([slot]),
                skipped: Vec::new(),
            }));
        }
    }

    fn stripe(&self, slot: u16) -> MutexGuard<'_, Vec<HeldSlot>> {
        self.stripes[usize::from(slot) % STRIPES].lock()
    }
}

impl SlotVisit {
    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty() && self.skipped.is_empty()
    }

    /// Takes over a visit of higher slots.
    pub(super) fn append(&mut self, mut other: Self) {
        self.slots.append(&mut other.slots);
        self.gate = other.gate.take();
    }

    pub(super) fn skip(&mut self, slot: u16) {
        self.skipped.push(slot);
    }

    pub(super) fn slots(&self) -> impl Iterator<Item = u16> {
        self.slots.iter().chain(&self.skipped).copied()
    }
}

impl Drop for SlotVisit {
    fn drop(&mut self) {
        if let Some(gate) = &self.gate {
            self.slots.iter().for_each(|slot| gate.leave(*slot));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn enter(gate: &Arc<Gate>, executor: ExecutingNode) -> Result<SlotVisit, oneshot::Receiver<SlotVisit>> {
        let mut visit = SlotVisit::default();
        gate.enter_or_queue(&mut visit, 7, executor).map_or(Ok(visit), Err)
    }

    #[test]
    fn executors_share_a_slot_in_turns() {
        let gate = Arc::default();
        let first =
            [enter(&gate, ExecutingNode::Peer(1)), enter(&gate, ExecutingNode::Peer(1))].map(Result::unwrap);
        let mut here = enter(&gate, ExecutingNode::Here).expect_err("a peer has the slot");
        let mut later = enter(&gate, ExecutingNode::Peer(1)).expect_err("it must not overtake a waiter");
        assert!(gate.try_enter(&mut SlotVisit::default(), 7 + STRIPES as u16, ExecutingNode::Here));

        drop(first);
        let visit = here.try_recv().expect("it is the oldest waiter");
        assert!(later.try_recv().is_err());
        drop(visit);
        assert_eq!(gate.executor_of(7), Some(ExecutingNode::Peer(1)));
        drop(later);
        assert_eq!(gate.executor_of(7), None);
    }

    #[test]
    fn waiter_that_has_gone_blocks_nobody() {
        let gate = Arc::default();
        let first = enter(&gate, ExecutingNode::Here).expect("the slot is free");
        let gone = enter(&gate, ExecutingNode::Peer(1));
        let mut last = enter(&gate, ExecutingNode::Peer(2)).expect_err("this node has the slot");
        drop(gone);
        drop(first);
        assert!(last.try_recv().is_ok());
    }
}
