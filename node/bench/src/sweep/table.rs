//! Judges the rows of the sweep.

use serde_json::{Value, json};

use super::SIZE_FACTOR;
use super::recipes::Growth;
use super::system::Cost;
use crate::support::layout::Layout;
use crate::support::name;

pub(super) const COLUMNS: &str = "layout data command flags expected cpu_ratio small_us large_us \
    valkey_small_us valkey_large_us small_bytes large_bytes valkey_small_bytes valkey_large_bytes requests";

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
/// The traffic for each byte of a forwarded reply, with packet headers and acknowledgements.
const TRAFFIC_PER_REPLY_BYTE: f64 = 1.1;

/// The costs of a command on the small dataset and on the large one.
pub(super) struct Row {
    pub(super) layout: Layout,
    pub(super) dataset: &'static str,
    pub(super) command: &'static str,
    pub(super) allowed_growth: Growth,
    pub(super) rumour: [Cost; 2],
    pub(super) valkey: [Cost; 2],
}

/// Returns the traffic that background work does not explain.
fn traffic(cost: Cost) -> f64 {
    (cost.peer_bytes - cost.cpu_us * BACKGROUND_BYTES_PER_US).max(BYTES_MIN)
}

fn traffic_besides_reply(cost: Cost) -> f64 {
    (traffic(cost) - cost.reply_bytes * TRAFFIC_PER_REPLY_BYTE).max(BYTES_MIN)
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

    fn grows_too_much(&self, figure: fn(Cost) -> f64) -> bool {
        let [small, large] = self.rumour.map(figure);
        let is_allowed =
            self.allowed_growth == Growth::Linear && large / small <= GROWTH_MAX * SIZE_FACTOR as f64;
        self.grows(figure) && !is_allowed
    }

    /// Returns whether the traffic grows only because the reply must travel from an owner to the client's node.
    fn grows_by_forwarded_reply(&self) -> bool {
        self.layout == Layout::Five && self.grows(traffic) && !self.grows(traffic_besides_reply)
    }

    /// Names the growth that raises no flag.
    fn expected_growth(&self) -> &'static str {
        if self.allowed_growth == Growth::Linear {
            "linear"
        } else if self.grows_by_forwarded_reply() {
            "forwarded-reply"
        } else {
            ""
        }
    }

    pub(super) fn flags(&self) -> Vec<&'static str> {
        let flags = [
            (
                matches!(self.layout, Layout::Single | Layout::Three) && self.cpu_ratio() > CPU_RATIO_MAX,
                "slow",
            ),
            (self.grows_too_much(|cost| cost.cpu_us), "cpu-grows"),
            (self.grows_too_much(traffic) && !self.grows_by_forwarded_reply(), "bytes-grow"),
        ];
        flags.into_iter().filter_map(|(applies, flag)| applies.then_some(flag)).collect()
    }

    pub(super) fn to_json(&self) -> Value {
        let mut row = json!({
            "layout": name(&self.layout),
            "data": self.dataset,
            "command": self.command,
            "flags": self.flags().join(" "),
            "expected": self.expected_growth(),
            "requests": self.rumour[1].requests,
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
