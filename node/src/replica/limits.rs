//! Size limits for keys, element names and values.

use crate::error::CacheError;

/// The maximum length of a key, in bytes.
pub const KEY_BYTES_LIMIT: usize = 64 * 1024;

/// The maximum length of a value, in bytes.
pub const VALUE_BYTES_LIMIT: usize = 8 * 1024 * 1024;

/// The maximum size of one key's data, in bytes. Contributions that would exceed it are refused, so that a key
/// can always be replicated. An element of a map, set or sorted set counts as about 130 bytes besides its name
/// and value, even where it takes less memory.
pub const PAYLOAD_BYTES_LIMIT: usize = 256 * 1024 * 1024;

/// Fails if a value exceeds `VALUE_BYTES_LIMIT`.
///
/// # Errors
/// [`CacheError::ValueTooLarge`].
pub(crate) fn check_value(bytes: usize) -> Result<(), CacheError> {
    if bytes > VALUE_BYTES_LIMIT {
        return Err(CacheError::ValueTooLarge { bytes, limit: VALUE_BYTES_LIMIT });
    }
    Ok(())
}

/// Fails if an element name exceeds `KEY_BYTES_LIMIT`.
///
/// # Errors
/// [`CacheError::NameTooLarge`].
pub(crate) fn check_name(bytes: usize) -> Result<(), CacheError> {
    if bytes > KEY_BYTES_LIMIT {
        return Err(CacheError::NameTooLarge { bytes, limit: KEY_BYTES_LIMIT });
    }
    Ok(())
}
