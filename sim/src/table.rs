//! A simulated database table as a source. It is slow, fails, reports conflicts and applies writes late.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::SmallRng;
use rumour::source::{BackingStore, BatchResult, Delete, Source, SourceError, Write, WriteMode, WriteStamp};
use tokio::time::sleep;

/// The timeout of one call to the table.
pub(crate) const TIME_LIMIT: Duration = Duration::from_secs(2);
/// A value that the table always rejects.
pub(crate) const POISON: &str = "poison";

/// One node's connection to the table.
#[derive(Clone)]
pub(crate) struct Table {
    shared: Arc<Mutex<Rows>>,
    node: usize,
}

struct Rows {
    rows: BTreeMap<Bytes, (Option<Bytes>, WriteStamp)>,
    keeps_stamps: bool,
    /// The nodes that cannot reach the source.
    down_for: Vec<usize>,
    rng: SmallRng,
}

impl Table {
    /// Creates an empty table. If it `keeps_stamps`, it rejects writes that are older than their row.
    pub(crate) fn new(rng: SmallRng, keeps_stamps: bool) -> Self {
        let rows = Rows { rows: BTreeMap::new(), keeps_stamps, down_for: Vec::new(), rng };
        Self { shared: Arc::new(Mutex::new(rows)), node: 0 }
    }

    /// Returns the source for a node. It writes behind after `write_delay`, or else through.
    pub(crate) fn source(&self, node: usize, write_delay: Option<Duration>) -> Source {
        let source = Source::new(Self { node, ..self.clone() }).time_limit(TIME_LIMIT);
        match write_delay {
            Some(delay) => source.write_behind(delay),
            None => source.write_through(),
        }
    }

    /// Makes the table unreachable for exactly these nodes.
    pub(crate) fn set_down_for(&self, nodes: Vec<usize>) {
        self.shared.lock().down_for = nodes;
    }

    pub(crate) fn row(&self, key: &[u8]) -> Option<Bytes> {
        self.shared.lock().rows.get(key)?.0.clone()
    }

    pub(crate) fn remembered_delete(&self) -> Option<String> {
        self.shared
            .lock()
            .rows
            .iter()
            .find(|(_, (value, _))| value.is_none())
            .map(|(key, _)| format!("{key:?}"))
    }

    /// Simulates one direction of a round trip to the source.
    async fn travel(&self) -> Result<(), SourceError> {
        let time = Duration::from_millis(self.shared.lock().rng.random_range(0..300));
        sleep(time).await;
        if self.shared.lock().down_for.contains(&self.node) {
            Err(SourceError::transient("it is down"))
        } else {
            Ok(())
        }
    }

    async fn write(&self, rows: Vec<(Bytes, Option<Bytes>, WriteStamp)>) -> BatchResult {
        self.travel().await?;
        if rows.iter().any(|(_, value, _)| value.as_ref().is_some_and(|value| value == POISON)) {
            return Err(SourceError::permanent("a constraint is violated"));
        }
        if self.shared.lock().rng.random_ratio(1, 8) {
            return Err(SourceError::conflict("a row that it refers to is not there yet"));
        }
        let (table, results) = (self.clone(), vec![Ok(()); rows.len()]);
        let apply = move || {
            let mut table = table.shared.lock();
            for (key, value, stamp) in rows {
                if !table.keeps_stamps || table.rows.get(&key).is_none_or(|(_, present)| *present < stamp) {
                    table.rows.insert(key, (value, stamp));
                }
            }
        };
        if self.shared.lock().rng.random_ratio(1, 10) {
            tokio::spawn(async move {
                sleep(TIME_LIMIT / 2).await;
                apply();
            });
            return Err(SourceError::transient("the connection broke, and the statement runs on"));
        }
        apply();
        self.travel().await.map(|()| results)
    }
}

#[async_trait]
impl BackingStore for Table {
    async fn load(&self, key: &[u8]) -> Result<Option<Bytes>, SourceError> {
        self.travel().await?;
        let row = self.row(key);
        self.travel().await.map(|()| row)
    }

    async fn store_many(&self, writes: &[Write]) -> BatchResult {
        self.write(
            writes.iter().map(|write| (write.key.clone(), Some(write.value.clone()), write.stamp)).collect(),
        )
        .await
    }

    async fn remove_many(&self, deletes: &[Delete]) -> BatchResult {
        self.write(deletes.iter().map(|delete| (delete.key.clone(), None, delete.stamp)).collect()).await
    }

    async fn purge(&self, below: WriteStamp) -> Result<(), SourceError> {
        self.shared.lock().rows.retain(|_, (value, stamp)| value.is_some() || *stamp >= below);
        Ok(())
    }

    async fn check(&self, _: WriteMode) -> Result<(), SourceError> {
        Ok(())
    }
}
