//! One node falls behind on slow links while writes continue. Its repair must cost what was missing, and take no
//! longer than the spare bandwidth requires. Bytes are counted on the links, whichever mechanism sends them.

mod load;
mod plan;

use serde_json::json;

use crate::harness::prelude::*;
use load::{EDITS_PER_S, Load, QUIET_KEY};
use plan::{LinkPlan, Situation, WRITER};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "slow-links",
    summary: "a node behind slow, busy links receives what it lacks once, and as fast as the spare bandwidth allows",
    evidence: &[WRITE],
    ..Scenario::on(5, |world, nodes| Box::pin(script(world, nodes))).down_to(3)
};

/// The most that a repair may send, as a share of the missing bytes.
const REPAIR_PERCENT: u64 = 130;
/// The most that a small change of a large key may cost.
const EDIT_BYTES: u64 = 1_000;
/// The most that each peer may send for handshakes, configurations, elections and the first comparison of digests.
const RECONNECTION_BYTES: u64 = 80_000;
/// A size from which the transfer of a value is resumed.
const RESUMED_BYTES: u64 = 2_200_000;
/// The most that an idle link carries.
const BACKGROUND_BYTES_PER_S: u64 = 3_000;
/// The longest pause between two dials, plus the handshake and a few gossip rounds.
const RECONNECTION: Duration = Duration::from_secs(15);
/// A node has caught up when it has all writes of this age.
const LAG_MAX: Duration = Duration::from_secs(1);
const STEADY_S: u64 = 10;

/// Runs the scenario on a new cluster of at most `nodes` nodes. No other cluster may be running.
pub(super) async fn script(world: World, nodes: usize) -> Figures {
    world.network().heal();
    let plan = LinkPlan::draw(&world, nodes);
    world.parameter("slow_links", &plan);
    let cluster = plan.cluster(&world);
    let run = Run { cluster: &cluster, plan: &plan, load: Load::new(&cluster, &plan) };
    let took = run.check().await.inspect_err(|broken| world.violation(broken.rule, &broken.detail));
    cluster.heal();
    Figures {
        acked_writes: run.load.writes() as u64,
        converged_after_s: took.ok().map(|took| took.as_secs_f64()),
        ..end(&cluster).await
    }
}

struct Run<'a> {
    cluster: &'a Cluster,
    plan: &'a LinkPlan,
    load: Load<'a>,
}

