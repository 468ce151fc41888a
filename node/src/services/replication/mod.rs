//! Replication: the changes in a peer's [outbox](crate::replica::outbox) are sent in batches and merged by the peer.
//!
//! `link` sends the batches, `fragmentation` splits and reassembles them, and `receiver` merges them.

mod ack_timeout;
mod fragmentation;
mod link;
mod messages;
mod receiver;

pub(crate) use link::send;
#[cfg(test)]
pub(crate) use link::testing;
pub(crate) use receiver::receive;
#[cfg(fuzzing)]
pub(crate) use {fragmentation::Reassembler, messages::Ack};
