//! Checks that a draft gives the results of an entry, at the writer and at the receiver.

mod replica;

use std::collections::VecDeque;

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use rumour_crdt::{
    ActorId, Amount, Draft, Entry, Kind, Minter, PackedEntry, PayloadRef, RECORD_BYTES_LIMIT, Scratch,
    Splice, Stamp, WriteRecord, varint,
};

use replica::{Change, Replica, Write};

const REPLICAS: usize = 3;
const START_MS: u64 = 1_800_000_000_000;

#[derive(Clone, Debug)]
enum Step {
    Write(usize, Write),
    /// Delivers the message at a place in a replica's queue. The flag says whether it stays there for a repetition.
    Deliver(usize, usize, bool),
    /// Delivers all messages in order.
    Settle,
    /// Makes a replica count all writes so far as merged.
    Fence(usize),
    Wait(u64),
}

/// How many writes and merges there were, and how many of them a draft has covered.
#[derive(Debug, Default)]
struct Coverage {
    writes: [usize; 2],
    merges: [usize; 2],
    conflicts_in_place: usize,
    /// The numbers of writes and of merges that have taken one pass.
    shortcuts: [usize; 2],
    /// The records of the latest history.
    records: Vec<(ActorId, Vec<u8>)>,
}

fn amount() -> impl Strategy<Value = Amount> {
    prop_oneof![
        30 => (-9..9_i64).prop_map(Amount::Integer),
        9 => (-9..9).prop_map(|tenths| Amount::Float(f64::from(tenths) / 10.0)),
        1 => Just(Amount::Integer(i64::MAX)),
    ]
}

fn write(kind: Kind, names: u8) -> impl Strategy<Value = Write> {
    let change = prop_oneof![
        5 => prop_oneof![20 => 0..9_usize, 1 => 100..900_usize].prop_map(Change::Put),
        2 => Just(Change::Remove),
        2 => amount().prop_map(Change::Add),
    ];
    let changes = prop::collection::btree_map(0..names, change, 1..4);
    let ttl = || prop::option::of(prop_oneof![1 => 1..50_u64, 5 => Just(1_000_000)]);
    prop_oneof![
        40 => changes.prop_map(move |changes| Write::Contribute(kind, changes.into_iter().collect())),
        1 => Just(Write::Contribute(Kind::Set, vec![(0, Change::Put(0))])),
        5 => ttl().prop_map(Write::Expire),
        if kind == Kind::String { 12 } else { 1 } => (0..99_u8, ttl()).prop_map(|(value, ttl)| Write::Set(value, ttl)),
        2 => Just(Write::Delete),
    ]
}

fn history(kind: Kind, names: u8) -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        30 => (0..REPLICAS, write(kind, names)).prop_map(|(at, write)| Step::Write(at, write)),
        10 => (0..REPLICAS, 0..3_usize, any::<bool>()).prop_map(|(at, place, stays)| Step::Deliver(at, place, stays)),
        20 => Just(Step::Settle),
        1 => (0..REPLICAS).prop_map(Step::Fence),
        3 => (1..30_u64).prop_map(Step::Wait),
    ];
    prop::collection::vec(step, 120)
}

