mod costs;
mod evicted;
mod requests;
mod terms;

use std::sync::Arc;

use proptest::prelude::*;
use rumour_crdt::ActorId;
use tokio::time::Instant;

use super::messages::SyncReply;
use super::*;
use crate::base::trials::effort;
use crate::cluster::slot_set::SlotSet;
use crate::engine::testing::{JUST_SENT, engine_at, engine_with, engine_within, engines};
use crate::protocols::replication::testing::carry;
use crate::replica::config::HANDED_KEYS_LIMIT;
use crate::replica::progress::evidence::DirectAccess;
use crate::replica::store::VersionItem;

const WRITTEN_MS: u64 = 1_000_000;

/// Copies all entries to a node with a later clock, so that none counts as recent.
fn later(from: &Arc<Replica>, actor: u64) -> Arc<Replica> {
    let to = engine_with(actor, WRITTEN_MS + 60_000, from.fanout.whole_entry_bytes());
    copy_all(from, &to);
    to.follow(from.clock.send_time(), from.store.flushed());
    to
}

fn actor(node: &Replica) -> ActorId {
    node.clock.mint(None).actor
}

/// Makes two nodes count each other as owners, so that neither removes tombstones by itself.
fn introduce(a: &Replica, b: &Replica) {
    for (one, other) in [(a, b), (b, a)] {
        let (actor, clock) = (actor(other), one.clock.send_time());
        one.progress().watermarks().met(&other.node, actor, clock);
    }
}

/// Steps a valid session until it yields a numbered request (`Ok`) or ends (`Err`).
fn next(session: &mut SyncSession, replica: &Replica) -> Result<(u32, SyncRequest), Report> {
    loop {
        match session.poll(replica, Instant::now()).expect("goes on") {
            Step::Working | Step::Settle => {}
            Step::CompareLarge => panic!("only the service compares large keys"),
            Step::Send(number, request) => return Ok((number, request)),
            Step::Wait => panic!("everything was answered"),
            Step::Done(report) => return Err(report),
        }
    }
}

fn answer(node: &Replica, asker: &Replica, request: SyncRequest) -> Result<SyncReply, &'static str> {
    let mut answer = respond(node, &asker.node, actor(asker), request, Instant::now())?;
    loop {
        match answer {
            SyncAnswer::Ready(reply) => return Ok(reply),
            SyncAnswer::Working(comparing) => answer = comparing.step(node),
        }
    }
}

fn exchange(clock: Hlc, entries: Vec<(Bytes, Entry)>, want: Vec<Position>) -> SyncRequest {
    SyncRequest::Exchange { clock, entries, halvings: 0, want, gone: vec![] }
}

/// Runs a session to completion through the wire format. Returns its report and the number of bytes
/// transferred.
fn run(a: &Replica, b: &Replica) -> (Report, usize) {
    run_with(a, b, true, |_, _| {})
}

fn run_to(a: &Replica, b: &Replica, skip_young: bool) -> Report {
    run_with(a, b, skip_young, |_, _| {}).0
}

fn run_with(
    a: &Replica,
    b: &Replica,
    skip_young: bool,
    mut passed: impl FnMut(&SyncRequest, &SyncReply),
) -> (Report, usize) {
    let mut session = SyncSession::new(b.node.clone(), actor(b), 99, skip_young);
    let (mut bytes, mut asked) = (0, Vec::new());
    for _ in 0..100_000 {
        match session.poll(a, Instant::now()).expect("goes on") {
            Step::Working | Step::Settle => {}
            Step::CompareLarge => panic!("only the service compares large keys"),
            Step::Send(number, request) => asked.push((number, request)),
            Step::Done(report) => return (report, bytes),
            Step::Wait => {
                // Answer the latest request first, because replies may arrive in any order.
                let (number, request) = asked.pop().expect("something is under way");
                let wire = codec::encode(&request).expect("encodes");
                let reply = answer(b, a, codec::decode(&wire).expect("decodes")).expect("makes sense");
                let back = codec::encode(&reply).expect("encodes");
                bytes += wire.len() + back.len();
                passed(&request, &reply);
                let reply = codec::decode(&back).expect("decodes");
                session.handle_reply(a, number, reply, Instant::now()).expect("makes sense");
            }
        }
    }
    panic!("the session does not end");
}

fn set(node: &Arc<Replica>, key: &str, value: &str) {
    node.engine().set_plain(key, value);
}

fn delete(node: &Arc<Replica>, key: &str) {
    node.engine().delete(key.as_bytes()).expect("serves");
}

