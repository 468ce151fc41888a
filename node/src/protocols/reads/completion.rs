//! Merges the other owners' copies into keys that this node holds, before a purge would drop them.

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use rumour_crdt::Stamp;
use rumour_transport::Peer;
use tokio::time::timeout;

use super::{ReadKey, ReadKeys, ReadService, Wanted};
use crate::base::timeouts::REPLY_TIMEOUT;
use crate::protocols::peers::{PeerError, Rpc, actor_of};
use crate::replica::store::{Delivery, EntrySender};

impl ReadService {
    /// Asks all connected holders at once, until `is_done` or they have answered or timed out.
    pub(crate) async fn merge_copies(&self, keys: &[Bytes], is_done: impl Fn() -> bool) {
        let holders = self.connected_holders(&ReadKey::locate_all(&self.replica.store, keys));
        let mut asking =
            FuturesUnordered::from_iter(holders.iter().map(|(peer, keys)| self.merge_from(peer, keys)));
        // A copy that does not arrive only leaves its key as it is.
        while timeout(REPLY_TIMEOUT, asking.next()).await.is_ok_and(|ended| ended.is_some()) && !is_done() {}
    }

    async fn merge_from(&self, peer: &Peer, keys: &ReadKeys) -> Result<(), PeerError> {
        let replica = &self.replica;
        let keys = Vec::from_iter(keys.iter());
        let mut rest = &keys[..];
        while !rest.is_empty() {
            let request = self.next_request(rest, Wanted::Latest, false).read;
            let reply = request.send(peer, REPLY_TIMEOUT).await?;
            self.check_age(reply.clock)?;
            replica.follow(reply.clock, Stamp::ZERO);
            // Like sync, and unlike an answer, this names the sender. A copy of a later epoch needs that as evidence.
            let delivery = Delivery::BySync(EntrySender { actor: actor_of(peer), read: reply.clock });
            for (key, entry) in reply.entries {
                replica.apply(&key, entry, delivery);
            }
            rest = rest.get(reply.held.len().max(1)..).unwrap_or_default();
        }
        Ok(())
    }
}
