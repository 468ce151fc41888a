//! Counts the pairs of features that runs have exercised together.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Serialize, Serializer};

use super::{Feature, Features, REFUSED};

type Pair = (Feature, Feature);

/// The number of runs that exercised each pair of features that the settings allow. Its JSON form maps names such as
/// `routes+workers` to those numbers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Coverage {
    runs: BTreeMap<Pair, u64>,
}

impl Default for Coverage {
    fn default() -> Self {
        let pairs = Feature::all().flat_map(|one| Feature::all().map(move |other| (one, other)));
        let allowed = pairs.filter(|pair| pair.0 < pair.1 && !REFUSED.contains(pair));
        Self { runs: allowed.map(|pair| (pair, 0)).collect() }
    }
}

impl Coverage {
    /// Counts a run that exercised these features.
    pub fn add(&mut self, exercised: Features) {
        for ((one, other), runs) in &mut self.runs {
            *runs += u64::from(exercised.has(*one) && exercised.has(*other));
        }
    }

    /// Lists the pairs that no run has exercised.
    pub fn missing(&self) -> Vec<(Feature, Feature)> {
        self.runs.iter().filter(|(_, runs)| **runs == 0).map(|(pair, _)| *pair).collect()
    }
}

fn name((one, other): Pair) -> String {
    format!("{}+{}", one.name(), other.name())
}

impl Serialize for Coverage {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.runs.iter().map(|(pair, runs)| (name(*pair), runs)))
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let missing = Vec::from_iter(self.missing().into_iter().map(name));
        let pairs = self.runs.len();
        write!(f, "{} of {pairs} pairs of features were exercised together", pairs - missing.len())?;
        match self.runs.iter().min_by_key(|(_, runs)| **runs) {
            Some((pair, runs @ 1..)) => write!(f, "; the rarest, {}, in {runs} of the runs", name(*pair)),
            _ => write!(f, "\nmissing pairs: {}", missing.join(", ")),
        }
    }
}
