//! The faults of a swarm run: injecting them, undoing them, and counting which of them overlapped.

use rand::distr::Distribution;
use rand::distr::weighted::WeightedIndex;

use super::*;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum FaultKind {
    Cut,
    OneWayCut,
    SlowLink,
    Stall,
    Crash,
    Stop,
    Leave,
    Join,
    Clock,
    /// A worker loses its links to some servers. Only plans with workers have this fault.
    WorkerLinks,
}

impl FaultKind {
    pub(super) const ALL: [Self; 9] = [
        Self::Cut,
        Self::OneWayCut,
        Self::SlowLink,
        Self::Stall,
        Self::Crash,
        Self::Stop,
        Self::Leave,
        Self::Join,
        Self::Clock,
    ];

    /// Returns whether this fault may start while `other` is in effect.
    fn may_meet(self, other: Self) -> bool {
        match other {
            Self::Join | Self::Clock => false,
            Self::Leave => !self.loses() && self != Self::Join,
            _ => !(self.cuts() && other.cuts()),
        }
    }

    fn cuts(self) -> bool {
        matches!(self, Self::Cut | Self::OneWayCut)
    }

    /// Returns whether this fault makes a node lose its memory.
    fn loses(self) -> bool {
        matches!(self, Self::Crash | Self::Stop | Self::Leave)
    }
}

/// A silence this long turns evicted writes into debts, and ends before the silent node is replaced.
const SILENCE_MS: RangeInclusive<u64> = 3_000..=10_000;

/// Conditions other than ongoing faults that a fault may overlap with.
const SLOTS_MOVE: &str = "slots move";
const NODES_EVICT: &str = "nodes evict";

/// How often each fault was injected, in total and during each other fault or condition.
pub(super) struct Met(pub(super) BTreeMap<String, u64>);

impl Met {
    /// Returns a count of zero for every possible combination.
    pub(super) fn nothing() -> Self {
        let mut met = BTreeMap::new();
        for fault in FaultKind::ALL {
            met.insert(format!("{fault:?}"), 0);
            let lasting = FaultKind::ALL.iter().filter(|other| fault.may_meet(**other));
            let lasting = lasting.map(|other| format!("{other:?}"));
            let states = [SLOTS_MOVE, NODES_EVICT].map(str::to_owned);
            met.extend(lasting.chain(states).map(|other| (format!("{fault:?} while {other}"), 0)));
        }
        Self(met)
    }

    fn count(&mut self, fault: FaultKind, others: &BTreeSet<String>) {
        let pairs = others.iter().map(|other| format!("{fault:?} while {other}"));
        pairs.chain([format!("{fault:?}")]).for_each(|what| *self.0.entry(what).or_default() += 1);
    }
}

/// The scheduler of overlapping faults.
pub(super) struct Scheduler<'a> {
    cluster: &'a Cluster,
    plan: &'a SwarmPlan,
    /// The nodes that belong to the cluster, including those that will be restarted.
    members: BTreeSet<usize>,
    /// The ongoing faults, each with its end time.
    ends: Vec<(Instant, FaultKind, Fault)>,
    leaving: Option<JoinHandle<()>>,
    /// Whether the current partition is two-way and has no bridge node.
    is_cut_clean: bool,
    pub(super) has_lost_memory: bool,
    pub(super) met: Met,
}

impl<'a> Scheduler<'a> {
    pub(super) fn new(cluster: &'a Cluster, plan: &'a SwarmPlan, members: BTreeSet<usize>) -> Self {
        Self {
            cluster,
            plan,
            members,
            ends: Vec::new(),
            leaving: None,
            is_cut_clean: false,
            has_lost_memory: false,
            met: Met::nothing(),
        }
    }

