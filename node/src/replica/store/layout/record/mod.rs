//! One key's record, in whichever form takes less memory.

mod compact;
mod draft;
mod packed;
mod state;

use std::ops::Range;

use bytes::Bytes;
use rumour_crdt::{Body, Contents, Entry, Stamp, Tags};

use super::actors::Actors;
use crate::base::database::database_of;
use crate::replica::store::coherence::last_writes::LastWrites;
use crate::replica::store::tag_index::BYTES_PER_TAG;
use compact::Compact;
pub(in crate::replica::store) use compact::VALUE_BYTES_LIMIT;
pub(in crate::replica::store) use draft::Authorship;
pub(crate) use draft::{Rewrite, SmallRecord};
pub(crate) use packed::LazyEntry;
use packed::Packed;

/// A key with its state. Takes 16 bytes in the slot's table.
pub(in crate::replica::store) enum Record {
    /// A small entry in one allocation.
    Compact(Compact),
    /// Any other entry.
    Whole(Box<Whole>),
}

/// A key with an entry that is modified in place and never copied.
pub(in crate::replica::store) struct Whole {
    key: Box<[u8]>,
    entry: Entry,
    access: u16,
    writes: LastWrites,
    /// Number of expired fields that listeners have been notified of. Expired fields are retained until all
    /// owners agree.
    reported_fields: u32,
}

/// What a record adds to its shard's counts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::replica::store) struct Footprint {
    pub(super) bytes: usize,
    /// See [`Record::ends_at_ms`].
    pub(super) ends_at_ms: Option<u64>,
    pub(super) is_live: bool,
    pub(super) is_state: bool,
    pub(super) has_expiring_elements: bool,
    pub(super) database: u8,
}

