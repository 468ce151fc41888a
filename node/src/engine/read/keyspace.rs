//! Scanning, counting and flushing all keys.

use bytes::Bytes;
use rumour_crdt::reconcile::Position;

use crate::base::database::DATABASES;
use crate::engine::Engine;
use crate::protocols::reads::{ExportPage, ListedPage, ScanScope};
use crate::replica::error::CacheError;
use crate::replica::store::KeySelection;

impl Engine {
    /// Returns the next cursor and up to about `count` keys, starting at `cursor`. A scan starts and ends
    /// with cursor zero. A key that exists during the whole scan is returned. A key is returned twice only if
    /// it was rewritten. This covers only this node's memory, unlike [`scan_cluster`](Self::scan_cluster).
    #[must_use]
    pub fn scan(&self, cursor: u64, count: usize) -> (u64, Vec<Bytes>) {
        self.inner.store.scanner().scan(0, cursor, count, self.now_ms())
    }

    /// Returns the scope in which a scan finds every key that this handle can read. Routed reads and quorums see
    /// writes that have not reached this node.
    pub(crate) fn scan_scope(&self, is_routed: bool) -> ScanScope {
        if is_routed || self.asks_others() { ScanScope::Cluster } else { ScanScope::Nearest }
    }

    /// Returns the next cursor, which is zero at the end of `selection`, and the keys before it.
    pub(crate) async fn list_keys(
        &self,
        selection: KeySelection,
        scope: ScanScope,
    ) -> Result<ListedPage, CacheError> {
        self.check_serving()?;
        self.services().reads.list(selection, scope).await
    }

    /// Like [`list_keys`](Self::list_keys), for this node's memory.
    pub(crate) fn list_keys_in_memory(&self, selection: &KeySelection) -> ListedPage {
        let (next, keys) = self.inner.store.scanner().list_memory(selection, self.now_ms());
        (if next < selection.cursors.end { next } else { 0 }, keys)
    }

    /// Returns whether this node's memory holds all keys of `scope`, apart from writes in flight.
    pub(crate) fn has_all_in_memory(&self, scope: ScanScope) -> bool {
        !self.has_evicted_keys() && (scope == ScanScope::Node || self.serves_all())
    }

    /// Returns the first keys of the cluster from `start` on, in all databases. They include those that only
    /// another owner or a disk still holds.
    pub(crate) async fn export_page(&self, start: Position) -> Result<ExportPage, CacheError> {
        self.check_serving()?;
        self.services().reads.export_page(start).await
    }

    /// Returns a key that has a value, selected by the random number `chance`, or `None` if there is no such
    /// key.
    #[must_use]
    pub fn random_key(&self, chance: u64) -> Option<Bytes> {
        self.inner.store.scanner().random_key(0, chance, self.now_ms())
    }

    /// Returns a random key of a database from this node's memory, if a few draws find one.
    pub(crate) fn sample_key(&self, database: u8, chance: u64) -> Option<Bytes> {
        self.check_serving().ok()?;
        self.inner.store.scanner().sample_key(database, chance, self.now_ms())
    }

    /// Returns whether this node has weight 0, so that its local keys say nothing about the cluster's.
    pub(crate) fn owns_nothing(&self) -> bool {
        self.inner.is_lite()
    }

    /// Returns, for each database, the number of local keys with a value and how many of them have an expiry.
    pub(crate) fn databases(&self) -> [(usize, usize); DATABASES as usize] {
        self.inner.store.databases()
    }

    /// Returns the number of local keys with a value in one database. It omits flushed keys that await their sweep.
    pub(crate) fn database_len(&self, database: u8) -> usize {
        let store = &self.inner.store;
        if database != 0
            && let Some(flush) = store.invalidations().unswept_flush(database)
        {
            return crate::base::worker::occupy(|| store.count_survivors(database, flush));
        }
        store.database_len(database)
    }

    /// Returns the number of local keys with a value. Expired values may be counted for a moment longer.
    #[must_use]
    pub fn len(&self) -> usize {
        self.inner.store.len()
    }

    /// Returns whether no local key has a value.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Removes every key in the cluster that was written before now, including keys that this node has never
    /// seen.
    ///
    /// # Errors
    /// See [`CacheError`]. On error, nothing is removed.
    pub fn flush(&self) -> Result<(), CacheError> {
        self.flush_database(0)?;
        self.drop_databases(None);
        Ok(())
    }

    /// Like `flush`, for one database.
    ///
    /// # Errors
    /// See [`CacheError`]. On error, nothing is removed.
    pub(crate) fn flush_database(&self, database: u8) -> Result<(), CacheError> {
        self.check_accepts_removals()?;
        if let Some(tracker) = self.tracker.as_ref().filter(|_| self.inner.is_lite()) {
            tracker.add_flush();
        }
        if database != 0 {
            self.drop_databases(Some(database));
            return Ok(());
        }
        self.inner.flush(self.inner.clock.mint(Some(self.inner.store.flushed())));
        Ok(())
    }
}
