//! Clients that tag values, invalidate them by tag, prefix and pattern, and check that no invalidated value
//! reappears.

use super::{Scope, Session};
use crate::cluster::INVALIDATED_PREFIXES;
use crate::harness::prelude::*;

const TAGS: [&str; 4] = ["ada", "bob", "eve", "joe"];

/// The clients' shared record of their operations. Cloning shares it.
#[derive(Clone)]
pub(crate) struct TagClients {
    cluster: Cluster,
    records: Arc<Mutex<Records>>,
}

#[derive(Default)]
struct Records {
    written: BTreeMap<Bytes, Written>,
    invalidated: Vec<Invalidated>,
    reads: u64,
}

/// A value that a client wrote.
struct Written {
    key: String,
    tags: Vec<String>,
    /// When the write completed or failed.
    ended: Option<Instant>,
}

/// An invalidation that a node has acknowledged.
struct Invalidated {
    scope: Scope,
    began: Instant,
    ended: Instant,
    /// The incarnation that acknowledged it.
    by: String,
    is_by_worker: bool,
    is_quorum: bool,
}

impl Invalidated {
    fn hides(&self, written: &Written) -> bool {
        self.scope.covers(&written.key, &written.tags)
            && written.ended.is_some_and(|ended| ended + TagClients::CERTAIN_AFTER < self.began)
    }
}

fn name(group: usize, key: usize) -> String {
    format!("{}{key}", INVALIDATED_PREFIXES[group])
}

fn draw_key(rng: &mut SmallRng) -> String {
    name(rng.random_range(0..INVALIDATED_PREFIXES.len()), rng.random_range(0..TagClients::KEYS))
}

impl TagClients {
    /// The number of keys with each prefix. There are enough that each stays unchanged for a long time, so
    /// that a value that reappears is noticed.
    pub(crate) const KEYS: usize = 24;
    /// A write that precedes an invalidation by this long has an earlier stamp, regardless of clock skew.
    pub(crate) const CERTAIN_AFTER: Duration = Duration::from_secs(1);

    pub(crate) fn new(cluster: &Cluster) -> Self {
        Self { cluster: cluster.clone(), records: Arc::default() }
    }

    /// Starts `count` clients, which run until their tasks are aborted. Each reads `reads_per_write` times as
    /// often as it writes.
    pub(crate) fn start(&self, count: usize, reads_per_write: u32) -> JoinSet<()> {
        let rng = |number| self.cluster.world().rng(&format!("tag client {number}"));
        (0..count).map(|number| self.clone().work(rng(number), reads_per_write)).collect()
    }

    /// Returns the number of reads that returned a value.
    pub(crate) fn reads(&self) -> u64 {
        self.records.lock().reads
    }

    async fn work(self, mut rng: SmallRng, reads_per_write: u32) {
        loop {
            sleep(rng.millis(1..120)).await;
            let running = self.cluster.endpoints();
            let Some(&node) = running.choose(&mut rng).filter(|_| !self.cluster.clients_rest()) else {
                continue;
            };
            let level = if rng.random_ratio(1, 3) { Consistency::Quorum } else { Consistency::One };
            match rng.random_range(0..5 + 4 * reads_per_write) {
                0..4 => self.write(node, level, &mut rng).await,
                4 => self.invalidate(node, level, &mut rng).await,
                _ => self.read(node, level, &mut rng).await,
            }
        }
    }

    /// Returns a session at a running node, and the label of its incarnation.
    fn open(&self, node: usize, level: Consistency, rng: &mut SmallRng) -> Option<(Session, String)> {
        let session = Session::draw(&self.cluster.client(node)?, level, rng);
        Some((session, self.cluster.watch(node)?.label().to_owned()))
    }

    pub(crate) async fn write(&self, node: usize, level: Consistency, rng: &mut SmallRng) {
        let Some((mut session, _)) = self.open(node, level, rng) else { return };
        let key = draw_key(rng);
        let tags = Vec::from_iter(TAGS.into_iter().filter(|_| rng.random_ratio(1, 3)).map(str::to_owned));
        let text = format!("tagged write {}", self.records.lock().written.len());
        let value = issue(&self.cluster, &key, text.clone());
        let written = Written { key: key.clone(), tags: tags.clone(), ended: None };
        self.records.lock().written.insert(value.clone(), written);
        // The result does not matter, because even a failed write may become visible.
        let _ = session.set(&key, &text, &tags).await;
        self.records.lock().written.entry(value).and_modify(|written| written.ended = Some(Instant::now()));
    }

