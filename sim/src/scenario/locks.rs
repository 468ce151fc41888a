//! Locks and strong keys under faults that aim at the lock group.

use rumour::locks::Guard;
use rumour::status::LockStatus;

use crate::harness::prelude::*;
use crate::workload::LockClients;

pub(super) const FAULTS: Scenario = Scenario {
    name: "locks",
    summary: "founders race, and voters die or are cut off, also during voter changes and recoveries",
    evidence: &[Evidence { what: "a granted lock", met: |report| report.figures.locks.grants > 0 }],
    ..Scenario::on(7, |world, nodes| Box::pin(under_faults(world, nodes))).down_to(1)
};

pub(super) const RESTARTS: Scenario = Scenario {
    name: "lock-restarts",
    summary: "nodes restart in turn, the leader crashes, and another voter dies while it is replaced: no lock is lost",
    evidence: FAULTS.evidence,
    ..Scenario::on(5, |world, nodes| Box::pin(restarts(world, nodes))).down_to(3)
};

pub(super) const FORGETFUL_VOTER: Scenario = Scenario {
    name: "forgetful-voter",
    summary: "the only follower that has a change restarts, and the leader is cut off: no read misses the change",
    ..Scenario::on(3, |world, _| Box::pin(play(world, 3, forgetful_voter)))
};

pub(super) const LOST_SESSION: Scenario = Scenario {
    name: "lost-session",
    summary: "the reply to a change is lost, and then most voters die: the change is not reported as refused",
    ..Scenario::on(7, |world, _| Box::pin(play(world, 7, lost_session)))
};

pub(super) const IDLE: Scenario = Scenario {
    name: "idle-locks",
    summary: "a group of one to three voters is idle: it keeps its leader, and then serves without delay",
    ..Scenario::on(3, |world, _| {
        let nodes = world.rng("size").random_range(1..=3);
        Box::pin(play(world, nodes, idle))
    })
};

const FAILOVER_BOUND: Duration = Duration::from_secs(3);
const READY_BOUND: Duration = Duration::from_secs(60);

async fn form(world: &World, nodes: usize) -> Cluster {
    let rebalance_after = Duration::from_secs(*[2, 5, 15].choose(&mut world.rng("rebalance")).unwrap_or(&5));
    let cluster = draw_cluster_tuned(world, nodes, &Tuning { rebalance_after, ..Tuning::default() });
    cluster.use_locks();
    skew_clocks(&cluster, &mut world.rng("clocks"));
    start_settled(&cluster).await;
    cluster
}

fn statuses(cluster: &Cluster) -> impl Iterator<Item = LockStatus> {
    cluster.running().into_iter().filter_map(|node| cluster.engine(node)?.lock_status())
}

pub(super) fn leader(cluster: &Cluster) -> Option<usize> {
    let leads = |node: &usize| {
        let leader = cluster.engine(*node).and_then(|engine| engine.lock_status()?.leader);
        leader.is_some_and(|leader| leader.as_str() == node_name(*node))
    };
    cluster.running().into_iter().find(leads)
}

/// Returns whether a node may stop. The nodes that have forgotten the cluster must remain too few to found another.
fn may_lose(cluster: &Cluster, node: usize) -> bool {
    let remembers = |other: &usize| *other != node && cluster.configuration_at(*other).is_some();
    cluster.len() - cluster.running().into_iter().filter(remembers).count() <= cluster.len() / 2
}

async fn under_faults(world: World, nodes_max: usize) -> Figures {
    let mut rng = world.rng("locks");
    let nodes = [1, 2, 3, 3, 3, 4, 4, 5, 5, 6, 7].choose(&mut rng).map_or(1, |nodes| nodes_max.min(*nodes));
    world.parameter("size", nodes);
    let cluster = form(&world, nodes).await;
    if rng.random() {
        draw_links(&world);
    }
    if rng.random() {
        pass(&cluster, LEASE_LIMIT).await;
    }
    let clients = LockClients::start(&cluster, rng.random_range(3..=6));
    for _ in 0..rng.random_range(3..14) {
        await_moment(&cluster, &mut rng).await;
        strike(&cluster, &mut rng).await;
    }
    pass(&cluster, Duration::from_secs(rng.random_range(0..15))).await;
    cluster.heal();
    start_each(&cluster, &cluster.stopped()).await;
    all_count(&cluster, &cluster.running()).await;
    clients.check_progress().await;
    finish(&cluster, clients).await
}

