//! The receiving side of a replication channel, which acknowledges each frame after merging it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::ActorId;
use rumour_transport::{Frame, FrameReceiver, FrameSender, NodeId, PeerInfo, codec};
use tokio::sync::{Mutex, MutexGuard, OwnedMutexGuard};
use tokio::time::{sleep, timeout};

use super::arrivals::{Answer, Arrival, Arrivals, RESUME_WITHIN};
use super::fragmentation::process;
use super::log_frame::ChannelProgress;
use super::merge::apply;
use super::messages::{ChannelError, kind};
use super::reassembly::{Incoming, JoinError};
use crate::base::execution_lock::ExecutionLock;
use crate::base::fault_points::FaultPoint;
use crate::base::lite::is_lite;
use crate::base::timeouts::QUICK_REPLY_TIMEOUT;
use crate::base::traces::SpanKind;
use crate::cluster::gossip::MemberState;
use crate::replica::Replica;
use crate::replica::outbox::BatchId;

/// The age above which a frame's clock is renewed if possible. A removal of tombstones makes no younger frame stale.
const RENEWAL_AGE_MS: u64 = 2_000;
/// How long an offered key waits for the copy that another peer is sending. The channel's later writes wait too.
const OTHER_COPY_PATIENCE: Duration = QUICK_REPLY_TIMEOUT;

struct Channel<'a> {
    replica: &'a Replica,
    lock: &'a ExecutionLock,
    arrivals: &'a Arrivals,
    from: &'a NodeId,
    source: ActorId,
    tx: FrameSender,
    rx: FrameReceiver,
    progress: ChannelProgress,
    /// Whether the sender can renew the clock of the next frame.
    is_renewable: bool,
    /// The lock of the large key in the next frame.
    offered: Option<OwnedMutexGuard<()>>,
}

/// Applies the frames of the peer `from` until the channel ends, and then keeps its last resumable batch for a while.
pub(crate) async fn receive(
    replica: &Replica,
    lock: &ExecutionLock,
    arrivals: &Arrivals,
    from: &PeerInfo,
    tx: FrameSender,
    rx: FrameReceiver,
) {
    let source = ActorId::new(from.incarnation);
    let from = &from.node;
    let kept = arrivals.batches.of(source);
    let progress = ChannelProgress::default();
    let channel = Channel {
        replica,
        lock,
        arrivals,
        from,
        source,
        tx,
        rx,
        progress,
        is_renewable: false,
        offered: None,
    };
    match channel.serve(&kept).await {
        // The peer continues on a new channel.
        Err(ChannelError::Rejected(_)) => return,
        Err(ChannelError::Batch(error)) => report_invalid(replica, from, &error),
        Err(ChannelError::Codec(error)) => report_invalid(replica, from, &error.into()),
        Err(error) => tracing::debug!(peer = %from, %error, "replication from a peer ended"),
        Ok(()) => {}
    }
    replica.units.forget(source);
    if kept.try_lock().is_ok_and(|arrival| arrival.id.is_some()) {
        sleep(RESUME_WITHIN).await;
    }
}

