//! Tests of one node's decisions about founding, retries, suspensions and the lock group.

use super::healing::{configuration, first_member_of};
use super::*;
use crate::cluster::configuration::founding::Campaign;
use crate::cluster::placement::{Quiet, Suspension};
use crate::cluster::slot::SLOTS;

/// Returns one of three founders, which has met `peers`.
fn founder(me: u64, peers: &[u64]) -> ClusterConfig {
    let settings = ClusterConfigSettings { founding: Founding::Together(3), ..settings() };
    let mut cluster = ClusterConfig::new(member(me, me), settings);
    for peer in peers {
        cluster.met(founder(*peer, &[]).cluster_state(&name(me), me), 1);
    }
    cluster
}

#[test]
fn founding_vote_is_binding_until_its_candidacy_is_abandoned() {
    let consents = |voter: &mut ClusterConfig, founder: u64, round: u64| {
        voter.consent(&name(founder), Candidacy { founder, round })
    };
    assert!(!consents(&mut founder(2, &[]), 0, 1), "it has not met the candidate");
    for (node, round, stands, is_free) in [
        (1, 3, false, false),
        (0, 1, false, false),
        (0, 2, true, false),
        (0, 2, false, true),
        (0, 3, true, true),
    ] {
        let mut voter = founder(2, &[0, 1]);
        assert_eq!([2, 1, 2].map(|round| consents(&mut voter, 0, round)), [true, false, true]);
        voter.candidacy.handle_campaign(node, Campaign { round, stands });
        assert_eq!(consents(&mut voter, 1, 2), is_free, "n{node}, round {round}, stands: {stands}");
    }
}

#[test]
fn first_name_founds_the_cluster_with_the_votes_of_its_current_round() {
    assert!(founder(0, &[1]).electors().is_none() && founder(1, &[0, 2]).electors().is_none());
    let (mut first, current) = (founder(0, &[1, 2]), Candidacy { founder: 0, round: 1 });
    assert_eq!([(); 2].map(|()| first.electors()), [(); 2].map(|()| Some((current, members(1..3)))));
    assert!(!first.consent(&name(1), Candidacy { founder: 1, round: 1 }));
    let votes = [(1, 1, true), (1, 2, false), (0, 2, true), (1, 2, true)];
    let outcome = votes.map(|(round, by, yes)| first.consented(Candidacy { round, ..current }, by, yes, 1));
    assert_eq!(
        outcome,
        [ConfigOutcome::Nothing, ConfigOutcome::Nothing, ConfigOutcome::Nothing, ConfigOutcome::News]
    );
    assert!(first.has_caught_up() && first.electors().is_none());
}

#[test]
fn pause_after_a_failed_attempt_doubles_up_to_a_limit() {
    let (mut cluster, now, mut rng) = (founder(0, &[]), Instant::now(), SmallRng::seed_from_u64(1));
    for mean_ms in [250, 500, 1_000, 2_000, 4_000, 8_000, 15_000, 15_000, 15_000] {
        cluster.fail(now, &mut rng);
        let pause_ms = (cluster.paused_until.unwrap() - now).as_millis();
        assert!((mean_ms / 2..=mean_ms * 3 / 2).contains(&pause_ms), "{pause_ms} ms for {mean_ms}");
    }
}

