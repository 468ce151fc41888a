//! What the scenarios share, so that a scenario contains only its own steps and rules.
//!
//! - [`setup`]: draws a cluster from the seed, and starts its nodes
//! - [`client`]: the Redis client, which speaks the protocol in [`resp`]
//! - [`history`]: the record of the clients' calls
//! - [`faults`]: crashes, partitions and the other faults, and how each is undone
//! - [`waits`]: waits for conditions, and reports violations
//! - [`ending`]: heals the cluster, and checks that it converges
//!
//! A scenario imports all of these from the [`prelude`]. Rules that only one scenario checks do not belong here.

mod client;
mod ending;
mod faults;
mod history;
pub(crate) mod prelude;
mod resp;
mod setup;
mod waits;

pub(crate) use client::*;
pub(crate) use ending::*;
pub(crate) use faults::*;
pub(crate) use history::*;
pub(crate) use resp::*;
pub(crate) use setup::*;
pub(crate) use waits::*;
