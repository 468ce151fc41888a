//! Violates each rule of the checkers once on purpose, to prove that every check can fail.

mod history;

use bytes::Bytes;
use rumour::internals::Removal;
use rumour_crdt::{ActorId, Contents, Data, Entry, Hlc, Kind, Origin, Stamp};
use tokio::time::Instant;

use super::{Broken, Checked, Eviction, Ledger, Replica, Site};
use crate::cluster::Writers;

const KEY: &[u8] = b"key";
const NOW_MS: u64 = 1_000;

fn stamp(ms: u64, actor: u64, seq: u64) -> Stamp {
    Stamp { time: Hlc::from_parts(ms, 0), actor: ActorId::new(actor), seq }
}

fn value(text: &'static str, expires_at_ms: Option<u64>, stamp: Stamp) -> Entry {
    Entry::value(Bytes::from_static(text.as_bytes()), expires_at_ms, stamp, None)
}

/// Returns the set that results from adding a member to `before`.
fn set(before: Option<&Entry>, added: &[u8], stamp: Stamp) -> Entry {
    let mut entry = Entry::grounded(before.cloned(), Kind::Set, Stamp::ZERO);
    let members = entry.contents_mut().expect("it takes members").data_mut(stamp);
    let mut delta = Contents::delta(Kind::Set);
    if let (Data::Set(members), Data::Set(delta)) = (members, delta.data_mut(stamp)) {
        members.put(added, (), None, Origin { stamp, unbroken_since: 0 }, delta);
    }
    entry
}

fn at(node: &str) -> Site<'_> {
    Site { node, is_owner: true, now_ms: NOW_MS }
}

fn expired(mut entry: Entry) -> Entry {
    assert!(entry.expire(u64::MAX));
    entry
}

#[track_caller]
fn assert_breaks(checked: Checked, rule: &str) {
    assert_eq!(checked.map_err(|Broken { rule, .. }| rule), Err(rule));
}

/// Returns a ledger in which the value `one` was written to the key at time 5, and that entry.
fn ledger() -> (Ledger, Entry) {
    let mut ledger = Ledger::new(Writers::Workload);
    let one = value("one", Some(2_000), stamp(5, 1, 1));
    ledger.issue(KEY, &Bytes::from_static(b"one"));
    assert_eq!(ledger.mint(KEY, None, &one), Ok(()));
    (ledger, one)
}

#[test]
fn ledger_accepts_only_values_that_clients_issued() {
    let (mut ledger, one) = ledger();
    let checked = ledger.mint(KEY, None, &value("two", None, stamp(6, 1, 2)));
    assert_breaks(checked, "a value was written by a client");
    let checked = ledger.mint(b"other", None, &value("one", None, stamp(6, 1, 2)));
    assert_breaks(checked, "a value was written by a client");
    assert_breaks(ledger.mint(KEY, None, &expired(one)), "a value was written by a client");
    assert_eq!(Ledger::new(Writers::Anyone).mint(KEY, None, &value("any", None, stamp(6, 1, 2))), Ok(()));
}

#[test]
fn the_ledger_demands_rising_stamps_and_unique_dots() {
    let (mut ledger, one) = ledger();
    let below = Entry::tombstone(stamp(4, 2, 1), None);
    let checked = ledger.mint(KEY, Some(&one), &below);
    assert_breaks(checked, "a write has a later timestamp than the state it replaces");
    let checked = ledger.mint(KEY, None, &Entry::tombstone(stamp(7, 1, 1), None));
    assert_breaks(checked, "a dot identifies one write");
}

#[test]
fn ledger_rejects_expiry_change_that_alters_the_value() {
    let (mut ledger, one) = ledger();
    let mut later = one.clone();
    assert!(later.set_expiry(Some(9_000), stamp(6, 1, 2)));
    let mut of_another = value("two", None, stamp(5, 1, 1));
    assert!(of_another.set_expiry(Some(9_000), stamp(6, 1, 2)));
    assert_breaks(ledger.mint(KEY, Some(&one), &of_another), "changing the expiry does not change the value");
    assert_eq!(ledger.mint(KEY, Some(&one), &later), Ok(()));
}

