//! The records of a log. Each is a tag byte, a key and a payload. The last two follow their lengths in LEB128.

use rumour_crdt::{ActorId, Entry, EntryRef, WriteRecord, varint};
use rumour_transport::codec::{self, CodecError};

/// The bits of a tag that hold the [`PayloadForm`].
const FORM: u8 = 0b11;
/// The record belongs to the same unit as the one before it.
pub(super) const FOLLOWS: u8 = 1 << 2;
/// The record is a delta, not a whole key.
pub(super) const DELTA: u8 = 1 << 3;
/// The writer did not own the key.
pub(super) const FOREIGN: u8 = 1 << 4;
/// The record changes no key. Its payload is the attachment of its unit.
pub(super) const ATTACHMENT: u8 = 1 << 5;
/// The record is a whole foreign key, which the writer did not store.
pub(super) const UNSTORED: u8 = 1 << 6;

/// The content of a record's payload. The two forms without a payload are never sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PayloadForm {
    /// A [`WriteRecord`] of the log's writer.
    Write = 0,
    /// An encoded [`Entry`].
    Entry = 1,
    /// No payload: the whole key is read from the store when it is sent.
    Key = 2,
    /// No payload: the entry is large or a patch, and the log keeps a reference to it.
    Shared = 3,
}

impl PayloadForm {
    #[inline]
    pub(super) fn of(tag: u8) -> Self {
        [Self::Write, Self::Entry, Self::Key, Self::Shared][usize::from(tag & FORM)]
    }

    /// Returns whether the record's bytes are all that a peer needs.
    #[inline]
    pub(crate) fn is_inline(self) -> bool {
        matches!(self, Self::Write | Self::Entry)
    }
}

/// One change of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LogRecord<'a> {
    pub(super) tag: u8,
    pub(crate) key: &'a [u8],
    pub(crate) payload: &'a [u8],
}

impl<'a> LogRecord<'a> {
    /// Returns the record that stands for the whole state of `key`.
    pub(super) fn by_key(key: &'a [u8]) -> Self {
        Self { tag: PayloadForm::Key as u8, key, payload: &[] }
    }

    pub(super) fn attachment(payload: &'a [u8]) -> Self {
        Self { tag: ATTACHMENT, key: &[], payload }
    }

    /// Encodes an entry of the log of `writer` into `payload`. Returns `None` if it is too large for a frame.
    pub(crate) fn of_entry(
        key: &'a [u8],
        entry: &Entry,
        writer: ActorId,
        payload: &'a mut Vec<u8>,
    ) -> Option<Self> {
        payload.clear();
        if WriteRecord::encode(entry, writer, payload) {
            return Some(Self { tag: PayloadForm::Write as u8, key, payload });
        }
        payload.clear();
        codec::encode_onto(payload, entry).ok()?;
        Some(Self { tag: PayloadForm::Entry as u8, key, payload })
    }

    /// Removes the first record from `bytes`. Returns `None` if they do not begin with a complete one.
    #[inline]
    pub(super) fn take(bytes: &mut &'a [u8]) -> Option<Self> {
        let (tag, mut rest) = bytes.split_first()?;
        let record = Self { tag: *tag, key: take_part(&mut rest)?, payload: take_part(&mut rest)? };
        *bytes = rest;
        Some(record)
    }

    #[inline]
    pub(crate) fn put(self, to: &mut Vec<u8>) {
        to.push(self.tag);
        for part in [self.key, self.payload] {
            varint::put(to, part.len() as u64);
            to.extend_from_slice(part);
        }
    }

    #[inline]
    pub(crate) fn form(self) -> PayloadForm {
        PayloadForm::of(self.tag)
    }

    /// Returns whether the record belongs to the same unit as the one before it.
    #[inline]
    pub(crate) fn follows(self) -> bool {
        self.tag & FOLLOWS != 0
    }

    #[inline]
    pub(crate) fn is_attachment(self) -> bool {
        self.tag & ATTACHMENT != 0
    }

    pub(crate) fn is_unstored(self) -> bool {
        self.tag & UNSTORED != 0
    }

    pub(crate) fn is_delta(self) -> bool {
        self.tag & DELTA != 0
    }

    /// Returns whether a foreign copy of the key may be dropped once the owners have this record. That does not hold
    /// for a write to an owned key, which is only a part of what this node has to hand over.
    pub(crate) fn may_release(self) -> bool {
        self.tag & FOREIGN != 0 || self.form() == PayloadForm::Key
    }

    /// Parses the payload of a record of the form [`PayloadForm::Write`].
    #[inline]
    pub(crate) fn to_write(self, writer: ActorId) -> Result<WriteRecord<'a>, CodecError> {
        WriteRecord::parse(self.payload, writer).map_err(|error| CodecError::Decode(error.to_string()))
    }

    /// Decodes the payload.
    pub(crate) fn to_entry(self, writer: ActorId) -> Result<Entry, CodecError> {
        match self.form() {
            PayloadForm::Write => Ok(self.to_write(writer)?.to_entry()),
            PayloadForm::Entry => {
                let mut rest = self.payload;
                let entry: EntryRef<'_> = codec::decode_next(&mut rest)?;
                if !rest.is_empty() {
                    return Err(CodecError::Trailing { extra: rest.len() });
                }
                Entry::try_from(entry).map_err(|error| CodecError::Decode(error.to_string()))
            }
            PayloadForm::Key | PayloadForm::Shared => Err(CodecError::Decode("a record has no entry".into())),
        }
    }
}

#[inline]
fn take_part<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(varint::try_take(bytes)?).ok()?;
    bytes.split_off(..length)
}

/// The records in some bytes of a log, each with its offset.
#[derive(Debug, Clone)]
pub(crate) struct Records<'a> {
    offset: u64,
    bytes: &'a [u8],
}

impl<'a> Records<'a> {
    /// `offset` is that of the first record.
    pub(crate) fn new(offset: u64, bytes: &'a [u8]) -> Self {
        Self { offset, bytes }
    }

    /// Returns the offset of the next record.
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    /// Leaves out the attachments.
    pub(crate) fn changes(self) -> impl Iterator<Item = (u64, LogRecord<'a>)> {
        self.filter(|(_, record)| !record.is_attachment())
    }

    /// Fails unless all bytes were read. The iteration also ends at a truncated record.
    pub(crate) fn finish(self) -> Result<(), CodecError> {
        if self.bytes.is_empty() { Ok(()) } else { Err(CodecError::Trailing { extra: self.bytes.len() }) }
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = (u64, LogRecord<'a>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let offset = self.offset;
        let before = self.bytes.len();
        let record = LogRecord::take(&mut self.bytes)?;
        self.offset += (before - self.bytes.len()) as u64;
        Some((offset, record))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_of_any_length_round_trip_and_truncated_ones_are_refused() {
        for length in [0, 1, 127, 128, 16_383, 16_384] {
            let (part, mut bytes) = (vec![0xff; length], Vec::new());
            let record = LogRecord { tag: PayloadForm::Entry as u8 | FOLLOWS, key: &part, payload: &part };
            record.put(&mut bytes);
            let second = 7 + bytes.len() as u64;
            LogRecord::by_key(b"k").put(&mut bytes);
            assert_eq!(
                Vec::from_iter(Records::new(7, &bytes)),
                [(7, record), (second, LogRecord::by_key(b"k"))]
            );
            let mut truncated = Records::new(7, &bytes[..bytes.len() - 1]);
            assert_eq!(truncated.by_ref().count(), 1);
            assert!(truncated.finish().is_err());
        }
        assert_eq!(LogRecord::take(&mut &[0xff; 32][..]), None);
    }
}
