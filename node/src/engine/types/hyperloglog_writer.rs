//! Changes to the fields of a HyperLogLog.

use bytes::Bytes;
use rumour_crdt::HyperLogLog;

use crate::engine::Writer;
use crate::engine::write::elements::Projection;
use crate::replica::error::CacheError;

/// A key that holds a HyperLogLog or nothing, while it is being changed. A HyperLogLog exists once it has a field.
pub struct HyperLogLogWriter<'w, 'a> {
    pub(in crate::engine) key: &'w mut Writer<'a>,
}

impl HyperLogLogWriter<'_, '_> {
    /// Returns the current fields, or `None` if there are none.
    #[must_use]
    pub fn get(&self) -> Option<HyperLogLog<'_>> {
        self.key.view()?.hyperloglog()
    }

    /// Replaces all observed puts of a field, so `value` must combine them. `index` must be less than
    /// [`HyperLogLog::FIELDS`].
    ///
    /// # Errors
    /// [`CacheError::ValueTooLarge`]. On error, nothing changes.
    pub fn put(&mut self, index: u8, value: Bytes) -> Result<(), CacheError> {
        debug_assert!(index < HyperLogLog::FIELDS);
        self.key.limits().check_value(value.len())?;
        self.key.elements_unchecked(Projection::VALUES)?.put(&HyperLogLog::name(index), value, None);
        Ok(())
    }
}
