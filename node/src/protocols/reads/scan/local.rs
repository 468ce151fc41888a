//! Lists the keys that one node stores, in memory and on disk.
//!
//! Nothing is loaded into memory or counted as an access, so a scan evicts no hot keys.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use rumour_crdt::reconcile::Position;
use rumour_transport::{PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout};

use super::listing::{Listing, ServedSlots};
use crate::base::database::DATABASES;
use crate::base::worker;
use crate::protocols::peers::{Rpc, Serve, VERSION_6, malformed};
use crate::protocols::reads::ReadService;
use crate::protocols::reads::export::entries_at;
use crate::replica::store::disk::READ_TIMEOUT;
use crate::replica::store::{
    CURSORS_END, KeySelection, ListedKey, StoreListing, StoredKey, Tombstones, slots_of,
};

/// Maximum number of values examined for one listing.
const COUNT_LIMIT: usize = 20_000;
/// The number of records between two yields. They take less than a millisecond.
const RECORDS_PER_STEP: usize = 2_000;
/// A listing ends after this many records for each wanted value, because tombstones and other databases may
/// outnumber the values.
const RECORDS_PER_VALUE: usize = 64;
/// No more keys are added to a listing once it takes this many bytes.
const BYTES_LIMIT: usize = 1024 * 1024;
/// The approximate size of a listed key besides its name.
const KEY_OVERHEAD_BYTES: usize = 32;
/// Searching the memory and reading the disk each end after this time, so that a slow node sends short listings
/// instead of none.
const TIME_LIMIT: Duration = Duration::from_millis(200);
const CONCURRENT_DISK_READS: usize = 16;
/// Scans skip the disk for `DISK_PAUSE` once all reads have timed out for this long.
const DISK_STALL_LIMIT: Duration = Duration::from_secs(2);
const DISK_PAUSE: Duration = Duration::from_secs(5);

/// Asks for the first keys of a selection that the receiver stores, whoever owns them.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ListRequest(pub(super) KeySelection);

impl Rpc for ListRequest {
    const KIND: u8 = 135;
    const SINCE: u16 = VERSION_6;
    const NEEDS_DATA: bool = true;
    type Reply = Listing;
}

/// Keeps a disk that does not respond from costing every page of a scan a timeout. Reads of its keys miss too.
#[derive(Default)]
pub(super) struct DiskStall {
    /// The first timeout since a read has ended in time.
    since: Option<Instant>,
    until: Option<Instant>,
}

impl DiskStall {
    fn is_stalled(&self, now: Instant) -> bool {
        self.until.is_some_and(|until| now < until)
    }

    fn record_read(&mut self, has_timed_out: bool, now: Instant) {
        if !has_timed_out {
            *self = Self::default();
        } else if now - *self.since.get_or_insert(now) >= DISK_STALL_LIMIT && !self.is_stalled(now) {
            tracing::warn!("scans omit the keys on disk until the disk responds");
            self.until = Some(now + DISK_PAUSE);
        }
    }
}

impl ReadService {
    /// Lists the first keys of `selection` that this node stores.
    pub(super) async fn list_local(&self, selection: &KeySelection, tombstones: Tombstones) -> Listing {
        if !self.replica.store.slots.holds_all() {
            self.replica.store_unstored();
        }
        let served_before = self.replica.slot_state.lock().serves.clone();
        let stored = self.list_store(selection, tombstones).await;
        let (keys, rest) = self.name_keys(selection, stored.keys).await;
        let next = rest.unwrap_or(stored.next);

        // A slot may have moved meanwhile.
        let served = &served_before & &self.replica.slot_state.lock().serves;
        let served = ServedSlots::new(&served, slots_of(&(selection.cursors.start..next)));
        Listing { keys, next, examined: stored.examined, served }
    }

