//! The `rumour` program: `main.rs` and its commands in `cli`, and the [`settings`] that it reads from flags, variables
//! and files. Services and the simulator read the same settings, so only that part belongs to the library.
//!
//! Nothing here decides how the cache behaves. The program uses the library like any other caller.

pub mod settings;
