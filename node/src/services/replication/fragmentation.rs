//! Encodes and decodes frames. Splits large batches into pieces at the sender, and reassembles them at the receiver.
//! Performs no I/O.
//!
//! All pieces but the last are sent in `PART` frames, and the last in a `BATCH` frame. If there are several
//! pieces, the last one ends with a 16-byte trailer: the sender's clock at send time, because the clock
//! inside the batch may be old by then, and the total length of all pieces.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;
use std::vec;

use bytes::{Buf, Bytes};
use rumour_crdt::{ActorId, Entry, EntryRef, Hlc, Stamp};
use rumour_transport::codec;
use rumour_transport::codec::{CodecError, Pieces};

use super::log_frame::LogHeader;
use super::messages::Batch;
use crate::base::worker;
use crate::replica::limits::PAYLOAD_BYTES_LIMIT;
use crate::replica::outbox::{Form, Record, Records};

/// The maximum size of a piece in bytes. It is about one ordinary batch, so that responses on a slow link are
/// frequent enough.
const PIECE_BYTES_LIMIT: usize = 256 * 1024;
/// The maximum size of a transferred batch in bytes. Each side of a partition may grow a key to its size
/// limit, and a merge is never refused, so there must be room for several times that limit.
pub(super) const TRANSFER_BYTES_LIMIT: usize = 4 * PAYLOAD_BYTES_LIMIT;
/// The maximum number of pieces per batch, because even a short piece uses some memory.
const PIECES_LIMIT: usize = TRANSFER_BYTES_LIMIT / 4096;

/// The maximum size of a frame's header in bytes.
const HEAD_BYTES: usize = 11 * 9;

/// Encodes, decodes or merges a batch of `bytes`. A large one takes so long that the thread's other tasks, such as
/// failure detection, must move to another thread.
pub(super) fn process<R>(bytes: usize, work: impl FnOnce() -> R) -> R {
    const LARGE_BYTES: usize = 2 * 1024 * 1024;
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
                    keys.extend(Records::new(0, bytes).map(|(_, it)| bytes.slice_ref(it.key)));
                }
            }
        }
        keys
    }

    /// Returns the body of a log frame, or `None` if the items need more than one piece of `piece_bytes`.
    pub(super) fn to_log_frame(&self, piece_bytes: usize) -> Option<Bytes> {
        let piece_bytes = piece_bytes.min(PIECE_BYTES_LIMIT);
        if self.bytes > piece_bytes {
            return None;
        }
        let (mut body, mut payload) = (Vec::with_capacity(HEAD_BYTES + self.bytes), Vec::new());
        codec::encode_onto(&mut body, &self.header).ok()?;
        for item in &self.items {
            match item {
                Item::Entry(key, entry) => {
                    Record::of_entry(key, entry, self.writer, &mut payload)?.put(&mut body);
                }
                Item::Logged(bytes) => body.extend_from_slice(bytes),
            }
        }
        (self.items.is_empty() || body.len() <= piece_bytes).then(|| body.into())
    }
}

/// An outgoing batch, split into pieces.
pub(super) struct Cut {
    pieces: VecDeque<Vec<u8>>,
    in_parts: bool,
    /// The total size of all pieces.
    bytes: usize,
}

/// The next piece of a batch to send.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Piece {
    /// A piece that is followed by more.
    Part(Bytes),
    /// The piece that completes the batch.
    Last(Bytes),
}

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
            Item::Logged(bytes) => Records::new(0, bytes).count() as u64,
        });
        let LogHeader { end, clock, flushed, .. } = batch.header;
        pieces.encode(&(end, clock, flushed, entries.sum::<u64>()))?;
        for item in &batch.items {
            match item {
                Item::Entry(key, entry) => pieces.encode(&(key, &**entry))?,
                Item::Logged(bytes) => {
                    for (_, record) in Records::new(0, bytes) {
                        pieces.encode(&bytes.slice_ref(record.key))?;
                        match record.form() {
                            Form::Entry => pieces.append(record.payload)?,
                            _ => pieces.encode(&record.to_entry(batch.writer)?)?,
                        }
                    }
                }
            }
        }
        let pieces = pieces.finish();
        Ok(Self { in_parts: pieces.len() > 1, bytes: pieces.iter().map(Vec::len).sum(), pieces })
    }

    /// Returns whether the batch needs more than one frame.
    pub(super) fn is_fragmented(&self) -> bool {
        self.in_parts
    }

    /// Returns the next piece, or `None` after the last. `clock` supplies the current time for the trailer,
    /// if there is one.
    pub(super) fn next(&mut self, clock: impl FnOnce() -> Hlc) -> Option<Piece> {
        let mut piece = self.pieces.pop_front()?;
        if !self.pieces.is_empty() {
            return Some(Piece::Part(piece.into()));
        }
        if self.in_parts {
            piece.extend_from_slice(&clock().bits().to_le_bytes());
            piece.extend_from_slice(&(self.bytes as u64).to_le_bytes());
        }
        Some(Piece::Last(piece.into()))
    }
}

