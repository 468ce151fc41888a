//! A transaction, a script or a command with several keys changes them as one unit. The other owners must show all
//! of its changes or none, at every moment and also after the writer has crashed, while sync copies single keys.

use crate::check::require;
use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "units",
    summary: "owners show all changes of a transaction, script or command or none, also if its node crashes",
    evidence: &[WRITE, RECEIVED_PART],
    ..Scenario::on(4, |world, nodes| Box::pin(script(world, nodes))).down_to(3)
};

/// If it owns every key, this node is also the primary that runs the scripts.
const WRITER: usize = 0;
const VALUE_BYTES: [usize; 6] = [10, 10, 10, 2_000, 20_000, 150_000];
const SYNC_INTERVAL: Duration = Duration::from_millis(250);
/// The time in which everything that the writer sent before its crash arrives.
const AFTERMATH: Duration = Duration::from_millis(100);
/// The time in which sync passes the units that only some survivors have to the others, one key at a time.
const REPAIR_BOUND: Duration = Duration::from_secs(20);
const SCRIPT: &str = "redis.call('SET', KEYS[1], ARGV[1]) redis.call('INCR', KEYS[2]) \
    redis.call('HSET', KEYS[3], ARGV[2], ARGV[3])";

/// How a client changes its three keys together.
#[derive(Debug, Clone, Copy)]
enum Via {
    Mset,
    Transaction,
    Script,
    Rename,
}

/// A client at the writer. Its units are numbered, and every value starts with the number of its unit.
struct UnitWriter {
    via: Via,
    keys: [String; 3],
    units: Cell<u64>,
}

async fn script(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("units");
    let mut tuning = Tuning { sync_interval: SYNC_INTERVAL, ..Tuning::default() };
    if rng.random() {
        tuning.whole_entry_bytes = rng.random_range(2_000..=50_000);
    }
    let nodes = rng.random_range(3..=nodes);
    world.parameter("cluster_nodes", nodes);
    let cluster = settled_cluster(world.clone().with_replicas(THREE_OWNERS), nodes, tuning).await;
    // The tag decides whether the writer is an owner.
    let tag: u16 = rng.random();
    let clients = [Via::Mset, Via::Transaction, Via::Script, Via::Rename].map(|via| UnitWriter {
        via,
        keys: [0, 1, 2].map(|key| format!("{SEQUENTIAL_MARK}{{{tag}}}{via:?}-{key}")),
        units: Cell::new(0),
    });
    if let Err(Broken { rule, detail }) = check(&cluster, &clients, &mut rng).await {
        cluster.violation(rule, detail);
    }
    let acked_writes = clients.iter().map(|client| client.units.get()).sum();
    Figures { acked_writes, ..end(&cluster).await }
}

/// Creates the keys, and waits until the first routed command has chosen a primary.
async fn warm_up(cluster: &Cluster, clients: &[UnitWriter], rng: &mut SmallRng) -> Result<(), Failed> {
    let mut connection = Client::connect(cluster, WRITER, "local").await?;
    for client in clients.iter().chain(clients) {
        client.write_unit(&mut connection, rng).await?;
    }
    pass(cluster, Duration::from_secs(3)).await;
    Ok(())
}

async fn check(cluster: &Cluster, clients: &[UnitWriter], rng: &mut SmallRng) -> Checked {
    warm_up(cluster, clients, rng).await?;
    cluster.lower_limits();
    let links = LinkFaults {
        latency_ms: rng.random_range(1..=10),
        loss_share: if rng.random() { 0.005 } else { 0.0 },
        ..LinkFaults::NONE
    };
    set_links(cluster.world(), links);
    let mut owners = cluster.owners_of(&clients[0].keys[0]);
    owners.retain(|node| *node != WRITER);
    // A slow link lets the other owners get a unit long before this one.
    let slow = LinkFaults { latency_ms: rng.random_range(20..=60), ..links };
    cluster.slow_down(WRITER, owners[0], rng.random::<bool>().then_some(slow));
    // An owner waits only a second for the writer's log before it takes a key from another.
    let lasting = rng.millis(100..900);
    let write_and_crash = async {
        tokio::select! {
            biased;
            failed = try_join_all(clients.iter().map(|client| client.write(cluster))) => drop(failed?),
            () = sleep(lasting) => {}
        }
        cluster.crash(WRITER);
        sleep(AFTERMATH).await;
        Ok::<(), Broken>(())
    };
    tokio::select! {
        biased;
        broken = try_join_all(owners.iter().map(|node| observe(cluster, *node, clients))) => drop(broken?),
        written = write_and_crash => written?,
    }
    sleep(REPAIR_BOUND).await;
    let mut shown = Vec::new();
    for node in owners {
        let mut connection = Client::connect(cluster, node, "local").await?;
        shown.push(check_whole(&mut connection, node, clients).await?);
    }
    require(shown.iter().all(|units| *units == shown[0]), "a unit that survives reaches all owners", || {
        format!("the owners show the units {shown:?}")
    })
}

