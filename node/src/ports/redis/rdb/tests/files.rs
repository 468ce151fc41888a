//! Tests with files written by real servers (`tests/files/rdb/make.py`), and with constructed records for
//! cases that the files lack.

use std::collections::BTreeMap;

use crate::engine::{KEY_BYTES_LIMIT, VALUE_BYTES_LIMIT};
use crate::ports::redis::rdb::file::{END, END_MARK_BYTES};
use crate::ports::redis::rdb::{
    About, Element, Error, Reader, Record, Stream, StreamEntry, Unsupported, Value,
};

/// The start of the year 2100, when the keys in the test files expire.
const LATE_MS: u64 = 4_102_444_800_000;
const NUMBERS: [i64; 13] = [
    0,
    12,
    -1,
    127,
    -4096,
    4095,
    -30_000,
    8_000_000,
    -8_000_000,
    2_000_000_000,
    -2_000_000_000,
    i64::MAX,
    i64::MIN,
];

fn files() -> Vec<(String, Vec<u8>)> {
    let dir = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/files/rdb")).unwrap();
    let read = |file: std::fs::DirEntry| {
        Some((
            file.file_name().to_str()?.strip_suffix(".rdb")?.to_owned(),
            std::fs::read(file.path()).unwrap(),
        ))
    };
    let files: Vec<_> = dir.flatten().filter_map(read).collect();
    assert!(!files.is_empty());
    files
}

/// Returns a few files that together cover nearly all layouts, for tests that parse a file once per byte.
fn oldest_and_newest() -> impl Iterator<Item = (String, Vec<u8>)> {
    files()
        .into_iter()
        .filter(|(name, _)| ["redis-5.0.14", "redis-8.8.0", "valkey-9.1.0"].contains(&name.as_str()))
}

fn read(file: &[u8]) -> Result<(Vec<Record>, About), Error> {
    let mut reader = Reader::new(file)?;
    let records = std::iter::from_fn(|| reader.next_record().transpose()).collect::<Result<_, _>>()?;
    Ok((records, reader.into_metadata()))
}

/// Builds a file from these records, without a checksum.
fn file_of(records: &[&[u8]]) -> Vec<u8> {
    [b"REDIS0015", &records.concat()[..], &[END], &[0; 8]].concat()
}

/// Returns the contents of a file as text. `@5` is an expiry 5 ms after [`LATE_MS`], and `@past` an earlier one.
fn contents(file: &[u8]) -> BTreeMap<String, String> {
    let expiry = |at_ms: Option<u64>| match at_ms.map(|at_ms| at_ms.checked_sub(LATE_MS)) {
        Some(Some(later_ms)) => format!("@{later_ms}"),
        Some(None) => "@past".to_owned(),
        None => String::new(),
    };
    let element = |Element { name, value, expires_at_ms }| {
        format!("{}={}{}", name.escape_ascii(), value.escape_ascii(), expiry(expires_at_ms))
    };
    let described = |Record { key, value }| {
        let text = match value {
            Ok(Value::String(bytes)) => bytes.escape_ascii().to_string() + &expiry(key.expires_at_ms),
            Ok(Value::Collection(kind, elements)) => {
                format!("{kind:?}{} {}", expiry(key.expires_at_ms), sorted(elements.into_iter().map(element)))
            }
            Ok(Value::List(elements)) => format!("List {}", elements.join(&b' ').escape_ascii()),
            Ok(Value::Stream(stream)) => stream_text(&stream),
            Err(reason) => format!("{reason:?}"),
        };
        (format!("{}/{}", key.database, key.name.escape_ascii()), text)
    };
    read(file).unwrap().0.into_iter().map(described).collect()
}