async fn finish(cluster: &Cluster, clients: LockClients) -> Figures {
    let locks = clients.stop().await;
    Figures { acked_writes: locks.commits, locks, ..end(cluster).await }
}

/// Waits for a random time, or until the voters change or a new generation begins.
async fn await_moment(cluster: &Cluster, rng: &mut SmallRng) {
    if rng.random() {
        return pass(cluster, Duration::from_secs(8).mul_f64(rng.random::<f64>().powi(2))).await;
    }
    let generation = |cluster| statuses(cluster).map(|status| status.generation).max();
    let (before, deadline) = (generation(cluster), Instant::now() + Duration::from_secs(15));
    while Instant::now() < deadline
        && generation(cluster) == before
        && statuses(cluster).all(|status| status.next_voters.is_none())
    {
        sleep(rng.millis(1..20)).await;
    }
    cluster.inspect();
}

async fn strike(cluster: &Cluster, rng: &mut SmallRng) {
    let mut nodes = cluster.running();
    nodes.shuffle(rng);
    let Some(victim) = leader(cluster).filter(|_| rng.random()).or(nodes.first().copied()) else { return };
    nodes.retain(|node| *node != victim);
    match rng.random_range(0..20) {
        0..5 => {
            for node in [victim].into_iter().chain(nodes).take(rng.random_range(1..=3)) {
                if may_lose(cluster, node) {
                    cluster.crash(node);
                }
            }
            if rng.random() {
                start_each(cluster, &cluster.stopped()).await;
            }
        }
        // A node that cannot hand over its data still stops.
        5 if may_lose(cluster, victim) => _ = cluster.stop(victim).await,
        6..9 => start_each(cluster, &cluster.stopped()).await,
        9..12 if !nodes.is_empty() => {
            let (with, against) = nodes.split_at(rng.random_range(0..nodes.len()));
            cluster.join_sides();
            let cut = if rng.random() { Cut::BothWays } else { Cut::OneWay };
            cluster.cut(cut, &[with, &[victim]].concat(), against);
        }
        12 => cluster.stall(victim),
        // Requests arrive, and their replies are late or lost.
        13 | 14 => nodes.iter().take(rng.random_range(1..=4)).for_each(|node| {
            let faults = LinkFaults::latency(rng.random_range(100..4_000));
            cluster.slow_down(victim, *node, Some(faults));
        }),
        15 => {
            cluster.running().into_iter().for_each(|node| cluster.crash(node));
            cluster.heal();
            start_each(cluster, &cluster.stopped()).await;
        }
        _ => cluster.heal(),
    }
}

pub(super) async fn await_ready(cluster: &Cluster, node: usize) {
    let amiss = async || Some(cluster.engine(node)?.check_ready().err()?.to_string());
    eventually(cluster, "a restarted node becomes ready", READY_BOUND, amiss).await;
}

async fn lock_at(cluster: &Cluster, node: usize) -> Option<Guard> {
    let granted = cluster.cache(node)?.lock(format!("kept by {node}")).wait(READY_BOUND).await;
    granted.inspect_err(|error| cluster.violation("a healed cluster grants locks", error.to_string())).ok()
}

