//! Reads the keys of a recorded trace.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use xxhash_rust::xxh3::xxh3_64;

/// The first bytes of compressed files, with the programs that unpack them.
const COMPRESSIONS: [(&[u8], &str); 2] = [(b"\xfd7zXZ\0", "xz"), (b"\x1f\x8b", "gzip")];

/// Reads text with one key on each line, or big-endian 32-bit integers. Either may be compressed.
pub(super) fn read(path: &Path) -> Result<Vec<u64>> {
    let bytes = read_unpacked(path).with_context(|| format!("cannot read the trace {}", path.display()))?;
    let keys = if let Some(text) = as_text(&bytes) {
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        Vec::from_iter(lines.map(|line| xxh3_64(line.as_bytes())))
    } else {
        let (numbers, rest) = bytes.as_chunks::<4>();
        ensure!(rest.is_empty(), "{} is neither text nor a sequence of 32-bit integers", path.display());
        numbers.iter().map(|number| xxh3_64(number)).collect()
    };
    ensure!(!keys.is_empty(), "{} has no keys", path.display());
    Ok(keys)
}

fn read_unpacked(path: &Path) -> Result<Vec<u8>> {
    let bytes = std::fs::read(path)?;
    let Some((_, program)) = COMPRESSIONS.iter().find(|(start, _)| bytes.starts_with(start)) else {
        return Ok(bytes);
    };
    let unpacked = Command::new(program).args(["-dc", "--"]).arg(path).output();
    let unpacked = unpacked.with_context(|| format!("install {program}, or unpack the file"))?;
    ensure!(unpacked.status.success(), "{}", String::from_utf8_lossy(&unpacked.stderr).trim());
    Ok(unpacked.stdout)
}

/// Decodes UTF-8, or UTF-16 with a byte order mark.
fn as_text(bytes: &[u8]) -> Option<String> {
    let text = match bytes {
        [0xff, 0xfe, units @ ..] => String::from_utf16le(units).ok()?,
        [0xfe, 0xff, units @ ..] => String::from_utf16be(units).ok()?,
        [0xef, 0xbb, 0xbf, text @ ..] | text => String::from_utf8(text.to_vec()).ok()?,
    };
    (!text.contains('\0')).then_some(text)
}