/// Describes a stream. `*` stands for an ID that the server chose.
fn stream_text(Stream { entries, history, groups }: &Stream) -> String {
    assert_eq!((history.last_id, history.entries_added), (entries.last().unwrap().id, entries.len() as u64));
    let text = |entry: &StreamEntry| {
        let id = if entry.id.ms > 3 { "*".to_owned() } else { format!("{}-{}", entry.id.ms, entry.id.seq) };
        format!(" {id}:{}", Vec::from_iter(entry.strings()).join(&b'=').escape_ascii())
    };
    let consumers = groups.iter().flat_map(|group| &group.consumers);
    let pending: usize = consumers.map(|consumer| consumer.pending.len()).sum();
    format!("Stream groups={} pending={pending}{}", groups.len(), String::from_iter(entries.iter().map(text)))
}

fn sorted(words: impl IntoIterator<Item = String>) -> String {
    let mut words = Vec::from_iter(words);
    words.sort();
    words.join(" ")
}

/// Returns the data that `make.py` wrote to the server that saved this file.
fn expected(name: &str) -> BTreeMap<String, String> {
    let mut parts = name.split(['-', '.']);
    let is_redis = parts.next() == Some("redis");
    let version: Vec<u8> = parts.take(2).map(|part| part.parse().unwrap()).collect();
    let since = |redis: bool, first: [u8; 2]| is_redis == redis && version[..] >= first[..];
    let mut keys = BTreeMap::new();
    let mut has = |key: &str, text: &str| keys.insert(key.to_owned(), text.to_owned());
    has("0/text", "hello");
    has("0/", "");
    has(r"0/\x00\xff\r\n", r"\xfe\r\n");
    has("0/compressed", &"abc".repeat(100));
    has("0/expiring", "soon@0");
    has("0/expired", "gone@past");
    has("0/set:16", "Set -2= 1=");
    has("0/set:32", "Set -70000= 1=");
    has("0/set:64", "Set -5000000000= 1=");
    has("0/long", &format!("Hash a={} b={} c=end", "x".repeat(300), "y".repeat(16_378)));
    has("0/list", "List a 1 b");
    let idempotent = if since(true, [8, 6]) { " *:field=value" } else { "" };
    has(
        "0/stream",
        &format!("Stream groups=1 pending=2 1-1:field=value 2-1:field=value 3-1:field=value{idempotent}"),
    );
    has("15/text", "fifteen");
    has("16/text", "sixteen");
    for form in ["packed", "plain"] {
        has(&format!("0/hash:{form}"), &format!("Hash {}", sorted(NUMBERS.map(|n| format!("{n}=v")))));
        has(&format!("0/set:{form}"), "Set@0 7= a= b=");
        has(&format!("0/zset:{form}"), "SortedSet a=-inf b=0.1 c=3.0 d=1e300 e=inf");
        if since(true, [7, 4]) || since(false, [9, 0]) {
            has(&format!("0/fields:{form}"), "Hash a=1@0 b=2@5 c=3");
        }
    }
    if since(true, [8, 0]) {
        has("0/vectors", "Module");
    }
    if since(true, [8, 8]) {
        has("0/array", "Array");
    }
    keys
}

#[test]
fn each_server_file_yields_the_expected_keys() {
    for (name, file) in files() {
        assert_eq!(contents(&file), expected(&name), "{name}");
        let about = read(&file).unwrap().1;
        assert_eq!(about.server.unwrap().to_lowercase().replace(' ', "-"), name);
        assert_eq!((about.has_checksum, about.function_libraries), (true, (about.rdb_version >= 10).into()));
    }
}

#[test]
fn file_truncated_at_any_byte_is_rejected() {
    for (name, file) in oldest_and_newest() {
        for end in 0..file.len() {
            let error = read(&file[..end]).unwrap_err();
            assert!(
                matches!((end, &error), (1..9, Error::NoRdb) | (_, Error::CutOff)),
                "{name}, {end}: {error}"
            );
        }
    }
}

#[test]
fn a_file_with_any_byte_changed_is_refused() {
    for (name, file) in oldest_and_newest() {
        for at in 0..file.len() {
            let mut changed = file.clone();
            changed[at] ^= [0xFF, 0x80, 0x40, 0x10, 0x01][at % 5];
            assert!(read(&changed).is_err(), "{name}, {at}");
        }
    }
}

