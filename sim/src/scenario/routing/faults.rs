//! Strikes the primary with a fault while clients at all nodes repeat an operation.

use super::*;

/// Maximum time without a successful operation after the primary has crashed.
const FAILOVER_BOUND: Duration = Duration::from_secs(10);

/// What happens to the primary. It is back afterwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(super) enum Disruption {
    /// It stops gracefully, and is restarted.
    Restart,
    /// It leaves the cluster, and joins as a new member.
    Rejoin,
    Crash,
    Partition,
    Pause,
    /// Its clock jumps, so that it resigns.
    WrongClock,
    /// All links lose and repeat datagrams, and random nodes are partitioned, perhaps in one direction only.
    BadNetwork,
}

impl Disruption {
    /// Returns a handover, a crash and a split, in an order drawn from the seed.
    pub(super) fn draw(cluster: &Cluster) -> Vec<Self> {
        let mut rng = cluster.world().rng("faults");
        let mut faults = vec![
            if rng.random() { Self::Restart } else { Self::Rejoin },
            Self::Crash,
            if rng.random_ratio(2, 3) { Self::Partition } else { Self::Pause },
        ];
        faults.shuffle(&mut rng);
        // A key with a single owner is unavailable without its primary.
        faults.retain(|fault| cluster.owners() > 1 || *fault == Self::Rejoin);
        cluster.world().parameter("faults", &faults);
        faults
    }

    /// Returns whether the primary hands over, so that no command may fail.
    pub(super) fn is_graceful(self) -> bool {
        matches!(self, Self::Restart | Self::Rejoin)
    }

    /// Returns whether two primaries may execute commands at once.
    pub(super) fn splits(self) -> bool {
        matches!(self, Self::Partition | Self::BadNetwork)
    }

    /// Returns whether the primary may be replaced while it runs, so that its unanswered writes merge late.
    pub(super) fn deposes(self) -> bool {
        self.splits() || self == Self::Pause
    }

    fn stops_primary(self) -> bool {
        matches!(self, Self::Restart | Self::Rejoin | Self::Crash)
    }
}

/// The clients of one fault.
struct Clients<'a> {
    cluster: &'a Cluster,
    fault: Disruption,
    primary: usize,
    /// Whether the client at the primary must stay away.
    rests: Cell<bool>,
    is_at_primary: Cell<bool>,
    /// Whether a handover may be near. Operations are sparse otherwise, to save real time.
    is_busy: Cell<bool>,
    is_done: Cell<bool>,
    failures: RefCell<Vec<Failed>>,
}

/// Repeats `step` through a connection with `route` to each node, from before the fault until the cluster has
/// recovered. Checks that clients make progress and that replicas converge. Returns when the fault began and ended.
pub(super) async fn repeat_during(
    cluster: &Cluster,
    fault: Disruption,
    route: &str,
    step: impl AsyncFn(&mut Client) -> Result<(), Failed>,
) -> Result<(Instant, Instant), Failed> {
    let clients = Clients {
        cluster,
        fault,
        primary: primary_of(cluster, &key_named(""))?,
        rests: Cell::new(false),
        is_at_primary: Cell::new(false),
        is_busy: Cell::new(true),
        is_done: Cell::new(false),
        failures: RefCell::default(),
    };
    let repeated = join_all((0..cluster.len()).map(|node| clients.repeat(node, route, &step)));
    let (outcomes, period) = join(repeated, clients.strike()).await;
    outcomes.into_iter().collect::<Result<(), Failed>>()?;
    let failures = clients.failures.take();
    let rule = "a handover fails no command";
    ensure!(cluster, failures.is_empty() || !fault.is_graceful(), rule, "{fault:?}: {failures:?}");
    cluster.converge(CONVERGENCE_BOUND).await;
    await_one_primary(cluster).await;
    Ok(period)
}

