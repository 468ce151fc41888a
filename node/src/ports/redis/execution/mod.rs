//! Executes requests: finds their commands, queues transactions, fetches keys that this node does not hold,
//! forwards commands to owners, and routes commands to their primary.
//!
//! A `Pipeline` holds the requests of one connection in order, makes a `Plan` for each, and passes those that
//! run here to its `Executor`.

mod admission;
mod answerer;
mod atomic;
mod authorization;
mod command_spans;
mod connection_stats;
mod control;
mod databases;
mod executor;
mod fetched_keys;
mod forwardable;
mod inbound;
mod isolation;
mod job_options;
mod large_results;
mod notifications;
mod notifying_write;
mod pending_request;
mod pipeline;
mod plan;
mod relay;
mod route_choice;
#[cfg(feature = "scripts")]
mod scripts;
mod shown_request;
mod sources;
mod strong;
mod transaction;
mod unknown_command;

pub(crate) use answerer::QueryExecutor;
pub(crate) use pipeline::{Batch, Pipeline, Waited};
