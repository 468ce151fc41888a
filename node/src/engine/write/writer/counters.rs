//! Increments of a key's number, and the shares that removed increments leave.

use bytes::Bytes;
use rumour_crdt::{Amount, Contents, Data, Entry, Kind, Lattice, Origin};

use super::Writer;
use crate::replica::error::CacheError;

impl Writer<'_> {
    /// Adds to the key's integer, and returns the result. A missing key counts as zero.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], [`CacheError::NotAnInteger`] and [`CacheError::Overflow`]. On error,
    /// nothing changes.
    pub fn add(&mut self, by: i64) -> Result<i64, CacheError> {
        let counted =
            self.state.as_ref().filter(|entry| !entry.is_due(self.now_ms)).and_then(Entry::counted_integer);
        let total = integer_total(counted, || self.number(), by)?;
        self.contribute(Amount::Integer(by));
        Ok(total)
    }

    /// Adds to the key's number, and returns the result as decimal text. A missing key counts as zero.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], [`CacheError::NotANumber`] and [`CacheError::NotFinite`]. On error, nothing
    /// changes.
    pub fn add_float(&mut self, by: f64) -> Result<Bytes, CacheError> {
        self.contribute(float_amount(self.number()?.as_deref(), by)?);
        Ok(self.view().and_then(|view| view.text()).unwrap_or_default())
    }

    /// Drops this node's spent shares as part of a write to a collection, so that it costs no message of its own.
    pub(super) fn drop_own_shares(&mut self) {
        let Some(contents) = self.state.as_mut().and_then(Entry::contents_mut) else { return };
        let stamp = contents.latest();
        let delta = self.delta.as_mut().filter(|delta| delta.latest() == stamp);
        let has_contributed = (self.whole || delta.is_some()) && stamp.actor == self.store.actor();
        if has_contributed {
            contents.drop_own_shares(Origin { stamp, unbroken_since: contents.unbroken_since() }, delta);
        }
    }

    fn number(&self) -> Result<Option<Bytes>, CacheError> {
        self.view().map(|view| view.text().ok_or(CacheError::WrongType { wanted: Kind::String })).transpose()
    }

    fn contribute(&mut self, by: Amount) {
        self.ground(Kind::String);
        let stamp = self.mint();
        let Some(contents) = self.state.as_mut().and_then(Entry::contents_mut) else { return };
        let origin = Origin { stamp, unbroken_since: contents.unbroken_since() };
        let Data::Counter(counter) = contents.data_mut(stamp) else { return };
        let share = counter.add(by, origin);
        self.whole |= self.omits_delta;
        if !self.whole
            && let Data::Counter(delta) =
                self.delta.get_or_insert_with(|| Contents::delta(Kind::String)).data_mut(stamp)
        {
            delta.join(&share);
        }
    }
}

/// Returns a key's integer plus `by`. The integer is `counted`, or else is parsed from the key's `text`.
pub(in crate::engine) fn integer_total(
    counted: Option<i64>,
    text: impl FnOnce() -> Result<Option<Bytes>, CacheError>,
    by: i64,
) -> Result<i64, CacheError> {
    let present = match counted {
        Some(counted) => counted,
        None => text()?.map_or(Some(0), |text| parse_integer(&text)).ok_or(CacheError::NotAnInteger)?,
    };
    present.checked_add(by).ok_or(CacheError::Overflow)
}

/// Returns the amount that adds `by` to a key with this text. It is an integer if the result is one.
pub(in crate::engine) fn float_amount(text: Option<&[u8]>, by: f64) -> Result<Amount, CacheError> {
    /// The limit up to which an `f64` represents every integer exactly.
    const WHOLE_MAX: f64 = 9_007_199_254_740_992.0;
    let present = text.map_or(Some(0.0), parse_float).ok_or(CacheError::NotANumber)?;
    if !(present + by).is_finite() {
        return Err(CacheError::NotFinite);
    }
    let whole = (by.fract() == 0.0 && by.abs() <= WHOLE_MAX).then_some(by as i64);
    let present = text.map_or(Some(0), parse_integer);
    let whole = whole.filter(|by| present.and_then(|present| present.checked_add(*by)).is_some());
    Ok(whole.map_or(Amount::Float(by), Amount::Integer))
}

/// Parses an integer in canonical form: no plus sign, no leading zeros and no spaces.
fn parse_integer(text: &[u8]) -> Option<i64> {
    let is_canonical = matches!(text, [b'0'] | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..]);
    std::str::from_utf8(text).ok().filter(|_| is_canonical)?.parse().ok()
}

fn parse_float(text: &[u8]) -> Option<f64> {
    let number = std::str::from_utf8(text).ok()?.parse::<f64>().ok()?;
    number.is_finite().then_some(number)
}
