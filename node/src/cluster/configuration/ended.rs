//! Incarnations that are known to be dead.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

/// The maximum number of dead incarnations remembered.
const DEAD_LIMIT: usize = 4096;

/// The evidence that an incarnation is dead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum End {
    /// A later incarnation of the node was seen, or it joined another cluster. This is revoked if the
    /// incarnation is seen again.
    Replaced,
    /// The node was stopped, and may restart soon.
    Stopped,
    /// The node left the cluster permanently.
    Left,
    /// An operator declared the node dead.
    Forgotten,
}

/// The dead incarnations, oldest first.
#[derive(Debug, Default)]
pub(super) struct Ended(VecDeque<(u64, End)>);

impl Ended {
    pub(super) fn contains(&self, incarnation: u64) -> bool {
        self.get(incarnation).is_some()
    }

    pub(super) fn is_forgotten(&self, incarnation: u64) -> bool {
        self.get(incarnation) == Some(End::Forgotten)
    }

    /// Returns whether the incarnation stopped for a restart, so that its membership is kept for a while.
    pub(super) fn is_expected_back(&self, incarnation: u64) -> bool {
        self.get(incarnation) == Some(End::Stopped)
    }

    /// Records a death. Weaker evidence never replaces stronger evidence.
    pub(super) fn insert(&mut self, incarnation: u64, end: End) {
        match self.0.iter_mut().find(|(ended, _)| *ended == incarnation) {
            Some((_, known)) if *known == End::Replaced => *known = end,
            Some((_, known)) if *known == End::Stopped && end == End::Left => *known = end,
            Some((_, known)) if end == End::Forgotten => *known = end,
            Some(_) => {}
            None => self.0.push_back((incarnation, end)),
        }
        if self.0.len() > DEAD_LIMIT {
            self.0.pop_front();
        }
    }

    /// Records that an incarnation was seen alive, which revokes `End::Replaced`.
    pub(super) fn lives(&mut self, incarnation: u64) {
        self.0.retain(|(ended, end)| *ended != incarnation || *end != End::Replaced);
    }

    /// Drops all `End::Replaced` records when this node joins another cluster, where those incarnations may
    /// be alive.
    pub(super) fn forget_replaced(&mut self) {
        self.0.retain(|(_, end)| *end != End::Replaced);
    }

    pub(super) fn get(&self, incarnation: u64) -> Option<End> {
        self.0.iter().find(|(ended, _)| *ended == incarnation).map(|(_, end)| *end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEAKEST_FIRST: [End; 4] = [End::Replaced, End::Stopped, End::Left, End::Forgotten];

    #[test]
    fn stronger_evidence_wins_in_any_order() {
        for (rank, stronger) in WEAKEST_FIRST.into_iter().enumerate() {
            for &weaker in &WEAKEST_FIRST[..=rank] {
                for order in [[weaker, stronger], [stronger, weaker]] {
                    let mut ended = Ended::default();
                    order.into_iter().for_each(|end| ended.insert(1, end));
                    assert_eq!(ended.get(1), Some(stronger), "{order:?}");
                    assert_eq!(ended.is_forgotten(1), stronger == End::Forgotten);
                    assert_eq!(ended.is_expected_back(1), stronger == End::Stopped);
                }
            }
        }
    }

    #[test]
    fn only_a_replacement_can_be_revoked() {
        for end in WEAKEST_FIRST {
            let (mut ended, stays) = (Ended::default(), end != End::Replaced);
            (1..=2).for_each(|incarnation| ended.insert(incarnation, end));
            ended.lives(1);
            assert_eq!((ended.contains(1), ended.contains(2)), (stays, true), "{end:?}");
            ended.forget_replaced();
            assert_eq!(ended.contains(2), stays, "{end:?}");
        }
    }

    #[test]
    fn oldest_incarnation_is_dropped_at_the_limit() {
        let last = DEAD_LIMIT as u64;
        let mut ended = Ended((1..last).map(|incarnation| (incarnation, End::Left)).collect());
        ended.insert(last, End::Left);
        assert!(ended.contains(1));
        ended.insert(last + 1, End::Left);
        assert_eq!([1, 2, last + 1].map(|incarnation| ended.contains(incarnation)), [false, true, true]);
    }
}
