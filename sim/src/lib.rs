//! The real rumour node in virtual time on a simulated network.
//!
//! A run is determined by its seed: the same seed produces the same deliveries at the same times, in any
//! process. This relies on one thread per run, tokio's paused clock and seeded scheduler (hence
//! `--cfg tokio_unstable`), a simulated network under quinn, and seeded random bytes ([`entropy`], on Linux).
//!
//! In the tests of a service, [`test()`] is all that is needed:
//!
//! ```standalone_crate
//! use std::time::Duration;
//!
//! use rumour_sim::cluster::Cut;
//!
//! # if cfg!(not(target_os = "linux")) { return; }
//! rumour_sim::test(async |cluster| {
//!     let (left, right) = (cluster.cache(0).unwrap(), cluster.cache(1).unwrap());
//!     cluster.cut(Cut::BothWays, &[0], &[1, 2]);
//!     left.set("drink", "tea").await.unwrap();
//!     tokio::time::sleep(Duration::from_secs(5)).await;
//!     right.set("drink", "coffee").await.unwrap();
//!     cluster.heal();
//!     cluster.converge(Duration::from_secs(30)).await;
//!     assert_eq!(left.get("drink").await.unwrap(), Some("coffee".into()));
//! });
//! ```
//!
//! The modules:
//! - [`Simulation`]: a test like the one above, with other nodes or settings. It controls them through [`cluster`]
//! - [`study`]: scenario files, and the figures that their runs measure
//! - [`runner`]: one run, from seed to [`Outcome`](runner::Outcome)
//! - [`net`]: the network and its faults
//! - [`clock`]: wall clocks with injected errors
//! - [`trace`]: the hash that shows whether two runs were identical
//! - [`scenario`]: the built-in scenarios. [`sweep`] runs many seeds of a scenario, [`explain`]
//!   finds out why a seed violates a rule, [`workload`] provides the clients, and [`features`] lists what `swarm` turns on

// Scenarios nest many futures of their own around those of the node.
#![recursion_limit = "256"]

#[expect(unexpected_cfgs, reason = "tokio's flag, unknown to the compiler")]
const _: () = {
    #[cfg(not(any(tokio_unstable, doc, doctest)))]
    compile_error!("the simulator seeds tokio's scheduler: build with RUSTFLAGS=\"--cfg tokio_unstable\"");
};

mod check;
pub mod clock;
pub mod cluster;
mod disk;
pub mod entropy;
pub mod excerpt;
pub mod explain;
pub mod features;
mod harness;
pub mod net;
pub mod ownership;
mod panics;
mod process;
pub mod report;
pub mod runner;
pub mod scenario;
pub mod seed;
mod simulation;
pub mod study;
pub mod sweep;
mod table;
pub mod trace;
pub mod workload;

pub use check::Removals;
pub use simulation::{Simulation, test};