    /// Injects faults for the planned duration, and returns how many were drawn.
    pub(super) async fn strike(&mut self, rng: &mut SmallRng) -> u32 {
        let excerpt = self.cluster.world().excerpt();
        let lasting = excerpt.faults_ms.map_or(self.plan.lasting, Duration::from_millis);
        let mut end = Instant::now() + lasting.min(self.plan.lasting);
        let (middle, mut rest) = (Instant::now() + self.plan.lasting / 2, self.plan.rest);
        let Ok(weighted) = WeightedIndex::new(self.plan.weights.values()) else {
            pass(self.cluster, self.plan.lasting).await;
            return 0;
        };
        let mut drawn = 0;
        while Instant::now() < end {
            if let Some(rest) = rest.take_if(|_| Instant::now() >= middle) {
                self.cluster.rest_clients(true);
                self.end_until(Instant::now() + rest).await;
                self.cluster.rest_clients(false);
                end += rest;
            }
            let next = Instant::now() + self.plan.calm.mul_f64(rng.random_range(0.0..1.0));
            self.end_until(next).await;
            let fault = self.plan.weights.keys().nth(weighted.sample(rng)).copied();
            if let Some(fault) = fault.filter(|_| excerpt.has_fault(drawn)) {
                self.cluster.world().trace().note(format_args!("fault {drawn}: {fault:?}"));
                // Each fault has its own random stream, so that it behaves the same when other faults are
                // left out.
                self.begin(fault, &mut self.cluster.world().rng(&format!("fault {drawn}"))).await;
            }
            drawn += 1;
        }
        drawn
    }

    /// Waits until `time`, and undoes faults as they end.
    async fn end_until(&mut self, time: Instant) {
        loop {
            let first = self.ends.iter().map(|(end, ..)| *end).min().filter(|end| *end <= time);
            pass(self.cluster, first.unwrap_or(time).saturating_duration_since(Instant::now())).await;
            let Some(first) = first else { return };
            let over = self.ends.extract_if(.., |(end, ..)| *end <= first).collect::<Vec<_>>();
            for (_, _, fault) in over {
                fault.undo(self.cluster).await;
            }
        }
    }

    /// Ends the faults. In a reckless run some dead nodes and a clean partition remain.
    pub(super) async fn end_most(&mut self, rng: &mut SmallRng) {
        // In a run with ambushes, an ambush has replaced the partition.
        let is_cut_clean = self.is_cut_clean && !self.plan.ambush;
        let may_last = |kind: FaultKind| kind.loses() || kind.cuts() && is_cut_clean;
        let lasts = |(_, kind, _): &mut (_, FaultKind, _)| {
            self.plan.is_reckless && may_last(*kind) && rng.random_ratio(3, 4)
        };
        let lasting = self.ends.extract_if(.., lasts).collect();
        self.end_all().await;
        self.ends = lasting;
    }

    pub(super) async fn end_all(&mut self) {
        let was_slow = self.is_under_way(|kind| kind == FaultKind::SlowLink);
        for (_, _, fault) in std::mem::take(&mut self.ends) {
            fault.undo(self.cluster).await;
        }
        if was_slow {
            // After a slow link, peers expect each other's messages at a low rate for a while.
            pass(self.cluster, SLOW_LINK_FORGOTTEN).await;
        }
    }

    pub(super) async fn await_leaving(&mut self) {
        await_tasks(self.leaving.take()).await;
    }

    fn is_under_way(&self, test: impl Fn(FaultKind) -> bool) -> bool {
        self.ends.iter().any(|(_, kind, _)| test(*kind))
    }

    /// Returns whether another node may lose its memory while a majority of each key's owners keeps theirs.
    fn is_dispensable(&self, for_good: bool) -> bool {
        let counts = |node: &&usize| self.cluster.is_caught_up(**node);
        // A node that left while it could not reach a majority is still an owner, as if it had crashed.
        let unreplaced = (0..self.cluster.len())
            .filter(|node| !self.members.contains(node) && self.cluster.is_listed(*node))
            .count();
        let missing = unreplaced + self.members.len() - self.members.iter().filter(counts).count();
        let owners = self.cluster.owners().min(self.members.len());
        let losable = owners.saturating_sub(1) / 2;
        let left = self.members.len() - 1;
        !self.is_leaving()
            && if for_good { missing == 0 && left >= owners && left > 2 } else { missing < losable }
    }

    /// Returns whether a node may fail in a reckless run. The nodes that have forgotten the cluster must
    /// remain too few to found another one.
    fn leaves_a_cluster(&self, node: usize, for_good: bool) -> bool {
        let remembers = |other: &usize| *other != node && self.cluster.configuration_at(*other).is_some();
        let remembering = self.members.iter().filter(|other| remembers(other)).count();
        !for_good && !self.is_leaving() && self.cluster.len() - remembering <= self.cluster.len() / 2
    }

    fn is_leaving(&self) -> bool {
        self.leaving.as_ref().is_some_and(|leaving| !leaving.is_finished())
    }

