use bytes::Bytes;
use rumour_crdt::{ActorId, Data, Fields, Hlc, Kind, Lattice, Origin, Stamp, Stream, StreamId};

use super::{Cursor, Group, Names, Part, Position};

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
    let delivered = Vec::from_iter(cursor.undelivered(stream).map(|entry| Position::of(stream, entry)));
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

#[test]
fn a_cursor_does_not_count_without_the_deliveries_before_it() {
    let (mut primary, mut successor) = (empty_state(), empty_state());
    for delta in &additions() {
        Lattice::join(&mut primary, delta);
        Lattice::join(&mut successor, delta);
    }
    let mut cursor = Cursor::default();
    for ms in 1..=3 {
        let (stream, id) = (Stream::of(&primary).expect("there are entries"), StreamId { ms, seq: 0 });
        cursor.advance(Position::of(stream, stream.range(id..=id).next().expect("the entry exists")));
        let (delivery, mut delta) = (Names::of(b"g").of_entry(Part::Delivery, id), empty_delta());
        primary.put_position(&delivery, b"", origin(WRITER, 100 * ms), Some(&mut delta));
        let encoded = cursor.encode(Stream::of(&primary).expect("there are entries"), WRITER);
        primary.put_position(&Names::cursor(b"g"), &encoded, origin(WRITER, 100 * ms + 1), Some(&mut delta));
        if ms != 2 {
            Lattice::join(&mut successor, &delta);
        }
    }
    assert_eq!(consume(&mut successor), [2, 3, 4, 5]);
    assert_eq!(consume(&mut primary), [4, 5]);
}
