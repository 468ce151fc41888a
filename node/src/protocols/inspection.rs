//! An owner's answers to `rumour inspect` and `rumour verify`. They contain no values, so nothing can be merged, and
//! they neither count as a use of a key nor bring it back from disk.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use rumour_crdt::reconcile::Position;
use rumour_crdt::{ActorId, Entry, ValueType};
use rumour_transport::{PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};

use crate::base::worker;
use crate::cluster::slot::SLOTS;
use crate::cluster::slot_set::SlotSet;
use crate::protocols::peers::{Peers, Rpc, Serve, VERSION_6, malformed, unavailable};
use crate::replica::Replica;
use crate::replica::report::inspection::{EntrySummary, KeyCopy};
use crate::replica::store::{VersionItem, version_page};

/// The maximum number of keys in a request or a reply. The longest keys then still fit into one message.
pub(crate) const KEYS_LIMIT: usize = 128;
/// The maximum number of versions in a reply.
const VERSIONS_LIMIT: usize = 32_768;
/// The maximum number of writers that a vector clock shows.
const WRITERS_LIMIT: usize = 64;

/// Asks for the digests of slots, in ascending order.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SlotDigests(pub(crate) SlotSet);

/// Asks for the versions of the keys in some slots, from a position on.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SlotVersions {
    pub(crate) slots: SlotSet,
    pub(crate) from: Position,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct VersionPage {
    /// The versions, ordered by position.
    pub(crate) items: Vec<VersionItem>,
    /// The slots in which any absent key may have been evicted.
    pub(crate) evicting: BTreeSet<u16>,
    /// The slots with entries of the journal. Eviction does not explain why another owner lacks those.
    pub(crate) with_journal: BTreeSet<u16>,
    /// The first position that did not fit.
    pub(crate) next: Option<Position>,
}

/// Asks for the keys at some positions. The reply omits those that the owner lacks.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct NameKeys(pub(crate) Vec<Position>);

/// Asks for the metadata of each key.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct DescribeKeys(pub(crate) Vec<Bytes>);

impl Rpc for SlotDigests {
    const KIND: u8 = 191;
    const SINCE: u16 = VERSION_6;
    const NEEDS_DATA: bool = true;
    type Reply = Vec<u64>;
}

impl Rpc for SlotVersions {
    const KIND: u8 = 192;
    const SINCE: u16 = VERSION_6;
    const NEEDS_DATA: bool = true;
    type Reply = VersionPage;
}

impl Rpc for NameKeys {
    const KIND: u8 = 193;
    const SINCE: u16 = VERSION_6;
    const NEEDS_DATA: bool = true;
    type Reply = Vec<Bytes>;
}

impl Rpc for DescribeKeys {
    const KIND: u8 = 194;
    const SINCE: u16 = VERSION_6;
    const NEEDS_DATA: bool = true;
    type Reply = Vec<KeyCopy>;
}

impl Serve<SlotDigests> for Peers {
    async fn serve(self: &Arc<Self>, _: &PeerInfo, request: SlotDigests) -> Result<Vec<u64>, RequestRefused> {
        let all = self.replica.store.slot_digests();
        let mut digests = Vec::new();
        for slot in request.0.iter() {
            check_served(&self.replica, slot)?;
            digests.push(all[usize::from(slot)].unwrap_or_default());
        }
        Ok(digests)
    }
}

impl Serve<SlotVersions> for Peers {
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        request: SlotVersions,
    ) -> Result<VersionPage, RequestRefused> {
        worker::occupy(|| list_versions(&self.replica, &request))
    }
}

impl Serve<NameKeys> for Peers {
    async fn serve(self: &Arc<Self>, _: &PeerInfo, request: NameKeys) -> Result<Vec<Bytes>, RequestRefused> {
        check_count(request.0.len())?;
        let mut keys = Vec::new();
        for at in request.0 {
            check_served(&self.replica, at.slot)?;
            if let Some(key) = self.replica.store.key_at(at) {
                keys.push(key);
            } else if let Some((key, _)) = copy_from_disk(&self.replica, at).await? {
                keys.push(key);
            }
        }
        Ok(keys)
    }
}

