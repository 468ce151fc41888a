//! The envelope around the contents of each file: version, compression, encryption and checksum. See
//! `docs/internals/stored-formats.md`.

use std::collections::VecDeque;

use bytes::Bytes;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce};
use ring::hkdf;
use ring::rand::{SecureRandom, SystemRandom};
use rumour_transport::ClusterKey;
use rumour_transport::codec::{Pieces, decode_pieces};
use serde::Serialize;
use serde::de::DeserializeOwned;
use xxhash_rust::xxh3::xxh3_64;

const MAGIC: &[u8; 8] = b"RUMOURSN";
const VERSION: u8 = 1;
const PLAIN: u8 = 0;
const ENCRYPTED: u8 = 1;
const SALT_BYTES: usize = 32;
/// Maximum size of a file's contents: twice the largest entry that nodes can exchange, which is 16 GiB.
pub(super) const CONTENTS_BYTES_LIMIT: usize = (1_usize << 30).saturating_mul(32);
/// The stated length of contents that have at least this many bytes. The zstd frame has their real length.
const LONG_CONTENTS: u32 = u32::MAX;
const ZSTD_LEVEL: i32 = 1;
/// The highest compression ratio of zstd: a block of 128 KiB takes at least four bytes.
const ZSTD_RATIO_MAX: usize = 32 * 1024;

/// The reason why a file cannot be read. The message continues a sentence that begins with the file's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unreadable {
    #[error(
        "is damaged or incomplete: replace it with a good copy, or move its folder away to use the previous \
         snapshot"
    )]
    Damaged,
    #[error("is missing: restore it from a copy, or move its folder away to use the previous snapshot")]
    Missing,
    #[error(
        "has format version {0}, and this release reads {VERSION}: use the release that wrote it, or move its folder away"
    )]
    Version(u8),
    #[error("is encrypted: give its key with --snapshot-key-file")]
    NoKey,
    #[error("was encrypted with another key: give that key with --snapshot-key-file")]
    WrongKey,
}

/// Encodes, compresses and optionally encrypts `contents`, and returns the bytes of the file.
pub(super) fn seal(contents: &impl Serialize, key: Option<&ClusterKey>) -> Result<Bytes, String> {
    let mut pieces = Pieces::new(CONTENTS_BYTES_LIMIT, CONTENTS_BYTES_LIMIT, 0);
    pieces.encode(contents).map_err(|error| error.to_string())?;
    let encoded = pieces.finish().pop_front().unwrap_or_default();
    let mut body = zstd::bulk::compress(&encoded, ZSTD_LEVEL).map_err(|error| error.to_string())?;
    let cipher = if key.is_some() { ENCRYPTED } else { PLAIN };
    let length = u32::try_from(encoded.len()).unwrap_or(LONG_CONTENTS);
    let mut file = [&MAGIC[..], &[VERSION, cipher], &length.to_le_bytes()].concat();
    drop(encoded);
    if let Some(key) = key {
        let mut salt = [0; SALT_BYTES];
        SystemRandom::new().fill(&mut salt).map_err(|_| "the system's random number generator failed")?;
        let sealed = file_key(key, &salt)
            .and_then(|(key, nonce)| key.seal_in_place_append_tag(nonce, Aad::from(&file), &mut body));
        sealed.map_err(|_| "it cannot be encrypted")?;
        file.extend(salt);
    }
    file.reserve_exact(body.len() + size_of::<u64>());
    file.append(&mut body);
    file.extend(xxh3_64(&file).to_le_bytes());
    Ok(file.into())
}

/// Returns the checksum at the end of a file.
pub(super) fn checksum_of(file: &[u8]) -> u64 {
    file.last_chunk().map_or(0, |checksum| u64::from_le_bytes(*checksum))
}

/// Verifies a file and decodes its contents.
pub(crate) fn open<T: DeserializeOwned>(file: &[u8], key: Option<&ClusterKey>) -> Result<T, Unreadable> {
    // Check the version before the checksum, which another version may store elsewhere.
    match file.strip_prefix(MAGIC) {
        Some([VERSION, ..]) => {}
        Some([version, ..]) => return Err(Unreadable::Version(*version)),
        _ => return Err(Unreadable::Damaged),
    }
    let checked = file.split_last_chunk::<8>().filter(|(checked, _)| xxh3_64(checked) == checksum_of(file));
    let (head, body) =
        checked.and_then(|(checked, _)| checked.split_first_chunk::<14>()).ok_or(Unreadable::Damaged)?;
    let [.., cipher, a, b, c, d] = *head;
    let length = u32::from_le_bytes([a, b, c, d]);
    let encoded = match cipher {
        PLAIN => decompress(body, length),
        ENCRYPTED => {
            let (salt, sealed) = body.split_first_chunk().ok_or(Unreadable::Damaged)?;
            let mut sealed = sealed.to_vec();
            let body = file_key(key.ok_or(Unreadable::NoKey)?, salt)
                .and_then(|(key, nonce)| key.open_in_place(nonce, Aad::from(head), &mut sealed));
            decompress(body.map_err(|_| Unreadable::WrongKey)?, length)
        }
        _ => return Err(Unreadable::Damaged),
    };
    let encoded = VecDeque::from([Bytes::from(encoded.ok_or(Unreadable::Damaged)?)]);
    decode_pieces::<T, { CONTENTS_BYTES_LIMIT.saturating_mul(2) }>(encoded).map_err(|_| Unreadable::Damaged)
}

fn decompress(body: &[u8], stated_length: u32) -> Option<Vec<u8>> {
    let bytes = if stated_length == LONG_CONTENTS {
        usize::try_from(zstd::zstd_safe::get_frame_content_size(body).ok()??).ok()?
    } else {
        stated_length as usize
    };
    // Decompression allocates the stated length before it reads anything.
    if bytes > CONTENTS_BYTES_LIMIT || bytes / ZSTD_RATIO_MAX > body.len() {
        return None;
    }
    zstd::bulk::decompress(body, bytes).ok()
}

/// Derives a file's key from its salt. Each file has its own key, so a constant nonce is safe.
fn file_key(
    key: &ClusterKey,
    salt: &[u8; SALT_BYTES],
) -> Result<(LessSafeKey, Nonce), ring::error::Unspecified> {
    let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(key.to_string().as_bytes());
    let derived = secret.expand(&[b"rumour snapshot"], &AES_256_GCM)?;
    Ok((LessSafeKey::new(derived.into()), Nonce::assume_unique_for_key([0; 12])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_contents_take_their_length_from_the_frame() {
        let body = zstd::bulk::compress(&[7; 1000], ZSTD_LEVEL).expect("it compresses");
        assert_eq!(decompress(&body, LONG_CONTENTS), Some(vec![7; 1000]));
        assert_eq!(decompress(&body, LONG_CONTENTS - 1), None);
    }
}
