//! Cluster events, delivered as a bounded stream.

mod conflict;

use std::collections::VecDeque;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::{Stream, StreamExt};
use rumour_transport::NodeId;
use serde::{Serialize, Serializer};
use tokio::sync::broadcast;
use tokio_util::sync::ReusableBoxFuture;

use crate::base::lock_order::Mutex;
use crate::cluster::configuration::BlockReason;
pub use crate::cluster::configuration::ConfigurationChange;
use crate::cluster::gossip::MemberState;
use crate::replica::store::EvictionPolicy;

pub use conflict::{ConflictReport, ConflictSide};

/// Maximum number of events buffered for a slow reader.
pub(crate) const EVENTS_LIMIT: usize = 1024;

/// Maximum number of events in a node's history. Conflicts and progress reports are streamed but not
/// recorded, because there may be many.
const REMEMBERED_LIMIT: usize = 256;

/// An event in the cluster, as observed by this node.
///
/// Future releases may add variants. In JSON, an event is an object whose `event` field holds the variant's
/// name in snake case.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
#[non_exhaustive]
pub enum Event {
    /// This node has joined its cluster and now accepts reads and writes.
    Serving,
    /// A member was seen for the first time, or has restarted.
    MemberJoined {
        /// The member's name.
        node: NodeId,
        /// Whether the member has restarted.
        restarted: bool,
    },
    /// A member's state changed.
    MemberChanged {
        /// The member's name.
        node: NodeId,
        /// The previous state.
        from: MemberState,
        /// The new state.
        to: MemberState,
    },
    /// A member left the cluster gracefully.
    MemberLeft {
        /// The member's name.
        node: NodeId,
    },
    /// Tombstones were removed although not all members have them: a member has been unreachable for
    /// [`accept_loss_after`](crate::NodeBuilder::accept_loss_after), or they needed their room. The event is repeated
    /// every ten minutes while that goes on.
    TombstonesForcedOut {
        /// The number of tombstones removed.
        records: usize,
        /// The members that have not confirmed them.
        waiting_for: Vec<NodeId>,
    },
    /// The clock of a member, or of this node, differs from the median of the others' by more than
    /// [`max_clock_skew`](crate::Tuning::max_clock_skew). That member refuses writes until its clock is
    /// corrected.
    ClockFault {
        /// The member's name.
        node: NodeId,
        /// The clock's offset in milliseconds; positive if it is ahead.
        off_ms: i64,
    },
    /// A member's faulty clock is within the limit again.
    ClockRight {
        /// The member's name.
        node: NodeId,
    },
    /// Two nodes wrote the same key or element concurrently, and one of the writes was lost.
    Conflict(Arc<ConflictReport>),
    /// The members agreed on a new configuration. The payload describes the change.
    Configured(ConfigurationChange),
    /// This node owns new slots and takes them over from their current holders.
    SlotsGained {
        /// The number of slots gained.
        slots: usize,
        /// The number of the configuration that assigns them.
        number: u64,
    },
    /// This node has finished handing slots over to their new owners.
    SlotsGivenUp {
        /// The number of slots handed over.
        slots: usize,
        /// The number of the configuration that reassigns them.
        number: u64,
    },
    /// Slots are moving to or from this node. Reported every second until they have moved.
    Rebalancing {
        /// The number of slots that this node owns but cannot yet serve alone.
        to_fill: usize,
        /// The number of slots that this node still holds for their new owners.
        to_hand_over: usize,
        /// The number of entries received from peers since the rebalance began.
        received: u64,
    },
    /// This node holds all data of its slots and counts towards their quorums.
    CaughtUp {
        /// The number of the configuration that the node has caught up with.
        number: u64,
    },
    /// A member is suspect or down, and other owners take over the slots for which it was the first owner.
    Failover {
        /// The member's name.
        node: NodeId,
        /// The number of affected slots.
        slots: usize,
    },
    /// A member that was unreachable or slow has received all changes that this node made in the meantime.
    ReplicationCaughtUp {
        /// The member's name.
        node: NodeId,
    },
    /// The memory limit is reached, and the node begins to evict keys. Reported again only after a minute in which it evicted none.
    EvictionBegan {
        /// The limit, in bytes.
        max_bytes: u64,
        /// The eviction policy.
        policy: EvictionPolicy,
    },
    /// All keys of the cluster were flushed.
    Flushed {
        /// The time up to which written keys are deleted, in milliseconds since the Unix epoch.
        until_ms: u64,
        /// The node that received the flush command, if known.
        node: Option<NodeId>,
    },
    /// The reader was more than 1024 events behind, and the oldest were dropped.
    Lagged {
        /// The number of dropped events.
        missed: u64,
    },
    /// A source is failing to accept its queued writes. Reported again only after the source has recovered.
    SourceFailing {
        /// The source's namespace.
        namespace: String,
        /// The number of keys queued on this node.
        queued: u64,
        /// The source's error message.
        reason: String,
    },
    /// An acknowledged write was discarded because its source rejected it permanently.
    SourceRejected {
        /// The source's namespace.
        namespace: String,
        /// The key, with non-ASCII bytes escaped.
        key: String,
        /// The source's error message.
        reason: String,
    },
    /// A snapshot in which this node took part has completed.
    SnapshotTaken {
        /// The snapshot's number.
        number: u64,
        /// The number of keys in the snapshot.
        keys: u64,
    },
    /// A snapshot that this node requested has failed.
    SnapshotFailed {
        /// The error message.
        reason: String,
    },
    /// The cluster was founded from a snapshot.
    SnapshotLoaded {
        /// The snapshot's number.
        number: u64,
        /// The number of keys in the snapshot.
        keys: u64,
    },
    /// Nodes can be neither added nor removed. Reported again when the reason or the nodes change.
    MembershipBlocked {
        /// The cause of the block.
        reason: BlockReason,
        /// The nodes that the cluster waits for.
        nodes: Vec<NodeId>,
    },
    /// Nodes can be added and removed again.
    MembershipUnblocked,
    /// Slots refuse quorum operations, because too many of their owners are unreachable.
    SlotsSuspended {
        /// The total number of suspended slots.
        slots: usize,
        /// The nodes that may hold the only copies of acknowledged writes.
        missing: Vec<NodeId>,
    },
    /// The suspended slots accept quorum operations again.
    SlotsResumed {
        /// The number of resumed slots.
        slots: usize,
    },
    /// Slots may have lost writes that a quorum acknowledged.
    SlotsLost {
        /// The number of affected slots.
        slots: usize,
        /// The nodes that may have held the only copies.
        nodes: Vec<NodeId>,
    },
    /// The group that keeps locks and strong keys could not commit, and has begun a new generation.
    LocksRecovered {
        /// The new generation.
        generation: u64,
        /// Whether nothing was lost. Otherwise all locks were discarded, strong keys and registers may be
        /// older, and a quarantine follows.
        is_complete: bool,
    },
}

