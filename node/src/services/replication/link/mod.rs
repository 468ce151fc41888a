//! The sending side of a replication channel, which sends batches and receives acknowledgements.

use std::collections::{BTreeSet, VecDeque};
use std::pin::pin;
use std::sync::Weak;
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::{ActorId, Dot, Entry, Hlc};
use rumour_transport::codec::CodecError;
use rumour_transport::{FrameReceiver, FrameSender, Peer, codec};
use tokio::time::{Instant, sleep_until};

use super::ack_timeout::AckTimeout;
use super::fragmentation::{Cut, Item, Outgoing, Piece, TRANSFER_BYTES_LIMIT, process};
use super::messages::{Ack, ChannelError, kind};
use crate::base::fault_points::Limit;
use crate::base::traces::{MessageSpans, SpanKind};
use crate::cluster::slot::slot_of;
use crate::replica::Replica;
use crate::replica::outbox::{Acknowledged, BATCH_KEYS_LIMIT, Change, Delta, PeerQueue};
use crate::replica::watermarks::Transfer;
use crate::store::{Copies, PREFETCH_LIMIT};

/// The maximum number of unacknowledged batches. At the limit, changes accumulate in the outbox.
const BATCHES_IN_FLIGHT: usize = 8;
/// The maximum number of unacknowledged batches to a [near](NEAR) peer, unless the next batch is full. Its
/// responses arrive quickly, and each batch costs both sides as much as many keys.
const BATCHES_IN_FLIGHT_NEAR: usize = 2;
/// The time after a batch during which unawaited changes accumulate, unless they fill a batch. Each batch
/// costs both sides as much as many keys.
const GATHERING: Duration = Duration::from_millis(1);
/// The round-trip time below which a peer counts as near.
const NEAR: Duration = Duration::from_millis(5);
/// The size at which a batch is closed. Its last entry may exceed the limit.
const BATCH_BYTES_LIMIT: usize = 256 * 1024;
/// The size of the chunks in which the values of a batch share memory.
const VALUES_CHUNK_BYTES: usize = 16 * 1024;
/// The age above which a pre-encoded change is checked against the store before sending. It is far below the
/// maximum message age.
const ENCODED_AGE_MAX: Duration = Duration::from_secs(1);
/// The minimum delay before a refused write is retried. The delay is longer if the write's stamp is further
/// in the future.
const REFUSED_RETRY_DELAY: Duration = Duration::from_secs(2);

/// Sends a peer's outbox until the connection breaks. On an idle link, a change is sent immediately.
pub(crate) async fn send(replica: &Replica, peer: &Peer) -> Result<(), ChannelError> {
    let queue = replica.fanout.queue(&peer.info().node);
    let (tx, rx) = peer.open_channel().await?;
    let incarnation = peer.info().incarnation;
    let link = queue.outbox.lock().connected(incarnation);
    let answers = Answers {
        replica,
        queue: &queue,
        incarnation,
        link,
        rx,
        ack_timeout: AckTimeout::default(),
        spans: VecDeque::new(),
    };
    let ended = SendLoop { peer, tx, left: None, answers }.run().await;
    queue.outbox.lock().disconnected(link);
    // Wake any newer link, which may have found nothing to send while this link had the keys in flight.
    queue.wake.notify_one();
    ended
}

/// The send loop of one link.
struct SendLoop<'a> {
    peer: &'a Peer,
    tx: FrameSender,
    /// The time at which the last batch was sent.
    left: Option<Instant>,
    answers: Answers<'a>,
}

/// The response side of a link.
struct Answers<'a> {
    replica: &'a Replica,
    queue: &'a PeerQueue,
    /// The peer's incarnation.
    incarnation: u64,
    link: u64,
    rx: FrameReceiver,
    ack_timeout: AckTimeout,
    /// The tracing spans of each batch in flight, if this node records spans.
    spans: VecDeque<MessageSpans>,
}