#[test]
fn suspension_is_reported_when_it_begins_when_its_loss_is_accepted_and_when_it_ends() {
    let (three, now, wait) = (configuration(3), Instant::now(), Duration::from_secs(120));
    let (slots, missing) = (SlotSet::all(), members([0, 2]));
    let suspended =
        three.amended(Suspension { slots, missing, accept_loss_after: Some(wait), is_lost: false });
    let mut cluster = first_member_of(&three);
    cluster.learn(&suspended, 1);
    assert_eq!(cluster.take_notices(), [Notice::Suspended { slots: SLOTS, missing: vec![name(0), name(2)] }]);
    assert!(cluster.complete_slots().is_empty() && cluster.voters().sources.is_empty());

    cluster.note_drained(0, three.epoch());
    assert_eq!(cluster.pending_drain(), Some((suspended.epoch(), &SlotSet::all())));
    cluster.note_drained(0, suspended.epoch());
    assert!(cluster.pending_drain().is_none() && !cluster.is_suspension_over());

    cluster.note_loss_timer(now, 1);
    assert_eq!(cluster.loss(&suspended, now + wait / 2), None);
    let lost = cluster.loss(&suspended, now + wait).unwrap();
    cluster.learn(&lost, 1);
    assert_eq!(cluster.take_notices(), [Notice::Lost { slots: SlotSet::all(), nodes: vec![name(2)] }]);
    assert!(cluster.is_suspension_over() && cluster.membership_status(1).slots_lost == SLOTS as u64);
    cluster.learn(&lost.followed_by(members(0..3)).unwrap().without_suspension(), 1);
    assert_eq!(cluster.take_notices(), [Notice::Resumed { slots: SLOTS }]);
}

#[test]
fn lock_group_needs_a_connected_majority_and_most_of_the_possible_nodes() {
    let mut cluster = first_member_of(&configuration(3));
    for (max_nodes, refusal) in [(5, None), (6, Some(TooFewMembers { members: 3, max_nodes: 6 }))] {
        cluster.settings.locks.max_nodes = Some(max_nodes);
        assert_eq!(cluster.may_found_group().err(), refusal);
    }
    cluster.lost(&name(2), 2);
    cluster.left(1, false);
    let view = cluster.group_view();
    assert!(view.can_amend && view.is_member(2) && !view.is_member(9));
    assert_eq!(Vec::from_iter(view.live_members().cloned()), members([0]));
    cluster.lost(&name(1), 1);
    assert!(!cluster.group_view().can_amend);
}

#[test]
fn quiet_time_counts_once_and_survives_only_an_ordinary_successor() {
    let (three, start) = (configuration(3), Instant::now());
    let mut cluster = first_member_of(&three);
    for (second, of_peer_ms, expected_ms) in [(0, 0, 0), (2, 2_000, 2_000), (3, 5_000, 5_000), (4, 0, 5_000)]
    {
        cluster.count_quiet_time(start + Duration::from_secs(second));
        cluster.merge_quiet(Quiet { ms: of_peer_ms, has_no_guards: false });
        assert_eq!(cluster.quiet(), Quiet { ms: expected_ms, has_no_guards: true });
    }
    let next = |known: &Configuration| known.followed_by(members(0..3)).unwrap();
    let recovered = next(&three).survived_by(&BTreeSet::from([0])).unwrap();
    let skipped = next(&next(&recovered));
    for (known, ms, has_no_guards) in [(next(&three), 5_000, true), (recovered, 0, true), (skipped, 0, false)]
    {
        cluster.learn(&known, 1);
        assert_eq!(cluster.quiet(), Quiet { ms, has_no_guards });
    }
}

#[test]
fn strong_prefix_is_disputed_while_a_live_member_declares_it_differently() {
    let declared = |lease_limit_ms: u64, strong: &[(&str, u64)]| Declared {
        lease_limit_ms,
        strong: strong.iter().map(|(prefix, limit_ms)| ((*prefix).to_owned(), *limit_ms)).collect(),
    };
    let mut cluster = first_member_of(&configuration(2));
    cluster.settings.locks.declared = declared(5, &[("a", 1), ("b", 1)]);
    cluster.peers.get_mut(&name(1)).unwrap().declared = declared(7, &[("a", 1), ("b", 2), ("c", 1)]);
    assert_eq!(Vec::from_iter(cluster.disputed_prefixes().into_keys()), ["b", "c"]);
    assert_eq!(cluster.longest_lease_ms(), 7);
    cluster.left(1, true);
    assert!(cluster.disputed_prefixes().is_empty());
}
