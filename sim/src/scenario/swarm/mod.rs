//! Swarm testing: each seed draws its own cluster, [features](crate::features), clients and faults, to find combinations that no
//! directed scenario covers. It then runs some [`probes`], which check on a second, healthy cluster that
//! single operations and faults take no more time and work than they should. Most seeds end with one of
//! [`slow_links`], [`lock_links`], [`clock_step`] and [`flapping`].

mod clients;
mod faults;
mod operations;
mod plan;
mod probes;
mod setup;
mod traffic;

use super::{EXERCISED, FEATURES, MET, clock_step, eviction, flapping, lock_links, slow_links};
use crate::cluster::SEEDS;
use crate::harness::prelude::*;
use crate::workload::{LockClients, LockTally, Pressure, hot_keys};
use clients::Clients;
use faults::Scheduler;
use plan::SwarmPlan;
use probes::Selection;
use setup::Setup;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "swarm",
    summary: "each seed chooses its own cluster, features, clients and mix of faults",
    evidence: &[WRITE, FORCED_TOMBSTONE],
    ..Scenario::on(7, |world, nodes| Box::pin(script(world, nodes))).down_to(3)
};

pub(super) const PROBES: Scenario = Scenario {
    name: "probes",
    summary: "every probe of `swarm` that suits the seed's healthy cluster: single operations and faults take bounded time and work",
    nodes_default: 5,
    evidence: &[],
    script: |world, _| {
        Box::pin(async move {
            probes::run(&world, Selection::All).await;
            Figures::default()
        })
    },
    ..SCENARIO
};

/// The seeds take turns with the endings. This shares no factor with the number of situations of [`slow_links`].
const ENDINGS: u64 = 5;

async fn script(world: World, nodes: usize) -> Figures {
    let figures = storm(world.clone(), nodes).await;
    probes::run(&world, Selection::Drawn).await;
    match world.seed() % ENDINGS {
        0 => _ = Box::pin(slow_links::script(world, nodes)).await,
        1 => _ = Box::pin(lock_links::script(world, nodes)).await,
        2 => _ = Box::pin(clock_step::script(world, nodes)).await,
        3 => _ = Box::pin(flapping::script(world, nodes)).await,
        _ => {}
    }
    figures
}

/// Injects overlapping faults while clients work, then heals the cluster and checks the outcome.
async fn storm(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("swarm");
    let plan = SwarmPlan::draw(&mut rng, &world, nodes);
    world.report_features(FEATURES, plan.features);
    world.parameter("plan", &plan);
    let world = plan.owners.into_iter().fold(world, World::with_replicas);
    let setup = Setup::draw(&world, &plan, &mut rng);
    let cluster = &setup.cluster;
    let founders = plan.draw_founders(&mut rng);
    operations::start_in_any_order(cluster, &founders, &mut world.rng("first starts")).await;
    draw_links(&world);
    all_count(cluster, &founders).await;
    start_workers(cluster, founders.len()).await;

    let mut clients = Clients::start(&setup, &plan);
    if plan.features.has(Feature::Deployments) {
        on_good_links(&world, operations::deploy(cluster, &mut world.rng("deployment"))).await;
    }
    let faults = strike_and_heal(cluster, &plan, founders, clients.pressure.take(), &mut rng).await;
    let locks = match clients.locks.take() {
        Some(lock_clients) => stop_lock_clients(cluster, lock_clients).await,
        None => LockTally::default(),
    };
    if let Some(calm) = plan.calm_after {
        pass(cluster, calm).await;
    }
    let figures = finish(cluster, &plan, clients).await;
    traffic::check(cluster, faults);
    if plan.features.has(Feature::Snapshots) {
        operations::restart_from_snapshot(cluster).await;
    }

    cluster.end().await;
    let exercised = cluster.exercised().iter().filter(|feature| plan.features.has(*feature));
    world.report_features(EXERCISED, exercised.collect());
    Figures { locks, faults, removed: cluster.removals(), ..figures }
}

/// Starts the workers. Some reach only one server until the faults end, because most faults are too short for a
/// connection to time out.
async fn start_workers(cluster: &Cluster, founders: usize) {
    for worker in cluster.workers() {
        let mut rng = cluster.world().rng(&format!("links of worker {worker}"));
        if rng.random() {
            let seed = rng.random_range(0..founders.min(SEEDS));
            cluster.break_links(worker, &cluster.all_but(&[seed]));
        }
        start(cluster, worker).await;
    }
}