/// The three forms of a record. Two of them share a variant of [`Record`], which would otherwise need a tag.
enum Form<'a> {
    Register(&'a Compact),
    Packed(&'a Compact),
    Whole(&'a Whole),
}

/// A borrowed view of a key's state in the store.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Held<'a> {
    Register(InlineRegister<'a>),
    Packed(&'a LazyEntry<'a>),
    Entry(&'a Entry),
}

/// A value that is stored inline with its key.
#[derive(Debug, Clone, Copy)]
pub(crate) struct InlineRegister<'a> {
    pub(crate) value: &'a [u8],
    pub(crate) stamp: Stamp,
    pub(crate) expires_at_ms: Option<u64>,
}

impl<'a> Held<'a> {
    pub(crate) fn tags(&self) -> &'a Tags {
        match self {
            Self::Register(_) | Self::Packed(_) => Tags::none(),
            Self::Entry(entry) => entry.tags(),
        }
    }

    /// Returns the stamp of the latest write.
    pub(crate) fn newest(&self) -> Stamp {
        match self {
            Self::Register(register) => register.stamp,
            Self::Packed(packed) => packed.newest(),
            Self::Entry(entry) => entry.newest(),
        }
    }
}

impl Whole {
    fn expired_fields(&self, now_ms: u64) -> u32 {
        let fields = self.entry.map().filter(|fields| fields.may_be_due(now_ms));
        let expired = fields.map_or(0, |fields| fields.len() - fields.count(now_ms));
        u32::try_from(expired).unwrap_or(u32::MAX)
    }
}

impl Record {
    /// Stores an entry. `spare` is the key's previous record, whose allocation may be reused.
    pub(in crate::replica::store) fn new(
        key: &[u8],
        entry: Entry,
        writes: LastWrites,
        access: u16,
        actors: &mut Actors,
        spare: Option<Self>,
    ) -> Self {
        if let Some(compact) = Compact::encode(key, &entry, access, actors) {
            return Self::Compact(compact);
        }
        let (compact, whole) = match spare {
            Some(Self::Compact(compact)) => (Some(compact), None),
            Some(Self::Whole(whole)) => (None, Some(whole)),
            None => (None, None),
        };
        if entry.may_pack()
            && let Some(packed) = Packed::encode(key, &entry, &writes, access, actors, compact)
        {
            return Self::Compact(packed);
        }
        Self::Whole(match whole {
            Some(mut whole) => {
                whole.entry = entry;
                whole.writes = writes;
                whole.access = access;
                whole
            }
            None => Box::new(Whole { key: key.into(), entry, access, writes, reported_fields: 0 }),
        })
    }

    #[inline]
    fn form(&self) -> Form<'_> {
        match self {
            Self::Compact(compact) if compact.is_packed() => Form::Packed(compact),
            Self::Compact(compact) => Form::Register(compact),
            Self::Whole(whole) => Form::Whole(whole),
        }
    }

    pub(in crate::replica::store) fn key(&self) -> &[u8] {
        match self {
            Self::Compact(compact) => compact.key(),
            Self::Whole(whole) => &whole.key,
        }
    }

    /// Takes the entry and its last writes. Afterwards the record is only good as a spare for
    /// [`new`](Self::new).
    pub(in crate::replica::store) fn take(&mut self, actors: &Actors) -> (Entry, LastWrites) {
        if let Self::Whole(whole) = self {
            let entry = std::mem::replace(&mut whole.entry, Entry::tombstone(Stamp::ZERO, None));
            return (entry, std::mem::take(&mut whole.writes));
        }
        let entry = self.to_entry(actors);
        let mut writes = LastWrites::default();
        if let Form::Packed(compact) = self.form() {
            compact.packed().read_writes(entry.newest(), actors, &mut writes);
        }
        (entry, writes)
    }

    /// Returns a copy of the entry.
    pub(in crate::replica::store) fn to_entry(&self, actors: &Actors) -> Entry {
        self.copy(actors, Bytes::copy_from_slice)
    }

    /// Returns a copy of the entry, using `copy` to copy the value of a register.
    pub(in crate::replica::store) fn copy(
        &self,
        actors: &Actors,
        copy: impl FnOnce(&[u8]) -> Bytes,
    ) -> Entry {
        match self.form() {
            Form::Register(compact) => compact.decode(actors, copy),
            Form::Packed(compact) => compact.packed().unpack(actors),
            Form::Whole(whole) => whole.entry.clone(),
        }
    }

    /// Calls `read` with the entry.
    pub(in crate::replica::store) fn read<R>(&self, actors: &Actors, read: impl FnOnce(&Entry) -> R) -> R {
        match self {
            Self::Compact(_) => read(&self.to_entry(actors)),
            Self::Whole(whole) => read(&whole.entry),
        }
    }

    /// Calls `read` with a view of the record. Avoids building an `Entry` for a compact record.
    #[inline(always)]
    pub(in crate::replica::store) fn look<R>(&self, actors: &Actors, read: impl FnOnce(Held<'_>) -> R) -> R {
        let register = match self.form() {
            Form::Register(compact) => compact.register(actors),
            Form::Packed(compact) => return read(Held::Packed(&LazyEntry::new(compact.packed(), actors))),
            Form::Whole(_) => None,
        };
        match register {
            Some(register) => read(Held::Register(register)),
            None => self.read(actors, |entry| read(Held::Entry(entry))),
        }
    }

    /// Returns whether the key is visible to clients at `now_ms`, that is, whether it has a type.
    pub(in crate::replica::store) fn is_shown(&self, now_ms: u64) -> bool {
        match self {
            Self::Compact(_) => self.is_live() && !self.is_due(now_ms),
            Self::Whole(whole) => whole.entry.kind(now_ms).is_some(),
        }
    }

    /// Returns whether the record holds visible data, even if its expiry is due.
    pub(in crate::replica::store) fn is_live(&self) -> bool {
        match self.form() {
            Form::Register(compact) => compact.is_live(),
            Form::Packed(compact) => compact.packed().entry.is_visible(),
            Form::Whole(whole) => whole.entry.is_visible(),
        }
    }

    /// Calls `read` with the entry and its writers. Returns `None` for a register, whose stamp identifies its
    /// only writer.
    pub(in crate::replica::store) fn with_writes<R>(
        &self,
        actors: &Actors,
        read: impl FnOnce(&Entry, &LastWrites) -> R,
    ) -> Option<R> {
        match self.form() {
            Form::Register(_) => None,
            Form::Packed(compact) => {
                let packed = compact.packed();
                let entry = packed.unpack(actors);
                let mut writes = LastWrites::default();
                packed.read_writes(entry.newest(), actors, &mut writes);
                Some(read(&entry, &writes))
            }
            Form::Whole(whole) => Some(read(&whole.entry, &whole.writes)),
        }
    }

    /// Returns whether this is a plain value in its compact form.
    pub(in crate::replica::store) fn is_live_register(&self) -> bool {
        matches!(self.form(), Form::Register(compact) if compact.is_live())
    }

    /// Returns whether this is a counter or collection that was built from individual writes and never merged
    /// with a peer's full state.
    pub(in crate::replica::store) fn may_be_fragment(&self, actors: &Actors) -> bool {
        self.with_writes(actors, |entry, writes| entry.contents().is_some() && !writes.has_merged_state())
            == Some(true)
    }

    /// Returns whether the record has an expiry time or has expired.
    pub(in crate::replica::store) fn has_expiry(&self) -> bool {
        match self.form() {
            Form::Register(compact) => compact.expires_at_ms().is_some(),
            Form::Packed(compact) => compact.packed().entry.expires_at_ms().is_some(),
            Form::Whole(whole) => whole.entry.expiry().at_ms.is_some(),
        }
    }

    /// Returns the expiry time, or `None` if there is none or the record is dead.
    #[inline(always)]
    pub(in crate::replica::store) fn ends_at_ms(&self) -> Option<u64> {
        match self.form() {
            Form::Register(compact) => compact.expires_at_ms().filter(|_| compact.is_live()),
            Form::Packed(compact) => {
                let entry = compact.packed().entry;
                entry.expires_at_ms().filter(|_| entry.is_visible())
            }
            Form::Whole(whole) => whole.entry.expiry().at_ms.filter(|_| whole.entry.is_visible()),
        }
    }

    /// Returns whether the expiry time has passed but the expiry has not been applied yet.
    #[inline(always)]
    pub(in crate::replica::store) fn is_due(&self, now_ms: u64) -> bool {
        self.ends_at_ms().is_some_and(|at_ms| at_ms <= now_ms)
    }

    /// Returns the number of elements of a collection that is too large to be packed, and otherwise at most 1.
    pub(in crate::replica::store) fn elements(&self) -> usize {
        self.contents().map_or(0, |contents| contents.data().len())
    }

    #[inline(always)]
    pub(super) fn footprint(&self) -> Footprint {
        let (is_live, expires_at_ms) = match self.form() {
            Form::Register(compact) => (compact.is_live(), compact.expires_at_ms()),
            Form::Packed(compact) => {
                let entry = compact.packed().entry;
                (entry.is_visible(), entry.expires_at_ms())
            }
            Form::Whole(whole) => (whole.entry.is_visible(), whole.entry.expiry().at_ms),
        };
        Footprint {
            bytes: self.heap_bytes(),
            ends_at_ms: expires_at_ms.filter(|_| is_live),
            is_live,
            is_state: self.is_state(),
            has_expiring_elements: self.has_expiring_elements(),
            database: database_of(self.key()),
        }
    }

    #[inline(always)]
    pub(in crate::replica::store) fn has_spent_shares(&self) -> bool {
        match self.form() {
            Form::Register(_) => false,
            Form::Packed(compact) => compact.packed().entry.has_spent_shares(),
            Form::Whole(whole) => whole.entry.contents().is_some_and(Contents::has_spent_shares),
        }
    }

    /// Returns whether any elements have their own expiry time.
    pub(in crate::replica::store) fn has_expiring_elements(&self) -> bool {
        self.contents().is_some_and(Contents::has_expiries)
    }

    /// Returns whether the record may still contain expired elements.
    pub(in crate::replica::store) fn has_due_elements(&self, now_ms: u64) -> bool {
        self.contents().is_some_and(|contents| contents.may_be_due(now_ms))
    }

    /// Returns the number of hash fields that have expired and are still stored.
    pub(in crate::replica::store) fn expired_fields(&self, now_ms: u64) -> usize {
        let Self::Whole(whole) = self else { return 0 };
        whole.expired_fields(now_ms) as usize
    }

    /// Returns the earliest expiry of a hash field that is not before `from_ms`.
    pub(in crate::replica::store) fn next_field_expiry(&self, from_ms: u64) -> Option<u64> {
        let Self::Whole(whole) = self else { return None };
        whole.entry.map().filter(|fields| fields.has_expiries())?.next_expiry(from_ms)
    }

    /// Returns whether a hash field has expired since the last call.
    pub(in crate::replica::store) fn report_expired_fields(&mut self, now_ms: u64) -> bool {
        let Self::Whole(whole) = self else { return false };
        let expired = whole.expired_fields(now_ms);
        let is_news = expired > whole.reported_fields;
        whole.reported_fields = whole.reported_fields.max(expired);
        is_news
    }

    pub(in crate::replica::store) fn reported_fields(&self) -> u32 {
        match self {
            Self::Compact(_) => 0,
            Self::Whole(whole) => whole.reported_fields,
        }
    }

    /// Marks up to `count` of the fields that have expired by `now_ms` as reported.
    pub(in crate::replica::store) fn set_reported_fields(&mut self, count: u32, now_ms: u64) {
        if let Self::Whole(whole) = self {
            whole.reported_fields = count.min(whole.expired_fields(now_ms));
        }
    }

    fn contents(&self) -> Option<&Contents> {
        match self {
            Self::Compact(_) => None,
            Self::Whole(whole) => whole.entry.contents(),
        }
    }

    pub(in crate::replica::store) fn tags(&self) -> &Tags {
        match self {
            Self::Compact(_) => Tags::none(),
            Self::Whole(whole) => whole.entry.tags(),
        }
    }

    #[inline(always)]
    pub(in crate::replica::store) fn version(&self, actors: &Actors) -> u64 {
        match self.form() {
            Form::Register(compact) => Entry::version_written(compact.stamp(actors)),
            Form::Packed(compact) => compact.packed().version,
            Form::Whole(whole) => whole.entry.version(),
        }
    }

    /// Returns the stamp of the latest write.
    pub(in crate::replica::store) fn newest(&self, actors: &Actors) -> Stamp {
        match self.form() {
            Form::Register(compact) => compact.stamp(actors),
            Form::Packed(compact) => compact.packed().entry.newest(&|number| actors.get(number)),
            Form::Whole(whole) => whole.entry.newest(),
        }
    }

    pub(in crate::replica::store) fn stamp(&self, actors: &Actors) -> Stamp {
        match self.form() {
            Form::Register(compact) => compact.stamp(actors),
            Form::Packed(compact) => compact.packed().stamp(actors),
            Form::Whole(whole) => whole.entry.stamp(),
        }
    }

    /// Returns the access statistics that the eviction policy uses.
    pub(in crate::replica::store) fn access(&self) -> u16 {
        match self {
            Self::Compact(compact) => compact.access(),
            Self::Whole(whole) => whole.access,
        }
    }

    pub(in crate::replica::store) fn set_access(&mut self, access: u16) {
        match self {
            Self::Compact(compact) => compact.set_access(access),
            Self::Whole(whole) => whole.access = access,
        }
    }

    /// Returns the address range of the record's own allocation, excluding any heap data of a whole entry.
    pub(in crate::replica::store) fn addrs(&self) -> Range<usize> {
        let (addr, bytes) = match self {
            Self::Compact(compact) => (compact.addr(), compact.len()),
            Self::Whole(whole) => (std::ptr::from_ref::<Whole>(whole).addr(), size_of::<Whole>()),
        };
        addr..addr + bytes
    }

    /// Returns the addresses of a whole entry's key and value, which have their own allocations. The value's range
    /// is empty if there is none.
    pub(in crate::replica::store) fn outer_addrs(&self) -> Option<[Range<usize>; 2]> {
        let Self::Whole(whole) = self else { return None };
        let value: &[u8] = if let Body::Value(value) = whole.entry.body() { value } else { &[] };
        Some([&whole.key[..], value].map(|bytes| bytes.as_ptr().addr()..bytes.as_ptr().addr() + bytes.len()))
    }

    /// Returns an equal record in new allocations. Large collections are shared with this record, and so is a value
    /// with its own allocation unless `moves_value` is set.
    pub(in crate::replica::store) fn reallocated(&self, moves_value: bool) -> Self {
        match self {
            Self::Compact(compact) => Self::Compact(compact.clone()),
            Self::Whole(whole) => {
                let entry = if moves_value { whole.entry.clone_value() } else { whole.entry.clone() };
                Self::Whole(Box::new(Whole {
                    key: whole.key.clone(),
                    entry,
                    writes: whole.writes.clone(),
                    ..**whole
                }))
            }
        }
    }

    /// Returns an estimate of the record's size in a message, where stamps take more room than when packed.
    pub(in crate::replica::store) fn message_bytes(&self, actors: &Actors) -> usize {
        match self.form() {
            Form::Packed(compact) => self.heap_bytes() + compact.packed().unpack(actors).heap_bytes(),
            Form::Register(_) | Form::Whole(_) => self.heap_bytes(),
        }
    }

    /// Returns the heap usage in bytes, including allocator rounding and excluding the table bucket.
    #[inline]
    pub(in crate::replica::store) fn heap_bytes(&self) -> usize {
        match self {
            Self::Compact(compact) => allocated(compact.len()),
            Self::Whole(whole) => {
                let held = allocated(whole.entry.heap_bytes());
                let tags = whole.entry.tags();
                let indexed = (tags.hashes().len() + tags.parents().len()) * BYTES_PER_TAG;
                allocated(size_of::<Whole>())
                    + allocated(whole.key.len())
                    + held
                    + indexed
                    + allocated(whole.writes.heap_bytes())
            }
        }
    }
}

const ALLOCATION_HEADER_BYTES: usize = 8;

/// Estimates the real size of an allocation of `bytes`, including the header and the rounding of common
/// allocators.
fn allocated(bytes: usize) -> usize {
    if bytes == 0 { 0 } else { usable(bytes) + ALLOCATION_HEADER_BYTES }
}

/// Returns the most bytes that take no larger [allocation](allocated) than `bytes` do.
fn usable(bytes: usize) -> usize {
    const STEP: usize = 16;
    const LEAST: usize = 32;
    (bytes + ALLOCATION_HEADER_BYTES).next_multiple_of(STEP).max(LEAST) - ALLOCATION_HEADER_BYTES
}

#[cfg(test)]
mod tests;
