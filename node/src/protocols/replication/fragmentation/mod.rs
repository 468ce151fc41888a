//! Encodes frames, and splits large batches into pieces. Performs no I/O.
//!
//! All pieces but the last are sent in `PART` frames, and the last in a `BATCH` frame. If there are several
//! pieces, the last one ends with a 16-byte trailer: the sender's clock at send time, because the clock
//! inside the batch may be old by then, and the total length of all pieces. A batch has no room for
//! flags and attachments, so `UNITS` frames precede it.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use rumour_crdt::{ActorId, Entry, Hlc};
use rumour_transport::codec::{self, CodecError, Pieces};

use super::log_frame::{Flags, LogHeader};
use crate::base::worker;
use crate::replica::outbox::{LogRecord, PayloadForm, Records};
use crate::replica::state::limits::PAYLOAD_BYTES_MAX;

/// The maximum size of a piece in bytes. It is about one ordinary batch, so that responses on a slow link are
/// frequent enough.
const PIECE_BYTES_LIMIT: usize = 256 * 1024;
/// The maximum size of a transferred batch in bytes. Each side of a partition may grow a key to its size
/// limit, and a merge is never refused, so there must be room for several times that limit.
pub(super) const TRANSFER_BYTES_LIMIT: usize = PAYLOAD_BYTES_MAX.saturating_mul(4);
/// The size above which a batch is large.
pub(super) const LARGE_BYTES: usize = 2 * 1024 * 1024;

/// The maximum size of a frame's header in bytes.
const HEAD_BYTES: usize = 11 * 9;

/// Encodes, decodes or merges a batch of `bytes`. A large one takes so long that the thread's other tasks, such as
/// failure detection, must move to another thread.
pub(super) fn process<R>(bytes: usize, work: impl FnOnce() -> R) -> R {
    if bytes > LARGE_BYTES { worker::occupy(work) } else { work() }
}

/// The content of a frame that is to be sent.
#[derive(Debug)]
pub(super) struct Outgoing {
    pub(super) header: LogHeader,
    pub(super) writer: ActorId,
    pub(super) items: Vec<Item>,
    /// The approximate encoded size of the items, in bytes.
    pub(super) bytes: usize,
}

/// A part of a frame.
#[derive(Debug)]
pub(super) enum Item {
    /// A key with its entry.
    Entry(Bytes, Arc<Entry>),
    /// Inline records of a log.
    Logged(Bytes),
}

impl Item {
    /// Returns the approximate encoded size in bytes.
    pub(super) fn bytes(&self) -> usize {
        const STAMPS_BYTES: usize = 64;
        match self {
            Self::Entry(key, entry) => key.len() + entry.payload_bytes() + STAMPS_BYTES,
            Self::Logged(bytes) => bytes.len(),
        }
    }
}

impl Outgoing {
    /// Returns the key of each entry and record.
    pub(super) fn keys(&self) -> Vec<Bytes> {
        let mut keys = Vec::new();
        for item in &self.items {
            match item {
                Item::Entry(key, _) => keys.push(key.clone()),
                Item::Logged(bytes) => {
                    keys.extend(Records::new(0, bytes).changes().map(|(_, it)| bytes.slice_ref(it.key)));
                }
            }
        }
        keys
    }

    /// Returns the bodies of the `UNITS` frames that precede these items in a batch.
    pub(super) fn to_units_frames(&self) -> Vec<Bytes> {
        let flags = self.header.flags;
        if !flags.has(Flags::UNITS) {
            return Vec::new();
        }
        let mut bodies = Vec::new();
        let mut body = vec![flags.0];
        for item in &self.items {
            let Item::Logged(bytes) = item else { continue };
            for (_, record) in Records::new(0, bytes).filter(|(_, record)| record.is_attachment()) {
                if body.len() >= PIECE_BYTES_LIMIT {
                    bodies.push(std::mem::replace(&mut body, vec![flags.0]).into());
                }
                record.put(&mut body);
            }
        }
        bodies.push(body.into());
        bodies
    }

