//! Keys that the two sides of a partition write and remove, and what their clients may expect of them.
//!
//! Every write adds an element with a new number: a member, a whole value, or a bit of a counter. A removal reads
//! the key first. What it has seen must stay removed, and what no removal followed must stay.

use super::*;

const KEYS: usize = 120;
/// The expiry of a key that is left to expire. It passes between two rounds.
const SHORT_TTL_MS: u64 = 300;
/// The expiry of a key that one side renews. It passes during the partition.
pub(super) const SESSION_TTL: Duration = Duration::from_secs(30);

/// The commands of one type. `K` stands for the key, and `E` for two to the power of an element's number.
#[derive(PartialEq)]
struct Type {
    add: &'static str,
    read: &'static str,
    /// Removes one element.
    remove: Option<&'static str>,
    /// Whether all of a node's additions form one share, which a concurrent removal may end as a whole.
    has_shares: bool,
}

const VALUE: Type = Type { add: "SET K E", read: "GET K", remove: None, has_shares: false };
const TYPES: [Type; 7] = [
    VALUE,
    Type { add: "INCRBY K E", read: "GET K", remove: None, has_shares: true },
    Type { add: "HINCRBY K field E", read: "HGET K field", remove: Some("HDEL K field"), has_shares: true },
    Type { add: "SADD K E", read: "SMEMBERS K", remove: Some("SREM K E"), has_shares: false },
    Type { add: "HSET K E value", read: "HKEYS K", remove: Some("HDEL K E"), has_shares: false },
    Type { add: "ZADD K 0 E", read: "ZRANGE K 0 -1", remove: Some("ZREM K E"), has_shares: false },
    Type { add: "RPUSH K E", read: "LRANGE K 0 -1", remove: Some("LREM K 1 E"), has_shares: false },
];

/// All keys of a run.
pub(super) struct Keys {
    cluster: Cluster,
    keys: Vec<Key>,
}

struct Key {
    cluster: Cluster,
    rng: SmallRng,
    name: String,
    kind: &'static Type,
    /// The level of the majority's commands. The minority can only use `One`.
    level: Consistency,
    /// Whether the key has [`SESSION_TTL`] until a side renews it. Nothing else is done to it.
    is_session: bool,
    /// The elements by their number.
    elements: Vec<Element>,
    /// The sides that have removed anything during the partition, each with whether it set an expiry.
    removers: BTreeSet<(usize, bool)>,
    /// Whether it was written during the partition.
    is_touched: bool,
    acked_writes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Element {
    /// `is_agreed` says that a quorum has acknowledged the write or the removal.
    Stays {
        is_agreed: bool,
    },
    Removed {
        is_agreed: bool,
    },
    /// A command failed, or a concurrent removal may have beaten it.
    Unknown,
}

/// The node that a command is sent to.
#[derive(Clone, Copy)]
struct Target {
    node: usize,
    /// 0 for the majority, and before the partition.
    side: usize,
    level: Consistency,
}

impl Keys {
    pub(super) fn draw(cluster: &Cluster) -> Self {
        let key = |number: usize| {
            let mut rng = cluster.world().rng(&format!("key {number}"));
            Key {
                cluster: cluster.clone(),
                name: format!("{SEQUENTIAL_MARK}{number}"),
                kind: &TYPES[number % TYPES.len()],
                level: if rng.random_ratio(2, 3) { Consistency::Quorum } else { Consistency::One },
                is_session: rng.random_ratio(1, 6),
                elements: Vec::new(),
                removers: BTreeSet::new(),
                is_touched: false,
                acked_writes: 0,
                rng,
            }
        };
        Self { cluster: cluster.clone(), keys: (0..KEYS).map(key).collect() }
    }

    pub(super) fn acked_writes(&self) -> u64 {
        self.keys.iter().map(|key| key.acked_writes).sum()
    }

    /// Adds an element to every session and to `share` of the other keys, and waits for all owners.
    pub(super) async fn fill(&mut self, nodes: &[usize], share: f64) {
        let fill = async |key: &mut Key| {
            let client = Target { level: Consistency::All, ..key.client(nodes, 0) };
            if key.is_session && key.elements.is_empty() {
                key.add(client).await;
                key.expect(client, &format!("PEXPIRE K {}", SESSION_TTL.as_millis())).await;
            } else if !key.is_session && key.rng.random_bool(share) {
                key.add(client).await;
            }
        };
        join_all(self.keys.iter_mut().map(fill)).await;
    }

