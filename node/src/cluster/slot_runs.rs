//! Records since which write of one writer each slot has had some property without a break.

use serde::{Deserialize, Serialize};

use super::slot_set::SlotSet;

/// Maximum number of groups of slots. The oldest two are then joined, which only forgets a part of the past.
const GROUPS_LIMIT: usize = 4;

/// Disjoint groups of slots, oldest first, each with the sequence number after which its run began.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SlotRuns(Vec<(SlotSet, u64)>);

impl SlotRuns {
    /// Starts a run after the write `seq` for those of `slots` that have none. Returns whether there were any.
    pub(crate) fn start(&mut self, slots: &SlotSet, seq: u64) -> bool {
        let new = self.0.iter().fold(slots.clone(), |new, (running, _)| &new & &!running);
        if new.is_empty() {
            return false;
        }
        self.0.push((new, seq));
        if self.0.len() > GROUPS_LIMIT {
            let (oldest, since) = self.0.remove(0);
            self.0[0] = (&self.0[0].0 | &oldest, self.0[0].1.max(since));
        }
        true
    }

    /// Ends the runs of all slots except these. Returns whether any ended.
    pub(crate) fn retain(&mut self, slots: &SlotSet) -> bool {
        let mut has_ended = false;
        self.0.retain_mut(|(running, _)| {
            let kept = &*running & slots;
            has_ended |= std::mem::replace(running, kept) != *running;
            !running.is_empty()
        });
        has_ended
    }

    /// Returns the sequence number after which the run of a slot began.
    pub(crate) fn start_of(&self, slot: u16) -> Option<u64> {
        self.0.iter().take(GROUPS_LIMIT).find(|(running, _)| running.contains(slot)).map(|(_, since)| *since)
    }

    /// Returns the groups of slots that have a run both here and in `other`, each with the later start.
    pub(crate) fn shared_with<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (SlotSet, u64)> + 'a {
        let pairs = self
            .0
            .iter()
            .flat_map(|ours| other.0.iter().take(GROUPS_LIMIT).map(move |theirs| (ours, theirs)));
        pairs
            .map(|(ours, theirs)| (&ours.0 & &theirs.0, ours.1.max(theirs.1)))
            .filter(|(slots, _)| !slots.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_that_returns_starts_a_new_run() {
        let slots = |slots: &[u16]| slots.iter().copied().collect::<SlotSet>();
        let (mut ours, mut theirs) = (SlotRuns::default(), SlotRuns::default());
        assert!(ours.start(&slots(&[1, 2]), 10) && !ours.start(&slots(&[2]), 15));
        assert!(ours.retain(&slots(&[1])) && !ours.retain(&slots(&[1, 2])));
        ours.start(&slots(&[1, 2, 3]), 20);
        theirs.start(&slots(&[1, 2]), 12);
        assert_eq!(Vec::from_iter(ours.shared_with(&theirs)), [(slots(&[1]), 12), (slots(&[2]), 20)]);
    }
}
