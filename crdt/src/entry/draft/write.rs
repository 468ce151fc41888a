//! Local writes to a draft, and their record.

use super::{Draft, Form};
use crate::entry::header::Header;
use crate::entry::write_record::{self, Contributions};
use crate::fields::in_place::{Effect, ElementChange, Operation};
use crate::packing::{Base, Packer};
use crate::{
    ActorId, Amount, Counter, Dot, DotSet, ENTRY_DOTS_LIMIT, Kind, Lattice, Origin, PayloadRef, Selection,
    Stamp, WriteRecord,
};

/// The contributions of a draft's local writes.
#[derive(Debug, Default)]
pub(super) struct Recording {
    /// The base of `elements`, once there are any.
    base: Option<Base>,
    latest: Option<Stamp>,
    shares: Counter,
    /// The seen dots, each range as its first dot and its last sequence number.
    ranges: Vec<(Dot, u64)>,
    elements: Vec<u8>,
    element_count: usize,
    has_failed: bool,
}

impl Recording {
    /// Adds seen dots. Those of consecutive writes form one range.
    fn add_range(&mut self, first: Dot, last: u64) {
        match self.ranges.last_mut() {
            Some((start, end)) if start.actor == first.actor && end.checked_add(1) == Some(first.seq) => {
                *end = last;
            }
            _ => self.ranges.push((first, last)),
        }
    }
}

/// Each `stamp` must be later than [`newest`](Self::newest), and all must be of one actor.
impl<'a> Draft<'a> {
    /// Makes the following local writes available as a [`record`](Self::record).
    #[inline]
    pub fn start_recording(&mut self) {
        let recording = &mut self.scratch.recording;
        recording.base = None;
        recording.latest = None;
        recording.has_failed = false;
        recording.shares.forget();
        recording.ranges.clear();
        recording.elements.clear();
        recording.element_count = 0;
        self.is_recording = true;
    }

    /// Prepares the key for contributions of type `kind`, as [`Entry::grounded`](crate::Entry::grounded) does. Returns
    /// `false` if it has another type, or is a tombstone below `nothing`.
    ///
    /// `origin` is called for a key without contributions. It returns the epoch `nothing` of an absent key, and the
    /// [`unbroken_since`](Origin::unbroken_since) of the new contributions.
    #[inline]
    pub fn ground(&mut self, kind: Kind, origin: impl FnOnce() -> (Stamp, u64)) -> bool {
        match self.kind() {
            Some(held) => held == kind,
            None => {
                let (nothing, unbroken_since) = origin();
                self.ground_first(kind, nothing, unbroken_since)
            }
        }
    }

    fn ground_first(&mut self, kind: Kind, nothing: Stamp, unbroken_since: u64) -> bool {
        if self.is_absent {
            self.header = Header::register(nothing, &[], None, None);
        }
        let is_ready = match self.header.value {
            Some(_) => kind == Kind::String,
            None => kind != Kind::Values && self.header.stamp >= nothing,
        };
        if is_ready {
            self.start(kind, unbroken_since);
        }
        is_ready
    }