    /// Renews each session on one of the sides. The other side lets it expire.
    pub(super) async fn renew(&mut self, sides: [&[usize]; 2]) {
        let renew = async |key: &mut Key| {
            let side = key.rng.random_range(0..2);
            let client = Target { level: Consistency::One, ..key.client(sides[side], side) };
            let command = if key.rng.random() { "PERSIST K" } else { "EXPIRE K 86400" };
            key.expect(client, command).await;
            key.is_touched = true;
            for element in &mut key.elements {
                if let Element::Stays { is_agreed } = element {
                    *is_agreed = false;
                }
            }
        };
        join_all(self.keys.iter_mut().filter(|key| key.is_session).map(renew)).await;
    }

    /// Lets one side write or remove `share` of the keys. Leave a second between two rounds, so that the later
    /// round is later by every clock.
    pub(super) async fn round(&mut self, nodes: &[usize], side: usize, share: f64) {
        let operate = async |key: &mut Key| {
            if key.is_session || !key.rng.random_bool(share) {
                return;
            }
            let client = key.client(nodes, side);
            key.is_touched = true;
            if key.rng.random_ratio(2, 5) {
                key.add(client).await;
            } else {
                key.remove(client).await;
            }
        };
        join_all(self.keys.iter_mut().map(operate)).await;
    }

    /// Reads each key with a quorum at one of `nodes`. A read may fail, but must not contradict a quorum.
    pub(super) async fn check_quorum_reads(&mut self, nodes: &[usize]) {
        let check = async |key: &mut Key| {
            let client = Target { level: Consistency::Quorum, ..key.client(nodes, 0) };
            let shown = key.read(client).await.ok()?;
            key.cluster.ledger().lock().slot_lost(key.name.as_bytes()).is_none().then_some(())?;
            key.contradiction(client.node, shown, true)
        };
        for detail in join_all(self.keys.iter_mut().map(check)).await.into_iter().flatten().take(1) {
            self.cluster.violation("quorum reads agree with quorum writes and removals", detail);
        }
    }

    /// Describes a key that one of `nodes` shows wrongly once the cluster has converged.
    pub(super) async fn wrong(&self, nodes: &[usize]) -> Option<String> {
        let check = async |key: &Key| {
            for node in nodes.iter().copied() {
                let wrong = match key.read(Target { node, side: 0, level: Consistency::One }).await {
                    Ok(shown) => key.contradiction(node, shown, false),
                    Err(error) => Some(format!("{} at {}: {error}", key.name, node_name(node))),
                };
                if wrong.is_some() {
                    return wrong;
                }
            }
            None
        };
        join_all(self.keys.iter().map(check)).await.into_iter().flatten().next()
    }

    /// Expects nothing more of the writes so far, because a node may have lost them.
    pub(super) fn doubt_all(&mut self) {
        self.keys.iter_mut().for_each(|key| key.doubt(u64::MAX));
    }
}

impl Key {
    fn client(&mut self, nodes: &[usize], side: usize) -> Target {
        let level = if side == 0 { self.level } else { Consistency::One };
        Target { node: nodes.choose(&mut self.rng).copied().unwrap_or(0), side, level }
    }

    async fn call(&self, client: Target, template: &str, element: usize) -> Result<Reply, Failed> {
        let word = |word: &str| match word {
            "K" => self.name.clone(),
            "E" => (1_u64 << element).to_string(),
            _ => word.to_owned(),
        };
        let command = Vec::from_iter(template.split(' ').map(word)).join(" ");
        let reply = call(&self.cluster, client.node, client.level, &command).await;
        if template != self.kind.read {
            let (node, level) = (node_name(client.node), client.level);
            self.cluster.world().trace().note(format_args!("{command} at {node} with {level:?}: {reply:?}"));
        }
        reply
    }

    /// Sends a command on which the key depends. Nothing is expected of the key unless it answers 1.
    async fn expect(&mut self, client: Target, command: &str) {
        if self.call(client, command, 0).await != Ok(Reply::Integer(1)) {
            self.doubt(u64::MAX);
        }
    }

