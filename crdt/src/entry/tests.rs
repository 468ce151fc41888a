use crdts::CvRDT;

use super::*;
use crate::{ActorId, Amount, Data, Dot, Fields, Hlc, Kind, Lattice, List, Origin, Position};

fn stamp(ms: u64, actor: u64, seq: u64) -> Stamp {
    Stamp { time: Hlc::from_parts(ms, 0), actor: ActorId::new(actor), seq }
}

fn tags(hashes: Vec<u64>) -> Tags {
    Tags::new(hashes, Vec::new()).expect("there are few")
}

fn value(text: &'static str, at: Stamp, over: Option<&Entry>) -> Entry {
    Entry::value(Bytes::from_static(text.as_bytes()), None, at, over)
}

fn merged(one: &Entry, two: &Entry) -> Entry {
    let mut entry = one.clone();
    let _ = Entry::merge(&mut entry, two);
    entry
}

fn received(one: &Entry, two: &Entry) -> Entry {
    let mut entry = one.clone();
    let _ = entry.receive(two, 0);
    entry
}

fn transmitted(entry: &Entry) -> Entry {
    let wire = bincode::serde::encode_to_vec(entry, bincode::config::standard()).unwrap();
    bincode::serde::decode_from_slice(&wire, bincode::config::standard()).unwrap().0
}

/// Returns a copy of `entry` with another expiry.
fn ending(entry: &Entry, policy: ExpiryPolicy, at_ms: Option<u64>, at: Stamp) -> Entry {
    let mut entry = entry.clone();
    assert!(entry.set_expiry_by(policy, at_ms, at));
    entry
}

fn actors(entry: &Entry) -> Vec<u64> {
    entry.seen().iter().map(|dot| dot.actor.get()).collect()
}

#[test]
fn entry_size_stays_small() {
    assert_eq!(size_of::<VersionVector>(), 16);
    assert!(size_of::<Entry>() <= 112, "{}", size_of::<Entry>());
}

#[test]
fn causal_overwrite_wins_without_conflict() {
    let old = value("old", stamp(1, 1, 1), None);
    let new = value("new", stamp(2, 2, 1), Some(&old));
    for (into, from) in [(&old, &new), (&new, &old)] {
        let mut entry = into.clone();
        assert_eq!(Entry::merge(&mut entry, from).conflicts, 0);
        assert_eq!(entry.live_value(0), Some(Bytes::from_static(b"new")));
    }
}

#[test]
fn concurrent_writes_are_reported_once_with_the_losing_value() {
    let low = value("low", stamp(1, 1, 1), None);
    let high = value("high", stamp(1, 2, 1), None);
    let side = |entry: &Entry, text: &'static str| Side {
        stamp: entry.stamp(),
        written: Written::Value(text.into()),
    };
    let expected = Conflict { element: None, losing: side(&low, "low"), winning: side(&high, "high") };
    for (into, from) in [(&low, &high), (&high, &low)] {
        let mut entry = into.clone();
        let overtaken = *from == low;
        let first = Entry::merge(&mut entry, from);
        assert_eq!(
            first,
            Merged {
                changed: true,
                overtaken,
                is_repeat: false,
                conflicts: 1,
                described: vec![expected.clone()]
            }
        );
        assert_eq!(entry.body(), high.body());
        assert_eq!(Entry::merge(&mut entry, from), Merged { overtaken, ..Merged::default() });
    }
}

#[test]
fn a_delete_beats_what_it_saw_and_loses_to_later_writes() {
    let old = value("old", stamp(1, 1, 1), None);
    let gone = Entry::tombstone(stamp(2, 1, 2), Some(&old));
    assert_eq!(merged(&gone, &old).body(), &Body::Tombstone);
    let new = value("new", stamp(3, 2, 1), Some(&gone));
    assert_eq!(merged(&gone, &new).body(), new.body());
    assert_eq!(gone.payload_bytes(), 0);
    assert_eq!(new.payload_bytes(), 3);
}

#[test]
fn expiring_is_final_and_does_not_change_the_version() {
    let alive = Entry::value(Bytes::from_static(b"v"), Some(100), stamp(1, 1, 1), None);
    assert!(!alive.is_due(99) && alive.live_value(99).is_some());
    assert!(alive.is_due(100) && alive.live_value(100).is_none());
    let mut dropped = alive.clone();
    assert!(!dropped.expire(99));
    assert!(dropped.expire(100) && !dropped.expire(101));
    assert_eq!(dropped.version(), alive.version());
    assert!(dropped.is_due(0) && dropped.live_value(0).is_none());
    assert_eq!(merged(&dropped, &alive).body(), &Body::Expired);
    assert_eq!(merged(&alive, &dropped).body(), &Body::Expired);
}

