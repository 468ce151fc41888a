//! The engine, through which every interface (Rust API, Redis, admin) reads and writes.
//!
//! Its plain methods act on the local replica and return immediately; the changes of a write are queued for
//! the other owners. Its `async` methods may wait for peers, through the protocols. It never parses a client's request,
//! and defines no message between nodes.

mod admission;
mod control;
#[cfg(feature = "admin")]
mod inspection;
mod invalidation;
mod jitter;
mod loading;
mod locks;
mod messaging;
mod namespaces;
mod offline;
mod operator;
mod read;
mod refusals;
mod remote;
#[cfg(feature = "scripts")]
mod scripts;
mod slots;
mod snapshots;
mod spans;
mod strong;
#[cfg(test)]
pub(crate) mod testing;
mod types;
mod write;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Weak};

use crate::base::counters::Lookups;
use crate::base::lock_order::Mutex;
use crate::base::traces::TraceParent;
use crate::cluster::slot_set::SlotSet;
use crate::protocols::Services;
use crate::replica::Replica;
use crate::replica::outbox::AckTracker;
use crate::replica::tracking::{ListenerGuard, Recipient};

pub use crate::protocols::reads::Access;
pub(crate) use crate::protocols::reads::Intent;
pub use crate::replica::state::limits::{KEY_BYTES_LIMIT, PAYLOAD_BYTES_LIMIT, VALUE_BYTES_LIMIT};
pub(crate) use crate::replica::state::limits::{check_message_value, check_name};
pub use crate::replica::{Condition, SetExpiry, SetOptions, Ttl, Version, View};
pub(crate) use control::NodeControl;
pub(crate) use invalidation::database_tags::DatabaseTags;
pub(crate) use invalidation::{beginning, matching, tagged, tags_of};
#[cfg(feature = "tower")]
pub(crate) use loading::solo::SoloLoad;
pub(crate) use loading::source_writes::KeyChange;
pub(crate) use loading::turn::{LoadAttempt, LoadTurn};
#[cfg(feature = "admin")]
pub(crate) use operator::MemberPlace;
pub use read::versioned::VersionedValue;
pub use remote::consistency_levels::Levels;
pub use remote::fetch::PinGuard;
pub(crate) use remote::forwarding::Forwarded;
pub(crate) use remote::inbound::Dependency;
pub use slots::SlotRange;
pub(crate) use strong::{StrongError, StrongRequest};
pub(crate) use types::group_writer::{GROUP_ITEM_BYTES, GroupWriter};
pub(crate) use types::hyperloglog::{HyperLogLogError, registers_of};
pub use types::hyperloglog_writer::HyperLogLogWriter;
pub use types::list_writer::{End, ListWriter};
pub(crate) use types::positioned_bytes;
pub(crate) use types::routed_lists::{ListChange, ListOperation};
pub(crate) use types::siblings::{Sibling, siblings_of};
pub use types::stream_writer::StreamWriter;
pub(crate) use types::streams::{StreamMetadata, encode_stream_entry, stream_entry_words};
pub use types::value_copy::ValueCopy;
pub(crate) use write::copy_on_write::Built;
pub(crate) use write::editor::Editor;
pub use write::elements::{Elements, element_bytes};
pub(crate) use write::in_place::Edit;
pub use write::writer::Writer;

/// What an engine calls besides its replica. One allocation keeps clones of the engine cheap.
struct Links {
    services: Services,
    /// The running node. A handle to the cache must not keep it alive.
    control: Option<Weak<dyn NodeControl>>,
    strong: std::sync::OnceLock<Box<strong::StrongState>>,
}

/// A handle to the node's data. It is cheap to clone, and only its `async` methods wait for the network.
#[derive(Clone)]
pub struct Engine {
    inner: Arc<Replica>,
    links: Arc<Links>,
    levels: Levels,
    /// The writes since the last confirmation. `None` if this handle does not wait for acknowledgements.
    tracker: Option<Arc<AckTracker>>,
    /// The slots written through this handle, if the caller may later [wait](Self::wait_for) for their
    /// replication.
    written: Option<Arc<Mutex<Option<SlotSet>>>>,
    /// The cached current time, while the time is [held](Self::freeze_time).
    held_ms: Option<u64>,
    /// Whether other clients may be waiting for this handle's pipeline, so that it must not wait for theirs.
    holds_turn: bool,
    /// The listener ID of the client that writes through this handle, if that client tracks changes.
    listener: Option<u64>,
    /// The hit and miss counters for lookups through this handle, if counting is enabled.
    lookups: Option<Arc<Lookups>>,
    /// The parent span of the operations on this handle.
    trace: Option<Arc<TraceParent>>,
    /// Copies of entries that this handle reads instead of the current ones.
    snapshots: BTreeMap<bytes::Bytes, rumour_crdt::Entry>,
}

