//! Clients that read and write with a quorum, through the Rust API and Redis connections, and check that no
//! read misses an earlier acknowledged write.
//!
//! After an eviction, a read may return nothing, or a counter or set that started afresh. It must never
//! return an older or partial value, unless the loss of the key's slot was reported.

use tokio::task::JoinHandle;

use super::Session;
use crate::check::register::{self, Done};
use crate::check::{Origins, shown_of};
use crate::harness::prelude::*;

/// The default number of keys of each kind (register, set and counter) that all clients share.
pub(crate) const QUORUM_KEYS: usize = 3;
/// Maximum pause between two operations of a client.
const PAUSE_MS_MAX: u64 = 100;

const REGISTER: &str = "register";
const SET: &str = "set";
const COUNTER: &str = "counter";

/// The settings of quorum clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct QuorumSettings {
    /// The number of clients, each of which runs one operation at a time.
    pub clients: usize,
    /// Whether clients also delete registers.
    pub deletes: bool,
    /// Maximum number of padding bytes that are added to some of the values.
    pub value_bytes_max: usize,
}

/// The operation counts of quorum clients.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct QuorumTally {
    /// Writes that a quorum acknowledged.
    pub acknowledged: u64,
    /// Writes that may or may not have taken effect.
    pub unconfirmed: u64,
    /// Reads that a quorum answered.
    pub reads: u64,
    /// Operations that found no quorum and had no effect.
    pub refused: u64,
}

impl QuorumTally {
    /// Counts the outcome of a write, and returns whether a quorum acknowledged it.
    pub(crate) fn ended<R, E: Clone + Into<Failed>>(&mut self, outcome: &Result<R, E>) -> bool {
        let count = match outcome.as_ref().map_err(|error| error.clone().into()) {
            Ok(_) => &mut self.acknowledged,
            Err(Failed::Unconfirmed(_)) => &mut self.unconfirmed,
            Err(_) => &mut self.refused,
        };
        *count += 1;
        outcome.is_ok()
    }
}

/// A set of running quorum clients, which use whichever nodes are running.
pub struct QuorumClients {
    clients: Vec<JoinHandle<()>>,
    cluster: Cluster,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    registers: BTreeMap<usize, Vec<Written>>,
    /// The completed reads of each register.
    shown: BTreeMap<usize, Vec<Done>>,
    added: BTreeMap<usize, Vec<Written>>,
    /// For each counter, the start and end time of each acknowledged increment, and the number of attempted
    /// increments.
    counted: BTreeMap<usize, (Vec<Range<Instant>>, i64)>,
    writes: u64,
    tally: QuorumTally,
}

/// A write of a unique value. For a register, a `value` of `None` is a delete.
#[derive(Debug)]
struct Written {
    value: Option<Bytes>,
    began: Instant,
    acknowledged: Option<Instant>,
}

impl Written {
    fn was_acknowledged_before(&self, time: Instant) -> bool {
        self.acknowledged.is_some_and(|acknowledged| acknowledged < time)
    }
}

struct QuorumUser {
    settings: QuorumSettings,
    keys: usize,
    cluster: Cluster,
    rng: SmallRng,
    state: Arc<Mutex<State>>,
}

impl QuorumClients {
    /// Starts `clients` clients with default settings.
    pub fn start(cluster: &Cluster, clients: usize) -> Self {
        Self::start_with(cluster, QuorumSettings { clients, deletes: false, value_bytes_max: 0 })
    }

    /// Starts clients with the given settings.
    pub fn start_with(cluster: &Cluster, settings: QuorumSettings) -> Self {
        Self::start_over(cluster, settings, QUORUM_KEYS)
    }

    /// Starts clients with `keys` keys of each kind. With more keys, each stays unused for longer and may be
    /// evicted meanwhile.
    pub(crate) fn start_over(cluster: &Cluster, settings: QuorumSettings, keys: usize) -> Self {
        let state = Arc::<Mutex<State>>::default();
        let client = |number: usize| {
            let rng = cluster.world().rng(&format!("quorum client {number}"));
            tokio::spawn(
                QuorumUser { settings, keys, cluster: cluster.clone(), rng, state: state.clone() }.work(),
            )
        };
        Self { clients: (0..settings.clients).map(client).collect(), cluster: cluster.clone(), state }
    }

    /// Stops all clients. Operations in flight may or may not take effect.
    pub async fn stop(self) -> QuorumTally {
        for client in &self.clients {
            client.abort();
        }
        for client in self.clients {
            let _ = client.await;
        }
        let state = self.state.lock();
        let is_intact =
            |key: usize| self.cluster.ledger().lock().slot_lost(name(REGISTER, key).as_bytes()).is_none();
        for (key, writes) in state.registers.iter().filter(|(key, _)| is_intact(**key)) {
            if let Err(detail) = check_order(writes, state.shown.get(key).map_or(&[], Vec::as_slice)) {
                let detail = format!("{}: {detail}", name(REGISTER, *key));
                self.cluster.violation("quorum reads return values in one order", detail);
            }
        }
        state.tally
    }
}

