//! Counts the subscriptions of the whole cluster, for `PUBSUB`.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use rumour_transport::{PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};

use super::{PubSubService, Topic};
use crate::base::timeouts::QUICK_REPLY_TIMEOUT;
use crate::protocols::peers::{Rpc, Serve, VERSION_6};

/// Asks for names that have subscribers. The reply has each with its number of subscribers.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Census {
    Matching(Topic, Bytes),
    Named(Topic, Vec<Bytes>),
}

impl Rpc for Census {
    const KIND: u8 = 44;
    const SINCE: u16 = VERSION_6;
    type Reply = BTreeMap<Bytes, u64>;
}

impl Serve<Census> for PubSubService {
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        census: Census,
    ) -> Result<BTreeMap<Bytes, u64>, RequestRefused> {
        Ok(self.count_here(&census))
    }
}

impl PubSubService {
    pub(crate) fn count_here(&self, census: &Census) -> BTreeMap<Bytes, u64> {
        match census {
            Census::Matching(topic, pattern) => self.subscribers.list(*topic, pattern).into_iter().collect(),
            Census::Named(topic, names) => {
                names.iter().map(|name| (name.clone(), self.subscribers.count(*topic, name) as u64)).collect()
            }
        }
    }

    /// Counts at this node and at the members that answer in time.
    pub(crate) async fn count_everywhere(&self, census: &Census) -> BTreeMap<Bytes, u64> {
        let peers = self.peers.met();
        let replies = join_all(
            peers.iter().map(|peer| self.peers.unless_silent(peer, census.send(peer, QUICK_REPLY_TIMEOUT))),
        )
        .await;
        let mut counts = self.count_here(census);
        for (name, count) in replies.into_iter().flatten().filter_map(Result::ok).flatten() {
            let sum = counts.entry(name).or_default();
            *sum = sum.saturating_add(count);
        }
        counts
    }
}
