//! A client of a namespace with a source. The ledger cannot follow such keys, so the client compares them with the source.

use super::Session;
use crate::harness::prelude::*;
use crate::table::{TIME_LIMIT, Table};

const KEYS: usize = 12;
/// Writes that are further apart than this have their stamps in the same order, regardless of clock skew.
const SKEW: Duration = Duration::from_secs(1);

/// The client's record of its writes. Cloning shares it.
#[derive(Clone)]
pub(crate) struct RowUser {
    cluster: Cluster,
    table: Table,
    writes: History<RowWrite>,
}

/// A write of a key that has a source.
pub(crate) struct RowWrite {
    pub(crate) key: usize,
    pub(crate) node: usize,
    /// `None` is a delete.
    pub(crate) value: Option<Bytes>,
}

pub(crate) fn row_name(key: usize) -> String {
    format!("{ROW_PREFIX}{key}")
}

impl RowUser {
    pub(crate) fn new(cluster: &Cluster, table: Table) -> Self {
        Self { cluster: cluster.clone(), table, writes: History::default() }
    }

    /// Starts the client, which runs until its task is aborted.
    pub(crate) fn start(&self) -> JoinSet<()> {
        JoinSet::from_iter([self.clone().work()])
    }

    async fn work(self) {
        let mut rng = self.cluster.world().rng("row client");
        for count in 0..=u64::MAX {
            sleep(rng.millis(1..300)).await;
            let Some(&node) = self.cluster.endpoints().choose(&mut rng) else { continue };
            let Some((cache, process)) = self.cluster.client(node).zip(self.cluster.process(node)) else {
                continue;
            };
            if self.cluster.clients_rest() {
                continue;
            }
            let session = &mut Session::draw(&cache, Consistency::One, &mut rng);
            let key = rng.random_range(0..KEYS);
            let call = async {
                match rng.random_range(0..8) {
                    0 => self.write(node, session, key, None).await,
                    1..4 => self.write(node, session, key, Some(format!("row write {count}"))).await,
                    // A read loads a missing key, which races with the writes.
                    _ => drop(session.get(&row_name(key)).await),
                }
            };
            // A Rust call runs in its caller's task, which must not outlive a crash of the node's process.
            process.serve(call).await;
        }
    }

    async fn write(&self, node: usize, session: &mut Session, key: usize, value: Option<String>) {
        let write = RowWrite { key, node, value: value.clone().map(Bytes::from) };
        let call = async {
            match value {
                Some(value) => session.set(&row_name(key), &value, &[]).await,
                None => session.delete(&row_name(key)).await.map(drop),
            }
        };
        if self.writes.record(write, call).await.is_ok() {
            self.cluster.exercise(Feature::Sources);
        }
    }

    /// Describes a row that is older than an answered write. A queued write is lost with the servers that hold it.
    pub(crate) fn lost_write(&self) -> Option<String> {
        let calls = self.writes.calls();
        (0..KEYS).filter(|key| !self.may_be_lost(*key)).find_map(|key| {
            let row = self.table.row(key.to_string().as_bytes());
            let writes = || calls.iter().filter(|write| write.key == key);
            let latest = writes().rfind(|write| write.outcome.is_ok())?;
            // The source may apply a call that failed until its time limit has passed twice.
            let may_win = |write: &&Call<RowWrite>| {
                write.answered().is_none_or(|at| at + 2 * TIME_LIMIT + SKEW >= latest.sent)
            };
            let is_right = writes().filter(may_win).any(|write| write.value == row);
            (!is_right).then(|| format!("{} is {row:?} after {:?}", row_name(key), latest.value))
        })
    }

    /// Describes a key that some node shows differently from the source. The cache does not learn of a write to the
    /// source by a server that then loses its memory.
    pub(crate) async fn disagreement(&self) -> Option<String> {
        for node in self.cluster.all_running() {
            let cache = self.cluster.cache(node)?;
            for key in (0..KEYS).filter(|key| !self.may_be_lost(*key)) {
                let shown = cache.get(row_name(key)).await;
                let row = self.table.row(key.to_string().as_bytes());
                // Without room for the journal entry, a member that was left behind keeps an earlier load.
                let may_return = self.cluster.ledger().lock().has_forced_marker(row_name(key).as_bytes());
                if shown.as_ref() != Ok(&row) && !(may_return && shown.is_ok()) {
                    return Some(format!("{} shows {shown:?} at n{node} and is {row:?}", row_name(key)));
                }
            }
        }
        None
    }

    fn may_be_lost(&self, key: usize) -> bool {
        let ledger = self.cluster.ledger().lock();
        ledger.has_crash() || ledger.slot_lost(row_name(key).as_bytes()).is_some()
    }
}

/// Describes a node whose queue for the source is not empty.
pub(crate) fn queued_rows(cluster: &Cluster) -> Option<String> {
    cluster.engines().find_map(|engine| {
        let source = engine.status().sources.into_values().find(|source| source.queued > 0)?;
        Some(format!("{}: {source:?}", engine.node()))
    })
}
