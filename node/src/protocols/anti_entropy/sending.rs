//! Sends the messages of a session. None may overtake a unit of the log, because it has single keys.

use std::sync::Arc;
use std::time::Duration;

use rumour_transport::{NodeId, Peer};
use tokio::time::{Instant, timeout};

use super::messages::SyncReply;
use super::{SyncRequest, version_6};
use crate::base::timeouts::SYNC_STALL_TIMEOUT;
use crate::protocols::peers::{PeerError, Rpc};
use crate::replica::Replica;

/// The interval at which a message that waits for the log checks whether that is still of use.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The reply to the request with this number, and the size of both together.
pub(super) struct Answered {
    pub(super) number: u32,
    pub(super) reply: SyncReply,
    pub(super) bytes: usize,
}

/// Returns whether a request or its reply grows with the differences.
pub(super) fn is_bulk(request: &SyncRequest) -> bool {
    !matches!(request, SyncRequest::Root { .. } | SyncRequest::Done { .. })
}

pub(super) async fn ask(
    replica: &Replica,
    link: &Peer,
    number: u32,
    mut request: SyncRequest,
) -> Result<Answered, PeerError> {
    // On a slow link, the entries in either direction would otherwise be refused as too old.
    let has_entries = matches!(request, SyncRequest::Exchange { .. });
    let _transfer = has_entries.then(|| replica.progress().begin_transfer(Instant::now()));
    if request.shows_state() {
        await_units(replica, link.node(), Some(link)).await?;
    }
    version_6::adapt_for(link, &mut request);
    let (reply, bytes) = if is_bulk(&request) {
        request.transfer_counted(link, SYNC_STALL_TIMEOUT).await?
    } else {
        request.send_counted(link, SYNC_STALL_TIMEOUT).await?
    };
    Ok(Answered { number, reply, bytes })
}

/// Waits until `peer` has the units of which a message that is already built may show a part. Later writes do not
/// prolong the wait, so busy keys are repaired too.
pub(super) async fn await_units(
    replica: &Replica,
    peer: &NodeId,
    link: Option<&Peer>,
) -> Result<(), PeerError> {
    let Some(tracker) = replica.track_units(peer).await else { return Ok(()) };
    let deadline = Instant::now() + replica.clock.timeouts.message_age_limit;
    // The log also drops the tracker if the peer refuses a frame or restarts. Only sync can then deliver those writes.
    while Arc::weak_count(&tracker) > 0 && timeout(RECHECK_INTERVAL, tracker.news()).await.is_err() {
        if !link.is_some_and(Peer::is_open) {
            return Err(PeerError::Disconnected);
        }
        if Instant::now() >= deadline {
            return Err(PeerError::Timeout);
        }
    }
    Ok(())
}
