//! Tells [state](crate::replica::store::eviction::state) from cached values.

use super::{Footprint, Form, Record};

impl Record {
    /// Returns whether this is a list, a stream, or a conditionally written value with an expiry.
    #[inline(always)]
    pub(in crate::replica::store) fn is_state(&self) -> bool {
        let (is_conditional, is_list_or_stream) = match self.form() {
            Form::Register(compact) => (compact.is_conditional(), false),
            Form::Packed(compact) => {
                let entry = compact.packed().entry;
                (entry.is_conditional(), entry.is_list_or_stream())
            }
            Form::Whole(whole) => (whole.entry.is_conditional(), whole.entry.is_list_or_stream()),
        };
        (is_list_or_stream || is_conditional && self.has_expiry()) && self.is_live()
    }
}

impl Footprint {
    pub(in crate::replica::store::layout) fn is_cached_value(self) -> bool {
        self.is_live && !self.is_state
    }
}
