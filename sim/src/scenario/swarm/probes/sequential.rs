//! One client at a time uses random nodes, levels and interfaces. The cluster must answer exactly like a map in
//! one process, within a few round trips.

use std::fmt::Debug;

use super::*;
use crate::workload::{Order, Reuser, Scope, Session};

const OPERATIONS: usize = 150;
/// The number of keys of each type, of tags, and of the members of a set.
const NAMES: usize = 3;
const REUSED_KEYS: usize = 16;
/// How often each reused key is created.
const LIVES: usize = 3;
const TTL: Duration = Duration::from_millis(200);

/// The reference model.
#[derive(Default)]
struct Model {
    invalidates: bool,
    /// The start of all keys and tags of this probe.
    prefix: String,
    /// Each value with its tags.
    values: BTreeMap<String, (Bytes, Vec<String>)>,
    counters: BTreeMap<String, i64>,
    sets: BTreeMap<String, BTreeSet<Bytes>>,
}

/// An operation that has been applied to both the cluster and the model.
struct Compared {
    keys: Vec<String>,
    /// A description of the two answers, if they differ.
    difference: Option<String>,
    is_write: bool,
    /// Whether the operation reads a counter or a set, which a full node may have to recall.
    reads_collection: bool,
    /// Whether the operation first receives the members' earlier writes. It then removes an element, or changes the
    /// expiry of an absent key.
    asks_members: bool,
}

impl Compared {
    fn read<T: PartialEq + Debug>(keys: &[String], answer: &T, expected: &T) -> Self {
        let difference = (answer != expected).then(|| format!("{answer:?}, expected {expected:?}"));
        Self {
            keys: keys.to_vec(),
            difference,
            is_write: false,
            reads_collection: false,
            asks_members: false,
        }
    }

    fn collection<T: PartialEq + Debug>(key: String, answer: &T, expected: &T) -> Self {
        Self { reads_collection: true, ..Self::read(&[key], answer, expected) }
    }

    fn write<T: PartialEq + Debug>(key: String, answer: &T, expected: &T) -> Self {
        Self { is_write: true, ..Self::read(&[key], answer, expected) }
    }
}

pub(super) async fn probe(stage: &mut Stage) -> Checked {
    let mut model = Model {
        invalidates: stage.rng.random(),
        prefix: stage.name(&SEQUENTIAL_MARK.to_string()),
        ..Model::default()
    };
    // A node sends a peer the invalidations that it lacks before it answers that peer, which takes a round trip.
    let trips = if model.invalidates { 2 } else { 1 };
    stage.has_slowed_reads |= model.invalidates;
    // Quorums overlap, so they need no time for replication between two operations.
    let needs_pauses = stage.rng.random();
    let weakest = if needs_pauses { Consistency::One } else { Consistency::Quorum };
    let meter = stage.cluster.meter();
    for _ in 0..OPERATIONS {
        let [node] = stage.pick();
        let level = *[weakest, weakest, Consistency::Quorum, Consistency::All]
            .choose(&mut stage.rng)
            .unwrap_or(&weakest);
        let mut session = Session::draw(&stage.cache(node)?, level, &mut stage.rng);
        let began = Instant::now();
        let expires = stage.rng.random_ratio(1, 25);
        let Compared { keys, difference, is_write, reads_collection, asks_members } = if expires {
            model.expire(&mut session, &mut stage.rng).await?
        } else {
            model.operate(&mut session, &mut stage.rng).await?
        };
        let is_right = difference.is_none() || keys.iter().any(|key| stage.was_evicted(key));
        require(is_right, "a healthy cluster answers like a single map", || {
            format!("{keys:?} at {} with {level:?}: {}", session.node(), difference.unwrap_or_default())
        })?;
        let is_owner = keys.iter().all(|key| stage.cluster.owners_of(key).contains(&node));
        let is_local = level == Consistency::One && is_owner;
        let (rule, bound) = match (is_write, is_local) {
            // A node that does not own the key first learns that one owner lacks it.
            (false, _) if reads_collection && stage.is_full() => {
                ("a read of a collection recalls it promptly", stage.trips(trips * 3))
            }
            (false, true) => ("an owner reads without waiting", Duration::ZERO),
            (false, false) => ("a read takes one exchange", stage.trips(trips)),
            (true, true) if asks_members && !stage.is_full() => {
                ("asking the members takes one exchange", stage.trips(trips))
            }
            (true, true) if !stage.is_full() => ("an owner writes without waiting", Duration::ZERO),
            // The node probes an idle owner and forwards the command. That owner then asks the others.
            (true, false) if asks_members && level == Consistency::One => {
                ("asking the members adds one exchange", stage.trips(trips * 3))
            }
            // A full node may have to recall the key first.
            (true, _) => {
                ("a write takes two exchanges", stage.trips(trips * (2 + u64::from(stage.is_full()))))
            }
        };
        // An owner gathers the quorum, and is probed before a write. The common owner of several keys may first have to
        // confirm that it has the updates of another.
        let to_owner = if level == Consistency::One { 0 } else { 1 + u64::from(is_write) };
        let forwarding = if is_owner { 0 } else { to_owner + u64::from(keys.len() > 1) };
        require_elapsed(rule, began, Duration::ZERO..=bound + stage.trips(trips) * forwarding as u32)?;
        if expires {
            sleep(TTL + stage.trips(1)).await;
        } else if is_write && needs_pauses {
            sleep(stage.trips(3)).await;
        }
    }
    meter.read().require_none("sequential writes are not repeated", &[Count::Overtaken])?;
    stage.check_undisturbed(&meter)
}

