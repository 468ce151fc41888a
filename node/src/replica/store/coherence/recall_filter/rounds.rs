//! Decides when this node compares its keys with each other owner, and when the results cover all of them. No I/O.
//!
//! A *round* ends once every connected owner has been compared since it began. It starts again if the owners change or
//! slots move, because a key could then pass from an owner that comes later in the round to an earlier one. For the same
//! reason, all comparisons of a round are due at once, and a repair before that time does not count.

use std::collections::BTreeMap;
use std::time::Duration;

use rumour_crdt::ActorId;
use tokio::time::Instant;

/// The longest time between two rounds. They also repair differences that nothing else has noticed.
const INTERVAL: Duration = Duration::from_mins(8);
/// The longest time between two comparisons with an owner, even if no round can end.
const OWNER_INTERVAL: Duration = Duration::from_mins(9);
/// The time between two rounds while the filter is crowded, but no request uses it.
const UNUSED_INTERVAL: Duration = Duration::from_secs(30);

/// The number of a round.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Round(u64);

/// How much the filter needs a new round.
#[derive(Debug, Clone, Copy)]
pub(super) enum Need {
    /// This node evicts nothing.
    Unused,
    HasRoom,
    Crowded {
        is_in_use: bool,
    },
}

/// The current round.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    current: Round,
    owners: BTreeMap<ActorId, Owner>,
    is_moving: bool,
    /// When the latest round ended, unless the owners have changed since.
    ended_at: Option<Instant>,
    has_restarted: bool,
}

#[derive(Debug)]
struct Owner {
    /// When it was last compared, or when it connected.
    compared_at: Instant,
    compared_in: Option<Round>,
}

impl Rounds {
    /// Returns the round for which a comparison that begins now counts, if one is wanted.
    pub(super) fn wanted(&self, need: Need, now: Instant) -> Option<Round> {
        let age = self.ended_at.map_or(Duration::MAX, |ended_at| now.saturating_duration_since(ended_at));
        let is_wanted = match need {
            Need::Unused => false,
            Need::HasRoom => age >= INTERVAL,
            Need::Crowded { is_in_use } => is_in_use || age >= UNUSED_INTERVAL,
        };
        (is_wanted && !self.is_moving).then_some(self.current)
    }

    /// Returns whether a round has ended since the owners last changed.
    pub(super) fn is_complete(&self) -> bool {
        self.ended_at.is_some()
    }

    pub(super) fn track(&mut self, connected: &[ActorId], is_moving: bool, now: Instant) {
        let are_same = connected.len() == self.owners.len()
            && connected.iter().all(|owner| self.owners.contains_key(owner));
        if !are_same || is_moving || self.is_moving {
            self.restart();
        }
        self.is_moving = is_moving;
        self.owners.retain(|owner, _| connected.contains(owner));
        for owner in connected {
            self.owners.entry(*owner).or_insert(Owner { compared_at: now, compared_in: None });
        }
    }

    /// Discards the results of all comparisons, also of those that are running.
    pub(super) fn restart(&mut self) {
        self.current.0 += 1;
        self.ended_at = None;
        self.has_restarted = true;
    }

    /// Returns whether the filter must be cleared before the next comparison.
    pub(super) fn poll_restarted(&mut self) -> bool {
        !self.is_moving && std::mem::take(&mut self.has_restarted)
    }

    pub(super) fn handle_compared(&mut self, owner: ActorId, counts_for: Option<Round>, now: Instant) {
        if let Some(owner) = self.owners.get_mut(&owner) {
            *owner = Owner { compared_at: now, compared_in: counts_for.or(owner.compared_in) };
        }
    }

    /// Begins the next round if the current one has ended, and returns whether it had.
    pub(super) fn poll_finished(&mut self, now: Instant) -> bool {
        let has_ended = !self.owners.is_empty()
            && self.owners.values().all(|owner| owner.compared_in == Some(self.current));
        if has_ended {
            self.current.0 += 1;
            self.ended_at = Some(now);
        }
        has_ended
    }

    pub(super) fn is_due(&self, owner: ActorId, need: Need, now: Instant) -> bool {
        self.owners.get(&owner).is_some_and(|owner| {
            now.saturating_duration_since(owner.compared_at) >= OWNER_INTERVAL
                || self.wanted(need, now).is_some_and(|round| owner.compared_in != Some(round))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWNERS: [ActorId; 2] = [ActorId::new(2), ActorId::new(3)];
    const CROWDED: Need = Need::Crowded { is_in_use: true };

    fn compare(rounds: &mut Rounds, owner: ActorId, now: Instant) -> bool {
        rounds.handle_compared(owner, rounds.wanted(CROWDED, now), now);
        rounds.poll_finished(now)
    }

    fn after_first_round(now: Instant) -> Rounds {
        let mut rounds = Rounds::default();
        rounds.track(&OWNERS, false, now);
        assert_eq!(OWNERS.map(|owner| compare(&mut rounds, owner, now)), [false, true]);
        rounds
    }

    #[tokio::test(start_paused = true)]
    async fn change_of_the_owners_or_a_move_voids_the_running_comparisons() {
        let now = Instant::now();
        for (connected, is_moving) in [(&OWNERS[..1], false), (&OWNERS[..], true)] {
            let mut rounds = after_first_round(now);
            let running = rounds.wanted(CROWDED, now);
            rounds.track(connected, is_moving, now);
            rounds.track(&OWNERS, false, now);

            OWNERS.into_iter().for_each(|owner| rounds.handle_compared(owner, running, now));

            assert!(!rounds.poll_finished(now) && !rounds.is_complete());
            assert!(OWNERS.iter().all(|owner| rounds.is_due(*owner, Need::HasRoom, now)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn comparison_is_due_sooner_the_more_the_filter_needs_it() {
        let began = Instant::now();
        let rounds = after_first_round(began);
        for (need, due_after) in [
            (Need::Unused, OWNER_INTERVAL),
            (Need::HasRoom, INTERVAL),
            (Need::Crowded { is_in_use: false }, UNUSED_INTERVAL),
            (CROWDED, Duration::ZERO),
        ] {
            assert!(rounds.is_due(OWNERS[0], need, began + due_after), "{need:?}");
            assert_eq!(
                rounds.is_due(OWNERS[0], need, began + due_after / 2),
                due_after.is_zero(),
                "{need:?}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn early_repair_does_not_count_for_the_next_round() {
        let began = Instant::now();
        let mut rounds = after_first_round(began);
        let repaired_at = began + INTERVAL / 2;
        rounds.handle_compared(OWNERS[0], rounds.wanted(Need::HasRoom, repaired_at), repaired_at);
        assert!(OWNERS.iter().all(|owner| rounds.is_due(*owner, Need::HasRoom, began + INTERVAL)));
    }

    #[tokio::test(start_paused = true)]
    async fn silent_owner_keeps_the_last_round_in_force_and_causes_no_further_comparisons() {
        let now = Instant::now();
        let mut rounds = after_first_round(now);
        assert!(!compare(&mut rounds, OWNERS[0], now));
        assert!(rounds.is_complete());
        assert!(!rounds.is_due(OWNERS[0], CROWDED, now));
    }
}
