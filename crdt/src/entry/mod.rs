//! The complete state of a key on one node: a last-writer-wins register with a separate expiry, plus the
//! counter or collection contributions made on top of the register's write.
//!
//! Eviction, tombstone collection and conflict notification are implemented in the node.

mod compression;
mod conditional;
mod conflict;
mod contribute;
mod difference;
mod draft;
mod earlier_expiry;
mod epochs;
mod expiry;
mod header;
mod lives;
mod merge;
mod packed;
mod parts;
mod patch;
mod read;
mod sketch;
mod splice;
mod tags;
#[cfg(test)]
mod tests;
mod wire;
mod write_record;
mod write_set;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::{Contents, Stamp, VersionVector};
pub use compression::UNCOMPRESSED_BYTES;
pub use conflict::{Conflict, Merged, Side, Written};
pub use difference::{Difference, Reconstruction, Sketch};
pub use draft::{Draft, Scratch};
use expiry::ExpiryRegister;
pub use expiry::{ExpiryPolicy, UnknownExpiryPolicy};
pub use header::Header;
pub use merge::BrokenInvariant;
pub use packed::PackedEntry;
pub use patch::{UNPATCHED_BYTES, ValueEdits};
pub use splice::{Splice, SplicedIncrement, SplicedPut};
pub use tags::{Parent, TAGS_LIMIT, Tags};
pub use wire::{EntryRef, MalformedEntry, ValueRef};
pub use write_record::{MalformedRecord, RECORD_BYTES_LIMIT, WriteRecord};
pub use write_set::WriteSet;

/// Maximum number of writers in an entry's version vector: the current value's writer and the most recent
/// others.
pub const ENTRY_DOTS_LIMIT: usize = 3;

/// The value of a key, or the reason it has none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body {
    /// A value.
    Value(Bytes),
    /// No value, because the key was deleted.
    Tombstone,
    /// No value, because it expired on this node and was dropped.
    Expired,
}

/// The expiry of a key. It is a separate register, so it can be changed without rewriting the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expiry {
    /// The first Unix millisecond at which the value is expired; `None` if it never expires.
    pub at_ms: Option<u64>,
    /// The stamp of the write that set the expiry. Equals the value's stamp until the expiry is changed.
    pub stamp: Stamp,
}

/// The complete state of a key on one node, or a delta that carries only the contributions of one write.
///
/// The *epoch* is the stamp of the write that last replaced the whole key. A merge takes the higher epoch with
/// its value, and keeps the other side's contributions that started after it: a put by its stamp, and a share of
/// a counter by its first increment. Contributions apply to a numeric value, a tombstone or an absent key, which
/// has epoch [`Stamp::ZERO`].
///
/// - Of two types, the one written last wins, and the epoch rises to just after the other's last write.
/// - A collection replaces an earlier concurrent value.
/// - An expiry ends with its epoch. [`receive`](Self::receive) applies a later change of it to the higher epoch.
/// - Of two expiries in one epoch the higher stamp wins, unless a policy says otherwise
///   ([`set_expiry_by`](Self::set_expiry_by)). If both stamps are equal, the expired body wins. The contributions
///   of an expired entry are hidden rather than dropped, because a newer expiry may revive them.
///
/// The version vector tracks value writes and deletes, and the writes that they replaced. It always covers the entry's
/// own stamp, because the most recent writer is never pruned. Stamp order extends causal order, so pruning
/// other writers can at worst report a false conflict. It never changes which write wins.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(try_from = "wire::WireEntry")]
pub struct Entry {
    stamp: Stamp,
    seen: VersionVector,
    body: Body,
    /// [`NEVER`] if the value does not expire.
    expires_at_ms: u64,
    /// `None` while the expiry is the one written with the value. That holds for nearly all keys and keeps
    /// entries small.
    expiry_register: Option<Box<ExpiryRegister>>,
    contents: Option<Box<Contents>>,
    marks: Option<Box<Marks>>,
}

/// Attributes that few values have.
#[derive(Clone, Debug, Default, PartialEq)]
struct Marks {
    tags: Tags,
    is_compressed: bool,
    is_patch: bool,
    is_conditional: bool,
}

impl Marks {
    fn of(tags: Tags, is_compressed: bool) -> Option<Box<Self>> {
        Self { tags, is_compressed, ..Self::default() }.boxed()
    }

    /// Returns `None` if nothing is marked.
    fn boxed(self) -> Option<Box<Self>> {
        (self != Self::default()).then(|| Box::new(self))
    }
}

