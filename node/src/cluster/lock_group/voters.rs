//! Decides which members vote.

use std::collections::BTreeSet;

use crate::cluster::configuration::GroupView;
use crate::cluster::placement::{Share, VOTERS_LIMIT, incarnations};

/// What the leader knows about the other nodes besides its [`GroupView`].
#[derive(Debug, Default)]
pub(crate) struct Followers {
    /// The nodes that respond to the leader and have nearly all of its log, including the leader itself.
    pub(crate) current: BTreeSet<u64>,
    /// The nodes that are about to stop.
    pub(crate) retiring: BTreeSet<u64>,
    pub(crate) with_faulty_clocks: BTreeSet<u64>,
}

/// The leader's next step.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Record these as the next voters.
    Change(Vec<Share>),
    /// Replicate the log to exactly these other nodes, so that they can become voters.
    Teach(BTreeSet<u64>),
}

/// Returns the first voters of a generation. Members in `preferred` are chosen first.
pub(crate) fn first(view: &GroupView, preferred: &BTreeSet<u64>) -> Vec<Share> {
    let (kept, others): (Vec<_>, Vec<_>) =
        view.live_members().partition(|node| preferred.contains(&node.incarnation));
    let mut voters = additions(&[], kept);
    voters.extend(additions(&voters, others));
    voters
}

/// Returns the voter that should lead instead of this node, if this node should resign.
pub(crate) fn successor(view: &GroupView, voters: &[Share], followers: &Followers) -> Option<u64> {
    let is_fit = |node: u64| stays(view, followers, node) && !followers.with_faulty_clocks.contains(&node);
    let mut others =
        voters.iter().map(|voter| voter.incarnation).filter(|voter| followers.current.contains(voter));
    if is_fit(view.me) { None } else { others.find(|voter| is_fit(*voter)) }
}

/// Returns the leader's next step towards the best voters. It removes before it adds: if it replaced a dead
/// voter in one step, a second death would leave less than half of the old set.
pub(crate) fn plan(view: &GroupView, voters: &[Share], followers: &Followers) -> Step {
    let without = |is_removed: &dyn Fn(u64) -> bool| {
        let kept =
            voters.iter().filter(|voter| voter.incarnation == view.me || !is_removed(voter.incarnation));
        Vec::from_iter(kept.cloned())
    };
    let can_commit = |set: &[Share]| 2 * (&incarnations(set) & &followers.current).len() > set.len();
    let staying = without(&|voter| !stays(view, followers, voter));
    if staying.len() < voters.len() && can_commit(&staying) {
        return Step::Change(staying);
    }
    let is_candidate = |node: &&Share| !voters.contains(node) && stays(view, followers, node.incarnation);
    let candidates = Vec::from_iter(view.live_members().filter(is_candidate));
    let wanted = additions(voters, candidates.clone());
    if let Some(ready) = wanted.iter().find(|node| followers.current.contains(&node.incarnation)) {
        return Step::Change([voters, std::slice::from_ref(ready)].concat());
    }
    let is_crowded = |voter: &&Share| {
        let has_emptier_zone = |node: &&Share| in_zone(voters, node) + 2 <= in_zone(voters, voter);
        voter.incarnation != view.me && candidates.iter().any(has_emptier_zone)
    };
    let is_healthy = voters.len() == VOTERS_LIMIT && incarnations(voters).is_subset(&followers.current);
    match voters.iter().find(is_crowded).filter(|_| is_healthy) {
        Some(crowded) => Step::Change(without(&|voter| voter == crowded.incarnation)),
        None => Step::Teach(incarnations(&wanted)),
    }
}

fn stays(view: &GroupView, followers: &Followers, node: u64) -> bool {
    view.is_member(node)
        && !view.dead.contains(&node)
        && !view.departing.contains(&node)
        && !followers.retiring.contains(&node)
}

fn in_zone(voters: &[Share], node: &Share) -> usize {
    voters.iter().filter(|voter| voter.zone == node.zone).count()
}

/// Returns the candidates that fill up `voters`, each from the zone with the fewest voters.
fn additions(voters: &[Share], mut candidates: Vec<&Share>) -> Vec<Share> {
    let mut all = voters.to_vec();
    while all.len() < VOTERS_LIMIT
        && let Some(at) = (0..candidates.len()).min_by_key(|at| in_zone(&all, candidates[*at]))
    {
        all.push(candidates.remove(at).clone());
    }
    all.split_off(voters.len())
}

#[cfg(test)]
pub(super) mod tests {
    use std::num::NonZeroU16;

    use super::*;

    /// Returns one member for each letter, which is its zone. Incarnations count from zero.
    pub(in crate::cluster::lock_group) fn members(zones: &str) -> Vec<Share> {
        let member = |(zone, incarnation): (char, u64)| {
            let node = format!("n{incarnation}").parse().unwrap();
            Share { node, incarnation, weight: NonZeroU16::MIN, zone: zone.into() }
        };
        zones.chars().zip(0..).map(member).collect()
    }

    fn healthy(zones: &str) -> (GroupView, Followers) {
        let members = members(zones);
        let all = incarnations(&members);
        (
            GroupView { members, present: all.clone(), ..GroupView::default() },
            Followers { current: all, ..Followers::default() },
        )
    }

    #[test]
    fn first_voters_are_spread_over_zones() {
        let (view, _) = healthy("aaaaabbc");
        assert_eq!(incarnations(&first(&view, &BTreeSet::new())), [0, 1, 5, 6, 7].into());
        assert_eq!(incarnations(&first(&view, &[2, 3, 4].into())), [2, 3, 4, 5, 7].into());
    }

    #[test]
    fn dead_voter_is_removed_before_a_learner_is_promoted() {
        let (mut view, mut followers) = healthy("aaaa");
        view.dead.insert(2);
        followers.current = [0, 1].into();
        let all = view.members.clone();
        assert_eq!(plan(&view, &all[..3], &followers), Step::Change(all[..2].to_vec()));
        assert_eq!(plan(&view, &all[..2], &followers), Step::Teach([3].into()));
        followers.current.insert(3);
        assert_eq!(plan(&view, &all[..2], &followers), Step::Change([&all[..2], &all[3..]].concat()));
        // The remaining voters would have no majority.
        followers.current = [0].into();
        assert_eq!(plan(&view, &all[..3], &followers), Step::Teach([3].into()));
    }

    #[test]
    fn crowded_zone_gives_up_a_voter_once() {
        let (view, followers) = healthy("aaabbc");
        let Step::Change(fewer) = plan(&view, &view.members[..5], &followers) else { panic!("no change") };
        let Step::Change(spread) = plan(&view, &fewer, &followers) else { panic!("no change") };
        assert_eq!(incarnations(&spread), [0, 2, 3, 4, 5].into());
        assert_eq!(plan(&view, &spread, &followers), Step::Teach(BTreeSet::new()));
    }

    #[test]
    fn leader_resigns_only_to_a_voter_that_is_fit() {
        let (view, mut followers) = healthy("aaa");
        assert_eq!(successor(&view, &view.members, &followers), None);
        followers.with_faulty_clocks = [0, 1].into();
        assert_eq!(successor(&view, &view.members, &followers), Some(2));
        followers.retiring.insert(2);
        assert_eq!(successor(&view, &view.members, &followers), None);
    }
}
