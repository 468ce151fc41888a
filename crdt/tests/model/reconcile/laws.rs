//! Reconciliation finds all differing keys and no others.

use std::cell::Cell as Counter;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};

use proptest::prelude::*;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rumour_crdt::Cell;
use rumour_crdt::reconcile::{Initiator, Position, Replica};

use super::replicas::{Course, Memory, SLOTS, all_slots, ask, compare, replicas, respond};

impl Memory {
    /// Writes a key at a version, or removes it.
    fn put(&mut self, at: Position, version: Option<u64>) {
        let (slot, cell) = (&mut self.slots[usize::from(at.slot)], &mut self.cells[usize::from(at.slot)]);
        if let Some(index) = slot.iter().position(|(hash, _)| *hash == at.hash) {
            let (hash, old) = slot.swap_remove(index);
            cell.remove(&self.digest_key, hash, old);
        }
        if let Some(version) = version {
            slot.push((at.hash, version));
            cell.insert(&self.digest_key, at.hash, version);
        }
    }

    fn versions(&self, slots: &[u16]) -> BTreeMap<Position, u64> {
        let mut versions = BTreeMap::new();
        for slot in slots.iter().copied() {
            self.scan(slot, |hash, version| _ = versions.insert(Position { slot, hash }, version));
        }
        versions
    }
}

/// Returns the keys in `slots` that differ.
fn differing([one, other]: &[Memory; 2], slots: &[u16]) -> BTreeSet<Position> {
    let (one, other) = (one.versions(slots), other.versions(slots));
    one.keys().chain(other.keys()).filter(|at| one.get(at) != other.get(at)).copied().collect()
}

/// Generates keys in a few slots, as slot, hash and the version on each replica. The range of versions is
/// small, so that they are often equal.
fn few_keys(versions: u64) -> impl Strategy<Value = Vec<(u16, u64, [Option<u64>; 2])>> {
    let version = || prop::option::weighted(0.9, 0..versions);
    prop::collection::vec((0..40_u16, any::<u64>(), [version(), version()]), 0..200)
}

fn write(ends: &mut [Memory; 2], keys: Vec<(u16, u64, [Option<u64>; 2])>) {
    for (slot, hash, versions) in keys {
        ends.iter_mut().zip(versions).for_each(|(end, version)| end.put(Position { slot, hash }, version));
    }
}

proptest! {
    #![proptest_config(crate::contents_laws::config_with_cases(32))]

    /// Holds for any choice of slots and any distribution of keys over them.
    #[test]
    fn differing_keys_are_found_or_their_slots_listed(
        keys in few_keys(2),
        equal_keys in 0..20_000_usize,
        slots in prop::collection::btree_set(0..60_u16, 0..60),
        salt: u64,
    ) {
        let (mut ends, _) = replicas(equal_keys, 0, salt);
        write(&mut ends, keys);
        for slots in [slots.into_iter().collect(), all_slots()] {
            let Course { found, to_list, .. } = compare(&mut ends, &slots, salt, |_, _| {})?;
            let mut truth = differing(&ends, &slots);
            let found: BTreeSet<Position> = found.concat().into_iter().collect();
            prop_assert!(found.is_subset(&truth));
            prop_assert!(to_list.iter().all(|slot| slots.contains(slot)));
            truth.retain(|at| !to_list.contains(&at.slot));
            prop_assert!(truth.is_subset(&found), "{} of {}", found.len(), truth.len());
        }
    }

    /// Both replicas write between steps. Differing keys that are not written are still found, and the
    /// comparison terminates.
    #[test]
    fn concurrent_writes_do_not_hide_differences(
        keys in few_keys(2),
        written in few_keys(9),
        writes_a_step in 0..40_usize,
        equal_keys in 0..20_000_usize,
        salt: u64,
    ) {
        let (mut ends, _) = replicas(equal_keys, 0, salt);
        write(&mut ends, keys);
        let mut truth = differing(&ends, &all_slots());
        let mut written = written.into_iter().cycle();
        let mut touched = BTreeSet::new();
        let Course { found, to_list, .. } = compare(&mut ends, &all_slots(), salt, |_, ends| {
            let batch: Vec<_> = written.by_ref().take(writes_a_step).collect();
            touched.extend(batch.iter().map(|(slot, hash, _)| Position { slot: *slot, hash: *hash }));
            write(ends, batch);
        })?;
        prop_assert!(found.len() <= 32, "{} round trips", found.len());
        let found: BTreeSet<Position> = found.concat().into_iter().collect();
        truth.retain(|at| !touched.contains(at) && !to_list.contains(&at.slot));
        prop_assert!(truth.is_subset(&found));
    }
}

