//! Polls peers for changes to keys that they own and this node does not, as long as this node's clients cache
//! copies.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rumour_transport::{Peer, PeerInfo, RequestRefused};
use tokio::time::{Instant, timeout};

use super::reads::ReadService;
use crate::base::lock_order::Mutex;
use crate::protocols::peers::{PeerError, Peers, Rpc, Serve, VERSION_6};
use crate::replica::Replica;
use crate::replica::tracking::near_copies::SILENCE_LIMIT;
use crate::replica::tracking::subscriptions::{Poll, widened};
use crate::replica::tracking::{Notices, Reason};

/// Time after which a poll is answered even if nothing has changed.
const HEARTBEAT: Duration = Duration::from_secs(1);
const _: () = assert!(2 * HEARTBEAT.as_millis() < SILENCE_LIMIT.as_millis(), "idle peers are not silent");
/// Maximum total size of the keys in one reply. Above it, the reply reports that everything has changed.
const REPLY_BYTES_LIMIT: usize = 1024 * 1024;

/// The incarnations that this node polls, and the number of its latest poll.
#[derive(Debug, Default)]
struct Polling {
    peers: BTreeSet<u64>,
    number: u64,
}

impl Rpc for Poll {
    const KIND: u8 = 37;
    const SINCE: u16 = VERSION_6;
    type Reply = Notices;
}

/// Polls the owners of keys that this node's clients track, and answers the polls of peers.
pub(crate) struct TrackingService {
    peers: Arc<Peers>,
    replica: Arc<Replica>,
    reads: Arc<ReadService>,
    polling: Mutex<Polling>,
}

impl TrackingService {
    pub(super) fn new(peers: &Arc<Peers>, reads: Arc<ReadService>) -> Self {
        Self { peers: peers.clone(), replica: peers.replica.clone(), reads, polling: Mutex::default() }
    }

    /// Starts polling the peers that should be polled, and drops the subscriptions of peers that have stopped
    /// polling.
    pub(crate) fn maintain_subscriptions(self: &Arc<Self>) {
        self.replica.subscriptions.lock().drop_idle(Instant::now());
        if self.wanted_notices().is_none() {
            return;
        }
        let peers = self.peers.connected_owners();
        if let Some(near) = &self.replica.near {
            let mut copies = near.copies();
            copies.connected(peers.iter().map(|peer| peer.info().incarnation));
            copies.trim(Instant::now());
        }
        for peer in peers {
            if self.peers.is_met(peer.node()) && self.polling.lock().peers.insert(peer.info().incarnation) {
                let service = self.clone();
                self.peers.spawn(async move {
                    if let Err(error) = service.poll_changes(&peer).await {
                        tracing::debug!(peer = %peer.node(), %error, "cannot poll a peer for changed keys");
                        service.handle_missed_notices();
                    }
                    service.record_poll_reply(&peer, None);
                    service.polling.lock().peers.remove(&peer.info().incarnation);
                });
            }
        }
    }

    fn wanted_notices(&self) -> Option<BTreeSet<Bytes>> {
        if self.replica.store.slots.serves_all() { None } else { self.replica.tracked.wanted() }
    }

    async fn poll_changes(&self, peer: &Peer) -> Result<(), PeerError> {
        let mut before: Option<Poll> = None;
        while let Some(prefixes) = self.wanted_notices() {
            let number = {
                let mut polling = self.polling.lock();
                polling.number += 1;
                polling.number
            };
            let follows = before.as_ref().map(|before| before.number);
            let poll = Poll { number, follows, prefixes: widened(&prefixes) };
            let asked = Instant::now();
            self.receive_changes(poll.send(peer, SILENCE_LIMIT).await?);
            self.record_poll_reply(peer, Some(asked));
            if let Some(before) = before.filter(|before| before.prefixes != poll.prefixes) {
                self.replica.tracked.invalidate_uncovered(&before.prefixes);
            }
            before = Some(poll);
        }
        Ok(())
    }

    fn record_poll_reply(&self, peer: &Peer, asked: Option<Instant>) {
        self.replica.near.iter().for_each(|near| near.copies().record_report(peer.info().incarnation, asked));
    }

    /// Treats all tracked keys as changed, because a peer can no longer report changes to the keys that were
    /// read from it.
    pub(crate) fn handle_missed_notices(&self) {
        if self.wanted_notices().is_some() {
            self.receive_changes(Notices::Everything(Reason::default()));
        }
    }

    /// Drops the copies and pending fetches of changed keys that other nodes own.
    pub(crate) fn receive_changes(&self, mut changed: Notices) {
        if let Notices::Keys(keys) = &mut changed {
            // Changes of this node's own keys are reported when they arrive by replication.
            keys.retain(|(key, _)| !self.replica.store.slots.serves(key));
        }
        self.reads.mark_fetches_stale(&changed);
        self.replica.tracked.handle_notices(&changed);
    }

    /// Drops the near copies and pending fetches of foreign keys, but notifies no client.
    pub(crate) fn drop_near_copies(&self, keys: Vec<(Bytes, Reason)>) {
        for (key, _) in &keys {
            self.replica.tracked.outdate_fetches(key);
        }
        let changed = Notices::Keys(keys);
        self.reads.mark_fetches_stale(&changed);
        if let Some(near) = &self.replica.near {
            near.copies().drop_changed(changed.into());
        }
    }
}

/// Answers a poll once something has changed.
impl Serve<Poll> for TrackingService {
    async fn serve(self: &Arc<Self>, from: &PeerInfo, poll: Poll) -> Result<Notices, RequestRefused> {
        let inbox = self.replica.subscriptions.lock().poll(
            &self.replica.tracked,
            from.incarnation,
            &poll,
            Instant::now(),
        );
        // If the time runs out, the reply says that nothing has changed.
        let _ = timeout(HEARTBEAT, inbox.news()).await;
        let is_long = |keys: &[(Bytes, Reason)]| {
            keys.iter().map(|(key, _)| key.len()).sum::<usize>() > REPLY_BYTES_LIMIT
        };
        Ok(match inbox.take_notices() {
            Some(Notices::Keys(keys)) if is_long(&keys) => Notices::Everything(Reason::default()),
            changed => changed.unwrap_or(Notices::Keys(Vec::new())),
        })
    }
}
