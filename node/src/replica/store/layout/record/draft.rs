//! Opens a record of any form as a [`Draft`], or a packed one as a [`Splice`], and stores the result.

use std::cell::RefCell;

use rumour_crdt::{ActorId, Draft, Entry, Hlc, Scratch, Splice, Stamp};

use super::compact::Compact;
use super::packed::{Head, Packed, list_writes};
use super::{Record, Whole};
use crate::replica::store::coherence::last_writes::LastWrites;
use crate::replica::store::layout::actors::Actors;

/// A change to a draft, which returns whether the draft covers it. It is passed the input that the draft may borrow.
pub(crate) type Rewrite<'a, I> = dyn for<'d> FnMut(&mut Draft<'d>, &'d I) -> bool + 'a;

/// A compact record. The most common changes have a shortcut that needs no draft.
///
/// Each method returns the new version, or changes nothing and returns `None`.
pub(crate) struct SmallRecord<'a> {
    compact: &'a mut Compact,
    actors: &'a mut Actors,
    by: Authorship,
}

/// The writer of a change, as needed to update a record's [`LastWrites`].
#[derive(Clone, Copy)]
pub(in crate::replica::store) struct Authorship {
    pub(in crate::replica::store) writer: ActorId,
    /// The time up to which all writes are confirmed.
    pub(in crate::replica::store) floor: Hlc,
}

/// The memory that a thread reuses for its changes.
#[derive(Default)]
struct Workspace {
    scratch: Scratch,
    writes: LastWrites,
    /// The buffer in which a record is built.
    out: Vec<u8>,
}

thread_local! {
    static WORKSPACE: RefCell<Workspace> = RefCell::default();
}

impl SmallRecord<'_> {
    /// Changes a counter or a collection. `change` appends the new packed entry, and returns its version and the stamp
    /// of the write.
    #[inline]
    pub(crate) fn splice(
        self,
        change: impl FnOnce(&Splice<'_>, &mut Vec<u8>) -> Option<(u64, Stamp)>,
    ) -> Option<u64> {
        let Self { compact, actors, by } = self;
        if !compact.is_packed() {
            return None;
        }
        WORKSPACE.with_borrow_mut(|Workspace { writes, out, .. }| {
            let packed = compact.packed();
            let key = Splice::open(&packed.entry, &|number| actors.get(number))?;
            out.clear();
            let (version, stamp) = change(&key, out)?;
            let entry_len = out.len();
            // The only writer of a key stays its only one.
            if !packed.has_one_writer() || key.newest().actor != by.writer {
                let newest = key.newest().max(stamp);
                packed.read_writes(key.newest(), actors, writes);
                writes.note_stamps(by.writer, key.epoch(), newest, by.floor);
                list_writes(writes, newest, actors, out)?;
            }
            let (entry, listed) = out.split_at(entry_len);
            Packed::replace(compact, version, listed, entry);
            Some(version)
        })
    }

    /// Replaces a value. `mint` receives its stamp, and returns a later stamp of the same actor.
    #[inline]
    pub(crate) fn overwrite(
        self,
        value: &[u8],
        expires_at_ms: Option<u64>,
        mint: impl FnOnce(Stamp) -> Option<Stamp>,
    ) -> Option<u64> {
        let stamp = WORKSPACE.with_borrow_mut(|Workspace { out, .. }| {
            self.compact.overwrite(value, expires_at_ms, mint, self.actors, out)
        });
        stamp.map(Entry::version_written)
    }
}