/// Runs a history that begins with `first` elements. Each replica compares the two paths itself.
fn run(steps: &[Step], (kind, first): (Kind, u8), coverage: &mut Coverage) {
    let mut replicas: [_; REPLICAS] = std::array::from_fn(|at| Replica::new(ActorId::new(at as u64 + 1)));
    let (mut queues, mut now_ms) = (<[VecDeque<(usize, Entry)>; REPLICAS]>::default(), START_MS);
    let fill = (0..first).map(|name| Step::Write(0, Write::Contribute(kind, vec![(name, Change::Put(1))])));
    let fill: Vec<Step> = fill.chain([Step::Settle]).collect();
    coverage.records.clear();
    for (number, step) in fill.iter().chain(steps).enumerate() {
        let (counts, mut delivered) = (number >= fill.len(), Vec::new());
        let count = |counters: &mut [usize; 2], is_in_place| {
            *counters = [counters[0] + usize::from(counts), counters[1] + usize::from(counts && is_in_place)];
        };
        match step {
            Step::Write(at, write) => {
                let Some((sent, is_in_place)) = replicas[*at].write(write, now_ms) else { continue };
                count(&mut coverage.writes, is_in_place);
                let others = queues.iter_mut().enumerate().filter(|(to, _)| to != at);
                others.for_each(|(_, queue)| queue.push_back((*at, sent.clone())));
            }
            Step::Deliver(at, place, true) => {
                delivered.extend(queues[*at].get(*place).map(|it| (*at, it.clone())));
            }
            Step::Deliver(at, place, false) => {
                delivered.extend(queues[*at].remove(*place).map(|it| (*at, it)));
            }
            Step::Settle => {
                for (at, queue) in queues.iter_mut().enumerate() {
                    delivered.extend(queue.drain(..).map(|message| (at, message)));
                }
            }
            Step::Fence(at) => replicas[*at].merged_until_ms = now_ms,
            Step::Wait(ms) => now_ms += ms,
        }
        for (at, (from, entry)) in delivered {
            let (writer, mut bytes) = (ActorId::new(from as u64 + 1), Vec::new());
            let record = WriteRecord::encode(&entry, writer, &mut bytes)
                .then(|| WriteRecord::parse(&bytes, writer).expect("it was encoded"));
            let in_place = replicas[at].receive(&entry, record, now_ms);
            count(&mut coverage.merges, in_place.is_some());
            coverage.conflicts_in_place += in_place.map_or(0, |merged| merged.conflicts);
            coverage.records.extend(record.map(|record| (writer, record.as_bytes().to_vec())));
        }
    }
    for Replica { shortcuts: [writes, merges], .. } in replicas {
        coverage.shortcuts = [coverage.shortcuts[0] + writes, coverage.shortcuts[1] + merges];
    }
}

/// Runs many histories of one type, and asserts that drafts have covered most of their writes and merges.
fn check(kind: Kind, first: u8) -> Coverage {
    let (mut coverage, mut runner) = (Coverage::default(), TestRunner::deterministic());
    let histories = history(kind, first + 6);
    for _ in 0..if first == 0 { 60 } else { 6 } {
        let steps = histories.new_tree(&mut runner).expect("nothing is filtered").current();
        run(&steps, (kind, first), &mut coverage);
    }
    for [all, in_place] in [coverage.writes, coverage.merges] {
        // Strings get many concurrent replacements, whose conflicts only the general merge reports.
        let tenths = if kind == Kind::String { 5 } else { 7 };
        assert!(in_place * 10 > all * tenths, "{kind}: only {in_place} of {all} were in place");
    }
    coverage
}

#[test]
fn strings_and_counters_change_in_place_as_entries_do() {
    check(Kind::String, 0);
}

#[test]
fn small_collections_change_in_place_as_entries_do() {
    check(Kind::Set, 0);
    assert!(check(Kind::Map, 0).conflicts_in_place > 30);
    assert!(check(Kind::SortedSet, 0).conflicts_in_place > 30);
}

/// One replica makes nineteen of twenty writes, each of one element.
#[test]
fn collections_with_one_writer_change_in_one_pass_as_entries_do() {
    for (kind, first, least) in
        [(Kind::Set, 0, 100), (Kind::Map, 0, 100), (Kind::SortedSet, 0, 100), (Kind::Map, 60, 30)]
    {
        let (mut coverage, mut runner) = (Coverage::default(), TestRunner::deterministic());
        for _ in 0..if first == 0 { 40 } else { 4 } {
            let mut steps =
                history(kind, first + 6).new_tree(&mut runner).expect("nothing is filtered").current();
            for (number, step) in steps.iter_mut().enumerate() {
                let Step::Write(at, write) = step else { continue };
                *at *= usize::from(number % 20 == 19);
                if let Write::Contribute(_, changes) = write {
                    changes.truncate(1);
                }
            }
            run(&steps, (kind, first), &mut coverage);
        }
        assert!(coverage.shortcuts.iter().all(|count| *count > least), "{kind}: {:?}", coverage.shortcuts);
    }
}