#[test]
fn ledger_recognises_only_recorded_entries() {
    let (ledger, one) = ledger();
    assert_eq!(ledger.recognise(KEY, &one), Ok(()));
    assert_eq!(ledger.recognise(KEY, &expired(one.clone())), Ok(()));
    assert_breaks(ledger.recognise(b"other", &one), "every entry was written by a client");
    let checked = ledger.recognise(KEY, &value("one", None, stamp(5, 1, 9)));
    assert_breaks(checked, "every entry was written by a client");
    for changed in [
        value("two", Some(2_000), one.stamp()),
        value("one", Some(3_000), one.stamp()),
        value("one", Some(2_000), stamp(6, 1, 1)),
        Entry::tombstone(one.stamp(), None),
    ] {
        assert_breaks(ledger.recognise(KEY, &changed), "a timestamp identifies one value");
    }
}

#[test]
fn the_ledger_expects_the_highest_write_above_the_last_flush() {
    let (mut ledger, one) = ledger();
    let deleted = Entry::tombstone(stamp(7, 2, 1), None);
    assert_eq!(ledger.mint(KEY, None, &deleted), Ok(()));
    let key = Bytes::from_static(KEY);
    assert_eq!(ledger.expected().get(&key), Some(&&deleted));
    assert!(one.stamp() < deleted.stamp());
    ledger.flush(stamp(7, 3, 1));
    assert_eq!(ledger.expected().get(&key), None);
    ledger.flush(stamp(6, 3, 2));
    assert_eq!(ledger.flushed(), stamp(7, 3, 1));
}

#[test]
fn replica_rejects_regression_to_an_older_state() {
    let (old, new) = (value("old", None, stamp(5, 1, 1)), value("new", None, stamp(6, 2, 1)));
    let mut replica = Replica::new();
    assert_eq!(replica.merge(KEY, None, &new, &new, NOW_MS), Ok(()));
    assert_breaks(replica.merge(KEY, Some(&new), &old, &old, NOW_MS), "a merge keeps the later state");
    assert_breaks(replica.mint(KEY, Some(&new), &old, NOW_MS), "a key never reverts to an earlier state");
    assert_breaks(replica.merge(KEY, None, &old, &old, NOW_MS), "every change is reported to the observer");
    let deleted = Entry::tombstone(stamp(7, 1, 2), Some(&new));
    assert_eq!(replica.mint(KEY, Some(&new), &deleted, NOW_MS), Ok(()));
    assert_breaks(replica.merge(KEY, Some(&deleted), &new, &new, NOW_MS), "a merge keeps the later state");
    assert_eq!(replica.visible(KEY, NOW_MS), None);
}

#[test]
fn replica_rejects_early_expiry_and_revival() {
    let short = value("short", Some(2_000), stamp(5, 1, 1));
    let mut replica = Replica::new();
    assert_eq!(replica.mint(KEY, None, &short, NOW_MS), Ok(()));
    let gone = expired(short.clone());
    assert_breaks(replica.expire(KEY, &gone, 1_999), "nothing expires early or twice");
    assert_eq!(replica.expire(KEY, &gone, 2_000), Ok(()));
    assert_breaks(replica.expire(KEY, &gone, 2_000), "nothing expires early or twice");
    assert_breaks(replica.merge(KEY, Some(&gone), &short, &short, NOW_MS), "a merge keeps the later state");
    assert_breaks(replica.mint(KEY, Some(&gone), &short, NOW_MS), "expired values do not return");
}

#[test]
fn replica_rejects_entries_older_than_the_flush() {
    let (old, new) = (value("old", None, stamp(5, 1, 1)), value("new", None, stamp(7, 1, 2)));
    let mut replica = Replica::new();
    assert_eq!(replica.mint(KEY, None, &old, NOW_MS), Ok(()));
    assert_eq!(replica.flush(stamp(6, 9, 1)), Ok(()));
    assert!(replica.entries().is_empty());
    assert_breaks(replica.flush(stamp(6, 9, 1)), "the flush watermark never decreases");
    assert_breaks(replica.merge(KEY, None, &old, &old, NOW_MS), "flushed keys do not return");
    assert_eq!(replica.merge(KEY, None, &new, &new, NOW_MS), Ok(()));
}