#[test]
fn huge_declared_lengths_are_rejected() {
    let endless = b"\x81\xff\xff\xff\xff\xff\xff\xff\xff";
    for code in 0..=u8::MAX {
        assert!(read(&file_of(&[&[code], b"\x01k", endless, endless, endless])).is_err(), "{code}");
        assert!(read(&file_of(&[&[code], b"\x01k\xc3\x02", endless, b"\x00v", endless])).is_err(), "{code}");
    }
}

#[test]
fn parsing_continues_after_oversized_keys_and_values() {
    let length = |bytes: usize| [&[0x81], &(bytes as u64).to_be_bytes()[..]].concat();
    let plain = |bytes| [length(bytes), vec![0; bytes]].concat();
    let steps = [b"\x00k", &b"\xe0\xff\x00".repeat(300)[..]].concat();
    let compressed = [vec![0xC3], length(steps.len()), length(1 + 264 * 300), steps].concat();
    let string = |key: Vec<u8>, value_bytes| [vec![0], key, plain(value_bytes)].concat();
    let file = file_of(&[
        &string(compressed, 1),
        &string(plain(1), VALUE_BYTES_LIMIT + 9),
        &string(plain(KEY_BYTES_LIMIT), VALUE_BYTES_LIMIT),
    ]);
    let outcome = |Record { key, value }| (key.name.len() > KEY_BYTES_LIMIT, value.err());
    let outcomes: Vec<_> = read(&file).unwrap().0.into_iter().map(outcome).collect();
    assert_eq!(outcomes, [(true, None), (false, Some(Unsupported::ValueTooLarge)), (false, None)]);
}

#[test]
fn records_of_old_servers_of_clusters_and_of_modules_are_read() {
    let file = file_of(&[
        b"\xf4\x7f\xff\x01\x00",
        b"\xf7\x09\x02\x01\x03four\x04eight...\x05\x01s\x00",
        b"\xfd\x01\x57\x86\xf4",
        b"\xf3\x01name\x02\x05\x00",
        b"\x03\x01z\x03\x01a\x031.5\x01b\xfe\x01c\xff",
    ]);
    assert_eq!(contents(&file)["0/z"], "SortedSet@1000 a=1.5 b=inf c=-inf");
    assert!(!read(&file).unwrap().1.has_checksum);
}

#[test]
fn hashes_get_their_fields_from_templates() {
    let hashes = b"\x20\x01a\x07\xc0\x24\x03ada\x1e\x01b\x10\x10\0\0\0\x03\0\x07\x01\x24\x01\x83ada\x04\xff";
    let contents = contents(&file_of(&[b"\xf2\x07\x02\x03age\x04name", hashes]));
    assert_eq!([&contents["0/a"], &contents["0/b"]], ["Hash age=36 name=ada"; 2]);
    assert!(matches!(read(&file_of(&[hashes])), Err(Error::Damaged(_))));
}

#[test]
fn path_hash_is_skipped() {
    let file = b"VALKEY081\x17\x01k\x01\x04path\x01\x01f\x01v\xff\0\0\0\0\0\0\0\0";
    assert_eq!(contents(file)["0/k"], "PathHash");
}

#[test]
fn unsupported_files_get_distinct_errors() {
    let followed_by = |rest: &[u8]| read(&[&file_of(&[])[..], rest].concat());
    assert!(followed_by(&[b'f'; END_MARK_BYTES]).is_ok());
    assert!(matches!(followed_by(b"*2\r\n"), Err(Error::Appended)));
    assert!(matches!(read(b"\x1f\x8b as gzip begins"), Err(Error::NoRdb)));
    assert!(matches!(read(b"REDIS0003\xff"), Err(Error::TooOld(3))));
    assert!(matches!(read(b"VALKEY080\x18"), Err(Error::UnknownType(24))));
    assert!(matches!(read(b"VALKEY080\xf3"), Err(Error::SlotsMoving)));
}
