//! The Redis commands of the clients, and the values that they store.

use std::time::Duration;

use bytes::Bytes;
use rumour::Consistency;
use rumour_crdt::Entry;

use super::fleet::Port;
use crate::check::shown_of;
use crate::harness::{Reply, encode_command, parse_reply};
use crate::net::FixedTime;
use crate::study::plan::{ValueKind, Workload};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Read,
    Write,
    Delete,
}

/// Returns a value that begins with the number of its write. The rest is random, so that it cannot be compressed.
pub(super) fn value(workload: &Workload, number: u64, rng: &mut impl rand::Rng) -> Vec<u8> {
    let mut value = vec![0; workload.value_bytes];
    rng.fill_bytes(&mut value);
    value[..8].copy_from_slice(&number.to_le_bytes());
    value
}

/// Returns the number of the write that stored a value, or the total of a counter.
pub(super) fn number_in(workload: &Workload, value: &[u8]) -> Option<u64> {
    match workload.kind {
        ValueKind::Counter => std::str::from_utf8(value).ok()?.parse().ok(),
        _ => value.first_chunk().copied().map(u64::from_le_bytes),
    }
}

/// Returns the [number](number_in) in each field of an entry, `now_ms` after the first node started.
pub(super) fn values_in(entry: Option<&Entry>, workload: &Workload, now_ms: u64) -> Vec<Option<u64>> {
    let shown = entry.map_or_default(|entry| shown_of(entry, FixedTime::UNIX_SECONDS * 1000 + now_ms));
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
    let mut bytes = select_levels(workload);
    let mut command = |words: &[&[u8]]| bytes.extend(encode_command(words));
    let (field, ttl) = (field.to_string(), workload.ttl.map(|ttl| ttl.as_millis().to_string()));
    let (key, field, ttl) = (key.as_bytes(), field.as_bytes(), ttl.as_deref().map(str::as_bytes));
    match (workload.kind, action, ttl) {
        (ValueKind::Hash, Action::Read, _) => command(&[b"HGET", key, field]),
        (ValueKind::Hash, Action::Write, _) => command(&[b"HSET", key, field, value]),
        (ValueKind::Hash, Action::Delete, _) => command(&[b"HDEL", key, field]),
        (ValueKind::Lock, Action::Write, Some(lease)) => command(&[b"SET", key, value, b"NX", b"PX", lease]),
        (ValueKind::Lock, Action::Delete, _) => command(&[b"DELEX", key, b"IFEQ", value]),
        (ValueKind::Queue, Action::Write, _) => command(&[b"LPUSH", key, value]),
        (_, Action::Read, _) => command(&[b"GET", key]),
        (_, Action::Delete, _) => command(&[b"DEL", key]),
        (ValueKind::Counter, Action::Write, _) => command(&[b"INCR", key]),
        (_, Action::Write, None) => command(&[b"SET", key, value]),
        (_, Action::Write, Some(ttl)) => command(&[b"SET", key, value, b"PX", ttl]),
    }
    let expires_separately = matches!(workload.kind, ValueKind::Counter | ValueKind::Hash);
    if let Some(ttl) = ttl.filter(|_| action == Action::Write && expires_separately) {
        command(&[b"PEXPIRE", key, ttl, b"NX"]);
    }
    bytes
}

/// Encodes a request with any one command.
pub(super) fn command(workload: &Workload, words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = select_levels(workload);
    bytes.extend(encode_command(words));
    bytes
}

fn select_levels(workload: &Workload) -> Vec<u8> {
    let level =
        |level: Option<Consistency>| level.map_or_else(|| "default".to_owned(), |level| level.to_string());
    let read = level(workload.read);
    let write = level(workload.write);
    encode_command(&["RUMOUR.CONSISTENCY", "READ", read.as_str(), "WRITE", write.as_str()])
}

/// Sends a request over a new connection. An error is the reason for the failure, in a word or two.
pub(super) async fn send(port: Port, request: &[u8], limit: Duration) -> Result<Reply, String> {
    let replies = port.serve(limit, async { port.server.connect().exchange(request).await }).await?;
    decode(&replies)
}

/// Decodes the reply after that to the consistency levels.
fn decode(replies: &Bytes) -> Result<Reply, String> {
    let reply = replies.strip_prefix(b"+OK\r\n").unwrap_or(replies);
    let line = reply.split(|byte| *byte == b'\r').next().unwrap_or_default();
    match line {
        [] => Err("connection lost".to_owned()),
        // The generic prefix says nothing about the cause.
        [b'-', b'E', b'R', b'R', b' ', message @ ..] => {
            Err(String::from_utf8_lossy(message).chars().take(80).collect())
        }
        [b'-', message @ ..] => Err(String::from_utf8_lossy(message).split(' ').take(1).collect()),
        _ => parse_reply(&mut replies.slice_ref(reply)).map_err(|error| error.to_string()),
    }
}
