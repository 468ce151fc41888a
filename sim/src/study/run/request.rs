//! The Redis commands of the clients, and the values that they store.

use std::time::Duration;

use bytes::Bytes;
use rumour::Consistency;
use rumour_crdt::Entry;
use tokio::time::timeout;

use super::fleet::Port;
use crate::check::shown_of;
use crate::net::FixedTime;
use crate::study::plan::{ValueKind, Workload};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Read,
    Write,
    Delete,
}

/// Returns a value that begins with the number of its write. The rest is random, so that it cannot be compressed.
pub(super) fn value(workload: &Workload, number: u64, rng: &mut impl rand::RngCore) -> Vec<u8> {
    let mut value = vec![0; workload.value_bytes];
    rng.fill_bytes(&mut value);
    value[..8].copy_from_slice(&number.to_le_bytes());
    value
}

/// Returns the number of the write that stored a value, or the total of a counter.
pub(super) fn number_in(workload: &Workload, value: &[u8]) -> Option<u64> {
    match workload.kind {
        ValueKind::Counter => std::str::from_utf8(value).ok()?.parse().ok(),
        ValueKind::String | ValueKind::Hash => value.first_chunk().copied().map(u64::from_le_bytes),
    }
}

/// Returns the [number](number_in) in each field of an entry, `now_ms` after the first node started.
pub(super) fn values_in(entry: Option<&Entry>, workload: &Workload, now_ms: u64) -> Vec<Option<u64>> {
    let shown =
        entry.map(|entry| shown_of(entry, FixedTime::UNIX_SECONDS * 1000 + now_ms)).unwrap_or_default();
    let name =
        |field: usize| if workload.kind == ValueKind::Hash { field.to_string() } else { String::new() };
    (0..workload.fields).map(|field| number_in(workload, shown.get(name(field).as_bytes())?)).collect()
}

/// Encodes the commands of one request. They begin with the connection's consistency levels.
pub(super) fn encode(
    workload: &Workload,
    action: Action,
    (key, field): (&str, usize),
    value: &[u8],
) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut command = |words: &[&[u8]]| {
        bytes.extend(format!("*{}\r\n", words.len()).bytes());
        for word in words {
            bytes.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
        }
    };
    let level =
        |level: Option<Consistency>| level.map_or_else(|| "default".to_owned(), |level| level.to_string());
    command(&[
        b"RUMOUR.CONSISTENCY",
        b"READ",
        level(workload.read).as_bytes(),
        b"WRITE",
        level(workload.write).as_bytes(),
    ]);
    let (field, ttl) = (field.to_string(), workload.ttl.map(|ttl| ttl.as_millis().to_string()));
    let (key, field, ttl) = (key.as_bytes(), field.as_bytes(), ttl.as_deref().map(str::as_bytes));
    match (workload.kind, action, ttl) {
        (ValueKind::Hash, Action::Read, _) => command(&[b"HGET", key, field]),
        (ValueKind::Hash, Action::Write, _) => command(&[b"HSET", key, field, value]),
        (ValueKind::Hash, Action::Delete, _) => command(&[b"HDEL", key, field]),
        (_, Action::Read, _) => command(&[b"GET", key]),
        (_, Action::Delete, _) => command(&[b"DEL", key]),
        (ValueKind::Counter, Action::Write, _) => command(&[b"INCR", key]),
        (ValueKind::String, Action::Write, None) => command(&[b"SET", key, value]),
        (ValueKind::String, Action::Write, Some(ttl)) => command(&[b"SET", key, value, b"PX", ttl]),
    }
    if let Some(ttl) = ttl.filter(|_| action == Action::Write && workload.kind != ValueKind::String) {
        command(&[b"PEXPIRE", key, ttl, b"NX"]);
    }
    bytes
}

/// A successful reply.
pub(super) enum Reply {
    Value(Bytes),
    /// The key or field is absent, or a delete found nothing to delete.
    Nothing,
    Done,
}

/// Sends a request over a new connection. An error is the reason for the failure, in a word or two.
pub(super) async fn send(port: Port, request: &[u8], limit: Duration) -> Result<Reply, String> {
    let Port { server, mut alive, process } = port;
    let exchange = process.run(async { server.connect().exchange(request).await });
    tokio::select! {
        biased;
        _ = alive.changed() => Err("connection lost".to_owned()),
        replies = timeout(limit, exchange) => decode(&replies.map_err(|_| "timed out")?),
    }
}

/// Decodes the reply after that to the consistency levels.
fn decode(replies: &Bytes) -> Result<Reply, String> {
    let reply = replies.strip_prefix(b"+OK\r\n").unwrap_or(replies);
    let line = reply.split(|byte| *byte == b'\r').next().unwrap_or_default();
    match line {
        b"$-1" | b":0" => Ok(Reply::Nothing),
        [] => Err("connection lost".to_owned()),
        [b'+' | b':', ..] => Ok(Reply::Done),
        [b'$', ..] => Ok(Reply::Value(replies.slice_ref(&reply[line.len() + 2..reply.len() - 2]))),
        // The generic prefix says nothing about the cause.
        [b'-', b'E', b'R', b'R', b' ', message @ ..] => {
            Err(String::from_utf8_lossy(message).chars().take(80).collect())
        }
        _ => Err(String::from_utf8_lossy(line).trim_start_matches('-').split(' ').take(1).collect()),
    }
}