impl SendLoop<'_> {
    async fn run(mut self) -> Result<(), ChannelError> {
        let Answers { replica, queue, link, .. } = self.answers;
        loop {
            // Take the time before the batch's entries are read.
            let began = Instant::now();
            let limit = if self.peer.rtt() < NEAR { BATCHES_IN_FLIGHT_NEAR } else { BATCHES_IN_FLIGHT };
            let gathers_until = self.left.map(|left| left + GATHERING);
            let gathers_until = gathers_until.filter(|until| began < *until && queue.outbox.lock().gathers());
            if gathers_until.is_none()
                && let Some(batch) = next_batch(replica, queue, link, limit)
            {
                self.left = Some(began);
                let cut = process(batch.bytes, || cut(replica, batch, TRANSFER_BYTES_LIMIT))?;
                // Allow for the maximum skew, because stamps can be ahead of real time and then stand still
                // while it catches up.
                let oldest = began.checked_sub(ENCODED_AGE_MAX + replica.clock.max_skew()).unwrap_or(began);
                let _transfer = cut.is_fragmented().then(|| Transfer::begin(&replica.watermarks, oldest));
                self.trace().await?;
                self.deliver(cut).await?;
                continue;
            }
            tokio::select! {
                biased;
                taken = self.answers.take() => taken?,
                () = sleep_until(gathers_until.unwrap_or(began)), if gathers_until.is_some() => {}
                () = queue.wake.notified() => {
                    if !queue.outbox.lock().is_latest(link) {
                        // Pass the wake-up on to the link that has taken over. If that link is about to
                        // break, a new connection will create another.
                        queue.wake.notify_one();
                        return Err(ChannelError::Replaced);
                    }
                }
            }
        }
    }

    /// Sends a batch piece by piece, handling the peer's responses meanwhile.
    async fn deliver(&mut self, mut cut: Cut) -> Result<(), ChannelError> {
        let replica = self.answers.replica;
        while let Some(piece) = cut.next(|| replica.clock.send_time()) {
            let (kind, body) = match piece {
                Piece::Part(body) => {
                    replica.counters.replication_parts_sent.add(1);
                    (kind::PART, body)
                }
                Piece::Last(body) => (kind::BATCH, body),
            };
            self.answers.ack_timeout.sent(Instant::now());
            self.send(kind, body).await?;
        }
        Ok(())
    }

    /// Starts the spans of the batch about to be sent, and sends their contexts to the peer.
    async fn trace(&mut self) -> Result<(), ChannelError> {
        let (Some(tracer), peer) = (&self.answers.replica.tracer, self.peer.node()) else { return Ok(()) };
        let mut parents = Vec::new();
        if tracer.follows_any() {
            parents = tracer.writing(peer, self.answers.queue.outbox.lock().latest_keys());
        }
        let spans = tracer.message("replicate", SpanKind::Client, peer, parents);
        let contexts = spans.contexts();
        self.answers.spans.push_back(spans);
        let Some(contexts) = contexts else { return Ok(()) };
        self.send(kind::TRACE, codec::encode(&contexts)?).await
    }

    async fn send(&mut self, kind: u8, body: Bytes) -> Result<(), ChannelError> {
        let mut sending = pin!(self.tx.send(kind, body));
        loop {
            tokio::select! {
                biased;
                taken = self.answers.take() => taken?,
                sent = &mut sending => return Ok(sent?),
            }
        }
    }
}

impl Answers<'_> {
    /// Waits for the next response and handles it. Fails if the peer is silent for too long.
    async fn take(&mut self) -> Result<(), ChannelError> {
        let overdue = self.ack_timeout.deadline();
        let received = tokio::select! {
            biased;
            received = self.rx.recv() => received?,
            () = sleep_until(overdue.unwrap_or_else(Instant::now)), if overdue.is_some() => None,
        };
        let frame = received.ok_or(ChannelError::Stalled)?;
        self.ack_timeout.answered(Instant::now());
        if frame.kind == kind::PART_ACK {
            return Ok(());
        }
        if frame.kind == kind::SEND_WHOLE {
            let keys: Vec<Bytes> = codec::decode(&frame.body)?;
            self.queue.outbox.lock().send_whole(self.link, &keys);
            return Ok(());
        }
        self.spans.pop_front().unwrap_or_default().end(None);
        acknowledge(self.replica, self.queue, (self.link, self.incarnation), frame.kind, &frame.body)
    }
}