    /// Returns the body of a log frame, or `None` if the items need more than one piece of `piece_bytes`.
    pub(super) fn to_log_frame(&self, piece_bytes: usize) -> Option<Bytes> {
        let piece_bytes = piece_bytes.min(PIECE_BYTES_LIMIT);
        if self.bytes > piece_bytes {
            return None;
        }
        let mut body = Vec::with_capacity(HEAD_BYTES + self.bytes);
        let mut payload = Vec::new();
        codec::encode_onto(&mut body, &self.header).ok()?;
        for item in &self.items {
            match item {
                Item::Entry(key, entry) => {
                    LogRecord::of_entry(key, entry, self.writer, &mut payload)?.put(&mut body);
                }
                Item::Logged(bytes) => body.extend_from_slice(bytes),
            }
        }
        (self.items.is_empty() || body.len() <= piece_bytes).then(|| body.into())
    }
}

/// An outgoing batch, split into pieces.
pub(super) struct Cut {
    pub(super) pieces: VecDeque<Bytes>,
    in_parts: bool,
    /// The total size of all pieces.
    pub(super) bytes: usize,
}

/// The next piece of a batch to send.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Piece {
    /// A piece that is followed by more.
    Part(Bytes),
    /// The piece that completes the batch.
    Last(Bytes),
}

impl Cut {
    /// Splits a batch into pieces of at most `piece_bytes`.
    ///
    /// # Errors
    /// Returns [`CodecError::TooLarge`] if the batch exceeds `bytes_limit`, which is [`TRANSFER_BYTES_LIMIT`]
    /// except in tests.
    pub(super) fn new(batch: &Outgoing, piece_bytes: usize, bytes_limit: usize) -> Result<Self, CodecError> {
        let piece_bytes = piece_bytes.clamp(1, PIECE_BYTES_LIMIT);
        let mut pieces = Pieces::new(piece_bytes, bytes_limit, HEAD_BYTES + batch.bytes);
        let entries = batch.items.iter().map(|item| match item {
            Item::Entry(..) => 1,
            Item::Logged(bytes) => Records::new(0, bytes).changes().count() as u64,
        });
        let LogHeader { end, clock, flushed, .. } = batch.header;
        pieces.encode(&(end, clock, flushed, entries.sum::<u64>()))?;
        for item in &batch.items {
            match item {
                Item::Entry(key, entry) => pieces.encode(&(key, &**entry))?,
                Item::Logged(bytes) => {
                    for (_, record) in Records::new(0, bytes).changes() {
                        pieces.encode(&bytes.slice_ref(record.key))?;
                        match record.form() {
                            PayloadForm::Entry => pieces.append(record.payload)?,
                            _ => pieces.encode(&record.to_entry(batch.writer)?)?,
                        }
                    }
                }
            }
        }
        Ok(Self::resumed(pieces.finish().into_iter().map(Bytes::from).collect(), 0))
    }

    /// Continues a batch of which the peer has `received` parts. The last piece is always sent.
    pub(super) fn resumed(mut pieces: VecDeque<Bytes>, received: usize) -> Self {
        let parts = pieces.len().saturating_sub(1);
        let bytes = pieces.iter().map(Bytes::len).sum();
        pieces.drain(..received.min(parts));
        Self { pieces, in_parts: parts > 0, bytes }
    }

    /// Returns whether the batch needs more than one frame.
    pub(super) fn is_fragmented(&self) -> bool {
        self.in_parts
    }

    /// Returns the next piece, or `None` after the last. `clock` supplies the current time for the trailer,
    /// if there is one.
    pub(super) fn next(&mut self, clock: impl FnOnce() -> Hlc) -> Option<Piece> {
        let piece = self.pieces.pop_front()?;
        if !self.pieces.is_empty() {
            return Some(Piece::Part(piece));
        }
        let mut piece = Vec::from(piece);
        if self.in_parts {
            piece.extend_from_slice(&clock().bits().to_le_bytes());
            piece.extend_from_slice(&(self.bytes as u64).to_le_bytes());
        }
        Some(Piece::Last(piece.into()))
    }
}

#[cfg(test)]
mod tests;
