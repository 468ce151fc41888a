//! Clients that use a key as one type, end it, and use it again while the nodes remove its record.

use crate::harness::prelude::*;

/// The expiry of a key that is left to expire.
const TTL: Duration = Duration::from_millis(300);
/// The time in which every clock passes an expiry that one has reached.
const SKEW: Duration = Duration::from_secs(1);
/// The interval at which a waiting client looks for the records of its key.
const POLL: Duration = Duration::from_millis(100);
/// Maximum time for which a client of a storm waits for the removal of a record.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The number of keys that routed clients use in a storm.
const ROUTED_KEYS: usize = 4;

/// The commands of one type. `K` stands for the key, `E` for a new element and `N` for the number of writes so far.
struct Type {
    write: &'static str,
    /// The reply to a write.
    written: Answer,
    read: &'static str,
    shown: Answer,
    /// Removes the oldest element `E`, if the key disappears with its last one.
    remove: Option<&'static str>,
}

/// The reply of a single server.
#[derive(Clone, Copy)]
enum Answer {
    Status,
    One,
    /// The number of writes.
    Count,
    Elements,
    LastElement,
}

const TYPES: [Type; 9] = {
    use Answer::{Count, Elements, LastElement, One, Status};
    const fn of(write: &'static str, written: Answer, read: &'static str, shown: Answer) -> Type {
        Type { write, written, read, shown, remove: None }
    }
    [
        of("SET K E", Status, "GET K", LastElement),
        of("INCR K", Count, "GET K", Count),
        of("HINCRBY K field 1", Count, "HGET K field", Count),
        of("XADD K 0-N field E", Count, "XLEN K", Count),
        of("PFADD K N", One, "PFCOUNT K", Count),
        Type { remove: Some("SREM K E"), ..of("SADD K E", One, "SMEMBERS K", Elements) },
        Type { remove: Some("HDEL K E"), ..of("HSET K E value", One, "HKEYS K", Elements) },
        Type { remove: Some("ZREM K E"), ..of("ZADD K N E", One, "ZRANGE K 0 -1", Elements) },
        Type { remove: Some("LREM K 1 E"), ..of("RPUSH K E", Count, "LRANGE K 0 -1", Elements) },
    ]
};

/// How a client's commands are ordered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    Quorum,
    Routed,
    /// By the primary of each side of a partition. The replies are ignored, and only the ledger judges the key.
    RoutedOnEachSide,
    /// Not at all. The replies are ignored, and only the ledger judges the key.
    Concurrent,
}

/// A client that sends each command for its key to a random node.
pub(crate) struct Reuser {
    cluster: Cluster,
    rng: SmallRng,
    key: String,
    order: Order,
    /// Whether the cluster is healthy, so that no command may fail.
    is_healthy: bool,
    /// The type that the key had last.
    kind: &'static Type,
    /// The elements that were written since the key was last dead.
    elements: Vec<String>,
}

/// Why a client cannot go on with its key.
enum Stop {
    /// A failure or an eviction has left the key in an unknown state.
    Unknown,
    Broken(Broken),
}

/// Starts clients on `keys` keys, which run until their tasks are aborted. If `compares`, every second key has one
/// client whose replies must be those of a single server. The others have two concurrent clients.
pub(crate) fn start_reusers(cluster: &Cluster, keys: usize, compares: bool) -> JoinSet<()> {
    let client = |number: usize| {
        let (key, is_second) = (number / 2, number % 2 == 1);
        let order = if compares && key % 2 == 0 { Order::Quorum } else { Order::Concurrent };
        let rng = cluster.world().rng(&format!("reuser {number}"));
        let reuser =
            Reuser { is_healthy: false, ..Reuser::new(cluster, format!("+reused-{key}"), order, rng) };
        (order == Order::Concurrent || !is_second).then(|| reuser.work())
    };
    (0..2 * keys).filter_map(client).collect()
}

/// Starts clients that route all their commands. If `compares`, their replies must be those of a single server.
pub(crate) fn start_routed_reusers(cluster: &Cluster, compares: bool) -> JoinSet<()> {
    let order = if compares { Order::Routed } else { Order::RoutedOnEachSide };
    let client = |key: usize| {
        let rng = cluster.world().rng(&format!("routed reuser {key}"));
        Reuser { is_healthy: false, ..Reuser::new(cluster, format!("+routed-{key}"), order, rng) }.work()
    };
    (0..ROUTED_KEYS).map(client).collect()
}

impl Reuser {
    /// Creates a client of a healthy cluster.
    pub(crate) fn new(cluster: &Cluster, key: String, order: Order, mut rng: SmallRng) -> Self {
        let kind = TYPES.choose(&mut rng).unwrap_or(&TYPES[0]);
        Self { cluster: cluster.clone(), rng, key, order, is_healthy: true, kind, elements: Vec::new() }
    }

    /// Uses the key `lives` times, and waits up to `pause_max` in between for the removal of its record.
    pub(crate) async fn run(mut self, lives: usize, pause_max: Duration) -> Checked {
        for life in 0..lives {
            if life > 0 {
                self.await_removal(pause_max).await;
            }
            match self.live().await {
                Ok(()) => {}
                Err(Stop::Unknown) => break,
                Err(Stop::Broken(broken)) => return Err(broken),
            }
        }
        Ok(())
    }

    async fn work(mut self) {
        loop {
            match self.live().await {
                Ok(()) => {
                    // Concurrent clients may leave the key alive, and then there is nothing to wait for.
                    let is_brief = self.order == Order::Concurrent && self.rng.random();
                    self.await_removal(if is_brief { SKEW } else { PAUSE_MAX }).await;
                }
                Err(Stop::Unknown) => self.key.push('+'),
                Err(Stop::Broken(Broken { rule, detail })) => {
                    return self.cluster.violation(rule, detail);
                }
            }
        }
    }

