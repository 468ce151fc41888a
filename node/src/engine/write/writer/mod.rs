//! Atomic changes to one key.

mod counters;

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use rumour_crdt::{ActorId, Body, Contents, DeferredDots, Entry, Kind, Stamp, Tags, ValueEdits, ValueType};

use super::elements::{ChangeRecord, Elements, Projection};
use crate::base::database::database_of;
use crate::engine::{SetExpiry, View};
use crate::replica::Replica;
use crate::replica::clock::NodeClock;
use crate::replica::error::CacheError;
use crate::replica::namespace::KeyRules;
use crate::replica::outbox::OutboundChange;
use crate::replica::state::limits::WriteLimits;
use crate::replica::store::{Held, ReplacedDots, STATE_VALUE_BYTES_LIMIT, Store};
pub(in crate::engine) use counters::{float_amount, integer_total};

/// Exclusive access to a key while it is being changed. No reader sees an intermediate state, and the changes
/// replicate as one delta.
///
/// Changes apply in order and cannot be rolled back, so check everything that can fail first.
pub struct Writer<'a> {
    state: &'a mut Option<Entry>,
    clock: &'a NodeClock,
    now_ms: u64,
    key: &'a [u8],
    store: &'a Store,
    limits: &'a WriteLimits,
    /// The rules of the key's namespace, such as its default expiry.
    rules: KeyRules,
    /// Whether the namespace's default expiry must be applied if the key ends up with a value. It is set if
    /// the key had no value or was replaced by contributions, and cleared by an explicit expiry.
    needs_end: bool,
    /// Whether all or part of the key's state was evicted here.
    lacks: bool,
    /// Whether the key was replaced, so that peers need its whole state.
    whole: bool,
    /// Whether contributions are sent as the whole key, which saves building a delta.
    omits_delta: bool,
    /// The contributions made.
    delta: Option<Contents>,
    /// The dots that `delta` lacks until the change is finished.
    deferred_dots: DeferredDots,
    /// The changed ranges of the value, or `None` if no patch can stand for the whole state.
    edits: Option<ValueEdits>,
    /// The key's version before this change, if the change only puts members again.
    pub(super) repeated: Option<u64>,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(
        key: &'a [u8],
        state: &'a mut Option<Entry>,
        replica: &'a Replica,
        rules: KeyRules,
        now_ms: u64,
        lacks: bool,
    ) -> Self {
        if let Some(entry) = state {
            entry.purge(now_ms);
        }
        let needs_end =
            rules.ttl_ms.is_some() && state.as_ref().is_none_or(|entry| entry.kind(now_ms).is_none());
        // A key that begins a life is sent whole, because a peer does not merge a delta into a dead key.
        let omits_delta = state.as_ref().is_none_or(|entry| !entry.is_visible());
        let whole = false;
        let delta = None;
        let edits = (!omits_delta).then(ValueEdits::default);
        let Replica { clock, store, limits, .. } = replica;
        Self {
            key,
            state,
            clock,
            store,
            limits,
            rules,
            needs_end,
            now_ms,
            lacks,
            whole,
            omits_delta,
            delta,
            deferred_dots: DeferredDots::default(),
            edits,
            repeated: None,
        }
    }

    /// Makes [`finish`](Self::finish) report the whole key instead of a delta. A node without peers calls
    /// this, because nobody would receive the delta. So does a change whose delta would exceed the key.
    pub(in crate::engine) fn omit_delta(&mut self) {
        self.omits_delta = true;
        self.edits = None;
    }

    /// Marks this change as one that only puts members again. Returns whether any peer would receive it.
    pub(super) fn begin_repeat(&mut self) -> bool {
        self.repeated = self.state_version();
        !self.omits_delta
    }

    /// Returns the change to send to peers, or `None` if nothing changed.
    pub(crate) fn finish(mut self) -> Option<OutboundChange> {
        if let Some(delta) = &mut self.delta {
            self.deferred_dots.return_to(delta);
        }
        self.drop_own_shares();
        if self.needs_end && self.kind().is_some() {
            self.set_expiry(None);
        } else if self.rules.slides && (self.whole || self.delta.is_some()) {
            self.renew_expiry();
        }
        let entry = self.state.as_ref()?;
        match self.delta {
            _ if self.whole => {
                let patch = self.edits.and_then(|edits| entry.to_patch(edits));
                Some(patch.map_or(OutboundChange::Whole, OutboundChange::contributed))
            }
            Some(_) if self.omits_delta => Some(OutboundChange::Whole),
            Some(contents) => Some(OutboundChange::contributed(entry.with_contents(contents))),
            None => None,
        }
    }

    /// Returns the key's visible value, or `None` if it has none.
    #[must_use]
    pub fn view(&self) -> Option<View<'_>> {
        self.state.as_ref().and_then(|entry| View::of(Held::Entry(entry), self.now_ms))
    }

    /// Fails if all or part of the key's state was evicted here.
    pub(crate) fn check_full_state(&self) -> Result<(), CacheError> {
        if self.lacks { Err(CacheError::Evicted) } else { Ok(()) }
    }

    /// Returns the type of the key's visible value.
    #[must_use]
    pub fn value_type(&self) -> Option<ValueType> {
        self.state.as_ref().and_then(|entry| entry.value_type(self.now_ms))
    }

    /// Returns the kind under which the key's visible value is stored.
    #[must_use]
    pub fn kind(&self) -> Option<Kind> {
        self.state.as_ref().and_then(|entry| entry.kind(self.now_ms))
    }

    /// Returns the actor of this node's writes.
    pub(in crate::engine) fn actor(&self) -> ActorId {
        self.store.actor()
    }

    /// Returns the number of stored elements. Those of a stream include its groups.
    pub(in crate::engine) fn element_count(&self) -> usize {
        self.state.as_ref().and_then(Entry::contents).map_or(0, |contents| contents.data().len())
    }

    /// Returns the key's database.
    pub(in crate::engine) fn database(&self) -> u8 {
        database_of(self.key)
    }

    /// Returns the version of the key's stored state, even if the key is deleted.
    pub(crate) fn state_version(&self) -> Option<u64> {
        self.state.as_ref().map(Entry::version)
    }

    /// Returns the node's time of this change, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Replaces the whole key with a value, whatever it held.
    pub fn set(&mut self, value: Bytes, expiry: SetExpiry) {
        let stamp = self.mint();
        let expires_at_ms = match (expiry, self.state.as_ref().map(Entry::expiry)) {
            (SetExpiry::At(at_ms), _) => Some(at_ms),
            (SetExpiry::Keep, Some(kept)) if self.kind().is_some() && !self.rules.is_sliding(kept) => {
                kept.at_ms
            }
            (SetExpiry::Clear | SetExpiry::Keep, _) => self.rules.ends_at_ms(self.now_ms, stamp),
        };
        self.needs_end = false;
        self.replace_by(self.rules.stored(Entry::value(value, expires_at_ms, stamp, self.state.as_ref())));
    }

    /// Like [`set`](Self::set), for a value that may differ from the present one only at its end, as a renewed session
    /// does. Peers then receive only that end.
    pub(in crate::engine) fn update(&mut self, value: Bytes, expiry: SetExpiry) {
        const END_BYTES: usize = 128;
        let end = value.len().saturating_sub(END_BYTES)..value.len();
        let edits = self.edits.take().filter(|_| !self.rules.compresses).and_then(|edits| {
            let base = self.state.as_ref().filter(|base| !base.is_compressed())?;
            let is_similar =
                matches!(base.body(), Body::Value(held) if held.starts_with(&value[..end.start]));
            is_similar.then(|| edits.with_write(base.stamp(), &value, &[end]))?
        });
        self.set(value, expiry);
        self.edits = edits;
    }

    /// Records that the value that was just [set](Self::set) depended on a condition. If it is small and gets an expiry,
    /// it may be a lock, and every owner evicts it last.
    pub(crate) fn mark_conditional(&mut self) {
        if let Some(entry) =
            self.state.as_mut().filter(|entry| entry.payload_bytes() <= STATE_VALUE_BYTES_LIMIT)
        {
            entry.mark_conditional();
        }
    }

    /// Attaches tags to the value that was just [set](Self::set).
    pub(crate) fn tag(&mut self, tags: Tags) {
        let Some(entry) = self.state.take_if(|_| !tags.is_empty()) else { return };
        let mut entry = entry.tagged(tags);
        // A parent key may have changed. Check under the shard's lock, so that a sweep covers any later
        // change.
        let invalidations = self.store.invalidations();
        let is_hidden = invalidations.hides_incoming(self.key, entry.stamp(), entry.tags()).is_some();
        if is_hidden {
            self.store.change_entry(self.key, &mut entry, |entry| *entry = entry.invalidated());
        }
        *self.state = Some(entry);
    }

    /// Modifies the value with `change`, keeping its expiry and marks. A missing value starts empty. `adding`
    /// is the maximum growth in bytes. Spare capacity is reserved, so a growing value is copied only
    /// occasionally. Peers may receive only the `written` ranges; see [`ValueEdits::with_write`].
    pub(crate) fn change_value(
        &mut self,
        adding: usize,
        written: &[Range<usize>],
        change: impl FnOnce(&mut BytesMut),
    ) {
        let is_shown = self.kind().is_some();
        let base =
            self.state.as_ref().filter(|entry| is_shown && entry.contents().is_none()).map(Entry::stamp);
        // The buffer can be modified in place if there is no other reference to it.
        let taken = self.state.as_mut().filter(|_| is_shown).and_then(Entry::take_value);
        let present = taken.or_else(|| self.view()?.text()).unwrap_or_default();
        let copy = |present: &[u8]| {
            let mut copy = BytesMut::with_capacity(present.len() + adding + present.len() / 8);
            copy.extend_from_slice(present);
            copy
        };
        let mut value = match present.try_into_mut() {
            Ok(value) if value.capacity() - value.len() >= adding => value,
            Ok(value) => copy(&value),
            Err(shared) => copy(&shared),
        };
        change(&mut value);
        let edits = self.edits.take().and_then(|edits| edits.with_write(base?, &value, written));
        let tags = self.state.as_ref().map(Entry::tags).filter(|_| is_shown).cloned();
        let is_conditional = is_shown && self.state.as_ref().is_some_and(Entry::is_conditional);
        // With compression, each append would take time proportional to the whole value.
        self.rules.compresses = false;
        self.set(value.freeze(), SetExpiry::Keep);
        self.edits = edits;
        if let Some(entry) = self.state.as_ref() {
            self.store.note_edit(self.key, entry.stamp());
        }
        if is_conditional {
            self.mark_conditional();
        }
        self.tag(tags.unwrap_or_default());
    }

    /// Deletes the key, and returns whether it had a value. A key without a value gets a tombstone too, because an
    /// earlier write may be on its way from another node.
    pub fn delete(&mut self) -> bool {
        let had_value = self.kind().is_some();
        // A node without a cluster needs it only for a key on disk, a running load, or derived values.
        if had_value || !self.store.is_alone() || self.lacks || self.rules.loads || self.rules.cascades {
            self.replace();
        }
        had_value
    }

    /// Replaces the whole key with a tombstone, whatever it held. The next contribution recreates the key.
    pub fn replace(&mut self) {
        let stamp = self.mint();
        self.replace_by(Entry::tombstone(stamp, self.state.as_ref()));
        self.needs_end = self.rules.ttl_ms.is_some();
    }

    /// Replaces a value by the contributions that `write` makes, and keeps its expiry. Nodes that convert the same
    /// value concurrently derive the same epoch, so their contributions merge.
    pub(in crate::engine) fn convert_value<R>(&mut self, write: impl FnOnce(&mut Self) -> R) -> R {
        let Some(entry) = self.state.as_ref() else { return write(self) };
        let expiry = entry.expiry();
        if entry.tags().is_empty() {
            self.replace_by(entry.invalidated());
        } else {
            // Another node may derive that epoch because it invalidates the value.
            self.replace();
        }
        let written = write(self);
        self.needs_end = self.rules.is_sliding(expiry);
        if expiry.at_ms.is_some() && !self.needs_end {
            self.set_expiry(Some(expiry.at_ms));
        }
        written
    }

    fn discard_delta(&mut self) {
        self.delta = None;
        self.deferred_dots = DeferredDots::default();
    }

    fn replace_by(&mut self, entry: Entry) {
        self.store.replace_entry(self.key, self.state, entry);
        self.whole = true;
        self.edits = None;
        self.discard_delta();
    }

    /// Sets the key's expiry time, in milliseconds since the Unix epoch. `None` removes the expiry, and a
    /// time in the past deletes the key. Returns whether anything changed.
    pub fn expire_at(&mut self, at_ms: Option<u64>) -> bool {
        if at_ms.is_some_and(|at_ms| at_ms <= self.now_ms) {
            return self.delete();
        }
        let Some(entry) = self.state.as_ref().filter(|_| self.kind().is_some()) else { return false };
        self.needs_end = false;
        if at_ms.is_none() && entry.expiry().at_ms.is_none() {
            return false;
        }
        // A derived value's expiry may be that of a parent key, so it must not be extended.
        let is_later = at_ms.unwrap_or(u64::MAX) > entry.expiry().at_ms.unwrap_or(u64::MAX);
        if is_later && !entry.tags().parents().is_empty() {
            return false;
        }
        self.set_expiry(Some(at_ms))
    }

    /// Extends a sliding expiry if it is due for that.
    pub(in crate::engine) fn renew_expiry(&mut self) {
        if self.state.as_ref().is_some_and(|entry| self.rules.is_due_for_renewal(entry, self.now_ms)) {
            self.set_expiry(None);
        }
    }

    /// Writes the `chosen` expiry, or else the default of the namespace. Returns whether anything changed.
    fn set_expiry(&mut self, chosen: Option<Option<u64>>) -> bool {
        let Some(kind) = self.kind() else { return false };
        let stamp = self.mint();
        let Some(entry) = self.state else { return false };
        let at_ms = chosen.unwrap_or_else(|| self.rules.ends_at_ms(self.now_ms, stamp));
        let contributed = entry.contents().is_some();
        let replaced: ReplacedDots = entry.header_dots().collect();
        let changed = entry.set_expiry_by(self.rules.expiry, at_ms, stamp);
        self.store.note_replaced(self.key, replaced, entry);
        if changed && contributed {
            self.delta.get_or_insert_with(|| Contents::delta(kind));
        } else {
            self.whole |= changed;
        }
        changed
    }

    /// Returns the members of the key's set, creating the set if necessary. Call this only to remove members,
    /// or to add members after [`check_room`](Self::check_room).
    ///
    /// # Errors
    /// [`CacheError::WrongType`]. On error, nothing changes.
    pub fn members(&mut self) -> Result<Elements<'_, ()>, CacheError> {
        self.elements(Projection::MEMBERS)
    }

    /// Returns the members of the key's sorted set, creating it if necessary. See [`members`](Self::members).
    ///
    /// # Errors
    /// [`CacheError::WrongType`]. On error, nothing changes.
    pub fn sorted(&mut self) -> Result<Elements<'_, rumour_crdt::Score>, CacheError> {
        self.elements(Projection::SORTED)
    }

    /// Returns the fields of the key's map, creating it if necessary. See [`members`](Self::members).
    ///
    /// # Errors
    /// [`CacheError::WrongType`]. On error, nothing changes.
    pub fn map(&mut self) -> Result<Elements<'_, Bytes>, CacheError> {
        self.elements(Projection::MAP)
    }

    /// Returns the values of the key's multi-value register, creating it if necessary. The values are under
    /// the empty name. See [`members`](Self::members).
    ///
    /// # Errors
    /// [`CacheError::WrongType`]. On error, nothing changes.
    pub fn values(&mut self) -> Result<Elements<'_, Bytes>, CacheError> {
        self.elements(Projection::VALUES)
    }

    fn elements<P: rumour_crdt::Payload>(
        &mut self,
        projection: Projection<P>,
    ) -> Result<Elements<'_, P>, CacheError> {
        self.expect(projection.kind)?;
        self.elements_unchecked(projection)
    }

    /// Like `elements`, for a caller that has checked the type.
    pub(in crate::engine) fn elements_unchecked<P: rumour_crdt::Payload>(
        &mut self,
        projection: Projection<P>,
    ) -> Result<Elements<'_, P>, CacheError> {
        let kind = projection.kind;
        self.ground(kind);
        let above = self.state.as_ref().map_or(Stamp::ZERO, Entry::newest);
        let contents = self.state.as_mut().and_then(Entry::contents_mut);
        let contents = contents.ok_or(CacheError::WrongType { wanted: kind })?;
        let record = if self.whole || self.omits_delta {
            ChangeRecord::Whole(&mut self.whole)
        } else {
            ChangeRecord::Delta(&mut self.delta, &mut self.deferred_dots)
        };
        Ok(Elements::new(contents, record, projection, self.clock, above, self.now_ms))
    }

    /// Fails if the key has a value of another type. [`Kind::Values`] stands for a multi-value register.
    ///
    /// # Errors
    /// [`CacheError::WrongType`].
    pub fn expect(&self, wanted: Kind) -> Result<(), CacheError> {
        self.expect_type(wanted.into())
    }

    /// Checks that the key has room for `adding` more bytes of elements. See
    /// [`element_bytes`](crate::element_bytes). Call this before adding elements, because nothing else limits
    /// the size of the state that is merged with other nodes.
    ///
    /// # Errors
    /// [`CacheError::KeyFull`].
    pub fn check_room(&self, adding: usize) -> Result<(), CacheError> {
        let held = self.state.as_ref().map_or(0, Entry::payload_bytes);
        self.limits.check_payload(held.saturating_add(adding))
    }

    pub(crate) fn limits(&self) -> &WriteLimits {
        self.limits
    }

    fn ground(&mut self, kind: Kind) {
        let is_ready = |entry: &Entry| {
            entry.is_visible() && entry.contents().is_some_and(|contents| contents.kind() == kind)
        };
        if self.state.as_ref().is_some_and(is_ready) {
            return;
        }
        let epoch = self.state.as_ref().map(Entry::stamp);
        let contributed =
            epoch.filter(|_| self.state.as_ref().is_some_and(|entry| entry.contents().is_some()));
        let invalidated = self.store.invalidations().floor(self.key);
        let mut present = self.state.take();
        // An emptied collection usually keeps its epoch, and may have many spent shares to read.
        let may_end = |entry: &&Entry| {
            entry.stamp() < invalidated
                || entry.expiry().at_ms.is_some()
                || entry.contents().is_some_and(|contents| contents.kind() != kind)
        };
        let replaced: ReplacedDots = present.iter().filter(may_end).flat_map(Entry::dots).collect();
        if let Some(entry) =
            present.as_mut().filter(|entry| !entry.is_visible() && entry.stamp() < invalidated)
        {
            // The key was already dead before it was invalidated. Raise its tombstone so that the
            // invalidation does not hide new contributions.
            entry.remove_before(invalidated);
        }
        let floor = self.store.flush_watermark_for(self.key).max(invalidated);
        let mut grounded = Entry::grounded(present, kind, floor);
        // Contributions made in this operation to an epoch that has ended are dropped with that epoch.
        if epoch.is_some_and(|epoch| epoch != grounded.stamp()) {
            self.discard_delta();
        }
        self.store.note_replaced(self.key, replaced, &grounded);
        if contributed != Some(grounded.stamp())
            && let Some(contents) = grounded.contents_mut()
        {
            contents.set_unbroken_since(self.store.contributed_until());
        }
        *self.state = Some(grounded);
    }

    fn mint(&self) -> Stamp {
        self.clock.mint_at(self.now_ms, self.state.as_ref().map(Entry::newest))
    }
}
