//! Sends this node's messages to all peers in one order, and delivers the messages of peers.
//!
//! Each peer has one batch in flight. The numbers of the messages let it skip repeated ones and notice gaps.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::Duration;

use rumour_transport::{Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::log::{MessageBatch, Published};
use super::senders::ReceiveProgress;
use super::{Audience, PubSubService, PublishedMessage};
use crate::base::timeouts::STALL_TIMEOUT;
use crate::protocols::peers::{Rpc, Serve, VERSION_6};

/// The size above which a batch yields to small requests, and times out only if it makes no progress.
const BULK_BYTES: usize = 64 * 1024;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The interval at which idle tasks look for closed connections.
const TICK: Duration = Duration::from_secs(1);
/// The interval at which the expiries that are left to other nodes are checked.
const REVIEW_INTERVAL: Duration = Duration::from_millis(250);
/// The size of the incomplete messages above which even notifications make their writers wait.
const OPEN_BYTES_LIMIT: usize = 4 * 1024 * 1024;

/// Consecutive messages of one node. The reply has the number of receivers of each.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Broadcast {
    first: u64,
    /// How long ago the message before the first was published, at least.
    previous_age_ms: u64,
    messages: Vec<PublishedMessage>,
}

impl Rpc for Broadcast {
    const KIND: u8 = 43;
    const SINCE: u16 = VERSION_6;
    type Reply = Vec<u32>;
}

/// How far the sender has received the messages of nodes that are no longer connected to it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Received(Vec<ReceiveProgress>);

impl Rpc for Received {
    const KIND: u8 = 46;
    const SINCE: u16 = VERSION_6;
    type Reply = ();
}

/// A receipt for a submitted message.
#[derive(Debug)]
pub(crate) enum PublishReceipt {
    /// The node has no peers, and this many subscribers have the message.
    Delivered(usize),
    Queued {
        number: u64,
        published: Arc<Published>,
    },
}

impl PubSubService {
    /// Publishes a message after all earlier ones of this node, once the peers have this node's writes so far.
    pub(crate) fn submit(self: &Arc<Self>, message: PublishedMessage) -> PublishReceipt {
        let message = Arc::new(message);
        let mut log = self.log.lock();
        if !self.peers.replica.fanout.has_peers() && log.is_idle() {
            log.skip(Instant::now());
            // The lock keeps all subscribers to one order.
            return PublishReceipt::Delivered(self.deliver(&message));
        }
        let receipt = PublishReceipt::Queued { number: log.end(), published: log.append(message) };
        drop(log);
        self.start();
        self.peers.replica.signals.arrived.notify_one();
        receipt
    }

    /// Waits until the peers that do not lag have a message, and returns the number of its receivers.
    pub(crate) async fn settle(&self, receipt: &PublishReceipt) -> usize {
        match receipt {
            PublishReceipt::Delivered(receivers) => *receivers,
            PublishReceipt::Queued { number, published } => {
                self.await_complete(number + 1).await;
                published.receivers.load(Relaxed)
            }
        }
    }

    /// Like [`settle`](Self::settle), for all messages that this node has submitted so far.
    pub(crate) async fn settle_all(&self) {
        if let Some(end) = self.end_of_incomplete() {
            self.await_complete(end).await;
        }
    }

    /// Returns the number after the latest message, unless all messages are complete.
    fn end_of_incomplete(&self) -> Option<u64> {
        let log = self.log.lock();
        (!log.is_idle()).then(|| log.end())
    }

    async fn await_complete(&self, end: u64) {
        let mut complete = self.complete.subscribe();
        self.peers.stop.run_until_cancelled(complete.wait_for(|next| *next >= end)).await;
    }

    /// Disconnects the subscribers of all nodes, because a failed primary may not have sent a message.
    pub(crate) async fn announce_loss(self: &Arc<Self>) {
        let receipt = self.submit(PublishedMessage {
            audience: Audience::Loss,
            channel: Default::default(),
            payload: Default::default(),
        });
        self.settle(&receipt).await;
    }

