//! The one length encoding on which servers disagree.
//!
//! Each item of a listpack ends with its length, in groups of seven bits. If the length exactly fills two or more
//! groups, servers before Redis 8.8 and Valkey 9.1 pad it with a zero byte. A server aborts when it reads the other
//! form, and no form suits both. `DUMP` pads, and uses listpacks only for streams.

use super::Error;
use super::input::Input;
use super::output::Output;
use super::packed::{Items, Packing};

/// Removes the padding from the value of a stream. Returns `None` if it has none, and so suits every server.
pub(super) fn strip_from_stream(value: &[u8]) -> Result<Option<Vec<u8>>, Error> {
    let mut input = Input::new(value);
    let mut out = Output::default();
    let blocks = input.length()?;
    out.length(blocks);
    for _ in 0..blocks {
        let base_id = input.string(value.len())?;
        let listpack = input.string(value.len())?;
        out.string(&base_id);
        out.string(&strip_from_listpack(&listpack)?);
    }
    out.bytes(&value[input.offset() as usize..]);
    Ok((out.written() != value).then(|| out.written().to_vec()))
}

fn strip_from_listpack(listpack: &[u8]) -> Result<Vec<u8>, Error> {
    let mut items = Items::new(Packing::Listpack, listpack)?;
    let mut stripped = Vec::with_capacity(listpack.len());
    let mut copied = 0;
    while !items.is_done() {
        if let Some(from_end) = items.skip_and_find_padding()? {
            let padding = listpack.len() - from_end;
            stripped.extend_from_slice(&listpack[copied..padding]);
            // The next group becomes the first, which has no continuation bit.
            stripped.push(listpack[padding + 1] & 0x7F);
            copied = padding + 2;
        }
    }
    stripped.extend_from_slice(&listpack[copied..]);

    let total = (stripped.len() as u32).to_le_bytes();
    stripped[..total.len()].copy_from_slice(&total);
    Ok(stripped)
}