impl Run<'_> {
    /// Returns the time that catching up took.
    async fn check(&self) -> Result<Duration, Broken> {
        let Self { cluster, plan, load } = self;
        self.prepare().await?;
        let overhead_per_s = self.check_steady_load().await?;

        let subject = plan.subject();
        let (near, far) = plan.sides();
        let near_before = self.received(subject, &near);
        let far_before = self.received(subject, &far);
        let old_writes = load.writes();
        let first_missed = if plan.starts_empty() { 0 } else { old_writes };
        let connected = load.during(self.inject_fault()).await?;

        let healed = Instant::now();
        let first_live = load.writes();
        let took = tokio::select! {
            biased;
            Err(broken) = self.check_small_requests() => Err(broken),
            took = load.during(self.catch_up(first_missed, old_writes)) => took,
        }?;
        // Duplicates may still be queued, or follow in the next sync session.
        sleep(cluster.tuning().sync_interval * 3 / 2).await;
        cluster.converge(30 * SECOND).await;

        let engine = cluster.try_engine(subject)?;
        let live = load.bytes_since(first_live, &engine);
        let missing = load.bytes_since(first_missed, &engine) - live + self.outdated_string_bytes(&engine);
        let usual = live + overhead_per_s * (connected + healed.elapsed()).as_secs();
        let from_far = self.received(subject, &far) - far_before;
        let from_near = self.received(subject, &near) - near_before;
        let repair = (from_far + from_near).saturating_sub(usual);
        cluster.world().parameter(
            "repair",
            json!({
                "missing_bytes": missing,
                "percent_of_missing": 100 * repair / missing.max(1),
                "usual_bytes": usual,
            }),
        );

        let missed_edits = if plan.starts_empty() { 0 } else { EDITS_PER_S * plan.outage_s };
        let fixed = RECONNECTION_BYTES * (cluster.len() as u64 - 1) + EDIT_BYTES * missed_edits;
        // A successor must fetch the other owners' writes within seconds, so it cannot wait for a slow log.
        let takeover = if plan.has_takeovers() { missing * (cluster.owners() as u64 - 1) } else { 0 };
        let allowed = missing * REPAIR_PERCENT / 100 + fixed + takeover;
        self.bound("repair traffic is bounded by what was missing", "repair_bytes", repair, allowed);
        if plan.starts_empty() && near.len() > 1 && cluster.owners() == cluster.len() {
            let crossed = from_far.saturating_sub(usual);
            let rule = "an empty node copies from its own zone";
            self.bound(rule, "repair_bytes_between_zones", crossed, allowed - missing);
        }
        Ok(took)
    }

    /// Starts the nodes, and creates the large keys before the bandwidth is limited.
    async fn prepare(&self) -> Checked {
        let Self { cluster, plan, load } = self;
        plan.set_links(cluster, None);
        found(cluster, cluster.len() - usize::from(plan.situation == Situation::Join)).await;
        cluster.converge(60 * SECOND).await;
        load.create_keys().await?;
        sleep(5 * SECOND).await;
        cluster.converge(60 * SECOND).await;
        plan.set_links(cluster, NonZeroU64::new(plan.bandwidth));
        Ok(())
    }

    /// Bounds and returns the bytes per second that a node of a healthy cluster receives besides the writes.
    async fn check_steady_load(&self) -> Result<u64, Broken> {
        let Self { cluster, plan, load } = self;
        let nodes = cluster.running();
        let before = Vec::from_iter(nodes.iter().map(|node| self.received(*node, &nodes)));
        let first = load.writes();
        load.during(sleep(Duration::from_secs(STEADY_S)).map(Ok)).await?;
        sleep(LAG_MAX).await;

        let mut overhead = 0;
        for &node in nodes.iter().filter(|node| **node != WRITER) {
            let written = load.bytes_since(first, &cluster.try_engine(node)?);
            overhead =
                overhead.max((self.received(node, &nodes) - before[node]).saturating_sub(written) / STEADY_S);
        }
        let headers = plan.bandwidth * plan.load_percent / 100 / 10;
        let allowed = headers + BACKGROUND_BYTES_PER_S * (nodes.len() as u64 - 1) + EDIT_BYTES * EDITS_PER_S;
        self.bound("traffic follows the changes", "overhead_bytes_per_s", overhead, allowed);
        cluster.converge(60 * SECOND).await;
        // A joining node will have one more peer than the measured nodes.
        Ok(overhead.min(allowed) + BACKGROUND_BYTES_PER_S * (cluster.len() - nodes.len()) as u64)
    }

    /// Makes the subject fall behind, and ends the fault. Returns for how long the subject was connected meanwhile.
    async fn inject_fault(&self) -> Result<Duration, Broken> {
        let Self { cluster, plan, load } = self;
        let outage = Duration::from_secs(plan.outage_s);
        let mut connected = Duration::ZERO;
        if plan.situation == Situation::BrokenTransfer {
            load.set("transferred", RESUMED_BYTES.max(16 * plan.bandwidth)).await?;
            connected = 12 * SECOND;
            sleep(connected).await;
        }
        match plan.situation {
            Situation::Join => start(cluster, plan.subject()).await,
            Situation::Restart => Fault::Crash(plan.subject()).lasting(cluster, SECOND).await,
            Situation::Pause => Fault::Pause(plan.subject()).lasting(cluster, outage).await,
            Situation::Partition | Situation::Overflow | Situation::BrokenTransfer => {
                let (near, far) = plan.sides();
                Fault::Partition(Cut::BothWays, near, far).lasting(cluster, outage).await;
            }
        }
        self.await_reconnection().await;
        Ok(connected)
    }

    /// Waits until the writer reaches all nodes again. The backlog grows meanwhile, and counts as missing.
    async fn await_reconnection(&self) {
        if self.plan.starts_empty() {
            return;
        }
        eventually(self.cluster, "nodes reconnect after a fault", RECONNECTION, || async {
            let mut members = self.cluster.engine(WRITER)?.members().into_iter();
            members.find(|member| member.state != MemberState::Healthy).map(|member| format!("{member:?}"))
        })
        .await;
    }

    /// Waits until no node lags, and bounds that time. A ready subject must have the first `old_writes` writes.
    async fn catch_up(&self, first_missed: usize, old_writes: usize) -> Result<Duration, Broken> {
        let Self { cluster, plan, load } = self;
        let started = Instant::now();
        let writer = cluster.try_engine(WRITER)?;
        let subject = cluster.try_engine(plan.subject())?;
        let missing = load.bytes_since(first_missed, &writer) + self.outdated_string_bytes(&writer);
        // The time for which the link may be idle, while the backlog grows.
        let delay_s = match plan.situation {
            Situation::Overflow => 2 * cluster.tuning().sync_interval.as_secs(),
            Situation::Restart | Situation::Join => RECONNECTION.as_secs(),
            Situation::Partition | Situation::Pause | Situation::BrokenTransfer => 3,
        };
        let spare_per_s = plan.bandwidth * (100 - plan.load_percent) / 100;
        let allowed_s = (missing * REPAIR_PERCENT / 100 + delay_s * plan.bandwidth).div_ceil(spare_per_s);

        // Other empty nodes may serve before they are ready, because they ask the owners.
        let answers_locally = plan.situation == Situation::Restart && cluster.owners() == cluster.len();
        let mut was_ready = false;
        let mut positions = vec![first_missed; cluster.len()];
        while started.elapsed().as_secs() <= allowed_s {
            sleep(SECOND / 10).await;
            if !was_ready && (subject.check_ready().is_ok() || answers_locally && subject.is_serving()) {
                was_ready = true;
                let missing = load.first_missing(0, &subject);
                require(cluster, missing >= old_writes, "a ready node has its keys", || {
                    format!("{} lacks write {missing} of {old_writes}", subject.node())
                });
            }
            if was_ready && subject.check_caught_up().is_ok() {
                for (position, node) in positions.iter_mut().zip(cluster.engines()) {
                    *position = load.first_missing(*position, &node);
                }
                if positions.iter().all(|position| load.age(*position) <= LAG_MAX) {
                    break;
                }
            }
        }
        let lags_ms = Vec::from_iter(positions.iter().map(|position| load.age(*position).as_millis() as u64));
        cluster.world().parameter("final_lags_ms", lags_ms);
        let rule = "a link with spare capacity catches up";
        self.bound(rule, "catch_up_s", started.elapsed().as_secs(), allowed_s);
        Ok(started.elapsed())
    }

    /// Checks that heartbeats and small reads cross the links during the repair. Reports only the first failure.
    async fn check_small_requests(&self) -> Result<Infallible, Broken> {
        let level = if self.plan.starts_empty() { Consistency::Quorum } else { Consistency::All };
        let cache = self.cluster.try_cache(WRITER)?.with(level);
        let mut slowest = Duration::ZERO;
        sleep(if self.plan.starts_empty() { RECONNECTION } else { SECOND }).await;
        let failure = loop {
            let mut members = self.cluster.try_engine(WRITER)?.members().into_iter();
            if let Some(member) = members.find(|member| member.state == MemberState::Down) {
                break format!("{} counts as down", member.node);
            }
            let sent = Instant::now();
            let read = cache.get(QUIET_KEY).await;
            if !matches!(read, Ok(Some(_))) {
                break format!("a read at {level:?} returned {read:?}");
            }
            slowest = slowest.max(sent.elapsed());
            self.cluster.world().parameter("slowest_read_ms", slowest.as_millis() as u64);
            sleep(SECOND).await;
        };
        self.cluster.violation("bulk traffic does not starve small requests", failure);
        std::future::pending().await
    }

    /// Returns the size of the large string if a node needs all of it, because a log has dropped an edit.
    fn outdated_string_bytes(&self, node: &Engine) -> u64 {
        let has_lost_edits = self.plan.situation == Situation::Overflow && self.plan.edits_string;
        if has_lost_edits && node.holds(b"string") { self.plan.large_key_bytes } else { 0 }
    }

    fn received(&self, node: usize, senders: &[usize]) -> u64 {
        let network = self.cluster.world().network();
        let to = self.cluster.address(node);
        senders.iter().map(|from| network.link_bytes(self.cluster.address(*from), to)).sum()
    }

    /// Reports a figure, and a violation of `rule` if it is too high.
    fn bound(&self, rule: &str, figure: &str, measured: u64, allowed: u64) {
        self.cluster.world().parameter(figure, json!({ "measured": measured, "allowed": allowed }));
        require(self.cluster, measured <= allowed, rule, || {
            format!("{:?}: {figure} is {measured}, allowed {allowed}", self.plan.situation)
        });
    }
}
