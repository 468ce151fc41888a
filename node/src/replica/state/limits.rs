//! Size limits for keys, element names and values.
//!
//! The limits restrict only what clients write. Data from peers and snapshots may exceed them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::lock_order::Mutex;
use crate::replica::error::CacheError;

/// The maximum length of a key, in bytes.
pub const KEY_BYTES_LIMIT: usize = 64 * 1024;

/// The maximum length of a value in bytes, unless [`max_value_size`](crate::NodeBuilder::max_value_size) is set.
pub const VALUE_BYTES_LIMIT: usize = 8 * 1024 * 1024;

/// The maximum size of one key's data in bytes, unless
/// [`max_collection_size`](crate::NodeBuilder::max_collection_size) is set. Writes that would exceed it are
/// refused. An element of a map, set or sorted set counts as about 130 bytes besides its name
/// and value, even where it takes less memory.
pub const PAYLOAD_BYTES_LIMIT: usize = 256 * 1024 * 1024;

/// The highest setting for the length of a value.
pub(crate) const VALUE_BYTES_MAX: usize = 512 * 1024 * 1024;
/// The highest setting for the size of one key's data.
pub(crate) const PAYLOAD_BYTES_MAX: usize = VALUE_BYTES_MAX.saturating_mul(8);
/// The lowest setting for either limit.
pub(crate) const SETTING_BYTES_MIN: usize = 1024 * 1024;

/// The maximum sizes of a value and of a collection.
#[derive(Debug, Clone, Copy)]
#[cfg_attr(not(feature = "redis"), allow(unreachable_pub, reason = "only `rdb` exports it"))]
pub struct SizeLimits {
    /// The length of a string or an element.
    pub value_bytes: usize,
    /// The size of one key's elements.
    pub collection_bytes: usize,
}

impl Default for SizeLimits {
    fn default() -> Self {
        Self { value_bytes: VALUE_BYTES_LIMIT, collection_bytes: PAYLOAD_BYTES_LIMIT }
    }
}

/// A resource that an owner has used up, so that it refuses its clients' writes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Shortage {
    Memory,
    /// The write-behind queue of a namespace.
    Queue(String),
}

/// Checks the sizes of clients' writes.
#[derive(Debug, Default)]
pub(crate) struct WriteLimits {
    pub(crate) configured: SizeLimits,
    /// At a lite node, the shortages of each connected owner, by incarnation.
    pub(crate) shortages: Mutex<BTreeMap<u64, Vec<Shortage>>>,
}

impl WriteLimits {
    pub(crate) fn new(value_bytes: usize, collection_bytes: usize) -> Self {
        Self { configured: SizeLimits { value_bytes, collection_bytes }, ..Self::default() }
    }

    /// Fails if a string or an element is too long.
    #[inline]
    pub(crate) fn check_value(&self, bytes: usize) -> Result<(), CacheError> {
        let limit = self.configured.value_bytes;
        if bytes > limit {
            return Err(CacheError::ValueTooLarge { bytes, limit });
        }
        Ok(())
    }

    /// Fails if a key's data would be too large.
    #[inline]
    pub(crate) fn check_payload(&self, bytes: usize) -> Result<(), CacheError> {
        let limit = self.configured.collection_bytes;
        if bytes > limit {
            return Err(CacheError::KeyFull { bytes, limit });
        }
        Ok(())
    }
}

/// Accepts a write that has failed [`WriteLimits::check_payload`] by at most `reserve_bytes`.
pub(crate) fn allow_reserve(checked: Result<(), CacheError>, reserve_bytes: usize) -> Result<(), CacheError> {
    match checked {
        Err(CacheError::KeyFull { bytes, limit }) if bytes - limit <= reserve_bytes => Ok(()),
        checked => checked,
    }
}

/// Fails if a published or loaded value exceeds `VALUE_BYTES_LIMIT`. No setting applies, because it must fit
/// into one message between nodes.
///
/// # Errors
/// [`CacheError::ValueTooLarge`].
pub(crate) fn check_message_value(bytes: usize) -> Result<(), CacheError> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configured_limits_apply_and_a_reserve_extends_them() {
        let limits = WriteLimits::new(VALUE_BYTES_MAX, PAYLOAD_BYTES_MAX);
        assert_eq!(limits.check_value(VALUE_BYTES_MAX), Ok(()));
        assert_eq!(limits.check_payload(PAYLOAD_BYTES_MAX), Ok(()));
        assert!(matches!(limits.check_value(VALUE_BYTES_MAX + 1), Err(CacheError::ValueTooLarge { .. })));

        let limits = WriteLimits::new(VALUE_BYTES_LIMIT, PAYLOAD_BYTES_LIMIT);
        assert!(allow_reserve(limits.check_payload(PAYLOAD_BYTES_LIMIT + 2), 1).is_err());
        assert_eq!(allow_reserve(limits.check_payload(PAYLOAD_BYTES_LIMIT + 2), 2), Ok(()));
    }
}
