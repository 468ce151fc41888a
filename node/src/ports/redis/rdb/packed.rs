//! Small collections, which servers pack into one string: ziplists (until Redis 6), listpacks and intsets.

use std::io::BufRead;

use super::Error;
use super::input::Input;

const BROKEN: Error = Error::Damaged("a packed collection is malformed");
pub(super) const END: u8 = 0xFF;

#[derive(Clone, Copy)]
pub(super) enum Packing {
    Ziplist,
    Listpack,
    Intset,
}

/// The items of a packed collection, with numbers as text.
#[derive(Clone)]
pub(super) struct Items<'a> {
    packing: Packing,
    rest: &'a [u8],
    /// The number of remaining items. `None` if the count was too large for the header.
    left: Option<usize>,
    /// The size of each number in an intset.
    number_bytes: usize,
}

impl<'a> Items<'a> {
    pub(super) fn new(packing: Packing, packed: &'a [u8]) -> Result<Self, Error> {
        let mut items = Self { packing, rest: packed, left: None, number_bytes: 0 };
        let bytes = u32::from_le_bytes(items.array()?) as usize;
        if let Packing::Intset = packing {
            items.number_bytes = bytes;
            items.left = Some(u32::from_le_bytes(items.array()?) as usize);
            return if matches!(bytes, 2 | 4 | 8) { Ok(items) } else { Err(BROKEN) };
        }
        if let Packing::Ziplist = packing {
            // Skip the offset of the last item.
            items.take(4)?;
        }
        let count = u16::from_le_bytes(items.array()?);
        items.left = (count != u16::MAX).then_some(count.into());
        items.rest = items.rest.strip_suffix(&[END]).ok_or(BROKEN)?;
        if bytes == packed.len() { Ok(items) } else { Err(BROKEN) }
    }

    pub(super) fn is_done(&self) -> bool {
        self.rest.is_empty() && self.left.is_none_or(|left| left == 0)
    }

    /// Reads the next item. Fails if there is none.
    pub(super) fn item(&mut self) -> Result<Vec<u8>, Error> {
        if let Some(left) = &mut self.left {
            *left = left.checked_sub(1).ok_or(BROKEN)?;
        }
        match self.packing {
            Packing::Ziplist => self.ziplist_item(),
            Packing::Listpack => self.listpack_item(),
            Packing::Intset => self.integer(self.number_bytes),
        }
    }

    /// Reads the next item as a number.
    pub(super) fn number<T: std::str::FromStr>(&mut self) -> Result<T, Error> {
        number(&self.item()?)
    }

    pub(super) fn skip(&mut self, count: u64) -> Result<(), Error> {
        (0..count).try_for_each(|_| self.item().map(drop))
    }

    pub(super) fn skip_rest(&mut self) {
        self.rest = &[];
        self.left = None;
    }

    /// Skips an item of a listpack. If its trailing length is [padded](super::padding), returns the distance of the
    /// padding from the end of the listpack.
    #[cfg(feature = "binary")]
    pub(super) fn skip_and_find_padding(&mut self) -> Result<Option<usize>, Error> {
        let mut ahead = self.clone();
        ahead.listpack_content()?;
        self.skip(1)?;
        Ok(ahead.rest.starts_with(&[0]).then_some(ahead.rest.len() + size_of_val(&END)))
    }

    fn ziplist_item(&mut self) -> Result<Vec<u8>, Error> {
        // Skip the length of the previous item, which takes one byte or five.
        if self.byte()? == 0xFE {
            self.take(4)?;
        }
        let bytes = match self.byte()? {
            first @ 0x00..=0x3F => first.into(),
            first @ 0x40..=0x7F => u16::from_be_bytes([first & 0x3F, self.byte()?]).into(),
            0x80 => u32::from_be_bytes(self.array()?) as usize,
            0xFE => return self.integer(1),
            0xC0 => return self.integer(2),
            0xF0 => return self.integer(3),
            0xD0 => return self.integer(4),
            0xE0 => return self.integer(8),
            first @ 0xF1..=0xFD => return Ok(text(first - 0xF1)),
            _ => return Err(BROKEN),
        };
        Ok(self.take(bytes)?.to_vec())
    }

    fn listpack_item(&mut self) -> Result<Vec<u8>, Error> {
        let before = self.rest.len();
        let item = self.listpack_content()?;
        // Skip the item's trailing length, stored as seven bits per byte. If the length exactly fills its
        // bytes, servers may add a leading zero byte.
        let bytes = before - self.rest.len();
        let padding = usize::from(self.rest.first() == Some(&0));
        self.take(padding + bytes.ilog2() as usize / 7 + 1)?;
        Ok(item)
    }

    fn listpack_content(&mut self) -> Result<Vec<u8>, Error> {
        let bytes = match self.byte()? {
            first @ 0x00..=0x7F => return Ok(text(first)),
            first @ 0x80..=0xBF => (first & 0x3F).into(),
            // A signed 13-bit integer.
            first @ 0xC0..=0xDF => return Ok(text(i16::from_be_bytes([first, self.byte()?]) << 3 >> 3)),
            first @ 0xE0..=0xEF => u16::from_be_bytes([first & 0x0F, self.byte()?]).into(),
            0xF0 => u32::from_le_bytes(self.array()?) as usize,
            0xF1 => return self.integer(2),
            0xF2 => return self.integer(3),
            0xF3 => return self.integer(4),
            0xF4 => return self.integer(8),
            _ => return Err(BROKEN),
        };
        Ok(self.take(bytes)?.to_vec())
    }

    /// Reads a signed little-endian integer of 1 to 8 bytes.
    fn integer(&mut self, bytes: usize) -> Result<Vec<u8>, Error> {
        let mut wide = [0; 8];
        wide[8 - bytes..].copy_from_slice(self.take(bytes)?);
        Ok(text(i64::from_le_bytes(wide) >> (64 - 8 * bytes)))
    }

    fn take(&mut self, bytes: usize) -> Result<&'a [u8], Error> {
        self.rest.split_off(..bytes).ok_or(BROKEN)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        self.take(N)?.try_into().map_err(|_| BROKEN)
    }

    fn byte(&mut self) -> Result<u8, Error> {
        self.array().map(u8::from_le_bytes)
    }
}

/// Reads a packed collection with `read`, which must consume all items. Returns `None` if the collection is
/// larger than any key of a node.
pub(super) fn with_items<T>(
    input: &mut Input<impl BufRead>,
    packing: Packing,
    read: impl FnOnce(&mut Items<'_>) -> Result<T, Error>,
) -> Result<Option<T>, Error> {
    let bytes = input.string(input.limits.collection_bytes)?;
    if bytes.len() > input.limits.collection_bytes {
        return Ok(None);
    }
    let mut items = Items::new(packing, &bytes)?;
    let value = read(&mut items)?;
    if items.is_done() {
        Ok(Some(value))
    } else {
        Err(Error::Damaged("a packed collection has too many items"))
    }
}

fn text(number: impl Into<i64>) -> Vec<u8> {
    number.into().to_string().into_bytes()
}

/// Parses a number stored as text.
pub(super) fn number<T: std::str::FromStr>(text: &[u8]) -> Result<T, Error> {
    str::from_utf8(text).ok().and_then(|text| text.parse().ok()).ok_or(Error::Damaged("a number is invalid"))
}
