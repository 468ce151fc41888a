//! Decides which writes count as [merged](super::merged_writes). There are three kinds of evidence:
//!
//! - A writer reports that this node has acknowledged a run of its writes, to slots that this node held throughout.
//! - A complete sync session has pulled everything from a peer, which passes on the peer's own set.
//! - All members agree that each has everything up to some time. Only this covers writers that this node and its
//!   peers never heard from, such as those of a snapshot.

use std::collections::BTreeMap;

use rumour_crdt::{ActorId, Dot, DotSet, Hlc};

use crate::cluster::placement::Lineage;
use crate::cluster::slot_runs::SlotRuns;
use crate::cluster::slot_set::SlotSet;
use crate::replica::progress::merged_writes::Layer;

/// Maximum number of writers whose writes wait for an agreement.
const SIGHTED_LIMIT: usize = 4096;

#[derive(Debug)]
pub(crate) struct WriterCoverage {
    pub(crate) lineage: Option<Lineage>,
    pub(crate) holds: SlotSet,
    /// The number of changes of `holds`, and this node's clock at the latest.
    pub(crate) changes: u64,
    pub(crate) changed: Hlc,
    /// The slots that this node has held since it started, before which no write was sent to it.
    held_from_start: SlotRuns,
    /// For each writer, the writes since which this node has held its slots.
    held: BTreeMap<ActorId, SlotRuns>,
    /// The writes that no agreement covers yet: for each writer, the oldest sighting and the latest.
    sighted: BTreeMap<ActorId, [Sighting; 2]>,
    /// An agreed time, and the local time at which this node learned of it.
    earlier_agreement: (Hlc, Hlc),
    /// For each peer, its merged writes at a time by its clock, until this node has pulled all that it had then.
    offered: BTreeMap<ActorId, (Hlc, Vec<Layer>)>,
    /// For each peer and slot, the latest time of an entry that sync has refused as too far in the future. Its older
    /// writes were refused with it, so evidence from before that time does not count in the slot.
    refused: BTreeMap<(ActorId, u16), Hlc>,
}

/// This node knew of a writer's write `seq` at the local time `at`.
#[derive(Debug, Clone, Copy)]
struct Sighting {
    seq: u64,
    at: Hlc,
}

impl Default for WriterCoverage {
    fn default() -> Self {
        let holds = SlotSet::all();
        let mut held_from_start = SlotRuns::default();
        held_from_start.start(&holds, 0);
        Self {
            lineage: Default::default(),
            holds,
            changes: Default::default(),
            changed: Default::default(),
            held_from_start,
            held: Default::default(),
            sighted: Default::default(),
            earlier_agreement: Default::default(),
            offered: Default::default(),
            refused: Default::default(),
        }
    }
}

fn run(slots: SlotSet, writer: ActorId, since: u64, until: u64) -> Layer {
    let mut dots = DotSet::default();
    dots.insert_range(writer, since.saturating_add(1), until);
    Layer { slots, dots }
}

impl WriterCoverage {
    /// Follows the configuration. Returns whether the cluster is the same as before.
    pub(crate) fn follow(&mut self, lineage: Option<Lineage>, holds: &SlotSet, clock: Hlc) -> bool {
        let is_same_cluster = std::mem::replace(&mut self.lineage, lineage) == lineage;
        if !is_same_cluster || self.holds != *holds {
            self.holds = holds.clone();
            self.changes += 1;
            self.changed = clock;
            self.held.values_mut().chain([&mut self.held_from_start]).for_each(|runs| _ = runs.retain(holds));
            self.offered.clear();
        }
        is_same_cluster
    }

    /// Forgets the writers that are not in `owners`.
    pub(crate) fn retain(&mut self, is_owner: impl Fn(&ActorId) -> bool) {
        self.held.retain(|writer, _| is_owner(writer));
        self.offered.retain(|peer, _| is_owner(peer));
        self.refused.retain(|(peer, _), _| is_owner(peer));
    }

    /// Records that a writer had minted nothing after `minted` at some moment after the latest change of slots.
    pub(crate) fn note_minted(&mut self, writer: ActorId, minted: u64) {
        self.held.entry(writer).or_insert_with(|| self.held_from_start.clone()).start(&self.holds, minted);
    }

    /// Returns the writes that are merged because this node has acknowledged a writer's `sent` runs up to `until`.
    pub(crate) fn delivered(&self, writer: ActorId, sent: &SlotRuns, until: u64) -> Vec<Layer> {
        let shared = self.held.get(&writer).into_iter().flat_map(|held| held.shared_with(sent));
        shared.map(|(slots, since)| run(slots, writer, since, until)).collect()
    }

    /// Returns the write after which a writer has sent all its writes to a slot while this node held it.
    pub(crate) fn run_start(&self, writer: ActorId, sent: &SlotRuns, slot: u16) -> Option<u64> {
        Some(self.held.get(&writer)?.start_of(slot)?.max(sent.start_of(slot)?))
    }

