//! Deletes, changes of expiry and flushes race with writes that their node has not received. Whatever the commands
//! reply, the cluster must end as one server would, which executes them in the order of their times.

use super::*;

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "unseen-writes",
    summary: "deletes, expiries and flushes race with writes in flight: the later command wins",
    ..Scenario::on(5, |world, nodes| Box::pin(script(world, nodes))).down_to(3)
};

/// The time between two commands that race. Every link takes longer.
const GAP: Duration = Duration::from_millis(10);
/// Long enough for replication, also after a short cut.
const PAUSE: Duration = Duration::from_secs(4);
/// The longest that a command may wait for a silent owner.
const WAIT_BOUND: Duration = Duration::from_millis(600);
const TTL: Duration = Duration::from_secs(2);

// In commands, `K` stands for the key and `;` separates the commands of a pipeline. `rust` starts a call of the Rust API.

/// A write, and a command that must delete its key even if the writer cannot be reached.
const DELETES: [[&str; 2]; 16] = [
    ["SET K v", "DEL K"],
    ["INCR K", "UNLINK K K-other"],
    ["HSET K f v", "MULTI;DEL K;EXEC"],
    ["SADD K m", "DELEX K"],
    ["SET K v", "GETDEL K"],
    ["ZADD K 1 m", "EXPIRE K 0"],
    ["PFADD K m", "PEXPIREAT K 1"],
    ["SET K v", "GETEX K PXAT 1"],
    ["SET K v", "SINTERSTORE K K-other"],
    ["SET K v", "ZUNIONSTORE K 1 K-other"],
    ["SET K v", "BITOP OR K K-other"],
    ["DEL K;SET K v", "DEL K"],
    ["SET K v", "rust delete"],
    ["SET K v", "rust delete_many"],
    ["INCR K", "rust reset"],
    ["SET K v", "rust expire_now"],
];

/// A write, and a command that must find it at an owner, and end its key within [`TTL`].
const EXPIRIES: [[&str; 2]; 12] = [
    ["HSET K f v", "EXPIRE K 2"],
    ["SET K v", "PEXPIRE K 2000 NX"],
    ["INCR K", "EXPIRE K-other 2;EXPIRE K 2"],
    ["SADD K m", "MULTI;EXPIRE K 2;EXEC"],
    ["SET K v", "GETEX K EX 2"],
    ["HSET K f v", "HEXPIRE K 0 FIELDS 1 f"],
    ["HSET K f v", "HGETEX K PXAT 1 FIELDS 1 f"],
    ["HSET K f v", "HGETDEL K FIELDS 1 f"],
    ["HSET K f v", "MULTI;HSET K g v;HEXPIRE K 0 FIELDS 2 g f;EXEC"],
    ["SET K v", "MULTI;SET K w XX;EXPIRE K 2;EXEC"],
    ["SET K v", "DELIFEQ K v"],
    ["HSET K f v", "rust expire"],
];

/// A write that expires within [`TTL`], and a command that must keep its key.
const RENEWALS: [[&str; 2]; 4] = [
    ["SET K v EX 2", "PERSIST K"],
    ["SET K v EX 2", "rust persist"],
    ["HSETEX K EX 2 FIELDS 1 f v", "HPERSIST K FIELDS 1 f"],
    ["HSETEX K EX 2 FIELDS 1 f v", "rust persist_field"],
];

/// A write before a flush, writes after it, and a read that must then return 2.
const AFTER_FLUSH: [[&str; 3]; 9] = [
    ["SET K 1", "SET K 2", "GET K"],
    ["PING", "INCR K;INCR K;EXPIRE K 600", "GET K"],
    ["SET K 40", "INCRBY K 2", "GET K"],
    ["PING", "HSET K a 1;HINCRBY K b 1", "HLEN K"],
    ["SADD K old", "SADD K a b c;SREM K c", "SCARD K"],
    ["ZADD K 1 old", "ZADD K 1 a;ZINCRBY K 1 b", "ZCARD K"],
    ["PING", "PFADD K a b", "PFCOUNT K"],
    ["RPUSH K old", "RPUSH K a b", "LLEN K"],
    ["PING", "XADD K * f a;XADD K * f b", "XLEN K"],
];