/// Splits a batch for sending. An entry that is too large to ever be sent is dropped, logged and counted, so
/// that it does not block the rest.
fn cut(replica: &Replica, mut batch: Outgoing, bytes_limit: usize) -> Result<Cut, ChannelError> {
    let piece_bytes = replica.fanout.whole_entry_bytes();
    let mut cut = Cut::new(&batch, piece_bytes, bytes_limit);
    if let Err(CodecError::TooLarge { limit }) = cut {
        let before = batch.items.len();
        // Only the last entry can make a batch large.
        batch.items.retain(|item| item.bytes() <= BATCH_BYTES_LIMIT.min(bytes_limit / 2));
        let left_out = before - batch.items.len();
        replica.fanout.interrupt_deliveries();
        replica.counters.replication_too_large.add(left_out as u64);
        tracing::error!(left_out, limit, "a key is too large to send to a peer: remove some of its elements");
        cut = Cut::new(&batch, piece_bytes, bytes_limit);
    }
    Ok(cut?)
}

/// Builds the next batch if there is something to send and fewer than `limit` batches are in flight. For a
/// full batch, the limit is `BATCHES_IN_FLIGHT`.
fn next_batch(replica: &Replica, queue: &PeerQueue, link: u64, limit: usize) -> Option<Outgoing> {
    let faults = replica.store.fault_points();
    let bytes_limit = faults.limit(Limit::BatchBytes, BATCH_BYTES_LIMIT);
    let ((number, mut keys), peer) = {
        let mut outbox = queue.outbox.lock();
        let limit = if outbox.fills_batch() { BATCHES_IN_FLIGHT } else { limit };
        if outbox.in_flight() >= faults.limit(Limit::BatchesInFlight, limit) {
            return None;
        }
        (outbox.next_batch(link, PREFETCH_LIMIT)?, ActorId::new(outbox.linked().unwrap_or_default()))
    };
    // Read the clock before the entries, so that they do not appear newer than they are.
    let (began, now_ms) = (replica.clock.send_time(), replica.clock.due_ms());
    let (mut clock, collected) = (began, replica.watermarks.lock().collected());
    let is_recent =
        |at: Hlc| u128::from(began.millis().saturating_sub(at.millis())) <= ENCODED_AGE_MAX.as_millis();
    let evicts = replica.store.has_evicted_keys();
    let (mut items, mut bytes, mut taken) = (Vec::new(), 0, 0);
    let mut copies = Copies::new(VALUES_CHUNK_BYTES);
    // The outbox is not locked while entries are read, so that writers do not wait.
    while !keys.is_empty() {
        let looked_up = keys.iter().filter(|(_, change)| match change {
            Change::WrittenValue(_) => false,
            Change::WrittenDelta(delta) => evicts || !delta.is_linked,
            Change::Whole | Change::Delta(_) => true,
        });
        replica.store.prefetch(looked_up.map(|(key, _)| &key[..]));
        // A short chunk means that the queue was drained, and any further keys are only just being written.
        let goes_on = keys.len() == PREFETCH_LIMIT;
        taken += keys.len();
        let mut rest = keys.into_iter();
        while bytes < bytes_limit
            && let Some((key, change)) = rest.next()
        {
            // A change that is sent without a look at the store is as old as its write, and so is its batch.
            let item = match change {
                Change::WrittenValue(value) if is_recent(value.at) && !replica.store.is_foreign(&key) => {
                    clock = clock.min(value.at);
                    Some(Item::Encoded(value.encoded))
                }
                Change::WrittenDelta(delta)
                    if delta.is_linked && !evicts && is_recent(delta.since) && delta.since > collected =>
                {
                    clock = clock.min(delta.since);
                    Some(Item::Encoded(delta.encoded))
                }
                Change::WrittenDelta(delta)
                    if (is_recent(delta.since) || !evicts)
                        && delta.since > collected
                        && replica.store.epoch(&key, now_ms).is_some_and(|epoch| delta.has_epoch(epoch)) =>
                {
                    Some(Item::Encoded(delta.encoded))
                }
                change => to_send(replica, peer, &key, change.decoded(), now_ms, &mut copies),
            };
            match item {
                Some(item) => {
                    bytes += item.bytes();
                    items.push(item);
                }
                None if may_be_lost(replica, &key) => queue.outbox.lock().lost(number, &key),
                None => {}
            }
        }
        if rest.len() > 0 {
            queue.outbox.lock().take_from_batch(link, number, rest.len());
        }
        if !goes_on || bytes >= bytes_limit || taken >= BATCH_KEYS_LIMIT {
            break;
        }
        keys = queue.outbox.lock().add_to_batch(link, number, PREFETCH_LIMIT);
    }
    Some(Outgoing { number, clock, flushed: replica.store.flushed(), items, bytes })
}