#[test]
fn newer_expiry_revives_expired_value() {
    let short = Entry::value(Bytes::from_static(b"v"), Some(100), stamp(1, 1, 1), None);
    let mut long = short.clone();
    assert!(long.set_expiry(Some(500), stamp(2, 2, 1)));
    let mut dropped = short.clone();
    dropped.expire(100);
    assert_eq!(merged(&dropped, &long), long);
    assert_eq!(merged(&long, &dropped), long);
    assert_ne!(long.version(), short.version());
    assert_eq!(long.expiry(), Expiry { at_ms: Some(500), stamp: stamp(2, 2, 1) });
    assert_eq!((long.stamp(), long.newest()), (stamp(1, 1, 1), stamp(2, 2, 1)));
}

#[test]
fn an_expiry_never_outlives_its_value() {
    let old = value("old", stamp(1, 1, 1), None);
    let new = value("new", stamp(2, 2, 1), Some(&old));
    let mut extended = old.clone();
    assert!(extended.set_expiry(Some(9_000), stamp(3, 1, 2)));
    assert_eq!(merged(&extended, &new), merged(&new, &extended));
    assert_eq!(merged(&extended, &new).expiry(), Expiry { at_ms: None, stamp: new.stamp() });
}

#[test]
fn set_expiry_needs_a_value_and_a_newer_stamp() {
    let mut gone = Entry::tombstone(stamp(1, 1, 1), None);
    assert!(!gone.set_expiry(Some(5), stamp(2, 1, 2)));
    let mut dropped = Entry::value(Bytes::new(), Some(1), stamp(1, 1, 1), None);
    dropped.expire(1);
    assert!(!dropped.set_expiry(None, stamp(2, 1, 2)));
    let mut alive = Entry::value(Bytes::new(), Some(u64::MAX), stamp(1, 1, 1), None);
    assert_eq!(alive.expiry().at_ms, None);
    assert!(!alive.set_expiry(Some(5), stamp(1, 1, 1)));
    assert!(alive.set_expiry(Some(5), stamp(2, 1, 2)));
    assert!(!alive.set_expiry(None, stamp(2, 1, 1)));
    assert_eq!(alive.expiry().at_ms, Some(5));
    assert!(alive.set_expiry(None, stamp(2, 1, 3)));
    assert!(!alive.is_due(u64::MAX));
}

#[test]
fn version_vector_keeps_own_and_most_recent_writers() {
    let mut entry = value("v", stamp(1, 1, 1), None);
    for actor in 2..=5 {
        entry = value("v", stamp(actor, actor, 1), Some(&entry));
    }
    assert_eq!(actors(&entry), [5, 4, 3]);
    entry = value("v", stamp(9, 3, 2), Some(&entry));
    assert_eq!(actors(&entry), [3, 5, 4]);
    let other = value("v", stamp(8, 7, 1), Some(&value("v", stamp(7, 8, 1), None)));
    assert_eq!(actors(&merged(&entry, &other)), [3, 7, 5]);
    let other = value("v", stamp(10, 7, 1), Some(&value("v", stamp(7, 8, 1), None)));
    assert_eq!(actors(&merged(&entry, &other)), [7, 3, 8]);
}

/// Regression test from the property tests: the loser was pruned first, and so was reported on every
/// redelivery.
#[test]
fn a_conflict_is_reported_once_also_when_the_vector_is_full() {
    let mut winner = value("v", stamp(1, 1, 1), None);
    for actor in 2..=3 {
        winner = value("v", stamp(actor, actor, 1), Some(&winner));
    }
    let loser = value("lost", stamp(1, 9, 1), None);
    assert!(Entry::merge(&mut winner, &loser).conflicts == 1);
    assert_eq!(Entry::merge(&mut winner, &loser), Merged { overtaken: true, ..Merged::default() });
}

#[test]
fn pruned_writer_causes_only_a_false_conflict() {
    let first = value("first", stamp(1, 1, 1), None);
    let mut entry = first.clone();
    for actor in 2..=4 {
        entry = value("last", stamp(actor, actor, 1), Some(&entry));
    }
    let mut again = first.clone();
    assert!(Entry::merge(&mut again, &entry).conflicts == 1);
    assert_eq!(again.body(), entry.body());
}

