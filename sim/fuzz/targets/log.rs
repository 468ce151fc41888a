//! Merges the frames of a peer's log into an empty node.

#![no_main]

use libfuzzer_sys::fuzz_target;
use rumour::fuzzing::{LOG_WRITER, log_frame, merge_log};
use rumour_crdt::{Entry, WriteRecord, varint};
use rumour_fuzz::check_entries;

/// Separates the parts of the input.
const SEPARATOR: u8 = 0xAA;

fuzz_target!(|input: &[u8]| {
    let parts = || input.split(|byte| *byte == SEPARATOR);
    let entries = Vec::from_iter(parts().filter_map(write_record));
    check_entries(&entries);
    // Each part is tried as a frame, as the records of a frame, and as a write to the same key as the other parts.
    let frames = parts().flat_map(|part| {
        let mut length = Vec::new();
        varint::put(&mut length, part.len() as u64);
        [part.to_vec(), log_frame(part), log_frame(&[&[0, 1, b'k'][..], &length, part].concat())]
    });
    check_entries(&merge_log(frames.collect()));
});

/// A record states the stamps of its entry, which must survive another encoding.
fn write_record(bytes: &[u8]) -> Option<Entry> {
    let record = WriteRecord::parse(bytes, LOG_WRITER).ok()?;
    let (entry, mut encoded) = (record.to_entry(), Vec::new());
    assert_eq!((record.epoch(), record.is_delta()), (entry.stamp(), entry.is_delta()));
    if WriteRecord::encode(&entry, LOG_WRITER, &mut encoded) {
        assert_eq!(WriteRecord::parse(&encoded, LOG_WRITER).unwrap().to_entry().version(), entry.version());
    }
    Some(entry)
}