    /// Replaces the whole key by a value, or by a tombstone without one. `mint` receives the stamp to exceed and
    /// returns a stamp of `writer`. Returns `false` and changes nothing if the key is large, or if its version vector
    /// would be pruned.
    pub fn replace(
        &mut self,
        (value, expires_at_ms): (Option<&'a [u8]>, Option<u64>),
        writer: ActorId,
        mint: &mut dyn FnMut(Stamp) -> Stamp,
    ) -> bool {
        let Some(seen) = self.seen_with_contents() else { return false };
        if seen.iter().filter(|dot| dot.actor != writer).count() >= ENTRY_DOTS_LIMIT {
            return false;
        }
        let mut header = Header::register(mint(self.newest()), &[], value, expires_at_ms);
        header.seen.join(&seen);
        self.reset(header);
        true
    }

    /// Sets or removes the expiry of a visible key, like [`Entry::set_expiry`](crate::Entry::set_expiry).
    pub fn set_expiry(&mut self, at_ms: Option<u64>, stamp: Stamp) {
        self.header.set_expiry(at_ms, stamp);
        self.header_changed();
    }

    /// Adds to a key that is [grounded](Self::ground) as a counter.
    pub fn add(&mut self, by: Amount, stamp: Stamp) {
        let origin = self.contribute(stamp);
        let share = self.scratch.counter.add(by, origin);
        if self.is_recording {
            self.scratch.recording.shares.join(&share);
        }
    }

    /// Replaces an element of a [grounded](Self::ground) collection, whose type `value` must have. Returns whether
    /// the element is new.
    pub fn put(&mut self, name: &[u8], value: PayloadRef<'_>, stamp: Stamp) -> bool {
        let origin = self.contribute(stamp);
        self.add_dot(origin);
        !self.write_element(name, Operation::Replace(Some((stamp, value))), stamp)
    }

    /// Removes a visible element.
    pub fn remove(&mut self, name: &[u8], stamp: Stamp) {
        self.contribute(stamp);
        self.write_element(name, Operation::Replace(None), stamp);
    }

    /// Removes elements of a list or a stream, in one write.
    pub fn remove_selected(&mut self, selection: &Selection, stamp: Stamp) {
        self.contribute(stamp);
        for name in selection.names() {
            self.write_element(name, Operation::Replace(None), stamp);
        }
    }

    /// Adds to an element of a [grounded](Self::ground) collection.
    pub fn increment(&mut self, name: &[u8], by: Amount, stamp: Stamp) {
        let origin = self.contribute(stamp);
        self.write_element(name, Operation::Add(by, origin), stamp);
    }

    /// Replaces the content of `out` by the record of the local writes. Returns `None` if they were not
    /// [recorded](Self::start_recording) or have no record, for example because they change an element twice.
    /// Peers then need the whole key.
    pub fn record<'b>(&self, out: &'b mut Vec<u8>) -> Option<WriteRecord<'b>> {
        let recording = &self.scratch.recording;
        let kind = self.kind();
        let newest = self.newest();
        if !self.is_recording || !self.has_changed || recording.has_failed || self.header.check(kind).is_err()
        {
            return None;
        }
        let latest = recording.latest.unwrap_or(Stamp::ZERO);
        let contributions = kind.map(|kind| Contributions { kind, is_whole: self.is_new, latest });
        let base = recording.base.clone().unwrap_or_else(|| Base::new(newest));
        out.clear();
        write_record::write(out, &self.header, contributions, base, |to| {
            if matches!(self.form, Form::Counter) {
                return recording.shares.pack(to);
            }
            write_record::write_ranges(to, recording.ranges.iter().copied());
            to.out.extend_from_slice(&recording.elements);
            Some(())
        })?;
        if recording.element_count > 1 {
            return WriteRecord::parse(out, newest.actor).ok();
        }
        WriteRecord::written(out, self.header.stamp, newest, kind.is_some() && !self.is_new)
    }

    fn contribute(&mut self, stamp: Stamp) -> Origin {
        self.note_contribution(stamp);
        self.has_changed = true;
        self.scratch.recording.latest = Some(stamp);
        Origin { stamp, unbroken_since: self.metadata.unbroken_since }
    }

    /// Adds the dot of a put or of a new share.
    #[inline]
    fn add_dot(&mut self, origin: Origin) {
        let added = self.seen_dots().map(|seen| seen.extend(origin.stamp.dot(), origin.unbroken_since));
        self.record_dots(added.as_ref());
    }

    #[inline]
    fn record_dots(&mut self, dots: Option<&DotSet>) {
        if let Some(dots) = dots.filter(|_| self.is_recording) {
            dots.ranges().for_each(|(first, last)| self.scratch.recording.add_range(first, last));
        }
    }

    /// Applies and records an operation. Returns whether the element was visible.
    fn write_element(&mut self, name: &[u8], operation: Operation<'_>, stamp: Stamp) -> bool {
        let mut effect = Effect::default();
        self.apply(name, operation, &mut effect);
        match operation {
            Operation::Add(_, origin) if effect.counter.has_share_from(stamp) => self.add_dot(origin),
            Operation::Replace(_) if self.drops_shares && !effect.counter.is_empty() => {
                let dots = self.drop_reset_shares(name, &mut effect.counter, stamp);
                self.record_dots(dots.as_ref());
            }
            _ => {}
        }
        if self.is_recording {
            let kind = self.kind();
            let recording = &mut self.scratch.recording;
            effect.replaced.iter().for_each(|dot| recording.add_range(*dot, dot.seq));
            let put = if let Operation::Replace(put) = operation { put } else { None };
            let base = recording.base.take().unwrap_or_else(|| Base::new(stamp));
            let mut to = Packer { out: &mut recording.elements, base };
            let change = ElementChange { name, put, counter: &effect.counter };
            recording.has_failed |= write_record::write_element(&mut to, kind, &change).is_none();
            recording.base = Some(to.base);
            recording.element_count += 1;
        }
        effect.was_visible
    }
}
