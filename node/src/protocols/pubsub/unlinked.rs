//! Finds the messages that a running node has published while it has no connection to this one.
//!
//! Messages are not relayed. Such a sender cannot reveal the gap itself, and its other receivers report their progress
//! only when it disconnects. This node therefore asks them, for as long as the link is broken.

use std::sync::Arc;
use std::time::Duration;

use rumour_transport::{PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::PubSubService;
use super::senders::ReceiveProgress;
use crate::base::timeouts::SILENCE_LIMIT;
use crate::cluster::gossip::MemberState;
use crate::protocols::peers::{Rpc, Serve, VERSION_6};

const QUERY_INTERVAL: Duration = Duration::from_secs(1);

/// Asks how far the receiver has received the messages of these incarnations.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReceivedQuery(Vec<u64>);

impl Rpc for ReceivedQuery {
    const KIND: u8 = 49;
    const SINCE: u16 = VERSION_6;
    type Reply = Vec<ReceiveProgress>;
}

impl Serve<ReceivedQuery> for PubSubService {
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        ReceivedQuery(senders): ReceivedQuery,
    ) -> Result<Vec<ReceiveProgress>, RequestRefused> {
        let mut progress = Vec::from_iter(self.senders.lock().progress(Instant::now()));
        progress.retain(|progress| senders.contains(&progress.incarnation));
        Ok(progress)
    }
}

impl PubSubService {
    /// Disconnects the subscribers that have missed a message because of a broken link. Sends nothing while all links
    /// work, or while this node has no subscriber.
    pub(crate) async fn watch_unlinked_senders(self: Arc<Self>) {
        for turn in 0..=usize::MAX {
            sleep(QUERY_INTERVAL).await;
            if !self.subscribers.is_empty() {
                self.ask_about_unlinked_senders(turn);
            }
        }
    }

    /// Asks one owner. They take turns, because a sender may reach only some of them.
    fn ask_about_unlinked_senders(self: &Arc<Self>, turn: usize) {
        let mut unlinked = Vec::from_iter(self.peers.view.lock().peers());
        unlinked
            .retain(|peer| peer.state == MemberState::Suspect && self.peers.by_name(&peer.node).is_none());
        if unlinked.is_empty() {
            return;
        }
        let mut witnesses = self.peers.met_owners();
        let Some(index) = turn.checked_rem(witnesses.len()) else { return };
        let witness = witnesses.swap_remove(index);
        let query = ReceivedQuery(unlinked.iter().map(|peer| peer.incarnation).collect());
        let service = self.clone();
        self.peers.spawn(async move {
            if let Ok(progress) = query.send(&witness, SILENCE_LIMIT).await {
                service.compare_progress(progress);
            }
        });
    }
}
