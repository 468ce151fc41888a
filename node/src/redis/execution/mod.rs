//! Executes requests: finds their commands, queues transactions, and fetches keys that this node does not hold.
//!
//! A `Pipeline` holds the requests of one connection in order, and passes each to its `Executor`.

mod answerer;
mod authorization;
mod command_spans;
mod connection_stats;
mod databases;
mod executor;
mod fetched_keys;
mod pending_request;
mod pipeline;
mod remote_read;
mod shown_request;
mod sources;
mod strong;
mod transaction;
mod unknown_command;

pub(crate) use answerer::QueryExecutor;
pub(crate) use pipeline::{Batch, Pipeline};
