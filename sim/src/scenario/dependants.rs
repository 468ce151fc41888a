//! Clients derive values from parent keys, and change the parents on both sides of partitions. No client may
//! see a value whose parent has been replaced since.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "dependants",
    summary: "clients derive values from keys that change on both sides of partitions, with skewed clocks",
    evidence: &[
        Evidence::new("a value invalidated with its parent", |report| report.figures.invalidated > 0),
        Evidence::new("a derived value", |report| report.figures.loads > 0),
    ],
    ..Scenario::on(7, |world, nodes| Box::pin(script(world, nodes))).down_to(3)
};

const INVALIDATES: &str = "changing a key invalidates the values derived from it";
const PARENTS: usize = 4;
/// Number of derived values. Value `n` depends on parents `n` and `n + 1`.
const MADE: usize = 8;
const CLIENTS: usize = 6;

#[derive(Clone)]
struct Deriver {
    cluster: Cluster,
    ends: Arc<AtomicBool>,
    made: Arc<AtomicU64>,
}

async fn script(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("events");
    // In half of the runs, most nodes own neither a value nor its parents.
    let few = rng.random_ratio(1, 2);
    world.parameter("few_owners", few);
    let world = if few { world.with_replicas(THREE_OWNERS) } else { world };
    let cluster = start_skewed(&world, nodes, &mut rng).await;
    // The start time of a load depends on what the nodes know of each other's clocks.
    sleep(Duration::from_secs(2)).await;
    let client = Deriver { cluster: cluster.clone(), ends: Arc::default(), made: Arc::default() };
    client.change_far_from_dependant().await;
    draw_links(&world);
    let spawn = |number| tokio::spawn(client.clone().work(world.rng(&format!("client {number}")), number));
    let clients = Vec::from_iter((0..CLIENTS).map(spawn));
    for _ in 0..rng.random_range(1..=3) {
        pass(&cluster, rng.millis(500..20_000)).await;
        cut_for_a_while(&cluster, &mut rng, Duration::from_secs(30)).await;
    }
    pass(&cluster, rng.millis(0..5_000)).await;
    client.ends.store(true, Relaxed);
    await_tasks(clients).await;
    cluster.heal();
    client.check_all().await;
    let rule = "a derived value is kept while its parents are unchanged";
    eventually(&cluster, rule, CONVERGENCE_BOUND, || client.made_again()).await;
    client.make_behind_a_cut(&mut rng).await;
    // Until the change arrives, the stale value and its parent are consistent on the node that derived the
    // value.
    cluster.converge(CONVERGENCE_BOUND).await;
    client.check_all().await;
    client.change_root_of_chain(&mut rng).await;
    Figures { loads: client.made.load(Relaxed), ..end(&cluster).await }
}

fn parent(number: usize) -> String {
    format!("{PARENT_PREFIX}{}", number % PARENTS)
}

fn made(number: usize) -> String {
    format!("{LOADED_PREFIX}made {number}")
}

/// Formats a parent's value as it appears in the values derived from it.
fn quoted(value: Option<&Bytes>) -> String {
    format!("<{}>", value.map_or("nothing".into(), |value| String::from_utf8_lossy(value)))
}

impl Deriver {
    async fn work(self, mut rng: SmallRng, number: usize) {
        for count in 0.. {
            sleep(rng.millis(1..400)).await;
            if self.ends.load(Relaxed) {
                return;
            }
            let Some(&node) = self.cluster.running().choose(&mut rng) else { continue };
            let Some(cache) = self.cluster.cache(node) else { continue };
            let which = rng.random_range(0..MADE);
            if rng.random_ratio(1, 8) {
                self.change(node, which, format!("{count} of client {number}").into(), &mut rng).await;
            } else {
                // The result does not matter, because the value may become visible either way.
                let _ = cache.get_with(made(which), || self.make(&cache, which)).await;
            }
        }
    }

    async fn make(&self, cache: &Cache, which: usize) -> Result<Loaded, CacheError> {
        let parents = [parent(which), parent(which + 1)];
        let mut text = String::new();
        for parent in &parents {
            text += &quoted(cache.get(parent.clone()).await?.as_ref());
        }
        let value = issue(&self.cluster, made(which), format!("{text} {}", self.made.fetch_add(1, Relaxed)));
        Ok(Loaded::from(value).made_from(parents))
    }

    /// Changes a parent, and checks that the node no longer serves a value derived from the old one.
    async fn change(&self, node: usize, which: usize, value: Bytes, rng: &mut SmallRng) {
        // A change that a quorum has confirmed applies to quorum reads on every node.
        let level = if rng.random_ratio(1, 2) { Consistency::Quorum } else { Consistency::One };
        let other = self.cluster.running().choose(rng).copied();
        let other = other.filter(|_| level == Consistency::Quorum).unwrap_or(node);
        let [Some(cache), Some(reader)] = [node, other].map(|node| self.cluster.cache(node)) else { return };
        let (cache, reader) = (cache.with(level), reader.with(level));
        let Ok(Some(before)) = cache.get(parent(which)).await else {
            let _ = cache.set(parent(which), issue(&self.cluster, parent(which), value)).await;
            return;
        };
        let changed = if rng.random_ratio(1, 4) {
            cache.delete(parent(which)).await
        } else {
            cache.set(parent(which), issue(&self.cluster, parent(which), value)).await
        };
        if changed != Ok(true) {
            return;
        }
        let before = quoted(Some(&before));
        if let Ok(Some(shown)) = reader.get(made(which)).await
            && String::from_utf8_lossy(&shown).contains(&before)
        {
            let detail =
                format!("{} at {}: {shown:?}, changed at {}", made(which), node_name(other), node_name(node));
            self.cluster.violation(INVALIDATES, detail);
        }
    }