impl Record {
    #[inline]
    pub(in crate::replica::store) fn as_small<'a>(
        &'a mut self,
        actors: &'a mut Actors,
        by: Authorship,
    ) -> Option<SmallRecord<'a>> {
        match self {
            Self::Compact(compact) => Some(SmallRecord { compact, actors, by }),
            Self::Whole(_) => None,
        }
    }

    /// Changes the record of `key`, whose version is `before`. Returns the new version, or `None` if the change
    /// needs an entry.
    pub(in crate::replica::store) fn rewrite<I: ?Sized>(
        &mut self,
        key: &[u8],
        before: u64,
        by: Authorship,
        actors: &mut Actors,
        input: &I,
        change: &mut Rewrite<'_, I>,
    ) -> Option<u64> {
        WORKSPACE.with_borrow_mut(|Workspace { scratch, writes, out }| match self {
            Self::Compact(compact) => {
                let mut draft = compact.draft(actors, scratch, writes)?;
                change(&mut draft, input).then_some(())?;
                if !draft.has_changed() {
                    return Some(before);
                }
                let version = note_change(&draft, Some(before), by, writes);
                encode(out, key, compact.access(), &draft, version, writes, actors)?;
                drop(draft);
                compact.assign(out);
                Some(version)
            }
            Self::Whole(whole) => {
                let Whole { entry, writes, access, .. } = &mut **whole;
                let mut draft = Draft::of_entry(entry, scratch)?;
                change(&mut draft, input).then_some(())?;
                let version = note_change(&draft, Some(before), by, writes);
                drop(draft);
                if entry.may_pack()
                    && let Some(packed) = Packed::encode(key, entry, writes, *access, actors, None)
                {
                    *self = Self::Compact(packed);
                }
                Some(version)
            }
        })
    }

    /// Like [`rewrite`](Self::rewrite), for an absent key. Returns its record and version, if it was written.
    pub(in crate::replica::store) fn create<I: ?Sized>(
        key: &[u8],
        by: Authorship,
        actors: &mut Actors,
        input: &I,
        change: &mut Rewrite<'_, I>,
    ) -> Option<Option<(Self, u64)>> {
        WORKSPACE.with_borrow_mut(|Workspace { scratch, writes, out }| {
            let mut draft = Draft::absent(scratch);
            writes.clear();
            change(&mut draft, input).then_some(())?;
            if !draft.has_changed() {
                return Some(None);
            }
            let version = note_change(&draft, None, by, writes);
            encode(out, key, 0, &draft, version, writes, actors)?;
            Some(Some((Self::Compact(Compact::from_bytes(out)), version)))
        })
    }
}

impl Compact {
    /// Opens a draft, and replaces `writes` by the record's last writes.
    #[inline]
    fn draft<'a>(
        &'a self,
        actors: &Actors,
        scratch: &'a mut Scratch,
        writes: &mut LastWrites,
    ) -> Option<Draft<'a>> {
        if !self.is_packed() {
            writes.clear();
            return Some(Draft::of_register(self.header(actors)?, scratch));
        }
        let packed = self.packed();
        let draft = Draft::of_packed(&packed.entry, &|number| actors.get(number), scratch)?;
        packed.read_writes(draft.newest(), actors, writes);
        Some(draft)
    }
}

/// Returns the draft's version, and adds the write to `writes` if the version is not the one `before`.
fn note_change(draft: &Draft<'_>, before: Option<u64>, by: Authorship, writes: &mut LastWrites) -> u64 {
    let version = draft.version();
    if before != Some(version) {
        writes.note_stamps(by.writer, draft.header().stamp(), draft.newest(), by.floor);
    }
    version
}

/// Builds in `out` the record that [`Record::new`] would make of the draft's entry, unless that is not compact.
fn encode(
    out: &mut Vec<u8>,
    key: &[u8],
    access: u16,
    draft: &Draft<'_>,
    version: u64,
    writes: &LastWrites,
    actors: &mut Actors,
) -> Option<()> {
    draft.register().and_then(|header| Compact::write_header(out, key, access, header, actors)).or_else(
        || {
            let head = Head { version, writes, newest: draft.newest() };
            Packed::write(out, key, access, head, actors, |out, actors| {
                draft.pack(out, &mut |actor| actors.intern(actor))
            })
        },
    )
}
