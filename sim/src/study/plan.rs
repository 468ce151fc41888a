//! A scenario after it has been checked: names are resolved to node numbers, and defaults are filled in.

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use rumour::Consistency;
use rumour::settings::args::RunArgs;

use super::figures::{Expectation, FIGURES, Figure, Topic};

/// The longest pause before a retry.
pub(super) const BACKOFF_LIMIT: Duration = Duration::from_secs(10);

pub(super) struct StudyPlan {
    /// The file's name as the user gave it.
    pub(super) file: String,
    pub(super) name: String,
    pub(super) description: String,
    /// How long the clients run before the measurement begins.
    pub(super) warmup: Duration,
    pub(super) duration: Duration,
    pub(super) nodes: Vec<Node>,
    /// The link from each node to each node.
    pub(super) links: Vec<Vec<Link>>,
    pub(super) workloads: Vec<Workload>,
    pub(super) faults: Vec<PlannedFault>,
    pub(super) expectations: Vec<Expectation>,
    pub(super) ignored: BTreeSet<String>,
}

pub(super) struct Node {
    pub(super) name: String,
    pub(super) zone: String,
    /// When the node joins. `None` for the nodes that run from the start.
    pub(super) joins_at: Option<Duration>,
    /// The node that a rollout replaces with this one. That rollout starts it, at `joins_at` or later.
    pub(super) replaces: Option<usize>,
    pub(super) settings: Arc<RunArgs>,
}

impl Node {
    /// Returns `false` for a node of weight 0, which has only copies of other nodes' keys.
    pub(super) fn owns_keys(&self) -> bool {
        self.settings.weight != Some(0)
    }

    pub(super) fn is_founder(&self) -> bool {
        self.owns_keys() && self.joins_at.is_none()
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Link {
    pub(super) delay_ms: u64,
    pub(super) jitter_ms: u64,
    pub(super) loss: f64,
    /// Bytes per second.
    pub(super) bandwidth: Option<NonZeroU64>,
}

/// The properties of a link that one table sets.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct LinkChange {
    pub(super) delay_ms: Option<u64>,
    pub(super) jitter_ms: Option<u64>,
    pub(super) loss: Option<f64>,
    pub(super) bandwidth: Option<NonZeroU64>,
}

impl Link {
    pub(super) const DEFAULT: Self = Self { delay_ms: 1, jitter_ms: 0, loss: 0.0, bandwidth: None };

    pub(super) fn apply(&mut self, change: LinkChange) {
        self.delay_ms = change.delay_ms.unwrap_or(self.delay_ms);
        self.jitter_ms = change.jitter_ms.unwrap_or(self.jitter_ms);
        self.loss = change.loss.unwrap_or(self.loss);
        self.bandwidth = change.bandwidth.or(self.bandwidth);
    }
}

/// Returns the directed links from one group of nodes to another, and back unless `is_one_way`.
pub(super) fn links_between(from: &[usize], to: &[usize], is_one_way: bool) -> Vec<(usize, usize)> {
    let forth = from.iter().flat_map(|from| to.iter().map(move |to| (*from, *to)));
    let back = forth.clone().map(|(from, to)| (to, from)).filter(|_| !is_one_way);
    forth.chain(back).filter(|(from, to)| from != to).collect()
}

pub(super) struct Workload {
    pub(super) name: String,
    pub(super) kind: ValueKind,
    pub(super) prefix: String,
    pub(super) keys: usize,
    /// The fields of each hash, and 1 for other kinds.
    pub(super) fields: usize,
    pub(super) zipf: f64,
    pub(super) value_bytes: usize,
    /// Requests per second.
    pub(super) rate: f64,
    pub(super) write_share: f64,
    pub(super) delete_share: f64,
    /// The expiry of a value, or the lease of a lock.
    pub(super) ttl: Option<Duration>,
    pub(super) read: Option<Consistency>,
    pub(super) write: Option<Consistency>,
    pub(super) nodes: Vec<usize>,
    pub(super) fails_over: bool,
    pub(super) timeout: Duration,
    pub(super) retries: u32,
    pub(super) backoff: Duration,
    /// How long a lock is held, a job takes, or the database takes to answer.
    pub(super) work: Duration,
    /// The workers of each queue.
    pub(super) workers: usize,
    /// `None` if the workers do not acknowledge their jobs.
    pub(super) redeliver_after: Option<Duration>,
    /// The number of tags that loaded values share. `None` if they are invalidated by key.
    pub(super) tags: Option<usize>,
    pub(super) preloads: bool,
    pub(super) fills_misses: bool,
    pub(super) expectations: Vec<Expectation>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ValueKind {
    String,
    Counter,
    Hash,
    Lock,
    Queue,
    Load,
}

impl ValueKind {
    pub(super) fn topic(self) -> Topic {
        match self {
            Self::String | Self::Counter | Self::Hash => Topic::Values,
            Self::Lock => Topic::Locks,
            Self::Queue => Topic::Queues,
            Self::Load => Topic::Loads,
        }
    }

