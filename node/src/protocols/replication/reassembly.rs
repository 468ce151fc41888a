//! Decodes frames, and joins the [pieces](super::fragmentation) of a large batch. Performs no I/O.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::vec;

use bytes::{Buf, Bytes, BytesMut};
use rumour_crdt::{ActorId, Entry, EntryRef, Hlc, Stamp};
use rumour_transport::codec::{self, CodecError};

use super::fragmentation::{LARGE_BYTES, TRANSFER_BYTES_LIMIT};
use super::log_frame::{Flags, LogHeader};
use super::messages::Batch;
use crate::replica::outbox::Records;

/// The maximum number of pieces per batch, because even a short piece uses some memory.
pub(super) const PIECES_LIMIT: usize = TRANSFER_BYTES_LIMIT / (16 * 1024);
/// The size of the blocks that hold a large batch. From this size, glibc maps an allocation separately, so each block
/// returns to the system as soon as it is decoded. Smaller ones stay with the thread that allocated them.
const BLOCK_BYTES: usize = 32 * 1024 * 1024;

/// An error from reassembling a batch. Nothing was applied, except for the entries before a malformed one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum JoinError {
    #[error(
        "a batch has more than {TRANSFER_BYTES_LIMIT} bytes or more than {PIECES_LIMIT} parts: the peer may \
         be newer, or a key may be far above its size limit"
    )]
    TooLong,
    #[error("some parts of a batch are missing")]
    Incomplete,
    #[error(transparent)]
    Codec(#[from] CodecError),
}

/// The reassembly buffer for an incoming batch.
#[derive(Default)]
pub(crate) struct Reassembler {
    pieces: VecDeque<Bytes>,
    bytes: usize,
    /// The unused rest of the latest block.
    block: BytesMut,
    /// The contents of the `UNITS` frames before the batch, and their size.
    flags: Flags,
    attachments: Vec<Bytes>,
    units_bytes: usize,
}

impl Reassembler {
    /// Returns the size of the buffered parts.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Buffers the body of a `UNITS` frame.
    ///
    /// # Errors
    /// Any [`JoinError`].
    pub(crate) fn units(&mut self, body: &Bytes) -> Result<(), JoinError> {
        let (flags, records) = body.split_first().ok_or(JoinError::Incomplete)?;
        let mut records = Records::new(0, records);
        for (_, record) in records.by_ref() {
            self.units_bytes += record.payload.len() + size_of::<Bytes>();
            if self.units_bytes > TRANSFER_BYTES_LIMIT {
                return Err(JoinError::TooLong);
            }
            self.attachments.push(body.slice_ref(record.payload));
        }
        self.flags = Flags(*flags);
        Ok(records.finish()?)
    }

    /// Like [`part`](Self::part), but releases the receive buffers of a large batch, which are up to twice as large
    /// as their parts.
    pub(super) fn compact_part(&mut self, piece: Bytes) -> Result<(), JoinError> {
        if self.bytes < LARGE_BYTES {
            return self.part(piece);
        }
        if self.block.capacity() < piece.len() {
            self.block = BytesMut::with_capacity(BLOCK_BYTES);
        }
        self.block.extend_from_slice(&piece);
        let copy = self.block.split().freeze();
        self.part(copy)
    }

    /// Buffers a part.
    ///
    /// # Errors
    /// Returns [`JoinError::TooLong`] if the batch exceeds the limits. The buffered parts are then useless.
    pub(crate) fn part(&mut self, piece: Bytes) -> Result<(), JoinError> {
        if piece.len() > TRANSFER_BYTES_LIMIT - self.bytes || self.pieces.len() >= PIECES_LIMIT {
            return Err(JoinError::TooLong);
        }
        self.bytes += piece.len();
        self.pieces.push_back(piece);
        Ok(())
    }

    /// Joins the buffered parts and the last piece, leaving the buffer empty. The batch's clock is the send
    /// time of the last piece.
    ///
    /// # Errors
    /// Any [`JoinError`].
    pub(crate) fn last(&mut self, mut piece: Bytes) -> Result<Incoming, JoinError> {
        let flags = std::mem::take(&mut self.flags).with(Flags::AWAITED, true);
        let attachments = std::mem::take(&mut self.attachments);
        self.units_bytes = 0;
        if self.pieces.is_empty() {
            let mut rest = &piece[..];
            let (number, clock, flushed, left) = codec::decode_next(&mut rest)?;
            piece.advance(piece.len() - rest.len());
            if left == 0 && !piece.is_empty() {
                return Err(CodecError::Trailing { extra: piece.len() }.into());
            }
            let entries = Entries::Encoded { left, bytes: piece };
            return Ok(Incoming {
                number,
                clock,
                read: clock,
                flushed,
                header: None,
                flags,
                attachments,
                entries,
            });
        }
        let at = piece.len().checked_sub(2 * size_of::<u64>()).ok_or(JoinError::Incomplete)?;
        let mut trailer = piece.split_off(at);
        let clock = trailer.get_u64_le();
        let bytes = trailer.get_u64_le();
        self.part(piece)?;
        let Self { pieces, bytes: arrived, .. } = std::mem::take(self);
        if arrived as u64 != bytes {
            return Err(JoinError::Incomplete);
        }
        let batch: Batch = codec::decode_pieces::<_, TRANSFER_BYTES_LIMIT>(pieces)?;
        let Batch { number, clock: read, flushed, entries } = batch;
        let entries = Entries::Decoded(entries.into_iter());
        Ok(Incoming {
            number,
            clock: Hlc::from_bits(clock),
            read,
            flushed,
            header: None,
            flags,
            attachments,
            entries,
        })
    }
}

