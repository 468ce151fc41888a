//! Starts, signals and kills nodes, and waits for them. After a kill, it runs the commands that their status names.

use rumour::status::BlockReason;

use super::clients::Data;
use super::plan::{Action, Folders, Goal, Phase, ROLLING, Step, Variant};
use super::*;

const ALL_STOP_BOUND: Duration = Duration::from_secs(5);
const ORDINARY_STOP_BOUND: Duration = Duration::from_secs(2);
/// The bound of an ordinary stop is for links of at most this latency, because its last sync takes many round trips.
const FAST_LINK_MS: u64 = 10;
const SNAPSHOT_BOUND: Duration = Duration::from_secs(2);
/// Longer than all default timeouts of a stop or a leave together.
const EXIT_BOUND: Duration = Duration::from_secs(90);
/// Shorter than `accept_loss_after`, which would end a wait that should not have begun.
const WAIT_BOUND: Duration = Duration::from_secs(110);
/// The time in which the status shows the effects of a kill.
const DETECTION: Duration = Duration::from_secs(12);
/// How long the operator lets the cluster recover by itself, in addition to `rebalance_after`.
const PATIENCE: Duration = Duration::from_secs(15);

impl Run {
    pub(super) async fn play(&self, phase: &Phase, data: &Data<'_>) -> Option<()> {
        self.note(format_args!("{phase:?}"));
        self.wanted.replace(phase.wanted.clone());
        let is_ordinary =
            phase.name == ROLLING && self.copies() >= 3 && self.setup.latency_ms <= FAST_LINK_MS;
        let before = self.configuration_number();
        join_all(phase.steps.iter().map(|step| self.step(*step, is_ordinary, data))).await;
        self.reach(phase.until).await?;

        if self.setup.variant == Variant::Distant && self.were_signals_simultaneous() {
            let changes = self.configuration_number() - before;
            let rule = "simultaneous stops move slots once";
            ensure!(&self.cluster, changes == 1, rule, "the members changed {changes} times");
        }
        Some(())
    }

    /// Returns whether all nodes had their signals before any could hear of another's.
    fn were_signals_simultaneous(&self) -> bool {
        let signals_ms = self.signals_ms.borrow();
        signals_ms.iter().all(|at_ms| *at_ms <= signals_ms[0] + self.setup.latency_ms)
    }

    fn configuration_number(&self) -> u64 {
        let known = self.cluster.engines().filter_map(|engine| engine.configuration());
        known.map(|known| known.epoch().number).max().unwrap_or(0)
    }

    async fn step(&self, step: Step, is_ordinary: bool, data: &Data<'_>) {
        let Step { at_ms, node, action } = step;
        sleep(Duration::from_millis(at_ms)).await;
        if action == Action::Start {
            return self.start(node).await;
        }
        // This write has not left the node when the signal arrives.
        if let Some(mut client) = data.connect_to(node, Consistency::One) {
            data.create(&mut client).await;
        }
        let took = self.signal(node, action).await;
        let Action::Restart { down_ms } = action else { return };
        sleep(Duration::from_millis(down_ms)).await;
        if is_ordinary && !self.has_killed.get() {
            let cluster = &self.cluster;
            let detail = || format!("n{node} stopped in {took:?}");
            let is_quick = took <= ORDINARY_STOP_BOUND + self.snapshot_bound();
            require(cluster, is_quick, "a stop in a rolling restart is quick", detail);
            let keeps_slots = cluster.is_listed(node) || cluster.world().ownership().replicas.is_none();
            require(cluster, keeps_slots, "a rolling restart moves no slots", detail);
        }
        self.start(node).await;
    }

    /// Starts a node whose seeds are all other present and wanted nodes, as with a headless service.
    pub(super) async fn start(&self, node: usize) {
        let wanted = self.wanted.borrow().clone();
        let mut seeds = self.stopping.borrow().clone();
        seeds.extend(self.cluster.running().iter().chain(&wanted));
        seeds.remove(&node);
        // Nodes with empty folders of their own cannot know that a late node has a snapshot.
        let founders = if self.setup.folders == Folders::Own { wanted.len() } else { wanted.len() / 2 + 1 };
        let founders = NonZeroUsize::new(founders.max(2)).filter(|_| !seeds.is_empty());
        *self.discovery.lock() = Discovery { seeds, founders };
        self.all_stop_since.set(None);
        self.last_event.set(Instant::now());
        self.cluster.check_start(node, self.cluster.start_alone(node).await);
    }

