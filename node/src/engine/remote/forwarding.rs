//! Forwards commands to the owners of their keys, and keeps the writes of a slot at one executor.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rumour_crdt::Hlc;
use rumour_transport::Peer;
use smallvec::SmallVec;

use crate::base::consistency::Consistency;
use crate::cluster::slot::slot_of;
use crate::engine::{Access, Engine, Intent, PinGuard};
use crate::protocols::forwarding::{
    ExecutingNode, ForwardedAnswer, ForwardedCommands, ForwardingService, SlotVisit, TurnUse,
    UNDECLARED_SLOT, Work,
};
use crate::protocols::reads::Wanted;
use crate::protocols::routing::Hold;

/// The result of a forwarded call.
pub(crate) enum Forwarded {
    Reply(Bytes),
    /// No owner has executed it, so it must run here.
    Declined,
    /// It is an update whose owner did not reply.
    Lost,
}

impl Engine {
    pub(crate) fn forwarding(&self) -> &ForwardingService {
        &self.services().forwarding
    }

    /// Returns whether this node owns a key's slot and has its data.
    pub(crate) fn serves_key(&self, key: &[u8]) -> bool {
        self.inner.store.slots.serves(key)
    }

    /// Returns whether this node owns a slot and has its data.
    #[inline]
    pub(crate) fn serves_slot(&self, slot: u16) -> bool {
        self.inner.store.slots.serves_slot(slot.into())
    }

    /// Returns whether commands on this key go to an owner.
    #[inline]
    pub(crate) fn may_forward_key(&self, key: &[u8]) -> bool {
        !self.serves_key(key) && self.may_run_elsewhere(key)
    }

    /// Returns whether another node may execute commands on this key. Only this node may have its source. A node that
    /// refuses writes must not let others make them.
    pub(crate) fn may_run_elsewhere(&self, key: &[u8]) -> bool {
        self.is_serving()
            && self.inner.clock.check().is_ok()
            && self.inner.journal().source_of(key).is_none()
            && !self.inner.strong.contains(key)
    }

    /// Returns whether this node needs a copy of a foreign key: as a near copy, or for the version on which other values
    /// depend. A lite node writes no copy if an owner can execute the write.
    pub(crate) fn prefers_copy(&self, key: &[u8], access: Access) -> bool {
        let is_parent = || self.inner.namespaces.now().cascades_key(key);
        match access {
            Access::Read => {
                self.inner.near.is_some() && self.level(key, access) == Consistency::One || is_parent()
            }
            Access::Write => !self.forwards_blind_writes() && is_parent(),
        }
    }

    /// Returns whether writes at level `One` go to an owner even if they do not depend on their keys. A server logs them
    /// for the owners instead, and so neither waits for an owner nor fails with one. A lite node waits for an owner's
    /// acknowledgement in any case, so it forwards them.
    #[inline]
    pub(crate) fn forwards_blind_writes(&self) -> bool {
        self.awaits_owners_at(Consistency::One)
    }

    pub(crate) fn loads_key(&self, key: &[u8]) -> bool {
        self.inner.namespaces.now().loads_key(key)
    }

    /// Fetches keys at level `One`. Returns `None` if one of them is too large for a copy.
    pub(crate) async fn fetch_if_small(&self, keys: &[&[u8]], intent: Intent) -> Option<PinGuard> {
        Some(self.fetch(keys.iter().copied(), intent, Wanted::Small).await)
            .filter(|kept| kept.large.is_empty())
    }

    /// See [`ForwardingService::forward`].
    pub(crate) async fn forward(
        &self,
        commands: &mut ForwardedCommands,
        work: Work,
        again: impl FnOnce() -> Work,
        turn: TurnUse,
    ) {
        let services = self.services();
        // The owner's notifications must follow those of this node's earlier writes.
        if !work.is_short() && self.notifies() {
            Box::pin(services.pubsub.settle_all()).await;
        }
        services.forwarding.forward(commands, work, again, turn).await;
        self.note_remote_writes(commands.updated_keys());
        self.inner.counters.fetched.add(commands.hits());
    }