    /// Returns the elements that the client sees, as a bit set.
    async fn read(&self, client: Target) -> Result<u64, Failed> {
        let items = match self.call(client, self.kind.read, 0).await? {
            Reply::Array(items) => items,
            reply => vec![reply],
        };
        items.into_iter().map(|item| item.number().map(i64::cast_unsigned)).sum()
    }

    async fn add(&mut self, client: Target) {
        let seen = self.read(client).await;
        let is_acked = self.call(client, self.kind.add, self.elements.len()).await.is_ok();
        if *self.kind == VALUE {
            self.note_removal(client, if is_acked { seen.clone().unwrap_or(0) } else { 0 });
        }
        let other = |expires: bool| self.removers.contains(&(1 - client.side, expires));
        let may_lose =
            *self.kind != VALUE && (other(true) || other(false) && self.kind.has_shares && seen != Ok(0));
        let is_agreed = client.level != Consistency::One;
        self.elements.push(if is_acked && !may_lose {
            Element::Stays { is_agreed }
        } else {
            Element::Unknown
        });
        self.acked_writes += u64::from(is_acked);
    }

    /// Deletes the key, lets it expire, or removes its elements one by one.
    async fn remove(&mut self, client: Target) {
        let Some(seen) = self.read(client).await.ok().filter(|seen| *seen != 0) else { return };
        let (way, mut is_acked) = (self.rng.random_range(0..3), true);
        match self.kind.remove.filter(|_| way == 0) {
            Some(remove) => {
                let elements = (0..self.elements.len()).filter(|number| seen & 1 << number != 0);
                for element in elements.take(if self.kind.has_shares { 1 } else { usize::MAX }) {
                    is_acked &= self.call(client, remove, element).await == Ok(Reply::Integer(1));
                }
            }
            None => {
                let command = if way == 1 { format!("PEXPIRE K {SHORT_TTL_MS}") } else { "DEL K".to_owned() };
                is_acked = self.call(client, &command, 0).await == Ok(Reply::Integer(1));
            }
        }
        self.removers.insert((client.side, way == 1));
        self.note_removal(client, if is_acked { seen } else { 0 });
        self.acked_writes += u64::from(is_acked);
    }

    /// Records a removal that has certainly ended the elements `seen`, and possibly all others.
    fn note_removal(&mut self, client: Target, seen: u64) {
        self.doubt(!seen);
        for (_, element) in self.elements.iter_mut().enumerate().filter(|(number, _)| seen & 1 << number != 0)
        {
            let is_agreed =
                client.level != Consistency::One || *element == Element::Removed { is_agreed: true };
            *element = Element::Removed { is_agreed };
        }
    }

    fn doubt(&mut self, elements: u64) {
        for (number, element) in self.elements.iter_mut().enumerate() {
            if elements & 1 << number != 0 && matches!(element, Element::Stays { .. }) {
                *element = Element::Unknown;
            }
        }
    }

    /// Describes the elements that must not be shown and are, or must be shown and are not.
    fn contradiction(&self, node: usize, shown: u64, only_agreed: bool) -> Option<String> {
        // An evicted key may be missing at a node that evicts, and an evicted write may be lost everywhere. A node
        // that cannot evict must keep what nobody has changed.
        let was_evicted = self.cluster.ledger().lock().was_evicted(self.name.as_bytes());
        let keeps_all = self.cluster.engine(node)?.memory().max_bytes == 0;
        if was_evicted && (self.is_touched || !keeps_all) {
            return None;
        }
        let is_wrong = |(number, element): &(usize, &Element)| match **element {
            Element::Stays { is_agreed } => (is_agreed || !only_agreed) && shown & 1 << number == 0,
            Element::Removed { is_agreed } => (is_agreed || !only_agreed) && shown & 1 << number != 0,
            Element::Unknown => false,
        };
        let wrong = BTreeMap::from_iter(self.elements.iter().enumerate().filter(is_wrong));
        let (name, node) = (&self.name, node_name(node));
        (!wrong.is_empty())
            .then(|| format!("{name} ({}) at {node} shows {shown:#b}, against {wrong:?}", self.kind.add))
    }
}
