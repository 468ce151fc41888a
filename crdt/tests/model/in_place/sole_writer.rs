//! Checks that a splice of a counter with one writer gives the bytes that an entry does, also through its former interface.

#![allow(deprecated, reason = "the released names must keep working")]

use rumour_crdt::{
    ActorId, Amount, Contents, Data, Entry, Kind, Lattice, Minter, Origin, PackedEntry, SoleWriter, Stamp,
    WriteRecord,
};

use super::START_MS;

const END_MS: u64 = START_MS + (1 << 30);

fn actor(number: u16) -> ActorId {
    ActorId::new(number.into())
}

fn pack(entry: &Entry) -> Vec<u8> {
    let mut bytes = Vec::new();
    assert!(entry.pack(&mut bytes, &mut |actor| actor.get().try_into().ok()));
    bytes
}

/// Increments a counter, and returns the record of the delta.
fn add(entry: &mut Entry, by: i64, stamp: Stamp) -> Vec<u8> {
    let (mut delta, mut bytes) = (Contents::delta(Kind::String), Vec::new());
    let contents = entry.contents_mut().expect("it was grounded");
    if let (Data::Counter(ours), Data::Counter(delta)) = (contents.data_mut(stamp), delta.data_mut(stamp)) {
        delta.join(&ours.add(Amount::Integer(by), Origin { stamp, unbroken_since: 0 }));
    }
    assert!(WriteRecord::encode(&entry.with_contents(delta), stamp.actor, &mut bytes));
    bytes
}

/// The bits of `shape` select an epoch, a version vector, an expiry, its writer, and local metadata.
#[test]
fn shortcut_equals_the_entry_at_the_writer_and_the_receiver() {
    for shape in 0..32_u32 {
        let has = |bit: u32| (shape >> bit) & 1 == 1;
        let [mut writer, mut other, mut third] = [1, 2, 300].map(|number| Minter::new(actor(number)));
        let value = has(1).then(|| Entry::value("1".into(), None, third.mint(START_MS - 9, None), None));
        let deleted = has(0).then(|| Entry::tombstone(other.mint(START_MS - 5, None), value.as_ref()));
        let mut entry = Entry::grounded(deleted, Kind::String, Stamp::ZERO);
        writer.mint(START_MS, None);
        add(&mut entry, 1, writer.mint(START_MS, None));
        entry.contents_mut().expect("a counter").set_unbroken_since(has(4).into());
        let expirer = if has(3) { &mut other } else { &mut writer };
        if has(2) {
            assert!(entry.set_expiry(Some(END_MS), expirer.mint(START_MS + 1, None)));
        }
        if has(3) {
            add(&mut entry, 1, writer.mint(START_MS + 2, None));
        }
        for step in 2..24 {
            let (before, version) = (pack(&entry), entry.version());
            let key = SoleWriter::open(&PackedEntry::new(&before), version, &actor).expect("it is visible");
            let share = key.share().expect("it has one share");
            assert_eq!((share.newest(), Some(share.total())), (entry.newest(), entry.counted_integer()));
            assert!(share.is_continued_by(actor(1)) && !share.is_continued_by(actor(2)));
            let (stamp, by) = (writer.mint(START_MS + (1 << step), None), (-3_i64).pow(step));
            let mut renewed = entry.clone();
            let (sent, total) = (add(&mut entry, by, stamp), share.total() + by);
            let (mut advanced, mut merged, mut out) = (Vec::new(), Vec::new(), Vec::new());
            assert_eq!(share.advance(stamp, total, &mut advanced), entry.version());
            let record = share.record(stamp, total, &mut out).expect("it is small");
            assert_eq!((record.as_bytes(), record.epoch()), (&sent[..], entry.stamp()));
            assert_eq!(key.merge(&record, START_MS, &|_| false, &mut merged), Some(entry.version()));
            assert_eq!([&advanced, &merged], [&pack(&entry); 2]);
            assert_eq!(
                key.merge(&record, END_MS, &|_| false, &mut Vec::new()).is_none(),
                has(2),
                "the key has expired"
            );

            let after = SoleWriter::open(&PackedEntry::new(&merged), entry.version(), &actor)
                .expect("it has one share");
            assert_eq!(
                after.merge(&record, START_MS, &|_| false, &mut Vec::new()),
                None,
                "the record is repeated"
            );
            assert!(renewed.set_expiry(Some(END_MS + 1), stamp));
            let sent = add(&mut renewed, by, writer.mint(START_MS, None));
            let record = WriteRecord::parse(&sent, actor(1)).expect("own bytes");
            assert_eq!(
                key.merge(&record, START_MS, &|_| false, &mut Vec::new()),
                None,
                "the record has another expiry"
            );
        }
        add(&mut entry, 1, other.mint(END_MS - 1, None));
        let packed = pack(&entry);
        let key = SoleWriter::open(&PackedEntry::new(&packed), entry.version(), &actor);
        assert!(key.expect("it is visible").share().is_none());
    }
}