impl fmt::Debug for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { inner, levels, .. } = self;
        f.debug_struct("Engine").field("node", &inner.node).field("levels", levels).finish_non_exhaustive()
    }
}

impl Engine {
    pub(crate) fn new(services: Services, control: Option<Weak<dyn NodeControl>>) -> Self {
        let replica = services.peers.replica.clone();
        let links = Links { services, control, strong: std::sync::OnceLock::new() };
        Self::with_links(replica, Arc::new(links))
    }

    fn with_links(inner: Arc<Replica>, links: Arc<Links>) -> Self {
        Self {
            inner,
            links,
            levels: Levels::default(),
            tracker: None,
            written: None,
            listener: None,
            held_ms: None,
            holds_turn: false,
            lookups: None,
            trace: None,
            snapshots: BTreeMap::new(),
        }
    }

    /// Returns this node's state. Reads and writes of keys must go through the engine instead.
    #[inline]
    pub(crate) fn replica(&self) -> &Arc<Replica> {
        &self.inner
    }

    #[inline]
    pub(crate) fn services(&self) -> &Services {
        &self.links.services
    }

    /// Returns the running node, or `None` once it has been dropped.
    fn control(&self) -> Option<Arc<dyn NodeControl>> {
        self.links.control.as_ref()?.upgrade()
    }

    /// Registers a listener for key changes; see [`TrackedKeys::listen`].
    pub(crate) fn listen(
        &self,
        inbox: Arc<impl Recipient>,
        skips_own: bool,
        database: Option<u8>,
        prefixes: Vec<bytes::Bytes>,
    ) -> ListenerGuard {
        self.inner.tracked.listen(inbox, skips_own, database, prefixes)
    }

    /// Attributes later writes through this handle to `listening`.
    pub(crate) fn write_as(&mut self, listening: Option<&ListenerGuard>) {
        self.listener = listening.map(|listening| listening.id);
    }

    /// Returns a handle that counts its key lookups in `lookups`.
    pub(crate) fn counting(self, lookups: &Arc<Lookups>) -> Self {
        Self { lookups: Some(Arc::clone(lookups)), ..self }
    }

    /// Returns the current time in milliseconds since the Unix epoch: this node's wall time, or its peers'
    /// time while its own clock is faulty.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.held_ms.unwrap_or_else(|| self.inner.clock.data_ms())
    }

    /// Returns how far [`now_ms`](Self::now_ms) and all expiries are ahead of the date, because the clocks were set back.
    pub(crate) fn lead_ms(&self) -> u64 {
        self.inner.clock.lead_ms()
    }

    /// Returns the current date in milliseconds since the Unix epoch, as clients know it.
    pub(crate) fn date_ms(&self) -> u64 {
        self.now_ms().saturating_sub(self.lead_ms())
    }

    /// Reads the clock once and uses that time for all operations on this handle until it is
    /// [released](Self::unfreeze_time). Release it soon.
    pub(crate) fn freeze_time(&mut self) {
        self.held_ms = Some(self.inner.clock.data_ms());
    }

    pub(crate) fn unfreeze_time(&mut self) {
        self.held_ms = None;
    }

    /// Calls `run` while time stands still for the handle that `engine` finds in `owner`. Nothing that this
    /// handle can see expires meanwhile, whatever other threads and peers do.
    pub(crate) fn at_standstill<T, R>(
        owner: &mut T,
        engine: impl Fn(&mut T) -> &mut Self,
        run: impl FnOnce(&mut T) -> R,
    ) -> R {
        let replica = engine(owner).inner.clone();
        let (standstill, at_ms) = replica.store.standstill().begin(|| replica.clock.data_ms());
        engine(owner).held_ms = Some(at_ms);
        let result = run(owner);
        // The time that a batch had cached before is out of date.
        engine(owner).held_ms = standstill.is_nested().then_some(at_ms);
        result
    }
}
