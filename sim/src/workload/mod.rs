//! Clients that read and write on any node, write each value only once, and compare their reads with what the
//! node must hold.

mod collections;
mod functions;
mod interfaces;
mod locks;
mod pressure;
mod quorum;
mod reuse;
mod rows;
mod session;
mod tags;

use rand::distr::Distribution;
use rand::distr::weighted::WeightedIndex;
use rumour::internals::{Condition, PinGuard, SetExpiry};

use crate::check::Shown;
use crate::cluster::TAGGED_PREFIX;
use crate::harness::prelude::*;
pub use collections::CollectionSettings;
pub(crate) use functions::{library_disagreement, start_function_client};
pub(crate) use interfaces::{hot_keys, start_interface_clients};
pub(crate) use locks::LockClients;
pub use locks::LockTally;
pub(crate) use pressure::Pressure;
pub(crate) use quorum::QUORUM_KEYS;
pub use quorum::{QuorumClients, QuorumSettings, QuorumTally};
pub(crate) use reuse::{Order, Reuser, start_reusers, start_routed_reusers};
pub(crate) use rows::{RowUser, RowWrite, queued_rows, row_name};
pub(crate) use session::{Scope, Session};
pub(crate) use tags::TagClients;

/// Maximum length of a written value in bytes. Most values are far shorter.
const VALUE_BYTES_MAX: usize = 30_000;
/// Number of keys that a client requests per step of a scan.
const SCAN_COUNT: usize = 16;

/// The settings of a workload. Drawn from the seed by [`draw`](Self::draw).
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct WorkloadSettings {
    /// The number of clients, each of which runs one operation at a time.
    pub clients: usize,
    /// The number of keys that the clients share.
    pub keys: usize,
    /// Maximum pause between two operations of a client.
    pub pause_ms_max: u64,
    /// Maximum TTL of a value that is written with an expiry.
    pub ttl_ms_max: u64,
    /// Flushes per thousand operations.
    pub flush_permille: u32,
    /// The settings for counters and collections.
    pub collections: CollectionSettings,
}

impl WorkloadSettings {
    /// Draws a workload that keeps a few keys busy.
    pub fn draw(rng: &mut SmallRng) -> Self {
        Self {
            clients: rng.random_range(2..=8),
            keys: rng.random_range(10..=200),
            pause_ms_max: rng.random_range(20..=300),
            ttl_ms_max: rng.random_range(500..=15_000),
            flush_permille: if rng.random_bool(0.3) { rng.random_range(1..=3) } else { 0 },
            collections: CollectionSettings::draw(rng),
        }
    }
}

/// The operation counts of a workload.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Tally {
    /// Operations that changed something and were acknowledged.
    pub acked_writes: u64,
    /// Acknowledged writes during a partition, by the side that the node was on.
    pub acked_writes_by_side: [u64; 2],
    /// Acknowledged writes to counters and collections.
    pub contributions: u64,
    /// Operations refused by nodes that are not serving, whose clock is wrong, or that cannot fetch an
    /// evicted key.
    pub refused: u64,
    /// Operations refused because of the clock.
    pub refused_for_clock: u64,
    /// Reads.
    pub reads: u64,
}

/// A set of running clients.
pub struct Workload {
    clients: Vec<JoinHandle<()>>,
    tally: Arc<Mutex<Tally>>,
    settings: WorkloadSettings,
}

impl Workload {
    /// Starts clients that use whichever nodes are running.
    pub fn start(cluster: &Cluster, settings: WorkloadSettings) -> Self {
        Self::start_skewed(cluster, settings, 1)
    }

    /// Starts clients with hot keys. The greater `skew` is, the less often most keys are used. With 1, all
    /// keys are used equally.
    pub fn start_skewed(cluster: &Cluster, settings: WorkloadSettings, skew: i32) -> Self {
        let tally = Arc::<Mutex<Tally>>::default();
        let client = |number: usize| {
            let rng = cluster.world().rng(&format!("client {number}"));
            let cluster = cluster.clone();
            let client =
                EngineUser { number, rng, settings, skew, written: 0, cluster, tally: tally.clone() };
            tokio::spawn(client.work())
        };
        Self { clients: (0..settings.clients).map(client).collect(), tally, settings }
    }

    /// Returns the operation counts so far.
    pub fn tally(&self) -> Tally {
        *self.tally.lock()
    }

    /// Returns the longest TTL that the clients set.
    pub(crate) fn ttl_max(&self) -> Duration {
        Duration::from_millis(self.settings.ttl_ms_max)
    }

    /// Stops all clients. No operation is interrupted, because clients only wait before an operation.
    pub async fn stop(self) -> Tally {
        abort_tasks(self.clients).await;
        *self.tally.lock()
    }
}

