//! The stored form of a typed value. `docs/internals/stored-formats.md` specifies it.

use std::borrow::Cow;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::Compression;
use crate::replica::state::limits::VALUE_BYTES_LIMIT;

/// No JSON text begins with this, because its first byte is invalid in UTF-8.
const MAGIC: [u8; 2] = [0xFF, b'R'];
const FORMAT: u8 = 1;
const HEADER_BYTES: usize = 10;
const COMPRESSED_BYTES_MIN: usize = 128;

// Any two letters of a field differ in at least two bits, so one flipped bit cannot switch off the checksum.
const NONE: u8 = b'-';
const LZ4: u8 = b'L';
const ZSTD: u8 = b'Z';
const XXH3: u8 = b'X';

/// The letter that names a codec in the envelope.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CodecId(u8);

impl CodecId {
    pub(crate) const JSON: Self = Self(b'J');
    pub(crate) const BINCODE: Self = Self(b'C');
    pub(crate) const OTHER: Self = Self(b'O');
}

/// The choices of a writer.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Options {
    pub(crate) version: u32,
    pub(crate) compression: Compression,
    pub(crate) has_checksum: bool,
}

/// An envelope that has been checked and decompressed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Opened<'a> {
    pub(crate) codec: CodecId,
    pub(crate) version: u32,
    pub(crate) payload: Cow<'a, [u8]>,
}

/// The reason why a stored value cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unusable {
    /// A later release of the service or of rumour wrote it.
    TooNew,
    /// It is damaged or has another type. The text is safe to log.
    Undecodable(&'static str),
}

/// Wraps an encoded value. Returns the stored value, and the size of its payload after compression.
pub(crate) fn seal(codec: CodecId, options: Options, encoded: Vec<u8>) -> (Vec<u8>, usize) {
    let compressed = compress(options.compression, &encoded);
    if compressed.is_none() && codec == CodecId::JSON && options.version == 0 && !options.has_checksum {
        let bytes = encoded.len();
        return (encoded, bytes);
    }
    let (method, payload) = compressed.unwrap_or((NONE, encoded));
    let mut stored = Vec::with_capacity(HEADER_BYTES + size_of::<u64>() + payload.len());
    stored.extend(MAGIC);
    stored.extend([FORMAT, codec.0, method, if options.has_checksum { XXH3 } else { NONE }]);
    stored.extend(options.version.to_le_bytes());
    if options.has_checksum {
        stored.extend(checksum(&stored, &payload));
    }
    stored.extend(&payload);
    (stored, payload.len())
}

/// Returns the method and the compressed payload, which begins with the original length, if compression pays.
fn compress(compression: Compression, encoded: &[u8]) -> Option<(u8, Vec<u8>)> {
    // No reader would expand a longer value. Left as it is, it is refused with a clear error.
    (COMPRESSED_BYTES_MIN..=VALUE_BYTES_LIMIT).contains(&encoded.len()).then_some(())?;
    let (method, compressed) = match compression {
        Compression::None => return None,
        Compression::Lz4 => (LZ4, lz4_flex::block::compress(encoded)),
        Compression::Zstd { level } => (ZSTD, zstd::bulk::compress(encoded, level).ok()?),
    };
    let payload = [&(encoded.len() as u32).to_le_bytes(), &compressed[..]].concat();
    (payload.len() <= encoded.len() - encoded.len() / 8).then_some((method, payload))
}

fn checksum(header: &[u8], payload: &[u8]) -> [u8; 8] {
    xxh3_64_with_seed(payload, xxh3_64(header)).to_le_bytes()
}

