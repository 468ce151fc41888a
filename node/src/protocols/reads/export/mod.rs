//! Copies entries for an export. This module answers for one node, and `pages` combines the answers.
//!
//! Nothing is merged, loaded from disk into memory or counted as an access, because a full node would then evict
//! keys that have not been exported yet.

mod pages;

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::Entry;
use rumour_crdt::reconcile::Position;
use rumour_transport::{PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::ReadService;
use crate::base::database::{JOURNAL, database_of};
use crate::cluster::gossip::MemberState;
use crate::cluster::slot::SLOTS;
use crate::protocols::peers::{Rpc, Serve, VERSION_6, malformed};
use crate::replica::Replica;
use crate::replica::store::{Copies, Found, VersionItem};
pub(crate) use pages::ExportPage;

/// No more entries are added to a reply once it holds this many bytes.
const REPLY_BYTES_LIMIT: usize = 256 * 1024;
/// No more entries are added to a reply after this time, which only a slow disk takes.
const REPLY_TIME_LIMIT: Duration = Duration::from_millis(500);
/// The size of the largest entry in a reply. Every string and every entry on disk is smaller.
const ENTRY_BYTES_LIMIT: usize = 9 * 1024 * 1024;
/// The approximate size of a copy besides its key and its contents.
const OVERHEAD_BYTES: usize = 64;

/// Asks for the first entries of some slots, in the order of their positions.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ExportRequest {
    slots: BTreeSet<u16>,
    range: Range<Position>,
    /// The hashes of the keys that the sender already has from other owners.
    known: BTreeSet<u64>,
}

impl Rpc for ExportRequest {
    const KIND: u8 = 110;
    const SINCE: u16 = VERSION_6;
    const NEEDS_DATA: bool = true;
    type Reply = ExportReply;
}

/// The response to an [`ExportRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ExportReply {
    /// The copies include tombstones, so that the sender does not take a deleted key from an owner that lags.
    copies: Vec<KeyCopy>,
    /// The position at which the replier has stopped.
    end: Position,
    /// The requested slots that the reply covers.
    served: Vec<u16>,
    /// Whether other owners may hold keys that the replier lacks.
    has_evicted: bool,
    /// Whether an entry is missing because the disk failed.
    has_disk_error: bool,
}

/// A key as one owner holds it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct KeyCopy {
    pub(crate) at: Position,
    pub(crate) key: Bytes,
    /// `None` if the entry is too large for a reply.
    pub(crate) entry: Option<Entry>,
}

async fn answer(replica: &Replica, request: &ExportRequest) -> ExportReply {
    let store = &replica.store;
    let start = request.range.start;
    let mut served = Vec::from_iter(request.slots.iter().copied());
    served.retain(|slot| serves(replica, *slot));
    let mut copies = Vec::new();
    let mut bytes = 0;
    let mut end = request.range.end;
    let mut deadline = None::<Instant>;
    let mut has_disk_error = false;
    'slots: for &slot in &served {
        let now_ms = replica.clock.due_ms();
        let from = if slot == start.slot { start.hash } else { 0 };
        let mut items = store.slot_versions(slot, from, now_ms).peekable();
        if items.peek().is_some() && store.invalidations().is_unswept() {
            store.sweep_slot(usize::from(slot), now_ms);
        }
        for VersionItem { at, .. } in items {
            if at >= request.range.end {
                break;
            }
            if at < start || request.known.contains(&at.hash) {
                continue;
            }
            if bytes >= REPLY_BYTES_LIMIT || deadline.is_some_and(|deadline| Instant::now() > deadline) {
                end = at;
                break 'slots;
            }
            // The time counts from the first entry, so that every reply makes progress.
            deadline = deadline.or_else(|| Some(Instant::now() + REPLY_TIME_LIMIT));
            let Ok(entries) = entries_at(replica, at, now_ms).await else {
                has_disk_error = true;
                continue;
            };
            for (key, entry) in entries {
                if database_of(&key) != JOURNAL {
                    let contents = entry.as_ref().map_or(ENTRY_BYTES_LIMIT, Entry::payload_bytes);
                    bytes += OVERHEAD_BYTES + key.len() + contents;
                    copies.push(KeyCopy { at, key, entry });
                }
            }
        }
    }
    // A slot may have moved away meanwhile, and its new owners have the later changes.
    served.retain(|slot| serves(replica, *slot));
    copies.retain(|copy| served.binary_search(&copy.at.slot).is_ok());
    ExportReply { copies, end, served, has_evicted: store.has_evicted_keys(), has_disk_error }
}

/// A joining node does not know yet what its peers have evicted, so it may mistake deltas for complete keys.
fn serves(replica: &Replica, slot: u16) -> bool {
    replica.store.slots.serves_slot(usize::from(slot)) && replica.phase.state() != MemberState::Joining
}

pub(super) async fn entries_at(
    replica: &Replica,
    at: Position,
    now_ms: u64,
) -> io::Result<Vec<(Bytes, Option<Entry>)>> {
    let found = replica.store.entries_at(at, ENTRY_BYTES_LIMIT, now_ms, &mut Copies::default());
    let entries = match found {
        Found::Entries(entries) => entries,
        Found::TooLarge(keys) => return Ok(keys.into_iter().map(|key| (key, None)).collect()),
        Found::OnDisk(item) => {
            let Some(disk) = replica.store.disk() else { return Ok(Vec::new()) };
            // A key that the disk has dropped, or has only in part, counts as evicted.
            let stored = disk.copy(at.hash, item.version).await?;
            Vec::from_iter(stored.filter(|(_, entry)| !entry.is_delta()))
        }
    };
    Ok(entries.into_iter().map(|(key, entry)| (key, Some(entry))).collect())
}

impl Serve<ExportRequest> for ReadService {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        request: ExportRequest,
    ) -> Result<ExportReply, RequestRefused> {
        if request.slots.last().is_some_and(|slot| usize::from(*slot) >= SLOTS) {
            return Err(malformed("the request names slots that do not exist"));
        }
        let mut reply = answer(&self.replica, &request).await;
        self.peers.unmark_reply(from, reply.copies.iter_mut().filter_map(|copy| copy.entry.as_mut()));
        Ok(reply)
    }
}