    /// Reports a derived value that was not cached. A cache that keeps nothing would pass every other check.
    async fn made_again(&self) -> Option<String> {
        let cache = self.cluster.cache(0)?;
        let made_before = self.made.load(Relaxed);
        let read = cache.get_with(made(0), || self.make(&cache, 0)).await;
        let was_kept = matches!(read, Ok(Some(_))) && self.made.load(Relaxed) == made_before;
        (!was_kept).then(|| format!("{} is recomputed on every read: {read:?}", made(0)))
    }

    /// Lets a partitioned node derive a value from a parent that other nodes have already changed. There is
    /// no later change that could invalidate this value.
    async fn make_behind_a_cut(&self, rng: &mut SmallRng) {
        let mut others = self.cluster.running();
        let maker = others.swap_remove(rng.random_range(0..others.len()));
        let which = rng.random_range(0..MADE);
        self.cluster.cut(Cut::BothWays, &[maker], &others);
        self.change(others[0], which, "beyond the cut".into(), rng).await;
        // Wait, so that the value is later than the change according to every clock.
        sleep(Duration::from_secs(1)).await;
        if let Some(cache) = self.cluster.cache(maker) {
            // A node that owns none of the keys derives nothing.
            let _ = cache.delete(made(which)).await;
            let _ = cache.get_with(made(which), || self.make(&cache, which)).await;
        }
        self.cluster.join_sides();
    }

    /// Derives a chain of values at random nodes, and changes its root. No quorum read may see any of them.
    async fn change_root_of_chain(&self, rng: &mut SmallRng) -> Option<()> {
        let mut cache = || self.cluster.quorum_cache(*self.cluster.running().choose(rng)?);
        let (link, value) = (|depth| format!("{PARENT_PREFIX}link {depth}"), Bytes::from("linked"));
        for depth in 0..4 {
            self.cluster.ledger().lock().issue(link(depth).as_bytes(), &value);
            let parent = (depth > 0).then(|| link(depth - 1));
            cache()?.set(link(depth), value.clone()).made_from(parent).await.ok()?;
        }
        let before = cache()?.get(link(3)).await.ok()?;
        cache()?.delete(link(0)).await.ok()?;
        let after = cache()?.get(link(3)).await.ok()?;
        let rule = "a value lasts exactly as long as its indirect dependencies";
        ensure!(&self.cluster, before.is_some() && after.is_none(), rule, "{before:?}, then {after:?}");
        Some(())
    }

    /// Deletes a parent whose owners are far from those of a derived value. No later quorum read may see that value.
    async fn change_far_from_dependant(&self) -> Option<()> {
        let (cluster, parent) = (&self.cluster, format!("{PARENT_PREFIX}distant"));
        let near = cluster.owners_of(&parent);
        let far = cluster.running_but(&near);
        let mut names = (0..1_000).map(|number| format!("{parent} {number}"));
        let derived = names.find(|key| near.iter().all(|node| !cluster.owns(*node, key)))?;
        let changer = cluster.cache(*near.first()?)?.with(Consistency::Quorum);
        let reader = cluster.cache(*far.first()?)?.with(Consistency::Quorum);
        let all = reader.with(Consistency::All);
        all.set(parent.clone(), issue(cluster, &parent, "parent")).await.ok()?;
        all.set(derived.clone(), issue(cluster, &derived, "derived"))
            .made_from([parent.clone()])
            .await
            .ok()?;
        let slow_down = |faults| {
            for from in &near {
                far.iter().for_each(|to| cluster.slow_down(*from, *to, faults));
            }
        };
        slow_down(Some(LinkFaults::latency(200)));
        let (deleted, shown) = (changer.delete(parent.clone()).await, reader.get(derived.clone()).await);
        slow_down(None);
        require(cluster, deleted == Ok(true) && shown == Ok(None), INVALIDATES, || {
            format!("{derived} is {shown:?} after a delete that returned {deleted:?}")
        });
        Some(())
    }

    /// Waits until every visible value is derived from the current values of its parents.
    async fn check_all(&self) {
        let rule = "no value derived from an outdated parent remains";
        eventually(&self.cluster, rule, CONVERGENCE_BOUND, || self.outdated()).await;
    }

    async fn outdated(&self) -> Option<String> {
        for node in self.cluster.running() {
            let cache = self.cluster.cache(node)?;
            for which in 0..MADE {
                let Ok(Some(shown)) = cache.get(made(which)).await else { continue };
                let text = String::from_utf8_lossy(&shown);
                for (parent, then) in
                    [parent(which), parent(which + 1)].into_iter().zip(text.split_inclusive('>'))
                {
                    let Ok(now) = cache.get(parent.clone()).await else { continue };
                    if then != quoted(now.as_ref()) {
                        let (key, place) = (made(which), node_name(node));
                        return Some(format!("{key} at {place}: {shown:?}, but {parent} is {now:?}"));
                    }
                }
            }
        }
        None
    }
}