/// Injects the planned faults and checks that the cluster heals. Returns the number of faults that were drawn.
async fn strike_and_heal(
    cluster: &Cluster,
    plan: &SwarmPlan,
    founders: Vec<usize>,
    pressure: Option<Pressure>,
    rng: &mut SmallRng,
) -> u32 {
    let world = cluster.world();
    let mut faults = Scheduler::new(cluster, plan, founders.into_iter().collect());
    let ambush =
        plan.ambush.then(|| tokio::spawn(lie_in_ambush(cluster.clone(), world.rng("ambush"), plan.fault)));
    if plan.has_point_faults {
        cluster.start_point_faults();
    }
    let drawn = faults.strike(rng).await;
    cluster.stop_point_faults();
    if let Some(ambush) = ambush {
        abort_tasks([ambush]).await;
        cluster.join_sides();
    }
    cluster.workers().for_each(|worker| cluster.restore_links(worker));
    faults.end_most(&mut world.rng("lasting faults")).await;
    if let Some(pressure) = pressure {
        // The filler writes can use more bandwidth than lossy links have, and then no new owner could be
        // filled.
        pressure.stop().await;
    }
    faults.await_leaving().await;
    on_good_links(world, cluster.check_healing()).await;
    faults.end_all().await;
    world.parameter(MET, &faults.met.0);
    // Restart these nodes, because a departed node stays listed for a long time.
    start_each(cluster, &cluster.departed()).await;
    on_good_links(world, all_count(cluster, &cluster.running())).await;
    if plan.is_reckless {
        on_good_links(world, cluster.check_healing()).await;
    }
    if plan.workers > 0 {
        // With tiny outboxes, the clients keep all logs overflowing, and no majority confirms a primary's writes.
        on_good_links(world, operations::rest_clients_if_slow(cluster, cluster.await_workers())).await;
    }
    if !plan.accepts_loss && !faults.has_lost_memory {
        cluster.check_nothing_lost();
    }
    drawn
}

async fn stop_lock_clients(cluster: &Cluster, clients: LockClients) -> LockTally {
    on_good_links(cluster.world(), clients.check_progress()).await;
    let tally = clients.stop().await;
    if tally.grants > 0 && tally.commits > 0 {
        cluster.exercise(Feature::Locks);
    }
    tally
}

/// Stops the clients, heals all faults and runs the final checks.
async fn finish(cluster: &Cluster, plan: &SwarmPlan, clients: Clients) -> Figures {
    let Clients { quorum, workload, tags, rows, tasks, .. } = clients;
    let quorum = quorum.stop().await;
    for mut tasks in tasks {
        tasks.shutdown().await;
    }
    if plan.features.has(Feature::Snapshots) {
        on_good_links(cluster.world(), clients::await_snapshots(cluster)).await;
    }
    if plan.has_preset() {
        on_good_links(cluster.world(), clients::check_libraries(cluster)).await;
    }
    if let Some(rows) = &rows {
        on_good_links(cluster.world(), clients::check_rows(cluster, rows)).await;
    }
    let check_at_rest = async || {
        if let Err(Broken { rule, detail }) = probes::check_quiet(cluster, true).await {
            cluster.violation(rule, detail);
        }
        tags.check_all().await;
        if plan.has_interface_clients() {
            cluster.check_answers(&hot_keys()).await;
        }
    };
    if plan.evicts() {
        return Figures { quorum, ..eviction::finish(cluster, workload, check_at_rest).await };
    }
    let clock_error_max = Duration::from_millis(2 * CLOCK_MS_MAX.unsigned_abs());
    let healed = heal(cluster, workload, clock_error_max).await;
    if healed.converged.is_some() {
        check_at_rest().await;
    }
    Figures { quorum, ..healed.measure(cluster) }
}

/// Runs `check` on faultless links. The time for healing is bounded only there: on lossy links it depends on
/// how much there is to copy.
async fn on_good_links(world: &World, check: impl Future) {
    world.network().set_faults(LinkFaults::NONE);
    check.await;
    draw_links(world);
}

/// Repeatedly partitions the nodes that know a new configuration from those that do not.
async fn lie_in_ambush(cluster: Cluster, mut rng: SmallRng, longest: Duration) {
    loop {
        sleep(rng.millis(1..=10)).await;
        let (mut knowing, mut others) = cluster.by_knowledge();
        if others.is_empty() {
            continue;
        }
        // Some of the other nodes stay with the informed side, and so are about to learn of the
        // configuration.
        others.shuffle(&mut rng);
        knowing.extend(others.drain(..rng.random_range(0..others.len())));
        cluster.cut(Cut::BothWays, &knowing, &others);
        sleep(longest.mul_f64(rng.random_range(0.0..1.0))).await;
        cluster.join_sides();
        sleep(Duration::from_secs(1)).await;
    }
}
