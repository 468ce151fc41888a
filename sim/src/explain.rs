//! Explains a failing seed: finds a minimal run that still violates the rule, and the history of the affected
//! key in it.

use std::time::{Duration, Instant};

use serde::Serialize;

use crate::excerpt::Excerpt;
use crate::report::Report;
use crate::runner::{RunError, Settings};
use crate::scenario::Variant;
use crate::trace::{Event, Subject};

/// Maximum number of events reported. Of a longer history, only the last events are kept.
const EVENTS_LIMIT: usize = 400;

/// The shortest failing run that was found, and its history.
#[derive(Debug, Clone, Serialize)]
pub struct Explanation {
    /// The violated rule.
    pub rule: String,
    /// Number of runs that the search took.
    pub runs: u32,
    /// The report of the shortest run.
    pub report: Report,
    /// The key that the violation concerns, if any.
    pub key: Option<String>,
    /// The script's actions and the key's changes on each node, in chronological order.
    pub events: Vec<Event>,
}

/// Repeats a run with fewer nodes and faults for as long as `budget` allows. Returns `None` if the run
/// violates no rule.
///
/// # Errors
/// See [`RunError`].
pub fn explain<'a>(
    scenario: impl Into<Variant<'a>>,
    nodes: usize,
    (settings, excerpt): (Settings, Excerpt),
    budget: Duration,
    mut progress: impl FnMut(&Report),
) -> Result<Option<Explanation>, RunError> {
    let variant = scenario.into();
    let first = variant.run_excerpt(nodes, settings.clone(), excerpt, true)?;
    let Some(violation) = first.violations.first() else { return Ok(None) };
    let rule = violation.rule.clone();
    progress(&first);
    let mut search = Search { variant, settings, rule, until: now() + budget, runs: 1, shortest: first };
    search.shorten(&mut progress)?;
    let Search { rule, runs, shortest: report, .. } = search;
    let broken = report.violations.iter().find(|violation| violation.rule == rule);
    let keys = report.story.iter().filter_map(|event| event.key());
    // Choose the longest matching key, because `key-1` is a substring of `key-17`.
    let key = broken.and_then(|violation| {
        keys.filter(|key| violation.detail.contains(*key)).max_by_key(|key| key.len()).map(ToOwned::to_owned)
    });
    let tells = |event: &&Event| match &event.subject {
        Subject::Script => true,
        Subject::Key(of) => of.is_empty() || key.as_ref() == Some(of),
    };
    let mut events: Vec<Event> = report.story.iter().filter(tells).cloned().collect();
    events.drain(..events.len().saturating_sub(EVENTS_LIMIT));
    Ok(Some(Explanation { rule, runs, report, key, events }))
}

struct Search<'a> {
    variant: Variant<'a>,
    settings: Settings,
    rule: String,
    until: Instant,
    runs: u32,
    shortest: Report,
}

impl Search<'_> {
    fn shorten(&mut self, progress: &mut impl FnMut(&Report)) -> Result<(), RunError> {
        // Try removing half of the faults at a time, then a quarter, and finally single faults.
        let mut faults: Vec<u32> = match &self.shortest.excerpt.faults {
            Some(faults) => faults.clone(),
            None => (0..self.shortest.figures.faults).collect(),
        };
        let mut size = faults.len().div_ceil(2);
        while size > 0 {
            let (mut from, before) = (0, faults.len());
            while from < faults.len() {
                let rest: Vec<u32> = faults
                    .iter()
                    .enumerate()
                    .filter(|(at, _)| !(from..from + size).contains(at))
                    .map(|(_, fault)| *fault)
                    .collect();
                if rest.is_empty() {
                    // The replay command has to list at least one fault.
                    break;
                }
                let excerpt = Excerpt { faults: Some(rest.clone()), ..self.shortest.excerpt.clone() };
                if self.breaks(self.shortest.nodes, excerpt, progress)? {
                    faults = rest;
                } else {
                    from += size;
                }
            }
            size = if size == 1 && faults.len() < before { 1 } else { size / 2 };
        }
        while self.shortest.nodes > self.variant.scenario.nodes_min
            && self.breaks(self.shortest.nodes - 1, self.shortest.excerpt.clone(), progress)?
        {}
        // The time after the last fault also makes the run longer, so shorten the fault phase.
        let broken = self.shortest.violations.iter().find(|violation| violation.rule == self.rule);
        let mut faults_ms = broken.map_or(0, |violation| violation.at_ms);
        while faults_ms > 1_000 && self.shortest.figures.faults > 0 {
            faults_ms = faults_ms * 3 / 4;
            let excerpt = Excerpt { faults_ms: Some(faults_ms), ..self.shortest.excerpt.clone() };
            if !self.breaks(self.shortest.nodes, excerpt, progress)? {
                break;
            }
        }
        Ok(())
    }

    /// Returns whether this variant of the run still violates the rule. If so, it becomes the shortest run.
    fn breaks(
        &mut self,
        nodes: usize,
        excerpt: Excerpt,
        progress: &mut impl FnMut(&Report),
    ) -> Result<bool, RunError> {
        if now() >= self.until {
            return Ok(false);
        }
        self.runs += 1;
        let report = self.variant.run_excerpt(nodes, self.settings.clone(), excerpt, true)?;
        let breaks = report.violations.iter().any(|violation| violation.rule == self.rule);
        if breaks {
            progress(&report);
            self.shortest = report;
        }
        Ok(breaks)
    }
}

#[expect(clippy::disallowed_methods, reason = "limits the search time; simulated code never sees it")]
fn now() -> Instant {
    Instant::now()
}