/// Reads the keys of all clients at one owner every millisecond, until it finds a part of a unit.
async fn observe(cluster: &Cluster, node: usize, clients: &[UnitWriter]) -> Result<Infallible, Broken> {
    let mut connection = Client::connect(cluster, node, "local").await?;
    loop {
        check_whole(&mut connection, node, clients).await?;
        sleep(Duration::from_millis(1)).await;
    }
}

/// Returns the latest unit of each client at an owner.
async fn check_whole(
    connection: &mut Client,
    node: usize,
    clients: &[UnitWriter],
) -> Result<Vec<i64>, Broken> {
    let mut units = Vec::new();
    for client in clients {
        let shown = client.read(connection).await?;
        require(shown.iter().all(|unit| *unit == shown[0]), "a unit shows whole or not at all", || {
            format!("the keys of {:?} at {} show the units {shown:?}", client.via, node_name(node))
        })?;
        units.push(shown[0]);
    }
    Ok(units)
}

impl UnitWriter {
    async fn write(&self, cluster: &Cluster) -> Result<Infallible, Failed> {
        let mut rng = cluster.world().rng(&format!("{:?}", self.via));
        let mut connection = Client::connect(cluster, WRITER, "local").await?;
        loop {
            self.write_unit(&mut connection, &mut rng).await?;
            sleep(rng.millis(0..60)).await;
        }
    }

    async fn write_unit(&self, connection: &mut Client, rng: &mut SmallRng) -> Result<(), Failed> {
        let ([first, second, third], unit) = (self.keys.each_ref().map(String::as_str), self.units.get() + 1);
        let [one, other, last] = [(); 3].map(|()| value(unit, rng));
        let field = unit.to_string();
        let commands: &[&[&str]] = match self.via {
            // A large value that is read only when it is sent must not reveal the unit that follows it.
            Via::Mset => &[&["MSET", first, &one, second, &other, third, &field], &["SET", first, &last]],
            Via::Transaction => &[
                &["MULTI"],
                &["SET", first, &one],
                &["INCR", second],
                &["HSET", third, &field, &other],
                &["EXEC"],
            ],
            Via::Script => &[&["EVAL", SCRIPT, "3", first, second, third, &one, &field, &other]],
            Via::Rename if unit == 1 => &[&["MSET", first, &one, third, "1"]],
            Via::Rename if unit.is_multiple_of(2) => &[&["RENAME", first, second]],
            Via::Rename => &[&["RENAME", second, first]],
        };
        connection.pipeline(commands).await?;
        self.units.set(unit);
        Ok(())
    }

    /// Returns numbers that are equal unless the node shows a part of a unit. The pipeline runs without yielding.
    async fn read(&self, connection: &mut Client) -> Result<Vec<i64>, Failed> {
        let [first, second, third] = self.keys.each_ref().map(String::as_str);
        let start = |key| ["GETRANGE", key, "0", "7"];
        let commands: &[&[&str]] = match self.via {
            Via::Mset => &[&start(first), &start(second), &["GET", third]],
            Via::Transaction | Via::Script => &[&start(first), &["GET", second], &["HLEN", third]],
            Via::Rename => &[&["EXISTS", first, second], &["EXISTS", third]],
        };
        let number = |reply| match reply {
            Reply::Bulk(Some(start)) if start.is_empty() => Ok(0),
            reply => reply.number(),
        };
        connection.pipeline(commands).await?.into_iter().map(number).collect()
    }
}

/// Returns a value of a random size whose first eight bytes are the number of its unit.
fn value(unit: u64, rng: &mut SmallRng) -> String {
    format!("{unit:08}{}", ".".repeat(*VALUE_BYTES.choose(rng).unwrap_or(&0)))
}