#[test]
fn contradictions_are_detected_and_still_converge() {
    let at = stamp(1, 1, 1);
    let (one, two) = (value("one", at, None), value("two", at, None));
    assert_eq!(one.validate_merge(&two), Err(BrokenInvariant::ValueDiffers { stamp: at }));
    assert_eq!(one.validate_merge(&one), Ok(()));
    assert_eq!(merged(&one, &two).body(), merged(&two, &one).body());
    assert_eq!(merged(&one, &two).body(), two.body());
    assert_eq!(
        one.validate_merge(&Entry::tombstone(at, None)),
        Err(BrokenInvariant::ValueDiffers { stamp: at })
    );

    let mut late = one.clone();
    let mut later = one.clone();
    late.set_expiry(Some(5), stamp(2, 1, 2));
    later.set_expiry(Some(6), stamp(2, 1, 2));
    assert_eq!(late.validate_merge(&later), Err(BrokenInvariant::ExpiryDiffers { stamp: stamp(2, 1, 2) }));
    assert_eq!(merged(&late, &later), merged(&later, &late));
    late.expire(5);
    assert_eq!(one.validate_merge(&late), Ok(()));
}

#[test]
fn stamp_lower_than_a_seen_write_is_reported() {
    let high = value("high", stamp(9, 1, 1), None);
    let mut low = value("low", stamp(1, 2, 1), None);
    assert_eq!(low.validate_merge(&high), Ok(()));
    low.seen.insert(Dot { actor: ActorId::new(1), seq: 1 });
    let broken = BrokenInvariant::OutOfOrder { stamp: low.stamp(), seen: high.stamp() };
    assert_eq!(low.validate_merge(&high), Err(broken.clone()));
    assert_eq!(high.validate_merge(&low), Err(broken));
}

/// Nodes running different builds must agree on versions, or anti-entropy would never converge.
#[test]
fn versions_are_the_same_in_every_build() {
    let mut entry = value("v", stamp(1_790_000_000_000, 0xa11ce, 42), None);
    let plain = entry.version();
    assert_eq!(value("other", entry.stamp(), None).version(), plain);
    assert!(entry.set_expiry(None, stamp(1_790_000_000_001, 0xb0b, 7)));
    assert_eq!([plain, entry.version()], [15_104_650_093_892_606_410, 11_283_061_997_836_673_524]);
}

/// Returns the entry after incrementing the present state, or an absent key.
fn counted(present: Option<Entry>, by: i64, at: Stamp) -> Entry {
    let mut entry = Entry::grounded(present, Kind::String, Stamp::ZERO);
    if let Some(Data::Counter(counter)) = entry.contents_mut().map(|contents| contents.data_mut(at)) {
        counter.add(Amount::Integer(by), Origin { stamp: at, unbroken_since: 0 });
    }
    entry
}

fn with_member(present: Option<Entry>, name: &[u8], at: Stamp) -> Entry {
    let mut entry = Entry::grounded(present, Kind::Set, Stamp::ZERO);
    if let Some(Data::Set(fields)) = entry.contents_mut().map(|contents| contents.data_mut(at)) {
        fields.put(name, (), None, Origin { stamp: at, unbroken_since: 0 }, &mut Fields::delta());
    }
    entry
}

/// Regression test from the property tests: a write that had seen the expired value appeared to have seen the
/// next epoch too.
#[test]
fn write_losing_to_post_expiry_epoch_is_a_valid_conflict() {
    let short = Entry::value(Bytes::from_static(b"1"), Some(100), stamp(10, 1, 1), None);
    let meanwhile = value("2", stamp(50, 2, 1), Some(&short));
    let mut expired = short;
    assert!(expired.expire(100));
    let again = counted(Some(expired), 5, stamp(120, 3, 1));
    assert!(again.stamp() > meanwhile.stamp());
    for (into, from) in [(&meanwhile, &again), (&again, &meanwhile)] {
        assert_eq!(into.validate_merge(from), Ok(()));
        let mut entry = into.clone();
        assert_eq!(Entry::merge(&mut entry, from).conflicts, 1);
        assert_eq!(entry.live_value(130), Some("5".into()));
    }
}

