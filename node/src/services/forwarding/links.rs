//! Chooses the owner that executes the commands of a slot.
//!
//! An owner replies to an update before the other owners have it. The slot therefore stays with that owner, so that
//! this node's clients read their writes. While that owner is silent, the keys are fetched, and another owner must
//! [confirm](super::updated_slots) that it has the update.

use std::sync::Arc;
use std::time::Duration;

use rumour_crdt::Hlc;
use rumour_transport::Peer;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::queue::{Health, OwnerQueue};
use super::turns::ForwardingTurns;
use crate::cluster::placement::Owners;
use crate::cluster::slot::SLOTS;

/// How long the order of the owners is used before it is computed again.
const RANKING_LIFETIME: Duration = Duration::from_millis(100);
/// How long a slot stays with an owner that responds, after its last update has settled.
const AFFINITY_LIFETIME: Duration = Duration::from_secs(10);

/// The connection to one peer.
pub(super) struct Link {
    pub(super) peer: Peer,
    pub(super) incarnation: u64,
    /// The peer's index among the members.
    member: Option<u8>,
    pub(super) queue: OwnerQueue,
    /// Wakes the task that sends the batches, once there is one.
    pub(super) sender: Option<Arc<Notify>>,
    /// The value of [`Links::updates`] after the latest updates that this peer has executed.
    pub(super) last_updates: u64,
}

impl Link {
    fn new(peer: Peer) -> Self {
        let incarnation = peer.info().incarnation;
        let queue = OwnerQueue::default();
        Self { peer, incarnation, member: None, queue, sender: None, last_updates: 0 }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.sender.iter().for_each(|sender| sender.notify_one());
    }
}

/// The owner that was sent the latest update of a slot.
#[derive(Debug, Clone, Copy)]
pub(super) struct Affinity {
    pub(super) incarnation: u64,
    /// A time of that owner which covers the updates that it has answered, or zero.
    pub(super) written: Hlc,
    /// When the updates have had the time to reach the other owners.
    pub(super) settles_at: Instant,
}

/// The links to the connected members, and the affinities of the slots.
#[derive(Default)]
pub(super) struct Links {
    /// From the best to ask to the worst.
    pub(super) all: Vec<Link>,
    owners: Option<Arc<Owners>>,
    ranked_at: Option<Instant>,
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
    pub(super) fn rank(&mut self, peers: Vec<Peer>, owners: Option<Arc<Owners>>, now: Instant) {
        let members = owners.as_ref().map_or(&[][..], |owners| owners.configuration().members());
        let mut before = std::mem::take(&mut self.all);
        for peer in peers {
            let is_same = |link: &Link| {
                link.incarnation == peer.info().incarnation && link.peer.since() == peer.since()
            };
            let mut link = match before.iter().position(is_same) {
                Some(index) => before.swap_remove(index),
                None => Link::new(peer),
            };
            let member = members.iter().position(|member| member.incarnation == link.incarnation);
            link.member = member.and_then(|member| u8::try_from(member).ok());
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
        (now < affinity.settles_at + AFFINITY_LIFETIME).then_some(affinity)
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

    /// Returns the owner for a command, or `None` if its key must be fetched.
    pub(super) fn choose(&self, slot: u16, now: Instant) -> Option<&Link> {
        let owners = self.owners.as_ref()?.now(slot);
        let candidates =
            self.all.iter().filter(|link| link.member.is_some_and(|member| owners.contains(&member)));
        let is_prompt = |link: &&Link| link.queue.health(now) == Health::Prompt;
        let responds = |link: &&Link| link.queue.health(now) != Health::Silent;
        let affinity = self.affinity(slot, now);
        let previous =
            affinity.and_then(|it| candidates.clone().find(|link| link.incarnation == it.incarnation));
        // An owner that is late because of its load may be slow to replicate too, so the slot stays with it.
        if previous.is_some() || affinity.is_some_and(|affinity| now < affinity.settles_at) {
            return previous.filter(responds);
        }
        candidates.clone().find(is_prompt).or_else(|| candidates.clone().find(responds))
    }
}
