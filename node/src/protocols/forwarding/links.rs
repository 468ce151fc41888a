//! Chooses the owner that executes the commands of a slot.
//!
//! An owner replies to an update before the other owners have it. The slot therefore stays with that owner, so that
//! this node's clients read their writes. Another owner must first [confirm](super::updated_slots) that it has the update.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rumour_crdt::Hlc;
use rumour_transport::Peer;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::prober::Prober;
use super::queue::OwnerQueue;
use super::turns::ForwardingTurns;
use super::{ExecutingNode, Work};
use crate::cluster::placement::{Owners, Share};
use crate::cluster::slot::SLOTS;
use crate::protocols::peers::send_queue::{Health, Patience};

/// How long the order of the owners is used before it is computed again.
const RANKING_LIFETIME: Duration = Duration::from_millis(100);
/// How long a slot stays with an owner that responds, after its last update.
const AFFINITY_LIFETIME: Duration = Duration::from_secs(10);

/// The connection to one peer.
pub(super) struct Link {
    pub(super) peer: Peer,
    pub(super) incarnation: u64,
    /// The peer's index among the members.
    member: Option<u8>,
    /// Its index among the members of the previous configuration.
    former_member: Option<u8>,
    pub(super) has_redis: bool,
    pub(super) prober: Arc<Prober>,
    /// Each request in flight that has bypassed the queue holds a reference.
    pub(super) unqueued: Arc<()>,
    pub(super) queue: OwnerQueue,
    /// Wakes the task that sends the batches, once there is one.
    pub(super) sender: Option<Arc<Notify>>,
    /// The value of [`Links::updates`] after the latest updates that this peer has executed.
    pub(super) last_updates: u64,
}

impl Link {
    fn new(prober: Arc<Prober>, peer: Peer) -> Self {
        let incarnation = peer.info().incarnation;
        let queue = OwnerQueue::new(Patience::default());
        Self {
            peer,
            incarnation,
            member: None,
            former_member: None,
            has_redis: true,
            prober,
            unqueued: Arc::default(),
            queue,
            sender: None,
            last_updates: 0,
        }
    }

    pub(super) fn health(&self, now: Instant) -> Health {
        self.queue.health(now).max(self.queue.patience.judge(self.prober.silence(now)))
    }

    pub(super) fn awaits_reply(&self) -> bool {
        self.queue.awaits_reply() || Arc::strong_count(&self.unqueued) > 1
    }

    fn can_execute(&self, work: &Work) -> bool {
        self.has_redis || *work == Work::Call
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.sender.iter().for_each(|sender| sender.notify_one());
    }
}

/// The owner that has executed the latest update of a slot.
#[derive(Debug, Clone, Copy)]
pub(super) struct Affinity {
    pub(super) incarnation: u64,
    /// A time of that owner which covers the updates that it has answered.
    pub(super) written: Hlc,
    pub(super) answered_at: Instant,
}

/// The links to the connected members, and the affinities of the slots.
#[derive(Default)]
pub(super) struct Links {
    /// From the best to ask to the worst.
    pub(super) all: Vec<Link>,
    owners: Option<Arc<Owners>>,
    /// Whether a member is still copying its slots.
    pub(super) is_moving: bool,
    pub(super) ranked_at: Option<Instant>,
    /// By slot. Empty until the first update.
    affinities: Vec<Option<Affinity>>,
    /// A number that rises whenever an owner has executed updates.
    pub(super) updates: u64,
    /// The value of `updates` up to which the owners have replicated them.
    pub(super) spread: u64,
    pub(super) turns: ForwardingTurns,
}

impl Links {
    pub(super) fn needs_ranking(&self, now: Instant) -> bool {
        self.ranked_at.is_none_or(|at| now >= at + RANKING_LIFETIME)
    }

    /// Sets the connected members, from the best to ask to the worst, and the owners of the slots.
    pub(super) fn rank(
        &mut self,
        peers: Vec<Peer>,
        owners: Option<Arc<Owners>>,
        prober: impl Fn(&Peer) -> Arc<Prober>,
        now: Instant,
    ) {
        let members = owners.as_ref().map_or(&[][..], |owners| owners.configuration().members());
        let former_members = owners.as_ref().map_or(&[][..], |owners| owners.former_members());
        let mut before = std::mem::take(&mut self.all);
        for peer in peers {
            let is_same = |link: &Link| {
                link.incarnation == peer.info().incarnation && link.peer.since() == peer.since()
            };
            let mut link = match before.iter().position(is_same) {
                Some(index) => before.swap_remove(index),
                None => Link::new(prober(&peer), peer),
            };
            link.member = index_among(members, link.incarnation);
            link.former_member = index_among(former_members, link.incarnation);
            self.all.push(link);
        }
        self.owners = owners;
        self.ranked_at = Some(now);
    }