impl Clients<'_> {
    async fn repeat(
        &self,
        node: usize,
        route: &str,
        step: &impl AsyncFn(&mut Client) -> Result<(), Failed>,
    ) -> Result<(), Failed> {
        let (cluster, fault) = (self.cluster, self.fault);
        let mut rng = cluster.world().rng(&format!("pauses at {node} in {fault:?}"));
        let (mut connection, mut succeeded, mut gap_max) = (None, Instant::now(), Duration::ZERO);
        while !self.is_done.get() {
            if node == self.primary && self.rests.get() {
                (connection, succeeded) = (None, Instant::now());
                self.is_at_primary.set(false);
            } else {
                self.is_at_primary.set(self.is_at_primary.get() || node == self.primary);
                let mut client = match connection.take() {
                    Some(client) => client,
                    None => Client::connect(cluster, node, route).await?,
                };
                let outcome = step(&mut client).await;
                connection = (outcome != Err(Failed::Closed)).then_some(client);
                gap_max = gap_max.max(succeeded.elapsed());
                match outcome {
                    Ok(()) => succeeded = Instant::now(),
                    // A forwarded update is not routed, so it has no receipt.
                    Err(Failed::Unconfirmed(error))
                        if route == "local" && error.contains("owner of the key") =>
                    {
                        self.failures.borrow_mut().push(Failed::Unconfirmed(error));
                    }
                    Err(Failed::Other(error) | Failed::Unconfirmed(error)) => {
                        return Err(Failed::Other(format!("{fault:?}, {}: {error}", node_name(node))));
                    }
                    Err(failure) => self.failures.borrow_mut().push(failure),
                }
            }
            let pause_ms = if self.is_busy.get() { 0..20 } else { 100..700 };
            sleep(rng.millis(pause_ms)).await;
        }
        let (bound, rule) = if fault.deposes() {
            (REPLY_BOUND, "both sides of a partition continue")
        } else {
            (FAILOVER_BOUND, "commands succeed soon after the primary has gone")
        };
        // A random partition may leave a side without any owner.
        require(cluster, gap_max <= bound || fault == Disruption::BadNetwork, rule, || {
            format!("{fault:?}: none at {} for {gap_max:?}: {:?}", node_name(node), self.failures.borrow())
        });
        Ok(())
    }

    async fn strike(&self) -> (Instant, Instant) {
        let (cluster, primary) = (self.cluster, self.primary);
        let mut rng = cluster.world().rng(&format!("times of {:?}", self.fault));
        sleep(rng.millis(200..500)).await;
        self.rests.set(self.fault.stops_primary());
        while self.rests.get() && self.is_at_primary.get() && cluster.engine(primary).is_some() {
            sleep(Duration::from_millis(5)).await;
        }
        sleep(rng.millis(100..200)).await;
        let began = Instant::now();
        let away = self.begin(&mut rng).await;
        self.is_busy.set(false);
        // Some primaries return before the others have replaced them.
        pass(cluster, if rng.random_ratio(1, 3) { away.mul_f64(rng.random_range(0.0..0.5)) } else { away })
            .await;
        let ended = Instant::now();
        self.is_busy.set(true);
        cluster.join_sides();
        cluster.resume(primary);
        match self.fault {
            Disruption::WrongClock => cluster.set_clock(primary, 0),
            Disruption::BadNetwork => cluster.world().network().set_faults(LinkFaults::NONE),
            _ => {}
        }
        if self.fault.stops_primary() {
            start(cluster, primary).await;
        }
        let everyone = Vec::from_iter(0..cluster.len());
        let slow_down = async {
            // The answer to a claim must not overtake the writes of the substitute.
            let links = Vec::from_iter(everyone.iter().map(|node| (*node, primary)));
            with_links(cluster, &links, SHUFFLING, sleep(2 * SECOND)).await;
            self.is_busy.set(false);
        };
        join(all_settled(cluster, &everyone), slow_down).await;
        self.rests.set(false);
        await_one_primary(cluster).await;
        sleep(SECOND).await;
        self.is_done.set(true);
        (began, ended)
    }

    /// Injects the fault, and returns how long it should last.
    async fn begin(&self, rng: &mut SmallRng) -> Duration {
        let (cluster, primary) = (self.cluster, self.primary);
        let stopped = match self.fault {
            Disruption::Restart => cluster.stop(primary).await,
            Disruption::Rejoin => cluster.leave(primary).await,
            Disruption::Crash => {
                cluster.crash(primary);
                return FAILOVER_BOUND + SECOND;
            }
            Disruption::Partition => {
                // Each side has an owner, and the primary's side may also have a node that is none.
                let key = key_named("");
                let companion = cluster.running().into_iter().find(|node| !cluster.owns(*node, &key));
                let (left, right): (Vec<_>, Vec<_>) =
                    (0..cluster.len()).partition(|node| *node == primary || Some(*node) == companion);
                cluster.cut(Cut::BothWays, &left, &right);
                return REPLY_BOUND + SECOND;
            }
            Disruption::Pause => {
                cluster.pause(primary);
                return FAILOVER_BOUND;
            }
            Disruption::WrongClock => {
                cluster.jump_clock(primary, if rng.random() { 5_000 } else { -5_000 });
                return 3 * SECOND;
            }
            Disruption::BadNetwork => {
                self.is_busy.set(false);
                draw_links(cluster.world());
                for _ in 0..3 {
                    cut_for_a_while(cluster, rng, 8 * SECOND).await;
                    sleep(SECOND.mul_f64(rng.random_range(0.0..3.0))).await;
                }
                return SECOND;
            }
        };
        if let Err(error) = stopped {
            cluster.violation("a node stops", format!("{}: {error}", node_name(primary)));
        }
        sleep(SECOND / 4).await;
        SECOND
    }
}

