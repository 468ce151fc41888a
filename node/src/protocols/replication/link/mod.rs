//! The sending side of a replication channel, which sends frames and receives acknowledgements.

mod acknowledgement;
mod frame;
mod gathering;
#[cfg(test)]
mod isolation_tests;
mod large;
mod pace;
#[cfg(test)]
mod patch_tests;
#[cfg(test)]
mod promise_tests;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod unit_tests;
mod version_6;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::{ActorId, Hlc};
use rumour_transport::codec::CodecError;
use rumour_transport::{FrameReceiver, FrameSender, Peer, codec};
use tokio::time::{Instant, sleep_until};

use super::ack_timeout::{AckTimeout, HUNG_TIMEOUT};
use super::fragmentation::{Cut, Item, LARGE_BYTES, Outgoing, Piece, TRANSFER_BYTES_LIMIT, process};
use super::log_frame::Flags;
use super::messages::{ChannelError, kind};
use crate::base::fault_points::Limit;
use crate::base::traces::{MessageSpans, SpanKind};
use crate::replica::Replica;
use crate::replica::outbox::{BatchId, LargeBatch, LinkStep, PeerQueue, SendWindow};
use acknowledgement::acknowledge;
use frame::{FRAME_BYTES_LIMIT, FRESH_AGE_MAX, Frame, next_frame};
use gathering::{GATHERING_MIN, Gathering};
use pace::{FLIGHT_TARGET, Pace};

/// The maximum number of unacknowledged frames. At the limit, changes accumulate in the log.
const FRAMES_IN_FLIGHT: usize = 8;
/// The maximum number of unacknowledged frames to a [near](NEAR) peer, unless the next frame is full. Its
/// responses arrive quickly, and each frame costs both sides as much as many records.
const FRAMES_IN_FLIGHT_NEAR: usize = 2;
/// The round-trip time below which a peer counts as near.
const NEAR: Duration = Duration::from_millis(5);

/// Sends a peer's log until the connection breaks. On an idle link, a change is sent immediately.
pub(crate) async fn send(replica: &Replica, peer: &Peer) -> Result<(), ChannelError> {
    let queue = replica.fanout.queue(&peer.info().node);
    let mut channel = peer.open_channel().await?;
    let incarnation = peer.info().incarnation;
    let mut link = replica.foreign_copies().link_queue(&queue, incarnation);
    let mut large = None;
    let ended = loop {
        let (tx, rx) = channel;
        let answers = Answers {
            replica,
            queue: &queue,
            link,
            peer: ActorId::new(incarnation),
            rx,
            ack_timeout: AckTimeout::default(),
            pace: Pace::default(),
            reply: None,
            spans: VecDeque::new(),
            wanted: BTreeSet::new(),
            due: None,
        };
        let mut sender = SendLoop { peer, tx, gathering: Gathering::default(), answers, large };
        let ended = sender.run().await;
        let may_be_too_old = sender
            .answers
            .pace
            .oldest()
            .is_some_and(|sent| (FLIGHT_TARGET..HUNG_TIMEOUT).contains(&sent.elapsed()));
        large = sender.large.take();
        drop(sender);
        let next = match &ended {
            Err(ChannelError::Rejected(wanted)) => queue.outbox.lock().reject(link, wanted),
            // The peer ends the channel at a frame that is too old. Closing the connection would also end its sync sessions.
            Err(ChannelError::Stalled | ChannelError::Stream(_)) if may_be_too_old && peer.is_open() => {
                let mut outbox = queue.outbox.lock();
                outbox.is_latest(link).then(|| outbox.connected(incarnation))
            }
            _ => break ended,
        };
        let Some(next) = next else { break Err(ChannelError::Replaced) };
        link = next;
        channel = match peer.open_channel().await {
            Ok(channel) => channel,
            Err(error) => break Err(error.into()),
        };
    };
    replica.remover().unlink_queue(&queue, link);
    queue.sample(Instant::now());
    // Wake any newer link, which may have found nothing to send while this link had the records in flight.
    queue.wake.notify_one();
    if let Some(batch) = large {
        large::keep_for_next_link(peer, &queue, link, batch).await;
    }
    ended
}

/// The send loop of one link.
struct SendLoop<'a> {
    peer: &'a Peer,
    tx: FrameSender,
    gathering: Gathering,
    answers: Answers<'a>,
    /// The resumable batch in flight.
    large: Option<Arc<LargeBatch>>,
}