/// Returns whether `node` knows that it has seen `entry`, and would not accept it again after a removal.
fn has_seen(node: &Replica, entry: &Entry) -> bool {
    let mut watermarks = node.progress().watermarks();
    watermarks.collecting(Hlc::MAX);
    watermarks.is_collected(entry, false)
}

fn copy_all(from: &Replica, to: &Replica) {
    for (key, entry) in from.export() {
        to.apply(&key, entry, Delivery::AsHeld).expect("not in the future");
    }
}

#[test]
fn an_empty_node_is_filled_however_many_keys_one_slot_holds() {
    let a = engine_at(1, WRITTEN_MS);
    (0..9_000).for_each(|key| set(&a, &format!("{{tag}}{key}"), "value"));
    let (full, empty) = (later(&a, 2), engine_at(3, WRITTEN_MS + 60_000));
    assert_eq!(run(&empty, &full).0.received, 9_000);
    assert_eq!(empty.export(), full.export());
    let empty = engine_at(4, WRITTEN_MS + 60_000);
    assert_eq!(run(&full, &empty).0.sent, 9_000);
    assert_eq!(empty.export(), full.export());
}

#[test]
fn large_values_are_spread_over_messages() {
    let a = engine_at(1, WRITTEN_MS);
    let value = "x".repeat(700 * 1024);
    for key in 0..8 {
        set(&a, &format!("key{key}"), &value);
    }
    let (full, empty) = (later(&a, 2), engine_at(3, WRITTEN_MS + 60_000));
    assert_eq!(run(&empty, &full).0.received, 8);
    assert_eq!(empty.store.root_cell(), full.store.root_cell());
}

#[test]
fn a_flush_spreads_before_anything_is_compared() {
    let a = engine_at(1, WRITTEN_MS);
    set(&a, "old", "v");
    let b = later(&a, 2);
    b.engine().flush().expect("serves");
    set(&b, "new", "v");
    let a = later(&a, 3);
    run(&a, &b);
    assert!(a.store.with_entry(b"old", WRITTEN_MS, |_| ()).is_none());
    assert_eq!(a.store.flushed(), b.store.flushed());
}

#[test]
fn inbound_session_fetches_entries_and_sends_none() {
    let [a, b] = engines();
    set(&a, "mine", "v");
    set(&b, "theirs", "v");
    let mut session = SyncSession::new(b.node.clone(), actor(&b), 99, false);
    session.exchange.is_inbound = true;
    while let Ok((number, request)) = next(&mut session, &a) {
        let reply = answer(&b, &a, request).expect("valid request");
        session.handle_reply(&a, number, reply, Instant::now()).expect("valid reply");
    }
    let report = session.report();
    assert_eq!((report.received, report.sent), (1, 0));
    assert!(report.left_out && !report.shown);
}

#[test]
fn young_entries_are_left_to_replication() {
    let [a, b] = engines();
    set(&a, "k", "v");
    let (report, _) = run(&a, &b);
    assert_eq!((report.found, report.sent, report.left_out), (1, 0, true));
}

