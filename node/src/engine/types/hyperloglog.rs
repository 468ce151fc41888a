//! Counting with HyperLogLogs. A string in one of Redis's HyperLogLog formats counts as one, and is converted by the
//! first write that changes a register.

use rumour_crdt::{InvalidHyperLogLog, Lattice, Registers, ValueType};

use crate::engine::{Engine, View, Writer};
use crate::replica::error::CacheError;

/// The reason that an operation on a HyperLogLog failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HyperLogLogError {
    /// The key holds a string that is not a HyperLogLog.
    #[error(transparent)]
    Invalid(#[from] InvalidHyperLogLog),
    #[error(transparent)]
    Cache(#[from] CacheError),
}

impl From<HyperLogLogError> for CacheError {
    fn from(error: HyperLogLogError) -> Self {
        match error {
            HyperLogLogError::Invalid(_) => Self::wrong_type(ValueType::HyperLogLog),
            HyperLogLogError::Cache(error) => error,
        }
    }
}

/// Returns the registers of a key. Those of a missing key are all zero.
pub(crate) fn registers_of(view: Option<View<'_>>) -> Result<Registers, HyperLogLogError> {
    let Some(view) = view else { return Ok(Registers::default()) };
    if let Some(stored) = view.hyperloglog() {
        return Ok(Registers::stored(stored));
    }
    let text = view.text().ok_or(CacheError::wrong_type(ValueType::HyperLogLog))?;
    Ok(Registers::from_redis(&text)?)
}

impl Engine {
    /// Returns the estimated number of distinct elements, or `None` if the key is missing.
    pub(crate) fn estimate_distinct(&self, key: &[u8]) -> Result<Option<u64>, HyperLogLogError> {
        self.read(key, |view| {
            let Some(view) = view else { return Ok(None) };
            let count = || registers_of(Some(view)).map(|registers| registers.count());
            self.inner.estimates.get_or_compute(key, view.version(), count).map(Some)
        })
    }
}

impl Writer<'_> {
    /// Makes the key's HyperLogLog count the elements of `added` too, creating it if necessary. Returns whether it
    /// was created or a register changed. Otherwise, and on error, nothing is written.
    pub(crate) fn join_registers(&mut self, added: &Registers) -> Result<bool, HyperLogLogError> {
        if self.value_type() != Some(ValueType::String) {
            return Ok(self.put_registers(added)?);
        }
        let mut joined = registers_of(self.view())?;
        if !joined.join(added) {
            return Ok(false);
        }
        Ok(self.convert_value(|key| key.put_registers(&joined))?)
    }

    fn put_registers(&mut self, added: &Registers) -> Result<bool, CacheError> {
        let mut stored = self.hyperloglog()?;
        let puts = added.puts(stored.get());
        let changes = !puts.is_empty();
        puts.into_iter().try_for_each(|(index, value)| stored.put(index, value))?;
        Ok(changes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::testing::engines;
    use crate::protocols::replication::testing::Wire;

    #[test]
    fn estimate_follows_local_writes_merges_and_deletes() {
        const KEY: &[u8] = b"visitors";
        let [a, b] = engines();
        let mut wire = Wire::connect(&a, &b);
        for (count, name) in [(1, "ada"), (2, "bob"), (3, "eve")] {
            let added = Registers::of([name]);
            assert_eq!(a.engine().write(KEY, |key| key.join_registers(&added)), Ok(Ok(true)));
            wire.carry();
            assert_eq!(a.engine().estimate_distinct(KEY), Ok(Some(count)));
            assert_eq!(b.engine().estimate_distinct(KEY), Ok(Some(count)));
        }
        a.engine().delete(KEY).expect("it serves the key");
        wire.carry();
        assert_eq!(b.engine().estimate_distinct(KEY), Ok(None));
    }
}
