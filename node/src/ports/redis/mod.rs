//! The Redis port: RESP2 and RESP3 over TCP, so that any Redis client can talk to a node.
//!
//! Each layer depends only on the layers listed before it:
//!
//! 1. `protocol` parses requests and writes replies.
//! 2. `acl` holds the users, `server_state` the state shared by all connections, and `session` the connection
//!    state that commands may use.
//! 3. `command` defines command metadata, `commands` has the handlers by group, and `command_table` lists
//!    them with arity, flags and keys.
//! 4. `execution` finds the command of each request, and handles transactions and keys that other nodes own.
//! 5. `server` accepts connections, reads requests and writes replies.
//!
//! The engine defines what a command does to the data: this module never stores, orders or replicates a
//! value.

mod acl;
mod command;
mod command_table;
mod commands;
mod config;
mod execution;
pub(crate) mod protocol;
#[doc(hidden)]
pub mod rdb;
#[cfg(feature = "scripts")]
mod scripting;
mod server;
mod server_state;
mod session;

pub use acl::{Users, UsersError, UsersFile};
pub use config::{
    InvalidBufferLimit, InvalidMasterName, LogFilter, MasterName, OutputBufferLimit, Password, RedisConfig,
    ScriptLimits,
};
pub(crate) use execution::QueryExecutor;
pub use protocol::BufferLimits;
pub use server::{LimitsHandle, LocalConnection, LocalServer, RedisDoor, RedisError, serve};
pub use server_state::{RedisStats, Shutdown};
