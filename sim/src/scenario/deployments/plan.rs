//! Draws a cluster's settings and the timetable of its orchestrator.

use crate::harness::prelude::*;

#[derive(Debug, Clone, Copy)]
pub(super) struct Setup {
    pub(super) variant: Variant,
    pub(super) nodes: usize,
    pub(super) replicas: Option<NonZeroU16>,
    /// The policy of a full cluster. `VolatileTtl` may evict only the fillers.
    pub(super) eviction: Option<EvictionPolicy>,
    pub(super) folders: Folders,
    pub(super) uses_locks: bool,
    pub(super) latency_ms: u64,
    pub(super) rebalance_after_s: u64,
    /// The time from a signal to the kill.
    pub(super) grace_ms: Option<u64>,
    /// The time for a handover, unless it is the default.
    pub(super) handover_timeout: Option<Duration>,
    /// The number of counters and hashes in constant use.
    pub(super) hot_keys: usize,
    pub(super) filler_bytes: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Variant {
    Graceful,
    Killed,
    Busy,
    StopFirst,
    Slow,
    InFlight,
    Distant,
    Overdue,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Folders {
    None,
    Shared,
    Own,
}

/// Steps that overlap. The next phase begins once they have ended and the running nodes have reached `until`.
#[derive(Debug)]
pub(super) struct Phase {
    pub(super) name: &'static str,
    pub(super) steps: Vec<Step>,
    pub(super) until: Goal,
    /// The nodes that the orchestrator wants to run afterwards.
    pub(super) wanted: Vec<usize>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Step {
    pub(super) at_ms: u64,
    pub(super) node: usize,
    pub(super) action: Action,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Start,
    Stop,
    Leave,
    Restart { down_ms: u64 },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    Connected,
    Ready,
    /// The nodes are ready and are exactly the members, and no slot moves or is suspended.
    Settled,
}

pub(super) const SMALL_FILLER_BYTES: usize = 500;
pub(super) const ROLLING: &str = "rolling restart";
/// The setting of the package, the chart and the Compose file.
const RECIPE_HANDOVER_TIMEOUT: Duration = Duration::from_secs(300);

impl Setup {
    pub(super) fn draw(rng: &mut SmallRng, nodes_max: usize, variant: Variant) -> Self {
        let policy = pick(rng, &[EvictionPolicy::AllKeysLfu, EvictionPolicy::VolatileTtl]);
        let setup = Self {
            variant,
            nodes: pick(rng, &[1, 2, 3, 3, 3, 4, 5, nodes_max]).min(nodes_max),
            replicas: NonZeroU16::new(pick(rng, &[3, 3, 3, 3, 1, 2, 0])),
            eviction: rng.random_ratio(2, 5).then_some(policy),
            folders: pick(rng, &[Folders::None, Folders::Shared, Folders::Own]),
            uses_locks: rng.random_ratio(1, 4),
            latency_ms: pick(rng, &[1, 1, 3, 10]),
            // A short trial saves CPU time, but only the default outlasts a handover.
            rebalance_after_s: pick(rng, &[10, 30]),
            grace_ms: (variant == Variant::Killed).then_some(pick(rng, &[2, 10, 50, 200, 500, 1_500])),
            handover_timeout: None,
            hot_keys: 6,
            filler_bytes: 8_000,
        };
        let full = Self {
            eviction: Some(EvictionPolicy::AllKeysLfu),
            folders: Folders::None,
            uses_locks: false,
            rebalance_after_s: 10,
            ..setup
        };
        match variant {
            Variant::Graceful | Variant::Killed => setup,
            Variant::Busy => {
                Self { nodes: setup.nodes.max(3).min(nodes_max), latency_ms: pick(rng, &[5, 30, 80]), ..full }
            }
            Variant::StopFirst => Self {
                nodes: nodes_max,
                replicas: NonZeroU16::new(pick(rng, &[3, 3, 0])),
                latency_ms: pick(rng, &[5, 30, 80]),
                rebalance_after_s: setup.rebalance_after_s,
                filler_bytes: pick(rng, &[setup.filler_bytes, SMALL_FILLER_BYTES]),
                ..full
            },
            Variant::Slow => Self {
                nodes: nodes_max,
                replicas: NonZeroU16::new(3),
                latency_ms: 1,
                hot_keys: 48,
                // The fillers must far outnumber the hot keys, so that every sample for an eviction has one.
                filler_bytes: SMALL_FILLER_BYTES,
                ..full
            },
            Variant::Distant | Variant::Overdue => Self {
                nodes: nodes_max,
                replicas: NonZeroU16::new(3),
                eviction: pick(rng, &[None, Some(policy), Some(policy)]),
                latency_ms: 80,
                handover_timeout: Some(if variant == Variant::Overdue {
                    rng.millis(1..20_000)
                } else {
                    RECIPE_HANDOVER_TIMEOUT
                }),
                ..full
            },
            Variant::InFlight => Self {
                nodes: nodes_max,
                // With two copies, a quorum needs every new owner.
                replicas: NonZeroU16::new(2),
                eviction: None,
                folders: Folders::Shared,
                uses_locks: false,
                latency_ms: 30,
                rebalance_after_s: 10,
                ..setup
            },
        }
    }
}

pub(super) struct Timetable {
    pub(super) phases: Vec<Phase>,
    /// The number of names in use. A name that has left or stopped for good is never used again.
    pub(super) names: usize,
    /// The node whose snapshot folder a new name takes over.
    pub(super) predecessors: BTreeMap<usize, usize>,
    wanted: Vec<usize>,
    rng: SmallRng,
}

impl Timetable {
    pub(super) fn draw(setup: Setup, rng: SmallRng) -> Self {
        let wanted = Vec::from_iter(0..setup.nodes);
        let mut plan =
            Self { phases: Vec::new(), names: setup.nodes, predecessors: BTreeMap::new(), wanted, rng };
        match setup.variant {
            Variant::Graceful | Variant::Killed | Variant::Busy => plan.draw_operations(setup),
            Variant::StopFirst => plan.stop_and_replace(),
            Variant::Distant | Variant::Overdue => plan.stop_majority(),
            Variant::Slow => {
                plan.shrink(2);
                plan.grow(2);
            }
            Variant::InFlight => {
                plan.grow(2);
                plan.wanted.reverse();
                plan.shrink(setup.nodes);
                plan.shrink(1);
            }
        }
        plan
    }

    fn draw_operations(&mut self, setup: Setup) {
        for _ in 0..self.rng.random_range(2..=3) {
            self.wanted.shuffle(&mut self.rng);
            match self.rng.random_range(0..10) {
                0..4 => self.mix(),
                // These replacements overlap with the old nodes, so they cannot take over their folders.
                4 if setup.folders != Folders::Own => self.replace_all(),
                4..7 => self.blue_green(),
                7 if self.wanted.len() > 1 => self.roll(),
                _ => self.restart_all(),
            }
        }
        self.settle();
        if setup.folders == Folders::Own && setup.grace_ms.is_none() && self.rng.random_ratio(1, 2) {
            self.rename_all();
        }
    }

    fn grow(&mut self, count: usize) {
        let starts = self.add_names(count);
        self.push("nodes join", starts, Goal::Settled);
    }

    /// The last `count` of the wanted nodes leave.
    fn shrink(&mut self, count: usize) {
        let leaving = self.wanted.split_off(self.wanted.len() - count);
        self.push("nodes leave", each(&leaving, Action::Leave), Goal::Settled);
    }

    /// All nodes but the first one or two stop.
    fn stop_majority(&mut self) {
        let stopping = self.wanted.split_off(pick(&mut self.rng, &[1, 2, 2]));
        self.push("most nodes stop", each(&stopping, Action::Stop), Goal::Settled);
    }

    /// New nodes start while the stopped ones are still members, and so never hear their goodbyes.
    fn stop_and_replace(&mut self) {
        let stopping = self.wanted.split_off(self.wanted.len() - self.rng.random_range(1..=2));
        self.push("nodes stop", each(&stopping, Action::Stop), Goal::Connected);
        let count = self.rng.random_range(1..=3);
        self.grow(count);
        let pause_ms = pick(&mut self.rng, &[0, 0, 5_000, 20_000]);
        if let Some(starts) = self.phases.last_mut() {
            starts.steps.iter_mut().for_each(|step| step.at_ms += pause_ms);
        }
    }

    /// One node stays, which may still be on trial. The others restart, stop or leave, while new ones join.
    fn mix(&mut self) {
        let mut actions = Vec::new();
        for node in self.wanted.split_off(1) {
            let restart = Some(self.restart());
            let action =
                pick(&mut self.rng, &[None, restart, restart, Some(Action::Stop), Some(Action::Leave)]);
            actions.extend(action.map(|action| (node, action)));
            if action.is_none() || action == restart {
                self.wanted.push(node);
            }
        }
        let joins = if self.wanted.len() < 5 { self.rng.random_range(0..=2) } else { 0 };
        actions.extend(self.add_names(joins.max(usize::from(actions.is_empty()))));
        self.push("mixed", actions, Goal::Connected);
    }

    fn blue_green(&mut self) {
        let blue = self.wanted.clone();
        let count = pick(&mut self.rng, &[1, 2, 3, 3]);
        let starts = self.add_names(count);
        let until = pick(&mut self.rng, &[Goal::Connected, Goal::Ready]);
        self.push("green starts", starts, until);

        self.wanted.retain(|node| !blue.contains(node));
        let action = pick(&mut self.rng, &[Action::Stop, Action::Stop, Action::Leave]);
        self.push("blue ends", each(&blue, action), Goal::Connected);
    }

    fn replace_all(&mut self) {
        let mut actions = each(&std::mem::take(&mut self.wanted), Action::Leave);
        // A single node that has seeds and never reaches one may not found a cluster.
        actions.extend(self.add_names(actions.len().clamp(2, 3)));
        self.push("all leave while replacements start", actions, Goal::Settled);
    }

    fn restart_all(&mut self) {
        let nodes = self.wanted.clone();
        if self.rng.random_ratio(1, 3) {
            let actions = nodes.iter().map(|node| (*node, self.restart())).collect();
            return self.push("all restart", actions, Goal::Settled);
        }
        self.push("all stop", each(&nodes, Action::Stop), Goal::Connected);
        self.push("all start", each(&nodes, Action::Start), Goal::Settled);
        if let [.., stops, starts] = &mut self.phases[..] {
            let last = stops.steps.last().map(|step| step.node);
            for step in starts.steps.iter_mut().filter(|step| Some(step.node) == last) {
                step.at_ms += pick(&mut self.rng, &[0, 0, 15_000, 30_000]);
            }
        }
    }

    fn rename_all(&mut self) {
        let old = std::mem::take(&mut self.wanted);
        self.push("all stop", each(&old, Action::Stop), Goal::Connected);
        let starts = self.add_names(old.len());
        self.predecessors.extend(self.wanted.iter().copied().zip(old));
        self.push("new names start on the old folders", starts, Goal::Settled);
    }

    fn roll(&mut self) {
        self.settle();
        for node in self.wanted.clone() {
            let action = Action::Restart { down_ms: self.rng.random_range(0..1_000) };
            let steps = vec![Step { at_ms: 100, node, action }];
            self.phases.push(Phase { name: ROLLING, steps, until: Goal::Ready, wanted: self.wanted.clone() });
        }
    }

    fn settle(&mut self) {
        if let Some(phase) = self.phases.last_mut() {
            phase.until = Goal::Settled;
        }
    }

    fn restart(&mut self) -> Action {
        Action::Restart { down_ms: pick(&mut self.rng, &[0, 50, 1_000, 4_000]) }
    }

    fn add_names(&mut self, count: usize) -> Vec<(usize, Action)> {
        let new = Vec::from_iter(self.names..self.names + count);
        self.names += count;
        self.wanted.extend(&new);
        each(&new, Action::Start)
    }

    /// Adds a phase with these actions, in random order and at a random pace.
    fn push(&mut self, name: &'static str, mut actions: Vec<(usize, Action)>, until: Goal) {
        actions.shuffle(&mut self.rng);
        let gap_ms_max = pick(&mut self.rng, &[0, 10, 100, 700, 3_000]);
        let mut at_ms = pick(&mut self.rng, &[0, 200, 1_500]);
        let mut steps = Vec::new();
        for (node, action) in actions {
            steps.push(Step { at_ms, node, action });
            at_ms += self.rng.random_range(0..=gap_ms_max);
        }
        self.phases.push(Phase { name, steps, until, wanted: self.wanted.clone() });
    }
}

fn each(nodes: &[usize], action: Action) -> Vec<(usize, Action)> {
    nodes.iter().map(|node| (*node, action)).collect()
}
