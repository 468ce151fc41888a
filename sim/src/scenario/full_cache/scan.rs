//! Scans of a cluster whose nodes hold different keys: their completeness, their cost, and their progress while
//! a node is slow or silent.

use super::*;

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "scan",
    summary: "SCAN lists the keys that any connected node holds in memory or on disk, and no faulty node stalls it",
    evidence: &[EVICTION],
    ..Scenario::on(NODES, |world, _| script(world))
};

const NODES: usize = 4;
const SCANNER: usize = 0;
const WRITER: usize = 1;
const FAULTY: usize = 3;
const KEYS: usize = 300;
const VALUE_BYTES: usize = 2_000;
const DISK_LATENCY_MS: u64 = 5;
const LIST_REQUESTS: Count = Count::Requests(135);
/// A scan waits for a faulty node or disk once, and not for each of its pages.
const SCAN_BOUND: Duration = Duration::from_secs(6);

fn script(mut world: World) -> Script {
    let mut rng = world.rng("layout");
    let has_disks: bool = rng.random();
    world.parameter("disks", has_disks);
    if let Some(replicas) = NonZeroU16::new(rng.random_range(2..=NODES as u16)) {
        world.parameter("owners", replicas.get());
        world = world.with_replicas(replicas);
    }
    let cluster = cluster_of(&world, &[SMALL, Some(400_000), Some(250_000), SMALL], Tuning::default());
    let disks = Vec::from_iter(
        (0..NODES).map(|node| SimDisk::new(world.rng(&format!("disk {node}")), DISK_LATENCY_MS)),
    );
    let faulty_disk = has_disks.then(|| disks[FAULTY].clone());
    if has_disks {
        cluster.add_stores(move |node, builder| {
            builder.disk(DiskSettings::in_storage(Arc::new(disks[node].clone())))
        });
    }

    play(cluster, async move |cluster| {
        found(cluster, NODES).await;
        let keys = write_keys(&cluster.try_cache(WRITER)?, "page", KEYS, VALUE_BYTES).await?;
        sleep(SPREAD).await;
        let trial = Trial { cluster, keys, faulty_disk };
        trial.check_cost().await?;
        trial.check_writes_in_flight().await?;
        trial.check_faulty_node().await?;
        trial.check_stalled_disk().await?;
        trial.check_deletion().await
    })
}

struct Trial<'a> {
    cluster: &'a Cluster,
    keys: Vec<String>,
    /// `None` if the nodes have no disks.
    faulty_disk: Option<SimDisk>,
}

