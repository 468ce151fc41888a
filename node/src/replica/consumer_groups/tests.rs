use bytes::Bytes;
use rumour_crdt::{ActorId, Data, Fields, Hlc, Kind, Lattice, Origin, Stamp, Stream, StreamId};

use super::{Cursor, Group, Names, Part, WriterPosition};

const WRITER: ActorId = ActorId::new(1);
const SUCCESSOR: ActorId = ActorId::new(2);

fn fields_of(data: Data) -> Fields<Bytes> {
    let Data::Values(fields) = data else { panic!("the data has another kind") };
    fields
}

fn empty_state() -> Fields<Bytes> {
    fields_of(Data::new(Kind::Values))
}

fn empty_delta() -> Fields<Bytes> {
    fields_of(Data::delta(Kind::Values))
}

fn origin(actor: ActorId, seq: u64) -> Origin {
    Origin { stamp: Stamp { time: Hlc::from_bits(seq), actor, seq }, unbroken_since: 0 }
}

/// Returns the deltas of a writer that adds the IDs from 1 to 5.
fn additions() -> [Fields<Bytes>; 5] {
    let mut fields = empty_state();
    [1, 2, 3, 4, 5].map(|ms| {
        let (name, mut delta) = (StreamId { ms, seq: 0 }.name(WRITER), empty_delta());
        fields.put_position(&name, b"", origin(WRITER, 10 * ms), Some(&mut delta));
        delta
    })
}

/// Delivers all undelivered entries and stores the cursor. Returns the first parts of their IDs.
fn consume(fields: &mut Fields<Bytes>) -> Vec<u64> {
    let stream = Stream::of(fields).expect("there are entries");
    let mut cursor = Group::open(stream, b"g").map_or_else(Cursor::default, |(_, cursor)| cursor);
    let delivered = Vec::from_iter(cursor.undelivered(stream).map(|entry| WriterPosition::of(stream, entry)));
    for position in &delivered {
        cursor.advance(*position);
    }
    cursor.note_exhausted();
    let (encoded, seq) = (cursor.encode(stream, SUCCESSOR), stream.seen().last_of(SUCCESSOR) + 100);
    fields.put_position(&Names::cursor(b"g"), &encoded, origin(SUCCESSOR, seq), None);
    delivered.iter().map(|position| position.id.ms).collect()
}

#[test]
fn entries_of_one_writer_are_delivered_once_in_whatever_order_they_arrive() {
    let deltas = additions();
    for arrivals in [[1_u64, 3, 4, 2, 5], [5, 4, 3, 2, 1], [3, 5, 1, 4, 2]] {
        let mut fields = empty_state();
        for ms in arrivals {
            Lattice::join(&mut fields, &deltas[ms as usize - 1]);
            assert_eq!(consume(&mut fields), [ms], "{arrivals:?}");
        }
        assert!(consume(&mut fields).is_empty());
    }
}

#[test]
fn a_copy_keeps_a_late_entry_undelivered() {
    let ([first, late, third, ..], mut fields) = (additions(), empty_state());
    Lattice::join(&mut fields, &first);
    Lattice::join(&mut fields, &third);
    assert_eq!(consume(&mut fields), [1, 3]);
    Lattice::join(&mut fields, &late);
    let (source, mut copy) = (Stream::of(&fields).expect("there are entries"), empty_state());
    for entry in source.iter() {
        copy.put_position(entry.name, entry.value, origin(WRITER, 99), None);
    }
    let cursor = Group::open(source, b"g").expect("the cursor is stored").1.for_copy(source);
    let undelivered = cursor.undelivered(Stream::of(&copy).expect("there are entries"));
    assert_eq!(Vec::from_iter(undelivered.map(|entry| StreamId::of(entry).ms)), [2, 3]);
}

/// A node that changes the group `g`, and keeps the deltas of its changes.
struct Node {
    actor: ActorId,
    fields: Fields<Bytes>,
    seq: u64,
    deltas: Vec<Fields<Bytes>>,
}

impl Node {
    /// Returns a node that has the five [additions].
    fn new(actor: ActorId) -> Self {
        let mut node = Self { actor, fields: empty_state(), seq: 100 * actor.get(), deltas: Vec::new() };
        for delta in &additions() {
            Lattice::join(&mut node.fields, delta);
        }
        node
    }