/// Returns the name of key number `key` of the kind `what`.
fn name(what: &str, key: usize) -> String {
    if what == REGISTER { format!("quorum-{key}") } else { format!("+quorum-{what}-{key}") }
}

/// Checks a register's history for linearizability. Writes that were not acknowledged, or not by the end of a
/// read, are ignored for that read, because one read may see them and the next may not.
fn check_order(writes: &[Written], shown: &[Done]) -> Result<(), String> {
    let acknowledged = writes.iter().filter_map(|write| {
        Some(Done { value: write.value.clone()?, began: write.began, ended: write.acknowledged? })
    });
    let acknowledged: BTreeMap<Bytes, Done> =
        acknowledged.map(|write| (write.value.clone(), write)).collect();
    let settled = |read: &&Done| acknowledged.get(&read.value).is_some_and(|write| write.ended <= read.ended);
    register::check(acknowledged.values(), shown.iter().filter(settled))
}

impl QuorumUser {
    async fn work(mut self) {
        loop {
            sleep(Duration::from_millis(self.rng.random_range(1..=PAUSE_MS_MAX))).await;
            if self.cluster.clients_rest() {
                continue;
            }
            let Some(&node) = self.cluster.endpoints().choose(&mut self.rng) else { continue };
            let Some(cache) = self.cluster.client(node) else { continue };
            let session = &mut Session::draw(&cache, Consistency::Quorum, &mut self.rng);
            let key = self.rng.random_range(0..self.keys);
            match self.rng.random_range(0..6) {
                0 if self.settings.deletes && self.rng.random_ratio(1, 6) => self.remove(session, key).await,
                0 => self.set(session, key).await,
                1 => self.get(session, key).await,
                2 => self.add(session, key).await,
                3 => self.list(session, key).await,
                4 => self.count(session, key).await,
                _ => self.total(session, key).await,
            }
        }
    }

    fn value(&self) -> String {
        let mut state = self.state.lock();
        state.writes += 1;
        format!("quorum write {}", state.writes)
    }

    /// Returns a unique value. If long values are enabled, one in three is padded.
    fn long_value(&mut self) -> String {
        let mut value = self.value();
        if self.settings.value_bytes_max > 0 && self.rng.random_ratio(1, 3) {
            value += &".".repeat(self.rng.random_range(0..self.settings.value_bytes_max));
        }
        value
    }

    /// Counts the outcome of a write. Returns the current time if a quorum acknowledged it.
    fn ended<R>(&self, outcome: &Result<R, Failed>) -> Option<Instant> {
        self.state.lock().tally.ended(outcome).then(Instant::now)
    }

    /// Counts the outcome of a read.
    fn read<R>(&self, outcome: Result<R, Failed>) -> Option<R> {
        let tally = &mut self.state.lock().tally;
        match &outcome {
            Ok(_) => tally.reads += 1,
            Err(_) => tally.refused += 1,
        }
        outcome.ok()
    }

    /// Reports a read that missed an acknowledged write.
    fn missed(&self, what: &str, key: usize, session: &Session, detail: &str) {
        let node = session.node();
        let detail = format!("{} at {node}: {detail}", name(what, key));
        self.cluster.violation("quorum reads see acknowledged quorum writes", detail);
    }

    async fn set(&mut self, session: &mut Session, key: usize) {
        let (name, text) = (name(REGISTER, key), self.long_value());
        let value = Bytes::from(text.clone());
        self.cluster.ledger().lock().issue(name.as_bytes(), &value);
        let at = self.begin(key, Some(value));
        let acknowledged = self.ended(&session.set(&name, &text, &[]).await);
        self.end(key, at, acknowledged);
    }

    async fn remove(&self, session: &mut Session, key: usize) {
        let at = self.begin(key, None);
        let acknowledged = self.ended(&session.delete(&name(REGISTER, key)).await);
        self.end(key, at, acknowledged);
    }

    /// Records the start of a write to a register, and returns its index.
    fn begin(&self, key: usize, value: Option<Bytes>) -> usize {
        let mut state = self.state.lock();
        let writes = state.registers.entry(key).or_default();
        writes.push(Written { value, began: Instant::now(), acknowledged: None });
        writes.len() - 1
    }

    fn end(&self, key: usize, at: usize, acknowledged: Option<Instant>) {
        if let Some(written) = self.state.lock().registers.get_mut(&key).and_then(|writes| writes.get_mut(at))
        {
            written.acknowledged = acknowledged;
        }
    }