/// Writes `writes` keys on a node at once, so that it has many entries to hand over.
pub fn burst(cluster: &Cluster, node: usize, writes: usize) {
    let Some(engine) = cluster.engine(node) else { return };
    for write in 0..writes {
        let key = key_name(write);
        let value = issue(cluster, &key, format!("burst of {} write {write}", engine.node()));
        // A refused write is harmless, because it leaves nothing to hand over.
        let _ = engine.set(key.as_bytes(), value, SetOptions::default());
    }
}

/// Returns the name of a key. Every third key has the same hash tag, so that one slot holds many keys.
fn key_name(key: usize) -> String {
    if key.is_multiple_of(3) { format!("{TAGGED_PREFIX}{key}") } else { format!("key-{key}") }
}

struct EngineUser {
    number: usize,
    rng: SmallRng,
    settings: WorkloadSettings,
    skew: i32,
    written: u64,
    cluster: Cluster,
    tally: Arc<Mutex<Tally>>,
}

/// A client operation. `ALL` lists the weight of each.
#[derive(Debug, Clone, Copy)]
enum Operation {
    Set,
    SetExpiring,
    SetIf(Condition),
    Delete,
    Expire,
    Persist,
    Get,
    Scan,
    Flush,
}

impl Operation {
    const ALL: [(Self, u32); 10] = [
        (Self::Set, 350),
        (Self::SetExpiring, 120),
        (Self::SetIf(Condition::IfAbsent), 30),
        (Self::SetIf(Condition::IfPresent), 30),
        (Self::Delete, 110),
        (Self::Expire, 70),
        (Self::Persist, 30),
        (Self::Get, 250),
        (Self::Scan, 10),
        (Self::Flush, 0),
    ];

    /// Only operations that depend on the current value recall an evicted key.
    fn access(self) -> Access {
        match self {
            Self::SetIf(_) | Self::Expire | Self::Persist => Access::Write,
            _ => Access::Read,
        }
    }

    fn draw(rng: &mut SmallRng, flush_permille: u32) -> Self {
        let weight = |(operation, weight): &(Self, u32)| match operation {
            Self::Flush => flush_permille,
            _ => *weight,
        };
        // The weights are constants above zero, so there is always a choice.
        WeightedIndex::new(Self::ALL.iter().map(weight))
            .map_or(Self::Get, |index| Self::ALL[index.sample(rng)].0)
    }
}

impl EngineUser {
    async fn work(mut self) {
        loop {
            sleep(self.rng.millis(1..=self.settings.pause_ms_max)).await;
            if self.cluster.clients_rest() {
                continue;
            }
            let Some(&node) = self.cluster.responsive().choose(&mut self.rng) else { continue };
            if let Some(engine) = self.cluster.engine(node)
                && engine.is_serving()
            {
                if self.rng.random_ratio(self.settings.collections.permille.min(1000), 1000) {
                    self.contribute(node, &engine).await;
                } else {
                    self.operate(node, &engine).await;
                }
            }
        }
    }

    /// Makes the node fetch an evicted key, as the client APIs do. Returns the node's engine, if it is still
    /// running, and the guard that pins the key.
    async fn recall(
        &self,
        node: usize,
        engine: &Engine,
        key: &[u8],
        access: Access,
    ) -> Option<(Engine, Option<PinGuard>)> {
        let kept = if engine.lacks(key, access) { Some(engine.recall([key], access).await) } else { None };
        self.cluster.engine(node).map(|engine| (engine, kept))
    }

    async fn operate(&mut self, node: usize, engine: &Engine) {
        let operation = Operation::draw(&mut self.rng, self.settings.flush_permille);
        let place = self.rng.random_range(0.0..1.0_f64).powi(self.skew);
        let key = key_name((place * self.settings.keys as f64) as usize);
        let key = key.as_bytes();
        let Some((engine, _kept)) = &self.recall(node, engine, key, operation.access()).await else { return };
        let changed = match operation {
            Operation::Set => self.set(engine, key, SetExpiry::Clear, Condition::Always),
            Operation::SetExpiring => {
                let at_ms = self.expiry_ms(engine);
                self.set(engine, key, SetExpiry::At(at_ms), Condition::Always)
            }
            Operation::SetIf(condition) => self.set(engine, key, SetExpiry::Keep, condition),
            Operation::Delete => self.delete(node, key, || engine.delete(key)),
            Operation::Expire => {
                let at_ms = self.expiry_ms(engine);
                engine.expire_at(key, Some(at_ms))
            }
            Operation::Persist => engine.expire_at(key, None),
            Operation::Flush => engine.flush().map(|()| true),
            Operation::Get => Ok(false),
            Operation::Scan => {
                self.scan(node, engine);
                Ok(false)
            }
        };
        self.read(node, engine, key);
        self.count(node, &changed);
    }

