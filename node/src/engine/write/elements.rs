//! Changes to the elements of a collection.

use bytes::Bytes;
use rumour_crdt::{
    Amount, Contents, Data, DeferredDots, Fields, Kind, Member, Origin, Payload, Score, Selection, Stamp,
};

use crate::replica::clock::NodeClock;

/// The elements of a collection while it is being changed. Each change is a write with a stamp of its own.
pub struct Elements<'a, P: Payload> {
    contents: &'a mut Contents,
    record: ChangeRecord<'a>,
    projection: Projection<P>,
    clock: &'a NodeClock,
    above: Stamp,
    now_ms: u64,
}

/// Where [`Elements`] records its changes for peers.
pub(crate) enum ChangeRecord<'a> {
    /// The delta of the changes so far, if any.
    Delta(&'a mut Option<Contents>, &'a mut DeferredDots),
    /// The flag that peers must be sent the whole key.
    Whole(&'a mut bool),
}

/// Accessors for the elements of one collection type within a key's contents.
#[derive(Clone, Copy)]
pub(crate) struct Projection<P: Payload> {
    pub(crate) kind: Kind,
    of: fn(&Data) -> Option<&Fields<P>>,
    of_mut: fn(&mut Data) -> Option<&mut Fields<P>>,
}

/// Builds the projection onto one variant of `Data`.
macro_rules! projection {
    ($kind:ident) => {
        Self {
            kind: Kind::$kind,
            of: |data| if let Data::$kind(fields) = data { Some(fields) } else { None },
            of_mut: |data| if let Data::$kind(fields) = data { Some(fields) } else { None },
        }
    };
}

impl Projection<()> {
    pub(crate) const MEMBERS: Self = projection!(Set);
}

impl Projection<Score> {
    pub(crate) const SORTED: Self = projection!(SortedSet);
}

impl Projection<Bytes> {
    pub(crate) const MAP: Self = projection!(Map);
    pub(crate) const VALUES: Self = projection!(Values);
}

impl<'a, P: Payload> Elements<'a, P> {
    /// `contents` and any delta must have the projection's type.
    pub(crate) fn new(
        contents: &'a mut Contents,
        record: ChangeRecord<'a>,
        projection: Projection<P>,
        clock: &'a NodeClock,
        above: Stamp,
        now_ms: u64,
    ) -> Self {
        Self { contents, record, projection, clock, above, now_ms }
    }

    /// Returns the current elements.
    #[must_use]
    pub fn fields(&self) -> Option<&Fields<P>> {
        (self.projection.of)(self.contents.data())
    }

    /// Replaces an element's value. `expires_at_ms` is in milliseconds since the Unix epoch.
    pub fn put(&mut self, name: &[u8], value: P, expires_at_ms: Option<u64>) {
        self.change_recorded(|fields, origin, delta| match delta {
            Some(delta) => fields.put(name, value, expires_at_ms, origin, delta),
            None => fields.put_without_delta(name, value, expires_at_ms, origin),
        });
    }

    /// Adds to an element's number. A missing element counts as zero.
    pub fn add(&mut self, name: &[u8], by: Amount) {
        self.change(|fields, origin, delta| fields.add(name, by, origin, delta));
    }

    /// Removes an element, and returns whether it existed. Writes nothing if it did not.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        if self.present(name).is_none() {
            return false;
        }
        let removed = self.change_recorded(|fields, _, delta| match delta {
            Some(delta) => _ = fields.remove(name, delta),
            None => fields.remove_without_delta(name),
        });
        removed.is_some()
    }

    /// Removes several elements. If there are many, the runtime moves other tasks off this thread.
    pub(crate) fn remove_all<'n>(&mut self, names: impl ExactSizeIterator<Item = &'n [u8]>) {
        /// The number of removals that take about a millisecond.
        const MANY: usize = 250;
        let takes_long = names.len() > MANY;
        let remove = || {
            for name in names {
                self.remove(name);
            }
        };
        if takes_long { crate::base::worker::occupy(remove) } else { remove() }
    }

    /// Sets the expiry time of an element that was put, in milliseconds since the Unix epoch. `None` removes
    /// the expiry. Returns whether there was such an element, and writes nothing if there was not.
    pub fn expire_at(&mut self, name: &[u8], at_ms: Option<u64>) -> bool {
        if self.present(name).is_none_or(|member| member.field().top().is_none()) {
            return false;
        }
        let change = self.change(|fields, origin, delta| fields.set_expiry(name, at_ms, origin.stamp, delta));
        change.unwrap_or(false)
    }

    fn present(&self, name: &[u8]) -> Option<Member<'_, P>> {
        self.fields()?.member(name, self.now_ms)
    }

    /// Applies `change`, which must really change something, because the key gets a new stamp and is sent to
    /// peers.
    fn change<R>(&mut self, change: impl FnOnce(&mut Fields<P>, Origin, &mut Fields<P>) -> R) -> Option<R> {
        self.change_recorded(|fields, origin, delta| {
            change(fields, origin, delta.unwrap_or(&mut Fields::delta()))
        })
    }

    /// Like `change`, but passes a delta only if it will be sent.
    fn change_recorded<R>(
        &mut self,
        change: impl FnOnce(&mut Fields<P>, Origin, Option<&mut Fields<P>>) -> R,
    ) -> Option<R> {
        let stamp = self.clock.mint_at(self.now_ms, Some(self.above));
        let origin = Origin { stamp, unbroken_since: self.contents.unbroken_since() };
        let fields = (self.projection.of_mut)(self.contents.data_mut(stamp))?;
        let (delta, deferred_dots) = match &mut self.record {
            ChangeRecord::Delta(delta, deferred_dots) => (delta, deferred_dots),
            ChangeRecord::Whole(whole) => {
                **whole = true;
                return Some(change(fields, origin, None));
            }
        };
        let delta = delta.get_or_insert_with(|| Contents::delta(self.projection.kind));
        let delta = (self.projection.of_mut)(delta.data_mut(stamp))?;
        deferred_dots.take_from(delta);
        Some(change(fields, origin, Some(delta)))
    }
}

