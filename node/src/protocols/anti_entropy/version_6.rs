//! Adapts the requests of a sync session to wire version 6.

use rumour_transport::Peer;

use super::SyncRequest;
use crate::protocols::peers::{VERSION_6, version_6};

/// Rewrites a request that is about to be sent to `peer`, if that cannot read it.
pub(super) fn adapt_for(peer: &Peer, request: &mut SyncRequest) {
    match request {
        SyncRequest::Exchange { entries, .. } => {
            version_6::unmark_for(peer, entries.iter_mut().map(|(_, entry)| entry));
        }
        SyncRequest::Versions { slots, from } if peer.protocol_version() == VERSION_6 => {
            let slots = slots.iter().filter(|slot| *slot >= from.slot).collect();
            *request = SyncRequest::VersionsOfVersion6 { slots, from: *from };
        }
        _ => {}
    }
}
