//! The responder's side of a sync session.

use bytes::Bytes;
use rumour_crdt::reconcile::{Position, Responder};
use rumour_crdt::{ActorId, Hlc, Stamp, reconcile};
use rumour_transport::NodeId;
use tokio::time::Instant;

use super::messages::{SyncReply, Terms};
use super::{
    Collected, INVALID_COMPARISON, STALE, SyncRequest, Taken, VERSIONS_LIMIT, WANT_LIMIT, collect, digest_of,
    merge,
};
use crate::base::fault_points::Limit;
use crate::cluster::configuration::Common;
use crate::cluster::slot::SLOTS;
use crate::cluster::slot_set::SlotSet;
use crate::protocols::anti_entropy::messages::RepeatedState;
use crate::replica::Replica;
use crate::replica::store::{EntrySender, version_page};

/// The outcome of handling a request.
pub(crate) enum SyncAnswer {
    Ready(SyncReply),
    /// More work remains. Continue after yielding to other tasks.
    Working(Box<Comparing>),
}

/// A comparison request that is being processed.
pub(crate) struct Comparing {
    responder: Responder,
    from: ActorId,
    common: Common,
    /// Set if this is the first request of the session.
    root: Option<Root>,
}

/// The state at the start of a session.
struct Root {
    /// The initiator's clock. `held` is what the initiator had seen of other nodes at that time.
    theirs: Hlc,
    held: Vec<(ActorId, Hlc)>,
    /// Whether equal roots prove that the two nodes have seen each other's writes.
    proves: bool,
    clock: Hlc,
    /// The time up to which the initiator may count this node's writes as seen, if earlier than `clock`.
    /// Writes to foreign slots that have not reached their owners lower it.
    given: Option<Hlc>,
    repeated: Option<RepeatedState>,
}

/// Handles one request from the owner `peer`, or returns why it is invalid. An invalid request changes
/// nothing.
pub(crate) fn respond(
    replica: &Replica,
    node: &NodeId,
    from: ActorId,
    request: SyncRequest,
    now: Instant,
) -> Result<SyncAnswer, &'static str> {
    let reply = match request {
        SyncRequest::Root { clock, terms, compared } => {
            return root(replica, from, clock, terms, &compared, now);
        }
        SyncRequest::Compare { common, compared } => {
            if common != seen_by(replica, from, &common) {
                return Ok(SyncAnswer::Ready(SyncReply::Moved));
            }
            let slots = slots(replica, from, &common);
            return Comparing::begin(replica, from, common, &slots, &compared, None);
        }
        SyncRequest::Versions { slots, from } => list(replica, &slots, from),
        SyncRequest::VersionsOfVersion6 { slots, from } => list(replica, &SlotSet::from_iter(slots), from),
        SyncRequest::Exchange { clock, entries, halvings, mut want, gone } => {
            if want.len() > WANT_LIMIT || want.iter().any(|at| usize::from(at.slot) >= SLOTS) {
                return Err("the request asks for too much, or for a slot that does not exist");
            }
            if replica.is_stale(clock) {
                return Err(STALE);
            }
            replica.follow(clock, Stamp::ZERO);
            replica.remove_reported_dead(&gone);
            let given: Vec<_> = entries
                .iter()
                .map(|(key, entry)| {
                    (replica.store.position(key), (!entry.is_delta()).then(|| entry.version()))
                })
                .collect();
            let Taken { refused, gone, .. } =
                merge(replica, EntrySender { actor: from, read: clock }, entries.into_iter());
            let clock = replica.clock.send_time();
            let differs = |(at, given): &(Position, Option<u64>)| {
                replica.store.version_at(*at).is_some_and(|held| Some(held) != *given)
            };
            let merged = given.into_iter().filter(differs).map(|(at, _)| at);
            let wanted = want.len();
            want.extend(merged);
            let refused_keys = replica.store.capacity_of(from).refuses();
            let is_left_out =
                |index| index < wanted && replica.store.may_omit_for(from, refused_keys, want[index]);
            let Collected { entries, answered, handed, .. } =
                collect(replica, node, &want, halvings, is_left_out);
            let merged = want.split_off(answered.max(wanted));
            let answered = answered.min(wanted) as u32;
            SyncReply::Exchange { clock, entries, answered, merged, refused, gone, handed, unused: [0; 2] }
        }
        SyncRequest::Done { until, owners, common, gone } => {
            replica.remove_reported_dead(&gone);
            if common != seen_by(replica, from, &common) {
                // The slots that were compared are no longer the slots that both nodes hold.
                return Ok(SyncAnswer::Ready(SyncReply::Moved));
            }
            let clock = replica.clock.send_time();
            replica.progress().merge_table(&owners, clock);
            if until > Hlc::ZERO && common.proves() {
                replica.progress().handle_synced(from, until, &owners.held);
            }
            SyncReply::Done
        }
    };
    Ok(SyncAnswer::Ready(reply))
}