#[test]
fn invalid_requests_and_replies_change_nothing() {
    let [a, b] = engines();
    set(&a, "k", "v");
    (0..3_000).for_each(|key| set(&b, &format!("key{key}"), "v"));
    let before = a.export();
    let compare = |compared: &'static [u8]| {
        let (common, compared) = (Common::default(), Bytes::from_static(compared));
        SyncRequest::Compare { common, compared }
    };
    let hostile = [
        compare(b""),
        compare(&[2; 20]),
        exchange(Hlc::ZERO, vec![], vec![Position { slot: u16::MAX, hash: 0 }]),
    ];
    for request in hostile {
        assert!(answer(&a, &b, request.clone()).is_err(), "{request:?}");
    }
    let begin = || SyncSession::new(b.node.clone(), actor(&b), 1, true);
    let root = |compared| SyncReply::Root { clock: Hlc::ZERO, given: None, repeated: None, compared };
    for reply in
        [SyncReply::Compare { compared: vec![0].into() }, SyncReply::Done, root(vec![1, 2, 3].into())]
    {
        let mut session = begin();
        let (number, _) = next(&mut session, &a).expect("a root");
        assert!(session.handle_reply(&a, number, reply.clone(), Instant::now()).is_err(), "{reply:?}");
    }
    let mut session = begin();
    let listed = loop {
        let (number, request) = next(&mut session, &a).expect("so much differs that it is listed");
        if matches!(request, SyncRequest::Versions { .. }) {
            break number;
        }
        let reply = answer(&b, &a, request).expect("makes sense");
        session.handle_reply(&a, number, reply, Instant::now()).expect("makes sense");
    };
    let item = VersionItem { at: Position { slot: 20_000, hash: 1 }, version: 1 };
    let nowhere = SyncReply::Versions { items: vec![item], next: None };
    assert!(session.handle_reply(&a, listed, nowhere, Instant::now()).is_err());
    assert_eq!(a.export(), before);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(6 * effort() as u32))]

    /// For any contents of two nodes, one session makes them equal and loses no write.
    #[test]
    fn one_session_makes_two_nodes_equal(
        common in prop::collection::btree_set(0u16..500, 0..300),
        only_a in prop::collection::vec((0u16..500, any::<bool>()), 0..100),
        only_b in prop::collection::vec((0u16..500, any::<bool>()), 0..100),
        tagged in any::<bool>(),
    ) {
        let name = |n: u16| if tagged { format!("{{t}}{n}") } else { format!("k{n}") };
        let [a, b] = engines();
        for key in &common {
            set(&a, &name(*key), "common");
        }
        copy_all(&a, &b);
        for (node, changes) in [(&a, &only_a), (&b, &only_b)] {
            for (key, keep) in changes {
                set(node, &name(*key), "changed");
                if !keep {
                    delete(node, &name(*key));
                }
            }
        }
        let (a, b) = (later(&a, 3), later(&b, 4));
        introduce(&a, &b);
        run(&a, &b);
        prop_assert_eq!(a.store.root_cell(), b.store.root_cell());
        let values = |node: &Replica| {
            let visible = |(key, entry): (Bytes, Entry)| Some((key, entry.live_value(0)?));
            node.export().into_iter().filter_map(visible).collect::<Vec<_>>()
        };
        prop_assert_eq!(values(&a), values(&b));
        let (again, _) = run(&b, &a);
        prop_assert_eq!(again.round_trips, 1);
    }
}

/// Returns two nodes that know each other and both hold the key `k`.
fn acquainted_pair() -> (Arc<Replica>, Arc<Replica>) {
    let [a, b] = engines();
    introduce(&a, &b);
    set(&a, "k", "v");
    run_to(&a, &b, false);
    (a, b)
}

#[test]
fn both_sides_learn_what_the_other_has_seen() {
    let [a, b] = engines();
    set(&a, "of a", "v");
    set(&b, "of b", "v");
    let (of_a, of_b) = (entry(&a, "of a"), entry(&b, "of b"));
    run_to(&a, &b, false);
    for one in [&a, &b] {
        assert!(has_seen(one, &of_a) && has_seen(one, &of_b), "{}", one.node);
    }
}

#[test]
fn skipped_recent_entry_does_not_count_as_seen() {
    let [a, b] = engines();
    set(&a, "k", "v");
    run_to(&a, &b, true);
    assert!(!has_seen(&b, &entry(&a, "k")));
}

#[test]
fn refused_future_entry_does_not_count_as_seen() {
    let (a, b) = (engine_at(1, WRITTEN_MS + 10_000), engine_at(2, WRITTEN_MS));
    set(&a, "k", "v");
    let written = entry(&a, "k");
    for (from, to) in [(&a, &b), (&b, &a)] {
        run_to(from, to, false);
        assert!(!has_seen(&b, &written), "begun by {}", from.node);
    }
    assert!(!b.engine().exists(b"k"));
}

/// Returns two nodes that have seen a delete. Only the first has collected the tombstone.
fn pair_of_which_one_has_collected() -> (Arc<Replica>, Arc<Replica>) {
    let (a, b) = acquainted_pair();
    delete(&a, "k");
    run_to(&a, &b, false);
    a.remover().remove_dead_without_members();
    assert_eq!((a.store.tombstones(), b.store.tombstones()), (0, 1));
    (a, b)
}

#[test]
fn collected_tombstone_is_ignored_when_received_again() {
    let (a, b) = pair_of_which_one_has_collected();
    let report = run_to(&a, &b, false);
    assert_eq!((report.received, a.store.tombstones()), (0, 0));
    assert_eq!(a.counters.collected_again.get(), 1);
    run_to(&b, &a, false);
    assert_eq!((a.store.tombstones(), b.store.tombstones()), (0, 1), "it goes by itself");
}

