//! Random histories of large collections. The oracle spreads the same elements over many small collections.

use std::collections::BTreeSet;
use std::ops::{Bound, RangeBounds};

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rumour_crdt::{Amount, Field, FieldName, Fields, Index, Payload, Score};
use serde::{Deserialize, Serialize};

use super::{NOW_MS, minter, origin, over_the_wire};

/// The number of names in each of the oracle's collections.
const GROUP: usize = 32;

/// A state or a delta, with its oracle.
#[derive(Clone)]
struct Twins<P: Payload> {
    large: Fields<P>,
    groups: Vec<Fields<P>>,
}

fn name_of(number: usize) -> Vec<u8> {
    let width = [0, 14, 14, 14, 14, 30, 31, 128, 129, 400][number % 10];
    format!("{number:>width$}").into_bytes()
}

impl<P: Payload> Twins<P> {
    fn new(names: usize, empty: fn() -> Fields<P>) -> Self {
        Self { large: empty(), groups: vec![empty(); names.div_ceil(GROUP)] }
    }

    fn merge(&mut self, other: &Self) {
        let (mut ours, mut theirs) = (BTreeSet::new(), BTreeSet::new());
        self.large.merge(&other.large, |met| _ = ours.insert((met.name, met.losing, met.winning)));
        for (group, other) in self.groups.iter_mut().zip(&other.groups) {
            group.merge(other, |met| _ = theirs.insert((met.name, met.losing, met.winning)));
        }
        assert_eq!(ours, theirs, "the conflicts");
    }

    fn assert_same(&self, now_ms: u64) {
        let Self { large, groups } = self;
        let totals = |fields: &Fields<P>| {
            let elements = fields.fingerprint().wrapping_sub(fields.seen().fingerprint());
            [fields.len() as u64, fields.count(now_ms) as u64, fields.places() as u64, elements]
        };
        let add = |sum: [u64; 4], one: [u64; 4]| std::array::from_fn(|at| sum[at].wrapping_add(one[at]));
        assert_eq!(totals(large), groups.iter().map(totals).fold([0; 4], add));
        assert_eq!(large.may_be_due(now_ms), groups.iter().any(|group| group.may_be_due(now_ms)));
        assert_eq!(
            large.next_expiry(now_ms),
            groups.iter().filter_map(|group| group.next_expiry(now_ms)).min()
        );
        let (bytes, mut names) = (large.heap_bytes(), BTreeSet::new());
        for (name, field) in groups.iter().flat_map(|group| group.iter(now_ms)) {
            let member = large.member(name, now_ms).expect("the oracle has it");
            assert_eq!((&*member.field(), member.expires_at_ms()), (field, field.expires_at_ms()));
            assert_eq!(large.get(name, now_ms), Some(field));
            names.insert(&name[..]);
        }
        let (mut scanned, mut cursor) = (Vec::new(), None);
        while cursor != Some(0) {
            let (next, found) = large.walk(cursor.unwrap_or(0), 20, now_ms);
            scanned.extend(found.into_iter().map(|(name, _)| &name[..]));
            cursor = Some(next);
        }
        let listed = large.members(now_ms).map(|member| member.name().as_bytes()).collect();
        let placed = (0..large.places()).filter_map(|place| Some(&large.at(place, now_ms)?.0[..])).collect();
        for mut found in [scanned, listed, placed] {
            found.sort_unstable();
            assert!(found.iter().eq(&names));
        }
        assert_eq!(large.heap_bytes(), bytes, "reading changes nothing");
        let decoded = over_the_wire(large);
        assert!(decoded == *large && decoded.fingerprint() == large.fingerprint());
    }
}

