use super::compare::snapshot;
use super::*;
use crate::engine::testing::{engine_within, engines, evict};
use crate::protocols::replication::testing::carry;
use crate::replica::store::Delivery;

const KEY: &[u8] = b"set";
const MEMBERS: u32 = 4_000;

fn actor(replica: &Replica) -> ActorId {
    ActorId::new(replica.incarnation)
}

fn positions(replica: &Replica) -> Option<Positions> {
    Positions::of(replica, replica.store.position(KEY), &|_| true).map(|(_, positions)| positions)
}

/// Returns two nodes that hold the same large set, the first of which replicates to the second.
fn owners() -> [Arc<Replica>; 2] {
    let [a, b] = engines();
    a.fanout.queue(&b.node);
    a.engine().add_members(KEY, 0..MEMBERS);
    carry(&a, &b);
    [a, b]
}

#[test]
fn lag_is_over_only_under_the_same_baseline_with_every_other_writer_merged() {
    let [me, other, third] = [1, 2, 3].map(ActorId::new);
    let writes = [(me, 90), (other, 50), (third, 70)].map(|(writer, time)| (writer, Hlc::from_bits(time)));
    let lag = Lag { positions: Positions { baseline: 7, writes: writes.to_vec() }, asked: 5 };
    let is_over = |compared: Option<(u64, u64)>, through: u64| {
        let compared = compared.map(|(baseline, asked)| KeyComparison { baseline, asked });
        lag.is_over(compared, me, |_| Hlc::from_bits(through))
    };
    assert!(is_over(Some((7, 1)), 70));
    assert!(!is_over(Some((7, 1)), 69), "a delta is missing");
    assert!(!is_over(Some((6, 1)), 100), "the owner has merged a state since");
    assert!(!is_over(None, 100), "the key was never compared, or was evicted since");
    assert!(is_over(Some((6, 6)), 0), "a later request has merged the owner's copy");
}

#[test]
fn small_keys_and_values_have_no_positions() {
    let [a] = engines();
    a.engine().add_members(KEY, 0..3);
    assert_eq!(positions(&a), None);
    a.engine().set_plain(KEY, vec![b'x'; 100_000]);
    assert_eq!(positions(&a), None);
}

#[test]
fn delta_moves_a_position_and_a_merged_state_ends_the_baseline() {
    let [a, b] = owners();
    let before = positions(&b).expect("it is large");
    a.engine().add_members(KEY, MEMBERS..MEMBERS + 1);
    carry(&a, &b);
    let (after, latest) = (positions(&b).expect("it is large"), snapshot(&a, KEY).expect("it is held"));
    assert_eq!(
        after,
        Positions { baseline: before.baseline, writes: vec![(actor(&a), latest.newest().time)] }
    );

    let (hash, comparison) = (b.store.position(KEY).hash, KeyComparison { baseline: 1, asked: 1 });
    b.store.compared.note(hash, actor(&a), comparison);
    b.apply(KEY, latest, Delivery::AsHeld).expect("not in the future");
    assert_eq!(positions(&b), Some(after), "the state brought nothing");
    a.engine().add_members(KEY, MEMBERS + 1..MEMBERS + 2);
    b.apply(KEY, snapshot(&a, KEY).expect("it is held"), Delivery::AsHeld).expect("not in the future");
    assert_ne!(positions(&b).expect("it is large").baseline, before.baseline);
    assert_eq!(b.store.compared.comparison(hash, actor(&a)), Some(comparison), "a merge only adds state");
}

#[test]
fn deltas_of_a_disconnected_writer_belong_to_the_baseline() {
    let [a, b] = owners();
    let alone = || Positions::of(&b, b.store.position(KEY), &|_| false).expect("it is large").1;
    let before = alone();
    a.engine().add_members(KEY, MEMBERS..MEMBERS + 1);
    carry(&a, &b);
    assert_eq!(alone().writes, []);
    assert_ne!(alone().baseline, before.baseline);
}

/// The node discards the deltas that arrive afterwards, although they count as merged.
#[test]
fn eviction_ends_the_comparisons_of_a_key() {
    let (a, owner) = (engine_within(1, 1_000_000, 400_000), ActorId::new(2));
    a.engine().add_members(KEY, 0..400);
    let hash = a.store.position(KEY).hash;
    a.store.compared.note(hash, owner, KeyComparison { baseline: 1, asked: 1 });
    evict(&a.engine(), KEY);
    assert_eq!(a.store.compared.comparison(hash, owner), None);
}