#[test]
fn peers_write_is_fetched_whenever_the_older_tombstone_goes() {
    for steps in 0.. {
        let (a, b) = acquainted_pair();
        delete(&a, "k");
        run_to(&a, &b, false);
        set(&b, "k", "again");
        let mut session = SyncSession::new(b.node.clone(), actor(&b), 99, false);
        for step in 0.. {
            if step == steps {
                a.remover().remove_dead_without_members();
            }
            match session.poll(&a, Instant::now()).expect("goes on") {
                Step::Send(number, request) => {
                    let reply = answer(&b, &a, request).expect("valid request");
                    session.handle_reply(&a, number, reply, Instant::now()).expect("valid reply");
                }
                Step::Done(_) if step < steps => return,
                Step::Done(_) => break,
                _ => {}
            }
        }
        assert!(a.engine().exists(b"k"), "the tombstone went after {steps} steps");
    }
}

#[test]
fn recreated_key_wins_over_an_uncollected_tombstone() {
    for begun_by_the_one_behind in [true, false] {
        let (a, b) = pair_of_which_one_has_collected();
        a.engine().add_members("k", 0..2);
        carry(&a, &b);
        for _ in 0..2 {
            let (from, to) = if begun_by_the_one_behind { (&b, &a) } else { (&a, &b) };
            run_to(from, to, false);
        }
        assert_eq!(a.store.root_cell(), b.store.root_cell());
        assert_eq!((b.store.tombstones(), b.engine().exists(b"k")), (0, true));
        assert_eq!(b.progress().forced_until(), Hlc::ZERO, "every owner knew of the delete");
    }
}

/// Collection blocks its task, so a mass expiry must not be handled in one call.
#[test]
fn tombstones_are_collected_in_bounded_batches() {
    let node = engine_at(1, WRITTEN_MS);
    let engine = node.engine();
    for number in 0..12_000 {
        let key = format!("k{number}");
        engine.set_plain(&key, "v");
        engine.delete(key.as_bytes()).expect("serves");
    }
    node.remover().collect(Instant::now());
    assert_eq!(node.store.tombstones(), 12_000, "they are dated when they are first looked at");
    set(&node, "later", "v");
    for left in [7_000, 2_000, 0] {
        node.remover().collect(Instant::now());
        assert_eq!(node.store.tombstones(), left);
    }
    assert_eq!((node.store.tombstones(), node.counters.collected.get()), (0, 12_000));
}

#[test]
fn forced_out_delete_reaches_the_peer_and_spares_other_keys() {
    for begun_by_the_absent in [true, false] {
        let (a, b) = acquainted_pair();
        set(&a, "kept", "v");
        run_to(&a, &b, false);
        delete(&a, "k");
        set(&b, "fresh", "v");
        assert_eq!((a.remover().remove_dead_without_members(), a.store.tombstones()), (1, 0));
        let (from, to) = if begun_by_the_absent { (&b, &a) } else { (&a, &b) };
        run_to(from, to, false);
        let replica = b.engine();
        assert!(!replica.exists(b"k") && replica.exists(b"kept") && replica.exists(b"fresh"));
        assert_eq!(b.counters.removed_gone.get(), 1);
        assert!(a.engine().exists(b"fresh"));
        b.remover().remove_dead_without_members();
        assert_eq!(a.store.root_cell(), b.store.root_cell());
    }
}

#[test]
fn forced_out_delete_removes_an_oversized_entry() {
    for begun_by_the_absent in [true, false] {
        let (a, b) = (small_messages(1), small_messages(2));
        introduce(&a, &b);
        a.engine().add_members("large", 0..300);
        // The node that will miss the delete receives the key, and both nodes know that it has.
        run_to(&a, &b, false);
        carry(&a, &b);
        run_to(&a, &b, false);
        delete(&a, "large");
        a.fanout.queue(&b.node).outbox.lock().clear(|_| false);
        assert_eq!(a.remover().remove_dead_without_members(), 1);
        let (from, to) = if begun_by_the_absent { (&b, &a) } else { (&a, &b) };
        run_to(from, to, false);
        carry(&b, &a);
        assert!(!b.engine().exists(b"large"), "begun by {}", from.node);
        b.remover().remove_dead_without_members();
        assert_eq!((b.counters.removed_gone.get(), a.store.root_cell()), (1, b.store.root_cell()));
    }
}

