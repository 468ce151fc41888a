//! RDB primitives: bytes, lengths and strings. Memory is allocated only for bytes actually read, never for a
//! declared length.

use std::io::{BufRead, Read};

use crc::{CRC_64_REDIS, Crc, Digest, Table};

use super::{Error, SizeLimits};

pub(super) static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

const BAD_LZF: Error = Error::Damaged("a compressed string cannot be decompressed");

/// An RDB byte stream with a running checksum.
pub(super) struct Input<R> {
    pub(super) limits: SizeLimits,
    source: R,
    offset: u64,
    digest: Digest<'static, u64, Table<16>>,
}

/// How a string is stored.
enum Stored {
    Plain { bytes: u64 },
    Integer(i32),
    Lzf { bytes: u64, unpacked_bytes: u64 },
}

impl<R: BufRead> Input<R> {
    pub(super) fn new(source: R) -> Self {
        Self { limits: SizeLimits::default(), source, offset: 0, digest: CRC.digest() }
    }

    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    pub(super) fn checksum(&self) -> u64 {
        self.digest.clone().finalize()
    }

    /// Reads `count` bytes, or fewer at the end of the file.
    pub(super) fn at_most(&mut self, count: u64) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::new();
        self.offset += (&mut self.source).take(count).read_to_end(&mut bytes)? as u64;
        self.digest.update(&bytes);
        Ok(bytes)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let mut bytes = [0; N];
        self.source.read_exact(&mut bytes)?;
        self.offset += N as u64;
        self.digest.update(&bytes);
        Ok(bytes)
    }

    pub(super) fn byte(&mut self) -> Result<u8, Error> {
        self.array().map(u8::from_le_bytes)
    }

    pub(super) fn bytes(&mut self, count: u64) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::new();
        self.pass(count, |piece| bytes.extend_from_slice(piece))?;
        Ok(bytes)
    }

    /// Reads a time in milliseconds since the Unix epoch. Returns `None` for -1, which means never.
    pub(super) fn time_ms(&mut self) -> Result<Option<u64>, Error> {
        let at_ms = i64::from_le_bytes(self.array()?);
        Ok((at_ms != -1).then(|| u64::try_from(at_ms).unwrap_or(0)))
    }

    /// Reads a length, or any other number in the length encoding.
    pub(super) fn length(&mut self) -> Result<u64, Error> {
        let first = self.byte()?;
        self.length_from(first)
    }

    /// Reads a string. A string longer than `bytes_limit` is truncated to a prefix that still exceeds the
    /// limit.
    pub(super) fn string(&mut self, bytes_limit: usize) -> Result<Vec<u8>, Error> {
        match self.stored()? {
            Stored::Integer(number) => Ok(number.to_string().into_bytes()),
            Stored::Lzf { bytes, unpacked_bytes } => self.unpack(bytes, unpacked_bytes, bytes_limit),
            Stored::Plain { bytes } => {
                let kept = self.bytes(bytes.min(bytes_limit as u64 + 1))?;
                self.skip(bytes - kept.len() as u64)?;
                Ok(kept)
            }
        }
    }

    pub(super) fn skip(&mut self, count: u64) -> Result<(), Error> {
        self.pass(count, |_| ())
    }

    pub(super) fn skip_lengths(&mut self, count: u8) -> Result<(), Error> {
        (0..count).try_for_each(|_| self.length().map(drop))
    }

    pub(super) fn skip_string(&mut self) -> Result<(), Error> {
        match self.stored()? {
            Stored::Integer(_) => Ok(()),
            Stored::Plain { bytes } | Stored::Lzf { bytes, .. } => self.skip(bytes),
        }
    }

    fn pass(&mut self, mut count: u64, mut see: impl FnMut(&[u8])) -> Result<(), Error> {
        while count > 0 {
            let buffered = self.source.fill_buf()?;
            let taken = count.min(buffered.len() as u64);
            if taken == 0 {
                return Err(Error::CutOff);
            }
            let piece = &buffered[..taken as usize];
            self.digest.update(piece);
            see(piece);
            self.source.consume(taken as usize);
            self.offset += taken;
            count -= taken;
        }
        Ok(())
    }

    fn length_from(&mut self, first: u8) -> Result<u64, Error> {
        Ok(match first {
            0x00..=0x3F => first.into(),
            0x40..=0x7F => u16::from_be_bytes([first & 0x3F, self.byte()?]).into(),
            0x80 => u32::from_be_bytes(self.array()?).into(),
            0x81 => u64::from_be_bytes(self.array()?),
            _ => return Err(Error::Damaged("a length is invalid")),
        })
    }

    fn stored(&mut self) -> Result<Stored, Error> {
        Ok(match self.byte()? {
            0xC0 => Stored::Integer(i8::from_le_bytes(self.array()?).into()),
            0xC1 => Stored::Integer(i16::from_le_bytes(self.array()?).into()),
            0xC2 => Stored::Integer(i32::from_le_bytes(self.array()?)),
            0xC3 => Stored::Lzf { bytes: self.length()?, unpacked_bytes: self.length()? },
            first => Stored::Plain { bytes: self.length_from(first)? },
        })
    }

    /// Decompresses LZF data, which is a sequence of literal runs and back-references.
    fn unpack(&mut self, bytes: u64, unpacked_bytes: u64, bytes_limit: usize) -> Result<Vec<u8>, Error> {
        let end = self.offset.saturating_add(bytes);
        let mut text = Vec::new();
        while self.offset < end && text.len() <= bytes_limit {
            let step = self.byte()?;
            let high = step >> 5;
            let low = step & 0x1F;
            if high == 0 {
                self.pass(u64::from(low) + 1, |piece| text.extend_from_slice(piece))?;
                continue;
            }
            let more = if high == 7 { self.byte()? } else { 0 };
            let until = text.len() + usize::from(high) + usize::from(more) + 2;
            let back = usize::from(u16::from_be_bytes([low, self.byte()?])) + 1;
            let from = text.len().checked_sub(back).ok_or(BAD_LZF)?;
            // A back-reference may overlap the bytes that it produces.
            while text.len() < until {
                text.extend_from_within(from..text.len().min(from + until - text.len()));
            }
        }
        let unread = end.checked_sub(self.offset).ok_or(BAD_LZF)?;
        self.skip(unread)?;
        let length = text.len() as u64;
        let as_claimed = if unread == 0 { length == unpacked_bytes } else { length < unpacked_bytes };
        if as_claimed { Ok(text) } else { Err(BAD_LZF) }
    }
}