/// Regression test from the property tests: the actor set the key, evicted it, and then changed the expiry of an older value.
#[test]
fn write_after_evicting_own_write_is_not_out_of_order() {
    let other = value("other", stamp(10, 2, 1), None);
    let evicted = value("evicted", stamp(20, 1, 1), None);
    let mut renewed = value("old", stamp(5, 3, 1), None);
    assert!(renewed.set_expiry(Some(90), stamp(30, 1, 2)));
    let both = merged(&other, &renewed);
    assert!(both.seen().covers(evicted.stamp().dot()));
    assert_eq!(both.validate_merge(&evicted), Ok(()));
    assert_eq!(Entry::merge(&mut both.clone(), &evicted).conflicts, 1);

    // The later dot of the value's own actor survives serialization.
    let all = merged(&both, &evicted);
    let back = transmitted(&all);
    assert_eq!(back, all);
    assert_eq!(back.seen().get(ActorId::new(1)), 2);
}

#[test]
fn contributions_that_lost_to_another_type_are_reported_once() {
    let set = with_member(None, b"m", stamp(20, 2, 1));
    let number = counted(None, 1, stamp(30, 1, 1));
    for (into, from) in [(&number, &set), (&set, &number)] {
        let mut entry = into.clone();
        let first = Entry::merge(&mut entry, from);
        assert_eq!((first.conflicts, entry.counted_integer()), (1, Some(1)));
        assert_eq!(first.described[0].losing.stamp, stamp(20, 2, 1));
        assert_eq!(first.described[0].winning.stamp, stamp(30, 1, 1));
        assert_eq!(Entry::merge(&mut entry, &set), Merged { overtaken: true, ..Merged::default() });
        let more = with_member(Some(set.clone()), b"n", stamp(40, 2, 2));
        assert_eq!(Entry::merge(&mut entry, &more).conflicts, 1);
        let members = entry.members().expect("the set was written last");
        assert_eq!(Vec::from_iter(members.iter(0).map(|(name, _)| &name[..])), [b"n"]);
    }
}

