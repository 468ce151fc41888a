//! Draws the random faults, and injects all faults on time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use tokio::time::{Instant, sleep, sleep_until};

use super::{Run, audit, operator};
use crate::net::{LinkFaults, node_address};
use crate::study::plan::{
    Command, Effect, Pick, PlannedFault, Rollout, Shutdown, StudyPlan, Timing, links_between,
};
use crate::study::timeline::{FaultSpan, Process};

/// How long a node is down in a rolling restart, unless the scenario says otherwise.
const RESTART_TIME: Duration = Duration::from_secs(1);
/// How often a rollout checks whether a started node is ready.
const READY_POLL: Duration = Duration::from_millis(100);

/// Draws the time between two events of a Poisson process. Returns `None` if it is too long to represent.
pub(super) fn exponential(mean_s: f64, rng: &mut SmallRng) -> Option<Duration> {
    Duration::try_from_secs_f64(-mean_s * (1.0 - rng.random::<f64>()).ln()).ok()
}

pub(super) struct Injector<'a> {
    run: &'a Arc<Run>,
    /// The partitions, pauses and slow links that are in effect, by their number in the timetable.
    active: Mutex<BTreeMap<usize, PlannedFault>>,
    spans: Mutex<Vec<Span>>,
}

/// A fault's name, its nodes, its start and its end.
type Span = (&'static str, Vec<usize>, Instant, Instant);

impl<'a> Injector<'a> {
    /// Sets up the links without faults.
    pub(super) fn new(run: &'a Arc<Run>) -> Self {
        let injector = Self { run, active: Mutex::default(), spans: Mutex::default() };
        injector.update_network();
        injector
    }

    /// Injects all faults and starts the nodes that join later. Returns when the last of that is over.
    pub(super) async fn inject(&self, start: Instant) -> Vec<FaultSpan> {
        let Run { plan, world, fleet, .. } = &**self.run;
        let drawn =
            plan.faults.iter().enumerate().flat_map(|(number, fault)| {
                occurrences(plan, fault, &mut world.rng(&format!("fault {number}")))
            });
        let faults = drawn.enumerate().map(|(number, (at, fault))| async move {
            sleep_until(start + at).await;
            self.strike(number, fault, start + plan.duration).await;
        });
        let listed = plan.nodes.iter().enumerate().filter(|(_, node)| node.replaces.is_none());
        let late = listed.filter_map(|(node, late)| Some((node, late.joins_at?)));
        let joins = late.map(|(node, at)| async move {
            sleep_until(start + at).await;
            fleet.release(node).await;
        });
        tokio::join!(join_all(faults), join_all(joins));
        let ms = |at: Instant| (at - start).min(plan.duration).as_millis() as u64;
        let spans = std::mem::take(&mut *self.spans.lock()).into_iter();
        spans
            .map(|(name, nodes, from, until)| FaultSpan {
                name,
                nodes,
                from_ms: ms(from),
                until_ms: ms(until),
            })
            .collect()
    }

    async fn strike(&self, number: usize, fault: PlannedFault, end: Instant) {
        let (fleet, began) = (&self.run.fleet, Instant::now());
        let mut until = fault.lasting.map_or(end, |lasting| end.min(began + lasting));
        match fault.effect {
            Effect::Rollout(rollout) => return self.roll_out(&fault, rollout, end).await,
            Effect::Command(command) => {
                let commands = fault
                    .nodes
                    .iter()
                    .map(|node| operator::issue(self.run, command, *node, &fault.nodes, until));
                join_all(commands).await;
                match command {
                    Command::Maintenance => sleep_until(until).await,
                    Command::Forget => until = Instant::now(),
                }
            }
            Effect::Down(how) => {
                let back = fault.lasting.map(|_| until);
                join_all(fault.nodes.iter().map(|node| self.take_down(*node, how, back))).await;
            }
            Effect::Clock(offset_ms) => {
                fault.nodes.iter().for_each(|node| fleet.clock(*node).jump(offset_ms));
                sleep_until(until).await;
                fault.nodes.iter().for_each(|node| fleet.clock(*node).jump(-offset_ms));
            }
            Effect::Partition | Effect::Pause | Effect::Slow(_) => {
                self.active.lock().insert(number, fault.clone());
                self.update_network();
                sleep_until(until).await;
                self.active.lock().remove(&number);
                self.update_network();
            }
        }
        self.spans.lock().push((fault.effect.name(), fault.nodes, began, until));
    }

    /// Takes a node down, and starts it again at `back`.
    async fn take_down(&self, node: usize, how: Shutdown, back: Option<Instant>) {
        self.run.fleet.hold_down(node, how).await;
        tokio::spawn(audit::after_shutdown(self.run.clone()));
        if let Some(back) = back {
            sleep_until(back).await;
            self.run.fleet.release(node).await;
        }
    }

    /// Stops when the workload ends, even if not every node has had its turn.
    async fn roll_out(&self, fault: &PlannedFault, rollout: Rollout, end: Instant) {
        let began = Instant::now();
        let downtime = fault.lasting.unwrap_or(RESTART_TIME);
        let mut left = fault.nodes.len();
        for (turn, batch) in fault.nodes.chunks(rollout.batch).enumerate() {
            if turn > 0 {
                sleep_until(end.min(Instant::now() + rollout.wait)).await;
            }
            if Instant::now() >= end {
                break;
            }
            if rollout.has_new_names {
                self.replace(batch, rollout.shutdown, end).await;
            } else {
                self.restart(batch, rollout.shutdown, downtime, end).await;
            }
            if Instant::now() < end {
                left -= batch.len();
            }
        }

        let mut took_ms = began.elapsed().as_millis() as f64;
        if left > 0 {
            self.run.remark(format!("The run ended before a rollout had finished {left} of its nodes."));
            took_ms = f64::INFINITY;
        }
        let mut record = self.run.record.lock();
        record.rollout_ms = record.rollout_ms.max(took_ms);
    }

    /// Restarts nodes, and waits until they are ready, unless another fault keeps them down.
    async fn restart(&self, nodes: &[usize], how: Shutdown, downtime: Duration, end: Instant) {
        let began = Instant::now();
        let back = Some(end.min(began + downtime));
        join_all(nodes.iter().map(|node| self.take_down(*node, how, back))).await;
        self.await_all(nodes, |process| process != Process::NotReady, end).await;
        self.spans.lock().push(("restart", nodes.to_vec(), began, Instant::now()));
    }

    /// Starts the successors of the `old` nodes, and takes those down once all successors are ready.
    async fn replace(&self, old: &[usize], how: Shutdown, end: Instant) {
        let Run { plan, fleet, .. } = &**self.run;
        let began = Instant::now();
        let is_successor = |node: &usize| plan.nodes[*node].replaces.is_some_and(|one| old.contains(&one));
        let new = Vec::from_iter((0..plan.nodes.len()).filter(is_successor));
        join_all(new.iter().map(|node| fleet.release(*node))).await;
        self.await_all(&new, |process| process == Process::Ready, end).await;
        if Instant::now() < end {
            join_all(old.iter().map(|node| self.take_down(*node, how, None))).await;
        }
        self.spans.lock().push(("replace", old.to_vec(), began, Instant::now()));
    }

    async fn await_all(&self, nodes: &[usize], is_done: fn(Process) -> bool, end: Instant) {
        while !nodes.iter().all(|node| is_done(self.run.fleet.process(*node))) && Instant::now() < end {
            sleep(READY_POLL).await;
        }
    }

    /// Derives the state of the network from all active faults, because they may overlap.
    fn update_network(&self) {
        let (Run { plan, world, fleet, .. }, active) = (&**self.run, self.active.lock());
        let (network, all) = (world.network(), Vec::from_iter(0..plan.nodes.len()));
        let mut links = plan.links.clone();
        network.join_partitions();
        for fault in active.values() {
            let rest = || all.iter().copied().filter(|node| !fault.nodes.contains(node)).collect();
            for (from, to) in
                links_between(&fault.nodes, &fault.others.clone().unwrap_or_else(rest), fault.is_one_way)
            {
                match fault.effect {
                    Effect::Partition => {
                        network.partition_one_way(&[node_address(from)], &[node_address(to)]);
                    }
                    Effect::Slow(change) => links[from][to].apply(change),
                    _ => {}
                }
            }
        }
        for (from, to) in links_between(&all, &all, true) {
            let link = links[from][to];
            let faults = LinkFaults {
                latency_ms: link.delay_ms,
                jitter_ms: link.jitter_ms,
                loss_share: link.loss,
                ..LinkFaults::NONE
            };
            network.set_link_faults(node_address(from), node_address(to), Some(faults));
            network.set_bandwidth(node_address(from), node_address(to), link.bandwidth);
        }
        for node in all {
            fleet.set_paused(
                node,
                active.values().any(|fault| fault.effect == Effect::Pause && fault.nodes.contains(&node)),
            );
        }
    }
}

/// Returns when a fault occurs, and with which victims. The occurrences of one fault do not overlap.
fn occurrences(plan: &StudyPlan, fault: &PlannedFault, rng: &mut SmallRng) -> Vec<(Duration, PlannedFault)> {
    let (mean, pick) = match fault.timing {
        Timing::At(at) => return vec![(at, fault.clone())],
        Timing::Every(mean, pick) => (mean, pick),
    };
    let (mut found, mut at) = (Vec::new(), Duration::ZERO);
    while let Some(gap) = exponential(mean.as_secs_f64(), rng).filter(|gap| at + *gap < plan.duration) {
        let nodes = match pick {
            Pick::Nodes(count) => fault.nodes.sample(rng, count).copied().collect(),
            Pick::Zone => {
                let zone = fault.nodes.choose(rng).map(|node| &plan.nodes[*node].zone);
                fault.nodes.iter().copied().filter(|node| Some(&plan.nodes[*node].zone) == zone).collect()
            }
        };
        found.push((at + gap, PlannedFault { nodes, ..fault.clone() }));
        at += gap + fault.lasting.unwrap_or_default();
    }
    found
}
