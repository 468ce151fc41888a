//! Summarizing, selecting and replacing the elements of any collection. A counter has none.

use super::{Contents, Data};
use crate::fields::ElementSummary;

impl Contents {
    /// Calls `visit` for each element.
    pub(crate) fn summarize(&self, visit: impl FnMut(ElementSummary<'_>)) {
        match &self.data {
            Data::Counter(_) => {}
            Data::Values(fields) | Data::Map(fields) => fields.summaries().for_each(visit),
            Data::Set(fields) => fields.summaries().for_each(visit),
            Data::SortedSet(fields) => fields.summaries().for_each(visit),
        }
    }

    /// Returns a copy with only the chosen elements.
    pub(crate) fn selected(&self, chosen: impl FnMut(&ElementSummary<'_>) -> bool) -> Option<Self> {
        Some(self.with_data(match &self.data {
            Data::Counter(_) => return None,
            Data::Values(fields) => Data::Values(fields.selected(chosen)),
            Data::Set(fields) => Data::Set(fields.selected(chosen)),
            Data::SortedSet(fields) => Data::SortedSet(fields.selected(chosen)),
            Data::Map(fields) => Data::Map(fields.selected(chosen)),
        }))
    }

    /// Returns `part`, which [`selected`](Self::selected) made, with this state's elements except the chosen ones.
    pub(crate) fn replacing(
        &self,
        chosen: impl Fn(&ElementSummary<'_>) -> bool,
        part: &Self,
    ) -> Option<Self> {
        Some(part.with_data(match (&self.data, &part.data) {
            (Data::Values(ours), Data::Values(part)) => Data::Values(ours.replacing(chosen, part)?),
            (Data::Set(ours), Data::Set(part)) => Data::Set(ours.replacing(chosen, part)?),
            (Data::SortedSet(ours), Data::SortedSet(part)) => Data::SortedSet(ours.replacing(chosen, part)?),
            (Data::Map(ours), Data::Map(part)) => Data::Map(ours.replacing(chosen, part)?),
            _ => return None,
        }))
    }
}