/// Three replicas fill a collection and mostly empty it again. They exchange states, and deltas of which some
/// are lost. `check` makes the assertions that depend on the type.
fn run<P: Payload>(value: fn(&mut SmallRng) -> P, check: fn(&Fields<P>, &mut SmallRng)) {
    for (seed, names) in (0..).zip([70, 90, 150, 600, 1_500]) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let (state, delta) = (Twins::new(names, Fields::default), Twins::new(names, Fields::delta));
        let mut replicas = [1, 2, 3].map(|actor| (state.clone(), delta.clone(), minter(actor)));
        let (steps, mut clones) = (names as u64 * 12, Vec::new());
        for step in 0..steps {
            let (now_ms, at, number) = (NOW_MS + step, rng.random_range(0..3), rng.random_range(0..names));
            let (state, unsent, minter) = &mut replicas[at];
            let (name, origin, value) = (name_of(number), origin(minter, now_ms), value(&mut rng));
            let end_ms = rng.random_ratio(1, 4).then(|| now_ms + rng.random_range(0..steps / 2));
            let by = [Amount::Integer(-3), Amount::Integer(i64::MAX), Amount::Float(0.25)][step as usize % 3];
            let act =
                if rng.random_range(0..steps) < 2 * step.saturating_sub(steps / 3) { 9 } else { step % 9 };
            // Counters stay after a removal, so most names get none and the table can shrink.
            let is_counted = number % 4 == 0;
            let group = (&mut state.groups[number / GROUP], &mut unsent.groups[number / GROUP]);
            let [ours, theirs] = [(&mut state.large, &mut unsent.large), group].map(|(fields, delta)| {
                match act {
                    0..4 if is_counted => fields.add(&name, by, origin, delta),
                    0..7 => fields.put(&name, value.clone(), end_ms, origin, delta),
                    7 => return fields.set_expiry(&name, end_ms, origin.stamp, delta),
                    _ => return fields.remove(&name, delta),
                }
                true
            });
            assert_eq!(ours, theirs);
            if rng.random_range(0..steps) < 10 {
                let purged: usize = state.groups.iter_mut().map(|group| group.purge(now_ms)).sum();
                assert_eq!(state.large.purge(now_ms), purged);
            }
            if rng.random_range(0..steps) < 40 {
                let sent =
                    if rng.random() { state.clone() } else { std::mem::replace(unsent, delta.clone()) };
                replicas[(at + rng.random_range(1..3)) % 3].0.merge(&sent);
                clones.extend((step % 4 == 0).then_some((sent, now_ms)));
            }
        }
        for (twins, now_ms) in clones.into_iter().chain(replicas.map(|(state, ..)| (state, NOW_MS + steps))) {
            twins.assert_same(now_ms);
            check(&twins.large, &mut rng);
        }
    }
}

#[test]
fn large_set_matches_small_ones() {
    run(|_| (), |_, _| {});
}

#[test]
fn large_map_matches_small_ones() {
    let value = |rng: &mut SmallRng| match rng.random_range(0..4) {
        0 => Bytes::from(vec![b'v'; rng.random_range(0..300)]),
        _ => Bytes::from(rng.random::<i16>().to_string()),
    };
    run(value, |map, _| {
        for member in map.members(0) {
            let text = member.field().text();
            assert!(member.text() == text && member.with_text(|borrowed| borrowed == text));
        }
    });
}

fn score(rng: &mut SmallRng) -> f64 {
    let special = [0.0, -0.0, 1.0, f64::INFINITY, f64::NEG_INFINITY];
    special.get(rng.random_range(0..10)).copied().unwrap_or_else(|| rng.random_range(-9.0..9.0))
}

#[test]
fn large_sorted_set_matches_small_ones() {
    run(
        |rng| Score(score(rng)),
        |set, rng| {
            assert!(
                set.members(0).all(|member| member.score().to_bits() == member.field().score().to_bits())
            );
            let sorted = BTreeSet::from_iter(set.iter(0).map(|(name, field)| (Score(field.score()), name)));
            let sorted = Vec::from_iter(sorted.into_iter().map(|(score, name)| (score.0, name)));
            let order = set.index();
            assert!(order.iter().eq(sorted.iter().copied()));
            assert!(sorted.iter().map(|(score, name)| order.rank(*score, name)).eq(0..sorted.len()));
            for _ in 0..10 {
                let (min, max) = (score(rng), score(rng));
                let bounds = [
                    (Bound::Included(min), Bound::Excluded(max)),
                    (Bound::Excluded(min), Bound::Included(max)),
                ];
                for (min, max) in bounds {
                    let expected = sorted.iter().filter(|(score, _)| (min, max).contains(score));
                    let found =
                        order.members_by_score(min, max).map(|(score, name)| (score, name.as_bytes()));
                    assert!(found.eq(expected.map(|(score, name)| (*score, &name[..]))));
                }
            }
        },
    );
}

/// A payload that implements only the required methods.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Custom(u32);

#[derive(Clone, Debug, Default)]
struct VisibleNames(BTreeSet<FieldName>);

impl Payload for Custom {
    type Index = VisibleNames;

    fn heap_bytes(&self) -> usize {
        0
    }
}

impl Index<Custom> for VisibleNames {
    fn leaves(&mut self, name: &FieldName, _: &Field<Custom>) {
        self.0.remove(name);
    }

    fn enters(&mut self, name: &FieldName, field: &Field<Custom>) {
        self.0.extend(field.is_visible().then(|| name.clone()));
    }
}

#[test]
fn large_collection_of_custom_values_matches_small_ones() {
    run(
        |rng| Custom(rng.random()),
        |fields, _| assert_eq!(fields.index().0, fields.iter(0).map(|(name, _)| name.clone()).collect()),
    );
}