/// The reassembly buffer for an incoming batch. Each link has its own, which is dropped with the link.
#[derive(Default)]
pub(crate) struct Reassembler {
    pieces: VecDeque<Bytes>,
    bytes: usize,
}

impl Reassembler {
    /// Returns the size of the buffered parts.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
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
        if self.pieces.is_empty() {
            let mut rest = &piece[..];
            let (number, clock, flushed, left) = codec::decode_next(&mut rest)?;
            piece.advance(piece.len() - rest.len());
            if left == 0 && !piece.is_empty() {
                return Err(CodecError::Trailing { extra: piece.len() }.into());
            }
            let entries = Entries::Encoded { left, bytes: piece };
            return Ok(Incoming { number, clock, read: clock, flushed, header: None, entries });
        }
        let at = piece.len().checked_sub(2 * size_of::<u64>()).ok_or(JoinError::Incomplete)?;
        let mut trailer = piece.split_off(at);
        let (clock, bytes) = (trailer.get_u64_le(), trailer.get_u64_le());
        self.part(piece)?;
        let Self { pieces, bytes: arrived } = std::mem::take(self);
        if arrived as u64 != bytes {
            return Err(JoinError::Incomplete);
        }
        let batch: Batch = codec::decode_pieces::<_, TRANSFER_BYTES_LIMIT>(pieces)?;
        let Batch { number, clock: read, flushed, entries } = batch;
        let entries = Entries::Decoded(entries.into_iter());
        Ok(Incoming { number, clock: Hlc::from_bits(clock), read, flushed, header: None, entries })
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
        let (LogHeader { end, clock, flushed, .. }, entries) = (header, Entries::Logged { writer, bytes });
        Ok(Self { number: end, clock, read: clock, flushed, header: Some(header), entries })
    }

    /// Returns the records of a log frame.
    pub(super) fn records(&self) -> Option<&[u8]> {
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
                let first =
                    Records::new(0, bytes).next().and_then(|(_, record)| record.to_entry(*writer).ok());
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
            let copy = Entries::Logged { writer: *writer, bytes: bytes.clone() };
            Self { entries: copy, ..*self }.take(usize::MAX, &mut entries)?;
            return Ok(entries.into());
        }
        self.take(usize::MAX, &mut entries)?;
        self.entries = Entries::Decoded(entries.into_iter());
        Ok(Cow::Borrowed(match &self.entries {
            Entries::Decoded(entries) => entries.as_slice(),
            Entries::Encoded { .. } | Entries::Logged { .. } => &[],
        }))
    }

    /// Appends at most `limit` of the next entries to `to`.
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
            Entries::Logged { writer, bytes } => {
                let mut records = Records::new(0, bytes);
                let mut taken = 0;
                for (_, record) in records.by_ref().take(limit) {
                    to.push((bytes.slice_ref(record.key), record.to_entry(*writer)?));
                    taken += 1;
                }
                let read = records.offset() as usize;
                if taken < limit {
                    records.finish()?;
                }
                bytes.advance(read);
                Ok(())
            }
            Entries::Decoded(entries) => {
                to.extend(entries.take(limit));
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rumour_crdt::Minter;

    use super::*;
    use crate::replica::outbox::FrameEnd;

    fn batch(values: &[Vec<u8>]) -> Batch {
        let mut minter = Minter::new(ActorId::new(1));
        let mut entry = |value: &Vec<u8>| {
            let stamp = minter.mint(1_000, None);
            (Bytes::from(value.clone()), Entry::value(value.clone().into(), None, stamp, None))
        };
        let entries = values.iter().map(&mut entry).collect();
        Batch { number: 7, clock: Hlc::from_parts(1_000, 0), flushed: Stamp::ZERO, entries }
    }

    fn outgoing(batch: &Batch) -> Outgoing {
        let Batch { number, clock, flushed, entries } = batch.clone();
        let writer = ActorId::new(1);
        // Every second item is a record of the log.
        let item = |(at, (key, entry)): (usize, (Bytes, Entry))| match at % 2 {
            0 => Item::Entry(key, Arc::new(entry)),
            _ => {
                let mut bytes = Vec::new();
                Record::of_entry(&key, &entry, writer, &mut Vec::new()).unwrap().put(&mut bytes);
                Item::Logged(bytes.into())
            }
        };
        let header =
            LogHeader::new(FrameEnd { end: number, ..FrameEnd::default() }, (clock, flushed), (clock, 0));
        Outgoing { header, writer, items: entries.into_iter().enumerate().map(item).collect(), bytes: 0 }
    }

    fn later() -> Hlc {
        Hlc::from_parts(2_000, 3)
    }

    fn whole(mut incoming: Incoming) -> Result<Batch, JoinError> {
        let mut entries = Vec::new();
        while !incoming.is_empty() {
            incoming.take(3, &mut entries)?;
        }
        let Incoming { number, clock, flushed, .. } = incoming;
        Ok(Batch { number, clock, flushed, entries })
    }

    /// Splits and reassembles a batch. Returns the result with the number of frames.
    fn carry(
        joiner: &mut Reassembler,
        batch: &Batch,
        piece_bytes: usize,
    ) -> Result<(Batch, usize), JoinError> {
        let mut cut = Cut::new(&outgoing(batch), piece_bytes, TRANSFER_BYTES_LIMIT)?;
        let mut frames = 0;
        while let Some(piece) = cut.next(later) {
            frames += 1;
            match piece {
                Piece::Part(piece) => joiner.part(piece)?,
                Piece::Last(piece) => return Ok((whole(joiner.last(piece)?)?, frames)),
            }
        }
        panic!("a batch has an end");
    }

    proptest! {
        #[test]
        fn a_batch_survives_pieces_of_any_length(
            values in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..80), 0..8),
            piece_bytes in 1_usize..600,
        ) {
            let (sent, mut joiner) = (batch(&values), Reassembler::default());
            let bytes = codec::encode(&sent).unwrap().len();
            // Run twice to check that the first batch leaves no state behind.
            for _ in 0..2 {
                let (arrived, frames) = carry(&mut joiner, &sent, piece_bytes).unwrap();
                prop_assert_eq!(frames, bytes.div_ceil(piece_bytes));
                let clock = if frames > 1 { later() } else { sent.clock };
                prop_assert_eq!(&arrived, &Batch { clock, ..sent.clone() });
            }
        }

        #[test]
        fn log_frame_has_the_entries_of_the_batch_and_survives_no_truncation(
            values in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..200), 1..8),
            (at, flip) in (any::<prop::sample::Index>(), 1_u8..),
        ) {
            let sent = batch(&values);
            let body = outgoing(&sent).to_log_frame(PIECE_BYTES_LIMIT).unwrap();
            let decode = |body: Bytes| whole(Incoming::of_log(body, ActorId::new(1))?);
            let mut peeked = Incoming::of_log(body.clone(), ActorId::new(1)).unwrap();
            prop_assert_eq!(&peeked.peek().unwrap().into_owned(), &sent.entries);
            prop_assert!(peeked.records().is_some());
            prop_assert_eq!(decode(body.clone()), Ok(sent));
            prop_assert!(decode(body.slice(..body.len() - 1)).is_err());
            let mut corrupt = body.to_vec();
            corrupt[at.index(body.len())] ^= flip;
            let _ = decode(corrupt.into());
        }

        #[test]
        fn batch_with_missing_part_is_rejected(piece_bytes in 1_usize..40, missing in any::<prop::sample::Index>()) {
            let mut cut = Cut::new(&outgoing(&batch(&[vec![b'v'; 100]])), piece_bytes, TRANSFER_BYTES_LIMIT).unwrap();
            let missing = missing.index(cut.pieces.len() - 1);
            let mut joiner = Reassembler::default();
            for turn in 0.. {
                match cut.next(later) {
                    Some(Piece::Part(_)) if turn == missing => {}
                    Some(Piece::Part(piece)) => joiner.part(piece).unwrap(),
                    Some(Piece::Last(piece)) => {
                        prop_assert_eq!(joiner.last(piece).err(), Some(JoinError::Incomplete));
                        break;
                    }
                    None => panic!("a batch has an end"),
                }
            }
        }
    }

    #[test]
    fn small_batch_is_sent_as_one_plain_frame() {
        let sent = batch(&[vec![1; 1000]]);
        let mut cut = Cut::new(&outgoing(&sent), PIECE_BYTES_LIMIT, TRANSFER_BYTES_LIMIT).unwrap();
        assert!(!cut.is_fragmented());
        assert_eq!(cut.next(later), Some(Piece::Last(codec::encode(&sent).unwrap())));
        assert_eq!(cut.next(later), None);
    }

    #[test]
    fn parts_beyond_the_limit_are_refused() {
        let mut joiner = Reassembler::default();
        // Cloning one buffer uses no additional memory.
        let piece = Bytes::from(vec![0; PIECE_BYTES_LIMIT]);
        for _ in 0..TRANSFER_BYTES_LIMIT / PIECE_BYTES_LIMIT {
            assert_eq!(joiner.part(piece.clone()), Ok(()));
        }
        assert_eq!(joiner.part(Bytes::from_static(b"x")), Err(JoinError::TooLong));
        let mut joiner = Reassembler::default();
        for _ in 0..PIECES_LIMIT {
            assert_eq!(joiner.part(Bytes::new()), Ok(()));
        }
        assert_eq!(joiner.part(Bytes::new()), Err(JoinError::TooLong));
    }

    #[test]
    fn a_last_piece_that_is_too_short_is_refused() {
        let mut joiner = Reassembler::default();
        joiner.part(Bytes::from_static(b"part")).unwrap();
        assert_eq!(joiner.last(Bytes::from_static(b"short")).err(), Some(JoinError::Incomplete));
    }
}