impl Trial<'_> {
    async fn scan(&self, node: usize, pattern: &str) -> Result<BTreeSet<Bytes>, Setback> {
        let mut client = Client::connect(self.cluster, node, "local").await?;
        let began = Instant::now();
        let mut listed = BTreeSet::new();
        let mut cursor = "0".to_owned();
        loop {
            let page = client.call(&["SCAN", &cursor, "MATCH", pattern]).await?.items()?;
            let [next, keys] =
                <[Reply; 2]>::try_from(page).map_err(|page| format!("SCAN returned {page:?}"))?;
            for key in keys.items()? {
                let key = key.value()?.unwrap_or_default();
                ensure!(self.cluster, listed.insert(key.clone()), "a scan lists a key once", "{key:?}");
            }
            cursor = next.text()?;
            if cursor == "0" {
                break;
            }
        }
        let took = began.elapsed();
        ensure!(self.cluster, took <= SCAN_BOUND, "no node stalls a scan", "it took {took:?}");
        Ok(listed)
    }

    /// Scans at `node`, and checks that the keys of the first `holders` nodes are listed. Disks hold every key.
    async fn check_complete(&self, node: usize, holders: usize) -> Result<BTreeSet<Bytes>, Setback> {
        let is_held = |key: &String| {
            self.faulty_disk.is_some()
                || (0..holders).any(|holder| self.cluster.stores(holder, key.as_bytes()))
        };
        let mut missing = Vec::from_iter(self.keys.iter().filter(|key| is_held(key)));
        let listed = self.scan(node, "page-*").await?;
        missing.retain(|key| is_held(key) && !listed.contains(key.as_bytes()));
        require(self.cluster, missing.is_empty(), "a scan lists every readable key", || {
            format!("{} omitted {} keys, such as {:?}", node_name(node), missing.len(), missing.first())
        });
        Ok(listed)
    }

    async fn check_cost(&self) -> Result<(), Setback> {
        for node in 0..NODES {
            let meter = self.cluster.meter();
            self.check_complete(node, NODES).await?;
            let [requests, bytes, evicted] =
                [LIST_REQUESTS, Count::Bytes, Count::Evicted].map(|count| meter.read().get(count) as usize);
            let is_cheap = requests <= NODES * KEYS / 10 && bytes <= NODES * KEYS * 150 && evicted == 0;
            require(self.cluster, is_cheap, "a scan transfers only names, and evicts nothing", || {
                format!("{requests} requests, {bytes} bytes and {evicted} evictions")
            });
        }
        Ok(())
    }

    /// A write that has not reached the scanner is listed, and a delete that has not left it is respected.
    async fn check_writes_in_flight(&self) -> Result<(), Setback> {
        let cluster = self.cluster;
        for number in 0..10 {
            let key = format!("fresh-{number}");
            cluster.try_cache(WRITER)?.set(key.clone(), "value").await?;
            let before = self.keys_matching(&key).await?;
            sleep(Duration::from_millis(100)).await;
            cluster.try_cache(SCANNER)?.delete(key.clone()).await?;
            let after = self.keys_matching(&key).await?;
            require(cluster, before == 1 && after == 0, "a scan follows the writes before it", || {
                format!("{key} was listed {before} times after its write, and {after} times after its delete")
            });
        }
        Ok(())
    }

    async fn keys_matching(&self, pattern: &str) -> Result<usize, Setback> {
        Ok(call_once(self.cluster, SCANNER, "local", &["KEYS", pattern]).await?.items()?.len())
    }

    async fn check_faulty_node(&self) -> Result<(), Setback> {
        let cluster = self.cluster;
        let fault = ["pause", "partition", "link"][cluster.world().rng("fault").random_range(0..3)];
        cluster.world().parameter("fault", fault);
        match fault {
            "pause" => cluster.pause(FAULTY),
            "partition" => cluster.isolate(FAULTY),
            _ => cluster.slow_down(FAULTY, SCANNER, Some(LinkFaults::latency(700))),
        }
        let mut client = Client::connect(cluster, SCANNER, "local").await?;
        if fault == "pause" || fault == "partition" {
            let listed = client.run("KEYS page-*").await;
            ensure!(
                cluster,
                listed.is_err(),
                "a scan fails rather than omit a silent node's keys",
                "{fault}"
            );
            // The connection times out, and the node's keys then count as evicted.
            sleep(12 * SECOND).await;
            self.check_complete(SCANNER, FAULTY).await?;
        } else {
            let is_held = |key: &&String| (0..NODES).any(|holder| cluster.stores(holder, key.as_bytes()));
            let held = self.keys.iter().filter(is_held).count();
            let listed = client.run("KEYS page-*").await.and_then(Reply::items).map(|keys| keys.len());
            let is_honest = !listed.as_ref().is_ok_and(|listed| *listed < held);
            ensure!(
                cluster,
                is_honest,
                "a scan fails rather than omit a slow node's keys",
                "{listed:?} of {held}"
            );
        }

        reconnect(cluster, FAULTY);
        cluster.slow_down(FAULTY, SCANNER, None);
        sleep(2 * SPREAD).await;
        Ok(())
    }

    async fn check_stalled_disk(&self) -> Result<(), Setback> {
        let Some(disk) = &self.faulty_disk else { return Ok(()) };
        disk.set_latency(10_000_000);
        self.check_complete(SCANNER, FAULTY).await?;
        disk.set_latency(DISK_LATENCY_MS);
        sleep(2 * SPREAD).await;
        Ok(())
    }

    async fn check_deletion(&self) -> Result<(), Setback> {
        let cluster = self.cluster;
        let listed = self.check_complete(SCANNER, NODES).await?;
        cluster.try_cache(SCANNER)?.delete_many(&listed).await?;
        sleep(SPREAD).await;
        for node in 0..NODES {
            let readable = cluster.try_cache(node)?.get_many(&self.keys).await?.iter().flatten().count();
            let rule = "deleting the listed keys leaves none";
            ensure!(cluster, readable == 0, rule, "{} still returns {readable} keys", node_name(node));
        }
        Ok(())
    }
}
