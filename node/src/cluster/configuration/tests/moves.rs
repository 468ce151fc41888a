//! Tests of what one member reports at each step of a move of slots.

use super::healing::first_member_of;
use super::*;
use crate::cluster::placement::testing::copies;
use crate::cluster::slot::SLOTS;

/// Returns n0, which has just learned that n3 has joined n0, n1 and n2.
fn after_join(replicas: Replicas) -> ClusterConfig {
    let three = founded(replicas, members(0..3));
    let (mut cluster, mut newcomer) = (first_member_of(&three), ClusterConfig::new(member(3, 3), settings()));
    newcomer.learn(&three.followed_by(members(0..4)).unwrap(), 1);
    cluster.met(newcomer.cluster_state(&name(0), 0), 1);
    cluster
}

/// Returns a slot that n0 shared with n1, and gives to n3.
fn given_slot(cluster: &ClusterConfig) -> u16 {
    let owners = cluster.owners().unwrap();
    let are = |found: &[u8], expected: [u8; 2]| expected.iter().all(|owner| found.contains(owner));
    owners.slots().find(|slot| are(owners.before(*slot), [0, 1]) && are(owners.now(*slot), [1, 3])).unwrap()
}

fn report_caught_up(cluster: &mut ClusterConfig, incarnation: u64, has_released: bool, clock: u64) {
    let caught_up = cluster.configuration().map(Configuration::placed);
    let released = caught_up.filter(|_| has_released);
    let progress = ConfigProgress { caught_up, released, ..cluster.progress() };
    let are_news = [(); 2].map(|()| cluster.reported(incarnation, progress, Hlc::from_bits(clock)));
    assert_eq!(are_news, [true, false]);
}

/// Takes n0 through the steps of a move. Step 0 changes nothing.
fn advance(cluster: &mut ClusterConfig, step: usize) {
    match step {
        0 => assert_eq!(cluster.release_slots(Instant::now()), SlotRelease::NotNow),
        1 => {
            (1..4).for_each(|peer| report_caught_up(cluster, peer, false, 10));
            let fetched = [10, 11].map(|time| cluster.has_fetched_from(1, |_| Hlc::from_bits(time)));
            assert_eq!(fetched, [false, true], "earlier data may predate the configuration");
            assert!(cluster.catch_up(|_| Hlc::MAX));
        }
        2 => {
            assert_eq!(cluster.release_slots(Instant::now()), SlotRelease::ShowFirst(members(1..4)));
            let epoch = cluster.configuration().unwrap().epoch();
            (1..4).for_each(|owner| cluster.showed(owner, epoch));
            assert_eq!(cluster.release_slots(Instant::now()), SlotRelease::Done { keeps_copies: false });
            assert_eq!(cluster.release_slots(Instant::now()), SlotRelease::NotNow);
        }
        _ => report_caught_up(cluster, 1, true, 20),
    }
}

#[test]
fn former_owner_serves_and_syncs_a_slot_until_it_has_released_it() {
    let mut cluster = after_join(copies(2));
    let slot = given_slot(&cluster);
    for step in 0..4 {
        advance(&mut cluster, step);
        let (state, common, holds) = (cluster.slot_state(), cluster.common(0, 1), step < 2);
        let sets =
            [state.holds, state.serves, cluster.complete_slots(), cluster.slots_in_common(&common, 0, 1)];
        assert_eq!(sets.map(|slots| slots.contains(slot)), [holds; 4], "step {step}");
        assert_eq!([0, 1, 2, 3].map(|node| cluster.is_held_by(slot, node)), [holds, true, false, true]);
        assert!(cluster.is_owned_by_others(slot));
        assert_eq!(common.proves(), step == 3);
        assert_eq!(cluster.routes().unwrap().former, [false, step < 3, true]);
        let (sources, counting) = cluster.sources(slot);
        assert_eq!((sources.len(), counting), (2, if step == 0 { 1 } else { 2 }));
        assert!(sources[..counting].contains(&name(1)) && sources.contains(&name(3)));
    }
}

#[test]
fn progress_and_coverage_follow_the_move() {
    let mut cluster = after_join(copies(2));
    for step in 0..4 {
        advance(&mut cluster, step);
        let at = if step == 0 { Hlc::MAX } else { Hlc::from_bits(10) };
        let expected =
            OwnerProgress { was_complete: true, caught_up_at: at, has_released: step == 3, informed_at: at };
        assert_eq!(cluster.progress_of(1), expected);
        assert!(!cluster.progress_of(3).was_complete && cluster.progress_of(9).informed_at == Hlc::ZERO);
        assert_eq!(cluster.is_caught_up(1), step > 0);

        let (all, own, moving) = (SLOTS as u64, cluster.slot_state().serves.len() as u64, step == 0);
        assert_eq!(
            cluster.holders(|_| true).unwrap().coverage(),
            Coverage { complete: all, short: 0, ownerless: 0, copies_min: 2, moving }
        );
        assert_eq!(
            cluster.holders(|node| node == 0).unwrap().coverage(),
            Coverage { complete: 0, short: own, ownerless: all - own, copies_min: 0, moving }
        );
    }
}