/// The response side of a link.
struct Answers<'a> {
    replica: &'a Replica,
    queue: &'a PeerQueue,
    /// The link's number.
    link: u64,
    /// The peer's incarnation.
    peer: ActorId,
    rx: FrameReceiver,
    ack_timeout: AckTimeout,
    pace: Pace,
    /// A frame from the peer that the send loop has yet to handle.
    reply: Option<rumour_transport::Frame>,
    /// The tracing spans of each frame in flight, if this node records spans.
    spans: VecDeque<MessageSpans>,
    /// The keys that the peer wants whole, of the frame that it acknowledges next.
    wanted: BTreeSet<Bytes>,
    /// A time that some frame has yet to state, even if no record follows.
    due: Option<Hlc>,
}

/// A frame in one of the two formats.
enum Encoded {
    Log(Bytes),
    Batch(Cut),
}

impl SendLoop<'_> {
    async fn run(&mut self) -> Result<(), ChannelError> {
        let Answers { replica, queue, link, peer, .. } = self.answers;
        self.resume().await?;
        loop {
            // Take the time before the frame's entries are read.
            let began = Instant::now();
            let gathers_until = self.gathering.until(began);
            let window = self.window(gathers_until.is_some());
            let next = queue.poll(link, window);
            let wakes_at = match next {
                LinkStep::Frame => {
                    if let Some(frame) = next_frame(replica, queue, link, peer).await {
                        self.gathering.sent(
                            began,
                            frame.batch.bytes,
                            frame.batch.header.flags.has(Flags::AWAITED),
                        );
                        self.send_frame(frame, began).await?;
                    }
                    continue;
                }
                LinkStep::Gather => gathers_until,
                LinkStep::Wait => self.answers.due.map(|_| began + GATHERING_MIN),
            };
            tokio::select! {
                biased;
                taken = self.answers.take() => taken?,
                () = sleep_until(wakes_at.unwrap_or(began)), if wakes_at.is_some() => {
                    if next == LinkStep::Wait && self.answers.due.take_if(|due| replica.logged_until() >= *due).is_some() {
                        queue.outbox.lock().follow_up();
                    }
                }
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

    fn window(&self, may_gather: bool) -> SendWindow {
        let faults = self.answers.replica.store.fault_points();
        let rtt = self.peer.rtt();
        let has_room = self.answers.pace.has_room();
        let full_frames = if has_room { faults.limit(Limit::BatchesInFlight, FRAMES_IN_FLIGHT) } else { 0 };
        let frames = if rtt < NEAR { full_frames.min(FRAMES_IN_FLIGHT_NEAR) } else { full_frames };
        SendWindow { frames, full_frames, may_gather, rtt }
    }

    async fn send_frame(
        &mut self,
        Frame { mut batch, logged_until, due }: Frame,
        began: Instant,
    ) -> Result<(), ChannelError> {
        let replica = self.answers.replica;
        // Allow for the maximum skew, because stamps can be ahead of real time and then stand still
        // while it catches up.
        let keep_tombstones = || {
            let oldest = began.checked_sub(FRESH_AGE_MAX + replica.clock.max_skew());
            replica.progress().begin_transfer(oldest.unwrap_or(began))
        };
        let is_large = batch.bytes > LARGE_BYTES;
        let is_renewable = is_large || self.answers.pace.is_slow_for(batch.bytes);
        let mut tombstones = is_renewable.then(keep_tombstones);
        let has_omitted = is_large && self.offer(&mut batch).await?;

        version_6::unmark_for(self.peer.protocol_version(), &mut batch)?;
        let contexts = self.trace(&batch)?;
        let after = self.logs_shown_by(&batch);
        let id = BatchId { link: self.answers.link, end: batch.header.end, read: batch.header.clock };
        let keys = (is_large && !has_omitted).then(|| batch.keys());
        let (units, encoded) = process(batch.bytes, || encode(replica, batch, TRANSFER_BYTES_LIMIT))?;
        if matches!(&encoded, Encoded::Batch(cut) if cut.is_fragmented()) {
            tombstones.get_or_insert_with(keep_tombstones);
        }
        let is_stated = |due: &Hlc| matches!(encoded, Encoded::Log(_)) && *due <= logged_until;
        self.answers.due = self.answers.due.max(due).filter(|due| !is_stated(due));

        if let Some(contexts) = contexts {
            self.send(kind::TRACE, contexts).await?;
        }
        if !after.is_empty() {
            self.send(kind::AFTER, codec::encode(&after)?).await?;
        }
        for body in units {
            self.send(kind::UNITS, body).await?;
        }
        if is_renewable {
            self.send(kind::RENEWABLE, Bytes::new()).await?;
        }
        match encoded {
            Encoded::Log(body) => {
                self.answers.ack_timeout.sent(began);
                self.answers.pace.sent(began, body.len());
                self.send(kind::LOG, body).await?;
            }
            Encoded::Batch(cut) => {
                if let Some(keys) = keys {
                    let pieces = cut.pieces.clone();
                    self.make_resumable(LargeBatch { id, keys, pieces, _tombstones: tombstones.take() })
                        .await?;
                }
                self.answers.pace.sent(began, cut.bytes);
                self.deliver(cut).await?;
            }
        }
        if is_renewable { self.await_merge().await } else { Ok(()) }
    }

    /// Returns the times that other writers' logs should reach at the peer before it merges the frame.
    fn logs_shown_by(&self, batch: &Outgoing) -> BTreeMap<ActorId, Hlc> {
        let replica = self.answers.replica;
        let stamps = batch.items.iter().filter_map(|item| match item {
            Item::Entry(_, entry) => Some(entry.newest()),
            Item::Logged(_) => None,
        });
        let delay_ms = replica.clock.timeouts.notice_delay.as_millis() as u64;
        let mut after = replica.units.shown_by(stamps, batch.header.clock.millis().saturating_sub(delay_ms));
        after.remove(&self.answers.peer);
        after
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

    /// Starts the spans of the frame about to be sent, and returns their contexts for the peer.
    fn trace(&mut self, batch: &Outgoing) -> Result<Option<Bytes>, CodecError> {
        let Some(tracer) = &self.answers.replica.tracer else { return Ok(None) };
        let peer = self.peer.node();
        let mut parents = Vec::new();
        if tracer.follows_any() {
            parents = tracer.writing(peer, batch.keys().iter());
        }
        let spans = tracer.message("replicate", SpanKind::Client, peer, parents);
        let contexts = spans.contexts();
        self.answers.spans.push_back(spans);
        contexts.map(|contexts| codec::encode(&contexts)).transpose()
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
        match frame.kind {
            kind::SEND_WHOLE => self.wanted = codec::decode(&frame.body)?,
            kind::REJECT => return Err(ChannelError::Rejected(std::mem::take(&mut self.wanted))),
            kind::PART_ACK => self.ack_timeout.answered(Instant::now()),
            kind::RENEW | kind::RESUME | kind::OFFER => self.reply = Some(frame),
            kind::ACK => {
                let now = Instant::now();
                self.ack_timeout.answered(now);
                self.pace.acknowledged(now);
                self.spans.pop_front().unwrap_or_default().end(None);
                let wanted = std::mem::take(&mut self.wanted);
                if !wanted.is_empty() {
                    // The peer trusts no time until a frame shows that its request has arrived.
                    self.due = self.due.max(Some(Hlc::ZERO));
                }
                acknowledge(
                    self.replica,
                    self.queue,
                    self.link,
                    self.peer,
                    &codec::decode(&frame.body)?,
                    &wanted,
                )?;
            }
            other => return Err(ChannelError::UnexpectedFrame(other)),
        }
        Ok(())
    }
}

/// Encodes a frame. An entry that is too large to ever be sent is dropped, logged and counted, so that it does not
/// block the rest. Also returns the bodies of the `UNITS` frames that must precede it.
fn encode(
    replica: &Replica,
    mut batch: Outgoing,
    bytes_limit: usize,
) -> Result<(Vec<Bytes>, Encoded), CodecError> {
    let piece_bytes = replica.fanout.whole_entry_bytes();
    if let Some(body) = batch.to_log_frame(piece_bytes) {
        return Ok((Vec::new(), Encoded::Log(body)));
    }
    let mut cut = Cut::new(&batch, piece_bytes, bytes_limit);
    if let Err(CodecError::TooLarge { limit }) = cut {
        let before = batch.items.len();
        let small_bytes = FRAME_BYTES_LIMIT.min(bytes_limit / 2);
        batch.items.retain(|item| matches!(item, Item::Logged(_)) || item.bytes() <= small_bytes);
        let left_out = before - batch.items.len();
        replica.fanout.interrupt_deliveries();
        replica.counters.replication_too_large.add(left_out as u64);
        tracing::error!(left_out, limit, "a key is too large to send to a peer: remove some of its elements");
        cut = Cut::new(&batch, piece_bytes, bytes_limit);
    }
    Ok((batch.to_units_frames(), Encoded::Batch(cut?)))
}

#[cfg(test)]
mod tests;
