//! Outgoing replication queues. Each local write is queued for every other owner until that owner
//! acknowledges it.
//!
//! [`Outbox`] is one peer's queue and decides what to send or resend next. [`Fanout`] holds an outbox for
//! each peer, and `routing` selects the outboxes for a write. An [`AckTracker`] reports to a writer which
//! peers have acknowledged its change.

mod ack_tracker;
mod change;
mod changes;
mod confirmed;
mod delivery;
mod fanout;
mod flight;
mod lag;
mod resend_queue;
mod routing;
mod waiters;

pub(crate) use ack_tracker::{AckTracker, Replaced};
pub(crate) use change::{Change, Delta};
pub(crate) use confirmed::Mark;
pub(crate) use fanout::{Fanout, PeerQueue};
pub(crate) use resend_queue::{Acknowledged, BATCH_KEYS_LIMIT, Behind, HandoffStatus, Priority};
