//! Partitions, broken and slow links, stalls and pauses, and healing them.

use super::{Cluster, Cut};
use crate::net::LinkFaults;
use crate::process::SimProcess;

impl Cluster {
    /// Freezes a node's traffic in both directions. Unlike in a [`pause`](Self::pause), its timers keep running.
    pub fn stall(&self, node: usize) {
        self.world().network().stall(self.address(node));
    }

    /// Stops a node's tasks and timers, as `SIGSTOP` does. Its clocks go on, and datagrams wait in its socket. Calls of
    /// its [`cache`](Self::cache) run in the caller's task, which is not stopped.
    pub fn pause(&self, node: usize) {
        self.process(node).iter().for_each(SimProcess::pause);
    }

    /// Pauses a node between two polls of its tasks, as soon as `trigger` returns true. The trigger is called before each
    /// poll. It may read engines, but must not pause or resume a node.
    pub(crate) fn pause_when(&self, node: usize, trigger: impl FnMut() -> bool + Send + 'static) {
        if let Some(process) = self.process(node) {
            process.pause_when(trigger);
        }
    }

    /// Returns whether a node is [paused](Self::pause).
    pub fn is_paused(&self, node: usize) -> bool {
        self.process(node).is_some_and(|process| process.is_paused())
    }

    /// Ends [`stall`](Self::stall) and [`pause`](Self::pause).
    pub fn resume(&self, node: usize) {
        self.process(node).iter().for_each(SimProcess::resume);
        self.world().network().resume(self.address(node));
    }

    /// Sets the faults of the link from one node to another. `None` restores the network's default.
    pub fn slow_down(&self, from: usize, to: usize, faults: Option<LinkFaults>) {
        self.world().network().set_link_faults(self.address(from), self.address(to), faults);
    }

    /// Sets the faults of the links in both directions between a node and the `others`.
    pub(crate) fn slow_down_both_ways(&self, node: usize, others: &[usize], faults: Option<LinkFaults>) {
        for &other in others {
            self.slow_down(node, other, faults);
            self.slow_down(other, node, faults);
        }
    }

    /// Partitions `left` from `right` in the direction given by `cut`. Nodes in neither group stay connected
    /// to both.
    pub fn cut(&self, cut: Cut, left: &[usize], right: &[usize]) {
        let addresses = |nodes: &[usize]| nodes.iter().map(|node| self.address(*node)).collect::<Vec<_>>();
        let (from, to) = (addresses(left), addresses(right));
        match cut {
            Cut::BothWays => self.world().network().partition(&from, &to),
            Cut::OneWay => self.world().network().partition_one_way(&from, &to),
        }
        let side = |node: usize| usize::from(right.contains(&node));
        *self.shared.sides.lock() = Some(self.all_nodes().map(side).collect());
    }

    /// Partitions a node from all others, in both directions.
    pub(crate) fn isolate(&self, node: usize) {
        self.cut(Cut::BothWays, &[node], &Vec::from_iter((0..self.len()).filter(|other| *other != node)));
    }

    /// Removes all partitions. Other network faults remain.
    pub fn join_sides(&self) {
        self.world().network().join_partitions();
        *self.shared.sides.lock() = None;
    }

    /// Removes all partitions, stalls, pauses and other network faults, and corrects all clocks.
    pub fn heal(&self) {
        self.world().network().heal();
        self.correct_clocks();
        for node in self.all_nodes() {
            self.resume(node);
        }
        *self.shared.sides.lock() = None;
    }

    /// Returns the side of the current partition that a node is on, 0 or 1, or `None` without a partition.
    pub fn side(&self, node: usize) -> Option<usize> {
        self.shared.sides.lock().as_ref().map(|sides| sides[node])
    }
}