    async fn list_store(&self, selection: &KeySelection, tombstones: Tombstones) -> StoreListing {
        let store = &self.replica.store;
        let selection = KeySelection { count: selection.count.clamp(1, COUNT_LIMIT), ..selection.clone() };
        let deadline = Instant::now() + TIME_LIMIT;
        let mut listing = StoreListing::new(&selection, tombstones);
        let mut yield_at = RECORDS_PER_STEP;
        let mut now_ms = self.replica.clock.now_ms();
        while !listing.completes(&selection) {
            store.scanner().list_step(&selection, &mut listing, now_ms);
            if listing.records >= yield_at {
                worker::yield_between_steps().await;
                now_ms = self.replica.clock.now_ms();
                yield_at = listing.records + RECORDS_PER_STEP;
                let is_long = listing.records >= selection.count * RECORDS_PER_VALUE
                    || listing.keys.len() >= COUNT_LIMIT;
                if is_long || Instant::now() >= deadline {
                    break;
                }
            }
        }
        // The entries that have just expired take memory.
        store.keep_within_limit();
        listing
    }

    /// Reads the names of the keys on disk. Returns as many keys as fit into a listing, and the cursor of the
    /// first one that does not.
    async fn name_keys(
        &self,
        selection: &KeySelection,
        stored: Vec<(u64, StoredKey)>,
    ) -> (Vec<(u64, ListedKey)>, Option<u64>) {
        let on_disk = Vec::from_iter(stored.iter().filter_map(|(_, key)| match key {
            StoredKey::OnDisk(position) => Some(*position),
            StoredKey::InMemory(_) => None,
        }));
        let mut reads = stream::iter(on_disk).map(|at| self.name_on_disk(at)).buffered(CONCURRENT_DISK_READS);
        let deadline = Instant::now() + TIME_LIMIT;

        let mut keys = Vec::with_capacity(stored.len());
        let mut bytes = 0;
        let mut is_late = false;
        let mut previous = None;
        for (at, key) in stored {
            // Keys that share a cursor cannot be split between two listings.
            if previous.replace(at) != Some(at) && (is_late || bytes >= BYTES_LIMIT) {
                return (keys, Some(at));
            }
            let listed = if let StoredKey::InMemory(listed) = key {
                Some(listed)
            } else {
                let read = match reads.next().await {
                    Some(Ok(read)) => read,
                    // The next listing starts with this key, so a short stall omits nothing.
                    _ if at > selection.cursors.start => return (keys, Some(at)),
                    _ => None,
                };
                is_late = Instant::now() >= deadline;
                read.filter(|listed| selection.matches(&listed.key))
            };
            if let Some(listed) = listed {
                bytes += KEY_OVERHEAD_BYTES + listed.key.len();
                keys.push((at, listed));
            }
        }
        (keys, None)
    }

    /// Returns the key at a position of the disk index, even if it has returned to memory since. A key that the
    /// disk does not return counts as evicted.
    async fn name_on_disk(&self, at: Position) -> Result<Option<ListedKey>, Elapsed> {
        if self.scans.disk.lock().is_stalled(Instant::now()) {
            return Ok(None);
        }
        let now_ms = self.replica.clock.now_ms();
        let read = timeout(READ_TIMEOUT, entries_at(&self.replica, at, now_ms)).await;
        self.scans.disk.lock().record_read(read.is_err(), Instant::now());
        let Some((key, Some(entry))) = read?.unwrap_or_default().pop() else { return Ok(None) };
        Ok(Some(ListedKey { key, newest: entry.newest(), value_type: entry.value_type(now_ms) }))
    }
}

impl Serve<ListRequest> for ReadService {
    async fn serve(self: &Arc<Self>, _: &PeerInfo, request: ListRequest) -> Result<Listing, RequestRefused> {
        let ListRequest(selection) = request;
        if selection.database >= DATABASES
            || selection.cursors.is_empty()
            || selection.cursors.end > CURSORS_END
        {
            return Err(malformed("the request names a database or cursors that do not exist"));
        }
        Ok(self.list_local(&selection, Tombstones::Listed).await)
    }
}