    /// Records the merged writes that a peer had at its time `clock`, in the slots of a session that has succeeded.
    /// Returns those that count, now that this node has pulled all that the peer had at its time `pulled`.
    pub(crate) fn pulled(
        &mut self,
        peer: ActorId,
        clock: Hlc,
        layers: Vec<Layer>,
        pulled: Hlc,
    ) -> Vec<Layer> {
        // Large entries arrive after their session, so only an earlier offer may be complete.
        let offers = self.offered.remove(&peer).into_iter().chain([(clock, layers)]);
        let (complete, open): (Vec<_>, Vec<_>) = offers.partition(|(clock, _)| *clock <= pulled);
        self.offered.extend(open.into_iter().next().map(|offer| (peer, offer)));
        let accepted = self.accepted_slots(pulled);
        let layers = complete.into_iter().flat_map(|(_, layers)| layers);
        layers.map(|layer| Layer { slots: &layer.slots & &accepted, ..layer }).collect()
    }

    /// Records that sync has refused an entry whose latest write has this time.
    pub(crate) fn note_refused(&mut self, peer: ActorId, slot: u16, time: Hlc) {
        let latest = self.refused.entry((peer, slot)).or_default();
        *latest = time.max(*latest);
    }

    /// Returns the slots in which sessions that reach `until` cannot have refused an entry.
    fn accepted_slots(&self, until: Hlc) -> SlotSet {
        let refused = self.refused.iter().filter(|(_, time)| **time > until).map(|((_, slot), _)| *slot);
        !&SlotSet::from_iter(refused)
    }

    /// Records that a write was seen at the local time `at`.
    pub(crate) fn sight(&mut self, Dot { actor, seq }: Dot, at: Hlc) {
        let has_room = self.sighted.len() < SIGHTED_LIMIT;
        match self.sighted.get_mut(&actor) {
            Some([_, latest]) if seq > latest.seq => *latest = Sighting { seq, at },
            None if has_room => _ = self.sighted.insert(actor, [Sighting { seq, at }; 2]),
            _ => {}
        }
    }

    /// Returns the writes that are merged because every member has all that any member had at `agreed`. `clock` is
    /// the local time. `has_ended` returns whether a writer had ended by then.
    pub(crate) fn agreed(&mut self, agreed: Hlc, clock: Hlc, has_ended: impl Fn(ActorId) -> bool) -> Layer {
        // A running writer may store an earlier write later, but before it takes part in the next agreement.
        let (earlier, learned) = self.earlier_agreement;
        let is_later = agreed > learned;
        if is_later {
            self.earlier_agreement = (agreed, clock);
        }
        self.refused.retain(|_, time| *time > agreed);
        // A later agreement must cover the same writes in the slots that this one skips. New writers need room too.
        let keeps_sightings = !self.refused.is_empty() && self.sighted.len() < SIGHTED_LIMIT / 2;
        let mut dots = DotSet::default();
        if agreed > self.changed {
            self.sighted.retain(|writer, [oldest, latest]| {
                let until = if has_ended(*writer) {
                    agreed
                } else if is_later {
                    earlier
                } else {
                    Hlc::ZERO
                };
                let Some(covered) = [*latest, *oldest].into_iter().find(|one| one.at < until) else {
                    return true;
                };
                dots.insert_range(*writer, 1, covered.seq);
                *oldest = *latest;
                keeps_sightings || covered.seq < latest.seq
            });
        }
        Layer { slots: &self.holds & &self.accepted_slots(agreed), dots }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_ends_when_its_sender_leaves() {
        let mut coverage = WriterCoverage::default();
        coverage.note_refused(ActorId::new(1), 7, Hlc::MAX);
        for is_owner in [true, false] {
            coverage.retain(|_| is_owner);
            assert_eq!(coverage.accepted_slots(Hlc::ZERO).contains(7), !is_owner);
        }
    }

    #[test]
    fn slot_of_a_refused_entry_is_covered_only_once_sync_has_passed_its_time() {
        let at = Hlc::from_bits;
        let peer = ActorId::new(1);
        let mut coverage = WriterCoverage::default();
        coverage.note_refused(ActorId::new(1), 7, at(100));
        for (until, is_covered) in [(99, false), (100, true)] {
            let offer = vec![run(SlotSet::all(), peer, 0, 5)];
            let mut layers = coverage.pulled(peer, at(50), offer, at(until));
            layers.push(coverage.agreed(at(until), at(200), |_| true));
            assert_eq!(layers.len(), 2);
            for layer in layers {
                assert_eq!(layer.slots.contains(7), is_covered);
                assert!(layer.slots.contains(8));
            }
        }
    }

    #[test]
    fn later_agreement_covers_the_writes_of_a_skipped_slot() {
        let at = Hlc::from_bits;
        let mut coverage = WriterCoverage::default();
        coverage.sight(Dot { actor: ActorId::new(1), seq: 5 }, at(10));
        coverage.note_refused(ActorId::new(1), 7, at(100));
        coverage.agreed(at(99), at(200), |_| true);

        let layer = coverage.agreed(at(100), at(201), |_| true);
        assert!(layer.slots.contains(7));
        assert!(!layer.dots.is_empty());
        assert!(coverage.sighted.is_empty());
    }
}
