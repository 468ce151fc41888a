//! The engine: what every door (embedding API, Redis, admin) calls to read and to write.
//!
//! It decides on local state only and returns at once; what a write changed is queued for the other owners.

mod admission;
mod blind_write;
mod consistency_levels;
#[cfg(feature = "redis")]
mod copy_on_write;
mod database_tags;
mod dependants;
mod disk_reads;
mod elements;
mod eviction;
mod invalidation;
mod journal;
mod keys;
mod limits;
mod load_turn;
mod loading;
mod near_reads;
mod operator;
mod options;
mod phase;
mod placement;
#[cfg(feature = "redis")]
mod query;
mod read_through;
mod remote_read;
mod replicas;
mod slots;
mod snapshots;
mod source_writes;
mod spans;
mod state;
pub(crate) mod status;
#[cfg(test)]
pub(crate) mod testing;
mod value_copy;
mod view;
mod writer;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::counters::Lookups;
use crate::outbox::AckTracker;
use crate::traces::TraceParent;
use crate::tracked_keys::{Inbox, Listening};
pub use consistency_levels::Levels;
#[cfg(feature = "redis")]
pub(crate) use copy_on_write::Built;
#[cfg(feature = "redis")]
pub(crate) use database_tags::DatabaseTags;
pub use elements::{Elements, element_bytes};
pub(crate) use eviction::Filling;
pub(crate) use invalidation::{Herald, beginning, matching, tagged, tags_of};
pub use limits::{KEY_BYTES_LIMIT, PAYLOAD_BYTES_LIMIT, VALUE_BYTES_LIMIT};
pub(crate) use limits::{check_name, check_value};
pub(crate) use load_turn::{LoadTurn, Wanted};
pub(crate) use loading::{Asked, Grant, Loader};
pub(crate) use near_reads::Near;
pub(crate) use operator::Operator;
#[cfg(feature = "admin")]
pub(crate) use operator::Place;
pub use options::{Condition, SetExpiry, SetOptions, Ttl, Version};
pub(crate) use phase::Phase;
pub(crate) use placement::Departing;
#[cfg(feature = "redis")]
pub(crate) use query::Query;
pub use remote_read::{Access, PinGuard};
pub(crate) use remote_read::{Listed, QuorumRead, Recalled, RemoteReader};
pub use slots::SlotRange;
pub(crate) use snapshots::Snapshotter;
#[cfg(feature = "redis")]
pub(crate) use source_writes::KeyChange;
pub(crate) use state::EngineState;
pub use value_copy::ValueCopy;
pub use view::View;
pub use writer::Writer;
#[cfg(feature = "redis")]
pub(crate) use writer::check_payload;

/// A handle to the node's data; cheap to clone, never waits for the network.
#[derive(Clone)]
pub struct Engine {
    inner: Arc<EngineState>,
    levels: Levels,
    /// What was written since it was last confirmed, where that is done at all.
    tracker: Option<Arc<AckTracker>>,
    /// The slots that were written to with this handle, where somebody may [ask](Self::wait_for) for them.
    written: Option<Arc<Mutex<BTreeSet<u16>>>>,
    /// The time that it goes by, while that is [held](Self::hold_time).
    held_ms: Option<u64>,
    /// Who writes with it, where that one hears of changes.
    listener: Option<u64>,
    /// Counts the keys that are looked up with this handle, where somebody wants to know.
    lookups: Option<Arc<Lookups>>,
    /// The span that what is done with it lies below.
    trace: Option<Arc<TraceParent>>,
    /// Copies of keys that it reads in place of what is there now.
    #[cfg(feature = "redis")]
    snapshots: Vec<(bytes::Bytes, rumour_crdt::Entry)>,
}

impl fmt::Debug for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { inner, levels, .. } = self;
        f.debug_struct("Engine").field("node", &inner.node).field("levels", levels).finish_non_exhaustive()
    }
}

impl Engine {
    pub(crate) fn new(inner: Arc<EngineState>) -> Self {
        Self {
            inner,
            levels: Levels::default(),
            tracker: None,
            written: None,
            listener: None,
            held_ms: None,
            lookups: None,
            trace: None,
            #[cfg(feature = "redis")]
            snapshots: Vec::new(),
        }
    }

    /// Has somebody hear when keys change; see [`TrackedKeys::listen`].
    pub(crate) fn listen(
        &self,
        inbox: Arc<Inbox>,
        skips_own: bool,
        database: Option<u8>,
        prefixes: Vec<bytes::Bytes>,
    ) -> Listening {
        self.inner.tracked.listen(inbox, skips_own, database, prefixes)
    }

    /// How many notices of changes have come from peers.
    #[cfg(feature = "redis")]
    pub(crate) fn notices(&self) -> u64 {
        self.inner.tracked.notices()
    }

    /// Has one who tracks keys hear when this one changes next, or at once if that might be missed here. If others own it, it was fetched after so many
    /// [notices](Self::notices), or not at all.
    #[cfg(feature = "redis")]
    pub(crate) fn track(&self, key: &[u8], fetched_after: Option<u64>, listening: &Listening, inbox: &Inbox) {
        listening.track(key);
        // An owner that runs 0.2.0 sends no notice when a hash field expires.
        let is_watched = self.inner.store.serves(key)
            || fetched_after.is_some_and(|notices| !self.inner.tracked.is_noticed_after(key, notices))
                && !self.inner.store.has_expiring_elements(key);
        if !is_watched {
            inbox.push(bytes::Bytes::copy_from_slice(key));
        }
    }

    /// Says who writes with this handle from now on.
    #[cfg(feature = "redis")]
    pub(crate) fn write_as(&mut self, listening: Option<&Listening>) {
        self.listener = listening.map(|listening| listening.id);
    }

    /// A handle with which lookups of keys are counted.
    #[cfg(feature = "redis")]
    pub(crate) fn counting(self, lookups: &Arc<Lookups>) -> Self {
        Self { lookups: Some(Arc::clone(lookups)), ..self }
    }

    /// The present time, milliseconds since the Unix epoch: this node's wall time, or its peers' while its own clock is
    /// faulty.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.held_ms.unwrap_or_else(|| self.inner.clock.now_ms())
    }

    /// Asks the clock once for all that is done with this handle until the time is [let go](Self::let_time_go), which should be soon.
    #[cfg(feature = "redis")]
    pub(crate) fn hold_time(&mut self) {
        self.held_ms = Some(self.inner.clock.now_ms());
    }

    #[cfg(feature = "redis")]
    pub(crate) fn let_time_go(&mut self) {
        self.held_ms = None;
    }
}
