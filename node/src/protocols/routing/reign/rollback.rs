//! Fetches the keys in which this node differs from a member of a later reign, and replaces them.
//!
//! Sync cannot do this, because it merges. A key changes only once the source's entry has arrived, so a node whose
//! source fails still has all answered writes of its own reign. Large differences are replaced in parts, and the node is
//! no source for others until the last one.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use rumour_crdt::reconcile::{Position, Replica as _};
use rumour_crdt::{ActorId, Cell, Entry, Stamp};
use rumour_transport::{Peer, PeerInfo, RequestRefused, codec};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::state::{Reign, ReignId};
use super::{ReignScoped, RoutingService};
use crate::base::lite::is_lite;
use crate::base::timeouts::STALL_TIMEOUT;
use crate::base::worker;
use crate::cluster::slot::SLOTS;
use crate::cluster::slot_set::SlotSet;
use crate::protocols::forwarding::{INLINE_BYTES_LIMIT, Payload};
use crate::protocols::peers::{PeerError, Rpc, Serve, VERSION_6, unavailable, version_6};
use crate::replica::Rollback;
use crate::replica::store::{
    Copies, Found, Store, VersionItem, WriteOrigins as _, compare_versions, version_page,
};

const VERSIONS_LIMIT: usize = 32_768;
const POSITIONS_LIMIT: usize = 8_192;
/// The size at which a reply takes no further entries.
const ENTRIES_BYTES: usize = 4 * 1024 * 1024;
const NO_PROGRESS: &str = "the reply to a rollback makes no progress";

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReignDigests(ReignId);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Digests {
    flushed: Stamp,
    has_evicted: bool,
    /// The fingerprints of the slots that have keys.
    slots: BTreeMap<u16, u64>,
}

impl Rpc for ReignDigests {
    const KIND: u8 = 203;
    const SINCE: u16 = VERSION_6;
    const MEMBERS_ONLY: bool = false;
    type Reply = Digests;
}

/// Asks for the versions in some slots. The reply also has the position of the first one that it leaves out.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReignVersions {
    reign: ReignId,
    slots: SlotSet,
    from: Position,
}

impl Rpc for ReignVersions {
    const KIND: u8 = 204;
    const SINCE: u16 = VERSION_6;
    const MEMBERS_ONLY: bool = false;
    type Reply = (Vec<VersionItem>, Option<Position>);
}

/// Asks for entries. The reply has the number of positions that it covers, and their keys and entries.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReignEntries {
    reign: ReignId,
    positions: Vec<Position>,
}

impl Rpc for ReignEntries {
    const KIND: u8 = 205;
    const SINCE: u16 = VERSION_6;
    const MEMBERS_ONLY: bool = false;
    type Reply = (usize, Payload);
}

fn digests_of(store: &Store) -> BTreeMap<u16, u64> {
    let slots = Vec::from_iter(0..SLOTS as u16);
    let cells = store.cells(&slots);
    let occupied = slots.into_iter().zip(cells).filter(|(_, cell)| *cell != Cell::default());
    occupied.map(|(slot, cell)| (slot, cell.fingerprint(0))).collect()
}

/// The positions of one page at which this node and its source differ, in order.
#[derive(Default)]
struct Differences {
    /// The source lacks this node's version.
    ours: VecDeque<Position>,
    /// This node lacks the source's version.
    theirs: Vec<Position>,
}

/// Compares a peer's reply with the same range of this store.
fn compare_page(
    store: &Store,
    request: &ReignVersions,
    theirs: &[VersionItem],
    next: Option<Position>,
) -> Differences {
    let listings: [&mut dyn Iterator<Item = _>; 2] =
        [&mut store.versions(request.slots.iter(), request.from, 0), &mut theirs.iter().copied()];
    let mut differences = Differences::default();
    for (at, versions) in compare_versions(listings, next).filter(|(_, versions)| versions[0] != versions[1])
    {
        differences.ours.extend(versions[0].map(|_| at));
        differences.theirs.extend(versions[1].map(|_| at));
    }
    differences
}