    /// Returns whether callers that need no count must also [settle](Self::settle), to keep the queue bounded.
    pub(crate) fn is_congested(&self) -> bool {
        self.log.lock().open_bytes() > OPEN_BYTES_LIMIT
    }

    /// Starts the task that broadcasts, unless it runs.
    pub(super) fn start(self: &Arc<Self>) {
        if !self.is_started.load(SeqCst) && !self.is_started.swap(true, SeqCst) {
            self.peers.spawn(self.clone().run());
        }
    }

    async fn run(self: Arc<Self>) {
        let replica = &self.peers.replica;
        let mut next_review = Instant::now();
        let mut relayed_since = None;
        loop {
            self.submit_signals();
            if Instant::now() >= next_review {
                self.review_kept(Instant::now());
                self.check_relay(&mut relayed_since);
                next_review = Instant::now() + REVIEW_INTERVAL;
            }
            let end = self.end_of_incomplete();
            let pause = if self.kept.lock().is_empty() { TICK } else { REVIEW_INTERVAL };
            match end {
                Some(end) => self.broadcast_until(end).await,
                None => drop(timeout(pause, replica.signals.arrived.notified()).await),
            }
        }
    }

    async fn broadcast_until(self: &Arc<Self>, end: u64) {
        // A subscriber must be able to read what was written before a message, at any node.
        self.peers.replica.await_logged().await;
        self.routing.barrier().await;
        let mut peers = self.peers.met();
        peers.iter().for_each(|peer| self.link_to(peer));
        let released = self.log.lock().release(end);
        let mut progress = self.progress.subscribe();
        self.progress.send_replace(());
        for published in released {
            published.receivers.fetch_add(self.deliver(&published.message), Relaxed);
        }

        peers.retain(|peer| !self.routing.is_lagging(peer));
        let limit = peers.iter().map(|peer| self.routing.lag_limit(peer)).max().unwrap_or_default();
        let deadline = Instant::now() + limit;
        let is_awaited = |peer: &Peer| self.log.lock().awaits(peer.node());
        while peers.iter().any(is_awaited) && timeout_at(deadline, progress.changed()).await.is_ok() {}
        // A distant peer would delay the next message too. A near one has only received a burst.
        for peer in peers.iter().filter(|peer| is_awaited(peer) && 2 * peer.rtt() > limit) {
            self.routing.note_lag(peer);
        }
        let next = self.log.lock().complete(Instant::now());
        self.complete.send_replace(next);
    }

    /// Starts sending to a peer, unless its connection is served already.
    pub(super) fn link_to(self: &Arc<Self>, peer: &Peer) {
        if peer.is_open() && self.log.lock().connect(peer.node(), peer.since()) {
            self.peers.spawn(self.clone().send_loop(peer.clone()));
        }
    }

    async fn send_loop(self: Arc<Self>, peer: Peer) {
        let mut progress = self.progress.subscribe();
        // The writes that precede the messages before this number have been awaited.
        let mut awaited_end = 0;
        while peer.is_open() {
            progress.mark_unchanged();
            let batch = self.log.lock().next_batch(peer.node(), peer.since());
            let Some(batch) = batch else {
                let _ = timeout(TICK, progress.changed()).await;
                continue;
            };
            let end = batch.first + batch.messages.len() as u64;
            if !batch.messages.is_empty() && end > awaited_end && self.routing.is_lagging(&peer) {
                // The barrier has skipped this peer, whose subscribers must be able to read the earlier writes too.
                awaited_end = self.log.lock().end();
                Box::pin(self.routing.await_lagging(&peer)).await;
            }
            self.send(&peer, batch).await;
        }
        self.log.lock().disconnect(peer.node(), peer.since());
        self.progress.send_replace(());
    }

