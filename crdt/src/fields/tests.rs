use proptest::prelude::*;

use super::*;
use crate::{ActorId, Hlc};

fn stamp(ms: u64, actor: u64, seq: u64) -> Stamp {
    Stamp { time: Hlc::from_parts(ms, 0), actor: ActorId::new(actor), seq }
}

pub(super) fn by(ms: u64, actor: u64, seq: u64) -> Origin {
    Origin { stamp: stamp(ms, actor, seq), unbroken_since: 0 }
}

fn joined<P: Payload>(one: &Fields<P>, two: &Fields<P>) -> Fields<P> {
    let mut both = one.clone();
    both.join(two);
    both
}

/// A node that has purged an expired element starts counting from zero. Another node that purges the element
/// later must keep those new increments.
#[test]
fn late_purge_keeps_increments_made_after_expiry() {
    let mut early = Fields::<bytes::Bytes>::default();
    early.put(b"f", "1".into(), Some(100), by(10, 1, 1), &mut Fields::delta());
    early.add(b"f", Amount::Integer(5), by(20, 1, 2), &mut Fields::delta());
    let mut late = early.clone();
    assert_eq!(early.purge(100), 1);
    let mut delta = Fields::delta();
    early.add(b"f", Amount::Integer(7), by(110, 1, 3), &mut delta);
    late.join(&delta);
    assert_eq!(late.purge(120), 1);
    for fields in [&early, &late, &joined(&early, &late), &joined(&late, &early)] {
        let field = fields.get(b"f", 120).expect("something was added");
        assert_eq!((field.puts().len(), field.counter().unwrap().total().integer), (0, 7));
    }
}

#[test]
fn simultaneous_expiries_by_two_actors_have_different_fingerprints() {
    let mut one = Fields::<bytes::Bytes>::default();
    one.put(b"f", "1".into(), None, by(10, 1, 1), &mut Fields::delta());
    let mut two = one.clone();
    assert!(one.set_expiry(b"f", Some(100), stamp(20, 2, 5), &mut Fields::delta()));
    assert!(two.set_expiry(b"f", Some(200), stamp(20, 3, 5), &mut Fields::delta()));
    assert_ne!(one.fingerprint(), two.fingerprint());
    assert_eq!(joined(&one, &two), joined(&two, &one));
}

#[derive(Clone, Debug)]
enum Step {
    Put {
        name: u8,
        score: i8,
        ttl_ms: Option<u8>,
    },
    Add {
        name: u8,
        by: i8,
    },
    Remove {
        name: u8,
    },
    Expire {
        name: u8,
        ttl_ms: Option<u8>,
    },
    Purge,
    /// Merges another replica's full state, or only its delta.
    Merge {
        from: usize,
        delta: bool,
    },
    /// Merges another replica's delta into this replica's delta and settles the result.
    Settle {
        from: usize,
    },
    Copy,
}

fn steps() -> impl Strategy<Value = Vec<(usize, Step)>> {
    let name = || 0..4_u8;
    let ttl_ms = || prop::option::of(0..20_u8);
    let step = prop_oneof![
        4 => (name(), any::<i8>(), ttl_ms()).prop_map(|(name, score, ttl_ms)| Step::Put { name, score, ttl_ms }),
        3 => (name(), any::<i8>()).prop_map(|(name, by)| Step::Add { name, by }),
        2 => name().prop_map(|name| Step::Remove { name }),
        1 => (name(), ttl_ms()).prop_map(|(name, ttl_ms)| Step::Expire { name, ttl_ms }),
        1 => Just(Step::Purge),
        3 => (0..3_usize, any::<bool>()).prop_map(|(from, delta)| Step::Merge { from, delta }),
        1 => (0..3_usize).prop_map(|from| Step::Settle { from }),
        1 => Just(Step::Copy),
    ];
    prop::collection::vec((0..3_usize, step), 1..40)
}