/// Uses replica pairs of many sizes. Only differing keys are found, nearly all within two round trips.
#[test]
fn random_replica_pairs_reconcile_correctly() {
    let first = match std::env::var("RUMOUR_TEST_SEED").as_deref() {
        Ok("random") => RandomState::new().hash_one(0) >> 32,
        Ok(seed) => seed.parse().expect("RUMOUR_TEST_SEED is a number or `random`"),
        Err(_) => 1,
    };
    println!("to repeat it: RUMOUR_TEST_SEED={first}");
    let mut rng = SmallRng::seed_from_u64(first);
    let (mut late, mut to_be_listed, mut all) = (0, 0, 0);
    for seed in first..first + 800 {
        let keys = rng.random_range(1..10_000);
        let differences = (keys as f64).powf(rng.random_range(0.0..0.8)) as usize;
        let (mut ends, truth) = replicas(keys, differences, seed);
        let Course { found, to_list, .. } = compare(&mut ends, &all_slots(), seed, |_, _| {}).unwrap();
        late += found.iter().skip(2).map(Vec::len).sum::<usize>();
        all += differences;
        let found: BTreeSet<Position> = found.concat().into_iter().collect();
        let open = truth.iter().filter(|at| !found.contains(at));
        to_be_listed += open.clone().count();
        let is_right = found.iter().all(|at| truth.binary_search(at).is_ok())
            && open.clone().all(|at| to_list.contains(&at.slot));
        assert!(is_right, "{differences} of {keys} keys, seed {seed}");
    }
    assert!((late + to_be_listed) * 100 < all, "{late} late, {to_be_listed} to be listed, of {all}");
}

/// Differences concentrated in one slot, as with keys that share a hash tag, cost little more than scattered
/// differences.
#[test]
fn crowded_slot_cost_is_proportional_to_differences() {
    let (mut ends, _) = replicas(100_000, 10, 5);
    for n in 0..5_000 {
        let at = Position { slot: 77, hash: n << 50 };
        ends[0].put(at, Some(1));
        ends[1].put(at, Some(if n < 500 { 2 } else { 1 }));
    }
    let Course { found, to_list, asked, answered } = compare(&mut ends, &all_slots(), 1, |_, _| {}).unwrap();
    assert_eq!((found.concat().len(), to_list.len()), (510, 0));
    assert!(asked + answered < 510 * 80, "{}", asked + answered);
}

/// The differences are too many for a single response.
#[test]
fn many_differences_are_split_across_requests() {
    let (mut ends, truth) = replicas(600_000, 200_000, 5);
    let Course { found, to_list, .. } = compare(&mut ends, &all_slots(), 1, |_, _| {}).unwrap();
    assert_eq!((found.len(), to_list.len()), (3, 0));
    assert_eq!(found.concat(), truth);
}

#[test]
fn empty_replica_falls_back_to_listing_immediately() {
    for empty in [0, 1] {
        let (mut ends, _) = replicas(50_000, 0, 5);
        ends[empty] = Memory::default();
        let Course { found, to_list, asked, answered } =
            compare(&mut ends, &all_slots(), 1, |_, _| {}).unwrap();
        assert_eq!((found.len(), to_list), (1, all_slots()));
        assert!(asked + answered < 2_000);
    }
}

#[test]
fn empty_replicas_are_equal_and_no_slots_take_no_request() {
    let mut ends = [Memory::default(), Memory::default()];
    let course = compare(&mut ends, &all_slots(), 1, |_, _| {}).unwrap();
    assert_eq!((course.found.concat().len(), course.to_list.len(), course.found.len()), (0, 0, 1));
    assert!(ask(&mut Initiator::new(Vec::new(), 1), &ends[0], &mut Vec::new()).is_none());
}

#[test]
fn responder_detects_equal_replicas() {
    let (mut ends, _) = replicas(1_000, 0, 5);
    let request = ask(&mut Initiator::new(all_slots(), 1), &ends[0], &mut Vec::new()).unwrap();
    assert!(respond(&ends[1], &all_slots(), &request).unwrap().equal);
    ends[1].put(Position { slot: 7, hash: 7 }, Some(7));
    assert!(!respond(&ends[1], &all_slots(), &request).unwrap().equal);
}

/// A replica that counts the slots that are scanned.
struct Counted<'a>(&'a Memory, Counter<usize>);

impl Replica for Counted<'_> {
    fn cells(&self, slots: &[u16]) -> Vec<Cell> {
        self.0.cells(slots)
    }

    fn scan(&self, slot: u16, visit: impl FnMut(u64, u64)) {
        self.1.set(self.1.get() + 1);
        self.0.scan(slot, visit);
    }
}

#[test]
fn few_slots_are_scanned_for_few_differences() {
    for (differences, most) in [(0, 0), (1, 64), (10, 640), (1_000, usize::from(SLOTS) / 4)] {
        let (ends, _) = replicas(100_000, differences, 5);
        let mut counted = ends.each_ref().map(|end| Counted(end, Counter::new(0)));
        compare(&mut counted, &all_slots(), 5, |_, _| {}).unwrap();
        let scanned = counted.map(|end| end.1.get());
        assert!(scanned.iter().all(|scanned| *scanned <= most), "{scanned:?} for {differences}");
    }
}
