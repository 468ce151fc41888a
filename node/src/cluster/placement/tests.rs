use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;

use proptest::prelude::*;

use super::testing::{LINEAGE, copies, founded, name};
use super::*;
use crate::base::trials::effort;

fn member(node: usize, weight: u16, zone: usize) -> Share {
    let weight = NonZeroU16::new(weight).expect("a weight");
    Share { weight, zone: format!("z{zone}"), ..testing::member(node, node as u64) }
}

fn configuration(replicas: usize, members: Vec<Share>) -> Configuration {
    founded(copies(replicas as u16), members)
}

/// Returns a configuration with the given number in which every member owns every slot.
fn numbered(founder: u64, number: u64, members: Vec<Share>) -> Result<Configuration, InvalidConfiguration> {
    let epoch = RingEpoch { number, ..RingEpoch::FIRST };
    Configuration::new(Lineage { founder, ..LINEAGE }, epoch, Replicas::All, members)
}

/// Returns members with equal weights in one zone, one for each number in the range.
fn alike(members: std::ops::Range<usize>) -> Vec<Share> {
    members.map(|name| member(name, 1, 0)).collect()
}

fn loads(table: &Table) -> BTreeMap<NodeId, usize> {
    let mut loads = vec![0; table.nodes.len()];
    table.assignment.owners.iter().for_each(|owner| loads[usize::from(*owner)] += 1);
    table.nodes.iter().cloned().zip(loads).collect()
}

/// Returns the number of copies that `after` places on nodes that have none in `before`.
fn moved(before: &Table, after: &Table) -> usize {
    let slots = 0..SLOTS as u16;
    slots.map(|slot| after.owners(slot).filter(|owner| !before.owns(owner, slot)).count()).sum()
}

#[test]
fn loads_are_balanced_and_membership_changes_move_few_slots() {
    let sizes: &[usize] = if effort() > 1 { &[3, 4, 5, 7, 10, 20, 35, 50] } else { &[3, 8] };
    for members in sizes.iter().copied() {
        for replicas in [1, 2, 3] {
            let tables =
                [members, members + 1].map(|members| Table::new(&configuration(replicas, alike(0..members))));
            for table in &tables {
                let fair = (SLOTS * replicas) as f64 / table.nodes.len() as f64;
                for (node, load) in loads(table) {
                    let off = load as f64 / fair - 1.0;
                    assert!(off.abs() <= 0.03, "{node} of {members}, {replicas} copies: off by {off:.3}");
                }
            }
            // With one copy per slot, the random imbalance to be corrected exceeds a tenth of one member's
            // share in fifty.
            if replicas == 1 && members > 30 {
                continue;
            }
            let [small, large] = &tables;
            let share = (SLOTS * replicas.min(members + 1)) as f64 / (members + 1) as f64;
            for (what, moved) in [("join", moved(small, large)), ("leave", moved(large, small))] {
                let shares = moved as f64 / share;
                assert!(shares <= 1.1, "{what}, {members} members, {replicas} copies: {shares:.3} shares");
            }
        }
    }
}

#[test]
fn large_clusters_have_tables() {
    // Balancing takes many passes when there are fewer copies than members.
    let sizes: &[_] = match effort() {
        1 => &[(30, 30)],
        _ => &[(MEMBERS_LIMIT, 3), (MEMBERS_LIMIT, MEMBERS_LIMIT - 1), (MEMBERS_LIMIT, MEMBERS_LIMIT)],
    };
    for (members, replicas) in sizes.iter().copied() {
        let shares = (0..members).map(|name| member(name, 1, name % 9)).collect();
        let table = Table::new(&configuration(replicas, shares));
        assert_eq!(loads(&table).values().sum::<usize>(), SLOTS * replicas);
        assert_eq!(table.ranking(16_383).count(), members);
    }
}

#[test]
fn member_with_full_share_owns_nearly_every_slot() {
    let members = (0..13).map(|name| member(name, if name == 12 { 4 } else { 3 }, 0)).collect();
    let loads = loads(&Table::new(&configuration(10, members)));
    let heavy = loads[&name(12)];
    assert!(heavy as f64 >= SLOTS as f64 * 0.97, "{heavy}");
}