/// Checks that a lock passes from one follower to another within two round trips.
async fn check_handover(cluster: &Cluster) {
    const LATENCY_MS: u64 = 20;
    // Timers round each hop up.
    const BOUND: Duration = Duration::from_millis(4 * (LATENCY_MS + 2));
    drop(lock_at(cluster, 0).await);
    cluster.world().network().set_faults(LinkFaults::latency(LATENCY_MS));
    let caches = [1, 2].map(|step| cluster.cache((leader(cluster).unwrap_or(0) + step) % cluster.len()));
    let [Some(holder), Some(waiter)] = caches else { return };
    let (guard, waiting) = (holder.lock("handed").await, tokio::spawn(waiter.lock("handed").into_future()));
    sleep(Duration::from_millis(700)).await;
    let began = Instant::now();
    drop(guard);
    let (granted, took) = (waiting.await, began.elapsed());
    let is_soon = matches!(granted, Ok(Ok(_))) && took <= BOUND;
    ensure!(cluster, is_soon, "a lock passes on within two round trips", "{granted:?} after {took:?}");
    cluster.heal();
}

async fn restarts(world: World, nodes_max: usize) -> Figures {
    let mut rng = world.rng("locks");
    let nodes = rng.random_range(3..=nodes_max);
    world.parameter("size", nodes);
    let cluster = form(&world, nodes).await;
    check_handover(&cluster).await;
    let clients = LockClients::start(&cluster, 2);
    let is_kept = |guard: Option<Guard>, when: &str| {
        let is_held = guard.is_some_and(|guard| guard.is_held());
        ensure!(&cluster, is_held, "no lock is lost while a majority runs", "{when}: {:?}", clients.tally());
    };

    for node in 0..nodes {
        let guard = lock_at(&cluster, (node + 1) % nodes).await;
        // The cache's own handover is not the subject here.
        Fault::Stop(node).briefly(&cluster).await;
        await_ready(&cluster, node).await;
        is_kept(guard, "in a rolling restart");
    }

    pass(&cluster, Duration::from_secs(2)).await;
    let Some(crashed) = leader(&cluster) else {
        world.violation("a healthy group has a leader", format!("{:?}", Vec::from_iter(statuses(&cluster))));
        return finish(&cluster, clients).await;
    };
    let survivor = (crashed + 1) % nodes;
    let (guard, began) = (lock_at(&cluster, survivor).await, Instant::now());
    cluster.crash(crashed);
    if let Some(cache) = cluster.cache(survivor) {
        if rng.random() {
            // A large batch has a long timeout, for which the requests behind it must not wait.
            for name in ["large 1", "large 2"] {
                let register = cache.register(name);
                tokio::spawn(async move { register.compare_and_set(0, vec![0; 600_000]).await });
            }
            tokio::task::yield_now().await;
        }
        let (granted, took) = (cache.lock("after the crash").await, began.elapsed());
        let is_soon = granted.is_ok() && took <= FAILOVER_BOUND;
        let rule = "service resumes soon after the leader crashes";
        ensure!(&cluster, is_soon, rule, "{granted:?} after {took:?}");
    }
    start(&cluster, crashed).await;
    // A second voter dies while the first is being replaced.
    let is_replacing = |status: LockStatus| {
        status.next_voters.iter().flatten().any(|voter| voter.as_str() == node_name(crashed))
    };
    poll_until(READY_BOUND, Duration::from_millis(1), || statuses(&cluster).any(is_replacing)).await;
    is_kept(guard, "when the leader crashed");
    cluster.crash((crashed + 2) % nodes);
    start_each(&cluster, &cluster.stopped()).await;
    all_count(&cluster, &cluster.running()).await;
    clients.check_progress().await;
    let losses = clients.tally().incomplete_recoveries;
    let rule = "recovery is complete while half of the voters survive";
    ensure!(&cluster, losses == 0, rule, "{losses} were not");
    finish(&cluster, clients).await
}

/// Founds a group, and runs `steps` with its leader.
pub(super) async fn play(
    world: World,
    nodes: usize,
    steps: impl AsyncFnOnce(&Cluster, usize) -> Option<()>,
) -> Figures {
    let (began, cluster) = (Instant::now(), form(&world, nodes).await);
    drop(lock_at(&cluster, 0).await);
    let took = began.elapsed();
    ensure!(&cluster, took >= LEASE_LIMIT, "a new group waits out earlier leases", "{took:?}");
    let is_played = async { steps(&cluster, leader(&cluster)?).await }.await.is_some();
    let rule = "a group with a majority serves registers";
    ensure!(&cluster, is_played, rule, "{:?}", statuses(&cluster).next());
    end(&cluster).await
}

