//! The receiving side of a replication channel, which acknowledges each frame after merging it.

use bytes::Bytes;
use rumour_crdt::ActorId;
use rumour_transport::{FrameReceiver, FrameSender, NodeId, codec};

use super::fragmentation::process;
use super::log_frame::{ChannelProgress, Flags};
use super::merge::apply;
use super::messages::{ChannelError, kind};
use super::reassembly::{Incoming, JoinError, Reassembler};
use crate::base::execution_lock::ExecutionLock;
use crate::base::fault_points::FaultPoint;
use crate::base::traces::SpanKind;
use crate::replica::Replica;

/// Applies the frames of the peer `from` until it closes the channel.
pub(crate) async fn receive(
    replica: &Replica,
    lock: &ExecutionLock,
    from: &NodeId,
    source: ActorId,
    tx: FrameSender,
    rx: FrameReceiver,
) -> Result<(), ChannelError> {
    let ended = serve(replica, lock, from, source, tx, rx).await;
    if matches!(ended, Err(ChannelError::Rejected(_))) {
        // The peer continues on a new channel.
        return Ok(());
    }
    replica.units.forget(source);
    ended
}

async fn serve(
    replica: &Replica,
    lock: &ExecutionLock,
    from: &NodeId,
    source: ActorId,
    mut tx: FrameSender,
    mut rx: FrameReceiver,
) -> Result<(), ChannelError> {
    let mut joiner = Reassembler::default();
    let mut progress = ChannelProgress::default();
    let mut spans = None;
    while let Some(frame) = rx.recv().await? {
        let (kind, body) = match frame.kind {
            kind::TRACE => {
                let parents =
                    codec::decode(&frame.body).map_err(|error| refuse(replica, from, error.into()))?;
                spans = replica
                    .tracer
                    .as_ref()
                    .map(|tracer| tracer.message("replicate", SpanKind::Server, from, parents));
                continue;
            }
            kind::AFTER => {
                let times =
                    codec::decode(&frame.body).map_err(|error| refuse(replica, from, error.into()))?;
                replica.units.await_logs(source, times, true).await;
                continue;
            }
            kind::UNITS => {
                joiner.units(&frame.body).map_err(|error| refuse(replica, from, error))?;
                continue;
            }
            kind::PART => {
                joiner.part(frame.body).map_err(|error| refuse(replica, from, error))?;
                replica.counters.replication_parts_received.add(1);
                (kind::PART_ACK, Bytes::new())
            }
            kind::BATCH | kind::LOG => {
                replica.store.fault_points().pass(FaultPoint::Batch).await?;
                let bytes = joiner.bytes();
                let decode = || match frame.kind {
                    kind::LOG => Incoming::of_log(frame.body, source),
                    _ => joiner.last(frame.body),
                };
                let mut batch = process(bytes, decode).map_err(|error| refuse(replica, from, error))?;
                replica.await_growth_for(|| batch.written()).await;
                let _pinned = match replica.store.disk() {
                    Some(_) => {
                        let entries = batch.peek().map_err(|error| refuse(replica, from, error.into()))?;
                        replica.load_for_merge(&entries).await
                    }
                    None => None,
                };
                check_age(replica, &batch)?;
                let merge = || {
                    let _paused = batch.flags.has(Flags::UNITS).then(|| lock.pause_commands());
                    apply(replica, source, batch, &mut progress)
                };
                let (ack, wanted) =
                    process(bytes, merge).map_err(|error| refuse(replica, from, error.into()))?;
                replica.store.fault_points().pass(FaultPoint::Acknowledgement).await?;
                if !wanted.is_empty() {
                    tx.send(kind::SEND_WHOLE, codec::encode(&wanted)?).await?;
                }
                spans.take().unwrap_or_default().end(None);
                let Some(ack) = ack else {
                    tx.send(kind::REJECT, Bytes::new()).await?;
                    // Closing the channel first would fail the peer's next frame before it has read the answer.
                    while let Ok(Some(_)) = rx.recv().await {}
                    return Err(ChannelError::Rejected(wanted));
                };
                (kind::ACK, codec::encode(&ack)?)
            }
            other => {
                replica.counters.refused_messages.add(1);
                return Err(ChannelError::UnexpectedFrame(other));
            }
        };
        tx.send(kind, body).await?;
    }
    Ok(())
}

/// Counts and logs an invalid batch. Returns the reason for closing the link.
fn refuse(replica: &Replica, from: &NodeId, error: JoinError) -> ChannelError {
    replica.counters.refused_messages.add(1);
    if error == JoinError::TooLong {
        replica.counters.refused_oversized.add(1);
    }
    tracing::warn!(peer = %from, %error, "refused a batch and closed the link");
    error.into()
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
    use crate::services::replication::messages::Batch;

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
