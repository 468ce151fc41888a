//! Key searches for `SCAN`, `KEYS`, `RANDOMKEY` and the commands that list a slot.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use rumour_crdt::ValueType;
use tokio::time::timeout;

use super::Session;
use crate::base::database::name_of;
use crate::base::worker;
use crate::cluster::slot::slot_of;
use crate::engine::Engine;
use crate::ports::redis::protocol::{CommandError, CommandResult, REPLY_BYTES_LIMIT, Reply};
use crate::protocols::reads::ScanScope;
use crate::replica::store::{CURSORS_END, KeySelection, cursor_at};

/// The maximum number of keys that one `SCAN` examines, so that no call delays other clients for long.
pub(crate) const SCAN_COUNT_LIMIT: usize = 10_000;
/// Approximate bytes of framing around one key in a reply.
const FRAMING_BYTES: usize = 8;
/// The number of keys from which `RANDOMKEY` chooses. Always taking the first would favour keys that follow a
/// wide gap.
const RANDOM_CANDIDATES: usize = 32;
/// How long a search in a transaction or script may wait for peers and disks, while all other clients wait for it.
const TRANSACTION_TIME_LIMIT: Duration = Duration::from_secs(5);

/// The parameters of a key search.
#[derive(Debug)]
pub(crate) enum KeySearch {
    /// `SCAN`. `kind` is the type that keys must have.
    Page { cursor: u64, count: usize, pattern: Option<Bytes>, kind: Option<ValueType> },
    /// `KEYS`.
    All { pattern: Option<Bytes> },
    /// `RANDOMKEY`.
    Any { chance: u64 },
    /// `CLUSTER GETKEYSINSLOT`.
    SlotKeys { slot: u16, limit: usize },
    /// `CLUSTER COUNTKEYSINSLOT`.
    SlotCount { slot: u16 },
}

/// The result of a search.
#[derive(Default)]
struct Found {
    next: u64,
    /// The keys of the reply, which are the first of `count` keys.
    keys: Vec<Bytes>,
    count: usize,
}

/// The place in which a search looks for keys.
#[derive(Clone, Copy)]
struct KeySource<'a> {
    engine: &'a Engine,
    /// `None` stands for this node's memory alone, which a search reads without ever waiting.
    scope: Option<ScanScope>,
}

impl Session {
    /// Runs a search and writes its reply. Outside a transaction, other connections are served meanwhile.
    pub(crate) fn search_keys(&mut self, search: KeySearch, reply: &mut Reply<'_>) -> CommandResult {
        // Any key is a right answer to `RANDOMKEY`.
        let is_local = matches!(search, KeySearch::Any { .. }) && self.engine.serves_all();
        let scope = if is_local || self.server.lists_own_keys {
            ScanScope::Node
        } else {
            self.engine.scan_scope(self.routes_any())
        };
        if let KeySearch::Any { chance } = search
            && scope == ScanScope::Node
            && let Some(key) = self.engine.sample_key(self.database, chance)
        {
            reply.bulk(name_of(&key));
            return Ok(());
        }
        if self.in_transaction {
            let found = self.search_in_transaction(&search, scope)?;
            search.write(&found, reply);
            return Ok(());
        }

        self.defer(move |session, reply| {
            Box::pin(async move {
                let source = KeySource { engine: &session.engine, scope: Some(scope) };
                let found = search.run(source, session.database).await?;
                if found.keys.len() > SCAN_COUNT_LIMIT {
                    worker::occupy(|| search.write(&found, reply));
                } else {
                    search.write(&found, reply);
                }
                Ok(())
            })
        });
        Ok(())
    }

    /// Searches while all other clients of this node wait. Peers and the disk are therefore asked only if keys
    /// may be missing from memory.
    fn search_in_transaction(&self, search: &KeySearch, scope: ScanScope) -> Result<Found, CommandError> {
        let engine = &self.engine;
        if !engine.has_all_in_memory(scope) {
            let complete = search.run(KeySource { engine, scope: Some(scope) }, self.database);
            if let Ok(found) = worker::block_on(timeout(TRANSACTION_TIME_LIMIT, complete)) {
                return found.unwrap_or(Err(CommandError::SlowKeysInTransaction));
            }
            // A runtime with one thread cannot wait. Evicted keys then count as missing, as they do in a script.
            if scope != ScanScope::Node && !engine.serves_all() {
                return Err(CommandError::KeysInTransaction);
            }
        }
        let in_memory = search.run(KeySource { engine, scope: None }, self.database);
        in_memory.now_or_never().unwrap_or(Err(CommandError::KeysInTransaction))
    }
}