/// An event and when it happened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RememberedEvent {
    /// The time of the event, in milliseconds since the Unix epoch, by the node's wall clock or, while that
    /// is faulty, by its peers' time.
    pub at_ms: u64,
    /// The event.
    pub event: Event,
}

impl Serialize for RememberedEvent {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct Timed<'a> {
            at_ms: u64,
            #[serde(flatten)]
            event: &'a Event,
        }
        match &self.event {
            // This event already contains its own time.
            event @ Event::Configured(_) => event.serialize(serializer),
            event => Timed { at_ms: self.at_ms, event }.serialize(serializer),
        }
    }
}

/// Sends events to their subscribers, and remembers the most recent ones.
#[derive(Debug)]
pub(crate) struct EventLog {
    /// Oldest first.
    recent: Mutex<VecDeque<RememberedEvent>>,
    subscribers: broadcast::Sender<Event>,
}

impl EventLog {
    pub(crate) fn new(subscribers: broadcast::Sender<Event>) -> Self {
        Self { recent: Mutex::default(), subscribers }
    }

    pub(crate) fn emit(&self, at_ms: u64, event: Event) {
        self.remember(at_ms, event.clone());
        // There may be no subscribers.
        let _ = self.subscribers.send(event);
    }

    /// Records an event, unless it is a frequent progress report.
    fn remember(&self, at_ms: u64, event: Event) {
        if matches!(event, Event::Rebalancing { .. }) {
            return;
        }
        let mut log = self.recent.lock();
        log.push_back(RememberedEvent { at_ms, event });
        if log.len() > REMEMBERED_LIMIT {
            log.pop_front();
        }
    }

    pub(crate) fn read(&self) -> Vec<RememberedEvent> {
        self.recent.lock().iter().cloned().collect()
    }
}

/// A stream of [`Event`]s, from [`Node::events`](crate::Node::events). It contains the events since its
/// creation and buffers up to 1024 of them. A reader that falls further behind receives [`Event::Lagged`] in
/// place of the dropped events.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let key = rumour::ClusterKey::generate()?;
/// # let first = rumour::Node::builder().name("one").cluster_key(key.clone()).listen("127.0.0.1:0").start().await?;
/// use rumour::Event;
///
/// let mut events = first.events();
/// # let second = rumour::Node::builder().name("two").cluster_key(key).listen("127.0.0.1:0");
/// # let second = second.seed(first.addr().to_string()).start().await?;
/// while let Some(event) = events.next().await {
///     match event {
///         Event::MemberJoined { node, .. } => {
///             println!("{node} is here");
/// #           break;
///         }
///         Event::Conflict(report) => println!("a write of {:?} was lost", report.key),
///         _ => {}
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Events {
    receiving: ReusableBoxFuture<'static, (Option<Event>, broadcast::Receiver<Event>)>,
}

// Earlier releases had these traits. The future holds only a receiver, which has them.
impl UnwindSafe for Events {}
impl RefUnwindSafe for Events {}

impl Events {
    pub(crate) fn new(receiver: broadcast::Receiver<Event>) -> Self {
        Self { receiving: ReusableBoxFuture::new(receive(receiver)) }
    }

    /// Waits for the next event. Returns `None` once the node has stopped. Cancel-safe.
    pub async fn next(&mut self) -> Option<Event> {
        StreamExt::next(self).await
    }
}

impl Stream for Events {
    type Item = Event;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Event>> {
        let (event, receiver) = ready!(self.receiving.poll(context));
        self.receiving.set(receive(receiver));
        Poll::Ready(event)
    }
}

async fn receive(mut receiver: broadcast::Receiver<Event>) -> (Option<Event>, broadcast::Receiver<Event>) {
    let event = match receiver.recv().await {
        Ok(event) => Some(event),
        Err(broadcast::error::RecvError::Lagged(missed)) => Some(Event::Lagged { missed }),
        Err(broadcast::error::RecvError::Closed) => None,
    };
    (event, receiver)
}