    /// Writes the key a few times, and then deletes it, lets it expire or empties it.
    async fn live(&mut self) -> Result<(), Stop> {
        self.elements.clear();
        if self.rng.random_ratio(1, 3) {
            self.kind = TYPES.choose(&mut self.rng).unwrap_or(self.kind);
        }
        let kind = self.kind;
        for _ in 0..self.rng.random_range(1..=4) {
            let element = format!("{:08x}", self.rng.random::<u32>());
            self.elements.push(element.clone());
            self.expect(kind.write, &element, &self.answer(kind.written)).await?;
        }
        // A write that lost to the old record disappears when the owners next exchange their states.
        sleep(self.rng.millis(0..1_500)).await;
        self.expect(kind.read, "", &self.answer(kind.shown)).await?;
        self.expect("PTTL K", "", "-1").await?;
        match (self.rng.random_range(0..4), kind.remove) {
            (ending @ (0 | 1), Some(remove)) => {
                if ending == 0 {
                    self.expect("EXPIRE K 3600", "", "1").await?;
                }
                for element in self.elements.clone() {
                    self.expect(remove, &element, "1").await?;
                }
            }
            (0 | 2, _) => self.expect("DEL K", "", "1").await?,
            _ => {
                self.expect(&format!("PEXPIRE K {}", TTL.as_millis()), "", "1").await?;
                sleep(TTL + SKEW).await;
            }
        }
        self.expect("EXISTS K", "", "0").await
    }

    /// Waits until a random number of nodes has removed the key's record.
    async fn await_removal(&mut self, bound: Duration) {
        let (cluster, key) = (&self.cluster, self.key.as_bytes());
        let holders = || {
            let watches = cluster.running().into_iter().filter_map(|node| cluster.watch(node));
            watches.filter(|watch| watch.replica(|replica| replica.entries().contains_key(key))).count()
        };
        sleep(POLL).await;
        let (began, left) = (Instant::now(), self.rng.random_range(0..holders().max(1)));
        while holders() > left && began.elapsed() < bound {
            sleep(POLL).await;
        }
    }

    fn answer(&self, answer: Answer) -> String {
        match answer {
            Answer::Status => String::new(),
            Answer::One => "1".to_owned(),
            Answer::Count => self.elements.len().to_string(),
            Answer::Elements => Vec::from_iter(BTreeSet::from_iter(self.elements.iter().cloned())).join(" "),
            Answer::LastElement => self.elements.last().cloned().unwrap_or_default(),
        }
    }

    /// Sends a command until a node executes it, and compares the reply.
    async fn expect(&mut self, template: &str, element: &str, expected: &str) -> Result<(), Stop> {
        let count = self.elements.len();
        let word = |word: &str| match word {
            "K" => self.key.clone(),
            "E" => element.to_owned(),
            "N" | "0-N" => word.replace('N', &count.to_string()),
            _ => word.to_owned(),
        };
        let command = Vec::from_iter(template.split(' ').map(word));
        let (node, outcome) = loop {
            if !self.is_healthy {
                sleep(self.rng.millis(1..200)).await;
            }
            let node = self.cluster.all_running().choose(&mut self.rng).copied();
            let Some(node) = node.filter(|_| !self.cluster.clients_rest()) else { continue };
            match self.call(node, &command).await {
                Err(Failed::Unavailable(_)) if !self.is_healthy => {}
                outcome => break (node, outcome.map(|reply| text_of(&reply))),
            }
        };
        let (key, ledger) = (self.key.as_bytes(), self.cluster.ledger().lock());
        let is_refused = |error: &Failed| error.to_string().starts_with("WRONGTYPE");
        let reply = match outcome {
            _ if matches!(self.order, Order::Concurrent | Order::RoutedOnEachSide) => return Ok(()),
            Ok(reply) if reply == expected => return Ok(()),
            _ if ledger.was_evicted(key) || ledger.slot_lost(key).is_some() => return Err(Stop::Unknown),
            Err(error) if !self.is_healthy && !is_refused(&error) => return Err(Stop::Unknown),
            reply => reply.unwrap_or_else(|error| error.to_string()),
        };
        let (command, node, order) = (command.join(" "), node_name(node), self.order);
        let detail = format!(
            "{}: {command} at {node} ({order:?}) returned {reply:?}, expected {expected:?}",
            self.key
        );
        Err(Stop::Broken(Broken { rule: "a reused key answers like a single server", detail }))
    }

    async fn call(&self, node: usize, command: &[String]) -> Result<Reply, Failed> {
        let (route, level) = match self.order {
            Order::Quorum => ("LOCAL", Consistency::Quorum),
            Order::Routed | Order::RoutedOnEachSide => ("ALL", Consistency::One),
            Order::Concurrent => ("LOCAL", Consistency::One),
        };
        let mut client = Client::connect_at(&self.cluster, node, route, level).await?;
        client.call(&Vec::from_iter(command.iter().map(String::as_str))).await
    }
}

/// Returns a reply as text, with the items of an array sorted, and only the sequence number of a stream's ID.
fn text_of(reply: &Reply) -> String {
    match reply {
        Reply::Status => String::new(),
        Reply::Integer(number) => number.to_string(),
        Reply::Bulk(None) => "nil".to_owned(),
        Reply::Bulk(Some(text)) => String::from_utf8_lossy(text).trim_start_matches("0-").to_owned(),
        Reply::Array(items) => {
            let mut items = Vec::from_iter(items.iter().map(text_of));
            items.sort();
            items.join(" ")
        }
    }
}