    /// Makes a node stop or leave, and returns how long that took.
    async fn signal(&self, node: usize, action: Action) -> Duration {
        let cluster = &self.cluster;
        let began = Instant::now();
        let others = cluster.running().into_iter().filter(|other| *other != node);
        let others = Vec::from_iter(others.filter_map(|other| cluster.engine(other)));
        self.all_stop_since.set(others.is_empty().then_some(began));
        let has_heir = others.into_iter().any(|engine| engine.configuration().is_some());
        if !has_heir && self.setup.folders == Folders::None {
            self.note(format_args!("all connected nodes stop without snapshots: the data may vanish"));
            self.may_lose.set(true);
        }

        self.last_event.set(began);
        self.signals_ms.borrow_mut().push(self.now_ms());
        self.stopping.borrow_mut().insert(node);
        // The node must outlive its socket, or its peers would be notified of a kill.
        let mut exit = pin!(async {
            if action == Action::Leave { cluster.leave(node).await } else { cluster.stop(node).await }
        });
        let bound = EXIT_BOUND + self.setup.handover_timeout.unwrap_or_default();
        let result = timeout(self.setup.grace_ms.map_or(bound, Duration::from_millis), &mut exit).await;
        cluster.world().network().kill(cluster.address(node));
        if let Some(process) = cluster.process(node) {
            process.kill();
        }
        self.stopping.borrow_mut().remove(&node);
        self.last_event.set(Instant::now());

        let outcome = result.as_ref().map_or_else(|_| "killed".to_owned(), |result| format!("{result:?}"));
        let event = format!("{action:?} of n{node} after {:?}: {outcome}", began.elapsed());
        self.note(format_args!("{event}"));
        if self.setup.variant == Variant::Overdue && self.setup.handover_timeout <= Some(began.elapsed()) {
            cluster.world().parameter("overdue", true);
            self.has_overdue_stop.set(true);
        }
        if result.is_err() && self.setup.grace_ms.is_some() {
            cluster.world().parameter("killed", true);
            self.has_killed.set(true);
            self.may_lose.set(true);
        }
        if self.has_overdue_stop.get() && matches!(result, Ok(Err(_))) {
            self.may_lose.set(true);
        } else if !self.has_killed.get() {
            require(cluster, matches!(result, Ok(Ok(()))), "a graceful exit succeeds", || event.clone());
            let waited = self.all_stop_since.get().map_or(Duration::ZERO, |since| since.elapsed());
            let rule = "a stop of all nodes ends soon";
            require(cluster, waited <= ALL_STOP_BOUND + self.snapshot_bound(), rule, || {
                format!("{event}, {waited:?} after the last signal")
            });
        }
        began.elapsed()
    }

    fn snapshot_bound(&self) -> Duration {
        if self.setup.folders == Folders::None { Duration::ZERO } else { SNAPSHOT_BOUND }
    }

    pub(super) async fn reach(&self, goal: Goal) -> Option<()> {
        let amiss = async || {
            if self.setup.variant == Variant::StopFirst {
                self.check_no_outage();
            }
            let engine = self.cluster.engines().find(|engine| !self.has_reached(engine, goal))?;
            Some(format!("{} is not {goal:?}", engine.node()))
        };
        self.supervise("started nodes become ready members", amiss).await
    }

    /// A node that assumes an outage does not protect the keys in use, but that resets one only rarely.
    fn check_no_outage(&self) {
        for engine in self.cluster.engines() {
            require(&self.cluster, !engine.has_outage(), "a graceful stop is no outage", || {
                format!("{} takes a stopped member for crashed", engine.node())
            });
        }
    }

