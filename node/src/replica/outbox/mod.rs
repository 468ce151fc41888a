//! Outgoing replication. Each local write is encoded once, and stays in a log for every other owner until that owner
//! acknowledges it.
//!
//! A thread collects its [records](LogRecord) in a [`Buffer`]. [`Fanout`] appends them to the outboxes that `routing`
//! selects. An [`Outbox`] has one peer's log, and decides what to send or resend next. An [`AckTracker`] reports to a
//! writer which peers have acknowledged its change.

mod ack_tracker;
mod awaited;
mod buffer;
mod fanout;
mod key_index;
mod lag;
mod log;
#[cfg(test)]
mod log_tests;
mod peer;
mod record;
mod routing;

pub(crate) use ack_tracker::{AckTracker, Replaced};
pub(crate) use buffer::{Buffer, ChangePayload, INLINE_BYTES_LIMIT, KeyWrite, OutboundChange};
pub(crate) use fanout::{Fanout, HolderReach, PeerQueue};
pub(crate) use log::Segment;
pub(crate) use peer::{
    BatchId, Behind, FrameAnswer, FrameEnd, FrameStart, HandoffStatus, LargeBatch, LinkStep, Priority,
    SendWindow, Taken,
};
pub(crate) use record::{LogRecord, PayloadForm, Records};
