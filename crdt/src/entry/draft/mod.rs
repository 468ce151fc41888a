//! Changes the state of a key without building an [`Entry`] or a delta.

mod merge;
mod spent;
mod write;

use bytes::Bytes;

use super::header::{self, Header};
use super::packed::{self, INVISIBLE, Metadata, SPENT_SHARES, VALUE_BYTES_LIMIT};
use super::{Entry, PackedEntry};
use crate::fields::borrowed::string_of;
use crate::fields::in_place::{Effect, Operation};
use crate::fields::packed_fields::{Buffers, PackedFields};
use crate::packing::Base;
use crate::{
    ActorId, Contents, Counter, Data, DotSet, ElementRef, Kind, List, PayloadRef, Stamp, Stream,
    VersionVector,
};
use write::Recording;

/// The memory that [drafts](Draft) reuse, so that they need not allocate.
#[derive(Debug, Default)]
pub struct Scratch {
    counter: Counter,
    fields: Buffers,
    their_seen: DotSet,
    recording: Recording,
}

/// The state of a key while local writes or a peer's [record](crate::WriteRecord) change it in place.
///
/// A draft covers only the common cases. Where it does, its results equal those of the methods of [`Entry`]. Use it
/// in this order:
///
/// 1. Open it from the stored form. The key's expiry must not be due.
/// 2. Either [`merge`](Self::merge) one record, or make local writes and get their [`record`](Self::record).
/// 3. If it [has changed](Self::has_changed), store its [`register`](Self::register) or its
///    [packed form](Self::pack). If packing fails, drop the draft and repeat the change on an `Entry`.
///
/// A draft [of an entry](Self::of_entry) changes that entry directly, and has no third step.
pub struct Draft<'a> {
    header: Header<'a>,
    form: Form<'a>,
    /// The stamp of the latest contribution, or [`Stamp::ZERO`].
    latest: Stamp,
    metadata: Metadata,
    scratch: &'a mut Scratch,
    is_absent: bool,
    /// Whether the key had no data or was replaced, so that the local writes make up its whole state.
    is_new: bool,
    has_changed: bool,
    /// Whether an element has lost its packed form.
    is_spoiled: bool,
    is_recording: bool,
    is_repeat: bool,
    drops_shares: bool,
}

/// Where a draft's contributions are.
enum Form<'a> {
    None,
    /// In [`Scratch::counter`].
    Counter,
    Packed(PackedFields<'a>),
    /// In a large collection.
    Entry(&'a mut Entry),
}

impl std::fmt::Debug for Draft<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Draft").field("header", &self.header).finish_non_exhaustive()
    }
}

impl<'a> Draft<'a> {
    /// Opens a key of which nothing is known.
    #[inline]
    pub fn absent(scratch: &'a mut Scratch) -> Self {
        Self { is_absent: true, ..Self::of_register(Header::register(Stamp::ZERO, &[], None, None), scratch) }
    }

    /// Opens a value or a tombstone without contributions.
    #[inline]
    pub fn of_register(header: Header<'a>, scratch: &'a mut Scratch) -> Self {
        Self {
            is_new: header.value.is_none(),
            header,
            form: Form::None,
            latest: Stamp::ZERO,
            metadata: Metadata::default(),
            scratch,
            is_absent: false,
            has_changed: false,
            is_spoiled: false,
            is_recording: false,
            is_repeat: false,
            drops_shares: false,
        }
    }

    /// Opens a packed entry. Returns `None` unless it is a visible string, counter, map, set or sorted set.
    pub fn of_packed(
        packed: &PackedEntry<'a>,
        actor: &dyn Fn(u16) -> ActorId,
        scratch: &'a mut Scratch,
    ) -> Option<Self> {
        let kind = packed.contents_kind();
        if !packed.is_visible() || kind == Some(Kind::Values) {
            return None;
        }
        Some(packed.open(actor, move |header, metadata, from| {
            let latest = packed.latest(from);
            let form = match kind {
                None => Form::None,
                Some(Kind::String) => {
                    scratch.counter.refill(from);
                    Form::Counter
                }
                Some(kind) => Form::Packed(PackedFields::open(kind, from, &mut scratch.fields)),
            };
            Self { form, latest, metadata, is_new: false, ..Self::of_register(header, scratch) }
        }))
    }

    /// Opens an entry. Returns `None` unless it is the full state of a visible collection that has a
    /// [header](Entry::header) and no expiring elements.
    pub fn of_entry(entry: &'a mut Entry, scratch: &'a mut Scratch) -> Option<Self> {
        let contents = entry.contents()?;
        if contents.kind() == Kind::String
            || contents.is_empty()
            || contents.is_delta()
            || contents.has_expiries()
        {
            return None;
        }
        let latest = contents.latest();
        let metadata = Metadata::of(contents);
        let Header { stamp, seen, value: None, expires_at_ms, expiry_stamp, .. } = entry.header()? else {
            return None;
        };
        let header = Header { stamp, seen, value: None, expires_at_ms, expiry_stamp, is_conditional: false };
        Some(Self {
            form: Form::Entry(entry),
            latest,
            metadata,
            is_new: false,
            ..Self::of_register(header, scratch)
        })
    }

