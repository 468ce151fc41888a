//! Sends frames that may take longer than the message age limit.
//!
//! The sender delays the removal of tombstones until such a frame is acknowledged, and so may give it a new clock when
//! the receiver is ready to merge it. It sends nothing behind the frame, which would age meanwhile.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rumour_transport::{Peer, codec};
use tokio::time::{Instant, sleep};

use super::SendLoop;
use crate::protocols::replication::arrivals::RESUME_WITHIN;
use crate::protocols::replication::fragmentation::{Cut, Item, LARGE_BYTES, Outgoing, process};
use crate::protocols::replication::log_frame::Flags;
use crate::protocols::replication::messages::{ChannelError, kind};
use crate::replica::outbox::{LargeBatch, PeerQueue};

impl SendLoop<'_> {
    /// Completes the batch that an earlier link has left in flight, or else makes its records unsent.
    pub(super) async fn resume(&mut self) -> Result<(), ChannelError> {
        let outbox = &self.answers.queue.outbox;
        let store = &self.answers.replica.store;
        let batch = outbox.lock().resumable(self.answers.link);
        // A key may have been deleted, and its tombstone removed, while this node was disconnected.
        self.large = batch.filter(|batch| batch.keys.iter().all(|key| store.version(key).is_some()));
        if let Some(batch) = self.large.clone() {
            let received: usize = codec::decode(&self.ask(kind::RESUME, codec::encode(&batch.id)?).await?)?;
            if received > 0 {
                self.answers.pace.sent(Instant::now(), 0);
                self.deliver(Cut::resumed(batch.pieces.clone(), received)).await?;
                return self.await_merge().await;
            }
        }
        self.large = None;
        outbox.lock().abandon_frame(self.answers.link);
        Ok(())
    }

    /// Offers the frame's large collection. Returns whether it was omitted, because the peer needs only the differences.
    pub(super) async fn offer(&mut self, batch: &mut Outgoing) -> Result<bool, ChannelError> {
        let Some(at) = batch.items.iter().position(|item| item.bytes() > LARGE_BYTES) else {
            return Ok(false);
        };
        let key = match &batch.items[at] {
            Item::Entry(key, entry) if entry.contents().is_some() && !entry.is_delta() => key.clone(),
            _ => return Ok(false),
        };
        let is_delivered: bool = codec::decode(&self.ask(kind::OFFER, key.clone()).await?)?;
        // Sync neither keeps units together nor delivers foreign keys.
        let is_omitted = is_delivered
            && !batch.header.flags.has(Flags::UNITS)
            && !self.answers.replica.store.slots.is_foreign(&key)
            && self.answers.queue.outbox.lock().omit_copy(self.answers.link);
        if is_omitted {
            // The frame keeps its size and so stays a batch. A log frame's header would claim that nothing is missing.
            process(batch.bytes, || drop(batch.items.remove(at)));
        }
        Ok(is_omitted)
    }

    /// Makes both sides keep the next batch if the link breaks.
    pub(super) async fn make_resumable(&mut self, batch: LargeBatch) -> Result<(), ChannelError> {
        let id = codec::encode(&batch.id)?;
        let batch = self.large.insert(Arc::new(batch));
        self.answers.queue.outbox.lock().mark_resumable(self.answers.link, batch);
        self.send(kind::RESUMABLE, id).await
    }

    /// Waits until all frames are acknowledged. The caller must delay the removal of tombstones for the last one.
    pub(super) async fn await_merge(&mut self) -> Result<(), ChannelError> {
        while self.answers.pace.oldest().is_some() {
            if self.answers.reply.take_if(|reply| reply.kind == kind::RENEW).is_some() {
                let clock = self.answers.replica.clock.send_time();
                self.send(kind::RENEW, codec::encode(&clock)?).await?;
            } else {
                self.answers.take().await?;
            }
        }
        self.large = None;
        Ok(())
    }

    /// Sends a frame, and returns the body of the reply of the same kind.
    async fn ask(&mut self, kind: u8, body: Bytes) -> Result<Bytes, ChannelError> {
        self.answers.ack_timeout.sent(Instant::now());
        self.send(kind, body).await?;
        loop {
            if let Some(reply) = self.answers.reply.take_if(|reply| reply.kind == kind) {
                self.answers.ack_timeout.answered(Instant::now());
                return Ok(reply.body);
            }
            self.answers.take().await?;
        }
    }
}

/// Keeps the batch of a broken link until the next link has taken it over, or for [`RESUME_WITHIN`].
pub(super) async fn keep_for_next_link(peer: &Peer, queue: &PeerQueue, link: u64, batch: Arc<LargeBatch>) {
    const STEP: Duration = Duration::from_secs(1);
    let until = Instant::now() + RESUME_WITHIN;
    sleep(STEP).await;
    peer.close("the replication channel failed");
    while Instant::now() < until && queue.outbox.lock().is_latest(link) {
        sleep(STEP).await;
    }
    drop(batch);
}