impl KeySearch {
    async fn run(&self, source: KeySource<'_>, database: u8) -> Result<Found, CommandError> {
        let all = KeySelection { database, cursors: 0..CURSORS_END, pattern: None, count: SCAN_COUNT_LIMIT };
        match *self {
            Self::Page { cursor, count, ref pattern, kind } => {
                let selection =
                    KeySelection { database, cursors: cursor..CURSORS_END, pattern: pattern.clone(), count };
                source.page(selection, kind).await
            }
            Self::All { ref pattern } => {
                source.collect(KeySelection { pattern: pattern.clone(), ..all }, usize::MAX, usize::MAX).await
            }
            Self::Any { chance } => source.random(all, chance).await,
            Self::SlotKeys { slot, limit } => {
                source.collect(KeySelection::of_slot(slot, limit), limit, limit).await
            }
            Self::SlotCount { slot } => {
                source.collect(KeySelection::of_slot(slot, SCAN_COUNT_LIMIT), usize::MAX, 0).await
            }
        }
    }

    fn write(&self, found: &Found, reply: &mut Reply<'_>) {
        let mut names = found.keys.iter().map(|key| name_of(key));
        match self {
            Self::Page { .. } => {
                reply.array(2);
                reply.bulk(found.next.to_string());
                reply.bulk_array(names);
            }
            Self::All { .. } | Self::SlotKeys { .. } => reply.bulk_array(names),
            Self::Any { .. } => reply.bulk_or_null(names.next()),
            Self::SlotCount { .. } => reply.count(found.count),
        }
    }
}

impl KeySource<'_> {
    async fn page(self, selection: KeySelection, kind: Option<ValueType>) -> Result<Found, CommandError> {
        let (next, mut keys) = match self.scope {
            Some(scope) => self.engine.list_keys(selection, scope).await?,
            None => self.engine.list_keys_in_memory(&selection),
        };
        keys.retain(|(_, value_type)| kind.is_none_or(|kind| kind == redis_type(*value_type)));
        Ok(Found { next, count: keys.len(), keys: keys.into_iter().map(|(key, _)| key).collect() })
    }

    /// Scans until `wanted` keys are counted, and keeps the first `kept` of them. Fails once they are too long
    /// for a reply.
    async fn collect(
        self,
        mut selection: KeySelection,
        wanted: usize,
        kept: usize,
    ) -> Result<Found, CommandError> {
        let mut found = Found::default();
        let mut bytes = 0;
        loop {
            let mut page = self.page(selection.clone(), None).await?;
            page.keys.truncate(kept - found.keys.len());
            bytes += page.keys.iter().map(|key| key.len() + FRAMING_BYTES).sum::<usize>();
            if bytes > REPLY_BYTES_LIMIT {
                return Err(CommandError::ReplyTooLong { limit: REPLY_BYTES_LIMIT });
            }

            found.keys.append(&mut page.keys);
            found.count += page.count;
            if page.next == 0 || found.count >= wanted {
                return Ok(found);
            }
            selection.cursors.start = page.next;
        }
    }

    async fn random(self, all: KeySelection, chance: u64) -> Result<Found, CommandError> {
        let start = chance % CURSORS_END;
        let mut found = self.candidates(&all, start).await?;
        // A start among empty slots always leads to the first keys of the next slot, however many it has.
        if let Some(last) = found.keys.get(RANDOM_CANDIDATES - 1)
            && let slot = slot_of(last)
            && slot == slot_of(&found.keys[0])
            && let inside = cursor_at(slot.into()) + start % cursor_at(1)
            && inside != start
        {
            found = self.candidates(&all, inside).await?;
        }
        if let Some(chosen) = ((chance / CURSORS_END) as usize).checked_rem(found.keys.len()) {
            found.keys.swap(0, chosen);
        }
        Ok(found)
    }

    /// Returns the first keys from `start` on, or else the first of all keys.
    async fn candidates(self, all: &KeySelection, start: u64) -> Result<Found, CommandError> {
        for cursors in [start..CURSORS_END, 0..start] {
            let selection = KeySelection { cursors, count: RANDOM_CANDIDATES, ..all.clone() };
            let found = self.collect(selection, 1, RANDOM_CANDIDATES).await?;
            if !found.keys.is_empty() {
                return Ok(found);
            }
        }
        Ok(Found::default())
    }
}

/// Returns the type that Redis would report. It stores a HyperLogLog as a string.
pub(crate) fn redis_type(value_type: ValueType) -> ValueType {
    if value_type == ValueType::HyperLogLog { ValueType::String } else { value_type }
}