    /// Runs one operation on a counter or a collection.
    async fn contribute(&mut self, node: usize, engine: &Engine) {
        self.written += 1;
        let unique = (self.number * 1_000_000) as i64 + self.written as i64;
        let operation = self.settings.collections.operation(&mut self.rng, unique);
        let Some((engine, _kept)) = &self.recall(node, engine, &operation.key, operation.access()).await
        else {
            return;
        };
        let expires_at_ms = self.expiry_ms(engine);
        let perform = || operation.perform(engine, expires_at_ms);
        let changed =
            if operation.is_delete() { self.delete(node, &operation.key, perform) } else { perform() };
        if let Some(watch) = self.cluster.watch(node) {
            watch.shown_collection(&operation.key, &shown(engine, &operation.key));
        }
        self.tally.lock().contributions += u64::from(changed == Ok(true));
        self.count(node, &changed);
    }

    fn delete(
        &self,
        node: usize,
        key: &[u8],
        delete: impl FnOnce() -> Result<bool, CacheError>,
    ) -> Result<bool, CacheError> {
        self.cluster.watch(node).ok_or(CacheError::Closed)?.delete(key, delete)
    }

    /// Writes a unique value.
    fn set(
        &mut self,
        engine: &Engine,
        key: &[u8],
        expiry: SetExpiry,
        condition: Condition,
    ) -> Result<bool, CacheError> {
        self.written += 1;
        let mut value = format!("client {} write {} ", self.number, self.written).into_bytes();
        let long = self.rng.random_bool(0.01);
        let bytes = self.rng.random_range(0..if long { VALUE_BYTES_MAX } else { 200 });
        value.resize(value.len() + bytes, b'.');
        engine.set(key, issue(&self.cluster, key, value), SetOptions { expiry, condition })
    }

    fn expiry_ms(&mut self, engine: &Engine) -> u64 {
        engine.now_ms() + self.rng.random_range(1..=self.settings.ttl_ms_max)
    }

    /// Reads a key and checks the result against the model.
    fn read(&self, node: usize, engine: &Engine, key: &[u8]) {
        if let Some(watch) = self.cluster.watch(node) {
            watch.shown(key, engine.get(key).as_ref());
        }
    }

    /// Scans all keys without yielding. The scan must return every visible key, and no other.
    fn scan(&self, node: usize, engine: &Engine) {
        let mut keys = BTreeSet::new();
        let mut cursor = 0;
        loop {
            let (next, found) = engine.scan(cursor, SCAN_COUNT);
            keys.extend(found);
            cursor = next;
            if cursor == 0 {
                break;
            }
        }
        if let Some(watch) = self.cluster.watch(node) {
            watch.walked(&keys);
        }
    }

    fn count(&self, node: usize, changed: &Result<bool, CacheError>) {
        let mut tally = self.tally.lock();
        tally.reads += 1;
        match changed {
            Ok(true) => {
                tally.acked_writes += 1;
                if let Some(side) = self.cluster.side(node) {
                    tally.acked_writes_by_side[side] += 1;
                }
            }
            Ok(false) => {}
            Err(error) => {
                tally.refused += 1;
                let clock = matches!(error, CacheError::ClockFault { .. } | CacheError::StampsAhead { .. });
                tally.refused_for_clock += u64::from(clock);
            }
        }
    }
}

/// Returns the contents of a counter or a collection as a client sees them.
fn shown(engine: &Engine, key: &[u8]) -> Shown {
    engine.read(key, |view| {
        let Some(view) = view else { return Shown::new() };
        let now_ms = view.now_ms();
        let name = |name: &rumour::internals::FieldName| Bytes::copy_from_slice(name);
        let fields = view.map().or_else(|| view.values()).into_iter().flat_map(|fields| fields.iter(now_ms));
        let members = view.members().into_iter().flat_map(|members| members.iter(now_ms));
        let sorted = view.sorted().into_iter().flat_map(|sorted| sorted.iter(now_ms));
        (view.text().into_iter().map(|text| (Bytes::new(), text)))
            .chain(fields.map(|(field, value)| (name(field), value.text())))
            .chain(members.map(|(member, _)| (name(member), Bytes::new())))
            .chain(sorted.map(|(member, score)| (name(member), score.score().to_string().into())))
            .collect()
    })
}

impl std::fmt::Debug for Workload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Workload").field("tally", &self.tally()).finish_non_exhaustive()
    }
}