/// Encodes the entries at the first few positions. Also returns the number of those positions.
fn encode_entries(store: &Store, peer: &Peer, positions: &[Position]) -> Result<(usize, Bytes), PeerError> {
    let mut encoded: Vec<Bytes> = Vec::new();
    let mut bytes = 0;
    let mut count = 0;
    for at in positions.iter().take(POSITIONS_LIMIT) {
        if bytes >= ENTRIES_BYTES || usize::from(at.slot) >= SLOTS {
            break;
        }
        count += 1;
        let Found::Entries(mut entries) = store.entries_at(*at, usize::MAX, 0, &mut Copies::default()) else {
            continue;
        };
        version_6::unmark_for(peer, entries.iter_mut().map(|(_, entry)| entry));
        for pair in &entries {
            let one = codec::encode(pair).or_else(|_| codec::encode_large(pair))?;
            bytes += one.len();
            encoded.push(one);
        }
    }
    Ok((count, codec::encode_large(&encoded)?))
}

impl RoutingService {
    /// Takes back the routed writes that `source` lacks, and enters its reign. No peer may be admitted meanwhile.
    pub(super) async fn roll_back(
        &self,
        source: &Peer,
        reign: Reign,
        others: &dyn ReignScoped,
    ) -> Result<(), PeerError> {
        let replica = &self.peers.replica;
        self.await_quiet().await?;
        let began = Instant::now();
        let digests = ReignDigests(reign.id).transfer(source, STALL_TIMEOUT).await?;
        self.peers.advance_clock_past(reign.id.began.max(digests.flushed.time))?;

        let origins = self.circle().state.primaries_until(&reign);
        let mut rollback = Rollback::new(replica, digests.flushed, &origins);
        if !replica.is_lite() {
            self.fetch_differences(source, reign.id, &digests, &mut rollback).await?;
        }
        let keys = worker::occupy(|| rollback.finish(source.node()));
        others.forget_reign(&origins);
        self.circle().state.handle_rollback(reign);

        tracing::info!(peer = %source.node(), keys, "the primary has changed without this node: adopted the new primary's state");
        self.peers.trace_progress(format_args!("rolled back {keys} keys to those of {}", source.node()));
        if let Some(observer) = &self.peers.observer {
            let actor = ActorId::new(source.info().incarnation);
            observer.rolled_back(&replica.node, actor, began, &|stamp| origins.is_routed(stamp));
        }
        Ok(())
    }

    async fn fetch_differences(
        &self,
        source: &Peer,
        reign: ReignId,
        theirs: &Digests,
        rollback: &mut Rollback<'_>,
    ) -> Result<(), PeerError> {
        let store = &self.peers.replica.store;
        let ours = digests_of(store);
        let slots: SlotSet =
            (0..SLOTS as u16).filter(|slot| ours.get(slot) != theirs.slots.get(slot)).collect();
        if slots.is_empty() {
            return Ok(());
        }
        if theirs.has_evicted {
            rollback.expect_evictions(slots.clone());
        }

        let mut request = ReignVersions { reign, slots, from: Position { slot: 0, hash: 0 } };
        loop {
            let (versions, next) = request.transfer(source, STALL_TIMEOUT).await?;
            let differences = worker::occupy(|| compare_page(store, &request, &versions, next));
            self.fetch_page(source, reign, differences, rollback).await?;
            match next {
                None => return Ok(()),
                Some(next) if next > request.from => request.from = next,
                Some(_) => return Err(PeerError::Protocol(NO_PROGRESS)),
            }
        }
    }

    async fn fetch_page(
        &self,
        source: &Peer,
        reign: ReignId,
        Differences { mut ours, theirs }: Differences,
        rollback: &mut Rollback<'_>,
    ) -> Result<(), PeerError> {
        let mut wanted = &theirs[..];
        while !wanted.is_empty() {
            self.peers.replica.await_growth().await;
            let request =
                ReignEntries { reign, positions: wanted[..wanted.len().min(POSITIONS_LIMIT)].to_vec() };
            let (count, payload) = request.transfer(source, STALL_TIMEOUT).await?;
            if !(1..=wanted.len()).contains(&count) {
                return Err(PeerError::Protocol(NO_PROGRESS));
            }
            let last = wanted[count - 1];
            wanted = &wanted[count..];
            let bytes = self.forwarding.unpack(payload, source).await?;
            worker::occupy(|| {
                while let Some(at) = ours.pop_front_if(|at| *at <= last) {
                    rollback.stage_absence(at);
                }
                self.stage_entries(&bytes, rollback)
            })?;
            self.apply_if_full(rollback);
        }
        for at in ours {
            rollback.stage_absence(at);
            self.apply_if_full(rollback);
        }
        Ok(())
    }

