//! Tests the Redis port of in-process nodes over sockets, often by comparison with a real Redis.

#![cfg(feature = "redis")]
#![allow(clippy::unwrap_used, reason = "a test may fail anywhere")]
#![allow(clippy::disallowed_methods, reason = "real time, real processes: nothing is simulated here")]

mod administration;
mod arguments;
mod atomicity;
mod bitmaps;
mod blocking;
mod client_list;
mod clients;
mod clock;
mod command_docs;
mod consistency;
mod copying;
mod databases;
mod differential;
mod door;
mod every_node;
mod forwarding;
mod full_key;
mod functions;
mod geo;
mod groups;
mod hash_expiry;
mod hyperloglog;
mod info;
mod invalidation;
mod isolation;
mod large_keys;
mod lcs;
mod lists;
mod loading;
mod memory;
mod modes;
mod namespaces;
mod newer;
mod non_owners;
mod pubsub;
mod removed_increments;
mod routed_tracking;
mod routing;
mod script_runtimes;
mod scripts;
mod sentinel;
mod serialization;
mod sets;
#[path = "../support/mod.rs"]
mod shared;
mod sort;
mod sorted_sets;
mod stalls;
mod streams;
mod strong;
mod support;
mod throttle;
mod tracking;
mod transactions;
mod turns;
mod unrouted_writes;
mod unsupported;
mod writes_in_doubt;
