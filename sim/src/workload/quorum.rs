//! Clients that read and write with a quorum, through the Rust API and Redis connections, and check that no
//! read misses an earlier acknowledged write.
//!
//! After an eviction, a read may return nothing, or a counter or set that started afresh. It must never
//! return an older or partial value, unless the loss of the key's slot was reported.

use futures_util::TryFutureExt;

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

#[derive(Default)]
struct State {
    /// The writes to each key.
    histories: BTreeMap<String, History<Written>>,
    /// The completed reads of each register.
    shown: BTreeMap<String, Vec<Done>>,
    writes: u64,
    tally: QuorumTally,
}

/// A write of a unique value. A `value` of `None` is a delete of a register, or an increment of a counter.
struct Written {
    value: Option<Bytes>,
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
        abort_tasks(self.clients).await;
        let state = self.state.lock();
        for key in state.histories.keys().filter(|name| !name.starts_with('+')) {
            let shown = state.shown.get(key).map_or(&[][..], Vec::as_slice);
            if self.cluster.ledger().lock().slot_lost(key.as_bytes()).is_none()
                && let Err(detail) = check_order(&state.histories[key].calls(), shown)
            {
                self.cluster.violation("quorum reads return values in one order", format!("{key}: {detail}"));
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
fn check_order(writes: &[Call<Written>], shown: &[Done]) -> Result<(), String> {
    let acknowledged = writes.iter().filter_map(|write| {
        Some(Done { value: write.value.clone()?, began: write.sent, ended: write.answered()? })
    });
    let acknowledged: BTreeMap<Bytes, Done> =
        acknowledged.map(|write| (write.value.clone(), write)).collect();
    let settled = |read: &&Done| acknowledged.get(&read.value).is_some_and(|write| write.ended <= read.ended);
    register::check(acknowledged.values(), shown.iter().filter(settled))
}

impl QuorumUser {
    async fn work(mut self) {
        loop {
            sleep(self.rng.millis(1..=PAUSE_MS_MAX)).await;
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

    fn history_of(&self, name: &str) -> History<Written> {
        self.state.lock().histories.entry(name.to_owned()).or_default().clone()
    }

    /// Runs and records a write, and counts its outcome.
    async fn write<R>(
        &self,
        name: &str,
        value: Option<Bytes>,
        call: impl Future<Output = Result<R, Failed>>,
    ) {
        let outcome = self.history_of(name).record(Written { value }, call.map_ok(drop)).await;
        self.state.lock().tally.ended(&outcome);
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
        let value = issue(&self.cluster, &name, text.clone());
        self.write(&name, Some(value), session.set(&name, &text, &[])).await;
    }

    async fn remove(&self, session: &mut Session, key: usize) {
        let name = name(REGISTER, key);
        self.write(&name, None, session.delete(&name)).await;
    }

    async fn get(&self, session: &mut Session, key: usize) {
        let began = Instant::now();
        let Some(shown) = self.read(session.get(&name(REGISTER, key)).await) else { return };
        let history = self.history_of(&name(REGISTER, key));
        let writes = history.calls();
        // If the read returned nothing, any of several deletes may be the cause.
        let shown_writes: Vec<_> = writes.iter().filter(|write| write.value == shown).collect();
        // A write was missed if it was acknowledged before the read began, and began after the returned write
        // was acknowledged.
        let missed = writes.iter().rfind(|write| {
            write.value != shown
                && write.was_answered_before(began)
                && shown_writes.iter().all(|shown| shown.was_answered_before(write.sent))
        });
        let Some(missed) = missed else {
            let read = shown.map(|value| Done { value, began, ended: Instant::now() });
            self.state.lock().shown.entry(name(REGISTER, key)).or_default().extend(read);
            return;
        };
        let (name, ledger) = (name(REGISTER, key), self.cluster.ledger().lock());
        let is_excused = match &shown {
            None => ledger.was_evicted(name.as_bytes()),
            Some(_) => {
                ledger.outlived_eviction(name.as_bytes(), missed.sent, |copy| copy.live_value(0) == shown)
            }
        };
        if !is_excused && ledger.slot_lost(name.as_bytes()) < Some(missed.sent) {
            self.missed(REGISTER, key, session, &format!("read {shown:?} and not {:?}", missed.value));
        }
    }

    async fn add(&self, session: &mut Session, key: usize) {
        let name = name(SET, key);
        let value = self.value();
        self.write(&name, Some(value.clone().into()), session.insert(&name, &value)).await;
    }

    async fn list(&self, session: &mut Session, key: usize) {
        let began = Instant::now();
        let Some(shown) = self.read(session.members(&name(SET, key)).await) else {
            return;
        };
        let history = self.history_of(&name(SET, key));
        let added = history.calls();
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
        let mut acknowledged = added.iter().filter(|add| add.was_answered_before(began));
        let missed = acknowledged.rfind(|add| {
            add.value.as_ref().is_some_and(|member| !shown.contains(member) && !is_excused(member, add.sent))
        });
        if let Some(missed) = missed {
            self.missed(SET, key, session, &format!("did not read {:?}", missed.value));
        }
    }

    async fn count(&self, session: &mut Session, key: usize) {
        let name = name(COUNTER, key);
        self.write(&name, None, session.add(&name, 1)).await;
    }

    async fn total(&self, session: &mut Session, key: usize) {
        let began = Instant::now();
        let Some(shown) = self.read(session.total(&name(COUNTER, key)).await) else { return };
        // The counter may have started afresh at its last loss. The ledger checks that each of its lives is
        // complete.
        let last_loss = {
            let (name, ledger) = (name(COUNTER, key), self.cluster.ledger().lock());
            if shown == 0 && ledger.was_evicted(name.as_bytes()) {
                return;
            }
            ledger.last_loss(name.as_bytes()).max(ledger.slot_lost(name.as_bytes()))
        };
        let history = self.history_of(&name(COUNTER, key));
        let must_count = |add: &&Call<Written>| Some(add.sent) > last_loss && add.was_answered_before(began);
        let acknowledged = history.calls().iter().filter(must_count).count() as i64;
        let tried = history.len() as i64;
        if !(acknowledged..=tried).contains(&shown) {
            let detail = format!("{shown} is not between {acknowledged} and {tried}");
            self.missed(COUNTER, key, session, &detail);
        }
    }
}
