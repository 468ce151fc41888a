//! Figures of rumour and Valkey that are measured in alternating rounds.

use anyhow::Result;

use super::quantile;
use super::report::{Goal, Pair, Row};

/// One figure of rumour and of Valkey, for each round.
pub(crate) struct Rounds(pub(crate) Vec<[f64; 2]>);

impl Rounds {
    /// Measures the systems in turn, so that background activity on the machine affects both alike. Returns
    /// the rounds of each figure that `measure` returns.
    pub(crate) fn alternate<S, const FIGURES: usize>(
        count: u32,
        [rumour, valkey]: &[S; 2],
        measure: impl Fn(&S) -> Result<[f64; FIGURES]>,
    ) -> Result<[Self; FIGURES]> {
        let mut rounds = Vec::new();
        for _ in 0..count {
            rounds.push([measure(rumour)?, measure(valkey)?]);
        }
        let figure = |at: usize| rounds.iter().map(|round| round.map(|figures| figures[at])).collect();
        Ok(std::array::from_fn(|at| Self(figure(at))))
    }

    pub(crate) fn medians(&self) -> Pair<f64> {
        let [rumour, valkey] = [0, 1].map(|system| self.spread(|round| round[system])[1]);
        Pair { rumour, valkey: Some(valkey) }
    }

    /// Returns the minimum, median and maximum of the ratios of rumour to Valkey within a round.
    pub(crate) fn ratios(&self) -> [f64; 3] {
        self.spread(|[rumour, valkey]| rumour / valkey)
    }

    /// Returns a row with the medians, and a row with the median ratio, to which `goal` applies.
    pub(crate) fn rows(&self, label: String, decimals: usize, goal: Goal) -> [Row; 2] {
        let [lowest, median, highest] = self.ratios();
        let ratio = format!("  ratio to Valkey ({lowest:.2} to {highest:.2})");
        [
            Row::new(label, self.medians(), decimals, Goal::None),
            Row::new(ratio, Pair::rumour_only(median), 2, goal),
        ]
    }

    /// Returns the minimum, median and maximum over the rounds.
    fn spread(&self, figure: impl Fn([f64; 2]) -> f64) -> [f64; 3] {
        [0.0, 0.5, 1.0].map(|share| quantile(self.0.iter().copied().map(&figure), share))
    }
}