#[test]
fn borrowed_and_owned_wire_forms_agree() {
    let config = bincode::config::standard();
    let (stamp, over) = (stamp(10, 1, 1), value("over", stamp(5, 2, 1), None));
    for expires_at_ms in [None, Some(100)] {
        let entry = Entry::value(Bytes::from_static(b"v"), expires_at_ms, stamp, None);
        let written = ValueRef { value: b"v", expires_at_ms, stamp };
        let [written, whole] =
            [bincode::serde::encode_to_vec(written, config), bincode::serde::encode_to_vec(&entry, config)];
        assert_eq!(written.unwrap(), whole.unwrap());
    }
    let set = with_member(None, b"m", stamp);
    for entry in [
        Entry::tombstone(stamp, Some(&over)),
        value("v", stamp, Some(&over)),
        counted(Some(over), 1, stamp),
        set,
    ] {
        let bytes = bincode::serde::encode_to_vec(&entry, config).unwrap();
        let (read, _): (EntryRef<'_>, _) = bincode::serde::borrow_decode_from_slice(&bytes, config).unwrap();
        assert_eq!(Entry::try_from(read).unwrap(), entry);
    }
}

fn ends(entry: &Entry) -> Option<u64> {
    entry.expiry().at_ms
}

#[test]
fn policy_names_round_trip() {
    for (policy, name) in [
        (ExpiryPolicy::LastWriter, "last-writer"),
        (ExpiryPolicy::Longest, "longest"),
        (ExpiryPolicy::Shortest, "shortest"),
    ] {
        assert_eq!((policy.to_string().as_str(), name.parse()), (name, Ok(policy)));
    }
    assert_eq!(ExpiryPolicy::default(), ExpiryPolicy::LastWriter);
    assert!("longer".parse::<ExpiryPolicy>().unwrap_err().to_string().contains("longest"));
}

#[test]
fn policy_decides_only_between_concurrent_expiries() {
    use ExpiryPolicy::{LastWriter, Longest, Shortest};
    let first = Entry::value(Bytes::from_static(b"v"), Some(1_000), stamp(1, 1, 1), None);
    for (policy, expected) in [(LastWriter, 400), (Longest, 900), (Shortest, 200)] {
        let three = [(900, 2), (200, 3), (400, 4)]
            .map(|(at_ms, n)| ending(&first, policy, Some(at_ms), stamp(n, n, 1)));
        let all = merged(&merged(&three[0], &three[1]), &three[2]);
        assert_eq!(all, merged(&three[2], &merged(&three[1], &three[0])));
        assert_eq!(ends(&all), Some(expected), "the value's own end was seen by all: {policy}");
        assert_eq!(ends(&merged(&all, &first)), Some(expected));
        // An expiry whose writer has seen the others replaces them, regardless of policy.
        for later in [LastWriter, Longest, Shortest] {
            let later = ending(&all, later, Some(500), stamp(9, 1, 2));
            assert_eq!(ends(&later), Some(500));
            for old in &three {
                assert!(merged(old, &later).equivalent(&later));
                assert!(merged(&later, old).equivalent(&later));
            }
        }
    }
    let stays = merged(
        &ending(&first, Longest, None, stamp(2, 2, 1)),
        &ending(&first, Longest, Some(9), stamp(3, 3, 1)),
    );
    assert_eq!(ends(&stays), None, "to stay is the longest");
}

/// Applying an expiry must keep the value, because merging two states that both expired it may revive it.
#[test]
fn value_returns_when_applied_expiry_loses() {
    let first = Entry::value(Bytes::from_static(b"v"), None, stamp(1, 1, 1), None);
    let mut short = ending(&first, ExpiryPolicy::Longest, Some(100), stamp(2, 2, 1));
    let long = ending(&first, ExpiryPolicy::Longest, Some(500), stamp(3, 3, 1));
    assert!(short.expire(100) && short.live_value(100).is_none());
    let both = merged(&short, &long);
    assert_eq!(both.live_value(100), Some("v".into()));
    assert_ne!(both.version(), long.version(), "ends that do not hold are exchanged too");
    assert_eq!(both, merged(&long, &short));
    let mut gone = both.clone();
    assert!(gone.expire(500));
    assert_eq!(gone.version(), both.version());
    assert_eq!(merged(&gone, &both), gone);
    assert_eq!(merged(&short, &gone).body(), &Body::Expired);
}

#[test]
fn past_expiry_of_a_former_life_spares_a_key_that_has_restarted() {
    let mut set = with_member(None, b"old", stamp(10, 1, 1));
    assert!(set.set_expiry(Some(100), stamp(20, 1, 2)));
    // The clock of actor 2 is behind, so its key has not expired although its stamps are past the expiry.
    let mut slow = with_member(Some(set), b"late", stamp(110, 2, 1));
    let mut expired = slow.clone();
    assert!(expired.expire(120));
    assert!(slow.set_expiry(Some(150), stamp(130, 2, 2)));
    assert!(slow.expire(210));
    let restarted = with_member(Some(expired), b"new", stamp(200, 1, 3));

    for (held, incoming) in [(&slow, &restarted), (&restarted, &slow)] {
        let mut entry = held.clone();
        let _ = entry.receive(incoming, 210);
        assert_eq!(entry.expiry().at_ms, None);
        assert_eq!(entry.contents().map(|contents| contents.data().len()), Some(1));
    }
}

#[test]
fn post_expiry_epoch_lists_only_real_writers() {
    let mut entry = Entry::value(Bytes::from_static(b"v"), Some(10), stamp(1, 1, 1), None);
    assert!(entry.expire(10));
    let grounded = Entry::grounded(Some(entry), Kind::Set, Stamp::ZERO);
    assert!(grounded.stamp().is_derived());
    assert!(grounded.writers().all(|writer| writer == ActorId::new(1)), "{:?}", grounded.stamp());
}

/// The greatest policy chooses, so the winning expiry may have a lower stamp than the previous winners. The
/// order of the two states then reverses when they merge.
#[test]
fn expiry_merge_is_idempotent_with_full_vectors() {
    let written = value("v", stamp(4, 9, 1), None);
    let over = |actors: [u64; 2]| {
        let lost = actors.map(|actor| value("lost", stamp(1, actor, 1), None));
        lost.iter().fold(written.clone(), |entry, lost| merged(&entry, lost))
    };
    let one = over([1, 2]);
    let one = merged(
        &ending(&one, ExpiryPolicy::Longest, Some(500), stamp(12, 1, 2)),
        &ending(&one, ExpiryPolicy::LastWriter, Some(50), stamp(5, 2, 2)),
    );
    let two = ending(&over([3, 4]), ExpiryPolicy::Shortest, Some(100), stamp(10, 3, 2));
    for (one, two) in [(&one, &two), (&two, &one)] {
        let both = merged(one, two);
        assert_eq!(ends(&both), Some(50));
        for part in [one, two] {
            let mut again = both.clone();
            assert!(!Entry::merge(&mut again, part).changed);
            assert_eq!(again, both);
        }
    }
}

/// Merging a state a second time must change nothing, even if its expiry lost and the version vector is at its size limit.
#[test]
fn redelivery_of_a_losing_expiry_leaves_a_full_vector_unchanged() {
    use ExpiryPolicy::{LastWriter, Longest};
    let delete = Entry::tombstone(stamp(20, 2, 1), None);
    let full = |actors: [u64; 2]| {
        let lost = actors.map(|actor| value("lost", stamp(1, actor, 1), None));
        lost.iter().fold(delete.clone(), |entry, lost| merged(&entry, lost))
    };
    let loser = counted(Some(full([3, 4])), 1, stamp(25, 5, 1));
    let loser = ending(&loser, LastWriter, Some(100), stamp(40, 5, 2));
    // In `rival`, node 5 has written again after the expiry that loses.
    let rival = ending(&loser, Longest, Some(150), stamp(45, 5, 3));
    let rival = ending(&rival, Longest, Some(160), stamp(46, 8, 1));
    let bases = [None, Some(Entry::tombstone(stamp(1, 3, 1), None)), Some(full([6, 7]))];
    for (base, policy) in bases.iter().flat_map(|base| [(base, LastWriter), (base, Longest)]) {
        let winner = counted(base.clone(), 1, stamp(30, 1, 1));
        let winner = ending(&winner, LastWriter, Some(200), stamp(50, 1, 2));
        let winner = ending(&winner, policy, Some(300), stamp(60, 1, 3));
        for (into, from) in [(&winner, &loser), (&loser, &winner), (&winner, &rival), (&rival, &winner)] {
            let mut both = received(into, from);
            assert_eq!((ends(&both), both.counted_integer()), (Some(300), Some(2)));
            let again = both.receive(from, 0);
            assert_eq!((again.changed, again.conflicts), (false, 0), "{into:?} and {from:?}");
        }
    }
}

#[test]
fn invalidation_tombstone_loses_to_later_writes() {
    let tagged = value("old", stamp(5, 9, 3), None).tagged(tags(vec![7, 3, 7]));
    assert_eq!(tagged.tags().hashes(), [3, 7]);
    let gone = tagged.invalidated();
    for (into, from) in [(&tagged, &gone), (&gone, &tagged)] {
        let merged = merged(into, from);
        assert_eq!((merged.body(), merged.version()), (&Body::Tombstone, gone.version()));
        assert!(merged.tags().is_empty());
    }
    // This value is written in the same millisecond by a node that has not seen the invalidation.
    let time = Hlc::from_parts(5, 1);
    let next = value("new", Stamp { time, actor: ActorId::new(0), seq: 1 }, Some(&tagged));
    let beside = value("beside", stamp(5, 10, 1), None);
    for later in [next, beside] {
        let mut both = gone.clone();
        assert_eq!(Entry::merge(&mut both, &later).conflicts, 0, "nothing that was written is lost");
        assert_eq!(both.live_value(0), later.live_value(0));
        assert_eq!(merged(&later, &gone), both);
    }
    // Later contributions use the same epoch on every node.
    let ground = |entry: &Entry| Entry::grounded(Some(entry.clone()), Kind::String, Stamp::ZERO).stamp();
    assert_eq!(ground(&gone), ground(&merged(&gone, &tagged)));
}

#[test]
fn tags_stay_until_the_value_is_replaced() {
    let mut tagged = value("1", stamp(1, 1, 1), None).tagged(tags(vec![7]));
    assert!(tagged.set_expiry(Some(9), stamp(2, 1, 2)));
    let delta = tagged.with_contents(Contents::delta(Kind::String));
    assert_eq!([tagged.tags(), delta.tags()], [&tags(vec![7]); 2]);
    assert!(tagged.expire(9));
    assert_eq!(tagged.tags(), &tags(vec![7]));
    assert!(value("2", stamp(3, 1, 3), Some(&tagged)).tags().is_empty());
    assert_eq!(Tags::new((0..=TAGS_LIMIT as u64).collect(), Vec::new()), None);
}

#[test]
fn parent_change_invalidates_value_regardless_of_its_stamp() {
    let seen = [stamp(5, 1, 1), stamp(8, 2, 1)].map(|seen| Parent { tag: 3, seen });
    let tags = Tags::new(vec![4], seen.to_vec()).expect("there are few");
    assert_eq!(tags.parents(), [seen[0]], "the earlier one, if it is named twice");
    let made = stamp(20, 1, 9);
    for (changed, hides) in [(stamp(5, 1, 1), false), (stamp(6, 2, 1), true), (stamp(30, 2, 2), true)] {
        assert_eq!(tags.hide(made, |tag| if tag == 3 { changed } else { Stamp::ZERO }), hides);
        assert_eq!(tags.hide(made, |tag| if tag == 4 { changed } else { Stamp::ZERO }), made < changed);
    }
}

/// Returns a number that began with `SET`, was incremented, was given an expiry, and has expired.
fn expired_number() -> Entry {
    let mut number = counted(Some(value("5", stamp(10, 1, 1), None)), 1, stamp(30, 1, 2));
    assert!(number.set_expiry(Some(50), stamp(40, 1, 3)) && number.expire(50));
    number
}

#[test]
fn dot_that_the_marker_of_an_expired_value_replaces_counts_as_no_write() {
    // A damaged byte has cleared the flags of a derived dot.
    let mut damaged = expired_number();
    damaged.seen.insert(Dot { actor: ActorId::new(!1), seq: 1 });
    assert_eq!(Vec::from_iter(damaged.dots()), Vec::from_iter(transmitted(&damaged).dots()));
}

#[test]
fn expiry_of_an_expired_value_ends_with_it_in_every_form() {
    let expired = expired_number();
    let received = transmitted(&expired);
    let mut bytes = Vec::new();
    assert!(expired.pack(&mut bytes, &mut |actor| u16::try_from(actor.get()).ok()));
    let unpacked = PackedEntry::new(&bytes).unpack(&|number| ActorId::new(number.into()));
    let mut delta = Contents::delta(Kind::String);
    delta.join(expired.contents().unwrap());
    delta.set_on_value(false);
    // One replica let the value expire without its increment, and another has only the increment.
    let mut bare = value("5", stamp(10, 1, 1), None);
    let incremented = counted(Some(bare.clone()), 1, stamp(30, 1, 2));
    assert!(bare.set_expiry(Some(50), stamp(40, 1, 3)) && bare.expire(50));
    for form in [expired.with_contents(delta), merged(&bare, &incremented), received, unpacked, expired] {
        let both = merged(&value("100", stamp(20, 2, 1), None), &form);
        assert_eq!(both.live_value(60), Some("101".into()), "{form:?}");
    }
}

#[test]
fn delete_ends_only_the_earlier_elements_of_a_list() {
    let mut list = Entry::grounded(None, Kind::Values, Stamp::ZERO);
    for at in [stamp(10, 1, 1), stamp(30, 1, 2)] {
        if let Some(Data::Values(fields)) = list.contents_mut().map(|contents| contents.data_mut(at)) {
            let origin = Origin { stamp: at, unbroken_since: 0 };
            fields.put(Position::tail(at).as_ref(), "v".into(), None, origin, &mut Fields::delta());
        }
    }
    let both = merged(&list, &Entry::tombstone(stamp(20, 2, 1), None));
    let kept = both.values().and_then(List::of).unwrap();
    assert_eq!(Vec::from_iter(kept.iter().map(|element| element.stamp)), [stamp(30, 1, 2)]);
}

#[test]
fn delete_ends_only_the_earlier_of_two_competing_expiries() {
    let set = with_member(None, b"m", stamp(10, 1, 1));
    let early = ending(&set, ExpiryPolicy::Shortest, Some(100), stamp(20, 2, 1));
    let late = ending(&set, ExpiryPolicy::Shortest, Some(900), stamp(40, 3, 1));
    let both = merged(&early, &late);
    assert_eq!(ends(&both), Some(100));
    assert_eq!(ends(&received(&both, &Entry::tombstone(stamp(30, 4, 1), None))), Some(900));
}

#[test]
fn automatic_expiry_does_not_reach_a_later_value() {
    let old =
        ending(&value("old", stamp(10, 1, 1), None), ExpiryPolicy::LastWriter, Some(900), stamp(30, 1, 2));
    for (is_automatic, at_ms) in [(true, None), (false, Some(900))] {
        let mut new = value("new", stamp(20, 2, 1), None);
        let _ = new.receive_by(&old, 0, &|_| is_automatic);
        assert_eq!((new.live_value(0), ends(&new)), (Some("new".into()), at_ms));
    }
}

#[test]
fn contributions_stamped_after_an_expiry_end_with_it() {
    let mut set = with_member(None, b"early", stamp(10, 1, 1));
    assert!(set.set_expiry(Some(50), stamp(20, 1, 2)));
    let mut set = with_member(Some(set), b"late", stamp(60, 1, 3));
    assert!(set.expire(70));
    let next = with_member(Some(set.clone()), b"new", stamp(70, 2, 1));
    assert_eq!(merged(&next, &set).members().map(Fields::len), Some(1));
}

#[test]
fn invalidation_removes_the_increments_of_its_value() {
    let number = counted(Some(value("5", stamp(10, 1, 1), None)), 1, stamp(30, 1, 2));
    assert!(!merged(&number, &number.invalidated()).is_visible());
}

#[test]
fn empty_collection_does_not_expire() {
    let mut set = with_member(None, b"m", stamp(10, 1, 1));
    assert!(set.set_expiry(Some(50), stamp(20, 1, 2)));
    if let Some(Data::Set(fields)) = set.contents_mut().map(|contents| contents.data_mut(stamp(30, 1, 3))) {
        assert!(fields.remove(b"m", &mut Fields::delta()));
    }
    assert!(!set.expire(60) && set.is_dead(60));
}

#[test]
fn reset_share_is_closed_only_by_a_receiver_that_holds_the_key() {
    let mut map = Entry::grounded(None, Kind::Map, Stamp::ZERO);
    let origin = Origin { stamp: stamp(10, 1, 1), unbroken_since: 0 };
    if let Some(Data::Map(fields)) = map.contents_mut().map(|contents| contents.data_mut(origin.stamp)) {
        fields.add(b"f", Amount::Integer(1), origin, &mut Fields::delta());
        fields.remove(b"f", &mut Fields::delta());
    }
    assert_eq!(map.without_removed(None, 60, |_| true), None);
    let held = Entry::grounded(None, Kind::Map, Stamp::ZERO);
    let closed = map.without_removed(Some(&held), 60, |_| true).unwrap();
    assert_eq!(closed.without_removed(Some(&held), 60, |_| true), None);
    assert_eq!(Vec::from_iter(closed.dots()), [origin.stamp.dot(); 2], "the share, and its dot");
}

#[test]
fn live_key_does_not_yield_to_a_replica_whose_clock_is_ahead() {
    let mut set = with_member(None, b"old", stamp(10, 1, 1));
    assert!(set.set_expiry(Some(50), stamp(20, 3, 1)));
    assert!(set.dots().any(|dot| dot == stamp(20, 3, 1).dot()));
    let _ = set.receive(&with_member(None, b"new", stamp(60, 2, 1)), 40);
    assert_eq!((set.members().map(Fields::len), ends(&set)), (Some(2), Some(50)));
}

#[test]
fn member_that_was_stamped_after_the_expiry_does_not_show_in_the_next_life() {
    let mut first = with_member(None, b"old", stamp(10, 1, 1));
    assert!(first.set_expiry(Some(50), stamp(20, 1, 2)));
    let (old, new) =
        (with_member(Some(first), b"late", stamp(55, 1, 3)), with_member(None, b"new", stamp(60, 2, 1)));
    for (mut held, incoming) in [(old.clone(), new.clone()), (new, old)] {
        let _ = held.receive(&incoming, 70);
        assert_eq!((held.members().map(Fields::len), ends(&held)), (Some(1), None));
    }
}

#[test]
fn increment_of_the_next_life_stays_although_it_was_merged_before_the_expiry() {
    let (mut old, new) = (counted(None, 1, stamp(10, 1, 1)), counted(None, 2, stamp(60, 2, 1)));
    assert!(old.set_expiry(Some(50), stamp(20, 1, 2)));
    for now_ms in [40, 70] {
        let _ = old.receive(&new, now_ms);
    }
    assert_eq!((old.live_value(70), ends(&old)), (Some("2".into()), None));
}

#[test]
fn expired_field_does_not_hide_its_next_life() {
    let written = |at: Stamp, write: &dyn Fn(&mut Fields<Bytes>, Origin)| {
        let mut map = Entry::grounded(None, Kind::Map, Stamp::ZERO);
        if let Some(Data::Map(fields)) = map.contents_mut().map(|contents| contents.data_mut(at)) {
            write(fields, Origin { stamp: at, unbroken_since: 0 });
        }
        map
    };
    let mut old = written(stamp(10, 1, 1), &|fields, origin| {
        fields.put(b"f", "5".into(), Some(30), origin, &mut Fields::delta());
    });
    assert!(old.set_expiry(Some(900), stamp(20, 1, 2)));
    let new = written(stamp(60, 2, 1), &|fields, origin| {
        fields.add(b"f", Amount::Integer(1), origin, &mut Fields::delta());
    });
    let _ = old.receive(&new, 70);
    let shown = old.map().and_then(|fields| fields.get(b"f", 70)).map(crate::Field::text);
    assert_eq!((shown, ends(&old)), (Some("1".into()), None));
}
