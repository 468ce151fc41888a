//! End-to-end tests of real `rumour` processes, using only their command line and their network ports.
//!
//! All tests are in one binary, so that they wait concurrently rather than sequentially.

#![cfg(all(feature = "cli", target_os = "linux"))]
#![allow(clippy::unwrap_used, reason = "a test may fail anywhere")]
#![allow(clippy::disallowed_methods, reason = "real time, real processes: nothing is simulated here")]

mod abandoned;
mod admin;
mod authority;
mod bulk_tools;
mod client;
mod client_buffers;
mod cluster;
mod compression;
mod configuration;
mod conflicts;
mod default_access;
mod default_limits;
mod deletes;
mod demo;
mod departure;
mod deployments;
mod disk;
mod export;
mod healing;
mod import;
mod large;
mod limits;
mod lists;
mod locks;
mod memory;
mod names;
mod operating;
mod output;
mod replacement;
mod replication;
mod rollback;
mod scans;
mod security;
mod seeds;
mod sentinel;
#[path = "../support/mod.rs"]
mod shared;
mod silent_seeds;
mod size_limits;
mod slots;
mod snapshots;
mod sources;
mod sql_table;
mod standstill;
mod stop;
mod strangers;
mod string_edits;
mod support;
mod tutorial;
mod upgrade;
mod usage;