/// Sentinel for no expiry. As a timestamp it would be 500 million years in the future.
const NEVER: u64 = u64::MAX;

#[inline]
fn fingerprint_of(value: Stamp, expiry: Stamp) -> u64 {
    let words =
        [value.time.bits(), value.actor.get(), value.seq, expiry.time.bits(), expiry.actor.get(), expiry.seq];
    xxh3_64(words.map(u64::to_le_bytes).as_flattened())
}

impl Body {
    /// Returns the tie-breaker for equal stamps, where the greater body wins. Correct nodes only need
    /// `Expired` to beat `Value`. The other cases make replicas converge even if an invariant is broken.
    fn rank(&self) -> (u8, &[u8]) {
        match self {
            Self::Value(value) => (0, value),
            Self::Tombstone => (1, &[]),
            Self::Expired => (2, &[]),
        }
    }
}

impl Entry {
    /// Creates a value written at `stamp` that expires at `expires_at_ms` (Unix milliseconds; `u64::MAX`
    /// means never). `over` is the complete known state that it replaces, whose causal history the new entry
    /// inherits. `stamp` must be later than [`over.newest()`](Self::newest).
    pub fn value(value: Bytes, expires_at_ms: Option<u64>, stamp: Stamp, over: Option<&Self>) -> Self {
        Self::written(Body::Value(value), expires_at_ms, stamp, over)
    }

    /// Creates a tombstone written at `stamp` that replaces `over`; see [`value`](Self::value).
    pub fn tombstone(stamp: Stamp, over: Option<&Self>) -> Self {
        Self::written(Body::Tombstone, None, stamp, over)
    }

    fn written(body: Body, expires_at_ms: Option<u64>, stamp: Stamp, over: Option<&Self>) -> Self {
        let mut seen = VersionVector::from(stamp.dot());
        if let Some(over) = over {
            debug_assert!(stamp > over.newest(), "{stamp} is not above {}", over.newest());
            seen.join(&over.seen_with_contents());
            seen.prune(ENTRY_DOTS_LIMIT);
        }
        let expires_at_ms = expires_at_ms.unwrap_or(NEVER);
        Self { stamp, seen, body, expires_at_ms, expiry_register: None, contents: None, marks: None }
    }

    /// Takes the written value so that the entry that [replaces](Self::value) this one can reuse it. Returns
    /// `None` if there is no value, or if the value has contributions, has tags or is compressed.
    pub fn take_value(&mut self) -> Option<Bytes> {
        let is_plain = self.is_plain();
        match &mut self.body {
            Body::Value(value) if is_plain => Some(std::mem::take(value)),
            _ => None,
        }
    }

    /// Returns a clone that does not share the memory of its value with this entry.
    #[must_use]
    pub fn clone_value(&self) -> Self {
        let mut clone = self.clone();
        if let Body::Value(value) = &mut clone.body {
            *value = Bytes::copy_from_slice(value);
        }
        clone
    }

    /// Returns the writes that this entry has seen, including contributions and changes of the expiry.
    fn seen_with_contents(&self) -> VersionVector {
        let mut seen = self.seen.clone();
        for dot in self.contents.iter().flat_map(|contents| contents.tops()) {
            seen.insert_after_front(dot);
        }
        for stamp in self.expiry_stamps().filter(|stamp| !stamp.is_derived()) {
            seen.insert_after_front(stamp.dot());
        }
        seen
    }

    /// Sets or removes the value's expiry as a separate write. Returns `false` and changes nothing if there
    /// is no value, or if `stamp` is not later than [`newest`](Self::newest) and so would lose. Call
    /// [`expire`](Self::expire) first, or an expired value may be revived. Among concurrent expiries the
    /// highest stamp wins; see [`set_expiry_by`](Self::set_expiry_by) for other policies.
    pub fn set_expiry(&mut self, at_ms: Option<u64>, stamp: Stamp) -> bool {
        self.set_expiry_by(ExpiryPolicy::LastWriter, at_ms, stamp)
    }

    /// Returns the stamp of the write that produced the body.
    pub const fn stamp(&self) -> Stamp {
        self.stamp
    }

    /// Returns the pruned version vector of the value writes and deletes that this entry has seen.
    pub const fn seen(&self) -> &VersionVector {
        &self.seen
    }

    /// Returns the stored body. A value may be past its expiry or [compressed](Self::compressed);
    /// [`live_value`](Self::live_value) handles both cases.
    pub const fn body(&self) -> &Body {
        &self.body
    }