/// Keys of every type are deleted, expire or are emptied, and are used again while their records are removed.
pub(super) async fn probe_reuse(stage: &mut Stage) -> Checked {
    let (prefix, cluster) = (stage.name("+reused"), &stage.cluster);
    let reuse = |number: usize| {
        let (key, order) = (format!("{prefix}{number}"), [Order::Quorum, Order::Routed][number % 2]);
        let rng = cluster.world().rng(&key);
        Reuser::new(cluster, key, order, rng).run(LIVES, REMOVAL_BOUND)
    };
    try_join_all((0..REUSED_KEYS).map(reuse)).await.map(drop)
}

impl Model {
    fn name(&self, kind: &str, rng: &mut SmallRng) -> String {
        format!("{}{kind}/{}", self.prefix, rng.random_range(0..NAMES))
    }

    fn value(&self, key: &str) -> Option<Bytes> {
        self.values.get(key).map(|(value, _)| value.clone())
    }

    /// Gives a value a TTL. The model drops it at once, so the caller must wait until it has expired.
    async fn expire(&mut self, session: &mut Session, rng: &mut SmallRng) -> Result<Compared, Failed> {
        let key = self.name("value", rng);
        let (answer, expected) = (session.expire(&key, TTL).await?, self.values.remove(&key).is_some());
        Ok(Compared { asks_members: !expected, ..Compared::write(key, &answer, &expected) })
    }

    async fn operate(&mut self, session: &mut Session, rng: &mut SmallRng) -> Result<Compared, Failed> {
        let [key, counter, set] = ["value", "counter", "set"].map(|kind| self.name(kind, rng));
        let member = rng.random_range(0..NAMES).to_string();
        Ok(match rng.random_range(0..19 + u32::from(self.invalidates)) {
            0..3 => Compared::read(std::slice::from_ref(&key), &session.get(&key).await?, &self.value(&key)),
            3 => {
                let keys = [key, self.name("value", rng), self.name("value", rng)];
                let expected = keys.iter().map(|key| self.value(key)).collect();
                Compared::read(&keys, &session.get_many(&keys).await?, &expected)
            }
            4..7 => {
                let value = format!("value {}", rng.random::<u64>());
                let tags = Vec::from_iter(rng.random::<bool>().then(|| self.name("tag", rng)));
                session.set(&key, &value, &tags).await?;
                self.values.insert(key.clone(), (value.into(), tags));
                Compared::write(key, &(), &())
            }
            7 => {
                let (answer, expected) = (session.delete(&key).await?, self.values.remove(&key).is_some());
                Compared::write(key, &answer, &expected)
            }
            8..11 => {
                let (by, total) =
                    (rng.random_range(-9..10), self.counters.entry(counter.clone()).or_default());
                *total += by;
                Compared::write(counter.clone(), &session.add(&counter, by).await?, total)
            }
            11..13 => {
                let expected = self.counters.get(&counter).copied().unwrap_or(0);
                Compared::collection(counter.clone(), &session.total(&counter).await?, &expected)
            }
            13..15 => {
                let expected = self.sets.entry(set.clone()).or_default().insert(member.clone().into());
                Compared::write(set.clone(), &session.insert(&set, &member).await?, &expected)
            }
            15 => {
                let expected = self.sets.entry(set.clone()).or_default().remove(member.as_bytes());
                let answer = session.remove(&set, &member).await?;
                Compared { asks_members: true, ..Compared::write(set, &answer, &expected) }
            }
            16..19 => {
                let expected = self.sets.get(&set).cloned().unwrap_or_default();
                Compared::collection(set.clone(), &session.members(&set).await?, &expected)
            }
            _ => self.invalidate(session, rng).await?,
        })
    }

    async fn invalidate(&mut self, session: &mut Session, rng: &mut SmallRng) -> Result<Compared, Failed> {
        let kind = *["value", "counter", "set"].choose(rng).unwrap_or(&"value");
        let scope = match rng.random_range(0..4) {
            0 => Scope::Prefix(format!("{}{kind}", self.prefix)),
            1 => Scope::Suffix(self.name(kind, rng)),
            _ => Scope::Tag(self.name("tag", rng)),
        };
        session.invalidate(&scope, rng.random_ratio(1, 4)).await?;
        self.values.retain(|key, (_, tags)| !scope.covers(key, tags));
        self.counters.retain(|key, _| !scope.covers(key, &[]));
        self.sets.retain(|key, _| !scope.covers(key, &[]));
        Ok(Compared {
            keys: Vec::new(),
            difference: None,
            is_write: true,
            reads_collection: false,
            asks_members: false,
        })
    }
}