    fn stage_entries(&self, bytes: &[u8], rollback: &mut Rollback<'_>) -> Result<(), PeerError> {
        for encoded in codec::decode_large::<Vec<&[u8]>>(bytes)? {
            let (key, entry): (Bytes, Entry) = codec::decode_large(encoded)?;
            if entry.is_delta() || entry.is_patch() {
                return Err(PeerError::Protocol("a rollback needs whole keys"));
            }
            self.peers.replica.clock.observe_entry(&entry).map_err(|_| PeerError::ClockAhead)?;
            rollback.stage(key, Some(entry), encoded.len());
        }
        Ok(())
    }

    fn apply_if_full(&self, rollback: &mut Rollback<'_>) {
        if rollback.is_full() {
            self.circle().state.handle_partial_rollback();
            worker::occupy(|| rollback.apply());
        }
    }

    /// Drops what this service knows of the writes of an earlier reign. The pattern names every field, so that the author
    /// of a new one must decide whether it outlasts a rollback.
    pub(crate) fn forget_reign(&self) {
        let Self {
            receipts,
            barrier,
            // The leases and the connections decide these.
            state: _,
            view: _,
            reigns: _,
            availability: _,
            first_election: _,
            links: _,
            majority_round_trip_us: _,
            is_active: _,
            is_needed: _,
            has_resigned: _,
            // These are tasks, counters and other services.
            refreshing: _,
            wake: _,
            changed: _,
            sessions: _,
            probes: _,
            heartbeats: _,
            releases: _,
            writes: _,
            counts: _,
            peers: _,
            sync: _,
            forwarding: _,
            invalidation: _,
        } = self;
        receipts.forget_all();
        barrier.forget_deliveries();
    }

    /// Reads the store for a peer that rolls back, unless this node ceases to have the state of `reign`.
    fn read_in_reign<R>(&self, reign: ReignId, read: impl FnOnce(&Store) -> R) -> Result<R, RequestRefused> {
        let result = worker::occupy(|| read(&self.peers.replica.store));
        let status = self.reign_status();
        if status.has_data && status.reign.is_some_and(|own| own.id == reign) {
            Ok(result)
        } else {
            Err(unavailable("this node does not have the data of that reign"))
        }
    }
}

impl Serve<ReignDigests> for RoutingService {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        request: ReignDigests,
    ) -> Result<Digests, RequestRefused> {
        let replica = &self.peers.replica;
        self.read_in_reign(request.0, |store| {
            replica.sweep_flushed_databases();
            let slots = if is_lite(from.incarnation) { BTreeMap::new() } else { digests_of(store) };
            Digests { flushed: store.flushed(), has_evicted: store.has_evicted_keys(), slots }
        })
    }
}

impl Serve<ReignVersions> for RoutingService {
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        request: ReignVersions,
    ) -> Result<(Vec<VersionItem>, Option<Position>), RequestRefused> {
        self.read_in_reign(request.reign, |store| {
            version_page(store.versions(request.slots.iter(), request.from, 0), VERSIONS_LIMIT)
        })
    }
}

impl Serve<ReignEntries> for RoutingService {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        request: ReignEntries,
    ) -> Result<(usize, Payload), RequestRefused> {
        let peer = self.peers.sender(from).map_err(unavailable)?;
        let encoded =
            self.read_in_reign(request.reign, |store| encode_entries(store, &peer, &request.positions))?;
        let (count, bytes) = encoded.map_err(unavailable)?;
        let mut room = INLINE_BYTES_LIMIT;
        Ok((count, self.forwarding.pack_replies(bytes, &mut room)))
    }
}