/// All replicas write in turn, each time one element. A splice must serve them all, and not only the latest writer.
#[test]
fn keys_with_several_writers_change_in_one_pass_as_entries_do() {
    let put = Change::Put(3);
    let add = Change::Add(Amount::Integer(-70));
    for (kind, change) in
        [(Kind::String, add), (Kind::Map, add), (Kind::Map, put), (Kind::Set, put), (Kind::SortedSet, put)]
    {
        let write = |at: usize, name: usize| {
            Step::Write(at % REPLICAS, Write::Contribute(kind, vec![(name as u8, change)]))
        };
        let mut steps =
            vec![write(0, 0), Step::Settle, Step::Write(1, Write::Expire(Some(1_000_000))), Step::Settle];
        for round in 0..40 {
            // The writes of a round are concurrent, and those of different elements do not conflict.
            steps.extend((0..REPLICAS).map(|at| write(at + round, at)));
            steps.extend([
                Step::Deliver(round % REPLICAS, 1, true),
                Step::Settle,
                Step::Wait(round as u64 % 2),
            ]);
        }
        let mut coverage = Coverage::default();
        run(&steps, (kind, 0), &mut coverage);
        let [writes, merges] = coverage.shortcuts;
        assert!(
            writes >= 110 && merges >= 220,
            "{kind}, {change:?}: {writes} of 122 writes, {merges} merges"
        );
    }
}

/// Each write changes one element, among expiries, removals and reordered messages.
#[test]
fn random_writes_of_one_element_change_in_one_pass_as_entries_do() {
    for kind in [Kind::String, Kind::Set, Kind::Map, Kind::SortedSet] {
        let mut coverage = Coverage::default();
        let mut runner = TestRunner::deterministic();
        for _ in 0..60 {
            let mut steps = history(kind, 2).new_tree(&mut runner).expect("nothing is filtered").current();
            for step in &mut steps {
                if let Step::Write(_, Write::Contribute(_, changes)) = step {
                    changes.truncate(1);
                }
            }
            run(&steps, (kind, 0), &mut coverage);
        }
        assert!(coverage.shortcuts.iter().all(|count| *count > 30), "{kind}: {:?}", coverage.shortcuts);
    }
}

/// The collections start just below and well above the limit of the packed form.
#[test]
fn large_collections_change_in_place_as_entries_do() {
    for kind in [Kind::Set, Kind::Map, Kind::SortedSet] {
        check(kind, 63);
        check(kind, 100);
    }
}

/// A damaged record that still parses must be an entry that the general decoder accepts, with the same effect.
#[test]
fn damaged_records_are_refused_or_merge_like_their_entries() {
    let (mut refused, mut accepted, mut runner) = (0, 0, TestRunner::deterministic());
    let config = bincode::config::standard();
    for kind in [Kind::String, Kind::Set, Kind::Map, Kind::SortedSet] {
        let mut coverage = Coverage::default();
        let steps = history(kind, 6).new_tree(&mut runner).expect("nothing is filtered").current();
        run(&steps, (kind, 0), &mut coverage);
        coverage.records.dedup();
        let mut replica = Replica::new(ActorId::new(9));
        for (writer, bytes) in coverage.records.iter().take(40) {
            assert!(
                (0..bytes.len())
                    .all(|len| WriteRecord::parse(&bytes[..len], *writer).is_err() || bytes[len - 1] == 0)
            );
            for (at, flip) in
                (0..bytes.len().min(80)).flat_map(|at| [1, 2, 0x40, 0x80, 0xff].map(|flip| (at, flip)))
            {
                let mut damaged = bytes.clone();
                damaged[at] ^= flip;
                let Ok(record) = WriteRecord::parse(&damaged, *writer) else {
                    refused += 1;
                    continue;
                };
                accepted += 1;
                let wire = bincode::serde::encode_to_vec(record.to_entry(), config).expect("to memory");
                let (entry, _) =
                    bincode::serde::decode_from_slice::<Entry, _>(&wire, config).expect("it is valid");
                assert_eq!(entry, record.to_entry());
                replica.merge_copy(record, START_MS);
            }
            let record = WriteRecord::parse(bytes, *writer).expect("it is intact");
            replica.receive(&record.to_entry(), Some(record), START_MS);
        }
    }
    assert!(refused > 1_000 && accepted > 1_000, "{refused} {accepted}");
    assert!(WriteRecord::parse(&[0; RECORD_BYTES_LIMIT + 1], ActorId::new(1)).is_err());
}