    pub(crate) async fn invalidate(&self, node: usize, level: Consistency, rng: &mut SmallRng) {
        let Some((mut session, by)) = self.open(node, level, rng) else { return };
        let scope = match rng.random_range(0..6) {
            0 => Scope::Prefix(
                INVALIDATED_PREFIXES[rng.random_range(0..INVALIDATED_PREFIXES.len())].to_owned(),
            ),
            1 => Scope::Suffix(format!(":{}", rng.random_range(0..Self::KEYS))),
            _ => Scope::Tag(TAGS[rng.random_range(0..TAGS.len())].to_owned()),
        };
        let (began, is_quorum) = (Instant::now(), level != Consistency::One);
        // For clients that do not load, a soft invalidation behaves like a normal one.
        match session.invalidate(&scope, rng.random_ratio(1, 4)).await {
            Ok(()) if self.is_cut_off_before_joining(node) => {}
            Ok(()) => {
                let is_by_worker = self.cluster.is_worker(node);
                let invalidated =
                    Invalidated { scope, began, ended: Instant::now(), by, is_by_worker, is_quorum };
                self.records.lock().invalidated.push(invalidated);
            }
            Err(Failed::Unconfirmed(_) | Failed::Unavailable(_)) => {}
            Err(error) => {
                self.cluster.violation("a healthy node accepts invalidations", format!("{by}: {error}"));
            }
        }
    }

    /// Such a node knows no members to wait for, so it retires its invalidations at once.
    fn is_cut_off_before_joining(&self, node: usize) -> bool {
        self.cluster.engine(node).is_some_and(|engine| engine.configuration().is_none())
            && self.cluster.world().network().calm_since().is_none()
    }

    pub(crate) async fn read(&self, node: usize, level: Consistency, rng: &mut SmallRng) {
        let Some((mut session, reader)) = self.open(node, level, rng) else { return };
        let (key, asked) = (draw_key(rng), Instant::now());
        let Ok(Some(value)) = session.get(&key).await else { return };
        self.records.lock().reads += 1;
        self.check(&key, &value, &reader, "invalidated values stay hidden", |invalidated| {
            let is_in_quorum = level != Consistency::One && self.is_held_by_quorum(invalidated, &key);
            (invalidated.by == reader || is_in_quorum) && invalidated.ended <= asked
        });
    }

    /// Checks that no node serves an invalidated value, unless the only nodes that knew of the invalidation
    /// have crashed. Call it on a converged cluster.
    pub(crate) async fn check_all(&self) {
        let mut rng = self.cluster.world().rng("last tag reads");
        let open = |node| self.open(node, Consistency::One, &mut rng);
        let (sessions, running): (Vec<_>, Vec<_>) =
            self.cluster.all_running().into_iter().filter_map(open).unzip();
        let groups = 0..INVALIDATED_PREFIXES.len();
        let keys = Vec::from_iter(groups.flat_map(|group| (0..Self::KEYS).map(move |key| name(group, key))));
        for (mut session, reader) in sessions.into_iter().zip(&running) {
            for key in &keys {
                let Ok(Some(value)) = session.get(key).await else { continue };
                self.check(
                    key,
                    &value,
                    reader,
                    "an invalidation takes effect on every node",
                    |invalidated| {
                        self.is_held_by_server(invalidated, &running)
                            || self.is_held_by_quorum(invalidated, key)
                    },
                );
            }
        }
    }

    /// A worker answers an invalidation only once some server has it, so the worker's own fate does not matter.
    fn is_held_by_server(&self, invalidated: &Invalidated, running: &[String]) -> bool {
        if invalidated.is_by_worker {
            return !self.cluster.ledger().lock().has_crash();
        }
        running.contains(&invalidated.by)
    }

    fn is_held_by_quorum(&self, invalidated: &Invalidated, key: &str) -> bool {
        invalidated.is_quorum
            && self.cluster.ledger().lock().slot_lost(key.as_bytes()) < Some(invalidated.began)
    }

    /// Checks that a value which `reader` returned belongs to the key, and is not hidden by any invalidation
    /// that the reader `knows`.
    fn check(
        &self,
        key: &str,
        value: &Bytes,
        reader: &str,
        rule: &str,
        knows: impl Fn(&Invalidated) -> bool,
    ) {
        let (records, world) = (self.records.lock(), self.cluster.world());
        let Some(written) = records.written.get(value).filter(|written| written.key == key) else {
            return world
                .violation("a read returns a value of its key", format!("{key} at {reader}: {value:?}"));
        };
        let hiding = records.invalidated.iter().find(|one| one.hides(written) && knows(one));
        if let Some(Invalidated { scope, by, .. }) = hiding {
            world.violation(rule, format!("{key} at {reader}: {value:?}, hidden by {scope:?} at {by}"));
        }
    }
}
