//! The short form of a writer's report, which has only its confirmations.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rumour_crdt::{ActorId, Hlc, Stamp};
use rumour_transport::{Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::ProgressService;
use crate::base::timeouts::{BRIEF_WAIT, REPLY_TIMEOUT};
use crate::protocols::peers::{Rpc, Serve, VERSION_6, actor_of, unavailable};
use crate::replica::progress::Confirmed;

/// How long a stopping node waits for each of its last acknowledgements and the replies to its last report.
const LAST_REPORT_TIMEOUT: Duration = BRIEF_WAIT.saturating_mul(6);
const RECHECK_INTERVAL: Duration = Duration::from_millis(25);

/// Asks a writer how far the other owners have its writes. Carries the sender's clock.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Confirm(Hlc);

impl Rpc for Confirm {
    const KIND: u8 = 27;
    const SINCE: u16 = VERSION_6;
    type Reply = Confirmation;
}

/// A report of how far the other owners have acknowledged the sender's writes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Confirmation {
    pub(crate) clock: Hlc,
    pub(crate) confirmed: Confirmed,
}

/// The report of a node that stops and will write nothing more. Without it, only a repair would confirm that the
/// other owners have its last writes, and that repair would purge them.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LastConfirmation(Confirmation);

impl Rpc for LastConfirmation {
    const KIND: u8 = 120;
    const SINCE: u16 = VERSION_6;
    type Reply = ();
}

impl ProgressService {
    pub(super) async fn ask_for_confirmations(self: Arc<Self>, writer: Peer) {
        let request = Confirm(self.replica.clock.send_time());
        if let Ok(Confirmation { clock, confirmed }) = request.send(&writer, REPLY_TIMEOUT).await
            && let Ok(clock) = self.peers.advance_clock_past(clock)
        {
            self.replica.progress().handle_report(actor_of(&writer), &confirmed, clock);
        }
    }

    /// Sends this node's last report. It sends none if a background task still writes.
    pub(crate) async fn send_last_confirmation(&self) {
        let store = &self.replica.store;
        if !store.has_evicted_keys() {
            return;
        }
        let minted = self.replica.clock.minted();
        let end = self.replica.clock.send_time();
        let deadline = Instant::now() + LAST_REPORT_TIMEOUT;
        let peers = loop {
            // Confirmations stay a moment behind the clock.
            sleep(RECHECK_INTERVAL).await;
            let peers = self.peers.track_owners();
            let is_confirmed =
                peers.iter().all(|peer| store.progress().acknowledged_until(actor_of(peer)) >= end);
            if is_confirmed || Instant::now() >= deadline {
                break peers;
            }
        };
        if self.replica.clock.minted() != minted {
            return;
        }
        let confirmed = store.progress().own_report().ended_at(end);
        let report = LastConfirmation(Confirmation { clock: self.replica.clock.send_time(), confirmed });
        let mut sent = Vec::new();
        for peer in &peers {
            sent.push(self.peers.unless_silent(peer, report.send(peer, LAST_REPORT_TIMEOUT)));
        }
        // A peer that misses the report receives it from another one, or falls back on a repair.
        join_all(sent).await;
    }
}

impl Serve<Confirm> for ProgressService {
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        Confirm(clock): Confirm,
    ) -> Result<Confirmation, RequestRefused> {
        self.replica.follow(clock, Stamp::ZERO);
        self.replica.store.note_evictions();
        let confirmed = self.replica.progress().own_report();
        Ok(Confirmation { clock: self.replica.clock.send_time(), confirmed })
    }
}

impl Serve<LastConfirmation> for ProgressService {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        LastConfirmation(Confirmation { clock, confirmed }): LastConfirmation,
    ) -> Result<(), RequestRefused> {
        let clock = self.peers.advance_clock_past(clock).map_err(unavailable)?;
        self.replica.progress().handle_report(ActorId::new(from.incarnation), &confirmed, clock);
        Ok(())
    }
}