impl Elements<'_, Bytes> {
    /// Like [`add`](Self::add), for a field that may have an expiry.
    pub(crate) fn increment(&mut self, name: &[u8], by: Amount) {
        self.add(name, by);
        // Stamps are ahead of the time in a script, or after a message from a clock that is ahead. An increment
        // stamped after the field's expiry would count as a new field and outlive it, so store the total.
        let stamped_ms = self.contents.latest().time.millis();
        if stamped_ms > self.now_ms
            && let Some(field) = self.present(name).filter(|field| field.field().is_due(stamped_ms))
        {
            let total = field.text();
            let expires_at_ms = field.expires_at_ms();
            self.put(name, total, expires_at_ms);
        }
    }

    /// Puts an element of a list or an entry of a stream. `name` receives the stamp of the write.
    pub(in crate::engine) fn put_position<N: AsRef<[u8]>>(
        &mut self,
        name: impl FnOnce(&Fields<Bytes>, Stamp) -> N,
        value: &[u8],
    ) {
        self.change_recorded(|fields, origin, delta| {
            fields.put_position(name(fields, origin.stamp).as_ref(), value, origin, delta);
        });
    }

    /// Adds a put to an element without replacing its other puts.
    pub(in crate::engine) fn put_beside(&mut self, name: &[u8], value: Bytes) {
        self.change(|fields, origin, delta| fields.put_beside(name, value, origin, delta));
    }

    /// Replaces the element's puts that have these stamps, and keeps its others.
    pub(in crate::engine) fn replace_puts(&mut self, name: &[u8], stamps: &[Stamp], value: Bytes) {
        self.change(|fields, origin, delta| {
            fields.remove_puts(name, stamps, delta);
            fields.put_beside(name, value, origin, delta);
        });
    }

    /// Removes elements of a list or entries of a stream, in one write.
    pub(in crate::engine) fn remove_selected(&mut self, selection: Selection) {
        self.change_recorded(|fields, _, delta| fields.remove_selected(selection, delta));
    }
}

/// Returns the approximate memory size of a new element in bytes, to pass to
/// [`Writer::check_room`](crate::engine::Writer::check_room).
#[must_use]
pub fn element_bytes(name: &[u8], value_bytes: usize) -> usize {
    /// The overhead of the table entries, the stamp and the allocator.
    const ELEMENT_OVERHEAD_BYTES: usize = 128;
    ELEMENT_OVERHEAD_BYTES + name.len() + value_bytes
}

#[cfg(test)]
mod tests {
    use crate::replica::namespace::KeyRules;

    use crate::engine::Writer;
    use crate::engine::testing::engine_at;
    use crate::replica::outbox::OutboundChange;

    #[test]
    fn no_op_element_change_writes_nothing() {
        const NOW_MS: u64 = 1_000_000;
        let engine = engine_at(1, NOW_MS);
        let mut state = None;
        let mut write = |write: fn(&mut Writer<'_>) -> bool| {
            let rules = KeyRules::default();
            let mut key = Writer::new(b"k", &mut state, &engine, rules, NOW_MS, false);
            let changed = write(&mut key);
            let is_sent = key.finish().is_some();
            (changed, is_sent, state.clone().expect("there is something"))
        };
        let (_, is_sent, counted) = write(|key| {
            key.map().expect("a map").add(b"counted", rumour_crdt::Amount::Integer(1));
            true
        });
        assert!(is_sent);
        let in_vain: [fn(&mut Writer<'_>) -> bool; 4] = [
            |key| key.map().expect("a map").remove(b"other"),
            |key| key.map().expect("a map").expire_at(b"other", Some(NOW_MS + 1)),
            |key| key.map().expect("a map").expire_at(b"other", None),
            // An element that was only incremented cannot have an expiry.
            |key| key.map().expect("a map").expire_at(b"counted", Some(NOW_MS + 1)),
        ];
        for change in in_vain {
            assert_eq!(write(change), (false, false, counted.clone()));
        }
        let (changed, is_sent, removed) = write(|key| key.map().expect("a map").remove(b"counted"));
        assert!(changed && is_sent && removed.newest() > counted.newest());
    }

    #[test]
    fn scattered_changes_insert_among_few_dots_and_replicate_all_of_them() {
        const NOW_MS: u64 = 1_000_000;
        let replica = engine_at(1, NOW_MS);
        replica.engine().add_members("k", 0..6_000);
        let mut copy = replica.store.peek(b"k", NOW_MS, rumour_crdt::Entry::clone).unwrap();
        let mut state = Some(copy.clone());

        let mut key = Writer::new(b"k", &mut state, &replica, KeyRules::default(), NOW_MS, false);
        let mut set = key.members().unwrap();
        for number in (0..1_500).rev() {
            set.put(format!("member-{:09}", 4 * number).as_bytes(), (), None);
            assert!(set.remove(format!("member-{:09}", 4 * number + 2).as_bytes()));
        }
        assert!(set.change(|_, _, delta| delta.seen().runs()).unwrap() < 1_000);

        let Some(OutboundChange::Delta(delta)) = key.finish() else { panic!("a delta is sent") };
        let _ = copy.merge(&delta);
        assert_eq!(copy.members(), state.as_ref().unwrap().members());
    }
}