    /// Returns the current faults and conditions.
    fn present(&self) -> BTreeSet<String> {
        let mut present: BTreeSet<_> = self.ends.iter().map(|(_, fault, _)| format!("{fault:?}")).collect();
        if self.is_leaving() {
            present.insert(format!("{:?}", FaultKind::Leave));
        }
        if slots_move(self.cluster) {
            present.insert(SLOTS_MOVE.to_owned());
        }
        if self.plan.full > 0 {
            present.insert(NODES_EVICT.to_owned());
        }
        present
    }

    async fn begin(&mut self, fault: FaultKind, rng: &mut SmallRng) {
        let present = self.present();
        if self.try_begin(fault, rng).await {
            self.met.count(fault, &present);
        }
    }

    /// Injects a fault and returns whether it did. Some faults are skipped if too much is already broken.
    async fn try_begin(&mut self, fault: FaultKind, rng: &mut SmallRng) -> bool {
        let running = self.cluster.all_running();
        let Some(node) = running.choose(rng).copied() else { return false };
        let mut lasting = self.plan.fault.mul_f64(rng.random_range(0.0..1.0));
        if self.plan.full > 0 && (fault == FaultKind::Stall || fault.cuts()) && rng.random() {
            lasting = rng.millis(SILENCE_MS);
        }
        let end = Instant::now() + lasting;
        let for_good = fault == FaultKind::Leave;
        // Any number of workers may fail at any time.
        let is_worker = self.cluster.is_worker(node);
        let loses_keys = fault.loses() && !is_worker;
        if loses_keys
            && !self.is_dispensable(for_good)
            && !(self.plan.is_reckless && self.leaves_a_cluster(node, for_good))
        {
            return false;
        }
        self.has_lost_memory |= loses_keys;
        let drawn = match fault {
            FaultKind::Cut | FaultKind::OneWayCut => {
                if self.is_under_way(FaultKind::cuts) {
                    return false;
                }
                let mut shuffled: Vec<usize> = self.cluster.all_nodes().collect();
                shuffled.shuffle(rng);
                let (left, right) = shuffled.split_at(rng.random_range(1..shuffled.len()));
                let bridge = usize::from(right.len() > 1 && rng.random_ratio(1, 6));
                let cut = if fault == FaultKind::Cut { Cut::BothWays } else { Cut::OneWay };
                let (left, right) =
                    if self.plan.breaks_links { (&left[..1], &right[..1]) } else { (left, &right[bridge..]) };
                self.is_cut_clean = fault == FaultKind::Cut && left.len() + right.len() == shuffled.len();
                Fault::Partition(cut, left.into(), right.into())
            }
            FaultKind::SlowLink => {
                let others = Vec::from_iter(running.iter().copied().filter(|to| *to != node));
                let Some(&to) = others.choose(rng) else { return false };
                // Some messages are so late that their values may have been deleted and collected by then.
                let longest_ms = if rng.random_ratio(1, 3) { 15_000 } else { 3_000 };
                let latency_ms = rng.random_range(100..=longest_ms);
                let faults = LinkFaults { latency_ms, jitter_ms: latency_ms / 4, ..LinkFaults::draw(rng) };
                Fault::SlowLink { from: node, to, faults }
            }
            FaultKind::WorkerLinks => {
                let worker = rng.random_range(self.cluster.workers());
                let mut servers = self.cluster.running();
                servers.shuffle(rng);
                let reached = rng.random_range(0..=2).min(servers.len());
                Fault::WorkerLinks { worker, servers: servers.split_off(reached) }
            }
            FaultKind::Stall if self.plan.pauses => Fault::Pause(node),
            FaultKind::Stall => Fault::Stall(node),
            FaultKind::Crash => Fault::Crash(node),
            FaultKind::Stop => Fault::Stop(node),
            FaultKind::Leave if is_worker => Fault::Leave(node),
            FaultKind::Leave => {
                self.members.remove(&node);
                let cluster = self.cluster.clone();
                self.leaving = Some(tokio::spawn(async move { drop(cluster.leave(node).await) }));
                return true;
            }
            FaultKind::Join => {
                let absent = (0..self.cluster.len()).find(|node| !self.members.contains(node));
                let Some(node) = absent.filter(|_| !self.is_leaving()) else { return false };
                start(self.cluster, node).await;
                self.members.insert(node);
                return true;
            }
            FaultKind::Clock => {
                self.cluster.set_clock(node, rng.random_range(-CLOCK_MS_MAX..=CLOCK_MS_MAX));
                return true;
            }
        };
        drawn.inject(self.cluster).await;
        self.ends.push((end, fault, drawn));
        true
    }
}
