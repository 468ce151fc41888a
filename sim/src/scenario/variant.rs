//! Runs a scenario, optionally with given features instead of those that its seeds draw.

use std::sync::{Arc, OnceLock};

use super::{Figures, Scenario};
use crate::excerpt::Excerpt;
use crate::features::Features;
use crate::report::Report;
use crate::runner::{RunError, Settings, run};
use crate::trace::Trace;

/// A scenario with a choice of features, from [`Scenario::with_features`].
#[derive(Debug, Clone, Copy)]
pub struct Variant<'a> {
    pub(crate) scenario: &'a Scenario,
    /// `None` lets each seed draw them.
    pub(crate) features: Option<Features>,
}

impl<'a> From<&'a Scenario> for Variant<'a> {
    fn from(scenario: &'a Scenario) -> Self {
        scenario.with_features(None)
    }
}

impl Variant<'_> {
    /// See [`Scenario::run_excerpt`].
    ///
    /// # Errors
    /// As [`Scenario::run`].
    pub fn run_excerpt(
        self,
        nodes: usize,
        settings: Settings,
        excerpt: Excerpt,
        keeps_story: bool,
    ) -> Result<Report, RunError> {
        let Self { scenario: &Scenario { name, script, .. }, features } = self;
        let described = (settings.seed, settings.ownership, excerpt.clone());
        let trace = Arc::new(OnceLock::<Trace>::new());
        let kept = trace.clone();
        let outcome = run(settings, move |world| {
            if keeps_story {
                kept.get_or_init(|| world.trace().clone()).keep_story();
            }
            script(world.with_excerpt(excerpt).with_features(features), nodes)
        })?;
        let story = trace.get().map_or_default(Trace::story);
        Ok(Report::new(name, nodes, described, outcome, story))
    }

    /// See [`Scenario::run_to_violation`].
    ///
    /// # Errors
    /// As [`Scenario::run`].
    pub fn run_to_violation(
        self,
        nodes: usize,
        settings: Settings,
        excerpt: Excerpt,
    ) -> Result<Report, RunError> {
        let Self { scenario: &Scenario { name, script, .. }, features } = self;
        let described = (settings.seed, settings.ownership, excerpt.clone());
        let outcome = run(settings, move |world| async move {
            // A random order of the branches would change the run.
            tokio::select! {
                biased;
                () = world.violated() => Figures::default(),
                figures = script(world.clone().with_excerpt(excerpt).with_features(features), nodes) => figures,
            }
        })?;
        Ok(Report::new(name, nodes, described, outcome, Vec::new()))
    }
}