#[test]
fn loads_follow_weights_and_zones() {
    let members = [(1, 0), (2, 0), (3, 0), (4, 1), (2, 1), (3, 2), (3, 2), (1, 3)];
    let members = members.into_iter().enumerate().map(|(name, (weight, zone))| member(name, weight, zone));
    let configuration = configuration(3, members.collect());
    let table = Table::new(&configuration);
    let weights: Vec<f64> =
        configuration.members().iter().map(|member| f64::from(member.weight.get())).collect();
    let zones = [0, 0, 0, 1, 1, 2, 2, 3];
    let fair = fair::fair_shares(&weights, &zones, 3);
    for ((node, load), fair) in loads(&table).into_iter().zip(fair) {
        let off = load as f64 / (fair * SLOTS as f64) - 1.0;
        assert!(off.abs() <= 0.03, "{node}: {:.1} %", off * 100.0);
    }
}

#[test]
fn every_member_owns_every_slot_with_replicas_all() {
    let configuration = numbered(7, 7, alike(0..5)).expect("it is one");
    let table = Table::new(&configuration);
    assert_eq!(table.owners(0).len(), 5);
    assert!(loads(&table).values().all(|load| *load == SLOTS));
}

#[test]
fn invalid_configuration_is_refused() {
    let refused = |members| numbered(7, 1, members).map(|_| ());
    assert_eq!(refused(vec![]), Err(InvalidConfiguration::Empty));
    let last = RingEpoch { number: u64::MAX, ..RingEpoch::FIRST };
    assert_eq!(numbered(7, last.number, alike(0..1)), Err(InvalidConfiguration::Epoch(last)));
    assert_eq!(refused(alike(0..257)), Err(InvalidConfiguration::TooMany { members: 257 }));
    let twice = vec![member(1, 1, 0), member(1, 2, 3)];
    assert_eq!(refused(twice), Err(InvalidConfiguration::Twice(name(1))));
    let one_incarnation = Share { incarnation: 2, ..member(1, 1, 0) };
    let refused_as = refused(vec![one_incarnation, member(2, 1, 0)]);
    assert_eq!(refused_as, Err(InvalidConfiguration::Twice(name(2))));
    let long = Share { zone: "z".repeat(65), ..member(1, 1, 0) };
    assert_eq!(refused(vec![long]), Err(InvalidConfiguration::ZoneTooLong(name(1))));
}

#[test]
fn invalid_configuration_is_not_decoded() {
    let good = configuration(2, alike(0..3));
    let good = good.followed_by(alike(0..4)).expect("it is one");
    let bytes = rumour_transport::codec::encode(&good).expect("encodes");
    assert_eq!(rumour_transport::codec::decode::<Configuration>(&bytes).ok().as_ref(), Some(&good));
    let twice = vec![member(1, 1, 0), member(1, 1, 0)];
    let bad = (good.lineage(), good.epoch(), good.replicas(), twice, None::<Former>);
    let bytes = rumour_transport::codec::encode(&bad).expect("encodes");
    assert!(rumour_transport::codec::decode::<Configuration>(&bytes).is_err());
}

#[test]
fn a_successor_follows_its_base_directly() {
    let base = numbered(7, 4, alike(0..3)).expect("it is one");
    let next = |members| base.followed_by(members).expect("it is one");
    assert!(base.precedes(&next(alike(0..4))), "one joins");
    assert!(base.precedes(&next(alike(0..2))), "one leaves");
    assert!(base.precedes(&next(vec![member(0, 1, 0), member(1, 9, 0), member(2, 1, 0)])), "one changes");
    let restarted = Share { incarnation: 77, ..member(1, 1, 0) };
    assert!(base.precedes(&next(vec![member(0, 1, 0), restarted, member(2, 1, 0)])), "one starts anew");
    assert!(base.precedes(&next(alike(1..4))), "one joins and one leaves");
    let other = numbered(8, 4, alike(0..3)).expect("it is one");
    let elsewhere = other.followed_by(alike(0..4)).expect("it is one");
    assert!(!base.precedes(&elsewhere) && !elsewhere.is_later_than(&base), "another cluster");
    let next_but_one = next(alike(0..3)).followed_by(alike(0..4)).expect("it is one");
    assert!(!base.precedes(&next_but_one) && !base.precedes(&base), "another number");
    let apart = numbered(7, 4, alike(0..4)).and_then(|apart| apart.followed_by(alike(0..3)));
    assert!(!base.precedes(&apart.expect("it is one")), "it follows another one of that number");
    let survivors = base.survived_by(&[0, 2, 9].into()).expect("it is one");
    assert!(base.precedes(&survivors) && survivors.recovers(&base) && survivors.is_later_than(&next_but_one));
    assert_eq!(survivors.members(), [member(0, 1, 0), member(2, 1, 0)]);
    assert_eq!(survivors.epoch().to_string(), "5.1");
    let grown = base.succeeded_by(alike(0..4)).expect("it is one");
    assert!(!base.precedes(&grown), "recovery adds no name");
    let majority = |incarnations: &[u64]| base.is_majority(&incarnations.iter().copied().collect());
    assert!(majority(&[0, 2, 9]) && !majority(&[1, 8, 9]));
}

