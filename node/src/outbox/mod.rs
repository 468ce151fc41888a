//! What waits here for other nodes: each local write is queued for every other owner until that one has acknowledged it.
//!
//! [`Outbox`] is one peer's queue and decides what goes out next, and what is sent again; [`Fanout`] holds one for each peer, and `routing` tells which of
//! them a write goes into. An [`AckTracker`] tells a writer who has acknowledged its change.

mod ack_tracker;
mod change;
mod changes;
mod confirmed;
mod fanout;
mod flight;
mod lag;
mod resend_queue;
mod routing;
mod waiters;

pub(crate) use ack_tracker::{AckTracker, Replaced};
pub(crate) use change::{Change, Delta};
pub(crate) use fanout::{Fanout, PeerQueue};
pub(crate) use resend_queue::{Acknowledged, BATCH_KEYS_LIMIT, Behind, Handing, Priority};
