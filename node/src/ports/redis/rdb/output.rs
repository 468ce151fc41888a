//! Writes RDB primitives and listpacks. Nothing is compressed, because servers choose their own encoding
//! when they load a value.

use super::input::CRC;
use super::packed::END;

const LISTPACK_HEADER_BYTES: usize = 6;

/// The payload of one value, while it is being written.
#[derive(Default)]
pub(super) struct Output(Vec<u8>);

/// A listpack, while it is being written.
#[derive(Default)]
pub(super) struct Listpack {
    items: Vec<u8>,
    len: usize,
}

impl Output {
    pub(super) fn new(type_code: u8) -> Self {
        Self(vec![type_code])
    }

    pub(super) fn bytes(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    /// Writes a length, or any other number in the length encoding.
    pub(super) fn length(&mut self, length: u64) {
        let (marker, digits) = match length {
            0..0x40 => (length as u8, 0),
            0x40..0x4000 => (0x40 | (length >> 8) as u8, 1),
            0x4000..=0xFFFF_FFFF => (0x80, 4),
            _ => (0x81, 8),
        };
        self.0.push(marker);
        self.bytes(&length.to_be_bytes()[8 - digits..]);
    }

    pub(super) fn string(&mut self, string: &[u8]) {
        self.length(string.len() as u64);
        self.bytes(string);
    }

    #[cfg(feature = "binary")]
    pub(super) fn written(&self) -> &[u8] {
        &self.0
    }

    /// Appends the RDB version and the checksum.
    pub(super) fn finish(mut self, version: u16) -> Vec<u8> {
        self.bytes(&version.to_le_bytes());
        self.bytes(&CRC.checksum(&self.0).to_le_bytes());
        self.0
    }
}

impl Listpack {
    /// Returns the number of items.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn integers(&mut self, numbers: &[i64]) {
        for &number in numbers {
            let digits = number.to_le_bytes();
            match number {
                0..0x80 => self.item(&digits[..1], &[]),
                -0x8000..0x8000 => self.item(&[0xF1], &digits[..2]),
                _ => self.item(&[0xF4], &digits),
            }
        }
    }

    pub(super) fn string(&mut self, string: &[u8]) {
        let [low, second, third, high] = (string.len() as u32).to_le_bytes();
        match string.len() {
            0..0x40 => self.item(&[0x80 | low], string),
            0x40..0x1000 => self.item(&[0xE0 | second, low], string),
            _ => self.item(&[0xF0, low, second, third, high], string),
        }
    }

    pub(super) fn finish(self) -> Vec<u8> {
        let bytes = (LISTPACK_HEADER_BYTES + self.items.len() + 1) as u32;
        let count = u16::try_from(self.len).unwrap_or(u16::MAX);
        [&bytes.to_le_bytes()[..], &count.to_le_bytes(), &self.items, &[END]].concat()
    }

    /// Writes an item, followed by its length for readers that go backwards.
    fn item(&mut self, head: &[u8], body: &[u8]) {
        self.items.extend_from_slice(head);
        self.items.extend_from_slice(body);
        self.len += 1;
        let bytes = head.len() + body.len();
        // Redis 7.0 takes one more byte for a length that exactly fills two or more groups of seven bits.
        let groups = if bytes < 0x80 { 1 } else { (bytes + 1).ilog2() / 7 + 1 };
        for group in (0..groups).rev() {
            let has_more = if group + 1 == groups { 0 } else { 0x80 };
            self.items.push((bytes >> (7 * group)) as u8 & 0x7F | has_more);
        }
    }
}
