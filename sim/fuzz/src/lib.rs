//! Code that several fuzz targets share.

use rumour_crdt::{Entry, EntryRef, PackedEntry};
use rumour_transport::codec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Replaces the first `mark` in the input with something that is too long for a dictionary.
pub fn expand(input: &[u8], mark: &[u8], long: &[u8]) -> Vec<u8> {
    match input.windows(mark.len()).position(|window| window == mark) {
        Some(at) => [&input[..at], long, &input[at + mark.len()..]].concat(),
        None => input.to_vec(),
    }
}

/// Splits `bytes` into at least one piece. The positions depend only on the bytes, so that a failure repeats.
pub fn split(bytes: &[u8]) -> Vec<&[u8]> {
    let (mut rest, mut random, mut pieces) = (bytes, xxh3_64_with_seed(bytes, 0), Vec::new());
    loop {
        random = xxh3_64_with_seed(&[], random);
        // Most pieces are tiny, and the others keep the number of pieces low for a long input.
        let length_max = if random >> 62 == 0 { rest.len().max(1) } else { 3 };
        let (piece, after) = rest.split_at(rest.len().min(1 + random as usize % length_max));
        pieces.push(piece);
        rest = after;
        if rest.is_empty() {
            return pieces;
        }
    }
}

/// Checks that a node can read, store, forward and merge entries that it has decoded.
pub fn check_entries<'a>(entries: impl IntoIterator<Item = &'a Entry>) {
    let mut previous: Option<&Entry> = None;
    for entry in entries {
        read(entry);
        check_encoding(entry);
        check_packing(entry);
        if let Some(previous) = previous.replace(entry) {
            let mut merged = previous.clone();
            let _ = merged.merge(entry);
            read(&merged);
        }
    }
}

fn read(entry: &Entry) {
    let _ = (entry.version(), entry.newest(), entry.heap_bytes(), entry.payload_bytes());
    let _ = (entry.kind(0), entry.live_value(0), entry.counted_integer(), entry.writers().count());
    for (_, field) in entry.map().into_iter().flat_map(|fields| fields.iter(0)) {
        let _ = field.text();
    }
    let mut later = entry.clone();
    later.settle();
    later.purge(u64::MAX / 2);
    later.expire(u64::MAX / 2);
}

fn check_encoding(entry: &Entry) {
    let encoded = codec::encode(entry).unwrap();
    assert_eq!(&codec::decode::<Entry>(&encoded).unwrap(), entry);
    let borrowed: EntryRef<'_> = codec::decode_next(&mut &encoded[..]).unwrap();
    assert_eq!(&Entry::try_from(borrowed).unwrap(), entry);
}

fn check_packing(entry: &Entry) {
    let (mut packed, mut actors) = (Vec::new(), Vec::new());
    let mut intern = |actor| {
        actors.push(actor);
        u16::try_from(actors.len() - 1).ok()
    };
    if entry.pack(&mut packed, &mut intern) {
        assert_eq!(&PackedEntry::new(&packed).unpack(&|number| actors[usize::from(number)]), entry);
    }
}
