//! The engine's part of the read-modify-writes of the embedding API.

use bytes::Bytes;

use crate::engine::{SetExpiry, Ttl, Writer};

impl Writer<'_> {
    /// Sets a value that was computed from the present one. It keeps the tags, and by default the expiry.
    pub(crate) fn set_computed(&mut self, value: Bytes, mut ends_at_ms: Option<u64>) {
        let tags = self.view().map_or_default(|view| view.tags().clone());
        // A derived value's expiry may be that of a parent key, so it must not be extended.
        if !tags.parents().is_empty()
            && let Some(Ttl::At(limit_ms)) = self.view().map(|view| view.ttl())
        {
            ends_at_ms = ends_at_ms.map(|at_ms| at_ms.min(limit_ms));
        }
        self.set(value, ends_at_ms.map_or(SetExpiry::Keep, SetExpiry::At));
        self.tag(tags);
    }
}