/// Unwraps a stored value for a reader whose schema has this version.
#[inline]
pub(crate) fn open(stored: &[u8], own_version: u32) -> Result<Opened<'_>, Unusable> {
    const DAMAGED: Unusable = Unusable::Undecodable("its envelope is damaged");
    if !stored.starts_with(&MAGIC) {
        return Ok(Opened { codec: CodecId::JSON, version: 0, payload: stored.into() });
    }
    let (header, rest) = stored.split_first_chunk::<HEADER_BYTES>().ok_or(DAMAGED)?;
    let [_, _, format, codec, method, check, version @ ..] = *header;
    let payload = match (check, rest.split_first_chunk()) {
        // Later formats keep the header and the checksum where they are, so damage is not mistaken for one.
        (XXH3, Some((sum, payload))) if *sum == checksum(header, payload) => payload,
        (XXH3, _) => return Err(Unusable::Undecodable("its checksum is wrong")),
        (NONE, _) if format > 0 => rest,
        _ => return Err(DAMAGED),
    };
    let version = u32::from_le_bytes(version);
    if format > FORMAT || version > own_version {
        return Err(Unusable::TooNew);
    }
    let payload =
        if method == NONE { payload.into() } else { expand(method, payload).ok_or(DAMAGED)?.into() };
    Ok(Opened { codec: CodecId(codec), version, payload })
}

/// Returns whether a value is [too new](Unusable::TooNew). Of any other value it reads only the header.
#[inline]
pub(crate) fn is_too_new(stored: &[u8], own_version: u32) -> bool {
    let Some(&[_, _, format, _, _, _, ref version @ ..]) = stored.first_chunk::<HEADER_BYTES>() else {
        return false;
    };
    stored.starts_with(&MAGIC)
        && (format > FORMAT || u32::from_le_bytes(*version) > own_version)
        && open(stored, own_version) == Err(Unusable::TooNew)
}

fn expand(method: u8, payload: &[u8]) -> Option<Vec<u8>> {
    let (bytes, compressed) = payload.split_first_chunk()?;
    let bytes =
        usize::try_from(u32::from_le_bytes(*bytes)).ok().filter(|bytes| *bytes <= VALUE_BYTES_LIMIT)?;
    let expanded = match method {
        LZ4 => lz4_flex::block::decompress(compressed, bytes).ok()?,
        ZSTD => zstd::bulk::decompress(compressed, bytes).ok()?,
        _ => return None,
    };
    (expanded.len() == bytes).then_some(expanded)
}

#[cfg(test)]
mod tests {
    use super::*;

    const METHODS: [Compression; 3] = [Compression::None, Compression::Lz4, Compression::Zstd { level: 3 }];

    #[test]
    fn with_a_checksum_no_flipped_bit_or_truncation_yields_a_value() {
        for compression in METHODS {
            let options = Options { version: 2, compression, has_checksum: true };
            let (stored, _) = seal(CodecId::OTHER, options, vec![7; 200]);
            assert_eq!(open(&stored, 2).unwrap().payload, vec![7; 200]);
            let flipped = (0..stored.len() * 8).map(|bit| {
                let mut damaged = stored.clone();
                damaged[bit / 8] ^= 1 << (bit % 8);
                damaged
            });
            for damaged in flipped.chain((0..stored.len()).map(|bytes| stored[..bytes].to_vec())) {
                match open(&damaged, 2) {
                    Ok(opened) => {
                        assert!(serde_json::from_slice::<serde_json::Value>(&opened.payload).is_err());
                    }
                    Err(error) => assert_ne!(error, Unusable::TooNew),
                }
            }
        }
    }

    #[test]
    fn compression_is_skipped_where_it_does_not_pay() {
        let noise = Vec::from_iter((0..200_u8).flat_map(|number| xxh3_64(&[number]).to_le_bytes()));
        for compression in METHODS {
            for encoded in [vec![b'1'; 127], noise.clone(), vec![b'1'; VALUE_BYTES_LIMIT + 1]] {
                let options = Options { compression, ..Options::default() };
                assert!(seal(CodecId::JSON, options, encoded.clone()).0 == encoded);
            }
        }
    }

    #[test]
    fn payload_does_not_expand_beyond_the_value_limit() {
        let large = vec![0; VALUE_BYTES_LIMIT + 1];
        let bombs =
            [(LZ4, lz4_flex::block::compress(&large)), (ZSTD, zstd::bulk::compress(&large, 1).unwrap())];
        for (method, compressed) in bombs {
            for declared in [large.len() as u32, u32::MAX, 1_000] {
                assert_eq!(expand(method, &[&declared.to_le_bytes(), &compressed[..]].concat()), None);
            }
        }
    }
}