async fn script(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("events");
    let links = LinkFaults::latency(rng.random_range(20..=40));
    set_links(&world, links);
    let world = world.with_replicas(THREE_OWNERS);
    let cluster = Cluster::new(world, nodes, Tuning::default(), Writers::Workload);
    start_settled(&cluster).await;
    let mut all = cluster.running();
    pass(&cluster, PAUSE).await;
    all.shuffle(&mut rng);
    let race = Race { cluster: &cluster, writer: all[0], other: all[1] };

    let deleted = race.run("deleted", &DELETES, false).await;
    let expiring = race.run("expiring", &EXPIRIES, false).await;
    let renewed = race.run("renewed", &RENEWALS, false).await;
    pass(&cluster, PAUSE).await;
    race.expect(&deleted, "EXISTS K", 0, "the later delete wins").await;
    race.expect(&expiring, "EXISTS K", 0, "a change of expiry finds an earlier write").await;
    race.expect(&renewed, "EXISTS K", 1, "a change of expiry finds an earlier write").await;

    race.check_costs().await;
    race.with_silent_writer().await;
    race.with_late_flush(Consistency::One).await;
    race.with_late_flush(Consistency::Quorum).await;
    check_removal(&cluster, &all, PAUSE).await;
    end(&cluster).await
}

/// A node that writes keys, and another that removes them.
struct Race<'a> {
    cluster: &'a Cluster,
    writer: usize,
    other: usize,
}