/// Waits until every slot has exactly one primary, and no member lags. A node that has reconnected completes its
/// sync sessions first.
pub(super) async fn await_one_primary(cluster: &Cluster) {
    let amiss = || async {
        move_towards_first_node(cluster).await;
        let statuses = Vec::from_iter(cluster.engines().filter_map(|engine| engine.status().routing));
        let slots = Vec::from_iter(statuses.iter().map(|status| status.slots as usize));
        let is_settled = slots.iter().sum::<usize>() == rumour::placement::SLOTS
            && primary_of(cluster, &key_named("")).is_ok_and(|primary| slots.get(primary) > Some(&0))
            && statuses.iter().all(|status| status.lagging.is_empty());
        (!is_settled && !statuses.is_empty()).then(|| format!("{statuses:?}"))
    };
    eventually(cluster, "every slot has one primary", CONVERGENCE_BOUND, amiss).await;
}

/// The scenarios strike the first node as the primary. If a majority is needed, it does not take the role back itself.
async fn move_towards_first_node(cluster: &Cluster) {
    for node in 1..cluster.len() {
        let Some((engine, process)) = cluster.engine(node).zip(cluster.process(node)) else { continue };
        if engine.status().routing.is_some_and(|status| status.needs_majority && status.slots > 0) {
            // The caller repeats a refused move.
            let _ = process.run(engine.move_primary()).await;
            return;
        }
    }
}

/// Returns the primary of `key` in a healthy cluster.
pub(super) fn primary_of(cluster: &Cluster, key: &str) -> Result<usize, Failed> {
    if cluster.owners() == cluster.len() {
        return Ok(0);
    }
    let slot = slot_of(key.as_bytes());
    let ranges = cluster.engine(0).map_or_default(|engine| engine.slots());
    let range = ranges.iter().find(|range| (range.first..=range.last).contains(&slot));
    let first = range.and_then(|range| range.owners.first()).map(ToString::to_string);
    let primary = (0..cluster.len()).find(|node| Some(node_name(*node)) == first);
    primary.ok_or_else(|| Failed::Other(format!("{key} has no owner")))
}
