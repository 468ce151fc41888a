//! Tests the Rust API as a service that embeds a node uses it, and the layers of the crate's modules.

#![allow(clippy::unwrap_used, reason = "a test may fail anywhere")]

mod caching;
mod calls;
mod closures;
mod crdt_values;
mod handles;
#[cfg(all(feature = "admin", feature = "sessions", feature = "tower"))]
mod layers;
mod library_crdts;
mod lists;
mod loading;
mod locks;
mod memory_limit;
mod module_layers;
mod natural_guesses;
mod pubsub;
mod read_modify_write;
mod released_api;
mod round_trips;
#[cfg(feature = "sessions")]
mod sessions;
#[path = "../support/mod.rs"]
mod shared;
mod sorted_sets;
mod typed;
mod write_behind;

use rumour::placement::Replicas;
use rumour::{Node, NodeBuilder};
use shared::PATIENCE;
use shared::embedded::eventually;

/// Starts nodes with loading enabled, and waits until they have settled.
async fn cluster(nodes: usize, owners: u16, settings: impl Fn(NodeBuilder) -> NodeBuilder) -> Vec<Node> {
    let owners = Replicas::Count(owners.try_into().unwrap());
    shared::embedded::cluster(nodes, || settings(NodeBuilder::local()).replicas(owners)).await
}

/// Explains in the output of `cargo test` why two test programs are empty.
#[test]
#[cfg(not(target_os = "linux"))]
#[ignore = "they need Linux: /proc, all of 127.0.0.0/8 on loopback, and a replaceable `getrandom`"]
fn tests_of_processes_and_simulator() {}