/// The ledger treats a key as a counter or collection only if it starts with `+`.
const EVICTED: &[u8] = b"+evicted";
const RETURNS: &str = "an evicted key never returns outdated or incomplete";
const OUTLASTS: &str = "no outdated or incomplete copy survives an eviction";

fn mint(ledger: &mut Ledger, before: Option<&Entry>, after: &Entry) {
    assert_eq!(ledger.mint(EVICTED, before, after), Ok(()));
    assert_eq!(ledger.history_mut(EVICTED).mint(at("writer"), before, after), Ok(()));
}

/// Returns a ledger in which these writes were made in sequence, and the node `small` evicted the last one.
fn evicted_after(writes: &[&Entry]) -> Ledger {
    let (mut ledger, mut before) = (Ledger::new(Writers::Anyone), None);
    for write in writes {
        mint(&mut ledger, before.replace(*write), write);
    }
    let entry = before.expect("there is a write").clone();
    ledger.evict(EVICTED, Eviction { node: "small".to_owned(), by_owner: true, entry, at: Instant::now() });
    ledger
}

#[test]
fn only_a_protected_copy_may_outlive_an_evicted_value() {
    let (old, new) = (value("old", None, stamp(5, 1, 1)), value("new", None, stamp(6, 1, 2)));
    let mut ledger = evicted_after(&[&old, &new]);
    assert_eq!(ledger.check_stored("small", EVICTED, &new, true), Ok(()));
    assert_eq!(ledger.check_stored("other", EVICTED, &old, true), Ok(()));
    assert_breaks(ledger.check_stored("small", EVICTED, &old, true), RETURNS);
    assert_breaks(ledger.check_at_rest(EVICTED, &old, &[]), OUTLASTS);
    ledger.protect("large", EVICTED, &old, true, Instant::now());
    assert_eq!(ledger.check_stored("small", EVICTED, &old, true), Ok(()));
    assert_eq!(ledger.check_at_rest(EVICTED, &old, &[]), Ok(()));
    ledger.protect("large", EVICTED, &new, true, Instant::now());
    assert_breaks(ledger.check_at_rest(EVICTED, &old, &[]), OUTLASTS);
}

#[test]
fn a_crash_excuses_an_old_value_only_if_no_survivor_evicted_the_new_one() {
    let (old, new) = (value("old", None, stamp(5, 1, 1)), value("new", None, stamp(6, 1, 2)));
    let mut ledger = evicted_after(&[&old, &new]);
    ledger.crash("writer", &[(Bytes::from_static(EVICTED), new)].into(), Stamp::ZERO);
    assert_breaks(ledger.check_at_rest(EVICTED, &old, &["small".to_owned()]), OUTLASTS);
    assert_eq!(ledger.check_at_rest(EVICTED, &old, &[]), Ok(()));
}

#[test]
fn an_older_evicted_tombstone_does_not_preserve_a_write_through_a_crash() {
    let mut ledger = evicted_after(&[&Entry::tombstone(stamp(5, 1, 1), None)]);
    let one = set(None, b"a", stamp(7, 2, 1));
    let two = set(Some(&one), b"b", stamp(8, 2, 2));
    mint(&mut ledger, None, &one);
    mint(&mut ledger, Some(&one), &two);
    let running = ["small".to_owned()];
    assert_breaks(ledger.check_at_rest(EVICTED, &one, &running), OUTLASTS);
    ledger.crash("writer", &[(Bytes::from_static(EVICTED), two)].into(), Stamp::ZERO);
    assert_eq!(ledger.check_at_rest(EVICTED, &one, &running), Ok(()));
}

#[test]
fn an_evicted_set_returns_whole_or_starts_afresh() {
    let one = set(None, b"a", stamp(5, 1, 1));
    let two = set(Some(&one), b"b", stamp(7, 2, 1));
    let fragment = set(None, b"b", stamp(7, 2, 1));
    let fresh = set(None, b"c", stamp(9, 3, 1));
    let mut ledger = evicted_after(&[&one, &two]);
    mint(&mut ledger, None, &fresh);
    for whole in [&two, &fresh] {
        assert_eq!(ledger.check_stored("small", EVICTED, whole, true), Ok(()));
        assert_eq!(ledger.check_at_rest(EVICTED, whole, &[]), Ok(()));
    }
    // Not even a node that never evicts may serve a fragment.
    ledger.protect("large", EVICTED, &fragment, true, Instant::now());
    for partial in [&one, &fragment] {
        assert_breaks(ledger.check_stored("small", EVICTED, partial, true), RETURNS);
        assert_breaks(ledger.check_at_rest(EVICTED, partial, &[]), OUTLASTS);
    }
}

