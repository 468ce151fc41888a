//! Remembers the estimates of HyperLogLogs, which are read far more often than a register rises.

use std::sync::OnceLock;

use xxhash_rust::xxh3::xxh3_64;

use crate::base::lock_order::Mutex;

/// Keys that share a bucket displace each other, which only costs time.
const BUCKETS: u64 = 8192;

/// The latest estimate of each key, by the hash of the key. It is allocated at the first estimate.
///
/// An estimate names the version that it is valid for, so a change of its key need not remove it.
#[derive(Default)]
pub(crate) struct Estimates(OnceLock<Box<[Mutex<Estimate>]>>);

#[derive(Clone, Copy, Default)]
struct Estimate {
    key_hash: u64,
    /// No key has version zero.
    version: u64,
    count: u64,
}

impl Estimates {
    /// Returns the estimate for a version of a key. No bucket is locked while `compute` runs.
    pub(crate) fn get_or_compute<E>(
        &self,
        key: &[u8],
        version: u64,
        compute: impl FnOnce() -> Result<u64, E>,
    ) -> Result<u64, E> {
        let buckets = self.0.get_or_init(|| (0..BUCKETS).map(|_| Mutex::default()).collect());
        let key_hash = xxh3_64(key);
        let bucket = &buckets[(key_hash % BUCKETS) as usize];
        let known = *bucket.lock();
        if known.key_hash == key_hash && known.version == version {
            return Ok(known.count);
        }
        let count = compute()?;
        *bucket.lock() = Estimate { key_hash, version, count };
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimate_is_computed_once_for_each_version_of_a_key() {
        let estimates = Estimates::default();
        assert_eq!(estimates.get_or_compute(b"a", 1, || Ok::<_, ()>(10)), Ok(10));
        assert_eq!(estimates.get_or_compute(b"a", 1, || Err(())), Ok(10));
        assert_eq!(estimates.get_or_compute(b"a", 2, || Err(())), Err(()));
        assert_eq!(estimates.get_or_compute(b"b", 1, || Err(())), Err(()));
    }
}
