//! Scans with nodes of wire version 4, which list only the values that they hold in memory as owners.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::{Hlc, Stamp, ValueType};
use rumour_transport::{Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};

use super::listing::{Listing, ServedSlots};
use crate::cluster::slot::SLOTS;
use crate::cluster::slot_set::SlotSet;
use crate::peers::{PeerError, Rpc, Serve, VERSION_4, malformed};
use crate::services::reads::ReadService;
use crate::store::{CURSORS_END, KeySelection, ListedKey, Tombstones, cursor_at, slot_at, slots_of};

/// Maximum number of slots in a request.
const SLOTS_LIMIT: usize = 1024;

/// A request to scan the given slots for keys that have a value.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct KeysRequest {
    database: u8,
    /// The position at which the scan resumes.
    cursor: u64,
    slots: Vec<u16>,
    /// The approximate number of keys to return.
    count: u32,
}

impl Rpc for KeysRequest {
    const KIND: u8 = 50;
    const SINCE: u16 = VERSION_4;
    const NEEDS_DATA: bool = true;
    type Reply = KeysReply;
}

/// The response to a [`KeysRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct KeysReply {
    /// The keys in scan order, each with its cursor and its type.
    keys: Vec<(u64, Bytes, ValueType)>,
    /// The cursor at which to continue the scan, or `CURSORS_END` after the last requested slot.
    next: u64,
    /// Requested slots that the replier does not hold completely. The reply does not cover them.
    unserved: Vec<u16>,
}

impl ReadService {
    pub(super) async fn list_at_version_4(
        &self,
        peer: &Peer,
        selection: &KeySelection,
        timeout: Duration,
    ) -> Result<Listing, PeerError> {
        let mut slots = slots_of(&selection.cursors);
        slots.end = slots.end.min(slots.start + SLOTS_LIMIT);
        let request = KeysRequest {
            database: selection.database,
            cursor: selection.cursors.start,
            slots: slots.clone().map(|slot| slot as u16).collect(),
            count: selection.count as u32,
        };
        let reply = request.send(peer, timeout).await?;

        let served =
            SlotSet::from_iter(request.slots.into_iter().filter(|slot| !reply.unserved.contains(slot)));
        let examined = reply.keys.len();
        let matching = reply.keys.into_iter().filter(|(_, key, _)| selection.matches(key));
        let keys = matching.map(|(at, key, value_type)| {
            // The real stamp is unknown. The value must not lose to a tombstone, which may be older.
            let newest = Stamp { time: Hlc::MAX, ..Stamp::ZERO };
            (at, ListedKey { key, newest, value_type: Some(value_type) })
        });
        let next = reply.next.min(cursor_at(slots.end));
        Ok(Listing { keys: keys.collect(), next, examined, served: ServedSlots::new(&served, slots) })
    }
}

impl Serve<KeysRequest> for ReadService {
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        request: KeysRequest,
    ) -> Result<KeysReply, RequestRefused> {
        let KeysRequest { database, cursor, slots, count } = request;
        let (Some(&first), Some(&last)) = (slots.iter().min(), slots.iter().max()) else {
            return Err(malformed("the request names no slot"));
        };
        if slots.len() > SLOTS_LIMIT || usize::from(last) >= SLOTS {
            return Err(malformed("the request names too many slots, or slots that do not exist"));
        }
        let (served, unserved): (Vec<u16>, Vec<u16>) =
            slots.iter().partition(|slot| self.replica.store.serves_slot(usize::from(**slot)));
        let served = SlotSet::from_iter(served);

        let end = cursor_at(usize::from(last) + 1);
        let cursors = cursor.clamp(cursor_at(first.into()), end)..end;
        let selection = KeySelection { database, cursors, pattern: None, count: count as usize };
        let listing = self.list_local(&selection, Tombstones::Skipped).await;
        let requested = listing.keys.into_iter().filter(|(at, _)| served.contains(slot_at(*at) as u16));
        let keys = requested.filter_map(|(at, listed)| Some((at, listed.key, listed.value_type?))).collect();
        Ok(KeysReply { keys, next: if listing.next < end { listing.next } else { CURSORS_END }, unserved })
    }
}