    async fn get(&self, session: &mut Session, key: usize) {
        let began = Instant::now();
        let Some(shown) = self.read(session.get(&name(REGISTER, key)).await) else { return };
        let mut state = self.state.lock();
        let writes = state.registers.get(&key).map(Vec::as_slice).unwrap_or_default();
        // If the read returned nothing, any of several deletes may be the cause.
        let shown_writes: Vec<_> = writes.iter().filter(|write| write.value == shown).collect();
        // A write was missed if it was acknowledged before the read began, and began after the returned write
        // was acknowledged.
        let missed = writes.iter().rfind(|write| {
            write.value != shown
                && write.was_acknowledged_before(began)
                && shown_writes.iter().all(|shown| shown.was_acknowledged_before(write.began))
        });
        let Some(missed) = missed else {
            let read = shown.map(|value| Done { value, began, ended: Instant::now() });
            state.shown.entry(key).or_default().extend(read);
            return;
        };
        let (name, ledger) = (name(REGISTER, key), self.cluster.ledger().lock());
        let is_excused = match &shown {
            None => ledger.was_evicted(name.as_bytes()),
            Some(_) => {
                ledger.outlived_eviction(name.as_bytes(), missed.began, |copy| copy.live_value(0) == shown)
            }
        };
        if !is_excused && ledger.slot_lost(name.as_bytes()) < Some(missed.began) {
            self.missed(REGISTER, key, session, &format!("read {shown:?} and not {:?}", missed.value));
        }
    }

    async fn add(&self, session: &mut Session, key: usize) {
        let (value, began) = (self.value(), Instant::now());
        let acknowledged = self.ended(&session.insert(&name(SET, key), &value).await);
        self.state.lock().added.entry(key).or_default().push(Written {
            value: Some(value.into()),
            began,
            acknowledged,
        });
    }

    async fn list(&self, session: &mut Session, key: usize) {
        let began = Instant::now();
        let Some(shown) = self.read(session.members(&name(SET, key)).await) else {
            return;
        };
        let state = self.state.lock();
        let added = state.added.get(&key).map(Vec::as_slice).unwrap_or_default();
        let (name, ledger) = (name(SET, key), self.cluster.ledger().lock());
        let name = name.as_bytes();
        let lives: Origins =
            shown.iter().flat_map(|member| ledger.origins_of_element(name, member)).collect();
        let is_excused = |member: &Bytes, since: Instant| {
            let is_from_other_life = !ledger.origins_of_element(name, member).is_subset(&lives);
            ledger.last_loss(name) >= Some(since)
                && (is_from_other_life || ledger.has_epoch_between(name, member, &shown))
                || ledger.slot_lost(name) >= Some(since)
                || ledger.outlived_eviction(name, since, |copy| !shown_of(copy, 0).contains_key(member))
        };
        if shown.is_empty() && ledger.was_evicted(name) {
            return;
        }
        let mut acknowledged = added.iter().filter(|add| add.was_acknowledged_before(began));
        let missed = acknowledged.rfind(|add| {
            add.value.as_ref().is_some_and(|member| !shown.contains(member) && !is_excused(member, add.began))
        });
        if let Some(missed) = missed {
            self.missed(SET, key, session, &format!("did not read {:?}", missed.value));
        }
    }

    async fn count(&self, session: &mut Session, key: usize) {
        self.state.lock().counted.entry(key).or_default().1 += 1;
        let began = Instant::now();
        let outcome = session.add(&name(COUNTER, key), 1).await;
        if let Some(acknowledged) = self.ended(&outcome) {
            self.state.lock().counted.entry(key).or_default().0.push(began..acknowledged);
        }
    }

    async fn total(&self, session: &mut Session, key: usize) {
        let began = Instant::now();
        let Some(shown) = self.read(session.total(&name(COUNTER, key)).await) else { return };
        let state = self.state.lock();
        // The counter may have started afresh at its last loss. The ledger checks that each of its lives is
        // complete.
        let last_loss = {
            let (name, ledger) = (name(COUNTER, key), self.cluster.ledger().lock());
            if shown == 0 && ledger.was_evicted(name.as_bytes()) {
                return;
            }
            ledger.last_loss(name.as_bytes()).max(ledger.slot_lost(name.as_bytes()))
        };
        let must_count = |add: &&Range<Instant>| Some(add.start) > last_loss && add.end < began;
        let (acknowledged, tried) = state.counted.get(&key).map_or((0, 0), |(acknowledged, tried)| {
            (acknowledged.iter().filter(must_count).count() as i64, *tried)
        });
        drop(state);
        if !(acknowledged..=tried).contains(&shown) {
            let detail = format!("{shown} is not between {acknowledged} and {tried}");
            self.missed(COUNTER, key, session, &detail);
        }
    }
}