    /// Lets a common owner of the keys execute an encoded call of the Rust API.
    pub(crate) fn forward_call<'a>(
        &'a self,
        keys: &'a [&'a [u8]],
        access: Access,
        call: Bytes,
    ) -> BoxFuture<'a, Forwarded> {
        Box::pin(async move {
            let mut commands = ForwardedCommands::default();
            commands.needs_quorum = keys.iter().any(|key| self.level(key, access) != Consistency::One);
            let located = keys.iter().map(|key| (*key, slot_of(key)));
            commands.push(located, access == Access::Write, |out| out.extend_from_slice(&call));
            self.forward(&mut commands, Work::Call, || Work::Call, TurnUse::Follow).await;
            commands.updated_keys().for_each(|key| self.remember(|| slot_of(key)));
            match commands.answer(0) {
                Some(ForwardedAnswer::Reply { reply, .. }) => {
                    self.inner.counters.fetched.add(keys.len() as u64);
                    Forwarded::Reply(Bytes::copy_from_slice(reply))
                }
                Some(ForwardedAnswer::Lost) => Forwarded::Lost,
                None => Forwarded::Declined,
            }
        })
    }

    /// Returns whether writes that run here must enter the gate, because others may run elsewhere.
    #[inline]
    pub(crate) fn is_gated(&self) -> bool {
        !self.serves_all() || self.forwarding().gate.is_active()
    }

    /// Returns the slots that a write of these keys at this node must enter.
    pub(crate) fn gated_slots<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) -> SmallVec<u16, 8> {
        keys.map(slot_of).chain(self.serves_all().then_some(UNDECLARED_SLOT)).collect()
    }

    /// Enters the gate for a write at this node. Keep the visit from before the fetch until the write is logged.
    pub(crate) async fn enter_here(&self, keys: &[&[u8]]) -> SlotVisit {
        // The first routed command may begin while a write waits for other owners.
        if !self.is_gated() && !self.asks_others() && !self.has_evicted_keys() {
            return SlotVisit::default();
        }
        let mut slots = self.gated_slots(keys.iter().copied());
        self.forwarding().enter(&mut slots, ExecutingNode::Here).await
    }

    /// Enters the gate for a routed job, and waits until its primary has the earlier writes of this node's clients.
    pub(crate) async fn enter_primary(
        &self,
        primary: &Peer,
        mut slots: Vec<u16>,
        hold: &mut Hold,
    ) -> SlotVisit {
        let forwarding = self.forwarding();
        if forwarding.gate.activate() {
            // The running commands have not entered the gate.
            drop(self.execution_lock().exclusive());
        }
        let visit = forwarding.enter(&mut slots, ExecutingNode::Peer(primary.info().incarnation)).await;
        // The barrier skips a primary that lags, which may catch up with only its older writes meanwhile.
        let was_lagging = self.routing().is_lagging(primary);
        self.routing().barrier().await;
        if was_lagging || self.routing().is_lagging(primary) {
            Box::pin(self.routing().await_lagging_primary(primary, hold)).await;
        }
        if !self.serves_all() {
            forwarding.await_updates_at_primary(primary, &visit).await;
        }
        visit
    }

    /// Sets whether the fetches of this handle belong to a pipeline that has forwarded commands and is not complete.
    pub(crate) fn set_holds_turn(&mut self, holds_turn: bool) {
        self.holds_turn = holds_turn;
    }

    /// Checks that this node may execute the updates that a peer has forwarded at its time `sent`.
    pub(crate) fn check_forwarded_updates(&self, sent: Hlc) -> Result<(), &'static str> {
        let clock = &self.inner.clock;
        if !self.is_serving() || clock.check().is_err() {
            return Err("this node does not accept writes");
        }
        let age = Duration::from_millis(clock.now_ms().saturating_sub(sent.millis()));
        if age > clock.timeouts.request_age_limit {
            Err("the updates were sent too long ago")
        } else {
            Ok(())
        }
    }
}
