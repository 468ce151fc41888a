//! Increments of a key's number.

use bytes::Bytes;
use rumour_crdt::{Amount, Contents, Data, Entry, Kind, Lattice, Origin};

use super::Writer;
use crate::error::CacheError;

impl Writer<'_> {
    /// Adds to the key's integer, and returns the result. A missing key counts as zero.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], [`CacheError::NotAnInteger`] and [`CacheError::Overflow`]. On error,
    /// nothing changes.
    pub fn add(&mut self, by: i64) -> Result<i64, CacheError> {
        let counted =
            self.state.as_ref().filter(|entry| !entry.is_due(self.now_ms)).and_then(Entry::counted_integer);
        let present = match counted {
            Some(counted) => counted,
            None => {
                self.number()?.map_or(Some(0), |text| parse_integer(&text)).ok_or(CacheError::NotAnInteger)?
            }
        };
        let total = present.checked_add(by).ok_or(CacheError::Overflow)?;
        self.contribute(Amount::Integer(by));
        Ok(total)
    }

    /// Adds to the key's number, and returns the result as decimal text. A missing key counts as zero.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], [`CacheError::NotANumber`] and [`CacheError::NotFinite`]. On error, nothing
    /// changes.
    pub fn add_float(&mut self, by: f64) -> Result<Bytes, CacheError> {
        /// The limit up to which an `f64` represents every integer exactly.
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

/// Parses an integer in canonical form: no plus sign, no leading zeros and no spaces.
fn parse_integer(text: &[u8]) -> Option<i64> {
    let text = std::str::from_utf8(text).ok()?;
    let number = text.parse::<i64>().ok()?;
    (number.to_string() == text).then_some(number)
}

fn parse_float(text: &[u8]) -> Option<f64> {
    let number = std::str::from_utf8(text).ok()?.parse::<f64>().ok()?;
    number.is_finite().then_some(number)
}
