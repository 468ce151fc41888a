use rumour_crdt::ActorId;

use super::table::TAGS_LIMIT;
use super::*;
use crate::replica::store::tests::at;

fn stamp(ms: u64) -> Stamp {
    Stamp { time: Hlc::from_parts(ms, 0), actor: ActorId::new(1), seq: ms }
}

fn hashes(hashes: impl IntoIterator<Item = u64>) -> Tags {
    Tags::new(hashes.into_iter().collect(), Vec::new()).expect("there are few")
}

fn tag(name: &str, ms: u64) -> Invalidation {
    Invalidation::new(Scope::Tag(hash_of(name.as_bytes())), stamp(ms))
}

fn prefix(text: &'static str, ms: u64) -> Invalidation {
    Invalidation::new(Scope::Prefix(text.into()), stamp(ms))
}

fn pattern(text: &'static str, ms: u64) -> Invalidation {
    Invalidation::new(Scope::Pattern(text.into()), stamp(ms))
}

#[test]
fn invalidation_hides_only_earlier_writes_in_its_scope() {
    let all = Invalidations::default();
    assert!(!all.has_any());
    assert_eq!(
        all.note([tag("a", 10), prefix("user:", 20), prefix("user:4", 15), pattern("*:feed", 30)], at(1)),
        4
    );
    let [none, b, both] =
        [&[][..], &[hash_of(b"b")], &[hash_of(b"b"), hash_of(b"a")]].map(|tags| hashes(tags.iter().copied()));
    for (key, written, tags, hidden) in [
        ("x", 9, &both, Some(Hidden::ByTag)),
        ("x", 10, &both, None),
        ("x", 9, &b, None),
        ("user:42", 19, &none, Some(Hidden::ByKey(stamp(20)))),
        ("user:42", 20, &none, None),
        ("user", 1, &none, None),
        ("a:feed", 29, &none, Some(Hidden::ByKey(stamp(30)))),
        ("user:1:feed", 25, &both, Some(Hidden::ByKey(stamp(30)))),
    ] {
        assert_eq!(all.hides(key.as_bytes(), stamp(written), tags), hidden, "{key} {written}");
    }
    assert_eq!(all.floor(b"user:1:feed"), stamp(30));
    assert_eq!(all.note([prefix("user:", 20), tag("a", 5)], at(2)), 0, "the highest stays");
}

#[test]
fn soft_invalidation_hides_and_keeps_the_hard_stamp() {
    let (all, tags) = (Invalidations::default(), hashes([hash_of(b"a")]));
    let soft = |ms| Invalidation::soft(Scope::Tag(hash_of(b"a")), stamp(ms));
    all.note([tag("a", 10)], at(1));
    assert_eq!(all.note([soft(20)], at(1)), 1);
    let seen = |written| {
        let hidden = all.hides(b"k", stamp(written), &tags).is_some();
        (hidden, all.hides_hard(b"k", stamp(written), &tags))
    };
    assert_eq!([9, 10, 19, 20].map(seen), [(true, true), (true, false), (true, false), (false, false)]);
    assert_eq!(all.note([tag("a", 15)], at(1)), 1, "a hard one below it is news");
    assert_eq!([14, 15, 19].map(seen), [(true, true), (true, false), (true, false)]);
    let (recorded, _) = all.after(0, 9);
    assert_eq!(
        recorded,
        [Invalidation { scope: Scope::Tag(hash_of(b"a")), stamp: stamp(20), hard: stamp(15) }]
    );
}

#[test]
fn invalidations_are_listed_once_and_in_order() {
    let all = Invalidations::default();
    all.note([tag("a", 1), tag("b", 2), tag("a", 3), prefix("p", 4)], at(1));
    let (first, number) = all.after(0, 2);
    assert_eq!(first, [tag("b", 2), tag("a", 3)], "what was invalidated again comes later");
    let (rest, number) = all.after(number, 2);
    assert_eq!((rest, number), (vec![prefix("p", 4)], all.last()));
    assert_eq!(all.after(number, 2), (Vec::new(), number));
}

#[test]
fn invalidation_is_kept_until_swept_and_known_to_all() {
    let all = Invalidations::default();
    all.note([tag("a", 1), prefix("p", 2)], at(100));
    assert!(all.is_unswept());
    forget(&all, at(1_000), at(1_000));
    assert!(all.has_any(), "it was not swept");
    all.swept(all.last(), at(1_000));
    assert!(!all.is_unswept());
    forget(&all, at(100), at(1_000));
    assert!(all.has_any(), "not all owners know");
    all.note([tag("b", 3)], at(200));
    forget(&all, at(150), at(1_000));
    assert_eq!((all.len(), all.is_unswept()), (1, true));
    assert_eq!(
        (all.hides(b"p", stamp(1), Tags::none()), all.floor(b"p")),
        (None, stamp(2)),
        "others may test it yet"
    );
    all.swept(all.last(), at(1_000));
    forget(&all, at(201), at(1_000));
    assert!(!all.has_any() && all.len() == 0);
    let newcomer = Invalidations::default();
    newcomer.note_floors(all.floors(), at(1_000));
    assert_eq!((newcomer.floor(b"p"), newcomer.has_any()), (stamp(2), false));
    forget(&all, at(1_001), at(2_000));
    assert_eq!(all.floor(b"p"), Stamp::ZERO);
}

