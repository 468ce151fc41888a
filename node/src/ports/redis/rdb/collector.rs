//! Collects the elements of a value within a node's size limits.

use std::io::BufRead;

use super::input::Input;
use super::packed::{Items, Packing, with_items};
use super::{Element, Error, Kind, SizeLimits, Unsupported, Value};
use crate::engine::{KEY_BYTES_LIMIT, positioned_bytes};

/// The latest expiry that `HPEXPIREAT` accepts, in the year 4199. Valkey allows later ones.
const FIELD_EXPIRY_MS_MAX: u64 = (1 << 46) - 1;

/// Collects elements, and discards them all once they exceed a limit.
pub(super) struct Collector<T> {
    elements: Result<Vec<T>, Unsupported>,
    bytes: usize,
    pub(super) limits: SizeLimits,
}

impl<T> Collector<T> {
    pub(super) fn new(limits: SizeLimits) -> Self {
        Self { elements: Ok(Vec::new()), bytes: 0, limits }
    }

    /// Adds an element that takes `bytes` of memory.
    pub(super) fn keep(&mut self, element: T, bytes: usize) {
        let Ok(elements) = &mut self.elements else { return };
        self.bytes += bytes;
        if self.bytes > self.limits.collection_bytes {
            self.discard(Unsupported::CollectionTooLarge);
        } else {
            elements.push(element);
        }
    }

    pub(super) fn discard(&mut self, reason: Unsupported) {
        if self.elements.is_ok() {
            self.elements = Err(reason);
        }
    }

    pub(super) fn is_discarded(&self) -> bool {
        self.elements.is_err()
    }

    /// Reads a packed collection, and calls `step` until it has no more items. The rest is skipped once the
    /// elements are discarded, because a few compressed bytes can stand for millions of elements.
    pub(super) fn read_packed(
        &mut self,
        input: &mut Input<impl BufRead>,
        packing: Packing,
        mut step: impl FnMut(&mut Items<'_>, &mut Self) -> Result<(), Error>,
    ) -> Result<(), Error> {
        if self.is_discarded() {
            return input.skip_string();
        }
        let read = with_items(input, packing, |items| {
            while !items.is_done() {
                step(items, self)?;
                if self.is_discarded() {
                    items.skip_rest();
                }
            }
            Ok(())
        })?;
        if read.is_none() {
            self.discard(Unsupported::CollectionTooLarge);
        }
        Ok(())
    }

    pub(super) fn finish(self) -> Result<Vec<T>, Unsupported> {
        self.elements
    }
}

impl Collector<Element> {
    /// Adds a field or a member.
    pub(super) fn add(&mut self, mut element: Element) {
        element.expires_at_ms = element.expires_at_ms.map(|at_ms| at_ms.min(FIELD_EXPIRY_MS_MAX));
        let bytes = element.bytes();
        if element.name.len() > KEY_BYTES_LIMIT {
            self.discard(Unsupported::NameTooLong);
        } else if element.value.len() > self.limits.value_bytes {
            self.discard(Unsupported::ValueTooLarge);
        }
        self.keep(element, bytes);
    }

    pub(super) fn into_collection(self, kind: Kind) -> Result<Value, Unsupported> {
        self.finish().map(|elements| Value::Collection(kind, elements))
    }
}

impl Collector<Vec<u8>> {
    /// Adds an element of a list.
    pub(super) fn push(&mut self, element: Vec<u8>) {
        let bytes = positioned_bytes(&element);
        if element.len() > self.limits.value_bytes {
            self.discard(Unsupported::ValueTooLarge);
        }
        self.keep(element, bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::VALUE_BYTES_LIMIT;

    fn refusal(elements: usize, name_bytes: usize, value_bytes: usize) -> Option<Unsupported> {
        let mut hash = Collector::new(SizeLimits::default());
        for _ in 0..elements {
            hash.add(Element { name: vec![0; name_bytes], value: vec![0; value_bytes], expires_at_ms: None });
        }
        hash.finish().err()
    }

    #[test]
    fn collection_over_any_limit_is_skipped_entirely() {
        assert_eq!(refusal(31, KEY_BYTES_LIMIT, VALUE_BYTES_LIMIT), None);
        assert_eq!(refusal(32, 1, VALUE_BYTES_LIMIT), Some(Unsupported::CollectionTooLarge));
        assert_eq!(refusal(1, KEY_BYTES_LIMIT + 1, 1), Some(Unsupported::NameTooLong));
        assert_eq!(refusal(1, 1, VALUE_BYTES_LIMIT + 1), Some(Unsupported::ValueTooLarge));
    }
}