#[test]
fn removed_members_stay_removed_beside_the_absent_nodes_own() {
    for begun_by_the_absent in [true, false] {
        let (a, b) = acquainted_pair();
        a.engine().add_members("set", 0..3);
        run_to(&a, &b, false);
        delete(&a, "set");
        a.remover().remove_dead_without_members();
        b.engine().add_members("set", 3..5);
        a.fanout.queue(&b.node).outbox.lock().clear(|_| false);
        let (from, to) = if begun_by_the_absent { (&b, &a) } else { (&a, &b) };
        run_to(from, to, false);
        carry(&a, &b);
        assert_eq!([&a, &b].map(|node| node.engine().member_count("set")), [Some(2); 2]);
    }
}

#[test]
fn forced_out_delete_spares_a_rewritten_key() {
    let (a, b) = acquainted_pair();
    delete(&a, "k");
    set(&b, "k", "again");
    assert_eq!(a.remover().remove_dead_without_members(), 1);
    run_to(&b, &a, false);
    assert_eq!(a.engine().get(b"k").as_deref(), Some(&b"again"[..]));
}

#[test]
fn life_that_began_after_an_expiry_survives_on_a_node_whose_clock_is_behind() {
    for is_held_first in [true, false] {
        let (old, new) = (engine_at(1, WRITTEN_MS), engine_at(2, WRITTEN_MS + 200));
        old.engine().add_members("set", 0..2);
        old.engine().expire_at(b"set", Some(WRITTEN_MS + 100)).expect("serves");
        new.engine().add_members("set", 2..3);
        let behind = engine_at(3, WRITTEN_MS + 50);
        for from in if is_held_first { [&old, &new] } else { [&new, &old] } {
            behind.apply(b"set", entry(from, "set"), Delivery::AsHeld).expect("not in the future");
        }
        let merged = entry(&behind, "set");
        assert_eq!((merged.members().map(rumour_crdt::Fields::len), merged.expiry().at_ms), (Some(1), None));
    }
}

#[test]
fn removals_in_a_former_slot_get_new_tombstones_and_spare_the_owners_other_data() {
    let (former, owner) = acquainted_pair();
    former.engine().add_members("set", 0..3);
    set(&former, "kept", "v");
    run_to(&former, &owner, false);
    delete(&former, "k");
    delete(&former, "set");
    assert_eq!(former.remover().remove_dead_without_members(), 2);
    former.fanout.queue(&owner.node).outbox.lock().clear(|_| false);
    owner.engine().add_members("set", 3..4);
    former.store.slots.set_former(&SlotSet::all());
    former.store.slots.hold(&SlotSet::none(), &SlotSet::none());
    former.foreign_copies().release(b"kept", None);
    copy_all(&owner, &former);
    carry(&former, &owner);
    assert_eq!(entry(&owner, "set").members().map(rumour_crdt::Fields::len), Some(1));
    let owner = owner.engine();
    assert!(!owner.exists(b"k") && owner.exists(b"kept"));
}

#[test]
fn entries_in_a_stale_message_are_rejected() {
    let (a, b) = (engine_at(1, WRITTEN_MS), engine_at(2, WRITTEN_MS + 26_000));
    set(&a, "k", "v");
    assert!(answer(&b, &a, exchange(a.clock.send_time(), a.export(), vec![])).is_err());
    assert!(b.export().is_empty());
    assert_eq!(b.counters.refused_stale.get(), 1);
}

fn entry(node: &Replica, key: &str) -> Entry {
    node.store.with_entry(key.as_bytes(), 0, Entry::clone).expect("it is there")
}

#[test]
fn skipped_entry_does_not_advance_its_writers_watermark() {
    let [a, b, c] = engines();
    set(&a, "k", "v");
    let written = entry(&a, "k");
    run_to(&b, &a, false);
    // Node b has seen all writes of a, and leaves the entry that c lacks to replication.
    run_to(&b, &c, true);
    assert!(!has_seen(&c, &written));
    // Owner tables are exchanged while a tombstone is waiting.
    set(&b, "dead", "v");
    delete(&b, "dead");
    run_to(&b, &c, false);
    assert!(has_seen(&c, &written));
}

/// The maximum size of an entry that fits in a message in these tests.
const LARGE: usize = 2_000;

fn small_messages(actor: u64) -> Arc<Replica> {
    engine_with(actor, WRITTEN_MS, LARGE)
}

