//! The requests that write one key. They can be retried from the first without duplicating elements.

use std::iter;

use rumour::rdb::{
    Element, Key, Kind, PendingEntry, Stream, StreamEntry, StreamGroup, StreamId, Value, payload,
};

use crate::cli::redis_client::encode;
use crate::cli::sourced_keys;

/// The maximum memory size of the elements in one request, unless it has only one element. The limit is large
/// because a node that does not own the key fetches the whole key for each request or transaction.
pub(super) const CHUNK_BYTES_LIMIT: usize = 8 * 1024 * 1024;
const TRANSACTION_BYTES: usize = 1024 * 1024;
/// The maximum memory size of a value that is sent as the argument of one `RESTORE`, and of the elements in one
/// `RPUSH`.
const PART_BYTES_LIMIT: usize = 4 * 1024 * 1024;
/// A list element takes at most this much in a request besides its content.
const FRAMING_BYTES: usize = 16;

/// The purpose of a request, which determines how its reply is interpreted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Probe,
    Exists,
    Set,
    Delete,
    Add,
    Count {
        expected: usize,
    },
    /// Sets expiries, or the counters and groups of a stream.
    Finish,
}

pub(super) type Request = (Step, Vec<u8>);

pub(super) fn probe(key: &Key) -> Request {
    (Step::Probe, sourced_keys::probe(&key.name))
}

pub(super) fn exists(key: &Key) -> Request {
    (Step::Exists, encode(&[b"EXISTS", &key.name]))
}

pub(super) fn delete(key: &Key) -> Request {
    (Step::Delete, encode(&[b"DEL", &key.name]))
}

/// Returns the requests that write a key. Without `overwrite`, the caller must have checked that the key does
/// not exist, unless the value is a string.
pub(super) fn write<'a>(
    key: &'a Key,
    value: &'a Value,
    overwrite: bool,
) -> Box<dyn Iterator<Item = Request> + 'a> {
    let whole = |payload: Vec<u8>| Box::new(iter::once(restore(key, &payload, overwrite)));
    let is_small = || value.bytes() <= PART_BYTES_LIMIT;
    match value {
        Value::String(bytes) => Box::new(iter::once(set(key, bytes, overwrite))),
        Value::Collection(kind, elements) => {
            Box::new(overwrite.then(|| delete(key)).into_iter().chain(collection(key, *kind, elements)))
        }
        Value::List(elements) if is_small() => whole(payload::list(elements)),
        Value::Stream(Stream { entries, history, groups }) if is_small() => whole(payload::stream(
            entries.iter().map(|entry| (entry.id, entry.strings().collect())),
            *history,
            groups,
        )),
        // Appending is not idempotent, so each attempt starts by deleting what an earlier one wrote.
        Value::List(elements) => Box::new(iter::once(delete(key)).chain(large_list(key, elements))),
        Value::Stream(stream) => Box::new(iter::once(delete(key)).chain(large_stream(key, stream))),
    }
}

fn restore(key: &Key, payload: &[u8], overwrite: bool) -> Request {
    let at_ms = key.expires_at_ms.unwrap_or(0).to_string();
    let mut words: Vec<&[u8]> = vec![b"RESTORE", &key.name, at_ms.as_bytes(), payload, b"ABSTTL"];
    if overwrite {
        words.push(b"REPLACE");
    }
    (Step::Add, encode(&words))
}

fn set(key: &Key, value: &[u8], overwrite: bool) -> Request {
    let at_ms = key.expires_at_ms.map(|at_ms| at_ms.to_string());
    let mut words: Vec<&[u8]> = vec![b"SET", &key.name, value];
    if let Some(at_ms) = &at_ms {
        words.extend([b"PXAT", at_ms.as_bytes()]);
    }
    if !overwrite {
        words.push(b"NX");
    }
    (Step::Set, encode(&words))
}

fn collection(key: &Key, kind: Kind, elements: &[Element]) -> impl Iterator<Item = Request> {
    let (add, count): (&[u8], &[u8]) = match kind {
        Kind::Hash => (b"HSET", b"HLEN"),
        Kind::Set => (b"SADD", b"SCARD"),
        Kind::SortedSet => (b"ZADD", b"ZCARD"),
    };
    let parts = || chunks(elements, CHUNK_BYTES_LIMIT, Element::bytes);
    let adds = parts().map(move |chunk| {
        let mut words = vec![add, &key.name];
        for Element { name, value, .. } in chunk {
            match kind {
                Kind::Hash => words.extend([&name[..], value]),
                Kind::Set => words.push(name),
                Kind::SortedSet => words.extend([&value[..], name]),
            }
        }
        (Step::Add, encode(&words))
    });
    let count = parts().nth(1).map(|_| verify_count(key, count, elements.len()));
    let expiries =
        expiry(key).into_iter().chain(elements.iter().filter_map(|field| field_expiry(key, field)));
    adds.chain(count).chain(in_transactions(expiries).map(|request| (Step::Finish, request)))
}

fn large_list(key: &Key, elements: &[Vec<u8>]) -> impl Iterator<Item = Request> {
    let pushes = chunks(elements, PART_BYTES_LIMIT, |element| FRAMING_BYTES + element.len()).map(|chunk| {
        let words: Vec<&[u8]> =
            [&b"RPUSH"[..], &key.name].into_iter().chain(chunk.iter().map(Vec::as_slice)).collect();
        (Step::Add, encode(&words))
    });
    pushes
        .chain([verify_count(key, b"LLEN", elements.len())])
        .chain(expiry(key).map(|request| (Step::Finish, request)))
}