impl Channel<'_> {
    async fn serve(mut self, kept: &Mutex<Arrival>) -> Result<(), ChannelError> {
        let Self { replica, from, source, .. } = self;
        let mut plain = Arrival::default();
        let mut resumable: Option<MutexGuard<'_, Arrival>> = None;
        let mut spans = None;
        let mut is_first = true;
        while let Some(frame) = self.rx.recv().await? {
            if std::mem::take(&mut is_first)
                && frame.kind != kind::RESUME
                && let Ok(mut abandoned) = kept.try_lock()
            {
                *abandoned = Arrival::default();
            }
            let arrival = resumable.as_deref_mut().unwrap_or(&mut plain);
            match frame.kind {
                kind::TRACE => {
                    let parents = codec::decode(&frame.body)?;
                    spans = replica
                        .tracer
                        .as_ref()
                        .map(|tracer| tracer.message("replicate", SpanKind::Server, from, parents));
                }
                kind::AFTER => replica.units.await_logs(source, codec::decode(&frame.body)?, true).await,
                kind::UNITS => arrival.joiner.units(&frame.body)?,
                kind::OFFER => self.handle_offer(frame.body).await?,
                kind::RENEWABLE => self.is_renewable = true,
                kind::RESUMABLE if arrival.id.is_none() => {
                    let id = Some(codec::decode(&frame.body)?);
                    let mut locked = kept.lock().await;
                    *locked = Arrival { id, parts: 0, ..std::mem::take(arrival) };
                    resumable = Some(locked);
                }
                kind::RESUME if arrival.id.is_none() => {
                    let id: BatchId = codec::decode(&frame.body)?;
                    let mut locked = kept.lock().await;
                    // The removal of tombstones does not always wait for a sender that is disconnected.
                    if locked.id != Some(id) || replica.remover().has_removed_since(id.read) {
                        *locked = Arrival::default();
                    }
                    self.tx.send(kind::RESUME, codec::encode(&locked.parts)?).await?;
                    resumable = (locked.parts > 0).then_some(locked);
                    self.is_renewable = resumable.is_some();
                }
                kind::PART => {
                    arrival.joiner.compact_part(frame.body).inspect_err(|_| arrival.id = None)?;
                    arrival.parts += 1;
                    replica.counters.replication_parts_received.add(1);
                    self.tx.send(kind::PART_ACK, Bytes::new()).await?;
                }
                kind::BATCH | kind::LOG => {
                    let answer = self.merge(frame, arrival).await?;
                    arrival.answer = arrival.id.map(|_| answer.clone());
                    resumable = None;
                    self.offered = None;
                    self.is_renewable = false;
                    replica.store.fault_points().pass(FaultPoint::Acknowledgement).await?;
                    spans.take().unwrap_or_default().end(None);
                    self.answer(answer).await?;
                }
                other => {
                    replica.counters.refused_messages.add(1);
                    return Err(ChannelError::UnexpectedFrame(other));
                }
            }
        }
        Ok(())
    }

    /// Lets a node that is being filled receive a large key from only one of the peers that offer it together.
    async fn handle_offer(&mut self, key: Bytes) -> Result<(), ChannelError> {
        let store = &self.replica.store;
        let is_served = self.replica.phase.is_serving() && store.slots.serves(&key);
        let lock = self.arrivals.keys.of(key.clone());
        self.offered = Arc::clone(&lock).try_lock_owned().ok();
        let mut is_delivered = false;
        if self.offered.is_none() && !is_served && !store.slots.is_foreign(&key) {
            self.offered = timeout(OTHER_COPY_PATIENCE, lock.lock_owned()).await.ok();
            // Sync makes up for another copy that fails. In a full cluster, that repair would come too late.
            is_delivered = if self.offered.is_some() {
                store.version(&key).is_some()
            } else {
                !store.has_evicted_keys()
            };
        }
        Ok(self.tx.send(kind::OFFER, codec::encode(&is_delivered)?).await?)
    }

    /// Decodes and merges a frame, except for the steps that an earlier channel has completed.
    async fn merge(&mut self, frame: Frame, arrival: &mut Arrival) -> Result<Answer, ChannelError> {
        let Self { replica, lock, source, .. } = *self;
        if let Some((ack, wanted)) = arrival.answer.take() {
            if let Some(ack) = &ack {
                self.progress.handle_frame(ack.number, ack.complete && wanted.is_empty(), None);
            }
            return Ok((ack, wanted));
        }
        replica.store.fault_points().pass(FaultPoint::Batch).await?;

        // A malformed batch must not be resumed.
        let id = arrival.id.take();
        let bytes = if id.is_some() { usize::MAX } else { arrival.joiner.bytes() };
        let mut batch = match arrival.decoded.take() {
            Some(batch) => batch,
            None if frame.kind == kind::LOG => Incoming::of_log(frame.body, source)?,
            None => process(bytes, || arrival.joiner.last(frame.body))?,
        };
        replica.await_growth_for(|| batch.written()).await;
        let _pinned = match replica.store.disk() {
            Some(_) => replica.load_for_merge(&batch.peek()?).await,
            None => None,
        };
        arrival.id = id;

        if let Err(error) = self.renew(&mut batch).await.and_then(|()| check_age(replica, &batch)) {
            arrival.decoded = Some(batch);
            return Err(error);
        }
        // A lite node would answer a write that may have missed this node's last relays and its final snapshot.
        if is_lite(source.get()) && replica.phase.state() == MemberState::Leaving {
            arrival.decoded = Some(batch);
            return Err(ChannelError::Stalled);
        }
        let merge = || apply(replica, source, batch, &mut self.progress, || lock.pause_commands());
        Ok(process(bytes, merge)?)
    }

    /// Replaces the clock of a frame that was slow to arrive or to decode by a time at which its sender still
    /// delayed the removal of tombstones.
    async fn renew(&mut self, batch: &mut Incoming) -> Result<(), ChannelError> {
        let age_ms = || self.replica.clock.now_ms().saturating_sub(batch.clock.millis());
        if self.is_renewable && age_ms() > RENEWAL_AGE_MS {
            self.tx.send(kind::RENEW, Bytes::new()).await?;
            let reply = self.rx.recv().await?.filter(|reply| reply.kind == kind::RENEW);
            batch.clock = codec::decode(&reply.ok_or(ChannelError::TooOld)?.body)?;
        }
        Ok(())
    }

    async fn answer(&mut self, answer: Answer) -> Result<(), ChannelError> {
        let (ack, wanted) = answer;
        if !wanted.is_empty() {
            self.tx.send(kind::SEND_WHOLE, codec::encode(&wanted)?).await?;
        }
        let Some(ack) = ack else {
            self.tx.send(kind::REJECT, Bytes::new()).await?;
            // Closing the channel first would fail the peer's next frame before it has read the answer.
            while let Ok(Some(_)) = self.rx.recv().await {}
            return Err(ChannelError::Rejected(wanted));
        };
        Ok(self.tx.send(kind::ACK, codec::encode(&ack)?).await?)
    }
}