/// Returns whether a queued key that is absent may have been evicted, rather than flushed or deleted.
fn may_be_lost(replica: &Replica, key: &[u8]) -> bool {
    replica.store.has_evicted_keys() && replica.store.may_have_evicted_since(key, Hlc::ZERO)
}

/// Returns the item to send for a queued key, or `None` if it has been evicted, flushed, or deleted and
/// removed.
fn to_send(
    replica: &Replica,
    peer: ActorId,
    key: &Bytes,
    change: Change,
    now_ms: u64,
    copies: &mut Copies,
) -> Option<Item> {
    let (store, whole) = (&replica.store, |entry| Item::Entry(key.clone(), entry));
    let Change::Delta(delta) = change else {
        return store.copy(key, now_ms, |value| copies.copy(value)).map(whole);
    };
    let waited_ms = || replica.clock.send_time().millis().saturating_sub(delta.since.millis());
    let has_waited_long = store.has_evicted_keys() && u128::from(waited_ms()) > ENCODED_AGE_MAX.as_millis();
    // Comparing the epochs is usually enough, and does not unpack the entry.
    if store.epoch(key, now_ms) == Some(delta.entry.stamp())
        && !may_be_recreated(replica, &delta, has_waited_long)
    {
        return Some(Item::Delta(key.clone(), delta));
    }
    // Contributions to an epoch that has ended are void. Send the current entry instead, which either ended
    // the epoch or was created after the tombstone was removed.
    let instead = |present: &Entry| {
        let has_lost = || {
            may_be_recreated(replica, &delta, has_waited_long) && present.clone().merge(&delta.entry).changed
        };
        (present.stamp() != delta.entry.stamp() || has_lost()).then(|| present.clone())
    };
    if let Some(instead) = store.peek(key, now_ms, instead) {
        return Some(instead.map_or_else(|| Item::Delta(key.clone(), delta), whole));
    }
    // The key may have been deleted before it was evicted, so a peer that can be purged is left to the purge.
    // Any other peer gets the delta.
    let keeps_all = store.peers().confirmations.cannot_be_purged(peer);
    let is_needed =
        keeps_all && may_be_lost(replica, key) && delta.since > replica.watermarks.lock().collected();
    is_needed.then(|| Item::Delta(key.clone(), delta))
}

/// Returns whether the key of `delta` may have been evicted or removed while the delta waited for a
/// disconnected peer. If it was then recreated, it has the same epoch but lacks the delta's contributions.
fn may_be_recreated(replica: &Replica, delta: &Delta, has_waited_long: bool) -> bool {
    has_waited_long || delta.since <= replica.watermarks.lock().collected()
}

fn acknowledge(
    replica: &Replica,
    queue: &PeerQueue,
    (link, incarnation): (u64, u64),
    kind: u8,
    body: &[u8],
) -> Result<(), ChannelError> {
    if kind != kind::ACK {
        return Err(ChannelError::UnexpectedFrame(kind));
    }
    let ack: Ack = codec::decode(body)?;
    replica.follow(ack.clock, rumour_crdt::Stamp::ZERO);
    let acknowledged = {
        let mut outbox = queue.outbox.lock();
        if !ack.refused.is_empty() {
            outbox.interrupt_marks();
        }
        outbox.acknowledge(link, ack.number)
    };
    let Acknowledged { keys, trackers } = acknowledged.ok_or(ChannelError::OutOfOrder)?;
    let mut gone_over: Vec<Bytes> = match replica.store.holds_all() {
        true => Vec::new(),
        // Peers received only the pre-encoded value, so keep the local copy of those keys.
        false => {
            let all = keys.iter().filter(|(_, change)| !matches!(change, Change::WrittenValue(_)));
            all.map(|(key, _)| key).filter(|key| replica.store.is_foreign(key)).cloned().collect()
        }
    };
    replica.reported(incarnation, ack.progress, ack.clock);
    replica.remove_reported_dead(&ack.gone);
    let refused = ack.refused.len().min(keys.len());
    replica.counters.replication_sent.add((keys.len() - refused) as u64);
    if refused > 0 {
        replica.counters.replication_refused.add(refused as u64);
        tracing::warn!(refused, first = ?ack.refused.first(), "a peer refused writes whose timestamps are ahead of its clock: check both clocks");
        schedule_refused_retry(replica, queue, keys, &ack.refused);
    }
    if refused == 0 {
        // A foreign copy is kept only for the key's owners. Release it only if this peer is a current owner,
        // because a former owner may drop the key too.
        if !gone_over.is_empty() {
            let cluster = replica.cluster.lock();
            gone_over.retain(|key| cluster.owns(incarnation, slot_of(key)));
        }
        gone_over.iter().for_each(|key| replica.release(key, None));
    }
    if !ack.complete {
        // Acknowledge no tracker of this batch, because it is not always known which change the peer lacks.
        return Ok(());
    }
    for (slot, tracker) in trackers {
        if let Some(tracker) = Weak::upgrade(&tracker) {
            tracker.acknowledge(slot, incarnation, ack.progress, ack.overtaken.contains(&slot));
        }
    }
    Ok(())
}

