//! The receiving side of a replication channel, which acknowledges each batch after merging it.

use std::collections::BTreeSet;

use bytes::Bytes;
use rumour_crdt::{ActorId, Dot, Hlc};
use rumour_transport::codec::CodecError;
use rumour_transport::{FrameReceiver, FrameSender, NodeId, codec};

use super::fragmentation::{Incoming, JoinError, Reassembler, process};
use super::messages::{Ack, ChannelError, kind};
use crate::base::fault_points::FaultPoint;
use crate::base::traces::SpanKind;
use crate::cluster::configuration::ConfigProgress;
use crate::cluster::slot::slot_of;
use crate::replica::Replica;
use crate::replica::outbox::{Change, Priority};
use crate::store::{Applied, Delivery, PREFETCH_LIMIT, Sender, is_written_only_by};

/// Applies the batches of the peer `from` until it closes the channel.
pub(crate) async fn receive(
    replica: &Replica,
    (from, source): (&NodeId, ActorId),
    mut tx: FrameSender,
    mut rx: FrameReceiver,
) -> Result<(), ChannelError> {
    let (mut joiner, mut spans) = (Reassembler::default(), None);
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
            kind::PART => {
                joiner.part(frame.body).map_err(|error| refuse(replica, from, error))?;
                replica.counters.replication_parts_received.add(1);
                (kind::PART_ACK, Bytes::new())
            }
            kind::BATCH => {
                replica.store.fault_points().pass(FaultPoint::Batch).await?;
                let bytes = joiner.bytes();
                let mut batch = process(bytes, || joiner.last(frame.body))
                    .map_err(|error| refuse(replica, from, error))?;
                replica.await_growth_for(batch.read).await;
                let _pinned = match replica.store.disk() {
                    Some(_) => {
                        replica
                            .load_for_merge(
                                batch.peek().map_err(|error| refuse(replica, from, error.into()))?,
                            )
                            .await
                    }
                    None => None,
                };
                check_age(replica, &batch)?;
                let (ack, wanted) = process(bytes, || apply(replica, source, batch))
                    .map_err(|error| refuse(replica, from, error.into()))?;
                replica.store.fault_points().pass(FaultPoint::Acknowledgement).await?;
                if !wanted.is_empty() {
                    let wanted = codec::encode(&wanted)?;
                    tx.send(kind::SEND_WHOLE, wanted).await?;
                }
                spans.take().unwrap_or_default().end(None);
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

/// Merges the entries of a batch, and fails at the first malformed one. Also returns the keys that the source must send whole.
pub(super) fn apply(
    replica: &Replica,
    from: ActorId,
    mut batch: Incoming,
) -> Result<(Ack, Vec<Bytes>), CodecError> {
    replica.follow(batch.clock, batch.flushed);
    let caught_up = replica.cluster.lock().progress().caught_up;
    let (mut refused, mut gone, mut complete, mut overtaken) =
        (Vec::new(), Vec::new(), true, BTreeSet::new());
    let mut entries = Vec::with_capacity(PREFETCH_LIMIT);
    let brought = Delivery::ByReplication(Sender { actor: from, read: batch.read });
    let has_entries = !batch.is_empty();
    // The sender's oldest write that is new here. Repairs and access hints also send confirmed ones.
    let (confirmed, mut oldest) = (replica.store.peers().confirmations.received_until(from), Hlc::MAX);
    let (needs_bases, mut wanted) = (replica.store.may_either_evict(from), Vec::new());
    let mut last_seq = 0;
    while !batch.is_empty() {
        batch.take(PREFETCH_LIMIT, &mut entries)?;
        replica.store.prefetch(entries.iter().map(|(key, _)| &key[..]));
        // Consult the clock once for all these entries, unless one of them has a future timestamp.
        let newest = entries.iter().map(|(_, entry)| entry.newest().time).max();
        let due_ms =
            newest.filter(|newest| replica.clock.observe(*newest).is_ok()).map(|_| replica.clock.due_ms());
        for (key, entry) in entries.drain(..) {
            let (newest, whole) = (entry.newest(), !entry.is_delta());
            if !whole && needs_bases && replica.store.lacks_base_of(&key, &entry) {
                wanted.push(key);
                continue;
            }
            if newest.actor == from && newest.time > confirmed && !newest.is_derived() {
                (oldest, last_seq) = (oldest.min(newest.time), last_seq.max(newest.seq));
            }
            // The sender's own write may have lost to this entry before it was sent. That counts as overtaken
            // even if the entry is already stored here.
            let has_won = newest.actor != from
                && replica.store.newest_at(replica.store.position(&key)).contains(&newest);
            let evicts = replica.store.has_evicted_keys();
            let is_start = evicts && whole && entry.contents().is_some() && is_written_only_by(&entry, from);
            let started = is_start.then(|| entry.version());
            let applied = match due_ms {
                Some(due_ms) => Some(replica.apply_observed(&key, entry, due_ms, brought)),
                None => replica.apply(&key, entry, brought),
            };
            if applied == Some(Applied::NeedsWhole) {
                wanted.push(key);
                continue;
            }
            let is_above = matches!(&applied, Some(Applied::Merged(merged)) if !merged.overtaken && !has_won);
            if !is_above {
                overtaken.insert(slot_of(&key));
            }
            // The sender has recreated a key that still exists here. Send the merged key, or owners that had
            // evicted it would show only the new part.
            if started.is_some_and(|started| replica.store.version(&key).is_some_and(|held| held != started))
            {
                replica.fanout.enqueue(&key, &Change::Whole, Priority::Normal, None);
            }
            match applied {
                Some(
                    Applied::Merged(_)
                    | Applied::Fenced(_)
                    | Applied::Rebased(_)
                    | Applied::Flushed
                    | Applied::Discarded
                    | Applied::NeedsWhole,
                ) => {
                    replica.counters.replication_applied.add(1);
                }
                Some(Applied::Collected(dead)) => gone.extend(Replica::gone(key.clone(), &dead)),
                None => {
                    refused.push(newest.dot());
                    complete = false;
                    continue;
                }
            }
            if whole {
                replica.record_arrival(&key, from, batch.read);
            }
        }
    }
    if last_seq > 0 {
        replica.sight([Dot { actor: from, seq: last_seq }]);
    }
    let clock = replica.clock.send_time();
    if has_entries {
        let confirmations = &mut replica.store.peers().confirmations;
        confirmations.note_received(from, clock);
        if oldest < Hlc::MAX {
            confirmations.note_replicated(from, oldest, clock);
        }
    }
    // Read the progress after merging, so that everything acknowledged under a configuration is already
    // stored when that configuration is reported.
    let progress = ConfigProgress { caught_up, ..replica.cluster.lock().progress() };
    Ok((Ack { number: batch.number, clock, refused, gone, complete, overtaken, progress }, wanted))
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