    fn stream(&self) -> Stream<'_> {
        Stream::of(&self.fields).expect("there are entries")
    }

    fn put(&mut self, name: &[u8], value: &[u8]) {
        self.seq += 1;
        self.fields.put_position(name, value, origin(self.actor, self.seq), self.deltas.last_mut());
    }

    fn add(&mut self, ms: u64) {
        self.deltas.push(empty_delta());
        self.put(&StreamId { ms, seq: 0 }.name(self.actor), b"");
    }

    /// Delivers up to `count` entries, and creates the group if it is absent. Returns the first parts of their IDs.
    fn read(&mut self, count: usize) -> Vec<u64> {
        let stream = self.stream();
        let opened = Group::open(stream, b"g").map(|(group, cursor)| (group.cursors_to_defer(b"g"), cursor));
        let (deferred, mut cursor) = opened.unwrap_or_default();
        let due = cursor.undelivered(stream).take(count).map(|entry| WriterPosition::of(stream, entry));
        let delivered = Vec::from_iter(due);
        self.deltas.push(empty_delta());
        for (name, value) in &deferred {
            self.put(name, value);
        }
        for position in &delivered {
            cursor.advance(*position);
            self.put(&Names::of(b"g").of_entry(Part::Delivery, position.id), b"");
        }
        let encoded = cursor.encode(self.stream(), self.actor);
        self.put(&Names::cursor(b"g"), &encoded);
        delivered.iter().map(|position| position.id.ms).collect()
    }

    fn acknowledge_all(&mut self) {
        let deliveries = Group::settled(self.stream(), Names::of(b"g")).elements(Part::Delivery).collect();
        self.deltas.push(empty_delta());
        self.fields.remove_selected(deliveries, self.deltas.last_mut());
        self.read(0);
    }

    fn receive(&mut self, from: &Self, changes: &[usize]) {
        for at in changes {
            Lattice::join(&mut self.fields, &from.deltas[*at]);
        }
    }

    fn pending(&self) -> Vec<u64> {
        let (group, _) = Group::open(self.stream(), b"g").expect("the group exists");
        group.pending(StreamId::MIN).map(|pending| pending.id.ms).collect()
    }
}

/// Returns a primary whose change 0 creates the group, and whose changes 1 to 3 deliver those entries.
fn primary() -> Node {
    let mut primary = Node::new(WRITER);
    for count in [0, 1, 1, 1] {
        primary.read(count);
    }
    primary
}

#[test]
fn a_cursor_counts_only_with_the_deliveries_before_it() {
    let primary = primary();
    let cases: [(&[usize], u64); 5] =
        [(&[0, 1, 2, 3], 4), (&[0, 1, 3], 2), (&[0, 2, 3], 1), (&[2, 3], 1), (&[3], 1)];
    for (received, first_due) in cases {
        let mut successor = Node::new(SUCCESSOR);
        successor.receive(&primary, received);
        assert_eq!(successor.read(9), Vec::from_iter(first_due..=5), "{received:?}");
        assert!(successor.read(9).is_empty());
    }
}

#[test]
fn a_cursor_counts_only_with_the_deliveries_of_earlier_primaries() {
    let (first, mut second, mut third) = (primary(), Node::new(SUCCESSOR), Node::new(ActorId::new(3)));
    second.receive(&first, &[0, 1, 2, 3]);
    assert_eq!(second.read(1), [4]);
    third.receive(&first, &[0, 1]);
    third.receive(&second, &[0]);
    assert_eq!(third.read(9), [2, 3, 4, 5]);
}

#[test]
fn a_missing_addition_repeats_no_delivery() {
    let mut primary = primary();
    primary.add(6);
    primary.read(1);
    let mut successor = Node::new(SUCCESSOR);
    successor.receive(&primary, &[0, 1, 2, 3, 5]);
    assert_eq!(successor.read(9), [5]);
}

#[test]
fn a_missing_delivery_does_not_count_as_an_acknowledgement() {
    let (primary, mut successor) = (primary(), Node::new(SUCCESSOR));
    successor.receive(&primary, &[0, 1]);
    assert_eq!(successor.read(1), [2]);
    successor.receive(&primary, &[3]);
    assert_eq!(successor.pending(), [1, 2, 3]);
}

#[test]
fn a_late_delivery_does_not_undo_an_acknowledgement() {
    let (primary, mut successor) = (primary(), Node::new(SUCCESSOR));
    successor.receive(&primary, &[0, 1, 3]);
    assert_eq!(successor.read(9), [2, 3, 4, 5]);
    successor.acknowledge_all();
    successor.receive(&primary, &[2]);
    assert!(successor.pending().is_empty());
}

#[test]
fn late_acknowledgements_apply_to_entries_that_were_delivered_again() {
    let (mut primary, mut successor) = (primary(), Node::new(SUCCESSOR));
    primary.acknowledge_all();
    successor.receive(&primary, &[0, 5]);
    assert_eq!(successor.read(9), [1, 2, 3, 4, 5]);
    successor.receive(&primary, &[1, 2, 3, 4]);
    assert_eq!(successor.pending(), [4, 5]);
}

#[test]
fn a_delivery_that_overtakes_its_entry_stays_pending() {
    let (mut primary, mut successor) = (primary(), Node::new(SUCCESSOR));
    successor.receive(&primary, &[0, 1, 2, 3]);
    primary.add(6);
    assert_eq!(primary.read(9), [4, 5, 6]);
    successor.add(7);
    assert_eq!(successor.read(9), [4, 5, 7]);
    successor.receive(&primary, &[5]);
    assert_eq!(successor.pending(), [1, 2, 3, 4, 5, 6, 7]);
}

#[test]
fn a_missed_entry_does_not_count_as_deleted() {
    let (mut primary, mut successor) = (primary(), Node::new(SUCCESSOR));
    primary.add(6);
    primary.read(9);
    let may_lack = |node: &Node| {
        Group::settled(node.stream(), Names::of(b"g")).may_lack_entry(StreamId { ms: 6, seq: 0 }, SUCCESSOR)
    };
    successor.receive(&primary, &[0, 1, 2, 3, 5]);
    assert!(may_lack(&successor));
    successor.receive(&primary, &[4]);
    let entries = successor.stream().iter().collect();
    successor.fields.remove_selected(entries, None);
    assert!(!may_lack(&successor));
}
