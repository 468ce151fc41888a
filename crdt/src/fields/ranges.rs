//! Summarizing, selecting and replacing the elements of a collection, for exchanging only those that differ.

use std::borrow::Cow;

use xxhash_rust::xxh3::xxh3_64;

use super::{Field, Fields, Payload, positions};

/// The encoded size of an element's stamp and lengths, rounded up.
const OVERHEAD_BYTES: usize = 48;

/// The properties by which an element is compared and selected.
#[derive(Clone, Copy)]
pub(crate) struct ElementSummary<'a> {
    pub(crate) name: &'a [u8],
    pub(crate) fingerprint: u64,
    /// The approximate size in a message.
    pub(crate) bytes: usize,
}

impl<P: Payload> Fields<P> {
    pub(crate) fn summaries(&self) -> impl Iterator<Item = ElementSummary<'_>> {
        let in_table = self.fields.members().map(|member| {
            let name = member.name().as_bytes();
            let field = member.field();
            let bytes = OVERHEAD_BYTES + name.len() + field.heap_bytes_with_values();
            ElementSummary { name, fingerprint: field.fingerprint(xxh3_64(name)), bytes }
        });
        in_table.chain(self.plain().map(|element| {
            let bytes = OVERHEAD_BYTES + element.name.len() + element.value.len();
            ElementSummary { name: element.name, fingerprint: positions::fingerprint(element), bytes }
        }))
    }

    /// Returns a copy with all seen dots, but only the chosen elements.
    pub(crate) fn selected(&self, chosen: impl FnMut(&ElementSummary<'_>) -> bool) -> Self {
        let mut part = Self { has_positions: self.has_positions, ..Self::default() };
        part.fill_from(self, chosen);
        part
    }

    /// Returns a copy that has the seen dots of `other`, and its elements instead of the chosen ones. Returns `None`
    /// if `other` has not seen one of the remaining puts.
    pub(crate) fn replacing(
        &self,
        chosen: impl Fn(&ElementSummary<'_>) -> bool,
        other: &Self,
    ) -> Option<Self> {
        let mut whole = self.clone();
        for element in self.summaries().filter(chosen) {
            whole.edit(element.name, |field| *field = Field::default());
        }
        whole.fill_from(other, |_| true);
        let is_seen = |field: &Field<P>| field.puts.iter().all(|put| other.seen.contains(put.stamp.dot()));
        let is_consistent = whole.fields.members().all(|member| is_seen(&member.field()))
            && whole.plain().all(|element| other.seen.contains(element.stamp.dot()));
        is_consistent.then_some(whole)
    }

    /// Takes the seen dots of `other`, and its chosen elements, which must be absent here.
    fn fill_from(&mut self, other: &Self, chosen: impl FnMut(&ElementSummary<'_>) -> bool) {
        self.seen.clone_from(&other.seen);
        for ElementSummary { name, .. } in other.summaries().filter(chosen) {
            self.insert_decoded(name, other.listed(name).map_or_default(Cow::into_owned));
        }
    }
}