/// A completely received batch or log frame. Its entries are decoded as they are taken, so that their memory can be
/// reused.
pub(crate) struct Incoming {
    pub(super) number: u64,
    pub(super) clock: Hlc,
    /// The sender's clock before it read the entries.
    pub(super) read: Hlc,
    pub(super) flushed: Stamp,
    pub(super) header: Option<LogHeader>,
    pub(super) flags: Flags,
    /// The attachments of a batch. Those of a log frame are among its records.
    pub(super) attachments: Vec<Bytes>,
    entries: Entries,
}

enum Entries {
    /// The `left` remaining entries of a single frame, still encoded.
    Encoded { left: u64, bytes: Bytes },
    /// The remaining records of a log frame.
    Logged { writer: ActorId, bytes: Bytes },
    /// Decoded entries, such as those of a batch that arrived in parts.
    Decoded(vec::IntoIter<(Bytes, Entry)>),
}

impl Incoming {
    /// Decodes the header of a log frame from `writer`.
    pub(crate) fn of_log(mut bytes: Bytes, writer: ActorId) -> Result<Self, JoinError> {
        let mut rest = &bytes[..];
        let header: LogHeader = codec::decode_next(&mut rest)?;
        bytes.advance(bytes.len() - rest.len());
        let LogHeader { end: number, clock, flushed, flags, .. } = header;
        let attachments = Vec::new();
        let entries = Entries::Logged { writer, bytes };
        Ok(Self { number, clock, read: clock, flushed, header: Some(header), flags, attachments, entries })
    }

    /// Returns the records of a log frame.
    pub(super) fn records(&self) -> Option<&Bytes> {
        match &self.entries {
            Entries::Logged { bytes, .. } => Some(bytes),
            Entries::Encoded { .. } | Entries::Decoded(_) => None,
        }
    }

    /// Returns about when the next entry was written, or zero if there is none. The sender's clock would hide the
    /// time that the entry has waited in the log.
    pub(super) fn written(&self) -> Hlc {
        match &self.entries {
            _ if self.is_empty() => Hlc::ZERO,
            Entries::Encoded { .. } => self.read,
            Entries::Logged { writer, bytes } => {
                let first = Records::new(0, bytes)
                    .changes()
                    .next()
                    .and_then(|(_, record)| record.to_entry(*writer).ok());
                first.map_or(Hlc::ZERO, |entry| entry.newest().time)
            }
            Entries::Decoded(entries) => {
                entries.as_slice().first().map_or(Hlc::ZERO, |(_, entry)| entry.newest().time)
            }
        }
    }

    /// Returns whether no entries are left.
    pub(super) fn is_empty(&self) -> bool {
        match &self.entries {
            Entries::Encoded { left, .. } => *left == 0,
            Entries::Logged { bytes, .. } => bytes.is_empty(),
            Entries::Decoded(entries) => entries.as_slice().is_empty(),
        }
    }

    /// Decodes and returns all remaining entries without consuming them.
    pub(crate) fn peek(&mut self) -> Result<Cow<'_, [(Bytes, Entry)]>, CodecError> {
        let mut entries = Vec::new();
        if let Entries::Logged { writer, bytes } = &self.entries {
            // The records stay, because only they show the units and can be merged in place.
            let mut records = Records::new(0, bytes);
            for (_, record) in records.by_ref().filter(|(_, record)| !record.is_attachment()) {
                entries.push((bytes.slice_ref(record.key), record.to_entry(*writer)?));
            }
            records.finish()?;
            return Ok(entries.into());
        }
        if !matches!(self.entries, Entries::Decoded(_)) {
            self.take(usize::MAX, &mut entries)?;
            self.entries = Entries::Decoded(entries.into_iter());
        }
        Ok(Cow::Borrowed(match &self.entries {
            Entries::Decoded(entries) => entries.as_slice(),
            Entries::Encoded { .. } | Entries::Logged { .. } => &[],
        }))
    }

    /// Appends at most `limit` of a batch's next entries to `to`.
    ///
    /// # Errors
    /// Returns [`CodecError`] if the remaining bytes are malformed. Earlier entries may already have been
    /// appended.
    pub(super) fn take(&mut self, limit: usize, to: &mut Vec<(Bytes, Entry)>) -> Result<(), CodecError> {
        match &mut self.entries {
            Entries::Encoded { left, bytes } => {
                let mut rest = &bytes[..];
                for _ in 0..(*left).min(limit as u64) {
                    let (key, entry): (&[u8], EntryRef<'_>) = codec::decode_next(&mut rest)?;
                    let entry =
                        Entry::try_from(entry).map_err(|error| CodecError::Decode(error.to_string()))?;
                    to.push((bytes.slice_ref(key), entry));
                    *left -= 1;
                }
                bytes.advance(bytes.len() - rest.len());
                match bytes.len() {
                    extra if *left == 0 && extra > 0 => Err(CodecError::Trailing { extra }),
                    _ => Ok(()),
                }
            }
            Entries::Logged { .. } => Err(CodecError::Decode("a log frame has records, not entries".into())),
            Entries::Decoded(entries) => {
                to.extend(entries.take(limit));
                Ok(())
            }
        }
    }
}
