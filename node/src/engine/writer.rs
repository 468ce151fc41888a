//! Changing a key in one step.

use bytes::Bytes;
#[cfg(feature = "redis")]
use bytes::BytesMut;
use rumour_crdt::{Amount, Contents, Data, Entry, Kind, Lattice, Origin, Stamp, Tags};

use super::elements::{Elements, Projection};
use super::{PAYLOAD_BYTES_LIMIT, SetExpiry, View};
use crate::clock::NodeClock;
use crate::database::database_of;
use crate::error::CacheError;
use crate::namespace::KeyRules;
use crate::outbox::Change;
use crate::store::{Held, Store};

/// A key while it is being changed: nobody sees it in between, and what changed replicates as one delta.
///
/// Changes are made one after the other and none is taken back: check first what could fail.
pub struct Writer<'a> {
    state: &'a mut Option<Entry>,
    clock: &'a NodeClock,
    now_ms: u64,
    key: &'a [u8],
    store: &'a Store,
    /// What the key's namespace says of its end.
    rules: KeyRules,
    /// Whether the key needs an end by those rules if it shows anything afterwards: it showed nothing, or was replaced by contributions, and nobody said
    /// otherwise.
    needs_end: bool,
    /// Whether what the key holds, or a part of it, was evicted here.
    lacks: bool,
    /// Whether nothing was known of the key: what is contributed now is all that there is.
    fresh: bool,
    /// Whether the key was replaced: peers need all of it.
    whole: bool,
    /// The contributions made.
    delta: Option<Contents>,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(
        (key, state): (&'a [u8], &'a mut Option<Entry>),
        clock: &'a NodeClock,
        store: &'a Store,
        rules: KeyRules,
        now_ms: u64,
        lacks: bool,
    ) -> Self {
        if let Some(entry) = state {
            entry.purge(now_ms);
        }
        let fresh = state.is_none();
        let needs_end =
            rules.ttl_ms.is_some() && state.as_ref().is_none_or(|entry| entry.kind(now_ms).is_none());
        Self { key, state, clock, store, rules, needs_end, now_ms, lacks, fresh, whole: false, delta: None }
    }

    /// What peers have to be sent; `None` if nothing changed.
    pub(crate) fn finish(mut self) -> Option<Change> {
        if self.needs_end && self.kind().is_some() {
            self.expire_at(self.rules.ends_at_ms(self.now_ms));
        }
        let entry = self.state.as_ref()?;
        match self.delta {
            _ if self.whole => Some(Change::Whole),
            Some(contents) => Some(Change::contributed(entry.with_contents(contents), self.fresh)),
            None => None,
        }
    }

    /// What the key shows; `None` if nothing.
    #[must_use]
    pub fn view(&self) -> Option<View<'_>> {
        self.state.as_ref().and_then(|entry| View::of(Held::Entry(entry), self.now_ms))
    }

    /// Fails if what the key holds, or a part of it, was evicted here.
    #[cfg(feature = "redis")]
    pub(crate) fn check_whole(&self) -> Result<(), CacheError> {
        if self.lacks { Err(CacheError::Evicted) } else { Ok(()) }
    }

    /// The type of what the key shows.
    #[must_use]
    pub fn kind(&self) -> Option<Kind> {
        self.state.as_ref().and_then(|entry| entry.kind(self.now_ms))
    }

    /// The database that the key is in.
    pub(super) fn database(&self) -> u8 {
        database_of(self.key)
    }

    /// The version of all that is known of the key, removed or not.
    pub(crate) fn state_version(&self) -> Option<u64> {
        self.state.as_ref().map(Entry::version)
    }

    /// The node's time of the change, milliseconds since the Unix epoch.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Replaces the whole key, whatever it held, by a value.
    pub fn set(&mut self, value: Bytes, expiry: SetExpiry) {
        let expires_at_ms = match expiry {
            SetExpiry::At(at_ms) => Some(at_ms),
            SetExpiry::Keep if self.kind().is_some() => {
                self.state.as_ref().and_then(|entry| entry.expiry().at_ms)
            }
            SetExpiry::Clear | SetExpiry::Keep => self.rules.ends_at_ms(self.now_ms),
        };
        self.needs_end = false;
        let stamp = self.mint();
        self.replace_by(self.rules.stored(Entry::value(value, expires_at_ms, stamp, self.state.as_ref())));
    }

    /// Gives the value that was [set](Self::set) just now tags.
    pub(crate) fn tag(&mut self, tags: Tags) {
        let Some(entry) = self.state.take_if(|_| !tags.is_empty()) else { return };
        let entry = entry.tagged(tags);
        // What it was made from may have changed. Asked while the shard is locked: what changes from now on is swept out.
        let invalidations = self.store.invalidations();
        let is_hidden = invalidations.hides_incoming(self.key, entry.stamp(), entry.tags()).is_some();
        *self.state = Some(if is_hidden { entry.invalidated() } else { entry });
    }

    /// Replaces the value by what `change` makes of it, nothing if there is none, expiry and tags kept. `adding`: bytes that it grows by at most. A long one is
    /// copied only now and then as it grows.
    #[cfg(feature = "redis")]
    pub(crate) fn change_value(&mut self, adding: usize, change: impl FnOnce(&mut BytesMut)) {
        let is_shown = self.kind().is_some();
        // Where nobody else has a handle on it, it can be written to.
        let written = self.state.as_mut().filter(|_| is_shown).and_then(Entry::take_value);
        let present = written.or_else(|| self.view()?.text()).unwrap_or_default();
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
        let tags = self.state.as_ref().map(Entry::tags).filter(|_| is_shown).cloned();
        // Or each append would take as long as the whole value.
        self.rules.compresses = false;
        self.set(value.freeze(), SetExpiry::Keep);
        self.tag(tags.unwrap_or_default());
    }

    /// Deletes the key. Returns whether there was anything; where there was not, nothing is written, but for what was evicted
    /// here, as others may show that still, for what may be loaded at this moment, and for what other values may be made from.
    pub fn delete(&mut self) -> bool {
        let there = self.kind().is_some();
        if there
            || self.lacks
            || self.fresh && self.store.has_evicted_keys()
            || self.rules.loads
            || self.rules.cascades
        {
            self.replace();
        }
        there
    }

    /// Replaces the whole key, whatever it held, by nothing; what is contributed next makes it anew.
    pub fn replace(&mut self) {
        let stamp = self.mint();
        self.replace_by(Entry::tombstone(stamp, self.state.as_ref()));
        self.needs_end = self.rules.ttl_ms.is_some();
    }

    fn replace_by(&mut self, entry: Entry) {
        *self.state = Some(entry);
        self.whole = true;
        self.delta = None;
    }

    /// Lets the key end at a time, in milliseconds since the Unix epoch, or stay. A time that has passed deletes
    /// it. Returns whether there was anything to change.
    pub fn expire_at(&mut self, at_ms: Option<u64>) -> bool {
        let Some(kind) = self.kind() else { return false };
        self.needs_end = false;
        if at_ms.is_some_and(|at_ms| at_ms <= self.now_ms) {
            return self.delete();
        }
        let stamp = self.mint();
        let Some(entry) = self.state else { return false };
        if at_ms.is_none() && entry.expiry().at_ms.is_none() {
            return false;
        }
        // Its end may be that of a key which it was made from.
        let is_later = at_ms.unwrap_or(u64::MAX) > entry.expiry().at_ms.unwrap_or(u64::MAX);
        if is_later && !entry.tags().parents().is_empty() {
            return false;
        }
        let contributed = entry.contents().is_some();
        let changed = entry.set_expiry_by(self.rules.expiry, at_ms, stamp);
        if changed && contributed {
            self.delta.get_or_insert_with(|| Contents::delta(kind));
        } else {
            self.whole |= changed;
        }
        changed
    }

    /// Adds to the whole number that the key holds, zero if it holds nothing. Returns the new number.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], [`CacheError::NotAnInteger`] and [`CacheError::Overflow`]; nothing was changed then.
    pub fn add(&mut self, by: i64) -> Result<i64, CacheError> {
        let present = match self.number()? {
            None => 0,
            Some(text) => parse_integer(&text).ok_or(CacheError::NotAnInteger)?,
        };
        let total = present.checked_add(by).ok_or(CacheError::Overflow)?;
        self.contribute(Amount::Integer(by));
        Ok(total)
    }

    /// Adds to the number that the key holds, zero if it holds nothing. Returns the new number as its digits.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], [`CacheError::NotANumber`] and [`CacheError::NotFinite`]; nothing was changed then.
    pub fn add_float(&mut self, by: f64) -> Result<Bytes, CacheError> {
        /// Up to here floats hold every whole number.
        const WHOLE_MAX: f64 = 9_007_199_254_740_992.0;
        let text = self.number()?;
        let present = match &text {
            None => 0.0,
            Some(text) => parse_float(text).ok_or(CacheError::NotANumber)?,
        };
        if !(present + by).is_finite() {
            return Err(CacheError::NotFinite);
        }
        let whole = (by.fract() == 0.0 && by.abs() <= WHOLE_MAX).then_some(by as i64);
        let present = text.map_or(Some(0), |text| parse_integer(&text));
        match whole.filter(|by| present.and_then(|present| present.checked_add(*by)).is_some()) {
            Some(whole) => self.contribute(Amount::Integer(whole)),
            None => self.contribute(Amount::Float(by)),
        }
        Ok(self.view().and_then(|view| view.text()).unwrap_or_default())
    }

    fn number(&self) -> Result<Option<Bytes>, CacheError> {
        self.expect(Kind::String)?;
        Ok(self.view().and_then(|view| view.text()))
    }

    fn contribute(&mut self, by: Amount) {
        self.ground(Kind::String);
        let stamp = self.mint();
        let Some(contents) = self.state.as_mut().and_then(Entry::contents_mut) else { return };
        let delta = self.delta.get_or_insert_with(|| Contents::delta(Kind::String));
        let origin = Origin { stamp, unbroken_since: contents.unbroken_since() };
        if let (Data::Counter(counter), Data::Counter(delta)) =
            (contents.data_mut(stamp), delta.data_mut(stamp))
        {
            delta.join(&counter.add(by, origin));
        }
    }

    /// The members of the set that the key holds or becomes. Ask for them only to put some, after
    /// [`check_room`](Self::check_room), or to remove some.
    ///
    /// # Errors
    /// [`CacheError::WrongType`]; nothing was changed then.
    pub fn members(&mut self) -> Result<Elements<'_, ()>, CacheError> {
        self.elements(Projection::MEMBERS)
    }

    /// The members of the sorted set that the key holds or becomes; see [`members`](Self::members).
    ///
    /// # Errors
    /// [`CacheError::WrongType`]; nothing was changed then.
    pub fn sorted(&mut self) -> Result<Elements<'_, rumour_crdt::Score>, CacheError> {
        self.elements(Projection::SORTED)
    }

    /// The fields of the map that the key holds or becomes; see [`members`](Self::members).
    ///
    /// # Errors
    /// [`CacheError::WrongType`]; nothing was changed then.
    pub fn map(&mut self) -> Result<Elements<'_, Bytes>, CacheError> {
        self.elements(Projection::MAP)
    }

    /// The values of the multi-value register that the key holds or becomes, under the empty name; see
    /// [`members`](Self::members).
    ///
    /// # Errors
    /// [`CacheError::WrongType`]; nothing was changed then.
    pub fn values(&mut self) -> Result<Elements<'_, Bytes>, CacheError> {
        self.elements(Projection::VALUES)
    }

    fn elements<P: rumour_crdt::Payload>(
        &mut self,
        projection: Projection<P>,
    ) -> Result<Elements<'_, P>, CacheError> {
        let kind = projection.kind;
        self.expect(kind)?;
        self.ground(kind);
        let above = self.state.as_ref().map_or(Stamp::ZERO, Entry::newest);
        let contents = self.state.as_mut().and_then(Entry::contents_mut);
        let contents = contents.ok_or(CacheError::WrongType { wanted: kind })?;
        let delta = (!self.whole).then_some(&mut self.delta);
        Ok(Elements::new(contents, delta, projection, self.clock, above, self.now_ms))
    }

    /// Fails if the key shows another type.
    ///
    /// # Errors
    /// [`CacheError::WrongType`].
    pub fn expect(&self, wanted: Kind) -> Result<(), CacheError> {
        match self.kind() {
            Some(kind) if kind != wanted => Err(CacheError::WrongType { wanted }),
            _ => Ok(()),
        }
    }

    /// Whether the key has room for elements that take so many more bytes; see [`element_bytes`](crate::element_bytes). To be asked
    /// before they are put: what merges with other nodes' is bounded by nothing else.
    ///
    /// # Errors
    /// [`CacheError::KeyFull`].
    pub fn check_room(&self, adding: usize) -> Result<(), CacheError> {
        let held = self.state.as_ref().map_or(0, Entry::payload_bytes);
        check_payload(held.saturating_add(adding))
    }

    fn ground(&mut self, kind: Kind) {
        let (clock, epoch) = (self.clock, self.state.as_ref().map(Entry::stamp));
        let contributed =
            epoch.filter(|_| self.state.as_ref().is_some_and(|entry| entry.contents().is_some()));
        let (invalidated, mut present) = (self.store.invalidations().floor(self.key), self.state.take());
        if let Some(entry) =
            present.as_mut().filter(|entry| !entry.is_visible() && entry.stamp() < invalidated)
        {
            // It was dead before all that there was of the key was invalidated: what is contributed to it now must not be.
            let _ = entry.merge(&Entry::tombstone(invalidated, None));
        }
        let floor = self.store.flushed_of(self.key).max(invalidated);
        let mut grounded = Entry::ground(present, kind, floor, |above| clock.mint(Some(above)));
        // What was contributed in this step to an epoch that has ended goes with it.
        if epoch.is_some_and(|epoch| epoch != grounded.stamp()) {
            self.delta = None;
        }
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

/// Fails if a key would take more than keys may.
///
/// # Errors
/// [`CacheError::KeyFull`].
pub(crate) fn check_payload(bytes: usize) -> Result<(), CacheError> {
    if bytes > PAYLOAD_BYTES_LIMIT {
        return Err(CacheError::KeyFull { bytes, limit: PAYLOAD_BYTES_LIMIT });
    }
    Ok(())
}

/// A whole number in the one way that it is written: no sign for a positive one, no leading zero, no space.
fn parse_integer(text: &[u8]) -> Option<i64> {
    let text = std::str::from_utf8(text).ok()?;
    let number = text.parse::<i64>().ok()?;
    (number.to_string() == text).then_some(number)
}

fn parse_float(text: &[u8]) -> Option<f64> {
    let number = std::str::from_utf8(text).ok()?.parse::<f64>().ok()?;
    number.is_finite().then_some(number)
}