    /// Returns the value's expiry time and the write that set it. A tombstone has no expiry time.
    pub fn expiry(&self) -> Expiry {
        Expiry {
            at_ms: (self.expires_at_ms != NEVER).then_some(self.expires_at_ms),
            stamp: self.expiry_stamp(),
        }
    }

    fn expiry_stamp(&self) -> Stamp {
        self.expiry_register.as_ref().map_or(self.stamp, |register| register.stamp())
    }

    /// Returns the newest stamp in the entry. A write that replaces the entry must have a later stamp.
    pub fn newest(&self) -> Stamp {
        let contributed = self.contents.as_ref().map_or(Stamp::ZERO, |contents| contents.latest());
        self.last_expiry().max(contributed)
    }

    /// Returns the stamp of the latest expiry, which under some policies is not the winning one.
    fn last_expiry(&self) -> Stamp {
        self.expiry_register.as_ref().map_or(self.stamp, |register| register.newest())
    }

    /// Returns the stamps of the expiries that were set separately from the value.
    fn expiry_stamps(&self) -> impl Iterator<Item = Stamp> {
        self.expiry_register.iter().flat_map(|register| register.stamps()).filter(|stamp| *stamp > self.stamp)
    }

    /// Returns the contributions made in this epoch, including the hidden contributions of an expired entry.
    pub fn contents(&self) -> Option<&Contents> {
        self.contents.as_deref()
    }

    /// Returns whether this is a delta. A delta can be merged, but must not be stored as a state unless
    /// nothing else is known about the key ([`settle`](Self::settle)).
    pub fn is_delta(&self) -> bool {
        self.contents.as_ref().is_some_and(|contents| contents.is_delta())
    }

    /// Returns whether the value's expiry has been reached at `now_ms` (Unix milliseconds) or was already
    /// applied. An empty collection never expires.
    pub fn is_due(&self, now_ms: u64) -> bool {
        self.expires_at_ms != NEVER && self.expires_at_ms <= now_ms && self.is_visible()
            || matches!(self.body, Body::Expired)
    }

    /// Permanently drops the value if it has expired, and returns whether the entry changed. Copies of the
    /// value that arrive later do not revive it unless their expiry was changed. The version stays the same,
    /// so that replicas with different clocks still agree.
    pub fn expire(&mut self, now_ms: u64) -> bool {
        let drops = !matches!(self.body, Body::Expired) && self.is_due(now_ms);
        if drops {
            let is_value = self.is_value();
            if !self.apply_competing_expiries() {
                self.body = Body::Expired;
            }
            if is_value {
                self.note_value();
            }
        }
        drops
    }

    /// Returns a non-zero fingerprint of the value's stamp, the expiry's stamp and the contributions. Entries
    /// of one key with equal versions differ at most in their version vectors and in whether an expired value
    /// has been dropped yet.
    pub fn version(&self) -> u64 {
        let contributed = self.contents.as_ref().map_or(0, |contents| contents.fingerprint());
        let rivals = self.expiry_register.as_ref().map_or(0, |register| register.fingerprint());
        let stamps = fingerprint_of(self.stamp, self.expiry_stamp());
        stamps.wrapping_add(contributed).wrapping_add(rivals).max(1)
    }

    /// Returns the [`version`](Self::version) of a register whose value and expiry were both written at
    /// `stamp`.
    #[inline]
    pub fn version_written(stamp: Stamp) -> u64 {
        fingerprint_of(stamp, stamp).max(1)
    }

    /// Returns the approximate size in bytes of the uncompressed value and the contributions, or 0 if there
    /// are none. A large collection takes less [memory](Self::heap_bytes) than this.
    pub fn payload_bytes(&self) -> usize {
        let value = match &self.body {
            Body::Value(value) if self.is_compressed() && !self.is_patch() => {
                compression::expanded_len(value).unwrap_or(0)
            }
            _ => self.value_bytes(),
        };
        value + self.contents().map_or(0, Contents::payload_bytes)
    }

    fn value_bytes(&self) -> usize {
        if let Body::Value(value) = &self.body { value.len() } else { 0 }
    }

    /// Returns the approximate heap usage in bytes of the stored value and contributions, plus any long
    /// version vector, changed expiry and tags.
    pub fn heap_bytes(&self) -> usize {
        let expiry = self.expiry_register.as_ref().map_or(0, |register| register.heap_bytes());
        let tags = self.marks.as_ref().map_or(0, |marks| marks.tags.heap_bytes());
        let contributed = self.contents().map_or(0, Contents::heap_bytes);
        self.value_bytes() + contributed + self.seen.heap_bytes() + expiry + tags
    }
}
