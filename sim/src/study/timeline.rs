//! The course of a run, as its report shows it. Times are milliseconds since the measurement began.

use rumour::MemberState;
use rumour_crdt::Stamp;

use super::tally::Tally;

#[derive(Debug, Default)]
pub(super) struct Timeline {
    pub(super) interval_ms: u64,
    pub(super) intervals: Vec<Interval>,
    /// The changes of each node's status.
    pub(super) lanes: Vec<Vec<(u64, NodeStatus)>>,
    pub(super) faults: Vec<FaultSpan>,
    pub(super) histories: Vec<KeyTimeline>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Interval {
    /// The requests that began in the interval.
    pub(super) tally: Tally,
    pub(super) bytes_between_zones: u64,
    /// The memory that the running nodes used for entries at the end of the interval.
    pub(super) memory_bytes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct NodeStatus {
    pub(super) process: Process,
    /// The state in which most of the other nodes list this one, or `None` if most do not list it.
    pub(super) seen_as: Option<MemberState>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Process {
    Off,
    NotReady,
    Ready,
    Stopping,
}

#[derive(Debug, Clone)]
pub(super) struct FaultSpan {
    pub(super) name: &'static str,
    pub(super) nodes: Vec<usize>,
    pub(super) from_ms: u64,
    pub(super) until_ms: u64,
}

/// An excerpt of what happened to one key.
#[derive(Debug)]
pub(super) struct KeyTimeline {
    pub(super) key: String,
    /// Why the report shows this key.
    pub(super) reason: String,
    pub(super) events: Vec<Event>,
    /// The positions in `events` before which events were left out.
    pub(super) gaps: Vec<usize>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Event {
    /// Negative before the measurement began.
    pub(super) at_ms: i64,
    pub(super) node: usize,
    pub(super) kind: EventKind,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum EventKind {
    Written(Stamp, Value),
    /// A peer's write changed the key at this node.
    Arrived(Stamp, Value),
    Read {
        value: Value,
        stale_ms: u64,
    },
    Failed,
    Evicted,
    Expired,
}

/// What a key or one of its fields holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Value {
    pub(super) field: usize,
    /// The number of the write, or the total of a counter. `None` if there is no value.
    pub(super) number: Option<u64>,
}
