//! Replication progress: which writes each node is known to have.
//!
//! There are two sources of evidence. A writer's *log* proves within milliseconds that a peer has its writes, but only
//! while the writer runs and the log has not overflowed. A *sync session* covers every writer, and takes seconds.
//!
//! | evidence | source | question | asked by |
//! | --- | --- | --- | --- |
//! | offsets | an outbox | Has a peer acknowledged this write of mine? | quorums, `WAIT`, routing |
//! | [marks], per [log] | offsets | Through which write has a peer acknowledged my log? | the next three rows |
//! | [confirmations] | writers' reports, repairs | Does *another owner* have this write? | eviction, tombstones |
//! | [merged writes](merged_writes) | reports, sync, watermarks | Did *this node* ever have this write? | merges, tombstones |
//! | logged times | frames of a log | Do I have a writer's writes up to this time? | forwarding, large reads |
//! | [watermarks] | sync | Do *all members* have everything up to this time? | debts, sources, tombstones |
//! | [evictions] | missing confirmations | Which owners may lack a write that I evicted? | recalls, purges |
//!
//! Every answer may claim too little, which costs time or memory. None may claim too much, which would lose a write or
//! bring back deleted data.
//!
//! **A tombstone may go** once every member has it and no older copy of its key is left in flight or at a non-owner.
//! Under memory pressure it waits for the members' concurrent writes, but not for copies in flight. Under pressure or
//! after `accept_loss_after`, it need not wait for an absent member. In those cases late copies must be recognisable as
//! dead: the merged writes cover all that it removed, without a gap, or a debt guards an evictable key. Only a node
//! that stays overfull waives that.
//! `replica/state/removal/round.rs` finds the times, and `TombstoneCollector::may_tombstone_go` decides for each record.
//!
//! This module does no I/O. Other modules use the [questions] and [inputs] of [`Progress`]. Only `replica/state/removal/`,
//! which combines the evidence with the configuration and the outboxes, may import [evidence].
//! `protocols/progress/` polls the writers for their reports.

mod confirmations;
mod coverage;
mod evictions;
pub(crate) mod evidence;
mod inputs;
mod log;
mod mark_queue;
mod marks;
mod merged_writes;
mod messages;
mod open_writes;
mod questions;
mod watermarks;

use std::sync::Arc;

use rumour_crdt::ActorId;
use rumour_transport::NodeId;

use crate::base::lock_order::{Mutex, rank};
use crate::base::timeouts::Timeouts;
use confirmations::Confirmations;
use evictions::debts::Debts;
use evidence::OwnerKnowledge;
use merged_writes::MergedWrites;
use watermarks::Watermarks;

pub(crate) use confirmations::{ANY_WRITER, Capacity, Confirmed, MayLack};
pub(crate) use evictions::debts::{Debt, Handover};
pub(crate) use evictions::doubt::{Doubt, OwnerCopy, RecallAnswers, RecallVerdict};
pub(crate) use evictions::evicted_write::EvictedWrite;
pub(crate) use evictions::recent::{Loss, RecentEvictions};
pub(crate) use log::LogProgress;
pub(crate) use marks::Mark;
pub(crate) use merged_writes::Layer;
pub(crate) use messages::{DeliveryReport, DeliveryRequest};
pub(crate) use open_writes::{LongWrite, OpenWrite, OpenWrites};
pub(crate) use watermarks::{CollectedKey, OwnerTable, Transfer, later};

/// One node's knowledge of replication. Its methods may be called under a shard's lock.
pub(crate) struct Progress {
    watermarks: Arc<Mutex<Watermarks, rank::Watermarks>>,
    owners: Mutex<OwnerKnowledge, rank::OwnerKnowledge>,
    merged: MergedWrites,
}

impl Progress {
    pub(crate) fn new(node: NodeId, me: ActorId) -> Self {
        let watermarks = Watermarks::new(node, me, Timeouts::default().publish_delay);
        let owners = OwnerKnowledge { confirmations: Confirmations::new(me), debts: Debts::new(me) };
        Self {
            watermarks: Arc::new(Mutex::new(watermarks)),
            owners: Mutex::new(owners),
            merged: MergedWrites::default(),
        }
    }

    /// Replaces the default timeouts. Call it before the node meets a peer.
    pub(crate) fn set_timeouts(&self, timeouts: &Timeouts) {
        self.watermarks.lock().set_publish_delay(timeouts.publish_delay);
        self.owners.lock().confirmations.notice_delay = timeouts.notice_delay;
    }
}
