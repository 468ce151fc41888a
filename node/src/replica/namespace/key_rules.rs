//! The rules of a namespace for the expiry and the stored form of a key.

use rumour_crdt::{Entry, Expiry, ExpiryPolicy, Stamp};

/// The rules that apply when a key is changed.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct KeyRules {
    /// How concurrent changes of the expiry are resolved.
    pub(crate) expiry: ExpiryPolicy,
    /// The default time-to-live, in milliseconds.
    pub(crate) ttl_ms: Option<u64>,
    /// Whether a use of the key renews the default time-to-live, which is then nine eighths of the idle time.
    pub(crate) slides: bool,
    /// Whether a load of the key may be running while it is changed.
    pub(crate) loads: bool,
    /// Whether a change of the key invalidates the values derived from it.
    pub(crate) cascades: bool,
    pub(crate) compresses: bool,
}

impl KeyRules {
    /// Converts a written value to its stored form.
    pub(crate) fn stored(self, value: Entry) -> Entry {
        if self.compresses { value.compressed() } else { value }
    }

    /// Returns the default expiry time of a key that is written at `now_ms` (Unix milliseconds), unless it slides.
    pub(crate) fn fixed_end_ms(self, now_ms: u64) -> Option<u64> {
        self.ttl_ms.filter(|_| !self.slides).map(|ttl_ms| now_ms.saturating_add(ttl_ms))
    }

    /// Returns the default expiry time for the write with this stamp.
    pub(crate) fn ends_at_ms(self, now_ms: u64, stamp: Stamp) -> Option<u64> {
        let from_ms = if self.slides { stamp.time.millis() } else { now_ms };
        self.ttl_ms.map(|ttl_ms| from_ms.saturating_add(ttl_ms))
    }

    /// Returns whether an expiry is the sliding default, and not one that a client has chosen.
    ///
    /// Entries have no flag for this, because released nodes would refuse it. Instead, a sliding expiry lies exactly
    /// `ttl_ms` after its own stamp, and `ttl_ms` is not a round number.
    pub(crate) fn is_sliding(self, expiry: Expiry) -> bool {
        self.slides && expiry.at_ms == self.ends_at_ms(0, expiry.stamp)
    }

    /// Returns whether an entry's expiry slides, and less than the idle time is left of it. A derived value is never
    /// renewed, because it could outlive a parent.
    pub(crate) fn is_due_for_renewal(self, entry: &Entry, now_ms: u64) -> bool {
        self.is_sliding(entry.expiry())
            && now_ms > entry.expiry().stamp.time.millis() + self.ttl_ms.unwrap_or(0) / 9
            && entry.is_visible()
            && entry.tags().parents().is_empty()
    }
}
