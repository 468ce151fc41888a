//! Replication: the changes in a peer's [outbox](crate::replica::outbox) are sent in frames and merged by the peer.
//!
//! `link` sends the frames, `fragmentation` encodes and splits them, `reassembly` decodes them, and `receiver` passes
//! them to `merge`. Most frames carry the bytes of the log. Large entries travel in *batches* of entries instead,
//! and `arrivals` keeps an unfinished one for the sender's next channel.

mod ack_timeout;
mod arrivals;
mod fragmentation;
#[cfg(fuzzing)]
pub(crate) mod fuzzing;
mod link;
mod log_frame;
mod merge;
mod messages;
mod reassembly;
mod receiver;

pub(crate) use arrivals::{Arrivals, LARGE_ENTRY_BYTES};
pub(crate) use link::send;
#[cfg(test)]
pub(crate) use link::testing;
pub(crate) use receiver::receive;
#[cfg(fuzzing)]
pub(crate) use {messages::Ack, reassembly::Reassembler};
