//! Forgets a member that will not return, at an operator's request.

use std::collections::BTreeSet;
use std::sync::Arc;

use rumour_crdt::ActorId;
use rumour_transport::{NodeId, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};

use super::Runtime;
use crate::base::timeouts::SLOW_REPLY_TIMEOUT;
use crate::cluster::gossip::MemberState;
use crate::protocols::peers::{Rpc, Serve, VERSION_6};
use crate::replica::error::ForgetError;

/// Maximum number of incarnations of one node in a forget request. A node normally knows only a few.
const INCARNATIONS_LIMIT: usize = 64;

impl Runtime {
    /// Forgets a member on this node and notifies all connected peers.
    pub(super) fn forget_member(self: &Arc<Self>, node: &NodeId) -> Result<(), ForgetError> {
        if *node == self.me.node {
            return Err(ForgetError::Myself);
        }
        let state = self.peers.view.lock().state(node);
        if let Some(state) = state.filter(|state| *state != MemberState::Down) {
            return Err(ForgetError::Alive { node: node.clone(), state });
        }
        let mut incarnations = self.replica.cluster.lock().incarnations_of(node);
        incarnations.extend(self.replica.progress().lost_incarnations(node).into_iter().map(ActorId::get));
        incarnations.extend(self.peers.view.lock().incarnation(node));
        if incarnations.is_empty() && !self.stop_awaiting(node) {
            return Err(ForgetError::Unknown(node.clone()));
        }
        tracing::warn!(peer = %node, "forgetting a member at an operator's request");
        self.forget_locally(node, &incarnations);
        let incarnations = incarnations.into_iter().take(INCARNATIONS_LIMIT).collect();
        let forgotten = Forgotten { node: node.clone(), incarnations };
        for peer in self.peers.connected() {
            let forgotten = forgotten.clone();
            self.peers.spawn(async move {
                if let Err(error) = forgotten.send(&peer, SLOW_REPLY_TIMEOUT).await {
                    tracing::warn!(peer = %peer.node(), %error, "cannot ask a peer to forget the member");
                }
            });
        }
        Ok(())
    }

    /// Handles a peer's request to forget a member. If this node does not consider the member down yet, it
    /// forgets the member once it does. The request is dropped if the member recovers, and it never applies
    /// to a later incarnation than those listed.
    fn handle_forget(self: &Arc<Self>, forgotten: Forgotten) {
        let Forgotten { node, incarnations } = forgotten;
        if node == self.me.node {
            return;
        }
        let incarnations = incarnations.into_iter().take(INCARNATIONS_LIMIT).collect();
        // Record the request before reading the state, because the member may be marked down in between.
        self.to_forget.lock().insert(node.clone(), incarnations);
        let state = self.peers.view.lock().state(&node);
        if state.is_none_or(|state| state == MemberState::Down) {
            self.apply_pending_forget(&node, MemberState::Down);
        }
    }

    /// Applies or drops a pending request to forget a member whose state has changed.
    pub(super) fn apply_pending_forget(self: &Arc<Self>, node: &NodeId, state: MemberState) {
        if state == MemberState::Suspect {
            return;
        }
        let requested = self.to_forget.lock().remove(node);
        if let Some(incarnations) = requested.filter(|_| state == MemberState::Down) {
            self.forget_locally(node, &incarnations);
        }
    }

    fn forget_locally(self: &Arc<Self>, node: &NodeId, incarnations: &BTreeSet<u64>) {
        self.replica.cluster.lock().forget(incarnations);
        self.stop_awaiting(node);
        let clock = self.replica.clock.send_time();
        for incarnation in incarnations {
            self.replica.progress().handle_forgotten(ActorId::new(*incarnation), clock);
        }
        let events = self.peers.view.lock().forget(node, incarnations);
        self.view_changed(events);
    }

    /// Lets the start continue without `node`. Returns whether the start was waiting for it.
    fn stop_awaiting(&self, node: &NodeId) -> bool {
        let was_silent = self.addresses.seed_wait.lock().forget(node.as_str());
        let was_awaited = self.snapshots.stop_awaiting(node);
        was_silent || was_awaited
    }
}

/// A member that an operator has declared permanently gone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Forgotten {
    pub(crate) node: NodeId,
    /// The member's incarnations that the sender knew of. Later incarnations are not affected.
    pub(crate) incarnations: BTreeSet<u64>,
}

impl Rpc for Forgotten {
    const KIND: u8 = 10;
    const SINCE: u16 = VERSION_6;
    const MEMBERS_ONLY: bool = false;
    type Reply = ();
}

impl Serve<Forgotten> for Runtime {
    async fn serve(self: &Arc<Self>, _: &PeerInfo, forgotten: Forgotten) -> Result<(), RequestRefused> {
        self.handle_forget(forgotten);
        Ok(())
    }
}