/// Peers resend their floors when they reconnect, and those may be lower.
#[test]
fn a_floor_is_never_lowered() {
    let all = Invalidations::default();
    let retire = |ms| {
        all.note([prefix("p", ms), pattern("*q", ms)], at(ms));
        all.swept(all.last(), at(ms));
        forget(&all, at(ms + 1), at(ms + 1));
    };
    let floors = || [all.floor(b"p"), all.floor(b"q")];
    retire(5);
    assert_eq!(floors(), [stamp(5); 2]);
    all.note_floors(vec![prefix("p", 3), pattern("*q", 3)], at(7));
    assert_eq!(floors(), [stamp(5); 2]);
    all.note_floors(vec![prefix("p", 9), pattern("*q", 9)], at(7));
    retire(8);
    assert_eq!(floors(), [stamp(9); 2]);
}

#[test]
fn folded_tags_still_hide_incoming_values() {
    let all = Invalidations::default();
    let tags = || (0..TAGS_LIMIT as u64 + 500).map(|number| hash_of(&number.to_le_bytes()));
    all.note(tags().map(|tag| Invalidation::new(Scope::Tag(tag), stamp(7))), at(1));
    assert!(tags().all(|tag| all.hides(b"k", stamp(6), &hashes([tag])).is_some()));
    all.swept(all.last(), at(2));
    assert!(tags().all(|tag| all.hides_incoming(b"k", stamp(6), &hashes([tag])).is_some()));
    let is_held = |tag: &u64| all.hides(b"k", stamp(6), &hashes([*tag])).is_none();
    assert_eq!(tags().filter(is_held).count(), 500, "what was held was swept, and others may share a bucket");
    assert_eq!(all.after(0, usize::MAX).0.len(), TAGS_LIMIT);
    assert!(all.hides(b"k", stamp(7), &hashes(tags().take(16))).is_none(), "it was written later");
    forget(&all, at(3), at(3));
    assert!(!all.has_any());
}

#[test]
fn number_of_patterns_is_limited() {
    let all = Invalidations::default();
    let of = |number: usize| Scope::Pattern(format!("{number}*").into());
    for number in 0..PATTERNS_LIMIT {
        assert_eq!(all.check_room(&of(number)), Ok(()));
        all.note([Invalidation::new(of(number), stamp(1))], at(1));
    }
    assert_eq!(all.check_room(&of(PATTERNS_LIMIT)), Err(Full));
    assert_eq!((all.check_room(&of(0)), all.check_room(&Scope::Tag(1))), (Ok(()), Ok(())));
}

/// `floor` is called while writers wait for the lock, so it must not take the lock twice.
#[test]
fn floors_are_read_while_others_write() {
    let all = Invalidations::default();
    all.note([prefix("old", 1)], at(1));
    all.swept(all.last(), at(2));
    forget(&all, at(3), at(3));
    all.note([prefix("new", 4)], at(4));
    std::thread::scope(|scope| {
        scope.spawn(|| (0..50_000).for_each(|ms| _ = all.note([tag("t", ms)], at(5))));
        scope.spawn(|| (0..50_000).for_each(|_| assert_eq!(all.floor(b"older"), stamp(1))));
    });
}

#[test]
fn only_values_with_an_unswept_tag_need_the_table() {
    let all = Invalidations::default();
    let invalidate = |tag| all.note([Invalidation::new(Scope::Tag(tag), stamp(10))], at(1));
    let suspects = || [1, 2, 3].map(|tag| all.may_hide_tagged(&hashes([tag])));
    invalidate(1);
    invalidate(2);
    all.tags_swept(1, at(2));
    assert_eq!(suspects(), [true, true, false]);
    all.tags_swept(2, at(2));
    invalidate(3);
    assert_eq!(suspects(), [false, false, true]);
    all.note([prefix("user:", 20)], at(3));
    assert_eq!(suspects(), [true; 3]);
}

