//! Tests of a peer's log, and of the indexes of its keys.

use std::sync::Arc;

use rumour_crdt::{Entry, Hlc, Stamp};

use super::key_index::{KeyIndex, WholeKeys};
use super::log::{FULL_RECORDS, Log, Pending, Segment, Shared};
use super::record::{ATTACHMENT, FOREIGN, LogRecord, PayloadForm, Records, UNSTORED};

const WRITE: u8 = PayloadForm::Write as u8;
const BY_KEY: u8 = PayloadForm::Key as u8;
/// The size of a record with a key of one byte and no payload.
const RECORD_BYTES: u64 = 4;

fn append_with(log: &mut Log, tag: u8, key: &[u8], shared: Option<&Shared>, follows: bool) -> u64 {
    let mut bytes = Vec::new();
    LogRecord { tag, key, payload: &[] }.put(&mut bytes);
    let pending = Pending { bytes: &bytes, time: Hlc::from_bits(log.end()), shared };
    assert_eq!(pending.weight(), bytes.len() + shared.map_or(0, |shared| shared.heap_bytes));
    log.append(pending, follows)
}

fn append(log: &mut Log, tag: u8, key: &[u8]) -> u64 {
    append_with(log, tag, key, None, false)
}

fn take(log: &mut Log) -> Segment {
    log.take().expect("records wait")
}

/// Concatenates the keys of the records.
fn keys<'a>(records: impl Iterator<Item = (u64, LogRecord<'a>)>) -> Vec<u8> {
    records.flat_map(|(_, record)| record.key).copied().collect()
}

#[test]
fn counts_follow_the_records_through_a_cut_frame_and_a_broken_link() {
    let large = Shared { entry: Arc::new(Entry::tombstone(Stamp::ZERO, None)), heap_bytes: 1_000 };
    let counts = |log: &Log| (log.records(), log.unsent_records(), log.bytes());
    let mut log = Log::default();
    append_with(&mut log, PayloadForm::Shared as u8, b"a", Some(&large), false);
    append(&mut log, ATTACHMENT, b"-");
    let cut = append_with(&mut log, PayloadForm::Shared as u8, b"b", Some(&large), false);
    append(&mut log, WRITE, b"c");
    assert_eq!((cut, counts(&log)), (2 * RECORD_BYTES, (3, 3, 2_016)));
    assert_eq!(keys(take(&mut log).records()), b"a-bc");
    assert!(log.take().is_none());

    log.give_back(cut);
    assert_eq!((log.sent(), counts(&log)), (cut, (3, 2, 2_016)));
    assert_eq!(log.segments_before(cut).count(), 1);
    assert_eq!(log.acknowledge(cut).len(), 1);
    assert_eq!((log.acknowledged(), counts(&log)), (cut, (2, 2, 1_008)));

    let rest = take(&mut log);
    assert!(rest.shared(cut).is_some() && rest.shared(cut + RECORD_BYTES).is_none());
    assert_eq!(rest.slice(cut + RECORD_BYTES..rest.end()), [WRITE, 1, b'c', 0][..]);
    append(&mut log, WRITE, b"d");
    assert_eq!(keys(log.records_from(cut + RECORD_BYTES)), b"cd");
    log.rewind();
    assert_eq!((log.sent(), counts(&log)), (cut, (3, 3, 1_012)));
    assert_eq!(keys(take(&mut log).records()), b"bc");
    log.acknowledge(log.sent());
    assert_eq!(log.oldest(), Hlc::from_bits(4 * RECORD_BYTES));

    log.clear();
    assert_eq!((counts(&log), log.oldest()), ((0, 0, 0), Hlc::MAX));
    assert_eq!(append(&mut log, WRITE, b"e"), 5 * RECORD_BYTES, "offsets are not used again");
    assert_eq!(keys(take(&mut log).records()), b"e");
}

#[test]
fn full_segment_ends_after_its_last_unit() {
    for (key, records) in [(vec![0], 2 * FULL_RECORDS), (vec![0; 100_000], 2)] {
        let mut log = Log::default();
        append(&mut log, WRITE, &key);
        assert!(!log.fills_frame());
        (1..records).for_each(|_| _ = append(&mut log, WRITE, &key));
        append_with(&mut log, WRITE, b"a", None, true);
        append(&mut log, WRITE, b"b");
        assert!(log.fills_frame());
        let first = take(&mut log);
        assert_eq!(first.summary.records, records + 1);
        assert_eq!(first.records().filter(|(_, record)| record.follows()).count(), 1);
        assert!(!log.fills_frame());
    }
}

#[test]
fn summary_shows_references_and_foreign_copies() {
    for (tag, expected) in [
        (WRITE, (false, false)),
        (WRITE | FOREIGN, (false, true)),
        (WRITE | FOREIGN | UNSTORED, (false, false)),
        (BY_KEY, (true, true)),
    ] {
        let mut log = Log::default();
        [tag, tag, WRITE].into_iter().for_each(|tag| _ = append(&mut log, tag, b"a"));
        let summary = take(&mut log).summary;
        assert_eq!((summary.has_references, summary.may_release), expected, "tag {tag}");
    }
}

#[test]
fn unstored_record_is_stored_once_and_its_copy_is_then_released() {
    let (mut log, mut stored) = (Log::default(), Vec::new());
    append(&mut log, WRITE, b"a");
    append(&mut log, WRITE | FOREIGN | UNSTORED, b"b");
    take(&mut log);
    (0..2).for_each(|_| log.take_unstored(&mut stored));
    assert_eq!(keys(Records::new(0, &stored)), b"b");
    append(&mut log, WRITE | FOREIGN | UNSTORED, b"c");
    take(&mut log);
    let segments = log.acknowledge(log.sent());
    assert_eq!(Vec::from_iter(segments.iter().map(|segment| segment.summary.may_release)), [true, false]);
    log.take_unstored(&mut stored);
    assert_eq!(keys(Records::new(0, &stored)), b"b", "the peer has the other one");
}

#[test]
fn indexes_keep_a_key_until_its_last_record_is_acknowledged() {
    let (mut log, mut index, mut whole) = (Log::default(), KeyIndex::default(), WholeKeys::default());
    let [first, second] = [&b"ab"[..], b"bc"].map(|keys| {
        keys.chunks(1).for_each(|key| whole.insert(key, append(&mut log, BY_KEY, key)));
        take(&mut log).end()
    });
    assert_eq!(index.len(&log), 3);
    for (end, offsets) in [(first, [None, Some(first), Some(first + RECORD_BYTES)]), (second, [None; 3])] {
        log.acknowledge(end).iter().for_each(|segment| whole.acknowledge(segment));
        index.acknowledge(end);
        assert_eq!([b"a", b"b", b"c"].map(|key| whole.find(&log, key)), offsets);
        assert_eq!([b"a", b"b", b"c"].map(|key| index.contains(&log, key)), offsets.map(|at| at.is_some()));
    }
    assert!(whole.is_empty());
}

#[test]
fn large_index_keeps_the_keys_of_unacknowledged_records() {
    let (mut log, mut index) = (Log::default(), KeyIndex::default());
    (0..5_000_u32).for_each(|key| _ = append(&mut log, WRITE, &key.to_le_bytes()));
    assert_eq!(index.len(&log), 5_000);
    while log.records() > 0 {
        let end = take(&mut log).end();
        log.acknowledge(end);
        index.acknowledge(end);
        assert_eq!(index.len(&log), log.records());
    }
}