async fn idle(cluster: &Cluster, first_leader: usize) -> Option<()> {
    const LATENCY_MS: u64 = 20;
    const CHANGES: u32 = 20;
    pass(cluster, Duration::from_secs(30)).await;
    let is_same =
        leader(cluster) == Some(first_leader) && statuses(cluster).all(|status| status.generation == 1);
    let rule = "an idle group keeps its leader and its generation";
    ensure!(cluster, is_same, rule, "{:?}", Vec::from_iter(statuses(cluster)));
    cluster.world().network().set_faults(LinkFaults::latency(LATENCY_MS));
    let (register, began) = (cluster.cache(first_leader)?.register("register"), Instant::now());
    let mut version = 0;
    for _ in 0..CHANGES {
        version = register.compare_and_set(version, "value").await.ok()??;
    }
    // The first change may also have to open a session.
    let (took, bound) = (began.elapsed(), (CHANGES + 2) * Duration::from_millis(2 * (LATENCY_MS + 2)));
    ensure!(cluster, took <= bound, "a change at the leader takes one round trip", "{CHANGES} took {took:?}");
    check_waiting_writer(cluster, first_leader).await
}

/// Checks that a reader cannot join another one while a writer waits.
async fn check_waiting_writer(cluster: &Cluster, node: usize) -> Option<()> {
    let cache = cluster.cache(node)?;
    let reader = cache.read_lock("shared").await.ok()?;
    let writer = tokio::spawn(cache.write_lock("shared").into_future());
    sleep(Duration::from_millis(700)).await;
    let late = cache.read_lock("shared").wait(Duration::ZERO).await;
    ensure!(cluster, late.is_err(), "waiters are served in order", "{late:?}");
    drop((reader, late));
    let guard = writer.await.ok()?.ok()?;
    guard.release().await.ok()
}

async fn forgetful_voter(cluster: &Cluster, leader: usize) -> Option<()> {
    let (restarted, behind) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.cut(Cut::BothWays, &[leader, restarted], &[behind]);
    cluster.cache(leader)?.register("register").compare_and_set(0, "new").await.ok()??;
    cluster.crash(restarted);
    cluster.join_sides();
    cluster.cut(Cut::BothWays, &[leader], &[restarted, behind]);
    start(cluster, restarted).await;
    let register = cluster.cache(behind)?.register("register");
    for attempt in 0..12 {
        if attempt == 5 {
            cluster.heal();
        }
        if let Ok(read) = register.get().await {
            ensure!(cluster, read.value.is_some(), "confirmed changes remain", "{read:?}");
            return Some(());
        }
    }
    None
}

async fn lost_session(cluster: &Cluster, leader: usize) -> Option<()> {
    let names = statuses(cluster).next()?.voters;
    let (voters, others): (Vec<_>, Vec<_>) =
        (0..cluster.len()).partition(|node| names.iter().any(|name| name.as_str() == node_name(*node)));
    let register = cluster.cache(*others.first()?)?.register("register");
    let version = register.compare_and_set(0, "old").await.ok()??;
    cluster.cut(Cut::OneWay, &[leader], &others);
    let faults = async {
        sleep(Duration::from_millis(100)).await;
        let followers = voters.iter().filter(|voter| **voter != leader).rev().take(2);
        followers.chain([&leader]).for_each(|voter| cluster.crash(*voter));
        cluster.heal();
        start_each(cluster, &cluster.stopped()).await;
    };
    let (changed, ()) = tokio::join!(register.compare_and_set(version, "new"), faults);
    pass(cluster, Duration::from_secs(10)).await;
    let is_stored = register.get().await.ok()?.value? == "new";
    let may_be_stored = matches!(changed, Ok(Some(_)) | Err(LockError::Unconfirmed));
    ensure!(cluster, may_be_stored || !is_stored, "a refused change has no effect", "{changed:?}");
    Some(())
}