/// Counts and logs an invalid batch.
fn report_invalid(replica: &Replica, from: &NodeId, error: &JoinError) {
    replica.counters.refused_messages.add(1);
    if *error == JoinError::TooLong {
        replica.counters.refused_oversized.add(1);
    }
    tracing::warn!(peer = %from, %error, "refused a batch and closed the link");
}

/// Refuses entries that were sent too long ago. An empty batch is always accepted, because a node that has
/// not read its peers' clocks yet sends announcements without a time.
fn check_age(replica: &Replica, batch: &Incoming) -> Result<(), ChannelError> {
    if !batch.is_empty() && replica.is_stale(batch.clock) {
        return Err(ChannelError::TooOld);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rumour_crdt::{Entry, Hlc};

    use super::*;
    use crate::engine::testing::engine_at;
    use crate::protocols::replication::messages::Batch;
    use crate::protocols::replication::reassembly::Reassembler;

    #[test]
    fn stale_batches_are_refused_unless_empty() {
        let replica = engine_at(1, 1_000_000);
        let batch = |clock, entries| {
            let batch = Batch { number: 1, clock, flushed: rumour_crdt::Stamp::ZERO, entries };
            Reassembler::default().last(codec::encode(&batch).expect("it fits")).expect("own bytes")
        };
        let clock = Hlc::default();
        assert!(check_age(&replica, &batch(clock, Vec::new())).is_ok(), "its sender heard no clock yet");
        let writer = engine_at(2, 1_000_000);
        let stamp = writer.clock.mint(None);
        let entries = vec![(Bytes::from_static(b"k"), Entry::value(Bytes::new(), None, stamp, None))];
        assert!(check_age(&replica, &batch(clock, entries.clone())).is_err());
        assert!(check_age(&replica, &batch(stamp.time, entries)).is_ok());
    }
}
