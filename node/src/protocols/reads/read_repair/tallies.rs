//! Counts the answers of a quorum read. Keys with the same owners share one tally.

use std::collections::BTreeMap;

use super::QuorumAnswer;
use crate::base::consistency::{Consistency, Shortfalls, Tally};
use crate::cluster::configuration::ClusterConfig;
use crate::protocols::reads::{ReadKey, ReadKeys, ReadService};

impl QuorumAnswer {
    /// Returns whether this answer counts in the same way for two of the `keys` of a read.
    fn treats_alike(&self, keys: &[ReadKey], one: &ReadKey, other: &ReadKey) -> bool {
        // Slots may have become alike only after their owners were asked.
        let was_asked_alike =
            self.keys.len() == keys.len() || self.keys.contains(one) == self.keys.contains(other);
        was_asked_alike && self.incomplete.contains(&one.at.slot) == self.incomplete.contains(&other.at.slot)
    }
}

impl ReadService {
    /// Returns the tally of the key that is furthest from reaching `level`.
    pub(super) fn tally(&self, keys: &[ReadKey], level: Consistency, answers: &[QuorumAnswer]) -> Tally {
        Tally::least(self.tallies(keys, level, answers).into_iter().map(|(_, tally)| tally))
    }

    /// Returns one key of each set of owners, with its tally.
    pub(super) fn tallies<'a>(
        &self,
        keys: &'a [ReadKey],
        level: Consistency,
        answers: &[QuorumAnswer],
    ) -> Vec<(&'a ReadKey, Tally)> {
        let cluster = self.replica.cluster.lock();
        let are_alike = |one: &&ReadKey, other: &&ReadKey| {
            answers.iter().all(|answer| answer.treats_alike(keys, one, other))
        };
        let distinct = cluster.distinct(keys.iter().map(|key| (key.at.slot, key)), are_alike).into_iter();
        distinct.map(|(slot, key)| (key, self.tally_slot(&cluster, slot, key, level, answers))).collect()
    }

    /// Returns the tally for one slot. An owner whose copy may be incomplete counts only if all
    /// owners have answered, because no better answer exists then.
    fn tally_slot(
        &self,
        cluster: &ClusterConfig,
        slot: u16,
        key: &ReadKey,
        level: Consistency,
        answers: &[QuorumAnswer],
    ) -> Tally {
        let asked = answers.iter().filter(|answer| answer.keys.contains(key));
        let mut by = BTreeMap::new();
        by.extend(asked.clone().map(|answer| (answer.incarnation, answer.given.progress)));
        let steady_ms = self.replica.clock.steady_ms();
        let everyone = cluster.tally_read(Consistency::All, slot, &by, true, steady_ms);
        if everyone.is_reached() {
            return everyone;
        }
        asked
            .filter(|answer| answer.incomplete.contains(&slot))
            .for_each(|answer| _ = by.remove(&answer.incarnation));
        cluster.tally_read(level, slot, &by, true, steady_ms)
    }

    /// Returns whether enough owners of each key can still answer to reach `level`. Owners that are down
    /// cannot.
    pub(super) fn can_reach_level(&self, keys: &[ReadKey], level: Consistency) -> bool {
        let steady_ms = self.replica.clock.steady_ms();
        let cluster = self.replica.cluster.lock();
        let distinct = cluster.distinct(keys.iter().map(|key| (key.at.slot, ())), |(), ()| true);
        distinct.iter().all(|(slot, ())| cluster.may_answer(level, *slot, steady_ms))
    }

    /// Returns whether a key needs one of the `pending` answers, and a retry would ask no other owner. A retry would
    /// only begin the wait for a slow owner again.
    pub(super) fn lacks_only_answers(
        &self,
        keys: &ReadKeys,
        level: Consistency,
        answers: &[QuorumAnswer],
        pending: usize,
    ) -> bool {
        if !self.can_reach_level(keys, level) || self.usable_holders(keys).len() > answers.len() + pending {
            return false;
        }
        let tallies = self.tallies(keys, level, answers);
        let cluster = self.replica.cluster.lock();
        let me = cluster.place_of(self.replica.incarnation);
        tallies.iter().any(|(key, tally)| {
            let answered = answers.iter().filter(|answer| answer.keys.contains(key)).count();
            answered + usize::from(cluster.is_held_by(key.at.slot, me)) < tally.needed
        })
    }

    /// Raises the `best` tally of each slot to that of a failed attempt. The last attempt alone would blame healthy
    /// owners, because the deadline cuts it short.
    pub(super) fn keep_best_tallies(
        &self,
        keys: &ReadKeys,
        level: Consistency,
        answers: &[QuorumAnswer],
        best: &mut BTreeMap<u16, Tally>,
    ) {
        let tallies = self.tallies(keys, level, answers);
        let by_slot = BTreeMap::from_iter(keys.iter().map(|key| (key.at.slot, key)));
        let cluster = self.replica.cluster.lock();
        for (slot, key) in by_slot {
            let alike = tallies.iter().find(|(other, _)| {
                cluster.are_alike(slot, other.at.slot)
                    && answers.iter().all(|answer| answer.treats_alike(keys, key, other))
            });
            let tally = alike
                .map_or_else(|| self.tally_slot(&cluster, slot, key, level, answers), |(_, tally)| *tally);
            let best = best.entry(slot).or_default();
            if tally.answered >= best.answered {
                *best = tally;
            }
        }
    }

    /// Returns the slots that have not reached `level`, and cannot because too many of their owners are down.
    pub(super) fn out_of_reach(&self, tallies: &BTreeMap<u16, Tally>, level: Consistency) -> Shortfalls {
        let steady_ms = self.replica.clock.steady_ms();
        let mut shortfalls = tallies.clone();
        let cluster = self.replica.cluster.lock();
        shortfalls.retain(|slot, tally| !tally.is_reached() && !cluster.may_answer(level, *slot, steady_ms));
        shortfalls
    }
}

/// Returns the slots that no attempt has reached. If the slots took turns to fail, all get the `last` attempt's tally.
pub(super) fn never_reached(mut best: BTreeMap<u16, Tally>, last: Tally) -> Shortfalls {
    if best.values().all(Tally::is_reached) {
        return best.into_keys().map(|slot| (slot, last)).collect();
    }
    best.retain(|_, tally| !tally.is_reached());
    best
}
