//! The numbers and sizes of a shard's records, which every change keeps up to date.

use super::record::{Footprint, Record};
use crate::base::database::DATABASES;
use crate::replica::store::eviction::memory::EvictionPolicy;
use crate::replica::store::eviction::state::Victims;

/// Counts of the live keys in one database other than 0.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::replica::store) struct DatabaseCounts {
    pub(in crate::replica::store) keys: u32,
    /// Number of live keys with an expiry.
    pub(in crate::replica::store) expiring: u32,
}

/// Record counts and memory usage of one shard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub(in crate::replica::store) struct ShardCounts {
    /// Number of records with visible data.
    pub(in crate::replica::store) live: usize,
    /// Number of live records with an expiry.
    pub(in crate::replica::store) expiring: usize,
    /// Sum of the expiry times of those records.
    pub(in crate::replica::store) ends_ms: u128,
    /// Number of expiries applied so far.
    pub(in crate::replica::store) expired: usize,
    /// Number of records that have expiring elements.
    pub(in crate::replica::store) expiring_elements: usize,
    /// Number of tombstones and expired entries.
    pub(in crate::replica::store) dead: usize,
    /// Heap bytes of the dead records.
    pub(in crate::replica::store) dead_bytes: usize,
    /// Number of entries in the disk index.
    pub(in crate::replica::store) on_disk: usize,
    /// Heap bytes of all records and tables.
    pub(in crate::replica::store) bytes: usize,
    /// The part of `bytes` that the disk index takes.
    pub(in crate::replica::store) version_bytes: usize,
    /// Number of live records outside database 0.
    pub(in crate::replica::store) in_other_databases: usize,
    /// Number of live records that are [state](Record::is_state).
    pub(in crate::replica::store) state: usize,
    /// Bytes of those records and of their places in the tables.
    pub(in crate::replica::store) state_bytes: usize,
    /// Counts for databases 1 to 15 and for the journal. They come last, because few commands use them.
    pub(in crate::replica::store) databases: [DatabaseCounts; DATABASES as usize],
}

impl ShardCounts {
    /// Returns whether any record or element has an expiry.
    pub(in crate::replica::store) fn has_expiring(&self) -> bool {
        self.expiring + self.expiring_elements > 0
    }

    /// Returns the number of live records that are not state.
    pub(super) fn cached_values(&self) -> usize {
        self.live - self.state
    }

    /// Returns the number of records that the policy may evict.
    pub(in crate::replica::store) fn evictable(&self, policy: EvictionPolicy, victims: Victims) -> usize {
        match policy {
            _ if victims == Victims::CachedValues => self.cached_values(),
            EvictionPolicy::NoEviction => 0,
            EvictionPolicy::AllKeysLru | EvictionPolicy::AllKeysLfu => self.live,
            EvictionPolicy::VolatileTtl => self.expiring,
        }
    }

    /// Whether the policy may evict any record outside the journal.
    pub(in crate::replica::store) fn has_evictable_keys(
        &self,
        policy: EvictionPolicy,
        victims: Victims,
    ) -> bool {
        let journal = self.databases.last().copied().unwrap_or_default();
        let in_journal = if policy.evicts_any() { journal.keys } else { journal.expiring };
        self.evictable(policy, victims) > in_journal as usize
    }

    pub(in crate::replica::store) fn add(&mut self, record: &Record) {
        self.add_footprint(record.footprint());
    }

    pub(super) fn add_footprint(&mut self, record: Footprint) {
        let expires = record.ends_at_ms.is_some();
        self.bytes += record.bytes;
        self.live += usize::from(record.is_live);
        if record.is_live
            && let Some(database) = self.database(record.database)
        {
            database.keys += 1;
            database.expiring += u32::from(expires);
            self.in_other_databases += 1;
        }
        if record.is_state {
            self.state += 1;
            self.state_bytes += size_of::<Record>() + record.bytes;
        }
        self.dead += usize::from(!record.is_live);
        self.dead_bytes += if record.is_live { 0 } else { record.bytes };
        self.expiring += usize::from(expires);
        self.ends_ms += u128::from(record.ends_at_ms.unwrap_or(0));
        self.expiring_elements += usize::from(record.has_expiring_elements);
    }

    /// Returns the number of live records in one database.
    pub(in crate::replica::store) fn live_in(&self, database: u8) -> usize {
        match usize::from(database).checked_sub(1) {
            Some(at) => self.databases.get(at).map_or(0, |counts| counts.keys as usize),
            None => self.live - self.in_other_databases,
        }
    }

    /// Returns the number of keys visible to clients.
    pub(in crate::replica::store) fn shown(&self) -> usize {
        self.live - self.databases.last().map_or(0, |journal| journal.keys as usize)
    }

    pub(in crate::replica::store) fn take(&mut self, record: &Record) {
        self.take_footprint(record.footprint());
    }

    pub(super) fn take_footprint(&mut self, record: Footprint) {
        let expires = record.ends_at_ms.is_some();
        self.bytes -= record.bytes;
        self.live -= usize::from(record.is_live);
        if record.is_live
            && let Some(database) = self.database(record.database)
        {
            database.keys -= 1;
            database.expiring -= u32::from(expires);
            self.in_other_databases -= 1;
        }
        if record.is_state {
            self.state -= 1;
            self.state_bytes -= size_of::<Record>() + record.bytes;
        }
        self.dead -= usize::from(!record.is_live);
        self.dead_bytes -= if record.is_live { 0 } else { record.bytes };
        self.expiring -= usize::from(expires);
        self.ends_ms -= u128::from(record.ends_at_ms.unwrap_or(0));
        self.expiring_elements -= usize::from(record.has_expiring_elements);
    }

    #[inline]
    fn database(&mut self, database: u8) -> Option<&mut DatabaseCounts> {
        usize::from(database).checked_sub(1).map(|at| &mut self.databases[at])
    }
}