    /// Returns whether clients read such keys.
    pub(super) fn is_read(self) -> bool {
        !matches!(self, Self::Lock | Self::Queue)
    }
}

impl Workload {
    pub(super) fn measures(&self, topic: Topic) -> bool {
        match topic {
            Topic::General => true,
            Topic::Retries => self.retries > 0,
            Topic::Counters => self.kind == ValueKind::Counter,
            _ => self.kind.topic() == topic,
        }
    }

    /// Returns the longest pause before a retry. The first has the number 0.
    pub(super) fn backoff_before(&self, retry: u32) -> Duration {
        (self.backoff * 2_u32.saturating_pow(retry)).min(BACKOFF_LIMIT)
    }
}

/// A key of a workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyId {
    pub(super) workload: usize,
    pub(super) number: usize,
}

impl StudyPlan {
    pub(super) fn measures(&self, topic: Topic) -> bool {
        match topic {
            Topic::General | Topic::Values if self.workloads.is_empty() => true,
            Topic::Rollouts => self.faults.iter().any(|fault| matches!(fault.effect, Effect::Rollout(_))),
            _ => self.workloads.iter().any(|workload| workload.measures(topic)),
        }
    }

    /// Returns the figures that apply to this scenario.
    pub(super) fn figures(&self) -> impl Iterator<Item = &'static Figure> {
        FIGURES.iter().filter(move |figure| self.measures(figure.topic))
    }

    pub(super) fn key_name(&self, key: KeyId) -> String {
        format!("{}{}", self.workloads[key.workload].prefix, key.number)
    }

    /// Finds a key that clients read.
    pub(super) fn find_key(&self, name: impl AsRef<[u8]>) -> Option<KeyId> {
        let name = std::str::from_utf8(name.as_ref()).ok()?;
        self.workloads.iter().enumerate().find_map(|(workload, Workload { kind, prefix, keys, .. })| {
            let digits = name.strip_prefix(prefix).filter(|_| kind.is_read())?;
            Some(KeyId { workload, number: digits.parse().ok().filter(|number| number < keys)? })
        })
    }

    /// Returns the longest time that a datagram can be in flight.
    pub(super) fn flight_time_max(&self) -> Duration {
        let links = self.links.iter().flatten().map(|link| (link.delay_ms, link.jitter_ms));
        let slowed = self.faults.iter().filter_map(|fault| match fault.effect {
            Effect::Slow(change) => Some((change.delay_ms.unwrap_or(0), change.jitter_ms.unwrap_or(0))),
            _ => None,
        });
        let longest = links.chain(slowed).fold((0, 0), |most, link| (link.0.max(most.0), link.1.max(most.1)));
        Duration::from_millis(longest.0 + longest.1) + crate::net::LINK_QUEUE_LIMIT
    }
}

#[derive(Debug, Clone)]
pub(super) struct PlannedFault {
    pub(super) effect: Effect,
    pub(super) timing: Timing,
    /// `None` means that a node stays down, and that any other fault ends with the workload.
    pub(super) lasting: Option<Duration>,
    pub(super) nodes: Vec<usize>,
    /// The other end of the affected links. `None` means all other nodes.
    pub(super) others: Option<Vec<usize>>,
    pub(super) is_one_way: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Effect {
    Down(Shutdown),
    Rollout(Rollout),
    Command(Command),
    Partition,
    Pause,
    Slow(LinkChange),
    /// Moves the wall clock by so many milliseconds.
    Clock(i64),
}

/// Restarts or replaces nodes in batches, each once the previous one is ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Rollout {
    pub(super) has_new_names: bool,
    pub(super) batch: usize,
    pub(super) shutdown: Shutdown,
    /// The pause between two batches.
    pub(super) wait: Duration,
}

/// An operator's command about a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Command {
    Maintenance,
    Forget,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shutdown {
    Crash,
    Stop,
    Leave,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Timing {
    At(Duration),
    /// The fault recurs after random gaps with this mean, and picks its victims among its nodes.
    Every(Duration, Pick),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pick {
    Nodes(usize),
    Zone,
}

impl Effect {
    /// Returns the word for the effect in a scenario file.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Down(Shutdown::Crash) => "crash",
            Self::Down(Shutdown::Stop) => "stop",
            Self::Down(Shutdown::Leave) => "leave",
            Self::Rollout(_) => "rollout",
            Self::Command(Command::Maintenance) => "maintenance",
            Self::Command(Command::Forget) => "forget",
            Self::Partition => "partition",
            Self::Pause => "pause",
            Self::Slow(_) => "slow",
            Self::Clock(_) => "clock",
        }
    }
}
