//! Reads and writes streams.
//!
//! A stream is a sequence of blocks, each with a base ID and a listpack:
//!
//! | part of the listpack | items |
//! | --- | --- |
//! | header | the numbers of live and of deleted entries, the number of shared field names, those names, and 0 |
//! | each entry | flags, both parts of the ID minus the base ID, the fields, and the number of items before it |
//!
//! The fields of an entry are only values if it uses the shared names. Otherwise they are a count, followed by
//! pairs of a name and a value.

use std::io::BufRead;

use rumour_crdt::StreamId;

use super::collector::Collector;
use super::input::Input;
use super::layout::Read;
use super::output::{Listpack, Output};
use super::packed::{Items, Packing};
use super::{Error, Stream, StreamEntry, StreamHistory, Unsupported, Value, skip};

const DELETED: i64 = 1;
const SHARED_NAMES: i64 = 2;
const ID_BYTES: usize = 16;
/// The default limits of a block in Redis. Its readers search each block linearly.
const BLOCK_ENTRIES: usize = 100;
const BLOCK_BYTES: usize = 4096;

const MALFORMED: Error = Error::Damaged("a stream is malformed");

/// Reads a stream. Versions 1 to 5 were introduced in Redis 5, 7.0, 7.2, 8.6 and 8.8.
pub(super) fn read(input: &mut Input<impl BufRead>, version: u8) -> Read {
    let mut entries = Collector::new(input.limits);
    for _ in 0..input.length()? {
        let base = u128::from_be_bytes(input.string(ID_BYTES)?.try_into().map_err(|_| MALFORMED)?);
        let base = StreamId { ms: (base >> 64) as u64, seq: base as u64 };
        entries.read_packed(input, Packing::Listpack, |items, entries| read_block(items, base, entries))?;
    }
    let length = input.length()?;
    let last_id = read_id(input)?;
    let mut history = StreamHistory { last_id, max_deleted_id: StreamId::MIN, entries_added: length };
    if version >= 2 {
        let _first_id = read_id(input)?;
        // `XSETID` of Redis 7.0 can make these contradict the rest. A deleted ID must not be issued again.
        history.max_deleted_id = read_id(input)?;
        history.last_id = last_id.max(history.max_deleted_id);
        history.entries_added = input.length()?.min(i64::MAX as u64).max(length);
    }
    let groups = super::groups::read(input, version)?;
    if version >= 4 {
        skip::idempotent_producers(input)?;
    }

    let (entries, groups) = match (entries.finish(), groups) {
        (Ok(entries), Ok(groups)) => (entries, groups),
        (Err(reason), _) | (_, Err(reason)) => return Ok(Err(reason)),
    };
    let is_consistent = entries.len() as u64 == length
        && entries.is_sorted_by(|earlier, later| earlier.id < later.id)
        && entries.iter().all(|entry| StreamId::MIN < entry.id && entry.id <= last_id);
    let stream = Stream { entries, history, groups };
    if !is_consistent {
        Err(MALFORMED)
    } else if stream.bytes() > input.limits.collection_bytes {
        Ok(Err(Unsupported::CollectionTooLarge))
    } else {
        Ok(Ok(Value::Stream(stream)))
    }
}

fn read_id(input: &mut Input<impl BufRead>) -> Result<StreamId, Error> {
    Ok(StreamId { ms: input.length()?, seq: input.length()? })
}

fn read_block(
    items: &mut Items<'_>,
    base: StreamId,
    entries: &mut Collector<StreamEntry>,
) -> Result<(), Error> {
    // The entries say themselves whether they are deleted.
    items.skip(2)?;
    let shared_count: u64 = items.number()?;
    let shared_names = items.clone();
    items.skip(shared_count.saturating_add(1))?;
    while !items.is_done() && !entries.is_discarded() {
        let flags: i64 = items.number()?;
        let id = StreamId {
            ms: base.ms.wrapping_add_signed(items.number()?),
            seq: base.seq.wrapping_add_signed(items.number()?),
        };
        let mut names = (flags & SHARED_NAMES != 0).then(|| shared_names.clone());
        let count = if names.is_some() { shared_count } else { items.number()? };
        if count == 0 {
            return Err(MALFORMED);
        }
        if flags & DELETED != 0 {
            items.skip(if names.is_some() { count } else { count.saturating_mul(2) })?;
        } else {
            let mut entry = StreamEntry::new(id);
            for _ in 0..count {
                entry.push(&names.as_mut().unwrap_or(items).item()?);
                entry.push(&items.item()?);
                if entry.bytes() > entries.limits.value_bytes {
                    entries.discard(Unsupported::ValueTooLarge);
                    return Ok(());
                }
            }
            let bytes = entry.bytes();
            entries.keep(entry, bytes);
        }
        items.skip(1)?;
    }
    Ok(())
}

/// Writes a stream of version 2 or 3, up to its groups. Each entry is an ID with its field names and values, alternating.
pub(super) fn write<'a>(
    out: &mut Output,
    entries: impl Iterator<Item = (StreamId, Vec<&'a [u8]>)>,
    history: StreamHistory,
) {
    let mut entries = entries.peekable();
    let mut blocks = Vec::new();
    let mut length = 0;
    while entries.peek().is_some() {
        let mut block = Vec::new();
        let mut bytes = 0;
        while block.len() < BLOCK_ENTRIES
            && bytes < BLOCK_BYTES
            && let Some(entry) = entries.next()
        {
            bytes += entry.1.iter().map(|string| string.len()).sum::<usize>();
            block.push(entry);
        }
        length += block.len() as u64;
        blocks.push((block[0].0, pack_block(&block)));
    }
    let first_id = blocks.first().map_or(StreamId::MIN, |(base, _)| *base);
    out.length(blocks.len() as u64);
    for (base, listpack) in blocks {
        out.string([base.ms, base.seq].map(u64::to_be_bytes).as_flattened());
        out.string(&listpack);
    }
    out.length(length);
    for id in [history.last_id, first_id, history.max_deleted_id] {
        out.length(id.ms);
        out.length(id.seq);
    }
    out.length(history.entries_added.max(length));
}

/// Packs one or more entries. The first provides the base ID and the shared names.
fn pack_block(entries: &[(StreamId, Vec<&[u8]>)]) -> Vec<u8> {
    let base = entries[0].0;
    let shared_names = entries[0].1.iter().step_by(2);
    let mut pack = Listpack::default();
    pack.integers(&[entries.len() as i64, 0, shared_names.len() as i64]);
    shared_names.clone().for_each(|name| pack.string(name));
    pack.integers(&[0]);
    for (id, strings) in entries {
        let ms = id.ms.wrapping_sub(base.ms) as i64;
        let seq = id.seq.wrapping_sub(base.seq) as i64;
        let items_before = pack.len();
        if strings.iter().step_by(2).eq(shared_names.clone()) {
            pack.integers(&[SHARED_NAMES, ms, seq]);
            strings.iter().skip(1).step_by(2).for_each(|value| pack.string(value));
        } else {
            pack.integers(&[0, ms, seq, strings.len() as i64 / 2]);
            strings.iter().for_each(|string| pack.string(string));
        }
        pack.integers(&[(pack.len() - items_before) as i64]);
    }
    pack.finish()
}