#[test]
fn a_deleted_set_does_not_return_when_its_tombstone_is_evicted() {
    let deleted = set(None, b"a", stamp(5, 1, 1));
    let mut ledger = evicted_after(&[&deleted, &Entry::tombstone(stamp(6, 1, 2), Some(&deleted))]);
    assert_breaks(ledger.check_stored("small", EVICTED, &deleted, false), RETURNS);
    let fresh = set(None, b"c", stamp(9, 3, 1));
    mint(&mut ledger, None, &fresh);
    assert_eq!(ledger.check_stored("small", EVICTED, &fresh, true), Ok(()));
}

#[test]
fn a_replica_refuses_entries_that_contradict_each_other() {
    let (one, two) = (value("one", None, stamp(5, 1, 1)), value("two", None, stamp(5, 1, 1)));
    let mut replica = Replica::new();
    assert_eq!(replica.merge(KEY, None, &one, &one, NOW_MS), Ok(()));
    let checked = replica.merge(KEY, Some(&one), &two, &one, NOW_MS);
    assert_breaks(checked, "merged entries are consistent with each other");
}

#[test]
fn an_incarnation_mints_under_one_actor() {
    let mut replica = Replica::new();
    assert_eq!(replica.mint(b"a", None, &value("a", None, stamp(5, 1, 1)), NOW_MS), Ok(()));
    let foreign = value("b", None, stamp(6, 2, 1));
    assert_breaks(replica.mint(b"b", None, &foreign, NOW_MS), "an incarnation writes as one actor");
}

#[test]
fn removed_entries_must_be_dead_and_reported() {
    let (mut ledger, one) = ledger();
    assert_breaks(ledger.remove(KEY, &one, Removal::Collected, NOW_MS), "only dead entries are removed");
    let deleted = Entry::tombstone(stamp(7, 2, 1), Some(&one));
    assert_eq!(ledger.remove(KEY, &deleted, Removal::Collected, NOW_MS), Ok(()));

    let mut replica = Replica::new();
    assert_eq!(replica.mint(KEY, None, &one, NOW_MS), Ok(()));
    let checked = replica.remove(KEY, &deleted, Removal::Collected);
    assert_breaks(checked, "every change is reported to the observer");
}

#[test]
fn only_an_epoch_that_a_read_shows_ends_the_elements_before_it() {
    const SET: &[u8] = b"+set";
    let first = set(None, b"first", stamp(5, 1, 1));
    let second = set(Some(&first), b"second", stamp(6, 1, 2));
    let restart = Entry::tombstone(stamp(7, 2, 1), None);
    let fresh = set(Some(&restart), b"fresh", stamp(8, 2, 2));
    let concurrent = set(Some(&second), b"concurrent", stamp(9, 1, 3));
    let mut ledger = Ledger::new(Writers::Anyone);
    for (node, before, after) in [
        ("writer", None, &first),
        ("writer", Some(&first), &second),
        ("other", None, &restart),
        ("other", Some(&restart), &fresh),
        ("writer", Some(&second), &concurrent),
    ] {
        assert_eq!(ledger.mint(SET, before, after), Ok(()));
        assert_eq!(ledger.history_mut(SET).mint(at(node), before, after), Ok(()));
    }
    for (missing, shown, is_ended) in [
        ("second", &["fresh", "concurrent"][..], true),
        ("second", &["concurrent"], false),
        ("second", &["first", "fresh"], false),
        ("second", &[], false),
        ("concurrent", &["fresh"], false),
    ] {
        let shown = shown.iter().map(|name| Bytes::from(*name)).collect();
        assert_eq!(
            ledger.has_epoch_between(SET, missing.as_bytes(), &shown),
            is_ended,
            "{missing}, {shown:?}"
        );
    }
}