impl Serve<DescribeKeys> for Peers {
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        request: DescribeKeys,
    ) -> Result<Vec<KeyCopy>, RequestRefused> {
        check_count(request.0.len())?;
        let mut copies = Vec::new();
        for key in request.0 {
            copies.push(describe(&self.replica, &key).await?);
        }
        Ok(copies)
    }
}

fn check_count(keys: usize) -> Result<(), RequestRefused> {
    if keys > KEYS_LIMIT { Err(malformed("too many keys")) } else { Ok(()) }
}

/// Refuses to answer for an incomplete slot, in which the absence of a key means nothing.
fn check_served(replica: &Replica, slot: u16) -> Result<(), RequestRefused> {
    if usize::from(slot) >= SLOTS {
        return Err(malformed("no such slot"));
    }
    if !replica.store.slots.serves_slot(usize::from(slot)) {
        return Err(unavailable("its slots are being copied or moved; try again later"));
    }
    Ok(())
}

fn list_versions(replica: &Replica, request: &SlotVersions) -> Result<VersionPage, RequestRefused> {
    let listing = replica.store.versions(request.slots.iter(), request.from, replica.clock.due_ms());
    let (items, next) = version_page(listing, VERSIONS_LIMIT);
    let mut page = VersionPage { items, next, ..VersionPage::default() };
    for slot in request.slots.iter().take_while(|slot| next.is_none_or(|next| *slot <= next.slot)) {
        check_served(replica, slot)?;
        if replica.store.may_have_evicted_any(slot) {
            page.evicting.insert(slot);
        }
        if replica.store.has_journal_in_slot(slot) {
            page.with_journal.insert(slot);
        }
    }
    Ok(page)
}

async fn copy_from_disk(replica: &Replica, at: Position) -> Result<Option<(Bytes, Entry)>, RequestRefused> {
    let Some(disk) = replica.store.disk() else { return Ok(None) };
    let Some(listed) = replica.store.on_disk_at(at, replica.clock.due_ms()) else { return Ok(None) };
    let copy = disk.copy(at.hash, listed.version).await;
    copy.map_err(|error| unavailable(format!("cannot read its disk: {error}")))
}

async fn describe(replica: &Replica, key: &[u8]) -> Result<KeyCopy, RequestRefused> {
    let at = replica.store.position(key);
    check_served(replica, at.slot)?;
    let now_ms = replica.clock.due_ms();
    let mut entry = replica.store.peek(key, now_ms, |entry| summarize(replica, entry, now_ms));
    if entry.is_none() {
        let on_disk = copy_from_disk(replica, at).await?;
        entry = on_disk.map(|(_, entry)| summarize(replica, &entry, now_ms));
    }
    let may_be_evicted = entry.is_none() && replica.store.may_have_evicted_key(key);
    Ok(KeyCopy { entry, may_be_evicted, evicts_persistent: replica.store.may_evict_persistent(key) })
}

fn summarize(replica: &Replica, entry: &Entry, now_ms: u64) -> EntrySummary {
    let name = |actor: ActorId| {
        replica.conflicts.writer(actor).map_or_else(|| actor.to_string(), |node| node.to_string())
    };
    let dots = entry.vector_clock().dots.into_iter().take(WRITERS_LIMIT);
    let mut clock: Vec<_> = dots.map(|(actor, seq)| (name(ActorId::new(actor)), seq)).collect();
    clock.sort();

    let value_type = entry.value_type(now_ms);
    let type_name = match value_type {
        Some(ValueType::SortedSet) => "zset".to_owned(),
        Some(ValueType::Map) => "hash".to_owned(),
        Some(other) => format!("{other:?}").to_lowercase(),
        None if entry.is_due(now_ms) => "expired".to_owned(),
        None => "deleted".to_owned(),
    };
    EntrySummary {
        type_name,
        is_live: value_type.is_some(),
        bytes: entry.payload_bytes() as u64,
        expires_at_ms: entry.expiry().at_ms,
        written_at_ms: entry.newest().time.millis(),
        writer: name(entry.newest().writer()),
        version: format!("{:016x}", entry.version()),
        clock,
    }
}