    pub(super) fn to(&mut self, incarnation: u64) -> Option<&mut Link> {
        self.all.iter_mut().find(|link| link.incarnation == incarnation)
    }

    pub(super) fn affinity(&self, slot: u16, now: Instant) -> Option<Affinity> {
        let affinity = (*self.affinities.get(usize::from(slot))?)?;
        (now < affinity.answered_at + AFFINITY_LIFETIME).then_some(affinity)
    }

    pub(super) fn set_affinity(&mut self, slot: u16, affinity: Affinity) {
        self.affinities.resize(SLOTS, None);
        let place = &mut self.affinities[usize::from(slot)];
        let earlier = place.filter(|earlier| earlier.incarnation == affinity.incarnation);
        let written = earlier.map_or(affinity.written, |earlier| earlier.written.max(affinity.written));
        *place = Some(Affinity { written, ..affinity });
    }

    /// Treats the updates of a slot as lost, unless the owner has answered later ones.
    pub(super) fn give_up(&mut self, slot: u16, lost: Affinity) {
        if let Some(place) = self.affinities.get_mut(usize::from(slot)) {
            place.take_if(|it| (it.incarnation, it.written) == (lost.incarnation, lost.written));
        }
    }

    /// Returns those of the slots whose latest updates an incarnation other than `executor` has executed.
    pub(super) fn updated_elsewhere(
        &self,
        slots: impl IntoIterator<Item = u16>,
        executor: u64,
        now: Instant,
    ) -> BTreeMap<u16, Affinity> {
        let updated = slots.into_iter().filter_map(|slot| Some((slot, self.affinity(slot, now)?)));
        updated.filter(|(_, affinity)| affinity.incarnation != executor).collect()
    }

    /// Returns the peer that has a slot's updates in flight, or else the one that has executed the latest.
    pub(super) fn latest_executor(
        &self,
        slot: u16,
        in_flight: Option<ExecutingNode>,
        now: Instant,
    ) -> Option<u64> {
        match in_flight {
            Some(ExecutingNode::Peer(incarnation)) => Some(incarnation),
            _ => self.affinity(slot, now).map(|affinity| affinity.incarnation),
        }
    }

    /// Returns a common owner of the slots that can execute `work`. `executor` is where the first slot has updates in
    /// flight, and `failures` counts how often an incarnation has not executed the command.
    pub(super) fn choose(
        &self,
        slots: &(impl Iterator<Item = u16> + Clone),
        executor: Option<ExecutingNode>,
        work: &Work,
        failures: impl Fn(u64) -> usize,
        now: Instant,
    ) -> Option<&Link> {
        let owners = self.owners.as_ref()?;
        let previous = self.latest_executor(slots.clone().next()?, executor, now);
        let mut best = None;
        for link in &self.all {
            let is_owner =
                link.member.is_some_and(|it| slots.clone().all(|slot| owners.now(slot).contains(&it)));
            // The former owners serve a slot until the new ones have copied it.
            let was_owner = |member| slots.clone().all(|slot| owners.before(slot).contains(&member));
            let is_moving = || self.is_moving && link.former_member.is_some_and(was_owner);
            if !(is_owner || is_moving()) || !link.can_execute(work) {
                continue;
            }
            // An owner that is late because of its load may be slow to replicate too, so the slot stays with it.
            let is_change = previous.is_some_and(|previous| previous != link.incarnation);
            let health = link.health(now);
            let rank = (failures(link.incarnation), !is_owner, is_change, health);
            if rank == (0, false, false, Health::Prompt) {
                return Some(link);
            }
            if health != Health::Silent && best.is_none_or(|(best, _)| rank < best) {
                best = Some((rank, link));
            }
        }
        best.map(|(_, link)| link)
    }
}

fn index_among(members: &[Share], incarnation: u64) -> Option<u8> {
    u8::try_from(members.iter().position(|member| member.incarnation == incarnation)?).ok()
}