#[test]
fn fewest_owners_match_a_count_of_each_slot() {
    for replicas in [copies(1), copies(3), Replicas::All] {
        let cluster = after_join(replicas);
        for subset in 0..16_u8 {
            let chosen =
                [0, 1, 2, 3].map(name).into_iter().enumerate().filter(|(at, _)| subset & (1 << at) != 0);
            let nodes = Vec::from_iter(chosen.map(|(_, node)| node));
            for slots in [0..0, 7..8, 7..9, 63..66, 0..SLOTS as u16] {
                let expected = slots.clone().map(|slot| cluster.owners_among(slot, &nodes)).min();
                assert_eq!(cluster.fewest_owners_among(&slots.collect(), &nodes), expected, "{nodes:?}");
            }
        }
    }
}

#[test]
fn owner_is_unknown_while_it_is_neither_connected_nor_down_nor_dead() {
    let mut cluster = after_join(copies(2));
    let slot = given_slot(&cluster);
    assert_eq!([[0, 2], [0, 1], [1, 3]].map(|nodes| cluster.owners_among(slot, &nodes.map(name))), [0, 1, 2]);
    assert!(!cluster.has_unknown_holder(slot) && cluster.grant_order(slot)[2..] == [0, 2]);
    cluster.lost(&name(3), 3);
    assert!(cluster.has_unknown_holder(slot) && !cluster.has_silent_members());
    assert_eq!((cluster.grant_order(slot), cluster.sources(slot)), (vec![1, 0, 2], (vec![name(1)], 1)));
    cluster.record_absences(&BTreeSet::from([1, 2]), Instant::now());
    assert!(!cluster.has_unknown_holder(slot) && cluster.has_silent_members());
    cluster.lost(&name(1), 1);
    cluster.left(1, true);
    assert!(!cluster.has_unknown_holder(slot) && !cluster.has_lost_slots());
    assert!(cluster.has_ended(1) && !cluster.has_ended(3));

    cluster.met(ClusterConfig::new(member(3, 7), settings()).cluster_state(&name(0), 0), 1);
    assert_eq!([2, 7, 8].map(|incarnation| cluster.place_of(incarnation)), [2, 3, 8]);
    assert_eq!(cluster.other_members(), [(1, true), (2, false), (3, true)]);
    assert!(cluster.has_lost_slots() && cluster.dead_members() == BTreeSet::from([1, 3]));
    assert_eq!(cluster.grant_order(slot), [0, 2], "the new incarnation is no member yet");
}

#[test]
fn voters_need_the_former_members_until_most_are_done() {
    let mut cluster = after_join(Replicas::All);
    let mut expected = Voters {
        placed: cluster.configuration().map(Configuration::placed),
        members: vec![0, 1, 2, 3],
        former: vec![0, 1, 2],
        needs_former: true,
        sources: vec![(vec![0, 1, 2], 3), (vec![0, 1, 2], 2)],
    };
    assert_eq!(cluster.voters(), expected);
    report_caught_up(&mut cluster, 1, true, 10);
    report_caught_up(&mut cluster, 3, false, 10);
    expected.sources = vec![(vec![0, 1, 2, 3], 3), (vec![0, 2], 2)];
    assert_eq!(cluster.voters(), expected);
    cluster.left(2, true);
    assert_eq!(cluster.voters(), Voters { former: vec![0, 1], needs_former: false, ..expected });
}

#[test]
fn slow_move_is_reported_once_it_has_delayed_a_change_for_half_a_minute() {
    let (mut cluster, start) = (after_join(Replicas::All), Instant::now());
    cluster.note_blocker(start, 0);
    cluster.lost(&name(2), 2);
    cluster.left(2, true);
    report_caught_up(&mut cluster, 1, false, 10);
    let nodes = vec![name(0), name(3)];
    let blocked = Notice::Blocked(Blocker { reason: BlockReason::SlotsMoving, nodes, since_ms: 40_000 });
    for now_ms in [10_000, 39_999, 40_000, 50_000] {
        cluster.note_blocker(start + Duration::from_millis(now_ms), now_ms);
        assert_eq!(cluster.take_notices().first(), (now_ms == 40_000).then_some(&blocked));
    }
    assert!(!cluster.is_blocked_by_failure());
}

#[cfg(feature = "admin")]
#[test]
fn margins_count_only_owners_and_voters() {
    use crate::cluster::placement::{GroupRecord, Quiet};

    let margins = |cluster: &ClusterConfig, up: std::ops::Range<u64>| {
        let margins = cluster.margins(&up.collect());
        [margins.quorums, margins.locks]
    };
    let five = first_member_of(&founded(copies(3), members(0..5)));
    assert_eq!(margins(&five, 0..5), [Some(1), Some(2)]);
    assert_eq!(margins(&five, 0..25), [Some(1), Some(2)], "the others own nothing");
    assert_eq!(margins(&five, 0..4), [Some(0), Some(1)]);
    assert_eq!(margins(&five, 0..3), [None, Some(0)]);
    assert_eq!(margins(&five, 0..2), [None, None]);

    let seven = founded(Replicas::All, members(0..7));
    assert_eq!(margins(&first_member_of(&seven), 0..7), [Some(3), Some(2)]);
    let group = GroupRecord::founded(1, Quiet::default(), members(2..7));
    assert_eq!(margins(&first_member_of(&seven.with_group(group)), 0..4), [Some(0), None]);

    let moving = after_join(copies(3));
    assert_eq!(margins(&moving, 0..4), [Some(1), Some(1)], "the former owners still answer");
    assert_eq!(margins(&moving, 0..3), [Some(0), Some(0)]);
}