#[test]
fn element_that_is_changed_twice_has_no_record() {
    let (mut scratch, mut minter) = (Scratch::default(), Minter::new(ActorId::new(1)));
    let mut draft = Draft::absent(&mut scratch);
    draft.start_recording();
    assert!(draft.ground(Kind::Set, || (Stamp::ZERO, 0)));
    for (name, has_record) in [(b"a", true), (b"b", true), (b"a", false)] {
        draft.put(name, PayloadRef::Member, minter.mint(START_MS, None));
        assert_eq!(draft.record(&mut Vec::new()).is_some(), has_record);
    }
}

/// Returns a set with one member that `stamp` has put, in its packed form and as a record.
fn set_put_by(stamp: Stamp) -> (Vec<u8>, Vec<u8>) {
    let mut scratch = Scratch::default();
    let mut draft = Draft::absent(&mut scratch);
    draft.start_recording();
    assert!(draft.ground(Kind::Set, || (Stamp::ZERO, 0)));
    draft.put(b"a", PayloadRef::Member, stamp);
    let mut packed = Vec::new();
    let mut record = Vec::new();
    assert!(draft.pack(&mut packed, &mut |_| Some(0)) && draft.record(&mut record).is_some());
    (packed, record)
}

#[test]
fn put_whose_dot_belongs_to_another_actor_is_refused() {
    const SEQ_AT: usize = 1 + size_of::<u64>();
    let stamp = Minter::new(ActorId::new(1)).mint(START_MS, None);
    let (_, record) = set_put_by(stamp);
    for (seq, is_valid) in [(1 << 61, true), (1 << 62, false)] {
        // All other sequence numbers of a record are relative to this one.
        let mut bytes = record[..SEQ_AT].to_vec();
        varint::put(&mut bytes, seq);
        bytes.extend_from_slice(&record[SEQ_AT + 1..]);
        assert_eq!(WriteRecord::parse(&bytes, stamp.actor).is_ok(), is_valid);
    }
}

#[test]
fn put_is_not_spliced_below_a_seen_dot_of_its_writer() {
    let stamp = Minter::new(ActorId::new(1)).mint(START_MS, None);
    let (packed, _) = set_put_by(Stamp { seq: 9, ..stamp });
    let key = Splice::open(&PackedEntry::new(&packed), &|_| stamp.actor).expect("it is visible");
    let put = key.put(stamp.actor, b"b", PayloadRef::Member).expect("the writer has a run");
    assert_eq!([8, 9, 10].map(|seq| put.precedes(Stamp { seq, ..stamp })), [false, false, true]);
}

proptest! {
    #![proptest_config(crate::contents_laws::config())]

    #[test]
    fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(prop_oneof![0..4_u8, any::<u8>()], 0..60)) {
        if let Ok(record) = WriteRecord::parse(&bytes, ActorId::new(1)) {
            prop_assert_eq!(record.to_entry().newest(), record.newest());
        }
    }
}
