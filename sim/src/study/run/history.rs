//! The events of the keys, and the excerpts of them that a report shows.

use std::collections::{BTreeMap, BTreeSet};

use crate::study::Histories;
use crate::study::figures::Unit;
use crate::study::plan::{KeyId, StudyPlan};
use crate::study::timeline::{Event, EventKind, KeyTimeline};

/// About 300 MB. Later events are not kept.
const EVENTS_LIMIT: usize = 4_000_000;
/// The number of events that an excerpt shows before and after each moment of interest.
const CONTEXT: usize = 8;

pub(super) struct EventLog {
    /// The only key to keep events of, if the user chose one.
    chosen: Option<KeyId>,
    room: usize,
    events: BTreeMap<KeyId, Vec<Event>>,
    /// The keys with a lost write, and when the loss happened.
    losses: Vec<(KeyId, u64)>,
}

impl EventLog {
    pub(super) fn new(plan: &StudyPlan, histories: &Histories) -> Self {
        let chosen = if let Histories::Key(name) = histories { plan.find_key(name) } else { None };
        let room = if *histories == Histories::None { 0 } else { EVENTS_LIMIT };
        Self { chosen, room, events: BTreeMap::new(), losses: Vec::new() }
    }

    pub(super) fn wants(&self, key: KeyId) -> bool {
        self.room > 0 && self.chosen.is_none_or(|chosen| chosen == key)
    }

    pub(super) fn add(&mut self, key: KeyId, node: usize, at_ms: u64, kind: EventKind) {
        if self.wants(key) {
            self.room -= 1;
            self.events.entry(key).or_default().push(Event { at_ms: at_ms.cast_signed(), node, kind });
        }
    }

    pub(super) fn note_loss(&mut self, key: KeyId, at_ms: u64) {
        if self.wants(key) {
            self.losses.push((key, at_ms));
        }
    }

    /// Returns the excerpts for the report. `has_lost` tells whether a key's loss has lasted.
    pub(super) fn histories(
        &self,
        plan: &StudyPlan,
        start_ms: u64,
        has_lost: impl Fn(KeyId) -> bool,
    ) -> Vec<KeyTimeline> {
        let start_ms = start_ms.cast_signed();
        let show = |key: KeyId, reason: String, moments: &[usize]| {
            let (events, gaps) = excerpt(&self.events[&key], moments);
            let events =
                events.into_iter().map(|event| Event { at_ms: event.at_ms - start_ms, ..event }).collect();
            KeyTimeline { key: plan.key_name(key), reason, events, gaps }
        };
        let mut histories = Vec::new();
        if let Some((key, at_ms)) =
            self.losses.iter().find(|(key, _)| has_lost(*key) && self.events.contains_key(key))
        {
            let events = &self.events[key];
            let loss = events.partition_point(|event| event.at_ms.cast_unsigned() <= *at_ms);
            let write = events[..loss].iter().rposition(|event| matches!(event.kind, EventKind::Written(..)));
            histories.push(show(*key, "lost an acknowledged write".to_owned(), &[write.unwrap_or(0), loss]));
        }
        let events = self
            .events
            .iter()
            .flat_map(|(key, all)| all.iter().enumerate().map(move |(at, one)| (*key, at, one)));
        let reads = events.filter_map(|(key, at, event)| match event.kind {
            EventKind::Read { stale_ms, .. } if stale_ms > 0 && event.at_ms >= start_ms => {
                Some((stale_ms, key, at, event.at_ms))
            }
            _ => None,
        });
        if let Some((stale_ms, key, read, at_ms)) = reads.max() {
            let write =
                self.events[&key].partition_point(|event| event.at_ms < at_ms - stale_ms.cast_signed());
            let reason =
                format!("had a read that was stale by {}", Unit::Milliseconds.show(Some(stale_ms as f64)));
            histories.push(show(key, reason, &[write, read]));
        }
        if let Some((key, events)) = self.events.first_key_value().filter(|_| histories.is_empty()) {
            let first = events.partition_point(|event| event.at_ms < start_ms);
            histories.push(show(
                *key,
                "had no stale read and lost no write".to_owned(),
                &[first + CONTEXT, first + 3 * CONTEXT],
            ));
        }
        histories
    }
}

/// Returns the events near `moments`, and the positions among them before which events are left out.
fn excerpt(events: &[Event], moments: &[usize]) -> (Vec<Event>, Vec<usize>) {
    let near = |moment: &usize| {
        let moment = (*moment).min(events.len());
        moment.saturating_sub(CONTEXT)..events.len().min(moment + CONTEXT + 1)
    };
    let kept = Vec::from_iter(BTreeSet::from_iter(moments.iter().flat_map(near)));
    let gaps = (1..kept.len()).filter(|at| kept[*at] > kept[at - 1] + 1).collect();
    (kept.iter().map(|at| events[*at]).collect(), gaps)
}
