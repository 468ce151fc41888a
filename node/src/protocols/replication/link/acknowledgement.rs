//! Handles a peer's acknowledgement of a frame.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::{ActorId, Dot, Entry, Stamp};
use tokio::time::Instant;

use crate::cluster::slot::slot_of;
use crate::protocols::replication::arrivals::leave_to_fill;
use crate::protocols::replication::messages::{Ack, ChannelError};
use crate::replica::Replica;
use crate::replica::outbox::{FrameAnswer, PeerQueue, Segment};

/// The minimum delay before a refused write is retried. The delay is longer if the write's stamp is further
/// in the future.
const REFUSED_RETRY_DELAY: Duration = Duration::from_secs(2);

/// Removes a frame from the log. The peer has asked for the `wanted` keys to be sent whole.
pub(super) fn acknowledge(
    replica: &Replica,
    queue: &PeerQueue,
    link: u64,
    peer: ActorId,
    ack: &Ack,
    wanted: &BTreeSet<Bytes>,
) -> Result<(), ChannelError> {
    replica.follow(ack.clock, Stamp::ZERO);
    let retries = if ack.refused.is_empty() { Vec::new() } else { retries_of(replica, queue, &ack.refused) };
    let is_complete = ack.complete && ack.refused.is_empty();
    let answer = FrameAnswer {
        end: ack.number,
        is_complete,
        refused: &retries,
        wanted: &leave_to_fill(replica, queue, link, ack, wanted),
        overtaken: &ack.overtaken,
        progress: ack.progress,
    };
    let frame = queue.outbox.lock().acknowledge(link, &answer).ok_or(ChannelError::OutOfOrder)?;
    replica.reported(peer.get(), ack.progress, ack.clock);
    replica.remove_reported_dead(&ack.gone);
    let refused = ack.refused.len().min(frame.records);
    replica.counters.replication_sent.add((frame.records - refused) as u64);
    if !ack.refused.is_empty() {
        replica.counters.replication_refused.add(refused as u64);
        tracing::warn!(refused, first = ?ack.refused.first(), "a peer refused writes whose timestamps are ahead of its clock: check both clocks");
        if queue.outbox.lock().overflowed() {
            // The log may have had no room for their retries, and sync does not deliver foreign keys.
            retries.iter().for_each(|(key, _)| replica.foreign_copies().keep_unsent(key));
        }
    } else if !replica.store.slots.holds_all() {
        release_copies(replica, peer, &frame.segments, wanted);
    }
    frame.waiters.into_iter().for_each(|waiter| waiter.notify(peer.get(), ack.progress));
    Ok(())
}

/// Drops the foreign copies that were kept only until their owners had these records.
fn release_copies(replica: &Replica, peer: ActorId, segments: &[Segment], wanted: &BTreeSet<Bytes>) {
    let records = segments.iter().filter(|segment| segment.summary.may_release).flat_map(Segment::records);
    let keys = records.filter(|(_, record)| record.may_release()).map(|(_, record)| record.key);
    let mut keys =
        Vec::from_iter(keys.filter(|key| replica.store.slots.is_foreign(key) && !wanted.contains(*key)));
    if keys.is_empty() {
        return;
    }
    {
        // A former owner may drop the key too.
        let cluster = replica.cluster.lock();
        keys.retain(|key| cluster.owns(peer.get(), slot_of(key)));
    }
    // Only the last of the owners' acknowledgements can release a copy.
    replica.fanout.retain_unawaited(&mut keys);
    keys.into_iter().for_each(|key| replica.foreign_copies().release(key, None));
}

/// Returns the keys of the oldest frame's refused writes, each with a time at which its stamp is no longer in the future.
fn retries_of(replica: &Replica, queue: &PeerQueue, refused: &[Dot]) -> Vec<(Bytes, Instant)> {
    // A retry reads the key from the store.
    replica.store_unstored();
    let segments = queue.outbox.lock().oldest_frame();
    let refused: BTreeSet<Dot> = refused.iter().copied().collect();
    let newest = |key: &[u8]| replica.store.peek(key, replica.clock.due_ms(), Entry::newest);
    let mut all_keys = BTreeSet::new();
    let mut keys = BTreeSet::new();
    let mut found = BTreeSet::new();
    for segment in &segments {
        for (offset, record) in segment.records().changes() {
            let decoded = || Some(record.to_entry(ActorId::new(replica.incarnation)).ok()?.newest());
            let logged = segment.shared(offset).map(|entry| entry.newest()).or_else(decoded);
            let dots = logged.into_iter().chain(newest(record.key)).map(Stamp::dot);
            for dot in dots.filter(|dot| refused.contains(dot)) {
                keys.insert(record.key);
                found.insert(dot);
            }
            all_keys.insert(record.key);
        }
    }
    // A refused entry that was read from the store and has since been overwritten cannot be matched to its key. In
    // that case retry all keys, which is harmless.
    let now_ms = replica.clock.now_ms();
    let retry = |key: &[u8]| {
        let stamped_ms = newest(key).map_or(0, |stamp| stamp.time.millis());
        let ahead = Duration::from_millis(stamped_ms.saturating_sub(now_ms));
        (Bytes::copy_from_slice(key), Instant::now() + ahead.max(REFUSED_RETRY_DELAY))
    };
    (if found.len() < refused.len() { all_keys } else { keys }).into_iter().map(retry).collect()
}