fn large_stream(key: &Key, Stream { entries, history, groups }: &Stream) -> impl Iterator<Item = Request> {
    let add = move |entry: &StreamEntry| {
        let id = text(entry.id);
        let mut words = vec![&b"XADD"[..], &key.name, id.as_bytes()];
        entry.strings().for_each(|string| words.push(string));
        (Step::Add, encode(&words))
    };
    let counters = encode(&[
        b"XSETID",
        &key.name,
        text(history.last_id).as_bytes(),
        b"ENTRIESADDED",
        history.entries_added.to_string().as_bytes(),
        b"MAXDELETEDID",
        text(history.max_deleted_id).as_bytes(),
    ]);
    let grouped = Vec::from_iter(groups.iter().flat_map(|group| group_requests(key, group)));
    let last =
        grouped.into_iter().chain([counters]).chain(expiry(key)).map(|request| (Step::Finish, request));
    entries.iter().map(add).chain([verify_count(key, b"XLEN", entries.len())]).chain(last)
}

/// Returns the requests that rebuild a group. They cannot set the times of consumers, or make a deleted entry pending.
fn group_requests(key: &Key, group: &StreamGroup) -> Vec<Vec<u8>> {
    let request = |command: &str, consumer: Option<&[u8]>, options: &str| {
        let names = [&key.name[..], &group.name].into_iter().chain(consumer);
        let words = command.split(' ').map(str::as_bytes).chain(names);
        encode(&Vec::from_iter(words.chain(options.split_terminator(' ').map(str::as_bytes))))
    };
    let read = group.entries_read.map_or("-1".to_owned(), |read| read.to_string());
    let options = format!("{} MKSTREAM ENTRIESREAD {read}", text(group.last_id));
    let mut requests = vec![request("XGROUP CREATE", None, &options)];
    for consumer in &group.consumers {
        requests.push(request("XGROUP CREATECONSUMER", Some(&consumer.name), ""));
        for PendingEntry { id, delivered_ms, deliveries } in &consumer.pending {
            let options = format!("0 {} TIME {delivered_ms} RETRYCOUNT {deliveries} FORCE JUSTID", text(*id));
            requests.push(request("XCLAIM", Some(&consumer.name), &options));
        }
    }
    requests
}

fn text(StreamId { ms, seq }: StreamId) -> String {
    format!("{ms}-{seq}")
}

/// Verifies the number of elements, because a key evicted between two requests would be recreated with only the
/// later elements.
fn verify_count(key: &Key, command: &[u8], expected: usize) -> Request {
    (Step::Count { expected }, encode(&[command, &key.name]))
}

/// Sets the key's expiry. This must come last, because elements added after the key had expired would recreate
/// it without an expiry.
fn expiry(key: &Key) -> Option<Vec<u8>> {
    key.expires_at_ms.map(|at_ms| encode(&[b"PEXPIREAT", &key.name, at_ms.to_string().as_bytes()]))
}

fn field_expiry(key: &Key, field: &Element) -> Option<Vec<u8>> {
    let at_ms = field.expires_at_ms?.to_string();
    Some(encode(&[b"HPEXPIREAT", &key.name, at_ms.as_bytes(), b"FIELDS", b"1", &field.name]))
}

fn in_transactions(mut requests: impl Iterator<Item = Vec<u8>>) -> impl Iterator<Item = Vec<u8>> {
    let groups = iter::from_fn(move || {
        let mut group = Vec::new();
        let mut bytes = 0;
        while bytes < TRANSACTION_BYTES
            && let Some(request) = requests.next()
        {
            bytes += request.len();
            group.push(request);
        }
        if group.len() > 1 {
            group.insert(0, encode(&[b"MULTI"]));
            group.push(encode(&[b"EXEC"]));
        }
        (!group.is_empty()).then_some(group)
    });
    groups.flatten()
}

/// Splits elements into runs of at most `bytes_limit`, or of one element.
fn chunks<T>(
    mut elements: &[T],
    bytes_limit: usize,
    bytes_of: fn(&T) -> usize,
) -> impl Iterator<Item = &[T]> {
    iter::from_fn(move || {
        let mut bytes = 0;
        let fitting = elements.iter().take_while(|element| {
            bytes += bytes_of(element);
            bytes <= bytes_limit
        });
        elements.split_off(..fitting.count().max(1))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_collection_is_chunked_and_counted_before_expiry() {
        let field = |bytes| Element { name: Vec::new(), value: vec![0; bytes], expires_at_ms: None };
        let fields = [1, 1, CHUNK_BYTES_LIMIT, 1].map(field);
        assert_eq!(
            chunks(&fields, CHUNK_BYTES_LIMIT, Element::bytes).map(<[_]>::len).collect::<Vec<_>>(),
            [2, 1, 1]
        );

        let key = Key { database: 0, name: Vec::new(), expires_at_ms: Some(1) };
        let hash = Value::Collection(Kind::Hash, fields.into());
        let steps: Vec<Step> = write(&key, &hash, true).map(|(step, _)| step).collect();
        let count = Step::Count { expected: 4 };
        assert_eq!(steps, [Step::Delete, Step::Add, Step::Add, Step::Add, count, Step::Finish]);
    }
}