#[test]
fn stored_key_may_be_hidden_until_a_pass_has_covered_its_invalidation() {
    let all = Invalidations::default();
    let state =
        || (all.pending(), all.has_unswept_keys(), [b"p1", b"q1"].map(|key| all.may_hide_stored(key)));
    assert_eq!(state(), (None, false, [false; 2]));
    all.note([prefix("p", 5)], at(1));
    assert_eq!(state(), (Some(1), true, [true, false]));
    assert!(all.is_unswept() && all.hides_hard(b"p1", stamp(4), Tags::none()));
    assert!(!all.hides_hard(b"p1", stamp(5), Tags::none()));
    all.note([tag("a", 6), pattern("x*", 7)], at(1));
    assert_eq!(state(), (Some(3), true, [true; 2]));
    let scopes = [Scope::Prefix("p".into()), Scope::Pattern("x*".into())];
    assert_eq!(all.unswept_keys_after(0), (scopes.to_vec(), 3));
    assert_eq!(all.unswept_keys_after(1).0, scopes[1..]);
    all.swept(1, at(2));
    assert_eq!(all.unswept_keys_after(0).0, scopes[1..]);
    all.swept(3, at(2));
    assert_eq!(state(), (None, false, [false; 2]));
}

fn holding(scopes: impl Iterator<Item = Scope>) -> Invalidations {
    let all = Invalidations::default();
    all.note(Vec::from_iter(scopes.map(|scope| Invalidation::new(scope, stamp(1)))), at(1));
    all
}

#[test]
fn sweep_is_urgent_well_before_the_table_is_full() {
    let check = |scope: fn(Bytes) -> Scope, urgent: usize, full: usize| {
        for count in [urgent - 1, urgent, full - 1, full] {
            let all = holding((0..count).map(|number| scope(number.to_string().into())));
            assert_eq!((all.is_sweep_urgent(), all.is_full()), (count >= urgent, count == full), "{count}");
            assert_eq!(all.check_room(&scope("new".into())).is_err(), count == full);
            all.swept(all.last(), at(2));
            assert!(!all.is_sweep_urgent());
        }
    };
    check(Scope::Prefix, PREFIXES_LIMIT / 8, PREFIXES_LIMIT);
    check(Scope::Pattern, PATTERNS_LIMIT / 4, PATTERNS_LIMIT);
}

#[test]
fn sweep_is_urgent_for_a_soft_invalidation_and_for_the_flush_of_a_database() {
    for (rest, is_flush) in [(&b""[..], true), (&b"1"[..], true), (&b"1a"[..], false)] {
        let all = holding([Scope::Prefix([RESERVED, rest].concat().into())].into_iter());
        assert_eq!(all.is_sweep_urgent(), is_flush);
        all.note([Invalidation::soft(Scope::Prefix("p".into()), stamp(1))], at(1));
        assert!(all.is_sweep_urgent());
    }
}

#[test]
fn invalidation_that_was_retired_without_some_members_is_owed_to_them() {
    let all = Invalidations::default();
    all.note([prefix("p", 5), prefix("q", 5)], at(1));
    all.note_folded(vec![(7, stamp(3))], at(2));
    all.note_floors(vec![prefix("of peer", 5)], at(2));
    assert_eq!([2, 3].map(|ms| all.folded_since(at(ms))), [vec![(7, stamp(3))], vec![]]);
    all.swept(all.last(), at(2));
    all.retire(at(3), 1, true, at(3));
    let asked = [prefix("p", 5), prefix("p", 6), prefix("q", 5), prefix("of peer", 5)];
    assert_eq!(asked.map(|one| all.has_retired(&one)), [true, false, false, false]);
    assert_eq!([all.take_owed(), all.take_owed()], [vec![prefix("p", 5)], vec![]]);
    assert_eq!(all.len(), 2);
    for (until_ms, left) in [(2, 1), (3, 0)] {
        all.retire(at(until_ms), 2, false, at(3));
        assert_eq!((all.len(), all.take_owed()), (left, vec![]));
    }
}

#[test]
fn backlog_has_the_last_local_and_the_last_awaited_invalidation() {
    let all = holding((1..=3).map(Scope::Tag));
    all.mark_local();
    all.note([tag("of peer", 1)], at(1));
    [2, 1].into_iter().for_each(|number| all.mark_awaited(number));
    let Backlog { last, last_local, last_awaited } = all.backlog();
    assert_eq!([last, last_local, last_awaited], [4, 3, 2]);
}

#[test]
fn scope_covers_only_keys_that_begin_with_its_literal_prefix() {
    for (scope, literal, covered) in [
        (Scope::Tag(1), "", [false; 3]),
        (Scope::Prefix("ab".into()), "ab", [true, true, false]),
        (Scope::Pattern("a*c".into()), "a", [false, true, true]),
    ] {
        assert_eq!(scope.literal_prefix(), literal.as_bytes());
        assert_eq!(["ab", "abc", "ac"].map(|key| scope.covers(key.as_bytes())), covered);
    }
}

fn forget(all: &Invalidations, agreed: Hlc, now: Hlc) {
    all.retire(agreed, u64::MAX, false, now);
    all.forget_floors(agreed, now);
}
