//! Prepares a key for contributions and chooses the epoch that they belong to.

use super::{Body, ENTRY_DOTS_LIMIT, Entry, NEVER};
use crate::{Contents, Kind, Stamp};

impl Entry {
    /// Returns the state of a key, prepared to take contributions of type `kind`. All nodes that hold the same
    /// state get the same result.
    ///
    /// A value, a tombstone or a collection of that type keeps its epoch, but an emptied collection loses its
    /// expiry. An expired entry gets an epoch derived from its expiry, and an emptied collection of another type
    /// the epoch just after its last write. An absent key gets the epoch `nothing`, which is the stamp of the last
    /// flush or [`Stamp::ZERO`].
    ///
    /// The caller must already have applied any due expiry ([`expire`](Self::expire), [`purge`](Self::purge)), and
    /// any visible data must be of type `kind`.
    pub fn grounded(present: Option<Self>, kind: Kind, nothing: Stamp) -> Self {
        let mut entry = present.unwrap_or_else(|| Self::of_epoch(nothing));
        if !entry.is_visible() && entry.expires_at_ms != NEVER {
            entry.end_life(0, None);
        }
        if matches!(entry.body, Body::Tombstone)
            && entry.contents().is_some_and(|contents| contents.kind() != kind)
        {
            let seen = entry.seen_with_contents();
            entry = Self::of_epoch(entry.newest().just_after());
            entry.seen.join(&seen);
            entry.seen.prune(ENTRY_DOTS_LIMIT);
        }
        entry.contents.get_or_insert_with(|| Box::new(Contents::new(kind)));
        entry
    }

    /// Returns the contents for modification. They exist once the entry was prepared by
    /// [`grounded`](Self::grounded).
    pub fn contents_mut(&mut self) -> Option<&mut Contents> {
        self.contents.as_deref_mut()
    }

    /// Returns a delta with this entry's header and only the given contributions, for replicas that have the
    /// rest.
    pub fn with_contents(&self, contents: Contents) -> Self {
        let mut entry = Self {
            stamp: self.stamp,
            seen: self.seen.clone(),
            body: self.body.clone(),
            expires_at_ms: self.expires_at_ms,
            expiry_register: self.expiry_register.clone(),
            contents: Some(Box::new(contents)),
            marks: self.marks.clone(),
        };
        if matches!(self.body, Body::Expired) && self.is_value() {
            entry.note_value();
        }
        entry
    }

    /// Turns a delta into a full state, for use when nothing else is known about the key.
    pub fn settle(&mut self) {
        if let Some(contents) = &mut self.contents {
            contents.settle();
        }
    }

    /// Turns a full state into a delta, for use when it may lack contributions that other replicas hold. An
    /// entry without contributions is unchanged.
    pub fn unsettle(&mut self) {
        if let Some(contents) = &mut self.contents {
            contents.unsettle();
        }
    }

    /// Removes the elements that have expired by `now_ms` (Unix milliseconds). Returns whether there were
    /// any.
    pub fn purge(&mut self, now_ms: u64) -> bool {
        self.contents.as_mut().is_some_and(|contents| contents.purge(now_ms))
    }
}
