//! Collects the dots of a large delta while it is built.

use super::{Fields, Payload};
use crate::{Contents, DotSet};

/// The number of runs above which inserting a dot takes a noticeable part of a change.
const RUNS_LIMIT: usize = 512;

/// Dots that were taken out of a delta that is being built.
///
/// A delta keeps its dots in a sorted array, so changing many elements in random order would take quadratic time.
#[derive(Debug, Default)]
pub struct DeferredDots(Vec<DotSet>);

impl DeferredDots {
    /// Takes the dots of `delta` if there are many. The delta may record further changes, but must not be merged or
    /// sent before [`return_to`](Self::return_to).
    #[inline]
    pub fn take_from<P: Payload>(&mut self, delta: &mut Fields<P>) {
        if delta.seen.runs() > RUNS_LIMIT {
            self.0.push(std::mem::take(&mut delta.seen));
        }
    }

    /// Completes the delta from which the dots were taken.
    #[inline]
    pub fn return_to(&mut self, delta: &mut Contents) {
        if self.0.is_empty() {
            return;
        }
        let latest = delta.latest();
        let Some(collection) = delta.data_mut(latest).collection_mut() else { return };
        let seen = collection.seen_dots_mut();
        self.0.push(std::mem::take(seen));
        *seen = DotSet::union(std::mem::take(&mut self.0));
    }
}
