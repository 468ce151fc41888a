//! A minority of wall clocks jump or drift by anything from milliseconds to hours, also during partitions and
//! restarts. A node with a skewed clock must report it and refuse writes. The other nodes must be unaffected.

use rumour::Status;

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "clock-jump",
    summary: "a minority of clocks jump by 50 ms to 2 h or drift, during writes, partitions and restarts",
    evidence: &[
        REFUSED_FOR_CLOCK,
        Evidence::new("a wrong clock reported by a peer", |report| report.figures.clock_faults_named > 0),
        Evidence::new("an acknowledged write during a partition", |report| {
            report.figures.acked_writes_during_cut > 0
        }),
        LOST_ENTRY,
    ],
    ..Scenario::on(5, |world, nodes| Box::pin(script(world, nodes))).down_to(3)
};

const JUMP_MS_MIN: i64 = 50;
const JUMP_MS_MAX: i64 = 2 * 3_600_000;
/// Drifting clocks gain or lose up to 50 ms per second.
const DRIFT_PPM_MAX: i32 = 50_000;
/// Between these two errors a clock is close to the skew limit, so it may or may not be reported as faulty.
const SURELY_RIGHT_MS: i64 = 350;
const SURELY_WRONG_MS: i64 = 750;
/// Maximum time for a node to notice that its own clock is wrong, or correct again.
const OWN_BOUND: Duration = Duration::from_secs(1);
/// Maximum time for a node's peers to notice that its clock is wrong.
const PEERS_BOUND: Duration = Duration::from_secs(6);
const LOOK_PERIOD: Duration = Duration::from_millis(100);

async fn script(world: World, nodes: usize) -> Figures {
    let cluster = draw_cluster(&world, nodes);
    cluster.forbid_early_expiry(SURELY_WRONG_MS.unsigned_abs());
    let workload = start_under_load(&cluster).await;
    let mut rng = world.rng("clocks");
    let rounds = rng.random_range(1..=4);
    world.parameter("rounds", rounds);
    // Wait until every node has read the clocks of all others.
    pass(&cluster, PEERS_BOUND).await;
    let mut named = 0;
    for _ in 0..rounds {
        let mut round = Round::begin(&cluster, &mut rng).await;
        let wrong_for = rng.millis(7_000..25_000);
        round.watch(wrong_for).await;
        named += round.named;
        cluster.join_sides();
        cluster.correct_clocks();
        let nobody = Vec::new();
        let mut right = Round { wrong: nobody, ..round };
        sleep(OWN_BOUND).await;
        right.since = Instant::now();
        right.watch(rng.millis(1_000..5_000)).await;
        right.check_writes();
        // Wait until the partitioned nodes have read each other's clocks again.
        pass(&cluster, PEERS_BOUND).await;
    }
    let clock_error_max = cluster.tuning().max_clock_skew * 2;
    let figures = heal_and_check(&cluster, workload, clock_error_max).await;
    Figures { clock_faults_named: named, ..figures }
}

/// A period in which the clocks of some nodes are wrong.
struct Round<'a> {
    cluster: &'a Cluster,
    wrong: Vec<usize>,
    cut: bool,
    since: Instant,
    /// For each clock, the time since which its error has clearly exceeded the limit.
    surely_wrong_since: Vec<Option<Instant>>,
    named: u64,
}

impl<'a> Round<'a> {
    /// Injects clock errors, sometimes during a partition and sometimes with a restart.
    async fn begin(cluster: &'a Cluster, rng: &mut SmallRng) -> Self {
        let nodes = cluster.len();
        let mut shuffled = shuffled_nodes(cluster, rng);
        let wrong = shuffled[..rng.random_range(1..=(nodes - 1) / 2)].to_vec();
        let cut = rng.random_ratio(1, 3);
        if cut {
            shuffled.shuffle(rng);
            let (left, right) = shuffled.split_at((nodes * 2 / 5).max(1));
            cluster.cut(Cut::BothWays, left, right);
            pass(cluster, rng.millis(0..5_000)).await;
        }
        let since = Instant::now();
        for &node in &wrong {
            disturb(cluster, node, rng);
        }
        // A node that restarts empty with a wrong clock must detect the error before it writes.
        if !cut && rng.random_ratio(1, 2) {
            let node = wrong[0];
            cluster.crash(node);
            sleep(rng.millis(50..2_000)).await;
            cluster.check_start(node, cluster.start_hearing(node).await);
        }
        Self { cluster, wrong, cut, since, surely_wrong_since: vec![None; nodes], named: 0 }
    }