impl Race<'_> {
    /// Runs each case on a key that both nodes own, and on one with any owners unless `is_shared`. Returns the keys.
    async fn run(&self, group: &str, cases: &[[&str; 2]], is_shared: bool) -> Vec<String> {
        let mut keys = Vec::new();
        for (number, case) in cases.iter().enumerate() {
            keys.push((self.shared_key(&format!("{group}-{number}")), case));
            if !is_shared {
                keys.push((format!("{SEQUENTIAL_MARK}{group}-{number}"), case));
            }
        }
        let races = keys.into_iter().map(async |(key, [write, later])| {
            self.send(self.writer, Consistency::One, write, &key).await;
            sleep(GAP).await;
            self.send(self.other, Consistency::One, later, &key).await;
            key
        });
        join_all(races).await
    }

    /// Checks that only an absent key costs a round trip, which a pipeline shares.
    async fn check_costs(&self) {
        let key = self.shared_key("cost");
        let rule = "a change of expiry asks the owners only about absent keys, and only once";
        for commands in ["DEL K;INCR K;EXPIRE K 9", "DEL K;MULTI;INCR K;EXPIRE K 9;EXEC", "DEL K;GETEX K"] {
            self.send_within(GAP, commands, &key, rule).await;
        }
        let absent = Vec::from_iter((0..16).map(|number| format!("EXPIRE K-{number} 9")));
        self.send_within(Duration::from_millis(100), &absent.join(";"), &key, rule).await;
    }

    async fn with_silent_writer(&self) {
        self.silence(self.writer);
        let key = self.shared_key("absent");
        let rule = "a silent owner delays changes of expiry briefly, and only once";
        self.send_within(WAIT_BOUND, "EXPIRE K 9", &key, rule).await;
        self.send_within(Duration::from_millis(100), "EXPIRE K 9", &key, rule).await;
        let deleted = self.run("unreachable", &DELETES, true).await;
        self.cluster.join_sides();
        pass(self.cluster, PAUSE).await;
        self.expect(&deleted, "EXISTS K", 0, "the later delete wins").await;
    }

    async fn with_late_flush(&self, level: Consistency) {
        let key = |number: usize| self.shared_key(&format!("flushed-{level:?}-{number}"));
        let cases = || AFTER_FLUSH.iter().enumerate().map(|(number, case)| (key(number), case));
        join_all(cases().map(async |(key, [old, ..])| self.send(self.writer, level, old, &key).await)).await;
        pass(self.cluster, PAUSE).await;

        self.silence(self.other);
        self.send(self.other, level, "FLUSHALL", "").await;
        sleep(GAP).await;
        let writes = cases().map(async |(key, [_, new, _])| self.send(self.writer, level, new, &key).await);
        let heal = async {
            sleep(Duration::from_millis(800)).await;
            self.cluster.join_sides();
        };
        tokio::join!(join_all(writes), heal);
        pass(self.cluster, PAUSE).await;
        for (key, [.., read]) in cases() {
            self.expect(&[key], read, 2, "a flush removes the earlier writes, and no others").await;
        }
    }

    /// Drops everything that a node sends.
    fn silence(&self, node: usize) {
        self.cluster.cut(Cut::OneWay, &[node], &self.cluster.running_but(&[node]));
    }

    /// Returns a key that both nodes own, also if text is appended.
    fn shared_key(&self, name: &str) -> String {
        let is_shared =
            |key: &String| self.cluster.owns(self.writer, key) && self.cluster.owns(self.other, key);
        (0..10_000).map(|tag| format!("{SEQUENTIAL_MARK}{{{tag}}}{name}")).find(is_shared).unwrap_or_default()
    }

    async fn send_within(&self, bound: Duration, commands: &str, key: &str, rule: &str) {
        let began = Instant::now();
        self.send(self.other, Consistency::One, commands, key).await;
        let took = began.elapsed();
        ensure!(self.cluster, took <= bound, rule, "{commands} took {took:?}");
    }

    async fn send(&self, node: usize, level: Consistency, commands: &str, key: &str) {
        let sent = async {
            if let Some((method, cache)) = commands.strip_prefix("rust ").zip(self.cluster.cache(node)) {
                return call_method(&cache, method, key).await;
            }
            let commands = commands.replace(" K", &format!(" {key}"));
            let pipeline = Vec::from_iter(commands.split(';').map(words));
            let mut client = Client::connect_at(self.cluster, node, "LOCAL", level).await?;
            client.pipeline(&pipeline).await.map(drop)
        };
        let outcome = sent.await;
        ensure!(self.cluster, outcome.is_ok(), "commands succeed", "{commands}: {outcome:?}");
    }

    /// Checks the reply to `read` for each key at every node.
    async fn expect(&self, keys: &[String], read: &str, expected: i64, rule: &str) {
        let nodes = self.cluster.running();
        let reads = keys.iter().flat_map(|key| nodes.iter().map(move |node| (key.clone(), *node)));
        let checks = Vec::from_iter(reads).into_iter().map(async |(key, node)| {
            let command = read.replace(" K", &format!(" {key}"));
            let reply = call(self.cluster, node, Consistency::One, &command).await.and_then(Reply::number);
            ensure!(self.cluster, reply == Ok(expected), rule, "{command} at {}: {reply:?}", node_name(node));
        });
        join_all(checks).await;
    }
}

async fn call_method(cache: &Cache, method: &str, key: &str) -> Result<(), Failed> {
    match method {
        "delete" => _ = cache.delete(key).await?,
        "delete_many" => _ = cache.delete_many([key]).await?,
        "reset" => cache.counter(key.to_owned()).reset().await?,
        "expire_now" => _ = cache.expire(key, Duration::ZERO).await?,
        "expire" => _ = cache.expire(key, TTL).await?,
        "persist_field" => _ = cache.map(key.to_owned()).expire("f", None).await?,
        "persist" => _ = cache.persist(key).await?,
        _ => return Err(Failed::Other(format!("there is no method {method}"))),
    }
    Ok(())
}