/// Asserts that all derived data equals the same data rebuilt from the elements.
fn assert_derived(fields: &Fields<Score>) {
    let mut anew = Fields { delta: fields.delta, seen: fields.seen.clone(), ..Fields::default() };
    for (name, field) in fields.fields.iter() {
        anew.edit(name, |empty| *empty = field.clone());
    }
    let derived = |fields: &Fields<Score>| (fields.visible, fields.expiring, fields.sum, fields.heap);
    assert_eq!(derived(fields), derived(&anew));
    assert!(fields.index().iter().eq(anew.index().iter()));
    assert!(fields.delta || fields.fields.iter().all(|(_, field)| !field.is_empty()));
    assert_eq!(
        fields.index().iter().count(),
        fields.fields.iter().filter(|(_, field)| field.is_visible()).count()
    );
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn incrementally_maintained_data_matches_rebuild(steps in steps()) {
        let mut replicas: [(Fields<Score>, Fields<Score>); 3] =
            std::array::from_fn(|_| (Fields::default(), Fields::delta()));
        for (seq, (at, step)) in (1..).zip(steps) {
            let now_ms = seq * 3;
            let origin = by(now_ms, at as u64 + 1, seq);
            let end_ms = |ttl_ms: Option<u8>| ttl_ms.map(|ttl_ms| now_ms + u64::from(ttl_ms));
            let (whole, delta) = &mut replicas[at];
            match step {
                Step::Put { name, score, ttl_ms } => {
                    whole.put(&[name; 3], Score(score.into()), end_ms(ttl_ms), origin, delta);
                }
                Step::Add { name, by } => whole.add(&[name; 3], Amount::Integer(by.into()), origin, delta),
                Step::Remove { name } => {
                    whole.remove(&[name; 3], delta);
                }
                Step::Expire { name, ttl_ms } => {
                    whole.set_expiry(&[name; 3], end_ms(ttl_ms), origin.stamp, delta);
                }
                Step::Purge => {
                    whole.purge(now_ms);
                }
                Step::Merge { from, delta } => {
                    let (whole, change) = replicas[from].clone();
                    replicas[at].0.join(if delta { &change } else { &whole });
                }
                Step::Settle { from } => {
                    let change = replicas[from].1.clone();
                    let delta = &mut replicas[at].1;
                    delta.join(&change);
                    assert_derived(delta);
                    delta.settle();
                    assert_derived(delta);
                    *delta = Fields::delta();
                }
                Step::Copy => replicas[at] = replicas[at].clone(),
            }
            assert_derived(&replicas[at].0);
            assert_derived(&replicas[at].1);
        }
    }
}

/// Increments an element as release 0.4.0 did, without a dot.
fn add_without_dot(fields: &mut Fields<Score>, name: &[u8], origin: Origin) {
    fields.edit(name, |field| field.counter.get_or_insert_default().add(Amount::Integer(1), origin));
}

#[test]
fn share_of_an_old_release_survives_a_state_that_has_only_the_puts_around_it() {
    let mut writer = Fields::default();
    let mut puts = Fields::delta();
    writer.put(b"a", Score(1.0), None, by(1, 1, 1), &mut puts);
    add_without_dot(&mut writer, b"counted", by(2, 1, 2));
    writer.put(b"b", Score(1.0), None, by(3, 1, 3), &mut puts);
    puts.settle();
    assert_eq!((joined(&writer, &puts).len(), joined(&puts, &writer).len()), (3, 3));
}

#[test]
fn swept_shares_of_an_old_release_leave_one_run_and_do_not_return() {
    let mut fields = Fields::default();
    for item in 1..=200_u8 {
        add_without_dot(&mut fields, &[item], by(1, 1, 3 * u64::from(item)));
    }
    let stale = fields.clone();
    for item in (1..=200).filter(|item| item % 20 != 0) {
        fields.remove(&[item], &mut Fields::delta());
    }

    let listed = Vec::from_iter(fields.spent_shares());
    let mut backwards = fields.clone();
    listed.iter().for_each(|shares| fields.drop_spent_shares(shares));
    listed.iter().rev().for_each(|shares| backwards.drop_spent_shares(shares));
    assert_eq!((fields.places(), fields.seen().runs_of(ActorId::new(1)).count()), (10, 1));
    for other in [backwards, joined(&fields, &stale), joined(&stale, &fields)] {
        assert_eq!(other, fields);
    }
}

#[test]
fn replica_whose_clock_is_behind_shows_no_expired_value_without_its_increments() {
    let mut early = Fields::<bytes::Bytes>::default();
    early.put(b"f", "1".into(), Some(100), by(10, 1, 1), &mut Fields::delta());
    early.add(b"f", Amount::Integer(5), by(20, 1, 2), &mut Fields::delta());
    let mut late = early.clone();
    early.purge(100);
    let mut delta = Fields::delta();
    early.drop_own_shares(by(100, 1, 3), Some(&mut delta));
    late.follow_purges(&delta, 100);
    assert_eq!(joined(&late, &delta), early);
}
