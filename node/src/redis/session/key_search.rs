//! Key searches for `SCAN`, `KEYS` and `RANDOMKEY`, on this node or in the whole cluster.

use bytes::Bytes;

use crate::base::database::name_of;
use crate::base::glob;
use crate::base::worker;
use crate::engine::Engine;
use crate::redis::protocol::{CommandError, CommandResult, REPLY_BYTES_LIMIT, Reply};
use rumour_crdt::ValueType;

/// The maximum number of keys that one `SCAN` examines, so that no call delays other clients for long.
pub(crate) const SCAN_COUNT_LIMIT: usize = 10_000;
/// The number of keys that `KEYS` examines before yielding to other connections. This takes about a
/// millisecond.
const KEYS_PER_STEP: usize = 2_000;
/// Approximate bytes of framing around one key in a reply.
const FRAMING_BYTES: usize = 8;

/// The parameters of a key search.
#[derive(Debug)]
pub(crate) enum KeySearch {
    /// `SCAN`. `kind` is the type that keys must have; `Some(None)` is a type that does not exist.
    Page { cursor: u64, count: usize, pattern: Option<Bytes>, kind: Option<Option<ValueType>>, spans: bool },
    /// `KEYS`. If `spans` is set, other nodes are searched as well.
    All { pattern: Option<Bytes>, spans: bool },
    /// `RANDOMKEY`.
    Any { chance: u64, spans: bool },
}

impl KeySearch {
    /// Searches `database`, and returns the next cursor and the keys found.
    pub(crate) async fn gather(
        &self,
        engine: &Engine,
        database: u8,
    ) -> Result<(u64, Vec<Bytes>), CommandError> {
        match self {
            Self::Page { kind: Some(None), .. } => Ok((0, Vec::new())),
            Self::Page { cursor, count, pattern, kind, spans } => {
                let (mut next, mut looked, mut keys) = (*cursor, 0, Vec::new());
                loop {
                    let (after, found) = list(engine, database, next, count - looked, *spans).await?;
                    (next, looked) = (after, looked + found.len());
                    let wanted = found.into_iter().filter(|(key, of)| {
                        glob::fits(pattern.as_deref(), name_of(key))
                            && kind.is_none_or(|kind| kind == Some(redis_type(*of)))
                    });
                    keys.extend(wanted.map(|(key, _)| key));
                    if next == 0 || looked >= *count {
                        return Ok((next, keys));
                    }
                }
            }
            Self::All { pattern, spans } => {
                let (mut next, mut found) = (0, Matches::default());
                loop {
                    if *spans {
                        let (after, keys) = engine.scan_cluster(database, next, SCAN_COUNT_LIMIT).await?;
                        found.take(keys.into_iter().map(|(key, _)| key), pattern.as_deref())?;
                        next = after;
                    } else {
                        let (after, keys) = engine.scan_database(database, next, KEYS_PER_STEP);
                        found.take(keys, pattern.as_deref())?;
                        next = after;
                        worker::yield_between_steps().await;
                    }
                    if next == 0 {
                        return Ok((0, found.keys));
                    }
                }
            }
            Self::Any { chance, spans } => {
                /// The number of keys to choose from. Always taking the first would favour keys that follow a
                /// wide gap.
                const CANDIDATES: usize = 32;
                for mut next in [engine.random_cursor(*chance), 0] {
                    loop {
                        let (after, mut keys) = list(engine, database, next, CANDIDATES, *spans).await?;
                        if !keys.is_empty() {
                            let chosen = (chance >> 32) as usize % keys.len();
                            return Ok((0, vec![keys.swap_remove(chosen).0]));
                        }
                        next = after;
                        if next == 0 {
                            break;
                        }
                    }
                }
                Ok((0, Vec::new()))
            }
        }
    }

    /// Writes the reply for the result of `gather`.
    pub(crate) fn write(&self, (next, mut keys): (u64, Vec<Bytes>), reply: &mut Reply<'_>) -> CommandResult {
        match self {
            Self::Page { .. } => write_page(next, &keys, reply),
            Self::All { .. } => write_keys(&keys, reply),
            Self::Any { .. } => reply.bulk_or_null(keys.pop().as_deref().map(name_of)),
        }
        Ok(())
    }
}

/// Returns the type that Redis would report. It stores a HyperLogLog as a string.
pub(crate) fn redis_type(value_type: ValueType) -> ValueType {
    if value_type == ValueType::HyperLogLog { ValueType::String } else { value_type }
}

/// Returns the next cursor and some keys of `database` with their types, from the whole cluster if `spans` is
/// set, or else from this node.
async fn list(
    engine: &Engine,
    database: u8,
    cursor: u64,
    count: usize,
    spans: bool,
) -> Result<(u64, Vec<(Bytes, ValueType)>), CommandError> {
    if spans {
        return Ok(engine.scan_cluster_with_types(database, cursor, count).await?);
    }
    worker::yield_between_steps().await;
    let (next, keys) = engine.scan_database(database, cursor, count);
    let typed =
        |key: Bytes| engine.inspect(&key, |view| view.map(|view| view.value_type())).map(|kind| (key, kind));
    Ok((next, keys.into_iter().filter_map(typed).collect()))
}

/// Returns the next cursor and about `count` local keys of `database`, starting at `cursor`. Shards with few
/// keys do not end the call early.
pub(crate) fn keys_from(engine: &Engine, database: u8, cursor: u64, count: usize) -> (u64, Vec<Bytes>) {
    let (mut next, mut keys) = engine.scan_database(database, cursor, count);
    while next != 0 && keys.len() < count {
        let (after, more) = engine.scan_database(database, next, count - keys.len());
        next = after;
        keys.extend(more);
    }
    (next, keys)
}

pub(crate) fn write_page(next: u64, keys: &[Bytes], reply: &mut Reply<'_>) {
    reply.array(2);
    reply.bulk(next.to_string());
    write_keys(keys, reply);
}

pub(crate) fn write_keys(keys: &[Bytes], reply: &mut Reply<'_>) {
    reply.bulk_array(keys.iter().map(|key| name_of(key)));
}

/// The keys that match a pattern, up to the size of a reply.
#[derive(Debug, Default)]
pub(crate) struct Matches {
    pub(crate) keys: Vec<Bytes>,
    bytes: usize,
}

impl Matches {
    /// Adds the keys that match. Fails once they are too long for a reply.
    pub(crate) fn take(
        &mut self,
        keys: impl IntoIterator<Item = Bytes>,
        pattern: Option<&[u8]>,
    ) -> CommandResult {
        for key in keys.into_iter().filter(|key| glob::fits(pattern, name_of(key))) {
            self.bytes += key.len() + FRAMING_BYTES;
            self.keys.push(key);
        }
        match self.bytes > REPLY_BYTES_LIMIT {
            true => Err(CommandError::ReplyTooLong { limit: REPLY_BYTES_LIMIT }),
            false => Ok(()),
        }
    }
}
