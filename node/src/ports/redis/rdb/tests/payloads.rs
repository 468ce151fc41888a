//! Tests of payloads that no server writes. `tests/redis/serialization.rs` exchanges valid ones with Redis.

use crate::engine::VALUE_BYTES_LIMIT;
use crate::ports::redis::rdb::output::{Listpack, Output};
use crate::ports::redis::rdb::payload::{self, PayloadError};
use crate::ports::redis::rdb::{SizeLimits, StreamHistory, StreamId, Unsupported, Value, layout};

const FOOTER_BYTES: usize = 10;

fn decode(bytes: &[u8]) -> Result<Value, PayloadError> {
    payload::decode(bytes, SizeLimits::default())
}

/// Adds a valid footer to a type code and a value.
fn sealed(body: &[u8]) -> Vec<u8> {
    let mut out = Output::new(body[0]);
    out.bytes(&body[1..]);
    out.finish(12)
}

fn stream_of(ids: &[u64], last: u64) -> Vec<u8> {
    let id = |ms| StreamId { ms, seq: 0 };
    let entries =
        ids.iter().map(|ms| (id(*ms), vec![if ms % 2 == 0 { &b"even"[..] } else { b"odd" }, b"value"]));
    payload::stream(
        entries,
        StreamHistory { last_id: id(last), max_deleted_id: id(0), entries_added: 9 },
        &[],
    )
}

#[test]
fn truncated_or_changed_values_with_valid_checksums_never_panic() {
    let fields = [(&b"a"[..], b"1", Some(5)), (b"b", b"2", None)];
    let payloads = [stream_of(&[1, 2, 3], 3), payload::list(&["a", ""]), payload::hash(&fields)];
    for payload in payloads {
        let body = &payload[..payload.len() - FOOTER_BYTES];
        assert!(decode(&sealed(body)).is_ok());
        for at in 1..body.len() {
            assert_eq!(decode(&sealed(&body[..at])), Err(PayloadError::Malformed));
            for byte in 0..=u8::MAX {
                let _ = decode(&sealed(&[&body[..at], &[byte], &body[at + 1..]].concat()));
            }
        }
    }
}

#[test]
fn contradictory_values_are_malformed() {
    let payloads = [
        stream_of(&[2, 1], 2),
        stream_of(&[1, 1], 1),
        stream_of(&[0], 0),
        stream_of(&[2], 1),
        payload::list(&[""; 0]),
        payload::set(&[]),
        payload::set(&[b"a", b"b", b"a"]),
        payload::sorted_set(&[(b"a", f64::NAN)]),
        sealed(b"\x00\x01a and more"),
    ];
    for (at, payload) in payloads.iter().enumerate() {
        assert_eq!(decode(payload), Err(PayloadError::Malformed), "{at}");
    }
}

#[test]
fn only_known_versions_are_read() {
    let is_read = |version: &u16| {
        let mut out = Output::new(layout::STRING);
        out.string(b"v");
        decode(&out.finish(*version)) != Err(PayloadError::UnknownVersion)
    };
    assert!([0, 9, 12, 15, 16, 79, 80, 81, 222, u16::MAX].into_iter().filter(is_read).eq([9, 12, 15, 80]));
}

#[test]
fn stream_whose_last_id_was_lowered_does_not_issue_a_deleted_id_again() {
    let deleted = StreamId { ms: 5, seq: 0 };
    let history = StreamHistory { last_id: StreamId::MIN, max_deleted_id: deleted, entries_added: 1 };
    let decoded = decode(&payload::stream(std::iter::empty(), history, &[]));
    assert!(matches!(decoded, Ok(Value::Stream(stream)) if stream.history.last_id == deleted));
}

#[test]
fn lists_are_read_in_every_layout() {
    let ziplist = b"\x10\x10\0\0\0\x0d\0\0\0\x02\0\0\x01a\x03\xf2\xff";
    let bodies = [
        b"\x01\x02\x01a\xc0\x01".to_vec(),
        [&b"\x0a"[..], ziplist].concat(),
        [&b"\x0e\x01"[..], ziplist].concat(),
        b"\x12\x02\x01\x01a\x02\x09\x09\0\0\0\x01\0\x01\x01\xff".to_vec(),
    ];
    for body in bodies {
        assert_eq!(decode(&sealed(&body)), Ok(Value::List(vec![b"a".to_vec(), b"1".to_vec()])));
    }
}

#[test]
fn shared_field_names_cannot_multiply_beyond_the_limit() {
    let mut block = Listpack::default();
    block.integers(&[100_000, 0, 1]);
    block.string(&vec![0; VALUE_BYTES_LIMIT / 2]);
    block.integers(&[0]);
    (1..=100_000).for_each(|ms| block.integers(&[2, ms, 0, 7, 4]));
    let mut out = Output::new(layout::STREAM);
    out.length(1);
    out.string(&[0; 16]);
    out.string(&block.finish());
    out.bytes(&[0; 9]);
    assert_eq!(decode(&out.finish(10)), Err(PayloadError::Unsupported(Unsupported::CollectionTooLarge)));
}