/// The key differs in every session, but peers must still be able to finish catching up.
#[test]
fn replicated_state_of_a_changing_large_key_counts_as_progress() {
    let [a, b] = [1, 2].map(|actor| engine_with(actor, WRITTEN_MS, LARGE));
    b.progress().watermarks().met(&a.node, actor(&a), b.clock.send_time());
    let mut asked = Vec::new();
    for round in 1..=3 {
        set(&a, "k", &"x".repeat(2 * LARGE + round));
        assert!(run_to(&b, &a, false).handed > 0);
        asked.push(b.progress().pulled_until()[&actor(&a)]);
        let later = Hlc::from_parts(WRITTEN_MS + 150 * round as u64, 0);
        a.clock.observe(later).expect("it is soon");
        carry(&a, &b);
    }
    assert!(asked[0] == Hlc::ZERO && asked.is_sorted_by(|one, next| one < next), "{asked:?}");
}

#[test]
fn oversized_entry_is_replicated_whichever_side_initiates() {
    for begun_by_holder in [true, false] {
        let a = small_messages(1);
        a.engine().add_members("large", 0..300);
        set(&a, "small", "v");
        let (a, b) = (later(&a, 3), engine_with(2, WRITTEN_MS + 60_000, LARGE));
        let (from, to) = if begun_by_holder { (&a, &b) } else { (&b, &a) };
        for turn in 0..2 {
            // In the second session, the large entry is already queued or in flight.
            let report = run_to(from, to, true);
            assert_eq!((report.handed, report.sent + report.received), (1, u64::from(turn == 0)));
            assert_eq!(a.fanout.queued_for(&b.node), 1);
        }
        assert!(b.engine().exists(b"small") && !b.engine().exists(b"large"));
        let b_again = engine_with(4, WRITTEN_MS + 60_000, LARGE);
        run_to(&b_again, &b, false);
        for node in [&b, &b_again] {
            if node.node != b.node {
                run_to(node, &a, false);
            }
            let (_, frames) = carry(&a, node);
            assert!(frames > 2, "{frames}");
            assert_eq!(a.store.root_cell(), node.store.root_cell());
            assert_eq!(run_to(from, to, true).round_trips, 1);
        }
    }
}

#[test]
fn handed_entry_counts_as_seen_only_after_the_next_session() {
    for begun_by_holder in [true, false] {
        let (a, b) = (small_messages(1), small_messages(2));
        a.engine().add_members("large", 0..300);
        let large = entry(&a, "large");
        let (from, to) = if begun_by_holder { (&a, &b) } else { (&b, &a) };
        let report = run_to(from, to, false);
        assert_eq!(report.handed, 1);
        assert!(report.shown, "a large key in use would keep a former owner from releasing its slots");
        assert!(!has_seen(&b, &large), "begun by {}", from.node);
        carry(&a, &b);
        // The entry was accepted, so the roots are equal.
        assert_eq!(run_to(from, to, false).round_trips, 1);
        assert!(has_seen(&b, &large));
    }
}

#[test]
fn large_entry_changed_on_both_sides_converges() {
    let a = small_messages(1);
    a.engine().add_members("large", 0..300);
    let b = later(&a, 2);
    a.engine().add_members("large", 300..400);
    b.engine().add_members("large", 400..500);
    let (a, b) = (later(&a, 3), later(&b, 4));
    let report = run_to(&a, &b, true);
    assert_eq!((report.handed, report.sent, report.received), (2, 0, 0));
    carry(&a, &b);
    carry(&b, &a);
    assert_eq!(a.store.root_cell(), b.store.root_cell());
    assert_eq!(entry(&a, "large").members().map(rumour_crdt::Fields::len), Some(500));
    assert_eq!(run_to(&b, &a, true).round_trips, 1);
}

#[test]
fn large_entries_converge_despite_queue_overflow() {
    let a = small_messages(1);
    let room = 10 + HANDED_KEYS_LIMIT;
    for key in 0..5 * room {
        a.engine().add_members(format!("{{tag}}{key}"), 0..if key % 2 == 0 { 100 } else { 3 });
    }
    let (a, b) = (later(&a, 2), engine_with(3, WRITTEN_MS + 60_000, LARGE));
    let mut rounds = 0;
    while a.store.root_cell() != b.store.root_cell() {
        rounds += 1;
        assert!(rounds < 10, "it does not end");
        run_to(&b, &a, false);
        assert!(a.fanout.queued_for(&b.node) <= room);
        carry(&a, &b);
    }
    assert_eq!(rounds, 3, "half of them are large");
    assert_eq!(b.counters.sync_entries_received.get(), 5 * room as u64 / 2);
    assert!(a.counters.replication_overflowed.get() > 0);
}