    async fn send(&self, peer: &Peer, MessageBatch { first, previous_at, messages }: MessageBatch) {
        let request = Broadcast {
            first,
            previous_age_ms: previous_at.map_or(0, |at| at.elapsed().as_millis() as u64),
            messages: messages.iter().map(|published| PublishedMessage::clone(&published.message)).collect(),
        };
        let sent = if messages.iter().map(|it| it.message.bytes()).sum::<usize>() > BULK_BYTES {
            request.transfer(peer, STALL_TIMEOUT).await
        } else {
            request.send(peer, STALL_TIMEOUT).await
        };
        match sent {
            Ok(counts) => {
                for (published, count) in messages.iter().zip(counts) {
                    published.receivers.fetch_add(count as usize, Relaxed);
                }
                self.log.lock().acknowledge(peer.node(), peer.since(), first + messages.len() as u64);
                self.progress.send_replace(());
            }
            Err(_) if !peer.is_open() => {}
            Err(error) => {
                tracing::debug!(peer = %peer.node(), %error, "a member did not accept published messages");
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Tells `peers` how far this node has received the messages of the incarnations that `is_reported` selects.
    pub(super) fn report_progress(&self, peers: Vec<Peer>, is_reported: impl Fn(u64) -> bool) {
        let mut progress = Vec::from_iter(self.senders.lock().progress(Instant::now()));
        progress.retain(|progress| is_reported(progress.incarnation));
        if progress.is_empty() {
            return;
        }
        for peer in peers {
            let request = Received(progress.clone());
            // A peer that misses the report gets another one when it reconnects.
            self.peers.spawn(async move { drop(request.send(&peer, STALL_TIMEOUT).await) });
        }
    }

    /// Handles the progress of another receiver.
    pub(super) fn compare_progress(&self, theirs: Vec<ReceiveProgress>) {
        for progress in theirs.into_iter().filter(|it| it.incarnation != self.peers.me.incarnation) {
            self.senders.lock().compare(progress, Instant::now());
            self.give_up_on(progress.incarnation);
        }
    }

    /// Disconnects the subscribers that lack messages of a sender, unless it is connected and can deliver them.
    pub(super) fn give_up_on(&self, incarnation: u64) {
        if self.peers.by_incarnation(incarnation).is_none_or(|peer| !peer.is_open())
            && let Some(missed_at) = self.senders.lock().give_up(incarnation)
        {
            self.subscribers.disconnect_older(missed_at);
        }
    }

    /// Passes a message to its audience at this node, and returns the number of subscribers among it.
    fn deliver(&self, message: &Arc<PublishedMessage>) -> usize {
        match message.audience {
            Audience::Nobody => 0,
            Audience::Expiry(id) if !self.delivered.lock().insert(id, Instant::now()) => 0,
            Audience::Channel | Audience::ShardChannel | Audience::Expiry(_) => {
                self.subscribers.deliver(message)
            }
            Audience::Loss => {
                self.subscribers.disconnect_older(Instant::now());
                0
            }
        }
    }
}

impl Serve<Broadcast> for PubSubService {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        Broadcast { first, previous_age_ms, messages }: Broadcast,
    ) -> Result<Vec<u32>, RequestRefused> {
        // The lock keeps the batches of one sender in order.
        let mut senders = self.senders.lock();
        let next =
            senders.receive(from.incarnation, first.saturating_add(messages.len() as u64), Instant::now());
        if first > next
            && let Some(missed_at) = Instant::now().checked_sub(Duration::from_millis(previous_age_ms))
        {
            self.subscribers.disconnect_older(missed_at);
        }
        let repeated = next.saturating_sub(first);
        let count = |(at, message)| if at < repeated { 0 } else { self.deliver(&Arc::new(message)) as u32 };
        Ok((0..).zip(messages).map(count).collect())
    }
}

impl Serve<Received> for PubSubService {
    async fn serve(self: &Arc<Self>, _: &PeerInfo, Received(theirs): Received) -> Result<(), RequestRefused> {
        self.compare_progress(theirs);
        Ok(())
    }
}
