//! Judges the rows of the sweep.

use serde_json::{Value, json};

use super::system::Cost;
use crate::support::layout::Layout;
use crate::support::name;

pub(super) const COLUMNS: &str = "layout data command flags cpu_ratio small_us large_us valkey_small_us valkey_large_us \
    small_bytes large_bytes valkey_small_bytes valkey_large_bytes";

/// The acceptable ratio to Valkey's CPU time on one node and on three.
const CPU_RATIO_MAX: f64 = 3.0;
/// A smaller growth may be due to cache misses, deeper trees or noise.
const GROWTH_MAX: f64 = 4.0;
/// A cost of Valkey that grows by this factor depends on the size too.
const LINEAR_GROWTH: f64 = 10.0;
/// Less traffic for a request may be due to acknowledgements and gossip.
const BYTES_MIN: f64 = 250.0;
/// Background traffic of up to this many bytes for each µs adds up during a slow request.
const BACKGROUND_BYTES_PER_US: f64 = 0.2;

/// The costs of a command on the small dataset and on the large one.
pub(super) struct Row {
    pub(super) layout: Layout,
    pub(super) dataset: &'static str,
    pub(super) command: &'static str,
    pub(super) rumour: [Cost; 2],
    pub(super) valkey: [Cost; 2],
}

impl Row {
    /// Returns the ratio to Valkey's CPU time at the size at which it is worse.
    pub(super) fn cpu_ratio(&self) -> f64 {
        let [small, large] = [0, 1].map(|size| self.rumour[size].cpu_us / self.valkey[size].cpu_us);
        small.max(large)
    }

    /// Returns whether a figure grows with the size in rumour, but not in Valkey.
    fn grows(&self, figure: fn(Cost) -> f64) -> bool {
        let [rumour, valkey] = [self.rumour, self.valkey].map(|[small, large]| figure(large) / figure(small));
        valkey < LINEAR_GROWTH && rumour > GROWTH_MAX * valkey.max(1.0)
    }

    pub(super) fn flags(&self) -> Vec<&'static str> {
        let flags = [
            (
                matches!(self.layout, Layout::Single | Layout::Three) && self.cpu_ratio() > CPU_RATIO_MAX,
                "slow",
            ),
            (self.grows(|cost| cost.cpu_us), "cpu-grows"),
            (
                self.grows(|cost| (cost.peer_bytes - cost.cpu_us * BACKGROUND_BYTES_PER_US).max(BYTES_MIN)),
                "bytes-grow",
            ),
        ];
        flags.into_iter().filter_map(|(applies, flag)| applies.then_some(flag)).collect()
    }

    pub(super) fn to_json(&self) -> Value {
        let mut row = json!({
            "layout": name(&self.layout),
            "data": self.dataset,
            "command": self.command,
            "flags": self.flags().join(" "),
            "cpu_ratio": self.cpu_ratio(),
        });
        for (prefix, costs) in [("", self.rumour), ("valkey_", self.valkey)] {
            for (size, cost) in ["small", "large"].into_iter().zip(costs) {
                row[format!("{prefix}{size}_us")] = json!(cost.cpu_us);
                row[format!("{prefix}{size}_bytes")] = json!(cost.peer_bytes.round() as u64);
            }
        }
        row
    }
}
