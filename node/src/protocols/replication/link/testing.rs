//! Runs a link without a network.

use futures_util::FutureExt;
use rumour_crdt::ActorId;

use super::acknowledgement::acknowledge;
use super::frame::{Frame, next_frame};
use super::{Encoded, encode};
use crate::protocols::replication::fragmentation::{Piece, TRANSFER_BYTES_LIMIT};
use crate::protocols::replication::log_frame::ChannelProgress;
use crate::protocols::replication::merge::apply;
use crate::protocols::replication::reassembly::{Incoming, Reassembler};
use crate::replica::Replica;
use crate::replica::outbox::PeerQueue;

/// Builds a frame that need not wait for another thread.
pub(super) fn frame_of(replica: &Replica, queue: &PeerQueue, link: u64, peer: ActorId) -> Option<Frame> {
    next_frame(replica, queue, link, peer).now_or_never().expect("no write is open")
}

/// A link that stays connected, so that later writes are sent as they were logged.
pub(crate) struct Wire<'a> {
    from: &'a Replica,
    to: &'a Replica,
    link: u64,
    progress: ChannelProgress,
    /// The number of frames for which the receiver has paused its commands.
    pub(super) pauses: usize,
}

impl<'a> Wire<'a> {
    pub(crate) fn connect(from: &'a Replica, to: &'a Replica) -> Self {
        let link = from.foreign_copies().link_queue(&from.fanout.queue(&to.node), to.incarnation);
        Self { from, to, link, progress: ChannelProgress::default(), pauses: 0 }
    }

    /// Delivers the next frame, if there is one. Returns the number of bytes and pieces sent.
    pub(crate) fn step(&mut self) -> Option<(usize, usize)> {
        let Self { from, to, .. } = *self;
        let queue = from.fanout.queue(&to.node);
        let peer = ActorId::new(to.incarnation);
        let (frame, writer) = (frame_of(from, &queue, self.link, peer)?, ActorId::new(from.incarnation));
        let (mut bytes, mut pieces, mut joiner) = (0, 0, Reassembler::default());
        let (units, encoded) = encode(from, frame.batch, TRANSFER_BYTES_LIMIT).expect("it encodes");
        for body in &units {
            joiner.units(body).expect("own bytes");
        }
        let incoming = match encoded {
            Encoded::Log(body) => {
                (bytes, pieces) = (body.len(), 1);
                Incoming::of_log(body, writer)
            }
            Encoded::Batch(mut cut) => loop {
                let piece = cut.next(|| from.clock.send_time()).expect("a batch has an end");
                let (Piece::Part(body) | Piece::Last(body)) = &piece;
                (bytes, pieces) = (bytes + body.len(), pieces + 1);
                match piece {
                    Piece::Part(body) => joiner.part(body).expect("there is room"),
                    Piece::Last(body) => break joiner.last(body),
                }
            },
        };
        let (ack, wanted) =
            apply(to, writer, incoming.expect("own bytes"), &mut self.progress, || self.pauses += 1)
                .expect("own bytes");
        match ack {
            Some(ack) => acknowledge(from, &queue, self.link, peer, &ack, &wanted).expect("in order"),
            None => {
                self.link = queue.outbox.lock().reject(self.link, &wanted).expect("it is the latest");
                self.progress = ChannelProgress::default();
            }
        }
        Some((bytes, pieces))
    }

    /// Delivers everything that is logged. Returns the number of bytes and pieces sent.
    pub(crate) fn carry(&mut self) -> (usize, usize) {
        std::iter::from_fn(|| self.step()).fold((0, 0), |all, one| (all.0 + one.0, all.1 + one.1))
    }
}

/// Delivers everything that `from` has logged for `to`, over a new link. Returns the number of bytes and pieces sent.
pub(crate) fn carry(from: &Replica, to: &Replica) -> (usize, usize) {
    Wire::connect(from, to).carry()
}