    fn has_reached(&self, engine: &Engine, goal: Goal) -> bool {
        let Some(known) = engine.configuration() else { return false };
        match goal {
            Goal::Connected => true,
            _ if engine.check_ready().is_err() => false,
            Goal::Ready => true,
            Goal::Settled if self.has_killed.get() && self.last_event.get().elapsed() < DETECTION => false,
            Goal::Settled => {
                let running = Vec::from_iter(self.cluster.running().into_iter().map(node_name));
                let is_exact = known.members().len() == running.len()
                    && known.members().iter().all(|member| running.contains(&member.node.to_string()));
                is_exact && engine.check_caught_up().is_ok() && {
                    let status = engine.status();
                    !status.slots.moving
                        && status.membership.suspended.is_none()
                        && status.membership.blocked.is_none()
                }
            }
        }
    }

    /// Waits until nothing is `amiss`. Returns `None` after reporting a violation.
    pub(super) async fn supervise(&self, rule: &str, amiss: impl AsyncFn() -> Option<String>) -> Option<()> {
        let cluster = &self.cluster;
        let began = Instant::now();
        let mut patience = cluster.tuning().rebalance_after + PATIENCE;
        let bound = if self.has_killed.get() { 2 * WAIT_BOUND } else { WAIT_BOUND };
        loop {
            self.restart_failed().await?;
            let Some(problem) = amiss().await else { return Some(()) };
            if began.elapsed() > bound {
                for engine in cluster.engines() {
                    let status = engine.status();
                    let state = (advice(&engine), status.configuration, status.membership, status.slots);
                    cluster.violation(rule, format!("{problem} after {bound:?}; {}: {state:?}", status.node));
                }
                return None;
            }
            if self.has_killed.get() && began.elapsed() > patience {
                self.follow_advice().await;
                patience += PATIENCE;
            }
            sleep((began.elapsed() / 4).clamp(SECOND / 100, SECOND / 4)).await;
        }
    }

    /// Restarts the joining nodes that ask for it, as any service manager would.
    async fn restart_failed(&self) -> Option<()> {
        for node in self.cluster.running() {
            let Some(reason) = self.cluster.stopped_by_itself(node) else { continue };
            self.note(format_args!("n{node} has failed: {reason}"));
            if !reason.ends_with("start it again") {
                self.cluster.violation("a node stops only on request", format!("n{node}: {reason}"));
                return None;
            }
            self.cluster.crash(node);
            self.start(node).await;
        }
        Some(())
    }

    async fn follow_advice(&self) {
        let running = self.cluster.running();
        for (node, engine) in running.iter().filter_map(|node| Some((*node, self.cluster.engine(*node)?))) {
            for text in advice(&engine) {
                if text.contains("rumour snapshot restore") {
                    let restored = self.cluster.restore(node).await;
                    self.note(format_args!("operator restores at n{node} because of {text:?}: {restored:?}"));
                    match restored {
                        Some(Ok(_)) => return,
                        Some(Err(error)) if error.to_string().contains("move all snapshots away") => {
                            return self.disks.iter().for_each(SimDisk::clear);
                        }
                        _ => {}
                    }
                }
                let gone = (0..self.cluster.len()).filter(|other| !running.contains(other)).map(node_name);
                let named =
                    gone.filter(|name| text.split(|c: char| !c.is_alphanumeric()).any(|word| word == name));
                for name in named.filter(|_| text.contains("rumour forget")) {
                    let forgotten = name.parse().map(|name| engine.forget(&name));
                    self.note(format_args!(
                        "operator forgets {name} at n{node} because of {text:?}: {forgotten:?}"
                    ));
                }
            }
        }
    }
}

/// Returns what a node tells its operator.
fn advice(engine: &Engine) -> Vec<String> {
    let status = engine.status();
    let mut texts = Vec::from_iter(engine.check_ready().err().map(|reason| reason.to_string()));
    texts.extend(status.snapshots.and_then(|snapshots| snapshots.waiting));
    let warnings = status.warnings.iter().filter(|warning| warning.action.contains("`rumour "));
    texts.extend(warnings.map(|warning| format!("{}. {}", warning.cause, warning.action)));
    // The admin port derives this advice from the same two fields.
    let blocked = status.membership.blocked.filter(|blocker| blocker.reason == BlockReason::NoMajority);
    texts.extend(blocked.map(|blocker| format!("no majority: rumour forget {:?}", blocker.nodes)));
    texts.extend(
        status.membership.suspended.map(|slots| format!("suspended: rumour forget {:?}", slots.missing)),
    );
    texts
}