/// Schedules the keys of refused writes for a retry once their stamps are no longer in the future.
fn schedule_refused_retry(replica: &Replica, queue: &PeerQueue, keys: Vec<(Bytes, Change)>, refused: &[Dot]) {
    let refused: BTreeSet<Dot> = refused.iter().copied().collect();
    let now_ms = replica.clock.now_ms();
    let newest = |key: &Bytes| replica.store.peek(key, replica.clock.due_ms(), Entry::newest);
    let is_refused = |(key, change): &(Bytes, Change)| {
        let sent = match change.clone().decoded() {
            Change::Delta(delta) => Some(delta.entry.newest()),
            _ => None,
        };
        newest(key).into_iter().chain(sent).any(|stamp| refused.contains(&stamp.dot()))
    };
    // A refused write that has since been overwritten cannot be matched to its key. In that case retry all
    // keys, which is harmless.
    let found: BTreeSet<&Bytes> = keys.iter().filter(|key| is_refused(key)).map(|(key, _)| key).collect();
    let all = found.len() < refused.len();
    for item in keys {
        if all || is_refused(&item) {
            let stamped_ms = newest(&item.0).map_or(0, |stamp| stamp.time.millis());
            let ahead = Duration::from_millis(stamped_ms.saturating_sub(now_ms));
            queue.outbox.lock().refuse(item.0, Instant::now() + ahead.max(REFUSED_RETRY_DELAY));
        }
    }
}

/// Test helpers that run a link without a network.
#[cfg(test)]
pub(crate) mod testing {
    use super::*;
    use crate::services::replication::fragmentation::Reassembler;
    use crate::services::replication::receiver::apply;

    /// Delivers everything that `from` has queued for `to`. Returns the number of bytes and frames sent.
    pub(crate) fn carry(from: &Replica, to: &Replica) -> (usize, usize) {
        let queue = from.fanout.queue(&to.node);
        let link = queue.outbox.lock().connected(to.incarnation);
        let (mut bytes, mut frames, mut joiner) = (0, 0, Reassembler::default());
        while let Some(batch) = next_batch(from, &queue, link, BATCHES_IN_FLIGHT) {
            let mut cut = cut(from, batch, TRANSFER_BYTES_LIMIT).expect("it encodes");
            while let Some(piece) = cut.next(|| from.clock.send_time()) {
                frames += 1;
                match piece {
                    Piece::Part(body) => {
                        bytes += body.len();
                        joiner.part(body).expect("there is room");
                    }
                    Piece::Last(body) => {
                        bytes += body.len();
                        let source = ActorId::new(from.incarnation);
                        let (ack, wanted) =
                            apply(to, source, joiner.last(body).expect("own bytes")).expect("own bytes");
                        queue.outbox.lock().send_whole(link, &wanted);
                        let ack = codec::encode(&ack).expect("it fits");
                        acknowledge(from, &queue, (link, to.incarnation), kind::ACK, &ack).expect("in order");
                    }
                }
            }
        }
        (bytes, frames)
    }
}

#[cfg(test)]
mod tests;