/// Every node must compute this table on every platform. Changing it changes the protocol.
#[test]
fn a_table_is_the_same_in_every_build() {
    let members = (0..7).map(|name| member(name, 1 + name as u16 % 3, name % 3)).collect();
    let table = Table::new(&configuration(3, members));
    let mut hash = xxhash_rust::xxh3::Xxh3::new();
    hash.update(&table.assignment.owners);
    assert_eq!(hash.digest(), 5_400_705_140_226_516_722);
}

fn members() -> impl Strategy<Value = Vec<Share>> {
    let one = (1..6_u16, 0..5_usize);
    prop::collection::vec(one, 1..24).prop_map(|members| {
        let numbered = members.into_iter().enumerate();
        numbered.map(|(name, (weight, zone))| member(name, weight, zone)).collect()
    })
}

fn assert_loads_are_near(weights: &[u16], replicas: usize) {
    let named = weights.iter().enumerate().map(|(name, weight)| member(name, *weight, 0));
    let configuration = configuration(replicas, named.collect());
    let weights: Vec<f64> =
        configuration.members().iter().map(|member| f64::from(member.weight.get())).collect();
    let fair = fair::fair_shares(&weights, &vec![0; weights.len()], configuration.owners_per_slot());
    for ((node, load), fair) in loads(&Table::new(&configuration)).into_iter().zip(fair) {
        let wanted = fair * SLOTS as f64;
        // Small loads move in whole slots, and the rates of several members change at once.
        assert!((load as f64 - wanted).abs() <= (wanted * 0.03).max(2.0), "{node}: {load} and not {wanted}");
    }
}

#[test]
fn small_share_converges_among_large_ones() {
    assert_loads_are_near(&[1663, 820, 252, 1234, 19, 726, 1484, 1292, 647, 1585, 1133, 1573], 1);
}

#[test]
fn overloaded_member_with_nearly_every_slot_is_rebalanced() {
    assert_loads_are_near(&[1008, 1171, 1112, 86], 3);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2 * effort() as u32))]

    #[test]
    fn the_order_in_which_members_are_listed_does_not_matter(
        members in members().prop_shuffle(),
        replicas in 1..5_usize,
    ) {
        let mut sorted = members.clone();
        sorted.sort_unstable();
        // A table depends only on the configuration, so comparing configurations is enough.
        prop_assert_eq!(configuration(replicas, members), configuration(replicas, sorted));
    }

    #[test]
    fn loads_match_weights_within_slot_granularity(
        weights in prop::collection::vec(1..2_000_u16, 2..16),
        replicas in 1..4_usize,
    ) {
        assert_loads_are_near(&weights, replicas);
    }

    #[test]
    fn owners_are_distinct_and_spread_over_zones(members in members(), replicas in 1..5_usize) {
        let configuration = configuration(replicas, members);
        let table = Table::new(&configuration);
        let zone: BTreeMap<&NodeId, &str> =
            configuration.members().iter().map(|member| (&member.node, &*member.zone)).collect();
        let zones = zone.values().collect::<BTreeSet<_>>().len();
        for slot in (0..SLOTS as u16).step_by(61) {
            let owners: Vec<&NodeId> = table.owners(slot).collect();
            prop_assert_eq!(owners.iter().collect::<BTreeSet<_>>().len(), configuration.owners_per_slot());
            let of_owners = owners.iter().map(|owner| zone[owner]).collect::<BTreeSet<_>>();
            prop_assert_eq!(of_owners.len(), zones.min(owners.len()));
            let ranked: Vec<&NodeId> = table.ranking(slot).collect();
            prop_assert!(ranked.starts_with(&owners));
            prop_assert_eq!(ranked.into_iter().collect::<BTreeSet<_>>().len(), zone.len());
        }
    }
}
