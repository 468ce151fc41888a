//! The first round trip of a session, in which the nodes agree on the slots that they compare, and exchange their roots.

use std::collections::VecDeque;

use bytes::Bytes;
use rumour_crdt::reconcile::Initiator;
use rumour_crdt::{Stamp, reconcile};
use tokio::time::Instant;

use super::{MOVED, Phase, Request, Step, SyncSession};
use crate::cluster::configuration::Common;
use crate::protocols::anti_entropy::messages::{RepeatedState, SyncReply, Terms};
use crate::protocols::anti_entropy::side::Side;
use crate::protocols::anti_entropy::{INVALID_COMPARISON, OUT_OF_ORDER, SyncRequest, digest_of};
use crate::replica::Replica;

impl SyncSession {
    /// Sends the first request. It is sent a second time if the peer has different terms.
    pub(super) fn open(&mut self, replica: &Replica, peer_has_released: Option<bool>, now: Instant) -> Step {
        // Both sides collect tombstones before comparing, so that they agree on which are gone.
        replica.remover().collect(now);
        let clock = replica.clock.send_time();
        self.basis.has_sent_table =
            peer_has_released.is_some() || replica.remover().should_send_progress(self.peer, now);
        let flushed = replica.store.flushed();
        let repeated = self.basis.has_sent_table.then(|| RepeatedState {
            flushed,
            owners: replica.progress().publish_table(self.peer, now, clock),
        });
        self.basis.given = replica.foreign_copies().given(clock);
        let held = replica.progress().seen_times();
        self.exchange.begin(replica, Side::new(clock, held));
        self.basis.slots = {
            let cluster = replica.cluster.lock();
            let peer = self.peer.get();
            let common = cluster.common(replica.incarnation, peer);
            let answerer_has_released = peer_has_released.unwrap_or(common.answerer_has_released);
            self.basis.common = Common { answerer_has_released, ..common };
            cluster.slots_in_common(&self.basis.common, replica.incarnation, peer)
        };
        let common = self.basis.common;
        let terms = match repeated {
            Some(repeated) => Terms::Full { common, repeated },
            None => Terms::Digest(digest_of(flushed, &common)),
        };
        let compared_slots =
            if self.scope.compares() { self.basis.slots.iter().collect() } else { Vec::new() };
        let mut comparison = Initiator::new(compared_slots, self.salt);
        // Unequal roots would prove nothing to the peer, so a routine session compares only in its next request.
        let compared = match (!self.exchange.is_routine).then(|| comparison.step(&replica.store)) {
            Some(reconcile::Step::Ask(compared)) => compared.into(),
            _ => Bytes::new(),
        };
        self.phase = Phase::AwaitingRoot { comparison, is_second_attempt: peer_has_released.is_some() };
        let clock = self.basis.given.min(replica.confirmed_for(self.peer));
        self.send(Request::Root, SyncRequest::Root { clock, terms, compared })
    }

    pub(super) fn handle_root_reply(
        &mut self,
        replica: &Replica,
        reply: SyncReply,
        now: Instant,
    ) -> Result<(), &'static str> {
        // Each valid reply sets the next phase, and an error ends the session.
        let phase = std::mem::replace(&mut self.phase, Phase::Opening { peer_has_released: None });
        let Phase::AwaitingRoot { mut comparison, is_second_attempt } = phase else {
            return Err(OUT_OF_ORDER);
        };
        self.phase = match reply {
            SyncReply::Terms { clock, flushed, common } => {
                replica.follow(clock, flushed);
                if common.by != self.basis.common.by || is_second_attempt {
                    return Err(MOVED);
                }
                Phase::Opening { peer_has_released: Some(common.answerer_has_released) }
            }
            SyncReply::Root { clock, given, repeated, compared } => {
                replica.follow(clock, repeated.as_ref().map_or(Stamp::ZERO, |repeated| repeated.flushed));
                self.basis.has_received_table = repeated.is_some();
                let owners = repeated.map_or_default(|repeated| repeated.owners);
                if self.basis.has_received_table {
                    self.basis.ended = replica.progress().merge_table(&owners, replica.clock.send_time());
                    replica.remover().collect(now);
                }
                self.exchange.theirs = Side::new(clock, owners.held);
                self.exchange.theirs.until = given.unwrap_or(clock);
                if !compared.is_empty() {
                    comparison.answer(&compared).map_err(|_| INVALID_COMPARISON)?;
                }
                Phase::Comparing { comparison, found: VecDeque::new() }
            }
            _ => return Err(OUT_OF_ORDER),
        };
        Ok(())
    }
}