    /// Checks every running node repeatedly for `time`.
    async fn watch(&mut self, time: Duration) {
        let end = Instant::now() + time;
        let mut inspected = Instant::now();
        while Instant::now() < end {
            sleep(LOOK_PERIOD).await;
            for node in self.cluster.running() {
                self.look_at(node);
            }
            if inspected.elapsed() >= Duration::from_secs(3) {
                self.cluster.inspect();
                inspected = Instant::now();
            }
        }
    }

    fn look_at(&mut self, node: usize) {
        let Some(engine) = self.cluster.engine(node).filter(Engine::is_serving) else {
            self.surely_wrong_since[node] = None;
            return;
        };
        let (clock, status) = (self.cluster.clock(node), engine.status());
        let error_ms = clock.error_ms();
        self.check_time(node, engine.now_ms().cast_signed() - clock.right_ms().cast_signed());
        if error_ms.abs() < SURELY_RIGHT_MS && !self.wrong.contains(&node) {
            if let Some(fault) = status.clock.fault {
                self.violation("a node with a correct clock accepts writes", node, &fault);
            }
            return;
        }
        if error_ms.abs() < SURELY_WRONG_MS {
            self.surely_wrong_since[node] = None;
            return;
        }
        let wrong_for = self.surely_wrong_since[node].get_or_insert_with(Instant::now).elapsed();
        if wrong_for >= OWN_BOUND {
            self.check_refusal(node, error_ms, &status);
        }
        // During a partition, not all peers can observe the clock.
        if wrong_for >= PEERS_BOUND && !self.cut {
            self.check_named(node);
        }
    }

    /// Checks that a serving node uses the time of the majority, however wrong its own clock is.
    fn check_time(&self, node: usize, off_ms: i64) {
        if off_ms.abs() >= SURELY_WRONG_MS {
            self.violation("a node follows its peers' time", node, &format!("it is {off_ms} ms off"));
        }
    }

    fn check_refusal(&self, node: usize, error_ms: i64, status: &Status) {
        let rule = "a node with a wrong clock refuses writes";
        match write(self.cluster, node) {
            Some(Err(CacheError::ClockFault { off_ms, .. }))
                if (off_ms - error_ms).abs() < SURELY_WRONG_MS => {}
            outcome => self.violation(rule, node, &format!("{error_ms} ms off: {outcome:?}")),
        }
        let own = node_name(node);
        let named = status.members.iter().any(|member| member.node.as_str() == own && member.clock_fault);
        if status.clock.fault.is_none() || !named {
            let detail = format!("{:?}", status.clock);
            self.violation("a wrong clock is reported in its node's status", node, &detail);
        }
    }

    fn check_named(&mut self, wrong: usize) {
        for at in self.cluster.running() {
            let Some(engine) = self.cluster.engine(at).filter(|engine| at != wrong && engine.is_serving())
            else {
                continue;
            };
            let name = node_name(wrong);
            let members = engine.status().members;
            match members.iter().find(|member| member.node.as_str() == name) {
                Some(member) if member.clock_fault => self.named += 1,
                member => {
                    let detail = format!("{} sees {member:?}", node_name(at));
                    self.violation("a wrong clock is reported by peers", wrong, &detail);
                }
            }
        }
    }

    /// Checks that every node accepts writes.
    fn check_writes(&self) {
        for node in self.cluster.running() {
            if let Some(Err(error)) = write(self.cluster, node) {
                self.violation("a node accepts writes once its clock is corrected", node, &error.to_string());
            }
        }
    }

    fn violation(&self, rule: &'static str, node: usize, detail: &str) {
        let after_s = self.since.elapsed().as_secs_f64();
        let detail = format!("{}, {after_s:.1} s after: {detail}", node_name(node));
        self.cluster.violation(rule, detail);
    }
}

/// Makes a clock drift, or jump by a log-uniformly distributed amount.
fn disturb(cluster: &Cluster, node: usize, rng: &mut SmallRng) {
    let sign = if rng.random() { 1 } else { -1 };
    if rng.random_ratio(1, 5) {
        cluster.drift_clock(node, sign * rng.random_range(1..=DRIFT_PPM_MAX));
    } else {
        let orders = (JUMP_MS_MAX as f64 / JUMP_MS_MIN as f64).ln();
        let ms = JUMP_MS_MIN as f64 * (rng.random_range(0.0..=orders)).exp();
        cluster.jump_clock(node, i64::from(sign) * ms as i64);
    }
}

/// Attempts a write on a node. Returns `None` if the node is not serving.
fn write(cluster: &Cluster, node: usize) -> Option<Result<(), CacheError>> {
    let engine = cluster.engine(node).filter(Engine::is_serving)?;
    let key = format!("probe of {}", node_name(node));
    let value = issue(cluster, &key, format!("{key} at {}", cluster.clock(node).right_ms()));
    Some(engine.set(key.as_bytes(), value, SetOptions::default()).map(|_| ()))
}
