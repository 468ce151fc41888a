//! Injects and corrects errors in the nodes' wall clocks.

use super::{Cluster, node_name};

impl Cluster {
    /// Moves the wall clock of a node by `ms`, backwards if negative. Clocks survive restarts.
    pub fn jump_clock(&self, node: usize, ms: i64) {
        self.world().trace().note(format_args!("clock of {} jumps by {ms} ms", node_name(node)));
        self.shared.members.lock()[node].clock.jump(ms);
    }

    /// Sets the offset of a node's wall clock to `ms`, replacing any earlier error.
    pub fn set_clock(&self, node: usize, ms: i64) {
        self.shared.members.lock()[node].clock.correct();
        self.jump_clock(node, ms);
    }

    /// Makes the wall clock of a node run fast by `ppm` parts per million from now on, or slow if negative.
    pub fn drift_clock(&self, node: usize, ppm: i32) {
        self.world().trace().note(format_args!("clock of {} drifts by {ppm} ppm", node_name(node)));
        self.shared.members.lock()[node].clock.set_drift(ppm);
    }

    /// Requires that no expiry is more than `early_ms_max` milliseconds early, regardless of clock errors.
    pub fn forbid_early_expiry(&self, early_ms_max: u64) {
        // The scenario sets the limit only once.
        let _ = self.shared.early_ms_max.set(early_ms_max);
    }

    /// Corrects all clocks.
    pub fn correct_clocks(&self) {
        self.world().trace().note(format_args!("all clocks are set right"));
        for member in &*self.shared.members.lock() {
            member.clock.correct();
        }
    }
}