fn list(replica: &Replica, slots: &SlotSet, from: Position) -> SyncReply {
    let limit = replica.store.fault_points().limit(Limit::SyncVersions, VERSIONS_LIMIT);
    let (items, next) =
        version_page(replica.store.versions(slots.iter(), from, replica.clock.due_ms()), limit);
    SyncReply::Versions { items, next }
}

/// Starts the comparison if both nodes have the same terms.
fn root(
    replica: &Replica,
    from: ActorId,
    theirs: Hlc,
    terms: Terms,
    compared: &[u8],
    now: Instant,
) -> Result<SyncAnswer, &'static str> {
    let (common, repeated) = match terms {
        Terms::Digest(digest) => {
            replica.follow(theirs, Stamp::ZERO);
            let own = replica.cluster.lock().common(from.get(), replica.incarnation);
            ((digest == digest_of(replica.store.flushed(), &own)).then_some(own), None)
        }
        Terms::Full { common, repeated } => {
            replica.follow(theirs, repeated.flushed);
            ((common == seen_by(replica, from, &common)).then_some(common), Some(repeated))
        }
    };
    let Some(common) = common else {
        let common = replica.cluster.lock().common(from.get(), replica.incarnation);
        let clock = replica.clock.send_time();
        let flushed = replica.store.flushed();
        return Ok(SyncAnswer::Ready(SyncReply::Terms { clock, flushed, common }));
    };
    let has_full_terms = repeated.is_some();
    let received_table = repeated.map_or_default(|repeated| repeated.owners);
    let ended = replica.progress().merge_table(&received_table, replica.clock.send_time());
    // Both sides collect tombstones before comparing, so that they agree on which are gone.
    replica.remover().collect(now);
    let clock = replica.clock.send_time();
    let repeated = (has_full_terms || replica.remover().should_send_progress(from, now)).then(|| {
        let mut owners = replica.progress().publish_table(from, now, clock);
        owners.leave_out(&received_table);
        owners.ended = ended;
        RepeatedState { flushed: replica.store.flushed(), owners }
    });
    let given = Some(replica.foreign_copies().given(clock).min(replica.confirmed_for(from)))
        .filter(|given| *given < clock);
    let slots = slots(replica, from, &common);
    // The peer may count a purge as seen that this node could not apply. In that case only a repair delivers
    // the current values.
    let is_unchecked = compared.is_empty() && !slots.is_empty() && replica.progress().needs_repair(from);
    let root = Root {
        theirs,
        held: received_table.held,
        proves: common.proves() && !is_unchecked,
        clock,
        given,
        repeated,
    };
    if compared.is_empty() {
        return Ok(SyncAnswer::Ready(root.reply(replica, from, Bytes::new(), true)));
    }
    Comparing::begin(replica, from, common, &slots, compared, Some(root))
}

impl Comparing {
    fn begin(
        replica: &Replica,
        from: ActorId,
        common: Common,
        slots: &[u16],
        compared: &[u8],
        root: Option<Root>,
    ) -> Result<SyncAnswer, &'static str> {
        let responder = Responder::new(slots, compared).map_err(|_| INVALID_COMPARISON)?;
        Ok(Box::new(Self { responder, from, common, root }).step(replica))
    }

    /// Does about one millisecond of work.
    pub(crate) fn step(mut self: Box<Self>, replica: &Replica) -> SyncAnswer {
        let Some(reconcile::Answer { bytes, equal }) = self.responder.step(&replica.store) else {
            return SyncAnswer::Working(self);
        };
        if self.common != seen_by(replica, self.from, &self.common) {
            return SyncAnswer::Ready(SyncReply::Moved);
        }
        let compared = bytes.into();
        SyncAnswer::Ready(match self.root {
            Some(root) => root.reply(replica, self.from, compared, equal),
            None => SyncReply::Compare { compared },
        })
    }
}

impl Root {
    fn reply(self, replica: &Replica, from: ActorId, compared: Bytes, equal: bool) -> SyncReply {
        if equal && self.proves {
            replica.progress().handle_synced(from, self.theirs, &self.held);
        }
        SyncReply::Root { clock: self.clock, given: self.given, repeated: self.repeated, compared }
    }
}

/// Returns the terms from which this node and the initiator derive their common slots. The initiator's
/// statement about itself overrides any earlier information.
fn seen_by(replica: &Replica, asker: ActorId, claimed: &Common) -> Common {
    let own = replica.cluster.lock().common(asker.get(), replica.incarnation);
    Common { asker_has_released: claimed.asker_has_released, ..own }
}

/// Returns the slots that both nodes hold under `common`.
fn slots(replica: &Replica, asker: ActorId, common: &Common) -> Vec<u16> {
    replica.cluster.lock().slots_in_common(common, asker.get(), replica.incarnation).iter().collect()
}