    /// Returns the state apart from the contributions.
    #[inline]
    pub fn header(&self) -> &Header<'a> {
        &self.header
    }

    /// Returns [`Entry::newest`].
    #[inline]
    pub fn newest(&self) -> Stamp {
        self.header.newest().max(self.latest)
    }

    /// Returns [`Entry::is_visible`].
    #[inline]
    pub fn is_visible(&self) -> bool {
        self.header.value.is_some()
            || match &self.form {
                Form::None => false,
                Form::Counter => self.scratch.counter.is_active(),
                Form::Packed(fields) => !fields.is_empty(),
                Form::Entry(entry) => entry.is_visible(),
            }
    }

    /// Returns [`Entry::version`].
    pub fn version(&self) -> u64 {
        self.header.version(match &self.form {
            Form::None => 0,
            Form::Counter => Contents::fingerprint_of(Kind::String, self.scratch.counter.fingerprint(0)),
            Form::Packed(fields) => {
                Contents::fingerprint_of(fields.kind(), fields.fingerprint(&self.scratch.fields))
            }
            Form::Entry(entry) => entry.contents().map_or(0, Contents::fingerprint),
        })
    }

    /// Returns [`Entry::payload_bytes`] of a draft [of an entry](Self::of_entry). Any other draft is small.
    #[inline]
    pub fn large_bytes(&self) -> Option<usize> {
        if let Form::Entry(entry) = &self.form { Some(entry.payload_bytes()) } else { None }
    }

    /// Returns the list of a draft [of an entry](Self::of_entry).
    pub fn list(&self) -> Option<List<'_>> {
        let Form::Entry(entry) = &self.form else { return None };
        if let Data::Values(fields) = entry.contents()?.data() { List::of(fields) } else { None }
    }

    /// Returns the stream of a draft [of an entry](Self::of_entry).
    pub fn stream(&self) -> Option<Stream<'_>> {
        let Form::Entry(entry) = &self.form else { return None };
        if let Data::Values(fields) = entry.contents()?.data() { Stream::of(fields) } else { None }
    }

    /// Returns [`Entry::live_value`].
    pub fn text(&self) -> Option<Bytes> {
        string_of(self.header.value, self.counter().and_then(Counter::active_total))
    }

    /// Returns [`Entry::counted_integer`].
    pub fn counted_integer(&self) -> Option<i64> {
        self.counter().filter(|_| self.header.value.is_none())?.active_total()?.to_i64()
    }

    /// Calls `read` with an element if it is visible.
    pub fn read_element(&self, name: &[u8], read: &mut dyn FnMut(ElementRef<'_>)) {
        self.read_listed(name, &mut |element, _| element.into_iter().for_each(&mut *read));
    }

    /// Returns whether a set or sorted set has this member, with this score.
    pub fn shows_member(&self, name: &[u8], value: PayloadRef<'_>) -> bool {
        let mut is_shown = false;
        self.read_element(name, &mut |member| is_shown = member.is_member_with(value));
        is_shown
    }

    /// Returns whether the local writes are [recorded](Self::start_recording).
    pub fn is_recording(&self) -> bool {
        self.is_recording
    }

    /// Records that this write only adds members that exist already, so that it causes no event.
    pub fn mark_repeat(&mut self) {
        self.is_repeat = true;
    }

    /// Returns whether the local writes are [marked](Self::mark_repeat) as invisible to readers.
    #[inline]
    pub fn is_repeat(&self) -> bool {
        self.is_repeat
    }

    /// Returns whether the key's state has changed at all, even if its version is the same.
    #[inline]
    pub fn has_changed(&self) -> bool {
        self.has_changed
    }

    /// Returns the header if that is the whole state, and its expiry was written with its value.
    #[inline]
    pub fn register(&self) -> Option<&Header<'a>> {
        (matches!(self.form, Form::None) && self.header.expiry_stamp.is_none()).then_some(&self.header)
    }

    /// Like [`Entry::pack`], but `out` may have grown even if it fails.
    pub fn pack(&self, out: &mut Vec<u8>, intern: &mut dyn FnMut(ActorId) -> Option<u16>) -> bool {
        let Scratch { counter, fields: buffers, .. } = &*self.scratch;
        let (base, elements) = match &self.form {
            _ if self.is_spoiled || self.header.value.is_some_and(|it| it.len() > VALUE_BYTES_LIMIT) => {
                return false;
            }
            Form::None => (Base::new(self.header.stamp), &[][..]),
            Form::Counter if counter.may_pack() => (Base::new(self.latest), &[][..]),
            Form::Packed(fields) if fields.fits(buffers) => (fields.base().clone(), fields.elements(buffers)),
            Form::Counter | Form::Packed(_) | Form::Entry(_) => return false,
        };
        let flags = header::kind_flags(self.kind()) | if self.is_visible() { 0 } else { INVISIBLE };
        let flags = flags | if self.has_spent_shares() { SPENT_SHARES } else { 0 };
        let packed = packed::pack(out, intern, flags, &self.header, self.metadata, base, |to| {
            if let Form::Packed(fields) = &self.form {
                to.stamp(self.latest);
                fields.pack_totals(to, buffers);
            }
            self.counter().map_or(Some(()), |counter| counter.pack(to))
        });
        out.extend_from_slice(elements);
        packed.is_some()
    }

    /// Returns the type of the contributions.
    fn kind(&self) -> Option<Kind> {
        match &self.form {
            Form::None => None,
            Form::Counter => Some(Kind::String),
            Form::Packed(fields) => Some(fields.kind()),
            Form::Entry(entry) => entry.contents().map(Contents::kind),
        }
    }

    fn counter(&self) -> Option<&Counter> {
        matches!(self.form, Form::Counter).then_some(&self.scratch.counter)
    }

    /// Starts empty contributions.
    fn start(&mut self, kind: Kind, unbroken_since: u64) {
        self.latest = Stamp::ZERO;
        self.metadata = Metadata::default();
        self.metadata.unbroken_since = unbroken_since;
        self.scratch.counter.forget();
        self.form = match kind {
            Kind::String => Form::Counter,
            kind => Form::Packed(PackedFields::new(kind, &mut self.scratch.fields)),
        };
    }

    /// Returns the writes that a replacement of this state has seen, without pruning. Returns `None` if that takes
    /// a look at every element.
    fn seen_with_contents(&self) -> Option<VersionVector> {
        let mut seen = self.header.seen.clone();
        match &self.form {
            Form::None => {}
            Form::Counter => self.scratch.counter.tops().for_each(|dot| seen.insert_after_front(dot)),
            Form::Packed(fields) if !fields.has_counters() => {
                self.scratch.fields.seen.tops().for_each(|dot| seen.insert_after_front(dot));
            }
            Form::Packed(_) | Form::Entry(_) => return None,
        }
        if let Some(stamp) = self.header.expiry_stamp.filter(|stamp| !stamp.is_derived()) {
            seen.insert_after_front(stamp.dot());
        }
        Some(seen)
    }

    /// Replaces the whole state by a header.
    fn reset(&mut self, header: Header<'a>) {
        self.header = header;
        self.form = Form::None;
        self.latest = Stamp::ZERO;
        self.metadata = Metadata::default();
        self.is_new = true;
        self.has_changed = true;
    }

    /// Completes a change of the version vector or the expiry.
    fn header_changed(&mut self) {
        self.has_changed = true;
        if let Form::Entry(entry) = &mut self.form {
            entry.follow(&self.header);
        }
    }

    fn read_listed(&self, name: &[u8], read: &mut dyn FnMut(Option<ElementRef<'_>>, Option<&Counter>)) {
        match &self.form {
            Form::None | Form::Counter => {}
            Form::Packed(fields) => {
                if let Some(field) = fields.get(name, &self.scratch.fields) {
                    read(field.lend(|value| *value), field.counter());
                }
            }
            Form::Entry(entry) => {
                if let Some(collection) = entry.contents().and_then(|contents| contents.data().collection()) {
                    collection.read(name, 0, read);
                }
            }
        }
    }

    /// Records the stamp of a contribution. Returns whether it is the latest.
    fn note_contribution(&mut self, stamp: Stamp) -> bool {
        let is_later = stamp > self.latest;
        self.latest = self.latest.max(stamp);
        if let Form::Entry(entry) = &mut self.form
            && let Some(contents) = entry.contents_mut()
        {
            contents.data_mut(stamp);
        }
        is_later
    }

    /// Returns the seen dots of a collection.
    fn seen_dots(&mut self) -> Option<&mut DotSet> {
        match &mut self.form {
            Form::None | Form::Counter => None,
            Form::Packed(_) => Some(&mut self.scratch.fields.seen),
            Form::Entry(entry) => {
                Some(entry.contents_mut()?.data_mut(self.latest).collection_mut()?.seen_dots_mut())
            }
        }
    }

    /// Applies a local or a peer's operation to an element, whatever the form of the collection.
    fn apply(&mut self, name: &[u8], operation: Operation<'_>, effect: &mut Effect) {
        match &mut self.form {
            Form::None | Form::Counter => {}
            Form::Packed(fields) => {
                self.is_spoiled = self.is_spoiled
                    || fields.apply(name, operation, self.latest, &mut self.scratch.fields, effect).is_none();
            }
            Form::Entry(entry) => {
                let data = entry.contents_mut().map(|contents| contents.data_mut(self.latest));
                if let Some(collection) = data.and_then(Data::collection_mut) {
                    collection.apply(name, operation, effect);
                }
            }
        }
    }
}
