//! Scanning, counting and flushing all keys.

use bytes::Bytes;
#[cfg(feature = "redis")]
use rumour_crdt::reconcile::Position;

use super::Engine;
#[cfg(feature = "redis")]
use crate::base::database::DATABASES;
use crate::error::CacheError;
#[cfg(feature = "redis")]
use crate::services::reads::ExportPage;
#[cfg(feature = "redis")]
use crate::store::CURSORS_END;

impl Engine {
    /// Returns the next cursor and up to about `count` keys, starting at `cursor`. A scan starts and ends
    /// with cursor zero. A key that exists during the whole scan is returned. A key is returned twice only if
    /// it was rewritten.
    #[must_use]
    pub fn scan(&self, cursor: u64, count: usize) -> (u64, Vec<Bytes>) {
        self.scan_database(0, cursor, count)
    }

    /// Like `scan`, for the given database.
    pub(crate) fn scan_database(&self, database: u8, cursor: u64, count: usize) -> (u64, Vec<Bytes>) {
        self.inner.store.scan(database, cursor, count.max(1), self.now_ms())
    }

    /// Returns the first keys of the cluster from `start` on, in all databases. They include those that only
    /// another owner or a disk still holds.
    #[cfg(feature = "redis")]
    pub(crate) async fn export_page(&self, start: Position) -> Result<ExportPage, CacheError> {
        self.check_serving()?;
        self.services().reads.export_page(start).await
    }

    /// Returns a key that has a value, selected by the random number `chance`, or `None` if there is no such
    /// key.
    #[must_use]
    pub fn random_key(&self, chance: u64) -> Option<Bytes> {
        self.random_key_of(0, chance)
    }

    /// Like `random_key`, for the given database.
    pub(crate) fn random_key_of(&self, database: u8, chance: u64) -> Option<Bytes> {
        self.inner.store.random_key(database, chance, self.now_ms())
    }

    /// Returns whether this node may hold keys of several databases.
    #[cfg(feature = "redis")]
    pub(crate) fn has_databases(&self) -> bool {
        self.inner.store.has_databases()
    }

    /// Returns, for each database, the number of local keys with a value and how many of them have an expiry.
    #[cfg(feature = "redis")]
    pub(crate) fn databases(&self) -> [(usize, usize); DATABASES as usize] {
        self.inner.store.databases()
    }

    /// Returns a starting cursor for a scan, selected by the random number `chance`.
    #[cfg(feature = "redis")]
    pub(crate) fn random_cursor(&self, chance: u64) -> u64 {
        chance % CURSORS_END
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
        self.check_accepts_writes()?;
        if database != 0 {
            self.drop_databases(Some(database));
            return Ok(());
        }
        self.inner.flush(self.inner.clock.mint(Some(self.inner.store.flushed())));
        Ok(())
    }
}
